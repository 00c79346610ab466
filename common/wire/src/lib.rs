//! The boomfs wire protocol: identifiers, messages, frames and error numbers.
//!
//! The documented types are the arguments and results of `boomfs-client`. The messages and their framing are internal.

mod blob;
pub mod errno;
#[doc(hidden)]
pub mod frame;
#[doc(hidden)]
pub mod ids;
#[doc(hidden)]
pub mod messages;
#[doc(hidden)]
pub mod text;

#[doc(hidden)]
pub use blob::Blob;
#[doc(hidden)]
pub use frame::{
    Frame, FrameError, MAX_BODY, MAX_HEADER, Message, PROTOCOL_VERSION, decode_record,
    encode_message, encode_record, read_frame, read_message, record_len, write_message,
};
pub use ids::{BlockId, ClusterId, Generation, Ino, NodeId, SessionId};
#[doc(hidden)]
pub use messages::*;
pub use messages::{
    Acl, At, Attr, Caller, Entry, Failure, FileLock, Kind, Mode, Name, QueryMode, QueryPage,
    QueryRequest, Seek, SetTime, StatFs, Xattr,
};
