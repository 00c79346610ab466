//! The DataNode protocol.

use super::{BlockToken, Failure, NodeAddr, ReplicaInfo};
use crate::frame::Message;
use crate::ids::{BlockId, ClusterId, Generation, NodeId};
use serde::{Deserialize, Serialize};

/// A request to a DataNode. A connection carries any number of them, and they are answered in order. A sender need not
/// wait for one answer before its next request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToDataNode {
    /// Opens a write pipeline; forwarded to `rest[0]` with `rest[1..]`. Answered by [`FromDataNode::Opened`] once every
    /// reachable member has durably adopted the generation. The connection then carries [`ToDataNode::Packet`]s and a
    /// final [`ToDataNode::ClosePipeline`]. Sent on an open pipeline of the same block, it moves that to a new
    /// generation once its overwrites are durable.
    OpenPipeline {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation to adopt.
        generation: Generation,
        /// `None` for a new block. Otherwise the replica must have at least this generation and length, and is
        /// truncated to the length.
        existing: Option<(Generation, u64)>,
        /// Block size, bytes.
        block_size: u64,
        /// Must match the DataNode's ID.
        node: NodeId,
        /// The other members.
        rest: Vec<NodeAddr>,
        /// The sender is another DataNode that copies a finished replica.
        copy: bool,
        /// The access token for writing the block.
        grant: Option<BlockToken>,
    },
    /// Creates complete blocks; forwarded to `rest[0]` with `rest[1..]`. The frame's body is their concatenated data,
    /// at most [`MAX_READ`] bytes. Answered by [`FromDataNode::Stored`] once every member has them.
    Store {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// Must match the DataNode's ID.
        node: NodeId,
        /// The other members.
        rest: Vec<NodeAddr>,
        /// The blocks; at most [`MAX_STORED`].
        blocks: Vec<NewBlock>,
        /// Answer when the bytes are on every member's disk.
        sync: bool,
    },
    /// Data for the open pipeline, in the frame's body. Answered by [`FromDataNode::Written`] once every member has it.
    Packet {
        /// The ranges that make up the body: 1 to [`MAX_PACKET_RANGES`], written in order.
        parts: Vec<PacketRange>,
        /// Reply only when this and all earlier data is durable on every member. An empty range just syncs.
        sync: bool,
    },
    /// Copies a range from another block, which every member must have, to the same offset in the pipeline's block.
    /// Answered like a packet.
    Copy {
        /// The source block.
        from: BlockId,
        /// Its generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// Start in both blocks, a multiple of [`CHUNK`](super::CHUNK).
        offset: u64,
        /// Length in bytes, at most [`MAX_READ`]. The range must lie within the source block.
        length: u64,
        /// The previous member's CRC-32C of each chunk, so that all copy the same data. Empty for the first member.
        checksums: Vec<u32>,
        /// The access token for reading the source block.
        grant: Option<BlockToken>,
    },
    /// Closes the pipeline; its replicas are finished and reported. Answered by `Written`.
    ClosePipeline,
    /// Reads whole chunks that cover a range. Answered by [`FromDataNode::Data`] with the bytes as body.
    Read {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// Start, bytes.
        offset: u64,
        /// Length, bytes; at most [`MAX_READ`].
        length: u64,
        /// The access token for reading the block.
        grant: Option<BlockToken>,
    },
    /// Reports that a reader found a checksum mismatch.
    Suspect {
        /// The block.
        block: BlockId,
        /// The access token used for the read.
        grant: Option<BlockToken>,
    },
    /// Syncs replicas, which must have at least the given generation and length. Answered by [`FromDataNode::Synced`].
    Sync {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// At most [`MAX_SYNCED`].
        replicas: Vec<ReplicaInfo>,
    },
    /// Starts verifying all replicas. Answered immediately by [`FromDataNode::Scrubs`].
    Scrub {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
    },
    /// Finds the next data or hole in a block. Answered by [`FromDataNode::Found`].
    Seek {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// What to look for.
        what: Seek,
        /// The offset at which the search starts.
        offset: u64,
        /// The access token for reading the block.
        grant: Option<BlockToken>,
    },
    /// Asks how many bytes of a block are holes. Answered by [`FromDataNode::Holes`].
    CountHoles {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// The length to examine. A replica may be longer than its truncated block.
        length: u64,
        /// The access token for reading the block.
        grant: Option<BlockToken>,
    },
    /// Returns deleted replicas from the DataNode's trash to service. Answered by [`FromDataNode::Recovered`].
    Recover {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// The blocks, each with the least generation and length that is of use; at most [`MAX_SYNCED`].
        replicas: Vec<ReplicaInfo>,
    },
    /// Stores copies of small blocks durably, except where the DataNode has a replica. The body has their bytes, in
    /// order. Answered by [`FromDataNode::Stored`].
    StoreCopies {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// Must match the DataNode's ID.
        node: NodeId,
        /// The blocks; at most [`MAX_STORED`].
        blocks: Vec<NewBlock>,
    },
    /// Like [`ToDataNode::Read`], but answered by [`FromDataNode::Chunks`].
    ReadChunks {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// Start, bytes.
        offset: u64,
        /// Length, bytes; at most [`MAX_READ`].
        length: u64,
        /// The client runs on the DataNode's machine, and would rather read the replica's file itself.
        short_circuit: bool,
        /// The access token for reading the block.
        grant: Option<BlockToken>,
    },
    /// Another DataNode measures its link. The body is discarded. Answered by [`FromDataNode::Probed`].
    Probe {
        /// The length of the answer's body, at most [`MAX_READ`].
        reply_bytes: u64,
    },
    /// Fills the pipeline's empty block durably from another, which no longer changes, by sharing its storage. Answered
    /// like a packet. After a failure, [`ToDataNode::Copy`] may still work.
    Clone {
        /// The source block.
        from: BlockId,
        /// Its generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// The bytes to take from its start.
        length: u64,
        /// The access token for reading the source block.
        grant: Option<BlockToken>,
    },
    /// Like [`ToDataNode::Read`], after [`FromDataNode::Coded`]. A DataNode that lacks the part at the offset decodes it.
    ReadCoded {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a stripe of a lower one is refused as stale.
        generation: Generation,
        /// Start, bytes.
        offset: u64,
        /// Length, bytes; at most [`MAX_READ`].
        length: u64,
        /// The access token for reading the block.
        grant: Option<BlockToken>,
    },
    /// Like [`ToDataNode::Read`], for what this DataNode stores, even in a bad replica. Answered by
    /// [`FromDataNode::Unverified`].
    ReadUnverified {
        /// Must match the DataNode's cluster.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// Start, bytes; a multiple of [`CHUNK`](super::CHUNK).
        offset: u64,
        /// Length, bytes; at most [`MAX_READ`].
        length: u64,
        /// The access token for reading the block.
        grant: Option<BlockToken>,
    },
}

impl ToDataNode {
    /// Asks for [`FromDataNode::Progress`] on this connection, and is not answered. No block has the ID 0, so earlier
    /// releases ignore it, whereas a new variant would make them close the connection.
    pub const REPORT_PROGRESS: ToDataNode = ToDataNode::Suspect {
        block: BlockId(0),
        grant: None,
    };
}

/// Where a client on the DataNode's machine finds chunks. The file can change at any time, so only data that
/// matches the checksums of the same reply is valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRange {
    /// The directory of the file, whose name is [`BlockId::file_name`].
    pub directory: String,
    /// Start in the file, bytes.
    pub offset: u64,
    /// Length, bytes.
    pub length: u64,
}

/// The target of a seek. An all-zero chunk counts as a hole even if it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seek {
    /// The next byte that is not in a hole.
    Data,
    /// The next byte in a hole. The end counts as a hole.
    Hole,
}

/// A block that is created with its complete data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewBlock {
    /// The block.
    pub block: BlockId,
    /// Its generation.
    pub generation: Generation,
    /// Block size, bytes.
    pub block_size: u64,
    /// Its length in the frame's body; at least one byte.
    pub length: u64,
    /// CRC-32C of each chunk.
    pub checksums: Vec<u32>,
    /// The access token for writing the block.
    pub grant: Option<BlockToken>,
}

/// A contiguous byte range in a packet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PacketRange {
    /// Byte offset in the block.
    pub offset: u64,
    /// Length in bytes.
    pub length: u64,
    /// CRC-32C of each piece; a piece ends where a chunk of the block ends.
    pub checksums: Vec<u32>,
}

/// Maximum ranges per [`ToDataNode::Packet`].
pub const MAX_PACKET_RANGES: usize = 256;

/// Maximum blocks per [`ToDataNode::Store`].
pub const MAX_STORED: usize = 1024;

/// Maximum replicas per [`ToDataNode::Sync`].
pub const MAX_SYNCED: usize = 1024;

/// Maximum bytes per [`ToDataNode::Read`] or [`ToDataNode::Packet`].
pub const MAX_READ: u64 = 1 << 20;

/// From a DataNode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromDataNode {
    /// The pipeline is open.
    Opened {
        /// Members that adopted the generation, this node first.
        members: Vec<NodeId>,
        /// Members that did not, and why.
        failed: Vec<(NodeId, Failure)>,
    },
    /// Every member has processed a packet or close.
    Written {
        /// Members that failed, with their errors. Any failure makes the pipeline unusable.
        failed: Vec<(NodeId, Failure)>,
    },
    /// The new blocks are stored, apart from the listed failures.
    Stored {
        /// The block, member and error of each failure.
        failed: Vec<(BlockId, NodeId, Failure)>,
    },
    /// Chunks, as the frame's body.
    Data {
        /// Where the body starts in the block (a multiple of [`CHUNK`](super::CHUNK)).
        start: u64,
        /// CRC-32C of each chunk of the body; the last may be short.
        checksums: Vec<u32>,
        /// Length of the replica, bytes.
        length: u64,
    },
    /// The scrub has started.
    Scrubs,
    /// The request failed; the connection stays open.
    Failed(Failure),
    /// The replicas are durable, apart from the listed failures.
    Synced {
        /// Replicas that are missing, stale or short.
        failed: Vec<(BlockId, Failure)>,
    },
    /// The result of a seek, or the replica's length if nothing was found.
    Found {
        /// Bytes from the start of the block.
        offset: u64,
    },
    /// The size of a block's holes.
    Holes {
        /// Bytes in whole chunks that contain only zeros.
        bytes: u64,
    },
    /// The result of a recovery. Blocks that are in neither list have no such replica in the trash.
    Recovered {
        /// The blocks whose replicas are in service again.
        blocks: Vec<BlockId>,
        /// The blocks whose replicas stay in the trash, and why.
        failed: Vec<(BlockId, Failure)>,
    },
    /// Chunks, in a file or else as the frame's body.
    Chunks {
        /// Where they start in the block (a multiple of [`CHUNK`](super::CHUNK)).
        start: u64,
        /// CRC-32C of each chunk; the last may be short.
        checksums: Vec<u32>,
        /// Length of the replica, bytes.
        length: u64,
        /// The time since the last overwrite that may have changed them. A restart of the DataNode forgets it.
        overwritten_ns_ago: Option<u64>,
        /// Where to read them, if the body is empty.
        file: Option<FileRange>,
    },
    /// Not an answer: data of the oldest unanswered request has reached this or a later member during the last second.
    /// Sent only after [`ToDataNode::REPORT_PROGRESS`].
    Progress,
    /// The answer to a probe, with zeros as its body.
    Probed,
    /// Answers a read of an erasure-coded block whose data is on another DataNode. Sent only after
    /// [`ToDataNode::REPORT_PROGRESS`]; for earlier clients, the DataNode fetches the data.
    Coded {
        /// The bytes of the block in each data part.
        part_bytes: u64,
        /// The DataNodes of each data part.
        holders: Vec<Vec<NodeId>>,
    },
    /// Chunks, as the frame's body. Those that do not match their checksums are damaged.
    Unverified {
        /// The stored CRC-32C of each chunk.
        checksums: Vec<u32>,
        /// The block size of the replica, bytes.
        block_size: u64,
    },
}

impl Message for ToDataNode {
    const KIND: u16 = 3;
}

impl Message for FromDataNode {
    const KIND: u16 = 4;
}
