//! Replaces lists of constants by constants, so that a rule does not build them for every row.

use crate::ir::{Constant, Expr};
use crate::value::{MAX_BYTES, Value};

/// A copy of an expression with the same results and errors.
pub(super) fn folded(e: &Expr) -> Expr {
    let boxed = |e: &Expr| Box::new(folded(e));
    match e {
        Expr::Const(_) | Expr::Var(_) => e.clone(),
        Expr::Unary(op, a) => Expr::Unary(*op, boxed(a)),
        Expr::Binary(op, a, b) => Expr::Binary(*op, boxed(a), boxed(b)),
        Expr::Cond(c, a, b) => Expr::Cond(boxed(c), boxed(a), boxed(b)),
        Expr::Index(list, at) => Expr::Index(boxed(list), boxed(at)),
        Expr::Call(id, args) => Expr::Call(*id, args.iter().map(folded).collect()),
        Expr::List(items) => {
            let items: Vec<Expr> = items.iter().map(folded).collect();
            constant_list(&items).map_or(Expr::List(items), Expr::Const)
        }
    }
}

fn constant_list(items: &[Expr]) -> Option<Constant> {
    let values = items.iter().map(|item| match item {
        Expr::Const(c) => Some(c.value().clone()),
        _ => None,
    });
    let list = Constant::from(Value::list(values.collect::<Option<Vec<_>>>()?));
    (list.packed().len() <= MAX_BYTES).then_some(list)
}
