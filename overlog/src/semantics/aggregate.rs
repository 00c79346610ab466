//! Aggregates over a list of contributions, and lattice merges.

use crate::exact_sum::ExactSum;
use crate::ir::{AggOp, Lattice};
use crate::value::Value;
use std::collections::BTreeSet;

/// The aggregate's value, or `None` if it is undefined for empty input. A contribution holds the aggregate's arguments
/// for one match.
///
/// # Errors
/// A sum overflows, or an argument has the wrong type.
pub fn aggregate(op: AggOp, contributions: &[Vec<Value>]) -> Result<Option<Value>, String> {
    let first = || contributions.iter().filter_map(|args| args.first());
    let second = || contributions.iter().filter_map(|args| args.get(1));
    let count = |n: usize| Value::Int(i64::try_from(n).unwrap_or(i64::MAX));
    let value = match op {
        AggOp::CountAll => count(contributions.len()),
        AggOp::Count => count(first().collect::<BTreeSet<_>>().len()),
        AggOp::Sum => sum(&first().collect::<Vec<_>>())?,
        AggOp::Avg if contributions.is_empty() => return Ok(None),
        AggOp::Avg => mean(&first().collect::<Vec<_>>())?,
        AggOp::Min | AggOp::Any => return Ok(first().min().cloned()),
        AggOp::Max => return Ok(first().max().cloned()),
        AggOp::List => {
            let mut items: Vec<Value> = first().cloned().collect();
            items.sort();
            Value::list(items)
        }
        AggOp::Set => Value::list(
            first()
                .cloned()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect::<Vec<_>>(),
        ),
        AggOp::ArgMin => return Ok(first().zip(second()).min().map(|(_, y)| y.clone())),
        AggOp::ArgMax => return Ok(first().zip(second()).max().map(|(_, y)| y.clone())),
        AggOp::Percentile => {
            let mut items: Vec<&Value> = second().collect();
            items.sort();
            let rank = first().next().and_then(|p| p.percentile_rank(items.len()));
            return Ok(rank.and_then(|rank| items.get(rank).copied().cloned()));
        }
        AggOp::Top | AggOp::Least => {
            let items: Vec<Value> = second()
                .cloned()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect();
            let mut wanted = 0;
            for n in first() {
                let n = n.as_int().ok_or_else(|| {
                    format!("the first argument of top or least must be an int, not {n}")
                })?;
                wanted = wanted.max(usize::try_from(n.max(0)).unwrap_or(usize::MAX));
            }
            let skipped = if op == AggOp::Top {
                items.len().saturating_sub(wanted)
            } else {
                0
            };
            Value::list(
                items
                    .into_iter()
                    .skip(skipped)
                    .take(wanted)
                    .collect::<Vec<_>>(),
            )
        }
    };
    Ok(Some(value))
}

/// The sum of ints or of floats.
pub fn sum(items: &[&Value]) -> Result<Value, String> {
    match total(items)? {
        Total::Ints(n) => i64::try_from(n)
            .map(Value::Int)
            .map_err(|_| format!("the sum {n} does not fit in a 64-bit int")),
        Total::Floats(x) => Ok(Value::float(x)),
    }
}

fn mean(items: &[&Value]) -> Result<Value, String> {
    let n = items.len() as f64;
    Ok(Value::float(match total(items)? {
        Total::Ints(i) => i as f64 / n,
        Total::Floats(x) => x / n,
    }))
}

enum Total {
    Ints(i128),
    Floats(f64),
}

fn total(items: &[&Value]) -> Result<Total, String> {
    let mut ints = 0_i128;
    let mut floats = ExactSum::default();
    let (mut any_int, mut any_float) = (false, false);
    for item in items {
        match item {
            Value::Int(i) => {
                any_int = true;
                ints += i128::from(*i);
            }
            Value::Float(x) => {
                any_float = true;
                floats.add(*x);
            }
            other => return Err(format!("cannot sum the non-numeric value {other}")),
        }
    }
    match (any_int, any_float) {
        (true, true) => Err("cannot sum a mix of ints and floats".to_owned()),
        (_, false) => Ok(Total::Ints(ints)),
        (false, true) => Ok(Total::Floats(floats.round())),
    }
}

/// Merges two values of a lattice column.
pub fn merge(lattice: Lattice, a: &Value, b: &Value) -> Value {
    match lattice {
        Lattice::Max => a.max(b).clone(),
        Lattice::Min => a.min(b).clone(),
        Lattice::Or => Value::Bool(*a == Value::Bool(true) || *b == Value::Bool(true)),
        Lattice::And => Value::Bool(*a == Value::Bool(true) && *b == Value::Bool(true)),
        Lattice::Set => {
            let items = a
                .as_list()
                .unwrap_or_default()
                .iter()
                .chain(b.as_list().unwrap_or_default());
            Value::list(
                items
                    .cloned()
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .collect::<Vec<_>>(),
            )
        }
    }
}
