//! The reasons for which a link ends.

use crate::error::Error;
use boomfs_wire::FrameError;
use std::io;

/// Why a link ended.
pub(super) enum Ended {
    /// A retryable error.
    Lost(String),
    /// A partition has not heard of this DataNode yet, which is normal for a second or two.
    Early(String),
    /// Another link has reached this NameNode at another address.
    Duplicate,
    /// The disk failed.
    Fatal(Error),
}

impl From<Error> for Ended {
    fn from(e: Error) -> Ended {
        if e.is_shortage() {
            Ended::Lost(e.to_string())
        } else {
            Ended::Fatal(e)
        }
    }
}

impl From<FrameError> for Ended {
    fn from(e: FrameError) -> Ended {
        Ended::Lost(e.to_string())
    }
}

impl From<io::Error> for Ended {
    fn from(e: io::Error) -> Ended {
        Ended::Lost(e.to_string())
    }
}

impl From<boomfs_io::Elapsed> for Ended {
    fn from(e: boomfs_io::Elapsed) -> Ended {
        Ended::Lost(e.to_string())
    }
}
