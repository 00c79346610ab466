//! The client's error type.

use crate::describe::variant_name;
use boomfs_wire::{Answer, Attr, Failure, errno};
use std::time::Duration;

/// A failed call. A mount returns [`Error::errno`] to the application.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server rejected the request.
    #[error("{}", .0.message)]
    Refused(Failure),
    /// The deadline passed (ETIMEDOUT).
    #[error("{what}: no answer within {} s: {who}", .within.as_secs_f64())]
    TimedOut {
        /// The operation and its object.
        what: String,
        /// The time limit.
        within: Duration,
        /// The servers that did not respond, with the cause if known.
        who: String,
    },
    /// The session expired, and its leases and locks are lost (EIO).
    #[error(
        "{what}: the session with the NameNode has ended, so its leases and locks are lost; open the file again"
    )]
    SessionLost {
        /// The operation and its object.
        what: String,
    },
    /// An I/O error: EIO, or a more specific cause such as ENOSPC.
    #[error("{what}: {why}")]
    Data {
        /// The POSIX error number.
        errno: i32,
        /// The operation and its object.
        what: String,
        /// The cause and any remedy.
        why: String,
    },
    /// The call is invalid (EINVAL, EFBIG, EBADF).
    #[error("{what}: {why}")]
    Invalid {
        /// The POSIX error number.
        errno: i32,
        /// The operation and its object.
        what: String,
        /// The cause.
        why: &'static str,
    },
    /// A server sent a reply of the wrong type (EPROTO).
    #[error("{what}: unexpected {got} reply from {who}; check that it runs a compatible release")]
    Protocol {
        /// The operation and its object.
        what: String,
        /// The server.
        who: String,
        /// The type of the reply.
        got: String,
    },
}

impl Error {
    /// The POSIX error number (Linux's values).
    pub fn errno(&self) -> i32 {
        match self {
            Error::Refused(failure) => failure.errno,
            Error::TimedOut { .. } => errno::ETIMEDOUT,
            Error::SessionLost { .. } => errno::EIO,
            Error::Data { errno, .. } | Error::Invalid { errno, .. } => *errno,
            Error::Protocol { .. } => errno::EPROTO,
        }
    }

    pub(crate) fn data(errno: i32, what: impl ToString, why: impl ToString) -> Error {
        let (what, why) = (what.to_string(), why.to_string());
        Self::Data { errno, what, why }
    }

    pub(crate) fn invalid(errno: i32, what: impl ToString, why: &'static str) -> Error {
        let what = what.to_string();
        Self::Invalid { errno, what, why }
    }

    pub(crate) fn timed_out(what: impl ToString, within: Duration, who: impl ToString) -> Error {
        let (what, who) = (what.to_string(), who.to_string());
        Self::TimedOut { what, within, who }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::Refused(failure)
    }
}

/// The error for a reply of the wrong type.
pub(crate) fn unexpected(what: impl ToString, answer: &Answer) -> Error {
    Error::Protocol {
        what: what.to_string(),
        who: "the NameNode".to_owned(),
        got: variant_name(answer),
    }
}

/// The error of a conditional command whose paths the NameNode that runs it cannot check.
pub(crate) fn unchecked_paths(what: impl ToString) -> Error {
    let why = "the expected paths cannot be checked with this command; look them up first";
    Error::invalid(errno::ESTALE, what, why)
}

pub(crate) fn expect_attr(what: &'static str, answer: Answer) -> Result<Attr, Error> {
    match answer {
        Answer::Attr(attr) => Ok(attr),
        other => Err(unexpected(what, &other)),
    }
}

pub(crate) fn expect_done(what: &'static str, answer: &Answer) -> Result<(), Error> {
    match answer {
        Answer::Done => Ok(()),
        other => Err(unexpected(what, other)),
    }
}
