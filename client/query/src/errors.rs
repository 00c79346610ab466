//! The errors of a query that the client coordinates.

use boomfs_client::{Error, errno};

/// An error for which the query is at fault.
pub(crate) fn invalid(message: impl ToString) -> Error {
    Error::Refused(errno::failure(errno::EINVAL, message.to_string()))
}

/// Adds the partition to an error, unless the query is at fault.
pub(crate) fn blame(partition: &str, error: Error) -> Error {
    match error.errno() {
        errno::EINVAL => error,
        errno => Error::Data {
            errno,
            what: format!("partition {partition}"),
            why: error.to_string(),
        },
    }
}
