//! Chooses between sealing and ordering for each message.

use super::flat::Flat;
use crate::order::flow::{Flow, atoms};
use crate::order::points::{Kind, Partition, Point};
use overlog::ast;
use overlog::ir::{Action, Arg, Atom, Expr, HeadArg, RelId, RelKind, Rule, Term, VarId};
use std::collections::{BTreeMap, BTreeSet};

/// Where a rule has the key of a sealed message.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) variable: String,
    /// The column of the rule's request, if it has one.
    pub(super) column: Option<usize>,
}

/// A rule that waits until keys are complete.
pub(super) struct Wait<'a> {
    pub(super) name: String,
    pub(super) rule: &'a ast::Rule,
    /// The event that triggers the rule, and is held back. Without one, the rule gets a condition.
    pub(super) request: Option<(RelId, &'a ast::Atom)>,
    pub(super) keys: BTreeSet<(RelId, Key)>,
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    /// The messages with their key columns.
    pub(super) sealed: BTreeMap<RelId, usize>,
    pub(super) ordered: BTreeSet<RelId>,
    /// By the position of the rule.
    pub(super) waits: BTreeMap<usize, Wait<'a>>,
    pub(super) reasons: Vec<String>,
}

struct Planner<'a, 'f> {
    flat: &'a Flat,
    flow: &'f Flow<'f>,
    /// The events that rules send. The other sources are inputs of the host.
    messages: BTreeSet<RelId>,
    /// Why sealing has failed, by the index of the point.
    unsealable: BTreeMap<usize, String>,
    plan: Plan<'a>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        flat: &'a Flat,
        flow: &Flow<'_>,
        points: &[Point],
        always_order: bool,
    ) -> Plan<'a> {
        let sending = flat
            .program
            .rules
            .iter()
            .filter(|rule| rule.head.action == Action::Send);
        let mut planner = Planner {
            flat,
            flow,
            messages: sending.map(|rule| rule.head.rel).collect(),
            unsealable: BTreeMap::new(),
            plan: Plan::default(),
        };
        // A message that one point orders cannot be sealed for another, which must then order all of its messages.
        loop {
            let ordered = planner.plan.ordered.clone();
            for (index, point) in points.iter().enumerate() {
                planner.resolve(index, point, always_order);
            }
            if planner.plan.ordered == ordered {
                return planner.plan;
            }
            planner.plan = Plan {
                ordered: planner.plan.ordered,
                ..Plan::default()
            };
        }
    }
}

impl<'a> Planner<'a, '_> {
    fn names(&self, ids: &[RelId]) -> String {
        let names = ids.iter().map(|id| &*self.flat.program.relation(*id).name);
        Vec::from_iter(names).join(", ")
    }

    fn is_timer(&self, id: RelId) -> bool {
        matches!(
            self.flat.program.relation(id).kind,
            RelKind::Event { timer_ns: Some(_) }
        )
    }

    fn resolve(&mut self, index: usize, point: &Point, always_order: bool) {
        let Some(rule) = self.flat.program.rules.get(point.rule_index) else {
            return;
        };
        let is_write = matches!(
            point.kind,
            Kind::Deletion | Kind::Overwrite | Kind::Increment
        ) || rule.head.action == Action::Update;
        let read = atoms(&rule.body).into_iter().map(|atom| atom.rel);
        let reached = read.chain(is_write.then_some(rule.head.rel));
        let sources = BTreeSet::from_iter(reached.flat_map(|id| self.flow.sources_of(id)));
        let (messages, mut inputs): (Vec<RelId>, Vec<RelId>) = sources
            .into_iter()
            .partition(|id| self.messages.contains(id));
        let choice = if messages.is_empty() {
            "Unchanged, because it depends only on the order of one node's inputs.".to_owned()
        } else if point.kind == Kind::Clock {
            "NOT RESOLVED, because no order makes clocks agree; send the time in the message."
                .to_owned()
        } else {
            let sealed = match self.unsealable.get(&index) {
                Some(why) => Err(why.clone()),
                None if always_order => Err("--order asks for it".to_owned()),
                None => self.seal(point, rule),
            };
            match sealed {
                Ok(keys) => format!(
                    "Sealed on {keys}, because the rows only accumulate, and the rule reads one key at a time."
                ),
                Err(why) => {
                    self.unsealable.insert(index, why.clone());
                    self.plan.ordered.extend(&messages);
                    let mut text = format!("Ordered {}, because {why}.", self.names(&messages));
                    let read = atoms(&rule.body).into_iter().map(|atom| atom.rel);
                    inputs.extend(read.filter(|id| self.is_timer(*id)));
                    if !inputs.is_empty() {
                        text += &format!(
                            " NOT RESOLVED for {}, which the sequencer does not see.",
                            self.names(&inputs)
                        );
                    }
                    text
                }
            }
        };
        self.plan
            .reasons
            .push(format!("{} {}. {choice}", point.rule, point.problem()));
    }

    /// Adds and names the seals that a point needs, or says why they cannot resolve it.
    fn seal(&mut self, point: &Point, rule: &Rule) -> Result<String, String> {
        if point.partitions.is_empty() {
            return Err(match point.kind {
                Kind::Negation | Kind::Aggregation | Kind::Join => {
                    "no column of the messages partitions rows that only accumulate".to_owned()
                }
                _ => "waiting cannot decide which change comes last".to_owned(),
            });
        }
        let mut partitions = point.partitions.clone();
        let requests = self.grouped_requests(rule);
        for (_, seals) in &mut partitions {
            seals.retain(|(id, _)| !requests.contains(id));
        }
        let mut sealed = self.plan.sealed.clone();
        let mut own = BTreeMap::new();
        for (id, column) in partitions.iter().flat_map(|(_, seals)| seals) {
            let name = self.names(&[*id]);
            if !self.messages.contains(id) {
                return Err(format!(
                    "the input {name} has no producers that could seal it"
                ));
            } else if self.plan.ordered.contains(id) {
                return Err(format!("{name} needs ordering for another reason"));
            } else if *sealed.entry(*id).or_insert(*column) != *column {
                return Err(format!("another rule needs {name} by a different key"));
            }
            let key = self.flat.program.relation(*id).columns.get(*column);
            own.insert(*id, format!("{name}.{}", key.map_or("", |key| &key.name)));
        }
        if let Some(mut wait) = self.wait(&partitions, rule)? {
            let position = wait.rule.span.range.start;
            if let Some(earlier) = self.plan.waits.remove(&position) {
                wait.keys.extend(earlier.keys);
            }
            self.plan.waits.insert(position, wait);
        }
        self.plan.sealed = sealed;
        Ok(Vec::from_iter(own.into_values()).join(", "))
    }

    /// An aggregate in a head also covers the event that triggers it. If each such event has groups of its own, it is
    /// only a request for the other rows. Returns the sources that reach the rule in no other way.
    fn grouped_requests(&self, rule: &Rule) -> BTreeSet<RelId> {
        let program = &self.flat.program;
        let is_group = |var: &VarId| {
            rule.head
                .args
                .iter()
                .any(|arg| matches!(arg, HeadArg::Expr(Expr::Var(own)) if own == var))
        };
        let is_request = |atom: &&Atom| {
            let relation = program.relation(atom.rel);
            relation.is_event()
                && atom.args.iter().enumerate().all(|(at, arg)| match arg {
                    Arg::Var(var) if is_group(var) => true,
                    Arg::Const(_) => true,
                    _ => relation.location == Some(at),
                })
        };
        let (requests, others): (Vec<_>, Vec<_>) =
            atoms(&rule.body).into_iter().partition(is_request);
        let [requests, others] = [requests, others].map(|atoms| {
            BTreeSet::from_iter(atoms.iter().flat_map(|atom| self.flow.sources_of(atom.rel)))
        });
        match others.is_empty()
            || !rule
                .head
                .args
                .iter()
                .any(|arg| matches!(arg, HeadArg::Agg(_)))
        {
            true => BTreeSet::new(),
            false => &requests - &others,
        }
    }

    /// How a rule waits for its seals. It need not if the sealed rows trigger it, because they arrive together.
    fn wait(&self, partitions: &[Partition], rule: &Rule) -> Result<Option<Wait<'a>>, String> {
        let seals = partitions.iter().flat_map(|(_, seals)| seals);
        let sealed = BTreeSet::from_iter(seals.map(|(id, _)| *id));
        let program = &self.flat.program;
        let mut events = rule.body.iter().filter_map(|term| match term {
            Term::Atom(atom) if program.relation(atom.rel).is_event() => Some(atom),
            _ => None,
        });
        let (trigger, None) = (events.next(), events.next()) else {
            return Err("the rule needs several events in one tick".to_owned());
        };
        let trigger = trigger.filter(|atom| !self.is_timer(atom.rel));
        if let Some(atom) = trigger
            && let sources = self.flow.sources_of(atom.rel)
            && sources.iter().any(|id| sealed.contains(id))
        {
            return match (sources.len(), sealed.len()) {
                (1, 1) => Ok(None),
                _ => {
                    Err("the rule is triggered by one of several messages that it reads".to_owned())
                }
            };
        }

        let hidden = || "its key or its event is inside a predicate or an aggregate".to_owned();
        let is_own = |own: &&ast::Rule| own.span.range.contains(&rule.span.range.start);
        let written = self.flat.rules().find(is_own).ok_or_else(hidden)?;
        let positive = Vec::from_iter(written.body.iter().filter_map(|term| match term {
            ast::Term::Atom(atom) => Some(atom),
            _ => None,
        }));
        let mut request = None;
        if let Some(atom) = trigger {
            let name = &program.relation(atom.rel).name;
            let is_trigger = |own: &&&ast::Atom| match own.edge {
                None => own.rel.text == *name,
                Some(true) => format!("{}#insert", own.rel.text) == *name,
                Some(false) => format!("{}#delete", own.rel.text) == *name,
            };
            request = Some((
                atom.rel,
                *positive.iter().find(is_trigger).ok_or_else(hidden)?,
            ));
        }
        let mut keys = BTreeSet::new();
        for (var, seals) in partitions {
            let variable = rule
                .vars
                .get(var.0 as usize)
                .ok_or_else(hidden)?
                .name
                .clone();
            let binds = |arg: &ast::Arg| matches!(&arg.value, ast::ArgValue::Expr(ast::Expr { kind: ast::ExprKind::Var(name), .. }) if *name == variable);
            let column = match trigger {
                Some(atom) => {
                    let column = atom
                        .args
                        .iter()
                        .position(|arg| matches!(arg, Arg::Var(own) if own == var));
                    Some(column.ok_or_else(|| {
                        format!(
                            "{} has no column with the key {variable}",
                            self.names(&[atom.rel])
                        )
                    })?)
                }
                None if positive.iter().any(|atom| atom.args.iter().any(binds)) => None,
                None => return Err(hidden()),
            };
            keys.extend(seals.iter().map(|(id, _)| {
                (
                    *id,
                    Key {
                        variable: variable.clone(),
                        column,
                    },
                )
            }));
        }
        Ok(Some(Wait {
            name: rule.name.clone(),
            rule: written,
            request,
            keys,
        }))
    }
}
