//! Faults, and the bounds within which a search chooses them.

use crate::error::{Result, count, invalid};
use std::collections::BTreeSet;

/// Everything that one node sends to another in one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Link {
    pub(crate) round: u32,
    pub(crate) from: usize,
    pub(crate) to: usize,
}

/// A choice of the environment. Nodes are indexes, and the other numbers are rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Fault {
    /// The candidate input with this index occurs.
    Input(usize),
    Lose(Link),
    /// The messages arrive this many rounds late.
    Delay(Link, u32),
    /// The messages arrive again, this many rounds late.
    Duplicate(Link, u32),
    /// The node is down from this round on.
    Crash(usize, u32),
    /// The node loses power before it stores the changes of this round, and starts again at once.
    Restart(usize, u32),
    /// The node's messages to and from other nodes are lost from this round on.
    Isolate(usize, u32),
    /// Ends an isolation.
    Rejoin(usize, u32),
}

/// The choices that are made in one execution.
pub(crate) type Schedule = BTreeSet<Fault>;

/// The command names, in the order of [`Fault::class`].
const NAMES: [&str; CLASSES] = [
    "input",
    "lose",
    "delay",
    "duplicate",
    "crash",
    "restart",
    "isolate",
    "rejoin",
];

/// The number of kinds of [`Fault`].
pub(crate) const CLASSES: usize = 8;

impl Fault {
    /// The index of the fault's kind, for counting.
    pub(crate) fn class(self) -> usize {
        match self {
            Fault::Input(_) => 0,
            Fault::Lose(_) => 1,
            Fault::Delay(..) => 2,
            Fault::Duplicate(..) => 3,
            Fault::Crash(..) => 4,
            Fault::Restart(..) => 5,
            Fault::Isolate(..) => 6,
            Fault::Rejoin(..) => 7,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        NAMES.get(self.class()).copied().unwrap_or_default()
    }

    /// The round in which a fault occurs; 0 for an input.
    pub(crate) fn round(self) -> u32 {
        match self {
            Fault::Input(_) => 0,
            Fault::Lose(link) | Fault::Delay(link, _) | Fault::Duplicate(link, _) => link.round,
            Fault::Crash(_, round)
            | Fault::Restart(_, round)
            | Fault::Isolate(_, round)
            | Fault::Rejoin(_, round) => round,
        }
    }

    /// Whether it counts toward [`Bounds::faults`].
    pub(crate) fn is_failure(self) -> bool {
        !matches!(self, Fault::Input(_) | Fault::Rejoin(..))
    }

    pub(crate) fn is_name(name: &str) -> bool {
        name != "input" && NAMES.contains(&name)
    }

    /// Parses the output of [`Fault::command`].
    pub(crate) fn parse(text: &str, nodes: &[String]) -> Result<Fault> {
        let node = |name| node_index(name, nodes);
        let link = |from, to, round| {
            if from == to {
                return invalid(format!(
                    "invalid fault {text:?}: a node's messages to itself cannot fail; name two different nodes"
                ));
            }
            Ok(Link {
                round: parse_round(round)?,
                from: node(from)?,
                to: node(to)?,
            })
        };
        let words: Vec<&str> = text.split_whitespace().collect();
        Ok(match *words.as_slice() {
            ["lose", from, to, at] => Fault::Lose(link(from, to, at)?),
            ["delay", from, to, at, by] => Fault::Delay(link(from, to, at)?, parse_round(by)?),
            ["duplicate", from, to, at, by] => {
                Fault::Duplicate(link(from, to, at)?, parse_round(by)?)
            }
            ["crash", name, at] => Fault::Crash(node(name)?, parse_round(at)?),
            ["restart", name, at] => Fault::Restart(node(name)?, parse_round(at)?),
            ["isolate", name, at] => Fault::Isolate(node(name)?, parse_round(at)?),
            ["rejoin", name, at] => Fault::Rejoin(node(name)?, parse_round(at)?),
            _ => {
                return invalid(format!(
                    "invalid fault {text:?}: it must be `lose FROM TO ROUND`, `delay|duplicate FROM TO ROUND BY` or `crash|restart|isolate|rejoin NODE ROUND`"
                ));
            }
        })
    }

    /// The fault as a script command without the backslash.
    pub(crate) fn command(self, nodes: &[String]) -> String {
        let node = |at: usize| nodes.get(at).map_or("", String::as_str);
        let link = |link: Link| format!("{} {} {}", node(link.from), node(link.to), link.round);
        let arguments = match self {
            Fault::Input(at) => at.to_string(),
            Fault::Lose(on) => link(on),
            Fault::Delay(on, by) | Fault::Duplicate(on, by) => format!("{} {by}", link(on)),
            Fault::Crash(at, round)
            | Fault::Restart(at, round)
            | Fault::Isolate(at, round)
            | Fault::Rejoin(at, round) => format!("{} {round}", node(at)),
        };
        format!("{} {arguments}", self.name())
    }
}

/// The executions that a search covers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bounds {
    /// End of time: the last round.
    pub eot: u32,
    /// End of finite failures: every fault except a crash occurs in a round below this one.
    pub eff: u32,
    /// The maximum number of crashed nodes.
    pub crashes: usize,
    /// The maximum number of losses; `None` for any number.
    pub losses: Option<usize>,
    /// The maximum number of delays.
    pub delays: usize,
    /// The maximum number of duplications.
    pub duplicates: usize,
    /// The maximum lateness of a delayed or duplicated message, in rounds.
    pub max_delay: u32,
    /// The maximum number of restarts.
    pub restarts: usize,
    /// The maximum number of isolations.
    pub partitions: usize,
    /// The maximum number of generated inputs.
    pub inputs: usize,
    /// The maximum number of faults of all kinds; `None` for any number.
    pub faults: Option<usize>,
}

impl Bounds {
    /// Molly's fault model: any number of losses before round `eff`, and up to `crashes` crashes.
    pub fn new(eot: u32, eff: u32, crashes: usize) -> Bounds {
        Bounds {
            eot,
            eff,
            crashes,
            losses: None,
            delays: 0,
            duplicates: 0,
            max_delay: 2,
            restarts: 0,
            partitions: 0,
            inputs: 0,
            faults: None,
        }
    }

    pub(crate) fn limit(&self, fault: Fault) -> Option<usize> {
        match fault {
            Fault::Input(_) => Some(self.inputs),
            Fault::Lose(_) => self.losses,
            Fault::Delay(..) => Some(self.delays),
            Fault::Duplicate(..) => Some(self.duplicates),
            Fault::Crash(..) => Some(self.crashes),
            Fault::Restart(..) => Some(self.restarts),
            Fault::Isolate(..) | Fault::Rejoin(..) => Some(self.partitions),
        }
    }

    pub(crate) fn allows(&self, fault: Fault) -> bool {
        let in_time =
            matches!(fault, Fault::Input(_) | Fault::Crash(..)) || fault.round() < self.eff;
        in_time && self.has_budget(&[], fault)
    }

    /// Whether one more fault fits the limits.
    pub(crate) fn has_budget(&self, chosen: &[Fault], fault: Fault) -> bool {
        let same = chosen.iter().filter(|f| f.class() == fault.class());
        let failures = chosen.iter().filter(|f| f.is_failure());
        self.limit(fault).is_none_or(|most| same.count() < most)
            && (!fault.is_failure() || self.faults.is_none_or(|most| failures.count() < most))
    }

    pub(crate) fn describe(&self) -> String {
        let mut parts = vec![format!("EOT {}, EFF {}", self.eot, self.eff)];
        if self.eff > 1 && self.losses.is_none() {
            parts.push("any losses".to_owned());
        }
        let early = usize::from(self.eff > 1);
        let limits = [
            (early * self.losses.unwrap_or(0), "loss"),
            (self.crashes, "crash"),
            (early * self.delays, "delay"),
            (early * self.duplicates, "duplicate"),
            (early * self.restarts, "restart"),
            (early * self.partitions, "partition"),
            (self.inputs, "generated input"),
        ];
        let limits = limits.into_iter().filter(|(most, _)| *most > 0);
        parts.extend(limits.map(|(most, noun)| format!("up to {}", count(most, noun))));
        if early * (self.delays + self.duplicates) > 0 {
            let rounds = count(self.max_delay as usize, "round");
            parts.push(format!("at most {rounds} late"));
        }
        if let Some(most) = self.faults {
            parts.push(format!("at most {} in all", count(most, "fault")));
        }
        parts.join(", ")
    }
}

pub const MAX_ROUND: u32 = 100_000;

pub(crate) fn check_eot(eot: u32) -> Result<()> {
    if !(1..=MAX_ROUND).contains(&eot) {
        return invalid(format!("--eot must be from 1 to {MAX_ROUND}, but is {eot}"));
    }
    Ok(())
}

pub(crate) fn parse_round(text: &str) -> Result<u32> {
    match text.parse() {
        Ok(round @ 1..=MAX_ROUND) => Ok(round),
        _ => invalid(format!(
            "invalid round {text:?}: it must be a number from 1 to {MAX_ROUND}"
        )),
    }
}

pub(crate) fn node_index(name: &str, nodes: &[String]) -> Result<usize> {
    match nodes.iter().position(|node| node == name) {
        Some(at) => Ok(at),
        None => invalid(format!(
            "unknown node {name}; the nodes are {}, and --nodes sets them",
            nodes.join(", ")
        )),
    }
}
