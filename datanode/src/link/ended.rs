//! The reasons for which a link ends.

use crate::error::Error;
use boomfs_wire::FrameError;
use std::io;

pub(super) enum LinkEnd {
    /// A retryable error.
    Lost(String),
    /// A partition has not heard of this DataNode yet, which is normal for a second or two.
    Early(String),
    /// Another link has reached this NameNode at another address.
    Duplicate,
    /// The disk failed.
    Fatal(Error),
}

impl From<Error> for LinkEnd {
    fn from(e: Error) -> LinkEnd {
        if e.is_shortage() {
            LinkEnd::Lost(e.to_string())
        } else {
            LinkEnd::Fatal(e)
        }
    }
}

impl From<FrameError> for LinkEnd {
    fn from(e: FrameError) -> LinkEnd {
        LinkEnd::Lost(e.to_string())
    }
}

impl From<io::Error> for LinkEnd {
    fn from(e: io::Error) -> LinkEnd {
        LinkEnd::Lost(e.to_string())
    }
}

impl From<boomfs_io::Elapsed> for LinkEnd {
    fn from(e: boomfs_io::Elapsed) -> LinkEnd {
        LinkEnd::Lost(e.to_string())
    }
}
