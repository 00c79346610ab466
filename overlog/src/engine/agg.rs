//! Aggregates over packed values.

use crate::eval::{Slots, eval_into};
use crate::exact_sum::ExactSum;
use crate::functions::{EvalError, Function};
use crate::ir::{AggOp, Aggregate, Expr, HeadArg};
use crate::packed::{self, Row};
use crate::value::Value;
use hashbrown::HashSet;
use std::collections::BTreeSet;

/// The state of one aggregate of one group.
pub(crate) enum Acc {
    CountAll(i64),
    /// Distinct values.
    Count(HashSet<Vec<u8>>),
    /// A sum, or a mean with `mean`.
    Sum {
        /// Divide by the number of contributions.
        mean: bool,
        count: i64,
        /// The sum of the ints, wide enough not to overflow.
        ints: i128,
        floats: Option<Box<ExactSum>>,
        /// An int was added.
        any_int: bool,
    },
    /// A minimum or maximum.
    Best {
        /// Whether larger values win.
        max: bool,
        /// X, then for argmin and argmax Y.
        best: Option<Vec<u8>>,
        /// Length of X.
        split: usize,
    },
    /// All values, sorted when the aggregate finishes.
    List(Vec<Vec<u8>>),
    /// The percentage, and all values.
    Percentile(Value, Vec<Vec<u8>>),
    /// The distinct values.
    Set(BTreeSet<Vec<u8>>),
    /// `top` or `least`.
    Extreme {
        /// The values.
        items: BTreeSet<Vec<u8>>,
        /// The largest `N` seen so far.
        limit: usize,
        /// `N` is constant, so excess values can be dropped immediately.
        fixed: bool,
        /// Whether larger values win.
        greatest: bool,
    },
    /// An input had the wrong type, so the group has no value.
    Failed(EvalError),
}

/// A reusable buffer for the aggregate arguments of one binding.
#[derive(Default)]
pub struct Arguments {
    bytes: Vec<u8>,
    /// For each aggregate, the end offsets of its first and last arguments.
    ends: Vec<(usize, usize)>,
}

impl Arguments {
    /// Evaluates the arguments of all aggregates, so that a binding contributes to all or none.
    ///
    /// # Errors
    /// An argument cannot be evaluated.
    pub fn fill<'a>(
        &mut self,
        aggs: impl Iterator<Item = &'a Aggregate>,
        slots: &impl Slots,
        functions: &[Function],
    ) -> Result<(), EvalError> {
        self.bytes.clear();
        self.ends.clear();
        for agg in aggs {
            let start = self.bytes.len();
            let mut split = start;
            for (at, e) in agg.args.iter().enumerate() {
                eval_into(e, slots, functions, &mut self.bytes)?;
                if at == 0 {
                    split = self.bytes.len();
                }
            }
            self.ends.push((split, self.bytes.len()));
        }
        Ok(())
    }

    /// For each aggregate, its concatenated arguments and the offset of the second.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], usize)> {
        let mut start = 0;
        self.ends.iter().map(move |(split, end)| {
            let args = self.bytes.get(start..*end).unwrap_or_default();
            let split = split - start;
            start = *end;
            (args, split)
        })
    }
}

impl Acc {
    /// Creates an empty accumulator.
    pub(crate) fn new(agg: &Aggregate) -> Acc {
        let op = agg.op;
        match op {
            AggOp::CountAll => Acc::CountAll(0),
            AggOp::Count => Acc::Count(HashSet::new()),
            AggOp::Sum | AggOp::Avg => Acc::Sum {
                mean: op == AggOp::Avg,
                count: 0,
                ints: 0,
                floats: None,
                any_int: false,
            },
            AggOp::Min | AggOp::Any | AggOp::ArgMin => Acc::Best {
                max: false,
                best: None,
                split: 0,
            },
            AggOp::Max | AggOp::ArgMax => Acc::Best {
                max: true,
                best: None,
                split: 0,
            },
            AggOp::List => Acc::List(Vec::new()),
            AggOp::Percentile => Acc::Percentile(percent(agg), Vec::new()),
            AggOp::Set => Acc::Set(BTreeSet::new()),
            AggOp::Top | AggOp::Least => Acc::Extreme {
                items: BTreeSet::new(),
                limit: 0,
                fixed: matches!(agg.args.first(), Some(Expr::Const(_))),
                greatest: op == AggOp::Top,
            },
        }
    }

    /// Adds packed arguments, the second of which starts at `split`.
    pub(crate) fn add(&mut self, args: &[u8], split: usize) {
        if let Err(error) = self.contribute(args, split) {
            *self = Acc::Failed(error);
        }
    }

    fn contribute(&mut self, args: &[u8], split: usize) -> Result<(), EvalError> {
        let (first, second) = args.split_at(split.min(args.len()));
        match self {
            Acc::CountAll(n) => *n += 1,
            Acc::Count(set) => {
                set.get_or_insert_with(first, <[u8]>::to_vec);
            }
            Acc::Sum {
                count,
                ints,
                floats,
                any_int,
                ..
            } => {
                *count += 1;
                match packed::unpack(first, 0) {
                    Some((Value::Int(i), _)) => {
                        *ints += i128::from(i);
                        *any_int = true;
                    }
                    Some((Value::Float(x), _)) => floats.get_or_insert_default().add(x),
                    _ => return Err(EvalError("cannot sum a non-numeric value".to_string())),
                }
            }
            Acc::Best {
                max,
                best,
                split: kept,
            } => {
                let better = best
                    .as_deref()
                    .is_none_or(|b| if *max { args > b } else { args < b });
                if better {
                    let best = best.get_or_insert_default();
                    best.clear();
                    best.extend_from_slice(args);
                    *kept = if second.is_empty() { 0 } else { first.len() };
                }
            }
            Acc::List(items) => items.push(first.to_vec()),
            Acc::Percentile(_, items) => items.push(second.to_vec()),
            Acc::Set(items) => {
                items.insert(first.to_vec());
            }
            Acc::Extreme {
                items,
                limit,
                fixed,
                greatest,
            } => {
                let wanted = packed::unpack_int(first).ok_or_else(|| {
                    EvalError("the first argument of top or least must be an int".to_string())
                })?;
                *limit = (*limit).max(usize::try_from(wanted).unwrap_or_default());
                items.insert(second.to_vec());
                if *fixed {
                    truncate(items, *limit, *greatest);
                }
            }
            Acc::Failed(_) => {}
        }
        Ok(())
    }

    /// Whether larger values can no longer change the result of a `least` with a constant limit.
    pub(crate) fn full(&self) -> bool {
        matches!(self, Acc::Extreme { items, limit, greatest: false, .. } if items.len() >= *limit)
    }

    /// The aggregate's value, or `None` if it is undefined for empty input.
    pub(crate) fn finish(self) -> Result<Option<Vec<u8>>, EvalError> {
        let mut out = Vec::new();
        match self {
            Acc::CountAll(n) => packed::pack_int(n, &mut out),
            Acc::Count(set) => {
                packed::pack_int(i64::try_from(set.len()).unwrap_or(i64::MAX), &mut out)
            }
            Acc::Sum {
                mean,
                count,
                ints,
                floats,
                any_int,
            } => {
                return sum(mean, count, ints, floats, any_int);
            }
            Acc::Best { best, split, .. } => {
                let Some(mut best) = best else {
                    return Ok(None);
                };
                best.drain(..split);
                return Ok(Some(best));
            }
            Acc::List(mut items) => {
                items.sort_unstable();
                write_list(items.iter(), &mut out);
            }
            Acc::Percentile(percent, mut items) => {
                items.sort_unstable();
                let rank = percent.percentile_rank(items.len());
                return Ok(rank.and_then(|rank| items.into_iter().nth(rank)));
            }
            Acc::Set(items) => write_list(items.iter(), &mut out),
            Acc::Extreme {
                mut items,
                limit,
                greatest,
                ..
            } => {
                truncate(&mut items, limit, greatest);
                write_list(items.iter(), &mut out);
            }
            Acc::Failed(error) => return Err(error),
        }
        Ok(Some(out))
    }
}

/// The first argument of `percentile`, which the parser has checked.
pub(crate) fn percent(agg: &Aggregate) -> Value {
    match agg.args.first() {
        Some(Expr::Const(percent)) => percent.value().clone(),
        _ => Value::Int(0),
    }
}

/// The aggregates of a head.
pub(crate) fn aggregates(head: &[HeadArg]) -> impl Iterator<Item = &Aggregate> {
    head.iter().filter_map(|arg| match arg {
        HeadArg::Agg(agg) => Some(agg),
        _ => None,
    })
}

/// The expressions of a head that form the key of a group.
pub(crate) fn group_key(head: &[HeadArg]) -> impl Iterator<Item = &Expr> {
    head.iter().filter_map(|arg| match arg {
        HeadArg::Expr(e) | HeadArg::Add(e) => Some(e),
        _ => None,
    })
}

/// The values of a group's aggregates, or `None` if one is undefined.
pub(crate) fn finish(accs: Vec<Acc>) -> Result<Option<Row>, EvalError> {
    let mut out = Vec::new();
    for acc in accs {
        match acc.finish()? {
            Some(bytes) => out.extend_from_slice(&bytes),
            None => return Ok(None),
        }
    }
    Ok(Some(Row::from_bytes(out)))
}

/// Each column of a head, from the key of a group and the values of its aggregates. A wildcard has no value.
pub(crate) fn head_columns<'a>(
    head: &[HeadArg],
    key: &'a [u8],
    results: &'a [u8],
) -> impl Iterator<Item = Option<&'a [u8]>> {
    let (mut key, mut results) = (packed::ListItems(key), packed::ListItems(results));
    head.iter().map(move |arg| match arg {
        HeadArg::Expr(_) | HeadArg::Add(_) => key.next(),
        HeadArg::Agg(_) => results.next(),
        HeadArg::Any => None,
    })
}

fn truncate(items: &mut BTreeSet<Vec<u8>>, limit: usize, greatest: bool) {
    while items.len() > limit {
        if greatest {
            items.pop_first();
        } else {
            items.pop_last();
        }
    }
}

fn write_list<'a>(items: impl Iterator<Item = &'a Vec<u8>>, out: &mut Vec<u8>) {
    packed::begin_list(out);
    items.for_each(|i| out.extend_from_slice(i));
    packed::end_list(out);
}

/// The sum or mean of `count` ints whose total is `ints`.
///
/// # Errors
/// The sum overflows 64 bits.
pub(crate) fn int_total(mean: bool, count: i64, ints: i128) -> Result<Option<Vec<u8>>, EvalError> {
    sum(mean, count, ints, None, count > 0)
}

fn sum(
    mean: bool,
    count: i64,
    ints: i128,
    floats: Option<Box<ExactSum>>,
    any_int: bool,
) -> Result<Option<Vec<u8>>, EvalError> {
    if any_int && floats.is_some() {
        return Err(EvalError("cannot sum a mix of ints and floats".to_string()));
    }
    if mean && count == 0 {
        return Ok(None);
    }
    let value = match (mean, floats) {
        (false, None) => Value::Int(
            i64::try_from(ints)
                .map_err(|_| EvalError(format!("the sum {ints} does not fit in a 64-bit int")))?,
        ),
        (false, Some(f)) => Value::float(f.round()),
        (true, None) => Value::float(ints as f64 / count as f64),
        (true, Some(f)) => Value::float(f.round() / count as f64),
    };
    let mut out = Vec::new();
    packed::pack(&value, &mut out);
    Ok(Some(out))
}
