//! The error of a clone or a restore.

use boomfs_client::{Name, errno};

/// A failure, and the path that it concerns.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", String::from_utf8_lossy(path).replace(char::is_control, "?"))]
pub struct Error {
    /// The absolute path.
    pub path: Vec<u8>,
    /// The cause.
    pub source: boomfs_client::Error,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

pub(crate) fn refusal(path: Vec<u8>, errno: i32, why: impl Into<String>) -> Error {
    let source = errno::failure(errno, why).into();
    Error { path, source }
}

pub(crate) fn join(names: &[Name]) -> Vec<u8> {
    [b"/".to_vec(), names.join(&b'/')].concat()
}

pub(crate) trait About<T> {
    fn about(self, path: impl FnOnce() -> Vec<u8>) -> Result<T>;
}

impl<T> About<T> for Result<T, boomfs_client::Error> {
    fn about(self, path: impl FnOnce() -> Vec<u8>) -> Result<T> {
        self.map_err(|source| Error {
            path: path(),
            source,
        })
    }
}
