//! Evaluation of expressions. Total: every failure is an [`EvalError`], nothing wraps, nothing panics.

use crate::functions::{EvalError, Function, MAX_BYTES, MAX_ITEMS, call};
use crate::ir::{BinaryOp, Expr, UnaryOp, VarId};
use crate::value::{Value, abbreviated};
use std::borrow::Cow;

/// Where the values of variables come from.
pub trait Env {
    /// The value of a variable, if it has one.
    fn get(&self, v: VarId) -> Option<Value>;

    /// The value of a variable, if it is available without a copy.
    fn stored(&self, _: VarId) -> Option<&Value> {
        None
    }
}

impl Env for Vec<Option<Value>> {
    fn get(&self, v: VarId) -> Option<Value> {
        self.as_slice().get(v.0 as usize).cloned().flatten()
    }
}

/// The empty environment, for constant expressions.
pub struct NoVars;

impl Env for NoVars {
    fn get(&self, _: VarId) -> Option<Value> {
        None
    }
}

/// The value of a constant, a stored variable or an element of one.
pub fn stored<'a>(e: &'a Expr, env: &'a dyn Env) -> Option<&'a Value> {
    match e {
        Expr::Const(constant) => Some(constant.value()),
        Expr::Var(var) => env.stored(*var),
        Expr::Index(list, at) => {
            let at = usize::try_from(stored(at, env)?.as_int()?).ok()?;
            stored(list, env)?.as_list()?.get(at)
        }
        _ => None,
    }
}

/// The value of an expression.
///
/// # Errors
/// A variable without a value, operands of the wrong type, overflow, division by zero, an index outside
/// its list, or whatever a function reports.
pub fn eval(e: &Expr, env: &dyn Env, functions: &[Function]) -> Result<Value, EvalError> {
    // Copying a string or list takes two atomic operations, which cost more than most operators.
    let operand = |e| match stored(e, env) {
        Some(value) => Ok(Cow::Borrowed(value)),
        None => eval(e, env, functions).map(Cow::Owned),
    };
    match e {
        Expr::Const(c) => Ok(c.value().clone()),
        Expr::Var(v) => env
            .get(*v)
            .ok_or_else(|| EvalError("a variable is not bound".to_owned())),
        Expr::Unary(op, x) => unary(*op, &*operand(x)?),
        Expr::Binary(op @ (BinaryOp::And | BinaryOp::Or), x, y) => {
            let left = truth(&*operand(x)?)?;
            if left == (*op == BinaryOp::Or) {
                return Ok(Value::Bool(left));
            }
            truth(&*operand(y)?).map(Value::Bool)
        }
        Expr::Binary(op, x, y) => binary(*op, &*operand(x)?, &*operand(y)?),
        Expr::Cond(c, yes, no) => {
            let branch = if truth(&*operand(c)?)? { yes } else { no };
            eval(branch, env, functions)
        }
        Expr::List(items) if items.is_empty() => Ok(Value::List(Default::default())),
        Expr::List(items) => {
            let items: Result<Vec<Value>, EvalError> =
                items.iter().map(|x| eval(x, env, functions)).collect();
            Ok(Value::list(items?))
        }
        Expr::Index(list, at) => index(&*operand(list)?, &*operand(at)?),
        Expr::Call(id, args) => {
            let function = functions
                .get(id.0 as usize)
                .ok_or_else(|| EvalError("unknown function".to_owned()))?;
            if let [only] = args.as_slice() {
                return call(function, std::slice::from_ref(&*operand(only)?));
            }
            let args: Result<Vec<Value>, EvalError> =
                args.iter().map(|x| eval(x, env, functions)).collect();
            call(function, &args?)
        }
    }
}

/// Applies an operator.
///
/// # Errors
/// An operand of the wrong type; overflow.
pub(crate) fn unary(op: UnaryOp, x: &Value) -> Result<Value, EvalError> {
    match (op, x) {
        (UnaryOp::Not, Value::Bool(b)) => Ok(Value::Bool(!b)),
        (UnaryOp::Neg, Value::Int(i)) => i
            .checked_neg()
            .map(Value::Int)
            .ok_or_else(|| overflow("-", x, None)),
        (UnaryOp::Neg, Value::Float(f)) => Ok(Value::float(-f)),
        (UnaryOp::Not, _) => Err(EvalError(format!(
            "`!` expects a bool, found {}",
            abbreviated(x)
        ))),
        (UnaryOp::Neg, _) => Err(EvalError(format!(
            "`-` expects a number, found {}",
            abbreviated(x)
        ))),
    }
}

/// Applies a binary operator, without short-circuiting.
///
/// # Errors
/// An operand has the wrong type, the result overflows, or the divisor is zero.
pub fn binary(op: BinaryOp, x: &Value, y: &Value) -> Result<Value, EvalError> {
    Ok(match op {
        BinaryOp::Eq => Value::Bool(x == y),
        BinaryOp::Ne => Value::Bool(x != y),
        BinaryOp::Lt => Value::Bool(x < y),
        BinaryOp::Le => Value::Bool(x <= y),
        BinaryOp::Gt => Value::Bool(x > y),
        BinaryOp::Ge => Value::Bool(x >= y),
        BinaryOp::And => Value::Bool(truth(x)? && truth(y)?),
        BinaryOp::Or => Value::Bool(truth(x)? || truth(y)?),
        BinaryOp::Add | BinaryOp::Sub | BinaryOp::Mul | BinaryOp::Div | BinaryOp::Rem => {
            return arithmetic(op, x, y);
        }
    })
}

fn arithmetic(op: BinaryOp, x: &Value, y: &Value) -> Result<Value, EvalError> {
    let sign = symbol(op);
    match (x, y) {
        (Value::Int(a), Value::Int(b)) => {
            if *b == 0 && matches!(op, BinaryOp::Div | BinaryOp::Rem) {
                return Err(EvalError(format!("division by zero: {a} {sign} 0")));
            }
            let result = match op {
                BinaryOp::Add => a.checked_add(*b),
                BinaryOp::Sub => a.checked_sub(*b),
                BinaryOp::Mul => a.checked_mul(*b),
                BinaryOp::Div => a.checked_div(*b),
                _ => a.checked_rem(*b),
            };
            result
                .map(Value::Int)
                .ok_or_else(|| overflow(sign, x, Some(y)))
        }
        (Value::Float(a), Value::Float(b)) => {
            if *b == 0.0 && matches!(op, BinaryOp::Div | BinaryOp::Rem) {
                return Err(EvalError(format!("division by zero: {a:?} {sign} 0.0")));
            }
            Ok(Value::float(match op {
                BinaryOp::Add => a + b,
                BinaryOp::Sub => a - b,
                BinaryOp::Mul => a * b,
                BinaryOp::Div => a / b,
                _ => a % b,
            }))
        }
        _ if op == BinaryOp::Add => concat(x, y),
        _ => Err(EvalError(format!(
            "{} {sign} {}: the operands must be two ints or two floats",
            abbreviated(x),
            abbreviated(y)
        ))),
    }
}

fn concat(x: &Value, y: &Value) -> Result<Value, EvalError> {
    let joined = |a: &[u8], b: &[u8]| {
        if a.len() + b.len() > MAX_BYTES {
            return Err(EvalError(format!(
                "the result of `+` exceeds the limit of {MAX_BYTES} bytes"
            )));
        }
        Ok([a, b].concat())
    };
    match (x, y) {
        (Value::Str(a), Value::Str(b)) => joined(a, b).map(Value::str),
        (Value::Bytes(a), Value::Bytes(b)) => joined(a, b).map(Value::bytes),
        (Value::List(a), Value::List(b)) => {
            if a.len() + b.len() > MAX_ITEMS {
                return Err(EvalError(format!(
                    "the result of `+` exceeds the limit of {MAX_ITEMS} elements"
                )));
            }
            Ok(Value::list([&a[..], &b[..]].concat()))
        }
        _ => Err(EvalError(format!(
            "{} + {}: the operands must have the same type (int, float, string, bytes or list)",
            abbreviated(x),
            abbreviated(y)
        ))),
    }
}

fn index(list: &Value, at: &Value) -> Result<Value, EvalError> {
    let (Value::List(items), Value::Int(i)) = (list, at) else {
        return Err(EvalError(format!(
            "{}[{}]: indexing requires a list and an int",
            abbreviated(list),
            abbreviated(at)
        )));
    };
    let item = usize::try_from(*i).ok().and_then(|i| items.get(i));
    item.cloned().ok_or_else(|| {
        EvalError(format!(
            "index {i} is out of range for a list of length {}",
            items.len()
        ))
    })
}

fn truth(x: &Value) -> Result<bool, EvalError> {
    x.as_bool()
        .ok_or_else(|| EvalError(format!("expected a bool, found {}", abbreviated(x))))
}

fn overflow(sign: &str, x: &Value, y: Option<&Value>) -> EvalError {
    EvalError(match y {
        Some(y) => format!("{x} {sign} {y} does not fit in a 64-bit int"),
        None => format!("{sign}({x}) does not fit in a 64-bit int"),
    })
}

pub(crate) fn symbol(op: BinaryOp) -> &'static str {
    match op {
        BinaryOp::Add => "+",
        BinaryOp::Sub => "-",
        BinaryOp::Mul => "*",
        BinaryOp::Div => "/",
        BinaryOp::Rem => "%",
        BinaryOp::Eq => "==",
        BinaryOp::Ne => "!=",
        BinaryOp::Lt => "<",
        BinaryOp::Le => "<=",
        BinaryOp::Gt => ">",
        BinaryOp::Ge => ">=",
        BinaryOp::And => "&&",
        BinaryOp::Or => "||",
    }
}
