//! The boomfs client library.
//!
//! A [`Client`] has a session with the leader of each partition that it uses, and follows it across failovers.
//! Every [`Error`] carries a POSIX errno. `examples/write_read_query.rs` is a complete program.
//!
//! The supported API is what this reference shows. Hidden items serve the other crates of boomfs.
//!
//! - **Connecting:** [`Client::connect`] takes a [`Config`] and an [`Io`], which holds the [`Keys`] for [`Credentials`].
//! - **Namespace:** [`Client::lookup`], [`Client::create`], [`Client::readdir`], [`Client::rename`] and the like.
//! - **File I/O:** [`Client::open_read`] returns a [`FileReader`], and [`Client::open_write`] a [`FileWriter`].
//! - **Attributes:** [`Client::getattr`], [`Client::setattr`], [`Client::xattrs`] and [`Client::set_xattr`].
//! - **Locks:** [`Client::lock`], [`Client::unlock`] and [`Client::conflicting_lock`].
//! - **Queries:** [`Client::query`], [`Client::open_query`] and [`Client::watch`].
//! - **The change log:** [`Client::changes`] returns a [`ChangeReader`].
//!
//! A call fails if the cluster does not respond within [`Config::deadline`]. Time spent queued behind the client's
//! other files, or waiting for descriptors or memory, does not count.
//!
//! The layers are, from bottom to top: `journal`, `session`, `metadata`, `blocks`, `files`, `partitions` and `client`.
//! Each imports only from the layers below it.
//!
//! **Invariant:** a command keeps its sequence number when it is resent, so it never runs twice.

mod blocks;
mod client;
mod config;
mod describe;
mod error;
mod files;
mod hash;
mod journal;
mod limits;
mod metadata;
mod partitions;
mod retry;
mod session;
mod sync;
mod traffic;

pub use client::changes::{ChangeCursor, ChangeReader, ChangeStart};
pub use client::connect::Client;
pub use client::namespace::CreateFile;
pub use client::query::{Change, Rows, Watch};
pub use config::Config;
pub use error::Error;
pub use files::handle::FileWriter;
pub use files::locks::manager::LockOutcome;
pub use files::locks::ranges::{HeldLock, LockOwner};
pub use files::opens::LeasePeriod;
pub use files::read::FileReader;
pub use files::writer::shared::WriteOutcome;
pub use metadata::query::{QueryStream, WarningHandler};
pub use metadata::setattr::SetAttr;

pub use boomfs_io::trust::{Credentials, Keys};
pub use boomfs_io::{Boxed, Io};
pub use boomfs_wire::{
    Acl, At, Attr, Caller, ChangeFilter, ChangePosition, ChangeRecord, ClusterId, Entry, Failure,
    FileLock, Ino, Kind, Mode, Name, QueryMode, QueryPage, QueryRequest, Seek, SetTime, StatFs,
    Xattr, errno,
};
pub use bytes::Bytes;

// For the other crates of boomfs.
#[doc(hidden)]
pub use self::{
    blocks::chunks::Chunks, files::block_reader::BlockReader, files::closing::BackgroundClose,
    files::handle::HasMoreParts, files::locks::manager::IsMapped,
    files::locks::manager::LockHolders, files::writer::copy::CopySource, journal::call::KernelCall,
    journal::log::Journal, journal::log::JournalStats, journal::record::OpenHandle,
    partitions::union::UnionStream, session::admission::Admission,
    session::admission::request_certificate, session::backup::BackupStream, traffic::Traffic,
};
#[doc(hidden)]
pub use boomfs_wire::{
    Account, Answer, ErasureCode, Identity, Impairment, NameNodeStatus, NodeId, NodeStatus, Op,
    Partition, ReadOp, SessionId, Status, text::unescape,
};

#[cfg(test)]
#[path = "../tests/simulated/suite.rs"]
mod tests;
