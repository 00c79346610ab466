//! Failures of block operations.

use boomfs_wire::Failure;
use std::io;

pub(crate) use boomfs_wire::errno::{failure as fail, *};

pub(crate) type Res<T> = Result<T, Failure>;

/// A failed file operation: a resource shortage keeps its error number, anything else is EIO.
pub(crate) fn disk(what: &str, block: impl std::fmt::Display, error: &io::Error) -> Failure {
    let errno = boomfs_io::shortage_errno(error).unwrap_or(EIO);
    fail(errno, format!("block {block}: {what}: {error}"))
}
