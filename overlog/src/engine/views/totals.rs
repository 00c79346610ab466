//! Maintains integer counts, sums and means as totals in each group's multiplicity. An update takes constant time, and
//! the inputs are not stored.

use super::body::Pairs;
use super::operators;
use super::sink::Sink;
use super::variables::{has_one_match, plain_vars};
use crate::engine::agg::int_total;
use crate::engine::spine::{Diff, RowArranged};
use crate::engine::tables::{arrange_pairs, columns_of};
use crate::functions::EvalError;
use crate::ir::{AggOp, Aggregate, BinaryOp, Expr, Program, Rule, Term, Type, UnaryOp};
use crate::packed::{self, Row};
use crate::value::Value;
use crate::visit::is_bound_as;
use differential_dataflow::AsCollection;
use differential_dataflow::lattice::Lattice;
use std::rc::Rc;
use timely::dataflow::operators::vec::Map;
use timely::progress::Timestamp;

/// The number of inputs, the number of non-int inputs (a host function may violate its signature), and then each
/// sum. With 128 bits, a sum stays exact even if it temporarily exceeds 64 bits.
type Totals = Vec<i128>;

/// Whether totals suffice for these aggregates: summed values must be ints, and counted values must be distinct.
pub(super) fn additive(
    program: &Program,
    body: &[Term],
    group: &[Expr],
    aggs: &[Aggregate],
) -> bool {
    aggs.iter().all(|agg| match (agg.op, agg.args.first()) {
        (AggOp::CountAll, _) => true,
        (AggOp::Sum | AggOp::Avg, Some(e)) => is_int(program, body, e),
        (AggOp::Count, Some(Expr::Var(v))) => {
            let mut given = plain_vars(group);
            given.insert(*v);
            has_one_match(program, body, &given)
        }
        _ => false,
    })
}

/// Whether the expression always yields an int.
fn is_int(program: &Program, body: &[Term], e: &Expr) -> bool {
    let int = |e: &Expr| is_int(program, body, e);
    match e {
        Expr::Const(v) => matches!(v.value(), Value::Int(_)),
        Expr::Var(v) => is_bound_as(program, body, *v, Type::Int),
        Expr::Unary(UnaryOp::Neg, x) => int(x),
        Expr::Binary(op, x, y) => {
            use BinaryOp::{Add, Div, Mul, Rem, Sub};
            matches!(op, Add | Sub | Mul | Div | Rem) && int(x) && int(y)
        }
        Expr::Cond(_, x, y) => int(x) && int(y),
        Expr::Call(f, _) => program
            .functions
            .get(f.0 as usize)
            .is_some_and(|f| f.result == Type::Int),
        Expr::Unary(..) | Expr::Index(..) | Expr::List(_) => false,
    }
}

/// The expressions that totals need from each binding.
pub(super) fn summands(aggs: &[Aggregate]) -> Vec<Expr> {
    let sums = aggs.iter().filter(|agg| is_sum(agg.op));
    sums.flat_map(|agg| agg.args.iter().cloned()).collect()
}

fn is_sum(op: AggOp) -> bool {
    matches!(op, AggOp::Sum | AggOp::Avg)
}

/// Reduces contributions by group. With `has_markers`, one empty contribution of each group is not counted.
pub(super) fn reduce<'scope, T: Timestamp + Lattice>(
    rule: &Rule,
    contributions: Pairs<'scope, T>,
    aggs: &[Aggregate],
    has_markers: bool,
    sink: &Sink,
) -> RowArranged<'scope, T> {
    let ops: Vec<AggOp> = aggs.iter().map(|agg| agg.op).collect();
    let sums = ops.iter().filter(|op| is_sum(**op)).count();
    let (errors, name) = (Rc::clone(&sink.errors), rule.name.clone());
    let finish = move |totals: &[i128]| {
        values(&ops, totals, has_markers).unwrap_or_else(|error| {
            errors.borrow_mut().push((name.clone(), error.0));
            Row::default()
        })
    };
    if sums == 0 {
        // A plain multiplicity needs no allocation.
        return operators::reduce(
            "Count",
            arrange_pairs(contributions),
            Box::new(move |vals| Some(finish(&[vals.first()?.1 as i128, 0]))),
        );
    }
    let weighed = contributions.inner.map(move |((group, args), time, diff)| {
        let weight = weigh(sums, args.as_bytes(), diff);
        ((group, Row::default()), time, weight)
    });
    operators::reduce(
        "Totals",
        arrange_pairs(weighed.as_collection()),
        Box::new(move |vals| Some(finish(&vals.first()?.1))),
    )
}

fn weigh(sums: usize, args: &[u8], diff: Diff) -> Totals {
    let times = diff as i128;
    let ints: Vec<_> = columns_of(args)
        .into_iter()
        .map(packed::unpack_int)
        .collect();
    let mut totals = vec![times, if ints.contains(&None) { times } else { 0 }];
    totals.extend(ints.iter().map(|i| i128::from(i.unwrap_or(0)) * times));
    totals.resize(2 + sums, 0);
    totals
}

fn values(ops: &[AggOp], totals: &[i128], has_marker: bool) -> Result<Row, EvalError> {
    let [count, strange, sums @ ..] = totals else {
        return Ok(Row::default());
    };
    if *strange != 0 {
        return Err(EvalError("cannot sum a non-numeric value".to_string()));
    }
    let count = i64::try_from(*count - i128::from(has_marker)).unwrap_or(i64::MAX);
    let (mut out, mut sums) = (Vec::new(), sums.iter().copied());
    for op in ops {
        if is_sum(*op) {
            let total = int_total(*op == AggOp::Avg, count, sums.next().unwrap_or(0))?;
            out.extend(total.unwrap_or_default());
        } else {
            packed::pack_int(count, &mut out);
        }
    }
    Ok(Row::from_bytes(out))
}
