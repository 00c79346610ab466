//! The records of the change log, and requests for them.

use super::Kind;
use crate::ids::Ino;
use serde::{Deserialize, Serialize};

/// A point between two records of a partition's change log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangePosition {
    /// Identifies the log, which is replaced by a restore. 0 in a request stands for the present one.
    pub log: u64,
    /// The log slot of the next record. 0 in a request stands for the oldest that has not expired.
    pub slot: u64,
    /// The records of that slot that come before it.
    pub index: u32,
}

/// Selects records. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeFilter {
    /// Only those with a path or a new path that starts with these bytes, and those that move, delete or attach a
    /// directory above such paths.
    pub prefix: Vec<u8>,
    /// Only those of this inode.
    pub ino: Option<u64>,
    /// Only those from this time on, in ns since 1970.
    pub from_ns: i64,
}

/// Whether a change with this action, path and new path concerns `top` or something below it. A directory that appears
/// or disappears takes its tree along.
pub fn change_affects(action: &[u8], paths: [&[u8]; 2], top: &[u8]) -> bool {
    let is_within = |path: &[u8], dir: &[u8]| {
        let rest = path.strip_prefix(dir.strip_suffix(b"/").unwrap_or(dir));
        matches!(rest, Some([] | [b'/', ..]))
    };
    let takes_tree = matches!(action, b"rename" | b"exchange" | b"delete" | b"attach");
    let mut paths = paths.into_iter().filter(|path| !path.is_empty());
    paths.any(|path| is_within(path, top) || takes_tree && is_within(top, path))
}

/// A change to one path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRecord {
    /// When it was made, in ns since 1970.
    pub time_ns: i64,
    /// `create`, `link`, `attach`, `delete`, `rename`, `exchange`, `write`, `setattr` or `setxattr`.
    pub action: String,
    /// The path at that time.
    pub path: Vec<u8>,
    /// The destination of a rename or an exchange, and otherwise empty.
    pub new_path: Vec<u8>,
    /// The type of the inode.
    pub kind: Kind,
    /// The inode.
    pub ino: Ino,
    /// The user that made it; `u32::MAX` if a guest mount did not say.
    pub uid: u32,
    /// The name of the client's session, `policy:NAME` or `namenode`.
    pub client: String,
    /// The ID of the client's certificate, or 0.
    pub certificate: u64,
    /// The position before the record.
    pub position: ChangePosition,
    /// The position after the record.
    pub next: ChangePosition,
}

/// Consecutive records, as far as a filter selects them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    /// The records.
    pub records: Vec<ChangeRecord>,
    /// Where to continue.
    pub next: ChangePosition,
    /// The log has no more records yet.
    pub is_end: bool,
}
