//! The boomfs client library.
//!
//! A [`Client`] has a session with the leader of each partition that it uses, and follows it across failovers.
//! Namespace operations are its methods. Files are read through a [`FileReader`] and written through a [`FileWriter`].
//! Every [`Error`] carries a POSIX errno.
//!
//! A call fails if the cluster does not respond within [`Config::deadline`]. Time spent queued behind the client's
//! other files, or waiting for descriptors or memory, does not count.
//!
//! The layers are, from bottom to top: `session`, `metadata`, `blocks`, `files`, `partitions` and `client`. Each defines its state in
//! `layer.rs` and imports only from the layers below it.
//!
//! **Invariant:** a command keeps its sequence number when it is resent, so it never runs twice.

mod blocks;
mod client;
mod config;
mod describe;
mod error;
mod files;
mod limits;
mod metadata;
mod partitions;
mod retry;
mod session;
mod sync;
mod traffic;

pub use client::layer::Client;
pub use client::namespace::CreateFile;
pub use client::query::{Change, Rows, Watch};
pub use config::Config;
pub use error::Error;
pub use files::closing::BackgroundClose;
pub use files::handle::{FileWriter, HasMoreParts};
pub use files::locks::manager::{IsMapped, LockOutcome};
pub use files::locks::ranges::{HeldLock, LockOwner};
pub use files::opens::LeasePeriod;
pub use files::read::FileReader;
pub use files::writer::copy::CopySource;
pub use files::writer::shared::WriteOutcome;
pub use metadata::query::QueryStream;
pub use metadata::setattr::SetAttr;
pub use partitions::union::UnionStream;
pub use session::admission::{Admission, request_certificate};
pub use session::backup::BackupStream;
pub use traffic::Traffic;

// Released names.
#[doc(hidden)]
pub use self::{
    BackgroundClose as Closing, CopySource as Original, HasMoreParts as StillComes,
    HeldLock as Held, LeasePeriod as Turn, LockOutcome as Locking, LockOwner as Locker,
    WriteOutcome as Wrote, request_certificate as ask_admission,
};

pub use boomfs_wire::text::unescape;
pub use boomfs_wire::{
    Account, Acl, Answer, At, Attr, Caller, ClusterId, Entry, FileLock, Identity, Ino, Kind, Mode,
    Name, NameNodeStatus, NodeId, NodeStatus, Op, Partition, QueryMode, QueryPage, QueryRequest,
    ReadOp, Seek, SessionId, SetTime, StatFs, Status, Xattr, errno,
};

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;
