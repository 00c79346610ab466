//! Errors of loading and running programs.

use overlog::diag::{Diagnostic, Diagnostics};
use overlog::ir::{Source, Span};

/// Why a program cannot be loaded, run or searched.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Errors with source positions.
    #[error("{}", .0.render().trim_end())]
    Program(#[from] Diagnostics),
    /// Any other error, in one line.
    #[error("{0}")]
    Invalid(String),
}

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

pub(crate) fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::Invalid(message.into()))
}

/// An error at a source position.
pub(crate) fn located(
    sources: &[Source],
    (code, span): (&'static str, &Span),
    message: impl Into<String>,
    hint: impl Into<String>,
) -> Error {
    Error::Program(Diagnostics {
        list: vec![Diagnostic::error(code, span, message).hint(hint)],
        sources: sources.to_vec(),
    })
}

/// A count with its noun: `1 rule`, `2 rules`, `2 crashes`.
pub(crate) fn count(n: usize, noun: &str) -> String {
    let plural = match n {
        1 => "",
        _ if noun.ends_with('s') || noun.ends_with("sh") => "es",
        _ => "s",
    };
    format!("{n} {noun}{plural}")
}
