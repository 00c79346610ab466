//! The arguments and results of the calls on snapshots.

use super::namenode::FileStatus;

messages! {
    /// The name is optional in `createSnapshot`.
    OneSnapshot {
        1 path: String [string, required],
        2 name: String [string, required],
    }
    /// A rename, or a comparison in which an empty name is the present.
    TwoSnapshots {
        1 path: String [string, required],
        2 from: String [string, required],
        3 to: String [string, required],
    }
    /// Paths are relative to the directory. The label is one of `+`, `-`, `M` and `R`.
    Difference {
        1 path: Vec<u8> [bytes = "vec", required],
        2 label: String [string, required],
        3 new_path: Option<Vec<u8>> [bytes = "vec", optional],
    }
    DiffReport {
        1 path: String [string, required],
        2 from: String [string, required],
        3 to: String [string, required],
        4 entries: Vec<Difference> [message, repeated],
    }
    DiffReply {
        1 report: DiffReport [message, required],
    }
    /// `is_reference` marks a renamed entry, and among the modified ones a directory with changed entries.
    ListedDifference {
        1 path: Vec<u8> [bytes = "vec", required],
        2 dir_id: u64 [uint64, required],
        3 is_reference: bool [bool, required],
        4 new_path: Option<Vec<u8>> [bytes = "vec", optional],
        5 file_id: u64 [uint64, required],
    }
    DiffCursor {
        1 path: Vec<u8> [bytes = "vec", required],
        2 index: i32 [int32, required],
    }
    DiffListing {
        1 modified: Vec<ListedDifference> [message, repeated],
        2 created: Vec<ListedDifference> [message, repeated],
        3 deleted: Vec<ListedDifference> [message, repeated],
        4 is_from_earlier: bool [bool, required],
        5 cursor: DiffCursor [message, required],
    }
    DiffListingReply {
        1 listing: DiffListing [message, required],
    }
    Snapshot {
        1 status: FileStatus [message, required],
        2 id: u32 [uint32, required],
        3 parent: Vec<u8> [bytes = "vec", required],
        4 is_deleted: bool [bool, required],
    }
    SnapshotList {
        1 snapshots: Vec<Snapshot> [message, repeated],
    }
    SnapshotReply {
        1 list: Option<SnapshotList> [message, optional],
    }
    Snapshottable {
        1 status: FileStatus [message, required],
        2 quota: u32 [uint32, required],
        3 count: u32 [uint32, required],
        4 parent: Vec<u8> [bytes = "vec", required],
    }
    SnapshottableList {
        1 dirs: Vec<Snapshottable> [message, repeated],
    }
    SnapshottableReply {
        1 list: Option<SnapshottableList> [message, optional],
    }
}
