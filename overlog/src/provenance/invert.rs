//! Finds values of a rule's variables from a string that its head concatenates.
//!
//! A missing row has no derivation under any such values, so any choice gives a true explanation. Splitting at the last
//! separator gives a useful one: a recursive rule is then followed one component at a time.

use super::body::Body;
use crate::Value;
use crate::expr::eval;
use crate::ir::{BinaryOp, Expr, Program};

/// Restricts a body to instances in which a head expression has a value. Returns false if there are none.
pub(super) fn match_head(
    program: &Program,
    body: &mut Body<'_>,
    expr: &Expr,
    value: &Value,
) -> bool {
    if let Value::Str(text) = value {
        let mut splits = splits(program, body.clone(), expr, text);
        if splits.is_empty() {
            return false;
        }
        splits
            .retain(|(_, split)| eval(expr, split, &program.functions).is_ok_and(|v| v == *value));
        if let Some((_, split)) = splits.into_iter().max_by_key(|(first, _)| *first) {
            *body = split;
            return true;
        }
    }
    body.require(expr, value)
}

/// Candidate bindings for each branch that may give the text, with the length of the branch's first operand.
fn splits<'a>(
    program: &Program,
    mut body: Body<'a>,
    expr: &Expr,
    text: &[u8],
) -> Vec<(usize, Body<'a>)> {
    let Expr::Cond(test, then, otherwise) = expr else {
        return Vec::from_iter(split(program, body, expr, text));
    };
    let mut all = splits(program, body.clone(), otherwise, text);
    if let Expr::Binary(BinaryOp::Eq, a, b) = &**test
        && let (Expr::Var(var), Expr::Const(constant)) = (&**a, &**b)
    {
        body.bind(*var, constant.value());
    }
    all.extend(splits(program, body, then, text));
    all
}

/// Matches `a + b + ...` from the right like a glob pattern, in which each unknown operand is a `*`.
fn split<'a>(
    program: &Program,
    body: Body<'a>,
    mut expr: &Expr,
    mut text: &[u8],
) -> Option<(usize, Body<'a>)> {
    let known = |expr: &Expr| {
        Some(
            eval(expr, &body, &program.functions)
                .ok()?
                .as_bytes()?
                .to_vec(),
        )
    };
    let mut bound = body.clone();
    let mut bind = |expr: &Expr, part: &[u8]| {
        if let Expr::Var(var) = expr {
            bound.bind(*var, &Value::str(part));
        }
    };
    while let Expr::Binary(BinaryOp::Add, left, right) = expr {
        let end = match (known(left), known(right), &**left) {
            (_, Some(suffix), _) => text.strip_suffix(suffix.as_slice())?.len(),
            (Some(prefix), ..) => prefix.len(),
            (.., Expr::Binary(BinaryOp::Add, before, separator)) => {
                let last = match &**before {
                    Expr::Binary(BinaryOp::Add, _, last) => last,
                    _ => before,
                };
                let (None, Some(separator)) = (known(last), known(separator)) else {
                    return Some((0, body));
                };
                (0..=text.len()).rfind(|end| text.split_at(*end).0.ends_with(&separator))?
            }
            _ => return Some((0, body)),
        };
        let (rest, part) = text.split_at_checked(end)?;
        bind(right, part);
        (expr, text) = (left, rest);
    }
    bind(expr, text);
    known(expr)
        .is_none_or(|first| first == text)
        .then_some((text.len(), bound))
}
