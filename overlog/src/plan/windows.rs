//! Finds the time windows of rules: comparisons with `now()` in a view whose time advances.
//!
//! Each becomes `now() >= X` or `now() < X`, where X does not depend on the time. A row then enters or leaves the view once.
//! X is written as a list `[A, B, C]` for `A - B + C`, which may overflow although the original comparison does not.

use crate::functions::EvalError;
use crate::ir::{BinaryOp, Expr, HeadArg, Program, Rule, Term, UnaryOp, VarId};
use crate::packed::{self, Row};
use crate::value::Value;
use crate::visit::{self, atom_vars, atoms, operands, vars_of};

/// The name of the host's function.
pub const NOW: &str = "now";

/// The error for any other use of the time.
pub const MISUSE: &str = "now() advances in a materialized view or a subscription on an observer, so it can only be \
    compared, as in `Mtime > now() - 1h`; other uses belong in a query that reads the view";

/// The X of a rewritten comparison, and whether the comparison holds from then on.
pub(crate) fn bound<'e>(program: &Program, test: &'e Expr) -> Option<(&'e Expr, bool)> {
    match test {
        Expr::Binary(op, now, time) if is_now(program, now) => Some((time, *op == BinaryOp::Ge)),
        _ => None,
    }
}

/// The time that the value of an X stands for, limited to the range of an int.
pub(crate) fn time(value: &Row) -> Result<Row, EvalError> {
    let mut terms = packed::list_items(value.as_bytes()).map(packed::unpack_int);
    let mut next = || {
        let error = || EvalError("now() must be compared with an int".to_owned());
        terms.next().flatten().ok_or_else(error)
    };
    let time = next()?.saturating_sub(next()?).saturating_add(next()?);
    Ok(Row::new(&[Value::Int(time)]))
}

fn is_now(program: &Program, e: &Expr) -> bool {
    let function = |at: u32| program.functions.get(at as usize);
    matches!(e, Expr::Call(id, _) if function(id.0).is_some_and(|f| f.name == NOW))
}

fn uses_now(program: &Program, e: &mut Expr) -> bool {
    is_now(program, e) || operands(e).into_iter().any(|e| uses_now(program, e))
}

/// Rewrites the comparisons of a rule. Returns whether it has any, or `None` if it uses the time in another way.
pub(crate) fn rewrite(program: &Program, rule: &mut Rule) -> Option<bool> {
    let head = rule.head.args.iter_mut().flat_map(|arg| match arg {
        HeadArg::Expr(e) | HeadArg::Add(e) => vec![e],
        HeadArg::Agg(agg) => agg.args.iter_mut().collect(),
        HeadArg::Any => Vec::new(),
    });
    rewrite_body(program, &mut rule.body, head.collect())
}

fn rewrite_body(program: &Program, body: &mut Vec<Term>, mut head: Vec<&mut Expr>) -> Option<bool> {
    let is_timed =
        |term: &mut Term| matches!(term, Term::Assign(_, e) if uses_now(program, &mut e.clone()));
    while let Some(at) = body.iter_mut().position(is_timed) {
        if let Term::Assign(var, value) = body.remove(at) {
            substitute_in_terms(body, var, &value)?;
            head.iter_mut().for_each(|e| substitute(e, var, &value));
        }
    }
    let (mut left, mut has_window) = (std::mem::take(body), false);
    left.reverse();
    while let Some(mut term) = left.pop() {
        match &mut term {
            Term::Test(e) if uses_now(program, &mut e.clone()) => {
                if let Expr::Binary(BinaryOp::And, a, b) = e {
                    left.extend([b, a].map(|e| Term::Test(Expr::clone(e))));
                    continue;
                }
                (*e, has_window) = (comparison(program, e)?, true);
            }
            Term::Unnest { list, .. } if uses_now(program, &mut list.clone()) => return None,
            Term::Agg { agg, body, .. } => {
                has_window |= rewrite_body(program, body, agg.args.iter_mut().collect())?;
            }
            _ => {}
        }
        body.push(term);
    }
    (!head.into_iter().any(|e| uses_now(program, e))).then_some(has_window)
}

fn substitute(e: &mut Expr, var: VarId, value: &Expr) {
    visit::substitute(e, &|own| (own == var).then(|| value.clone()));
}

/// Fails if the variable is also bound or looked up, which compares the time for equality.
fn substitute_in_terms(body: &mut [Term], var: VarId, value: &Expr) -> Option<()> {
    if atoms(body).flat_map(atom_vars).any(|own| own == var) {
        return None;
    }
    for term in body {
        match term {
            Term::Not(atom) if atom_vars(atom).any(|own| own == var) => return None,
            Term::Assign(own, _) | Term::Agg { var: own, .. } | Term::Unnest { item: own, .. }
                if *own == var =>
            {
                return None;
            }
            Term::Test(e) | Term::Assign(_, e) | Term::Unnest { list: e, .. } => {
                substitute(e, var, value)
            }
            Term::Agg {
                agg, body, outer, ..
            } if outer.contains(&var) => {
                agg.args.iter_mut().for_each(|e| substitute(e, var, value));
                substitute_in_terms(body, var, value)?;
                let needed = vars_of(value);
                outer.retain(|own| *own != var && !needed.contains(own));
                outer.extend(needed);
            }
            _ => {}
        }
    }
    Some(())
}

/// Replaces `now()` by zero in a sum. Returns its factor, and stores the call in `now`.
fn extract(program: &Program, e: &mut Expr, now: &mut Option<Expr>) -> Option<i64> {
    if is_now(program, e) {
        *now = Some(std::mem::replace(e, Expr::Const(Value::Int(0).into())));
        return Some(1);
    }
    Some(match e {
        Expr::Binary(BinaryOp::Add, a, b) => extract(program, a, now)? + extract(program, b, now)?,
        Expr::Binary(BinaryOp::Sub, a, b) => extract(program, a, now)? - extract(program, b, now)?,
        Expr::Unary(UnaryOp::Neg, a) => -extract(program, a, now)?,
        other => (!uses_now(program, other)).then_some(0)?,
    })
}

fn comparison(program: &Program, test: &Expr) -> Option<Expr> {
    use BinaryOp::{Ge, Gt, Le, Lt};
    let (mut less, mut more, is_strict) = match test.clone() {
        Expr::Binary(op @ (Lt | Le), a, b) => (*a, *b, op == Lt),
        Expr::Binary(op @ (Gt | Ge), a, b) => (*b, *a, op == Gt),
        _ => return None,
    };
    let mut now = None;
    let (op, first, second, is_after) =
        match extract(program, &mut more, &mut now)? - extract(program, &mut less, &mut now)? {
            1 => (Ge, less, more, is_strict),
            -1 => (Lt, more, less, !is_strict),
            _ => return None,
        };
    let offset = Expr::Const(Value::Int(is_after.into()).into());
    let time = Expr::List(vec![first, second, offset]);
    Some(Expr::Binary(op, Box::new(now?), Box::new(time)))
}
