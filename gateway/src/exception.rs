//! Errors as Java exceptions. Hadoop clients decide what to do by the class name.

use boomfs_client::{Error, errno};

/// The names of the Java classes.
pub(crate) mod class {
    pub(crate) const ACCESS: &str = "org.apache.hadoop.security.AccessControlException";
    pub(crate) const ACL: &str = "org.apache.hadoop.hdfs.protocol.AclException";
    pub(crate) const BEING_CREATED: &str =
        "org.apache.hadoop.hdfs.protocol.AlreadyBeingCreatedException";
    pub(crate) const EXISTS: &str = "org.apache.hadoop.fs.FileAlreadyExistsException";
    pub(crate) const FILE_QUOTA: &str = "org.apache.hadoop.hdfs.protocol.NSQuotaExceededException";
    pub(crate) const ILLEGAL_ARGUMENT: &str = "org.apache.hadoop.HadoopIllegalArgumentException";
    pub(crate) const ILLEGAL_PARAMETER: &str = "java.lang.IllegalArgumentException";
    pub(crate) const INVALID_PATH: &str = "org.apache.hadoop.fs.InvalidPathException";
    pub(crate) const INVALID_TOKEN: &str =
        "org.apache.hadoop.security.token.SecretManager$InvalidToken";
    pub(crate) const IO: &str = "java.io.IOException";
    pub(crate) const LEASE_EXPIRED: &str =
        "org.apache.hadoop.hdfs.server.namenode.LeaseExpiredException";
    pub(crate) const NAME_TOO_LONG: &str =
        "org.apache.hadoop.hdfs.protocol.FSLimitException$PathComponentTooLongException";
    pub(crate) const NOT_A_DIRECTORY: &str = "org.apache.hadoop.fs.PathIsNotDirectoryException";
    pub(crate) const NOT_EMPTY: &str = "org.apache.hadoop.fs.PathIsNotEmptyDirectoryException";
    pub(crate) const NOT_FOUND: &str = "java.io.FileNotFoundException";
    pub(crate) const NO_SUCH_METHOD: &str = "org.apache.hadoop.ipc.RpcNoSuchMethodException";
    pub(crate) const NO_SUCH_PROTOCOL: &str = "org.apache.hadoop.ipc.RpcNoSuchProtocolException";
    pub(crate) const PARENT_NOT_DIRECTORY: &str =
        "org.apache.hadoop.fs.ParentNotDirectoryException";
    pub(crate) const RPC_SERVER: &str = "org.apache.hadoop.ipc.RpcServerException";
    pub(crate) const SAFE_MODE: &str = "org.apache.hadoop.hdfs.server.namenode.SafeModeException";
    pub(crate) const SASL: &str = "javax.security.sasl.SaslException";
    pub(crate) const SECURITY: &str = "java.lang.SecurityException";
    pub(crate) const SNAPSHOT: &str = "org.apache.hadoop.hdfs.protocol.SnapshotException";
    pub(crate) const SNAPSHOT_ACCESS: &str =
        "org.apache.hadoop.hdfs.protocol.SnapshotAccessControlException";
    pub(crate) const SPACE_QUOTA: &str = "org.apache.hadoop.hdfs.protocol.DSQuotaExceededException";
    pub(crate) const STANDBY: &str = "org.apache.hadoop.ipc.StandbyException";
    pub(crate) const UNSUPPORTED: &str = "java.lang.UnsupportedOperationException";
    pub(crate) const VERSION_MISMATCH: &str = "org.apache.hadoop.ipc.RPC$VersionMismatch";
}

/// A failed HDFS call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{class}: {message}")]
pub struct Exception {
    /// The full name of the Java class.
    pub class: String,
    /// What failed and why.
    pub message: String,
    /// The errno behind it, or 0.
    pub(crate) errno: i32,
}

pub(crate) type Result<T, E = Exception> = std::result::Result<T, E>;

impl Exception {
    pub(crate) fn new(class: &str, message: impl Into<String>) -> Exception {
        Exception {
            class: class.to_owned(),
            message: message.into(),
            errno: 0,
        }
    }

    /// The same failure under another class.
    pub(crate) fn into_class(self, class: &str) -> Exception {
        Exception {
            class: class.to_owned(),
            ..self
        }
    }

    /// Whether the path, or a directory in it, does not exist.
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self.errno, errno::ENOENT | errno::ENOTDIR)
    }

    /// HDFS reports a file in the middle of a path as a missing path.
    pub(crate) fn or_not_found(self) -> Exception {
        match self.is_missing() {
            true => self.into_class(class::NOT_FOUND),
            false => self,
        }
    }

    /// Whether a command was refused, so that the namespace may explain why.
    pub(crate) fn is_refusal(&self) -> bool {
        self.errno != 0 && !self.is_standby()
    }

    /// Whether the client should try another gateway.
    pub(crate) fn is_standby(&self) -> bool {
        self.class == class::STANDBY
    }

    /// Names the path in the message, with the phrases that scripts look for in the messages of HDFS.
    pub(crate) fn at(self, path: &str, user: &str) -> Exception {
        let why = &self.message;
        let message = match self.errno {
            errno::ENOENT => format!("File does not exist: {path} ({why})"),
            errno::EACCES | errno::EPERM => {
                format!("Permission denied: user={user}, path=\"{path}\": {why}")
            }
            _ => format!("{path}: {why}"),
        };
        Exception { message, ..self }
    }
}

impl From<Error> for Exception {
    fn from(error: Error) -> Exception {
        let class = match error.errno() {
            _ if matches!(error, Error::SessionLost { .. }) => class::STANDBY,
            errno::ETIMEDOUT | errno::ENOTCONN => class::STANDBY,
            errno::ENOENT => class::NOT_FOUND,
            errno::EACCES | errno::EPERM => class::ACCESS,
            errno::EROFS => class::SNAPSHOT_ACCESS,
            errno::EEXIST => class::EXISTS,
            errno::ENOTDIR => class::PARENT_NOT_DIRECTORY,
            errno::ENOTEMPTY => class::NOT_EMPTY,
            errno::EBUSY if error.to_string().contains(" has snapshots;") => class::SNAPSHOT,
            errno::EBUSY => class::BEING_CREATED,
            errno::ENOLCK => class::LEASE_EXPIRED,
            errno::EDQUOT if error.to_string().contains(" bytes)") => class::SPACE_QUOTA,
            errno::EDQUOT => class::FILE_QUOTA,
            errno::ENAMETOOLONG => class::NAME_TOO_LONG,
            _ => class::IO,
        };
        Exception {
            // A wait that has timed out must not pass for a refusal, which some calls report as `false`.
            errno: match error {
                Error::Data {
                    errno: errno::EBUSY,
                    ..
                } => errno::ETIMEDOUT,
                _ => error.errno(),
            },
            ..Exception::new(class, error.to_string())
        }
    }
}

impl From<std::io::Error> for Exception {
    fn from(error: std::io::Error) -> Exception {
        Exception::new(class::IO, error.to_string())
    }
}

/// The error for a reply of the wrong type.
pub(crate) fn unexpected() -> Exception {
    Exception::new(
        class::IO,
        "unexpected reply from the NameNode; check that it runs the same release as the gateway",
    )
}

/// Turns the failure for a missing path into `None`.
pub(crate) fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_missing() => Ok(None),
        result => result.map(Some),
    }
}
