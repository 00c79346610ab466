//! The journal's records. They are a stored format: add variants only at the end, and change no field.

use boomfs_wire::{Answer, At, Attr, Caller, ClusterId, FileLock, Ino, Op, Reclaimed, SessionId};
use serde::{Deserialize, Serialize};

/// Where a record starts. Later records have higher positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub segment: u64,
    pub offset: u64,
}

/// What resumes a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub cluster: ClusterId,
    pub session: SessionId,
    pub nonce: u64,
    pub block_size: u64,
    pub replication: u32,
}

/// What an operation found when it completed. If the delegation is lost, it is applied only if that still holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Precondition {
    /// The entries that it moves or removes, and those that it needs to be free.
    pub entries: Vec<(At, Option<Ino>)>,
    /// The mode, owner and group that it replaces.
    pub permissions: Option<[u32; 3]>,
}

/// A command that completed under a delegation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Operation {
    pub caller: Caller,
    pub op: Op,
    pub at_ns: i64,
    pub answer: Answer,
    /// The inodes that it changes, starting with its directory if it has one.
    pub changes: Vec<Ino>,
    pub precondition: Precondition,
}

/// What the success of a command settles.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub operation: Option<Position>,
    /// The kernel's request.
    pub call: Option<u64>,
    /// For a commit, the file's last write that it stores.
    pub stores: Option<Position>,
}

/// A command that has a sequence number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sent {
    pub caller: Caller,
    pub op: Op,
    pub expected: Vec<(At, Ino)>,
    pub at_ns: Option<i64>,
    pub mark: Mark,
}

/// A write. Its data follows the record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Write {
    pub ino: Ino,
    /// Without the file's shift.
    pub offset: i64,
    pub length: u32,
    /// The CRC-32C of the data.
    pub crc: u32,
    pub at_ns: i64,
    pub is_append: bool,
    /// For an append, the kernel's request.
    pub call: Option<u64>,
    /// The files on which the writer held locks.
    pub locks: Vec<Ino>,
}

/// An open file description.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenHandle {
    /// The file.
    pub ino: Ino,
    /// The flags of open(2).
    pub flags: i32,
    /// The user who opened it.
    pub uid: u32,
    /// The thread that did.
    pub thread: u32,
    /// Writes to the file have become a conflict while it was open.
    pub has_conflict: bool,
}

/// A range that a process has locked through a handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lock {
    pub handle: u64,
    pub owner: u64,
    pub pid: u32,
    pub range: FileLock,
}

/// A change in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    SessionOpened(Identity),
    /// The session is about to be reclaimed. Only the reply tells what it has lost.
    Reclaiming,
    SessionReclaimed(Reclaimed),
    /// With `is_incomplete`, the session may have run commands that the journal lacks.
    SessionLost {
        is_incomplete: bool,
    },
    /// An operation, which replaces the one at `replaces`.
    Completed {
        operation: Box<Operation>,
        replaces: Option<Position>,
        call: Option<u64>,
    },
    /// The operation has not run, and so no later one has.
    NotRun(Position),
    /// The operation needs no command.
    Skipped(Position),
    Sent(u64, Box<Sent>),
    /// `None` after an error.
    Answered(u64, Option<Answer>),
    /// The version to which a file's writes apply, after moving them by `shift` bytes.
    Based {
        attr: Attr,
        shift: i64,
        has_lease: bool,
    },
    /// The identity for a file's writes.
    WrittenBy(Ino, Caller),
    Write(Write),
    /// A file's writes up to this one are stored or obsolete.
    Stored(Ino, Position),
    /// `None` once the NameNode has no lock state for the file either.
    Locks(Ino, Option<Vec<Lock>>),
    /// Something cannot be applied. With a file, its writes belong to the conflict from now on.
    Conflict {
        owner: Caller,
        text: String,
        file: Option<Ino>,
    },
    /// The oldest conflicts are saved.
    ConflictsSaved(usize),
    /// A replica has a file's committed writes on disk, up to this one.
    Synced(Ino, Position),
    /// No replica has them, so they must be stored again.
    Rewound(Ino),
    /// The same for those from the first open overwrite on.
    OverwritesRewound(Ino),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Record {
    Partition(u32, Change),
    /// The kernel has the reply to this request.
    Replied(u64),
    /// `None` once the handle is released.
    Handle(u64, Option<OpenHandle>),
}
