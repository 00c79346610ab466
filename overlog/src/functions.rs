//! The functions that rules can call: the built-in ones and those that the host registers.

mod builtin;
pub mod fast;
#[cfg(test)]
mod tests;

use crate::value::{Type, Value, abbreviated};
use fast::Fast;
use std::fmt;
use std::sync::Arc;

pub use crate::value::MAX_BYTES;
pub(crate) use crate::value::MAX_ITEMS;
pub(crate) use builtin::builtins;

/// An evaluation error. It drops the affected binding and never stops a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EvalError(pub String);

/// The code of a function. Deterministic; must not panic.
pub type Body = Arc<dyn Fn(&[Value]) -> Result<Value, EvalError> + Send + Sync>;

/// A function.
#[derive(Clone)]
pub struct Function {
    /// Its name in rules.
    pub name: String,
    /// Types of its arguments.
    pub args: Vec<Type>,
    /// Type of its result.
    pub result: Type,
    /// Its code.
    #[doc(hidden)]
    pub body: Body,
    /// An optional fast path on packed values.
    pub(crate) fast: Option<Fast>,
}

impl Function {
    /// Creates a function from its signature and implementation.
    pub fn new(
        name: impl Into<String>,
        args: &[Type],
        result: Type,
        body: impl Fn(&[Value]) -> Result<Value, EvalError> + Send + Sync + 'static,
    ) -> Function {
        Function {
            name: name.into(),
            args: args.to_vec(),
            result,
            body: Arc::new(body),
            fast: None,
        }
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.name, self.args.len())
    }
}

/// Calls a function.
///
/// # Errors
/// The arguments or the result do not match the signature, or the function fails.
pub fn call(function: &Function, args: &[Value]) -> Result<Value, EvalError> {
    if args.len() != function.args.len() {
        return Err(EvalError(format!(
            "{} takes {} arguments, not {}",
            function.name,
            function.args.len(),
            args.len()
        )));
    }
    for (at, (value, ty)) in args.iter().zip(&function.args).enumerate() {
        if !ty.admits(value) {
            let (name, at, ty) = (&function.name, at + 1, ty.name());
            return Err(EvalError(format!(
                "{name}: argument {at} must have type {ty}, found {}",
                abbreviated(value)
            )));
        }
    }
    let result = (function.body)(args)?;
    if !function.result.admits(&result) {
        let (name, ty) = (&function.name, function.result.name());
        return Err(EvalError(format!(
            "{name} must return {ty}, but returned {}",
            abbreviated(&result)
        )));
    }
    Ok(result)
}
