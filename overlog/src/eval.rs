//! Evaluates expressions on packed values. Values that are only copied or compared are never decoded.

use crate::functions::{EvalError, Function, MAX_BYTES, fast};
use crate::ir::{BinaryOp, Constant, Expr, UnaryOp, compares};
use crate::value::Value;
use crate::{expr, packed};
use std::cell::Cell;
use std::cmp::Ordering;

pub use crate::functions::fast::Ev;

/// Values of at least this many bytes count toward [`take_handled`].
const LONG: usize = 1 << 10;

thread_local! {
    static HANDLED: Cell<usize> = const { Cell::new(0) };
}

/// Returns and resets the bytes of long values that expressions processed on this thread. Queries charge them to their
/// work budget.
pub(crate) fn take_handled() -> usize {
    HANDLED.take()
}

#[inline]
fn handle(bytes: &[u8]) {
    if bytes.len() >= LONG {
        HANDLED.set(HANDLED.get() + bytes.len());
    }
}

/// The packed values of variables. An empty slice means undefined.
pub trait Slots {
    fn slot(&self, at: usize) -> &[u8];
}

impl Slots for Vec<Vec<u8>> {
    fn slot(&self, at: usize) -> &[u8] {
        self.as_slice().get(at).map_or(&[], Vec::as_slice)
    }
}

impl Slots for Vec<&[u8]> {
    fn slot(&self, at: usize) -> &[u8] {
        self.as_slice().get(at).copied().unwrap_or_default()
    }
}

impl Ev<'_> {
    fn truth(&self) -> Option<bool> {
        match self {
            Ev::Bool(b) => Some(*b),
            other => other.value().ok()?.as_bool(),
        }
    }

    pub fn value(&self) -> Result<Value, EvalError> {
        match self {
            Ev::Int(i) => Ok(Value::Int(*i)),
            Ev::Bool(b) => Ok(Value::Bool(*b)),
            Ev::Ref(b) => unpack_one(b),
            Ev::Own(b) => unpack_one(b),
        }
    }
}

fn unpack_one(bytes: &[u8]) -> Result<Value, EvalError> {
    packed::unpack(bytes, 0).map(|(v, _)| v).ok_or_else(|| {
        EvalError("cannot decode a value: it is malformed or nested too deeply".to_string())
    })
}

fn own(value: &Value) -> Ev<'static> {
    match value {
        Value::Int(i) => Ev::Int(*i),
        Value::Bool(b) => Ev::Bool(*b),
        other => {
            let mut out = Vec::new();
            packed::pack(other, &mut out);
            Ev::Own(out)
        }
    }
}

/// Whether the expression uses a variable that an earlier error left undefined.
pub(crate) fn undefined(e: &Expr, slots: &impl Slots) -> bool {
    match e {
        Expr::Const(_) => false,
        Expr::Var(v) => slots.slot(v.0 as usize).is_empty(),
        Expr::Unary(_, a) => undefined(a, slots),
        Expr::Binary(_, a, b) | Expr::Index(a, b) => undefined(a, slots) || undefined(b, slots),
        Expr::Cond(a, b, c) => undefined(a, slots) || undefined(b, slots) || undefined(c, slots),
        Expr::List(items) | Expr::Call(_, items) => items.iter().any(|x| undefined(x, slots)),
    }
}

pub fn test(e: &Expr, slots: &impl Slots, functions: &[Function]) -> Result<bool, EvalError> {
    match e {
        Expr::Binary(BinaryOp::And, a, b) => {
            Ok(test(a, slots, functions)? && test(b, slots, functions)?)
        }
        Expr::Binary(BinaryOp::Or, a, b) => {
            Ok(test(a, slots, functions)? || test(b, slots, functions)?)
        }
        Expr::Binary(op, a, b) if compares(*op) => {
            // Packed values compare as their bytes do.
            if let Some(a) = stored(a, slots)
                && let Some(b) = stored(b, slots)
            {
                [a, b].into_iter().for_each(handle);
                return Ok(holds(*op, a, b));
            }
            let (a, b) = (eval(a, slots, functions)?, eval(b, slots, functions)?);
            Ok(compare(*op, &a, &b))
        }
        // A scan spends much of its time in conditions such as `ends_with(Path, ".log")`.
        Expr::Call(id, args)
            if let [a, b] = args.as_slice()
                && let (Some(a), Some(b)) = (stored(a, slots), stored(b, slots))
                && let Some(fast) = functions.get(id.0 as usize).and_then(|f| f.fast)
                && let Some(Ev::Bool(holds)) = fast(&[Ev::Ref(a), Ev::Ref(b)]) =>
        {
            [a, b].into_iter().for_each(handle);
            Ok(holds)
        }
        _ => eval(e, slots, functions)?
            .truth()
            .ok_or_else(|| EvalError("a condition must have type bool".to_string())),
    }
}

/// Evaluates an expression and appends its packed value. On failure, the caller must discard the partial output.
#[inline]
pub(crate) fn eval_into(
    e: &Expr,
    slots: &impl Slots,
    functions: &[Function],
    out: &mut Vec<u8>,
) -> Result<(), EvalError> {
    let Some(value) = stored(e, slots) else {
        return compute_into(e, slots, functions, out);
    };
    out.extend_from_slice(value);
    Ok(())
}

/// The packed value of a constant or a defined variable.
#[inline(always)]
fn stored<'a>(e: &'a Expr, slots: &'a impl Slots) -> Option<&'a [u8]> {
    match e {
        Expr::Const(c) => Some(c.packed()),
        Expr::Var(v) => Some(slots.slot(v.0 as usize)).filter(|value| !value.is_empty()),
        _ => None,
    }
}

fn compute_into(
    e: &Expr,
    slots: &impl Slots,
    functions: &[Function],
    out: &mut Vec<u8>,
) -> Result<(), EvalError> {
    match e {
        Expr::List(items) => {
            let start = out.len();
            packed::begin_list(out);
            for item in items {
                eval_into(item, slots, functions, out)?;
                if out.len() - start > MAX_BYTES {
                    return Err(EvalError(format!(
                        "list exceeds the limit of {MAX_BYTES} bytes"
                    )));
                }
            }
            packed::end_list(out);
        }
        Expr::Cond(c, a, b) => {
            let chosen = if test(c, slots, functions)? { a } else { b };
            eval_into(chosen, slots, functions, out)?;
        }
        _ => eval(e, slots, functions)?.write(out),
    }
    Ok(())
}

/// Most operands are constants and variables, which need no call.
#[inline(always)]
pub fn eval<'a>(
    e: &'a Expr,
    slots: &'a impl Slots,
    functions: &[Function],
) -> Result<Ev<'a>, EvalError> {
    match e {
        Expr::Const(c) => Ok(constant(c)),
        Expr::Var(v) => match slots.slot(v.0 as usize) {
            [] => compute(e, slots, functions),
            bytes => Ok(Ev::Ref(bytes)),
        },
        _ => compute(e, slots, functions),
    }
}

#[inline]
fn constant(c: &Constant) -> Ev<'_> {
    match c.value() {
        Value::Int(i) => Ev::Int(*i),
        Value::Bool(b) => Ev::Bool(*b),
        _ => Ev::Ref(c.packed()),
    }
}

/// Evaluates what [`eval`] does not.
fn compute<'a>(
    e: &'a Expr,
    slots: &'a impl Slots,
    functions: &[Function],
) -> Result<Ev<'a>, EvalError> {
    match e {
        Expr::Const(c) => Ok(constant(c)),
        Expr::Var(_) => Err(EvalError("a variable is not bound".to_string())),
        Expr::Unary(op, a) => unary(*op, &eval(a, slots, functions)?),
        Expr::Binary(op, ..) if compares(*op) || matches!(op, BinaryOp::And | BinaryOp::Or) => {
            test(e, slots, functions).map(Ev::Bool)
        }
        Expr::Binary(op, a, b) => arithmetic(
            *op,
            &eval(a, slots, functions)?,
            &eval(b, slots, functions)?,
        ),
        Expr::Cond(c, a, b) => {
            if test(c, slots, functions)? {
                eval(a, slots, functions)
            } else {
                eval(b, slots, functions)
            }
        }
        Expr::List(items) => {
            let mut out = Vec::with_capacity(items.len() * 8 + 2);
            eval_into(e, slots, functions, &mut out)?;
            Ok(Ev::Own(out))
        }
        Expr::Index(list, at) => match element(list, at, slots) {
            Some(element) => Ok(Ev::Ref(element)),
            None => index(eval(list, slots, functions)?, &eval(at, slots, functions)?),
        },
        Expr::Call(id, args) => {
            let function = functions
                .get(id.0 as usize)
                .ok_or_else(|| EvalError("unknown function".to_string()))?;
            match args.as_slice() {
                [a] => apply(function, &[eval(a, slots, functions)?]),
                [a, b] => apply(
                    function,
                    &[eval(a, slots, functions)?, eval(b, slots, functions)?],
                ),
                _ => {
                    let args: Result<Vec<_>, _> =
                        args.iter().map(|a| eval(a, slots, functions)).collect();
                    apply(function, &args?)
                }
            }
        }
    }
}

/// Calls a function.
///
/// # Errors
/// Returns the function's error.
#[inline]
pub fn apply<'a>(function: &Function, args: &[Ev<'a>]) -> Result<Ev<'a>, EvalError> {
    args.iter().filter_map(Ev::packed).for_each(handle);
    if let Some(result) = function.fast.and_then(|fast| fast(args)) {
        return Ok(result);
    }
    apply_to_values(function, args)
}

fn apply_to_values(function: &Function, args: &[Ev<'_>]) -> Result<Ev<'static>, EvalError> {
    let values: Result<Vec<Value>, EvalError> = args.iter().map(Ev::value).collect();
    let result = own(&(function.body)(&values?)?);
    result.packed().into_iter().for_each(handle);
    Ok(result)
}

/// The element of a stored list at a constant position, which is how a pattern or a record field is read.
#[inline]
fn element<'a>(list: &'a Expr, at: &Expr, slots: &'a impl Slots) -> Option<&'a [u8]> {
    let Expr::Const(at) = at else { return None };
    packed::list_items(stored(list, slots)?).nth(usize::try_from(at.value().as_int()?).ok()?)
}

fn index<'a>(list: Ev<'a>, at: &Ev<'_>) -> Result<Ev<'a>, EvalError> {
    let at = at
        .int()
        .ok_or_else(|| EvalError("a list index must be an int".to_string()))?;
    let outside = || EvalError(format!("list index {at} is out of range"));
    let n = usize::try_from(at).map_err(|_| outside())?;
    match list {
        Ev::Ref(b) => packed::list_items(b)
            .nth(n)
            .map(Ev::Ref)
            .ok_or_else(outside),
        Ev::Own(b) => packed::list_items(&b)
            .nth(n)
            .map(|x| Ev::Own(x.to_vec()))
            .ok_or_else(outside),
        _ => Err(EvalError("only a list can be indexed".to_string())),
    }
}

fn unary(op: UnaryOp, a: &Ev<'_>) -> Result<Ev<'static>, EvalError> {
    if let (UnaryOp::Not, Ev::Bool(b)) = (op, a) {
        return Ok(Ev::Bool(!b));
    }
    expr::unary(op, &a.value()?).map(|v| own(&v))
}

#[inline]
fn compare(op: BinaryOp, a: &Ev<'_>, b: &Ev<'_>) -> bool {
    [a, b].into_iter().filter_map(Ev::packed).for_each(handle);
    let order = fast::compare(a, b).unwrap_or_else(|| a.with(|a| b.with(|b| a.cmp(b))));
    holds(op, &order, &Ordering::Equal)
}

#[inline(always)]
fn holds<T: Ord + ?Sized>(op: BinaryOp, a: &T, b: &T) -> bool {
    match op {
        BinaryOp::Eq => a == b,
        BinaryOp::Lt => a < b,
        BinaryOp::Le => a <= b,
        BinaryOp::Gt => a > b,
        BinaryOp::Ge => a >= b,
        _ => a != b,
    }
}

pub(crate) fn arithmetic(op: BinaryOp, a: &Ev<'_>, b: &Ev<'_>) -> Result<Ev<'static>, EvalError> {
    [a, b].into_iter().filter_map(Ev::packed).for_each(handle);
    let fast = match (a.int(), b.int()) {
        (Some(x), Some(y)) => int_arithmetic(op, x, y).map(Ev::Int),
        _ if op == BinaryOp::Add => fast::concat(a, b),
        _ => None,
    };
    match fast {
        Some(result) => Ok(result),
        None => expr::binary(op, &a.value()?, &b.value()?).map(|v| own(&v)),
    }
}

/// Arithmetic on ints; never wraps. `None` if there is no result.
fn int_arithmetic(op: BinaryOp, x: i64, y: i64) -> Option<i64> {
    match op {
        BinaryOp::Add => x.checked_add(y),
        BinaryOp::Sub => x.checked_sub(y),
        BinaryOp::Mul => x.checked_mul(y),
        BinaryOp::Div => x.checked_div(y),
        BinaryOp::Rem => x.checked_rem(y),
        _ => None,
    }
}
