//! A counterexample with its explanation.

use super::derivation::Derivation;
use crate::error::{Result, invalid};
use crate::eval::{Logic, Mode};
use crate::fault::{Fault, Link, Schedule};
use crate::model::{Model, Outcome, Sent, Violation};
use crate::script::{Input, fact};
use crate::searcher::Searcher;
use serde_json::json;

/// A schedule that violates the specification. No single fault or input can be removed from it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Counterexample {
    /// The violation, in words.
    pub violation: String,
    /// The faults, as arguments of `boomfs olg run --fault`.
    pub faults: Vec<String>,
    /// The generated inputs, as arguments of `boomfs olg run --input`.
    pub inputs: Vec<String>,
    /// A shell command that repeats the execution.
    pub replay: String,
    /// Whether the engine reproduced the violation. It cannot run Dedalus programs.
    pub confirmed: bool,
    pub(super) nodes: Vec<String>,
    pub(super) schedule: Schedule,
    pub(super) generated: Vec<Input>,
    pub(super) messages: Vec<Sent>,
    /// Derivations with their captions.
    pub(super) lineage: Vec<(String, Vec<Derivation>)>,
}

/// Runs a schedule and records its derivations and messages.
fn explain(searcher: &Searcher<'_>, schedule: &Schedule) -> Result<(Logic, Outcome, Vec<Sent>)> {
    let (mut logic, mut occurs) = (Logic::new(Mode::Explain), |fault| schedule.contains(&fault));
    let mut execution = searcher.execution(&mut logic, &mut occurs);
    let state = execution.complete()?;
    let (outcome, sent) = (execution.judge(&state)?, execution.sent);
    Ok((logic, outcome, sent))
}

impl Counterexample {
    pub(crate) fn new(
        searcher: &Searcher<'_>,
        found: &Schedule,
        violation: &Violation,
    ) -> Result<Counterexample> {
        let (model, bounds) = (searcher.model, &searcher.settings.bounds);
        let (inputs, mut schedule): (Schedule, Schedule) = found
            .iter()
            .partition(|fault| matches!(fault, Fault::Input(_)));
        let generated = searcher
            .candidates
            .iter()
            .enumerate()
            .filter(|(at, _)| inputs.contains(&Fault::Input(*at)));
        let generated: Vec<Input> = generated.map(|(_, input)| input.clone()).collect();
        for node in 0..model.nodes.len() {
            let last = |of: fn(usize, u32) -> Fault| {
                (1..bounds.eff).rfind(|round| found.contains(&of(node, *round)))
            };
            if last(Fault::Isolate) > last(Fault::Rejoin) {
                schedule.insert(Fault::Rejoin(node, bounds.eff));
            }
        }
        let replayed = model.replay(bounds.eot, &schedule, &generated)?;
        let mut faults: Vec<Fault> = schedule.iter().copied().collect();
        faults.sort_by_key(|fault| fault.round());
        let faults: Vec<String> = faults
            .iter()
            .map(|fault| fault.command(&model.nodes))
            .collect();
        if replayed
            .as_ref()
            .is_some_and(|replayed| !replayed.violations.contains(violation))
        {
            return invalid(format!(
                "internal error: the engine does not reproduce {violation:?} under the faults {faults:?}; please report this"
            ));
        }
        let (logic, outcome, messages) = explain(searcher, found)?;
        let delivered = |link: Link| {
            messages
                .iter()
                .any(|sent| sent.link == link && sent.arrivals.contains(&(link.round + 1)))
        };
        let here = |name: &str, bit| {
            (
                format!("Why {name} holds in the counterexample"),
                Derivation::of(&logic, bit, &|_| false),
            )
        };
        let (violation, lineage) = match violation {
            Violation::Post(row) => {
                let (pre, post) = (fact("pre", row), fact("post", row));
                let (fault_free, good, _) = explain(searcher, &inputs)?;
                let cut = Derivation::of(&fault_free, good.post.bit(row), &|link| !delivered(link));
                let lineage = vec![
                    (format!("Why {post} holds without faults"), cut),
                    here(&pre, outcome.pre.bit(row)),
                ];
                (format!("{pre} holds, but {post} does not"), lineage)
            }
            Violation::Fail(row) => (
                model.describe_failure(row, bounds.eot, &schedule)?,
                vec![here(&fact("fail", row), outcome.fail.bit(row))],
            ),
            Violation::Invariant(row) => {
                let name = row
                    .first()
                    .and_then(|name| name.as_bytes())
                    .unwrap_or_default();
                let text = fact(
                    &String::from_utf8_lossy(name),
                    row.last().and_then(|row| row.as_list()).unwrap_or_default(),
                );
                (
                    format!("invariant {text} is violated"),
                    vec![here(&text, outcome.invariants.bit(row))],
                )
            }
        };
        let show = |input: &Input| {
            format!(
                "{} @{} {}",
                input.round,
                name(&model.nodes, input.node),
                fact(&input.event, &input.row)
            )
        };
        let inputs: Vec<String> = generated.iter().map(show).collect();
        Ok(Counterexample {
            replay: replay(model, bounds.eot, &inputs, &faults),
            confirmed: replayed.is_some(),
            nodes: model.nodes.clone(),
            violation,
            faults,
            inputs,
            schedule,
            generated,
            messages,
            lineage,
        })
    }

    /// The inputs and faults in words, in order of their rounds.
    pub(super) fn steps(&self) -> Vec<String> {
        let node = |at| name(&self.nodes, at);
        let between = |link: Link| {
            let rows = self
                .messages
                .iter()
                .find(|sent| sent.link == link)
                .map(|sent| sent.rows.join(", "));
            format!(
                "from {} to {}: {}",
                node(link.from),
                node(link.to),
                rows.unwrap_or_default()
            )
        };
        let input = |input: &Input| {
            (
                input.round,
                format!(
                    "input at {}: {}",
                    node(input.node),
                    fact(&input.event, &input.row)
                ),
            )
        };
        let mut steps: Vec<(u32, String)> = self.generated.iter().map(input).collect();
        for fault in &self.schedule {
            let text = match *fault {
                Fault::Input(_) => continue,
                Fault::Lose(link) => format!("lost {}", between(link)),
                Fault::Delay(link, by) => {
                    format!("delayed to round {} {}", link.round + 1 + by, between(link))
                }
                Fault::Duplicate(link, by) => format!(
                    "repeated in round {} {}",
                    link.round + 1 + by,
                    between(link)
                ),
                Fault::Crash(at, _) => format!("{} crashes", node(at)),
                Fault::Restart(at, _) => format!(
                    "{} restarts before it stores this round's changes",
                    node(at)
                ),
                Fault::Isolate(at, _) => format!("{} is cut off", node(at)),
                Fault::Rejoin(at, _) => format!("{} is connected again", node(at)),
            };
            steps.push((fault.round(), text));
        }
        if steps.is_empty() {
            return vec!["no fault is needed".to_owned()];
        }
        steps.sort_by_key(|(round, _)| *round);
        steps
            .into_iter()
            .map(|(round, text)| format!("round {round}: {text}"))
            .collect()
    }

    pub(super) fn json(&self) -> serde_json::Value {
        let message = |sent: &Sent| {
            json!({
                "round": sent.link.round,
                "from": name(&self.nodes, sent.link.from),
                "to": name(&self.nodes, sent.link.to),
                "rows": sent.rows,
                "arrivals": sent.arrivals,
            })
        };
        let lineage = |(caption, all): &(String, Vec<Derivation>)| json!({ "caption": caption, "derivations": Vec::from_iter(all.iter().map(Derivation::json)) });
        json!({
            "violation": self.violation,
            "faults": self.faults,
            "inputs": self.inputs,
            "replay": self.replay,
            "confirmed": self.confirmed,
            "messages": Vec::from_iter(self.messages.iter().map(message)),
            "lineage": Vec::from_iter(self.lineage.iter().map(lineage)),
        })
    }
}

fn name(nodes: &[String], at: usize) -> &str {
    nodes.get(at).map_or("", String::as_str)
}

fn replay(model: &Model, eot: u32, inputs: &[String], faults: &[String]) -> String {
    let path = |file: &String| {
        if file.starts_with('-') {
            format!("./{file}")
        } else {
            file.clone()
        }
    };
    let mut words: Vec<String> = model.program_files.iter().map(path).collect();
    let mut add = |flag: &str, value: String| words.extend([flag.to_owned(), value]);
    add("--nodes", model.nodes.join(","));
    add("--eot", eot.to_string());
    model
        .setup
        .round
        .iter()
        .for_each(|round| add("--round", round.as_secs_f64().to_string()));
    model
        .setup
        .facts
        .iter()
        .for_each(|(name, file)| add("--facts", format!("{name}={}", file.name)));
    inputs
        .iter()
        .for_each(|input| add("--input", input.clone()));
    faults
        .iter()
        .for_each(|fault| add("--fault", fault.clone()));
    let quote = |word: &String| match word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_./,=:".contains(c))
    {
        true => word.clone(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    format!(
        "boomfs olg run {}",
        Vec::from_iter(words.iter().map(quote)).join(" ")
    )
}
