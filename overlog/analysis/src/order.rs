//! Finds the rules whose results depend on the order, batching or duplication of messages.
//!
//! By the CALM theorem, a monotone program is confluent. A *point of order* (Alvaro et al., CIDR 2011) is a
//! non-monotone operation on data that arrives asynchronously. The labels and the choice between sealing and ordering
//! follow Blazes (Alvaro et al., ICDE 2014). The analysis is conservative: a point of order need not be a bug.

mod coordinate;
mod flow;
mod monotone;
mod points;
mod report;

use crate::error::{Result, invalid};
use flow::Flow;
use overlog::ir::{Program, RelId};
use std::collections::{BTreeMap, BTreeSet};

pub use coordinate::{Coordinated, Roles, coordinate};
pub use points::{Kind, Label, Point};
pub use report::Analysis;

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
        edges: report::edges(&flow, &points),
        labels: labels
            .filter(|(name, _)| !name.starts_with('$') && !name.contains('#'))
            .collect(),
        points,
    })
}
