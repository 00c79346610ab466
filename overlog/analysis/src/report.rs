//! The result of a search, as text and JSON.

mod counterexample;
mod derivation;
mod html;

pub use counterexample::Counterexample;

use crate::error::count;
use crate::fault::Bounds;
use crate::model::Model;
use crate::settings::{Search, Stop, Strategy};
use serde_json::json;
use std::time::Duration;

/// What a search established.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An execution violates the specification.
    Counterexample,
    /// Exhaustive search ran every execution within the bounds, and none violates the specification.
    Exhausted,
    /// Another search found no violation, or a budget ran out.
    NoneFound,
    /// The specification says nothing about the executions.
    Vacuous,
}

impl Verdict {
    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Counterexample => "counterexample",
            Verdict::Exhausted => "exhausted",
            Verdict::NoneFound => "none_found",
            Verdict::Vacuous => "vacuous",
        }
    }
}

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// What the search established.
    pub verdict: Verdict,
    /// The budget that ended the search, if one did.
    pub stopped: Option<Stop>,
    /// The executions up to the first counterexample, including the fault-free one. Exhaustive search counts
    /// executions that end in the same state as one.
    pub executions: u64,
    /// The executions spent on shrinking the counterexample.
    pub shrink_executions: u64,
    /// The intermediate states that exhaustive search computed.
    pub states: u64,
    /// The duration of the search.
    pub elapsed: Duration,
    /// The minimal counterexample, if there is one.
    pub counterexample: Option<Counterexample>,
    /// The rules that failed in the fault-free execution.
    pub warnings: Vec<String>,
    pub(crate) bounds: Bounds,
    pub(crate) strategy: Strategy,
    files: Vec<String>,
    nodes: Vec<String>,
}

impl Stop {
    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Stop::Time => "time",
            Stop::Memory => "memory",
            Stop::Executions => "executions",
        }
    }
}

impl Report {
    pub(crate) fn new(model: &Model, settings: &Search) -> Report {
        Report {
            verdict: Verdict::NoneFound,
            stopped: None,
            executions: 0,
            shrink_executions: 0,
            states: 0,
            elapsed: Duration::ZERO,
            counterexample: None,
            warnings: Vec::new(),
            bounds: settings.bounds.clone(),
            strategy: match settings.strategy {
                Strategy::Mixed => Strategy::Lineage,
                other => other,
            },
            files: model
                .setup
                .files
                .iter()
                .map(|file| file.name.clone())
                .collect(),
            nodes: model.nodes.clone(),
        }
    }

    fn headline(&self) -> String {
        match (&self.counterexample, self.verdict, self.stopped) {
            (Some(found), ..) => format!("counterexample: {}", found.violation),
            (_, Verdict::Exhausted, _) => "exhausted: no execution within the bounds violates the specification".to_owned(),
            (_, Verdict::Vacuous, _) => "vacuous: post is empty without faults, or every execution is discarded; check the nodes, the inputs and --eot".to_owned(),
            (_, _, Some(stop)) => format!("none found: the search stopped at its limit on {}, so it proves nothing", stop.name()),
            _ => "none found: no faults within the bounds cut the lineage; --search exhaustive can certify this".to_owned(),
        }
    }

    /// The lines that say what was searched.
    fn scope(&self) -> String {
        let mut work = count(self.executions as usize, "execution");
        if self.states > 0 {
            work += &format!(", {} states", self.states);
        }
        let (nodes, bounds) = (self.nodes.join(", "), self.bounds.describe());
        format!(
            "bounds: nodes {nodes}; {bounds}\nsearch: {}, {work}",
            self.strategy.name()
        )
    }

    /// The verdict, the counterexample and the bounds.
    pub fn text(&self) -> String {
        let mut lines = vec![self.headline()];
        if let Some(found) = &self.counterexample {
            lines.extend(found.steps().iter().map(|step| format!("  {step}")));
            lines.push(format!("replay: {}", found.replay));
        }
        lines.push(self.scope());
        lines.join("\n")
    }

    /// The report as a JSON object.
    pub fn json(&self) -> serde_json::Value {
        let bounds = &self.bounds;
        json!({
            "verdict": self.verdict.name(),
            "executions": self.executions,
            "shrink_executions": self.shrink_executions,
            "states": self.states,
            "seconds": self.elapsed.as_secs_f64(),
            "search": self.strategy.name(),
            "stopped": self.stopped.map(Stop::name),
            "files": self.files,
            "bounds": {
                "nodes": self.nodes,
                "eot": bounds.eot,
                "eff": bounds.eff,
                "crashes": bounds.crashes,
                "losses": bounds.losses,
                "delays": bounds.delays,
                "duplicates": bounds.duplicates,
                "max_delay": bounds.max_delay,
                "restarts": bounds.restarts,
                "partitions": bounds.partitions,
                "inputs": bounds.inputs,
                "faults": bounds.faults,
            },
            "counterexample": self.counterexample.as_ref().map(Counterexample::json),
            "warnings": self.warnings,
        })
    }
}
