//! Functions of a group of rows whose members depend on faults.

use super::{Bit, Logic};
use overlog::Value;
use overlog::ir::AggOp;
use overlog::semantics::aggregate;
use std::collections::BTreeMap;

/// Folds each possible subset of `items` into each of `states`, and returns the results with their conditions. `add`
/// must be commutative. Equal intermediate states are merged, so a count of n items needs n + 1 states, and a quorum
/// becomes a threshold formula.
pub(super) fn fold<S: Ord + Clone, T>(
    mut states: Vec<(S, Bit)>,
    mut items: Vec<(T, Bit)>,
    logic: &mut Logic,
    add: impl Fn(&mut S, &T),
) -> Vec<(S, Bit)> {
    // Certain items come first, while there are few states.
    items.sort_by_key(|(_, bit)| !bit.is_constant());
    for (item, mut bit) in items {
        if states.len() > logic.width() {
            bit = logic.pin(bit);
        }
        if bit == Bit::TRUE || logic.explains() {
            for (state, when) in &mut states {
                add(state, &item);
                *when = logic.and(*when, bit);
            }
            continue;
        }
        let mut next = BTreeMap::new();
        for (state, when) in states {
            let mut with = state.clone();
            add(&mut with, &item);
            let branches = match with == state {
                true => [(state, when), (with, Bit::FALSE)],
                false => [
                    (state, logic.unless(when, bit)),
                    (with, logic.and(when, bit)),
                ],
            };
            for (state, when) in branches.into_iter().filter(|(_, when)| *when != Bit::FALSE) {
                let known = next.entry(state).or_insert(Bit::FALSE);
                *known = logic.or(*known, when);
            }
        }
        states = next.into_iter().collect();
    }
    states
}

/// For each aggregate, its arguments for one match.
pub(super) type Match = Vec<Vec<Value>>;

/// The possible results of several aggregates over the same matches. With `grouped`, no matches give no result.
pub(super) fn aggregates(
    ops: &[AggOp],
    mut matches: Vec<(Match, Bit)>,
    grouped: bool,
    logic: &mut Logic,
) -> Vec<(Vec<Value>, Bit)> {
    let mut ops = ops;
    if ops == [AggOp::Count] {
        // Counting distinct values needs only their number in a state, not the values.
        let mut distinct: BTreeMap<Match, Bit> = BTreeMap::new();
        for (args, bit) in matches {
            let known = distinct.entry(args).or_insert(Bit::FALSE);
            *known = logic.or(*known, bit);
        }
        matches = distinct
            .into_values()
            .map(|bit| (vec![Vec::new()], bit))
            .collect();
        ops = &[AggOp::CountAll];
    }
    let empty: Vec<Vec<Vec<Value>>> = vec![Vec::new(); ops.len()];
    let states = fold(vec![(empty, Bit::TRUE)], matches, logic, |state, args| {
        for ((op, kept), args) in ops.iter().zip(state).zip(args) {
            contribute(*op, kept, args);
        }
    });
    let result = |(state, bit): (Vec<Vec<Vec<Value>>>, Bit)| {
        if grouped && state.iter().any(Vec::is_empty) {
            return None;
        }
        let values = ops
            .iter()
            .zip(&state)
            .map(|(op, kept)| aggregate(*op, kept).ok()?);
        Some((values.collect::<Option<_>>()?, bit))
    };
    states.into_iter().filter_map(result).collect()
}

/// Adds a contribution to a sorted list that keeps only what the aggregate's result depends on.
fn contribute(op: AggOp, kept: &mut Vec<Vec<Value>>, args: &Vec<Value>) {
    if let (AggOp::Sum, [total], [Value::Int(more)]) = (op, kept.as_mut_slice(), args.as_slice())
        && let [Value::Int(total)] = total.as_mut_slice()
        && let Some(sum) = total.checked_add(*more)
    {
        *total = sum;
        return;
    }
    kept.insert(kept.partition_point(|other| other <= args), args.clone());
    match op {
        AggOp::Min | AggOp::Any | AggOp::ArgMin => kept.truncate(1),
        AggOp::Max | AggOp::ArgMax => drop(kept.drain(..kept.len() - 1)),
        AggOp::Count | AggOp::Set | AggOp::Top | AggOp::Least => kept.dedup(),
        AggOp::CountAll | AggOp::Sum | AggOp::Avg | AggOp::List | AggOp::Percentile => {}
    }
}
