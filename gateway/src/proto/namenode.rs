//! The arguments and results of `ClientProtocol`. Calls with the same shape share a message.

use super::rpc::Token;

/// [`FileStatus::kind`].
pub(crate) mod kind {
    pub(crate) const DIRECTORY: i32 = 1;
    pub(crate) const FILE: i32 = 2;
    pub(crate) const SYMLINK: i32 = 3;
}

/// Bits of [`Create::flags`] and [`Append::flags`].
pub(crate) mod flag {
    pub(crate) const CREATE: u32 = 1;
    pub(crate) const OVERWRITE: u32 = 2;
    pub(crate) const NEW_BLOCK: u32 = 32;
}

/// The storage type of a replica without another class.
pub(crate) const DISK: i32 = 1;

messages! {
    /// One string: a path, or the client's name in `renewLease`.
    Text {
        1 text: String [string, required],
    }
    Flag {
        1 value: bool [bool, required],
    }
    /// One integer or enumeration.
    Number {
        1 value: u64 [uint64, required],
    }
    PathAndNumber {
        1 path: String [string, required],
        2 number: u64 [uint64, required],
    }
    PathAndFlag {
        1 path: String [string, required],
        2 flag: bool [bool, required],
    }
    /// An empty list that has no further pages.
    LastPage {
        2 has_more: bool [bool, required],
    }
    Permission {
        1 bits: u32 [uint32, required],
    }

    Block {
        1 pool: String [string, required],
        2 id: u64 [uint64, required],
        3 generation: u64 [uint64, required],
        4 length: u64 [uint64, required],
    }
    DatanodeId {
        1 ip: String [string, required],
        2 host: String [string, required],
        3 uuid: String [string, required],
        4 port: u32 [uint32, required],
        5 info_port: u32 [uint32, required],
        6 ipc_port: u32 [uint32, required],
    }
    Datanode {
        1 id: DatanodeId [message, required],
        2 capacity: Option<u64> [uint64, optional],
        3 used: Option<u64> [uint64, optional],
        4 remaining: Option<u64> [uint64, optional],
        6 last_update_ms: Option<u64> [uint64, optional],
        8 rack: Option<String> [string, optional],
        17 blocks: Option<u32> [uint32, optional],
    }
    Datanodes {
        1 nodes: Vec<Datanode> [message, repeated],
    }
    LocatedBlock {
        1 block: Block [message, required],
        2 offset: u64 [uint64, required],
        3 nodes: Vec<Datanode> [message, repeated],
        4 corrupt: bool [bool, required],
        5 token: Token [message, required],
        6 cached: Vec<bool> [bool, repeated],
        7 storage_types: Vec<i32> [int32, repeated, packed = "false"],
        8 storage_ids: Vec<String> [string, repeated],
    }
    LocatedBlocks {
        1 length: u64 [uint64, required],
        2 blocks: Vec<LocatedBlock> [message, repeated],
        3 under_construction: bool [bool, required],
        4 last: Option<LocatedBlock> [message, optional],
        5 last_is_complete: bool [bool, required],
    }
    FileStatus {
        1 kind: i32 [int32, required],
        2 name: Vec<u8> [bytes = "vec", required],
        3 length: u64 [uint64, required],
        4 permission: Permission [message, required],
        5 owner: String [string, required],
        6 group: String [string, required],
        7 modified_ms: i64 [int64, required],
        8 accessed_ms: i64 [int64, required],
        9 symlink: Option<Vec<u8>> [bytes = "vec", optional],
        10 replication: u32 [uint32, required],
        11 block_size: u64 [uint64, required],
        12 locations: Option<LocatedBlocks> [message, optional],
        13 file_id: u64 [uint64, required],
        14 children: i32 [int32, required],
        16 storage_policy: Option<u32> [uint32, optional],
        18 flags: u32 [uint32],
    }
    StatusReply {
        1 status: Option<FileStatus> [message, optional],
    }
    GetListing {
        1 path: String [string, required],
        2 after: Vec<u8> [bytes = "vec", required],
        3 with_locations: bool [bool, required],
    }
    GetBatchedListing {
        1 paths: Vec<String> [string, repeated],
        2 cursor: Vec<u8> [bytes = "vec", required],
        3 with_locations: bool [bool, required],
    }
    RemoteException {
        1 class: String [string, required],
        2 message: String [string, required],
    }
    /// A page of one of the paths, or why it has none.
    PartialListing {
        1 entries: Vec<FileStatus> [message, repeated],
        2 path_index: u32 [uint32, required],
        3 exception: Option<RemoteException> [message, optional],
    }
    BatchedListing {
        1 listings: Vec<PartialListing> [message, repeated],
        2 has_more: bool [bool, required],
        3 cursor: Vec<u8> [bytes = "vec", required],
    }
    ListOpenFiles {
        1 after: i64 [int64, required],
        2 types: Vec<i32> [int32, repeated, packed = "false"],
        3 path: Option<String> [string, optional],
    }
    OpenFile {
        1 id: u64 [uint64, required],
        2 path: String [string, required],
        3 client: String [string, required],
        4 host: String [string, required],
    }
    OpenFiles {
        1 files: Vec<OpenFile> [message, repeated],
        2 has_more: bool [bool, required],
        3 types: Vec<i32> [int32, repeated, packed = "false"],
    }
    GetBlockLocations {
        1 path: String [string, required],
        2 offset: u64 [uint64, required],
        3 length: u64 [uint64, required],
    }
    LocationsReply {
        1 locations: LocatedBlocks [message, required],
    }

    Create {
        1 path: String [string, required],
        2 masked: Permission [message, required],
        3 client: String [string, required],
        4 flags: u32 [uint32, required],
        5 create_parent: bool [bool, required],
        6 replication: u32 [uint32, required],
        7 block_size: u64 [uint64, required],
        9 unmasked: Option<Permission> [message, optional],
        10 erasure_coding: Option<String> [string, optional],
        11 storage_policy: Option<String> [string, optional],
    }
    Append {
        1 path: String [string, required],
        2 client: String [string, required],
        3 flags: u32 [uint32, required],
    }
    AppendReply {
        1 last: Option<LocatedBlock> [message, optional],
        2 status: FileStatus [message, required],
    }
    AddBlock {
        1 path: String [string, required],
        2 client: String [string, required],
        3 previous: Option<Block> [message, optional],
        4 exclude: Vec<Datanode> [message, repeated],
        5 file_id: u64 [uint64, required],
    }
    BlockReply {
        1 block: LocatedBlock [message, required],
    }
    AddDatanode {
        1 path: String [string, required],
        2 block: Block [message, required],
        3 existing: Vec<Datanode> [message, repeated],
        5 count: u32 [uint32, required],
        6 client: String [string, required],
    }
    UpdateBlock {
        1 block: Block [message, required],
        2 client: String [string, required],
    }
    Complete {
        1 path: String [string, required],
        2 client: String [string, required],
        3 last: Option<Block> [message, optional],
        4 file_id: u64 [uint64, required],
    }
    Fsync {
        1 path: String [string, required],
        2 client: String [string, required],
        4 file_id: u64 [uint64, required],
    }
    Concat {
        1 target: String [string, required],
        2 sources: Vec<String> [string, repeated],
    }

    Mkdirs {
        1 path: String [string, required],
        2 masked: Permission [message, required],
        3 create_parent: bool [bool, required],
        4 unmasked: Option<Permission> [message, optional],
    }
    Rename {
        1 from: String [string, required],
        2 to: String [string, required],
        3 overwrite: bool [bool, required],
        4 to_trash: bool [bool],
    }
    CreateSymlink {
        1 target: String [string, required],
        2 path: String [string, required],
        3 parent_permission: Permission [message, required],
        4 create_parent: bool [bool, required],
    }
    SetPermission {
        1 path: String [string, required],
        2 permission: Permission [message, required],
    }
    SetOwner {
        1 path: String [string, required],
        2 user: String [string, required],
        3 group: String [string, required],
    }
    SetTimes {
        1 path: String [string, required],
        2 modified_ms: i64 [int64, required],
        3 accessed_ms: i64 [int64, required],
    }

    AclEntry {
        1 kind: i32 [int32, required],
        2 scope: i32 [int32, required],
        3 bits: u32 [uint32, required],
        4 name: Option<String> [string, optional],
    }
    ChangeAcl {
        1 path: String [string, required],
        2 entries: Vec<AclEntry> [message, repeated],
    }
    AclStatus {
        1 owner: String [string, required],
        2 group: String [string, required],
        3 sticky: bool [bool, required],
        4 entries: Vec<AclEntry> [message, repeated],
        5 permission: Permission [message, required],
    }
    AclReply {
        1 status: AclStatus [message, required],
    }
    Xattr {
        1 namespace: i32 [int32, required],
        2 name: String [string, required],
        3 value: Option<Vec<u8>> [bytes = "vec", optional],
    }
    SetXattr {
        1 path: String [string, required],
        2 xattr: Xattr [message, required],
        3 flags: u32 [uint32, required],
    }
    GetXattrs {
        1 path: String [string, required],
        2 wanted: Vec<Xattr> [message, repeated],
    }
    Xattrs {
        1 xattrs: Vec<Xattr> [message, repeated],
    }

    SetQuota {
        1 path: String [string, required],
        2 files: i64 [int64, required],
        3 space: i64 [int64, required],
        4 storage_type: Option<i32> [int32, optional],
    }
    ContentSummary {
        1 length: u64 [uint64, required],
        2 files: u64 [uint64, required],
        3 directories: u64 [uint64, required],
        4 quota: i64 [int64, required],
        5 space: u64 [uint64, required],
        6 space_quota: i64 [int64, required],
        8 snapshot_length: u64 [uint64],
        9 snapshot_files: u64 [uint64],
        10 snapshot_directories: u64 [uint64],
        11 snapshot_space: u64 [uint64],
    }
    SummaryReply {
        1 summary: ContentSummary [message, required],
    }
    QuotaUsage {
        1 inodes: u64 [uint64, required],
        2 quota: i64 [int64, required],
        3 space: u64 [uint64, required],
        4 space_quota: i64 [int64, required],
    }
    UsageReply {
        1 usage: QuotaUsage [message, required],
    }
    FsStats {
        1 capacity: u64 [uint64, required],
        2 used: u64 [uint64, required],
        3 remaining: u64 [uint64, required],
        4 under_replicated: u64 [uint64, required],
        5 corrupt: u64 [uint64, required],
        6 missing: u64 [uint64, required],
    }
    BlockStats {
        1 under_replicated: u64 [uint64, required],
        2 corrupt: u64 [uint64, required],
        3 missing: u64 [uint64, required],
        4 missing_single: u64 [uint64, required],
        5 in_future: u64 [uint64, required],
        6 pending_deletion: u64 [uint64, required],
    }
    ServerDefaults {
        1 block_size: u64 [uint64, required],
        2 chunk: u32 [uint32, required],
        3 packet_size: u32 [uint32, required],
        4 replication: u32 [uint32, required],
        5 buffer_size: u32 [uint32, required],
        8 checksum: i32 [int32, required],
    }
    DefaultsReply {
        1 defaults: ServerDefaults [message, required],
    }
    StorageTypes {
        1 types: Vec<i32> [int32, repeated, packed = "false"],
    }
    StoragePolicy {
        1 id: u32 [uint32, required],
        2 name: String [string, required],
        3 types: StorageTypes [message, required],
    }
    /// Also serves as a single policy.
    Policies {
        1 policies: Vec<StoragePolicy> [message, repeated],
    }
    /// A path, and the name of a storage policy or the cookie of a page.
    PathAndText {
        1 path: String [string, required],
        2 text: String [string, required],
    }
    CorruptFiles {
        1 files: Vec<String> [string, repeated],
        2 cookie: String [string, required],
    }
    CorruptReply {
        1 corrupt: CorruptFiles [message, required],
    }
    /// The argument or result of a call about a delegation token.
    OneToken {
        1 token: Option<Token> [message, optional],
    }
}
