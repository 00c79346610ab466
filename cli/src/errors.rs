//! Error reporting: one line on stderr, and an exit code.

use crate::log::note;
use crate::output;
use overlog_analysis::Error;
use std::process::ExitCode;

/// Exit code of a command that failed.
const FAILED: u8 = 1;
/// Exit code for invalid arguments or configuration.
const USAGE: u8 = 2;
/// Exit code of a command that could not reach its cluster.
const UNREACHABLE: u8 = 3;

/// The arguments or the configuration are invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Usage(pub String);

/// The cluster cannot be reached.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unreachable(pub String);

/// The errors in a query's text. They are printed as they are, so that the carets line up.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Diagnostics(pub String);

/// Some operations failed, and [`warn`] has already reported each.
#[derive(Debug, thiserror::Error)]
#[error("one or more operations failed")]
pub(crate) struct Reported;

/// Creates a [`Usage`] error.
pub(crate) fn usage(message: impl Into<String>) -> anyhow::Error {
    Usage(message.into()).into()
}

/// Prints an error and returns its exit code.
pub(crate) fn report(error: &anyhow::Error) -> ExitCode {
    if error.downcast_ref::<Reported>().is_none() {
        warn(error);
    }
    ExitCode::from(code(error))
}

/// Prints an error.
pub(crate) fn warn(error: &anyhow::Error) {
    if let Some(Diagnostics(text)) = error.downcast_ref() {
        let lines: Vec<String> = text.lines().map(output::plain).collect();
        return note!("boomfs: {}", lines.join("\n"));
    }
    // One line, so that a script can take the last line of stderr.
    note!("boomfs: {}", line(error));
}

/// Joins an error and its causes into one line, skipping causes that are already quoted.
pub(crate) fn line(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text += if text.is_empty() { "" } else { ": " };
            text += &cause;
        }
    }
    text.trim_end().replace('\n', " ")
}

/// The exit code for an error.
pub(crate) fn code(error: &anyhow::Error) -> u8 {
    for cause in error.chain() {
        if cause.is::<Usage>() {
            return USAGE;
        }
        if cause.is::<Unreachable>() {
            return UNREACHABLE;
        }
        if let Some(boomfs_client::Error::TimedOut { .. }) = cause.downcast_ref() {
            return UNREACHABLE;
        }
    }
    FAILED
}

/// The error of another process, from its exit code and its message.
pub(crate) fn with_code(code: u8, message: String) -> anyhow::Error {
    match code {
        USAGE => Usage(message).into(),
        UNREACHABLE => Unreachable(message).into(),
        _ => anyhow::Error::msg(message),
    }
}

/// Whether the cause is that the cluster did not respond.
pub(crate) fn is_unreachable(error: &anyhow::Error) -> bool {
    code(error) == UNREACHABLE
}

/// Reports the errors of independent operations and remembers the highest exit code.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    worst: u8,
}

impl Tally {
    /// Returns the value of a result, or reports its error.
    pub(crate) fn take<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        match outcome {
            Ok(value) => Some(value),
            Err(error) => {
                self.worst = self.worst.max(code(&error));
                if error.downcast_ref::<Reported>().is_none() {
                    warn(&error);
                }
                None
            }
        }
    }

    /// Fails with [`Reported`] if any operation failed.
    pub(crate) fn end(self) -> anyhow::Result<()> {
        match self.worst {
            0 => Ok(()),
            UNREACHABLE => Err(anyhow::Error::new(Unreachable(
                "the cluster could not be reached".into(),
            ))
            .context(Reported)),
            _ => Err(Reported.into()),
        }
    }
}

/// Reports panics in one line, without a backtrace.
pub(crate) fn report_panics() {
    std::panic::set_hook(Box::new(|info| {
        let payload = info.payload();
        let what = payload
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "no message".into());
        let place = info
            .location()
            .map(|at| format!(" ({}:{})", at.file(), at.line()))
            .unwrap_or_default();
        note!(
            "boomfs: internal error: {}{place}; please report this",
            what.replace('\n', " ")
        );
    }));
}

/// Converts an error. Diagnostics are printed here, because they span several lines.
pub(crate) fn from_analysis(error: Error) -> anyhow::Error {
    match error {
        Error::Program(diagnostics) => {
            note!("{}", diagnostics.render().trim_end());
            Reported.into()
        }
        error => anyhow::anyhow!(output::plain(&error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context;
    use std::time::Duration;

    #[test]
    fn causes_have_exit_codes() {
        let timed_out = boomfs_client::Error::TimedOut {
            what: "lookup /a".into(),
            within: Duration::from_secs(1),
            who: "127.0.0.1:1: refused".into(),
        };
        assert_eq!(
            code(&anyhow::Error::new(timed_out).context("stat /a")),
            UNREACHABLE
        );
        assert_eq!(code(&usage("no such mode")), USAGE);
        assert_eq!(code(&anyhow::anyhow!("disk full")), FAILED);
    }

    #[test]
    fn tally_keeps_the_highest_exit_code() {
        let mut tally = Tally::default();
        assert_eq!(tally.take(Ok(1)), Some(1));
        assert!(tally.end().is_ok());
        let mut tally = Tally::default();
        assert_eq!(tally.take::<()>(Err(Reported.into())), None);
        let error = tally.end().unwrap_err();
        assert_eq!(code(&error), FAILED);
        assert!(error.downcast_ref::<Reported>().is_some());
        let mut tally = Tally::default();
        tally.take::<()>(Err(Unreachable("x".into()).into()));
        let error = tally.end().unwrap_err();
        assert_eq!(code(&error), UNREACHABLE);
        assert!(error.downcast_ref::<Reported>().is_some());
    }

    #[test]
    fn quoted_cause_is_not_repeated() {
        let inner: anyhow::Result<()> = Err(anyhow::anyhow!("disk full"));
        let outer = inner.context("cannot write f: disk full").context("no log");
        let said = line(&outer.unwrap_err());
        assert_eq!(said, "no log: cannot write f: disk full");
    }
}
