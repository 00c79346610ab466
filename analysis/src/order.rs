//! Finds the rules whose results depend on the order, batching or duplication of messages.
//!
//! By the CALM theorem, a monotone program is confluent. A *point of order* (Alvaro et al., CIDR 2011) is a
//! non-monotone operation on data that arrives asynchronously. The labels and the choice between sealing and ordering
//! follow Blazes (Alvaro et al., ICDE 2014). The analysis is conservative: a point of order need not be a bug.

mod flow;
mod monotone;
mod points;
mod render;

use crate::error::{Result, invalid};
use flow::Flow;
use overlog::ir::{Program, RelId};
use std::collections::{BTreeMap, BTreeSet};

/// What the analysis may take for granted. It does not check these.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Assumptions {
    /// Events that every node receives once and in the same order. Those after `replicated by` always count.
    pub ordered: Vec<String>,
    /// Events with a column. All rows with the same value in it are processed together.
    pub seals: Vec<(String, String)>,
    /// Whether nodes are replicas that receive the same messages and should agree.
    pub replicated: bool,
}

/// The operation at a point of order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// `notin`.
    Negation,
    /// An aggregate or a lattice value that is not only compared with a threshold.
    Aggregation,
    /// `delete`.
    Deletion,
    /// An insertion or update that replaces a value.
    Overwrite,
    /// `+=`, which counts a duplicate twice.
    Increment,
    /// A reading of the time of arrival.
    Clock,
    /// A join of an event with rows that may arrive before or after it.
    Join,
}

/// The anomaly that a relation can show, in order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Label {
    /// Rows appear in any order, but are the same in the end.
    Async,
    /// Two runs with the same inputs can have different rows.
    Run,
    /// Replicas can have different rows in one run.
    Inst,
    /// The stored state of replicas can differ permanently.
    Diverge,
}

/// A non-monotone operation on asynchronous data.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Point {
    /// The name of the rule.
    pub rule: String,
    /// The rule's file.
    pub file: String,
    /// The rule's line.
    pub line: usize,
    /// The operation.
    pub kind: Kind,
    /// The relation that the operation reads or changes.
    pub relation: String,
    /// The relations from a message or input to the rule's head.
    pub path: Vec<String>,
    /// The events and columns to seal. If it is empty, ordering is needed.
    pub seals: Vec<(String, String)>,
    /// Whether the assumptions include all those seals.
    pub sealed: bool,
    /// The anomaly that the point can cause.
    pub label: Label,
    head: RelId,
}

/// The result of the analysis.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Analysis {
    /// The points of order, in source order.
    pub points: Vec<Point>,
    /// The label of each relation that depends on messages or inputs.
    pub labels: BTreeMap<String, Label>,
    edges: BTreeSet<render::Edge>,
}

/// Analyzes a program.
///
/// # Errors
/// An assumption names an unknown event or column.
pub fn analyze(program: &Program, assumptions: &Assumptions) -> Result<Analysis> {
    let event = |name: &str| match program.find(name) {
        Some(id) if program.relation(id).is_event() => Ok(id),
        _ => invalid(format!(
            "the program has no event {name}; --ordered and --seal must name events"
        )),
    };
    let ordered = assumptions
        .ordered
        .iter()
        .map(|name| event(name))
        .collect::<Result<_>>()?;
    let mut seals = BTreeSet::new();
    for (name, column) in &assumptions.seals {
        let id = event(name)?;
        let columns = Vec::from_iter(
            program
                .relation(id)
                .columns
                .iter()
                .map(|column| &*column.name),
        );
        let Some(at) = columns.iter().position(|name| name == column) else {
            return invalid(format!(
                "cannot seal {name}.{column}: the columns of {name} are {}",
                columns.join(", ")
            ));
        };
        seals.insert((id, at));
    }
    let flow = Flow::new(program, &ordered);
    let mut points = points::find(&flow, &seals);
    for point in points.iter_mut().filter(|point| !point.sealed) {
        point.label = match assumptions.replicated {
            false => Label::Run,
            true if flow
                .downstream(point.head, true)
                .iter()
                .any(|id| flow.is_stored(*id)) =>
            {
                Label::Diverge
            }
            true => Label::Inst,
        };
    }
    let mut labels: BTreeMap<RelId, Label> =
        flow.asynchronous().map(|id| (id, Label::Async)).collect();
    let heads: BTreeSet<RelId> = points
        .iter()
        .filter(|point| !point.sealed)
        .map(|point| point.head)
        .collect();
    for id in heads
        .into_iter()
        .flat_map(|head| flow.downstream(head, true))
    {
        let label = match assumptions.replicated {
            false => Label::Run,
            true if flow.is_stored(id) => Label::Diverge,
            true => Label::Inst,
        };
        labels.insert(id, label);
    }
    let labels = labels
        .into_iter()
        .map(|(id, label)| (program.relation(id).name.clone(), label));
    Ok(Analysis {
        edges: render::edges(&flow, &points),
        labels: labels
            .filter(|(name, _)| !name.starts_with('$') && !name.contains('#'))
            .collect(),
        points,
    })
}
