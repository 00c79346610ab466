//! The client's error type.

use crate::describe::variant_name;
use boomfs_wire::{Answer, Attr, Failure, errno};
use std::time::Duration;

/// Why a call failed. [`Error::errno`] is what a mount answers with.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The NameNode answered that it cannot be done.
    #[error("{}", .0.message)]
    Refused(Failure),
    /// The deadline passed (ETIMEDOUT).
    #[error("{what}: no answer within {} s: {who}", .within.as_secs_f64())]
    TimedOut {
        /// What was to be done, and to which object.
        what: String,
        /// The deadline.
        within: Duration,
        /// Who did not answer, and why where that is known.
        who: String,
    },
    /// The session with the NameNode ended, and its leases with it (EIO).
    #[error(
        "{what}: the session with the NameNode has ended and its leases with it: it was not renewed for too long; open the file again"
    )]
    SessionLost {
        /// What was to be done, and to which object.
        what: String,
    },
    /// Bytes could not be read or written (EIO, or what the DataNodes agreed on, such as ENOSPC).
    #[error("{what}: {why}")]
    Data {
        /// The POSIX error number.
        errno: i32,
        /// What was to be done, and to which object.
        what: String,
        /// Why it failed, and what to do.
        why: String,
    },
    /// The call itself makes no sense (EINVAL, EFBIG, EBADF).
    #[error("{what}: {why}")]
    Invalid {
        /// The POSIX error number.
        errno: i32,
        /// What was to be done, and to which object.
        what: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// The other side does not speak as agreed (EPROTO).
    #[error(
        "{what}: {who} answered with {got}, which is no answer to it; are both of the same version?"
    )]
    Protocol {
        /// What was to be done, and to which object.
        what: String,
        /// Who answered.
        who: String,
        /// What came.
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
pub fn unexpected(what: impl ToString, answer: &Answer) -> Error {
    Error::Protocol {
        what: what.to_string(),
        who: "the NameNode".to_owned(),
        got: variant_name(answer),
    }
}

pub fn expect_attr(what: &'static str, answer: Answer) -> Result<Attr, Error> {
    match answer {
        Answer::Attr(attr) => Ok(attr),
        other => Err(unexpected(what, &other)),
    }
}

pub fn expect_done(what: &'static str, answer: &Answer) -> Result<(), Error> {
    match answer {
        Answer::Done => Ok(()),
        other => Err(unexpected(what, other)),
    }
}
