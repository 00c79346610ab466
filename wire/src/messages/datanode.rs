//! To a DataNode and back.

use super::{Failure, Grant, NodeAddr, ReplicaInfo};
use crate::ids::{BlockId, ClusterId, Generation, NodeId};
use serde::{Deserialize, Serialize};

/// To a DataNode. A connection serves any number of these, one after the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToDataNode {
    /// Opens a pipeline on a block; passed on to `rest[0]` with `rest[1..]`. Answered by [`FromDataNode::Opened`] when every member that can be reached has durably adopted the generation.
    /// While a pipeline is open its connection takes [`ToDataNode::Packet`]s and then [`ToDataNode::ClosePipeline`].
    OpenPipeline {
        /// The cluster, checked.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation to adopt.
        generation: Generation,
        /// `None`: a new block. `Some(g, length)`: the replica that is there must have generation g or more and be at least this long, and is cut to this length.
        existing: Option<(Generation, u64)>,
        /// Block size, bytes.
        block_size: u64,
        /// The node that this is meant for, checked.
        node: NodeId,
        /// The other members.
        rest: Vec<NodeAddr>,
        /// The sender is another DataNode that copies a finished replica.
        copy: bool,
        /// What lets the sender write the block.
        grant: Option<Grant>,
    },
    /// Makes new blocks, each with all its bytes; passed on to `rest[0]` with `rest[1..]`. The bytes are the frame's body,
    /// those of one block behind those of the other, at most [`MAX_READ`]. Answered by [`FromDataNode::Stored`] when every
    /// member has them.
    Store {
        /// The cluster, checked.
        cluster: ClusterId,
        /// The node that this is meant for, checked.
        node: NodeId,
        /// The other members.
        rest: Vec<NodeAddr>,
        /// The blocks; at most [`MAX_STORED`].
        blocks: Vec<NewBlock>,
        /// Answer when the bytes are on every member's disk.
        sync: bool,
    },
    /// Bytes for the open pipeline; they follow the frame as its body. Answered by [`FromDataNode::Written`] when every member has them.
    Packet {
        /// Where they go, from the start of the body on; 1 to [`MAX_PARTS`], written in this order.
        parts: Vec<Part>,
        /// Answer when the bytes, and all before, are on every member's disk. A part may be empty, to do only this.
        sync: bool,
    },
    /// Copies bytes into the open pipeline's block from another one that each member has, to the same place. Answered as a
    /// packet.
    Copy {
        /// The other block.
        from: BlockId,
        /// Its generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// Start in both blocks, a multiple of [`CHUNK`](super::CHUNK).
        offset: u64,
        /// Length, bytes; at most [`MAX_READ`]. The other block is at least so long.
        length: u64,
        /// CRC-32C of each chunk, as the member before has them: all get the same bytes. Empty: this is the first member.
        checksums: Vec<u32>,
        /// What lets the sender read the other block.
        grant: Option<Grant>,
    },
    /// Closes the pipeline; its replicas are finished and reported. Answered by `Written`.
    ClosePipeline,
    /// Reads whole chunks that cover a range. Answered by [`FromDataNode::Data`] with the bytes as body.
    Read {
        /// The cluster, checked.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// Start, bytes.
        offset: u64,
        /// Length, bytes; at most [`MAX_READ`].
        length: u64,
        /// What lets the sender read the block.
        grant: Option<Grant>,
    },
    /// Says that a reader found bytes that do not match their checksums.
    Suspect {
        /// The block.
        block: BlockId,
        /// What let the sender read it.
        grant: Option<Grant>,
    },
    /// Brings replicas to the disk that have at least this generation and length. Answered by [`FromDataNode::Synced`].
    Sync {
        /// The cluster, checked.
        cluster: ClusterId,
        /// At most [`MAX_SYNCED`].
        replicas: Vec<ReplicaInfo>,
    },
    /// Reads all its replicas now, to find those that have rotted. Answered by [`FromDataNode::Scrubs`] at once.
    Scrub {
        /// The cluster, checked.
        cluster: ClusterId,
    },
    /// Asks where the next data are in a block, or the next hole. Answered by [`FromDataNode::Found`].
    Seek {
        /// The cluster, checked.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// What to look for.
        what: Seek,
        /// From which byte on.
        offset: u64,
        /// What lets the sender read the block.
        grant: Option<Grant>,
    },
    /// Asks how many bytes of a block are holes. Answered by [`FromDataNode::Holes`].
    CountHoles {
        /// The cluster, checked.
        cluster: ClusterId,
        /// The block.
        block: BlockId,
        /// The generation; a replica of a lower one is refused as stale.
        generation: Generation,
        /// Only so many bytes from the start are considered: a replica may be longer than its truncated block.
        length: u64,
        /// The access token for reading the block.
        grant: Option<Grant>,
    },
}

/// What is looked for in a file. A chunk in which all bytes are zeros counts as a hole, written or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seek {
    /// The next byte that is not in a hole.
    Data,
    /// The next byte that is in a hole; the end is one.
    Hole,
}

/// A block that is made with all its bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewBlock {
    /// The block.
    pub block: BlockId,
    /// Its generation.
    pub generation: Generation,
    /// Block size, bytes.
    pub block_size: u64,
    /// How many bytes of the frame's body are its; at least one.
    pub length: u64,
    /// CRC-32C of each chunk.
    pub checksums: Vec<u32>,
    /// What lets the sender write it.
    pub grant: Option<Grant>,
}

/// Bytes of a packet that follow one another in the block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Where in the block, bytes.
    pub offset: u64,
    /// How many bytes of the body.
    pub length: u64,
    /// CRC-32C of each piece; a piece ends where a chunk of the block ends.
    pub checksums: Vec<u32>,
}

/// The most parts of a [`ToDataNode::Packet`].
pub const MAX_PARTS: usize = 256;

/// The most blocks that one [`ToDataNode::Store`] brings.
pub const MAX_STORED: usize = 1024;

/// The most replicas that one [`ToDataNode::Sync`] names.
pub const MAX_SYNCED: usize = 1024;

/// The most that one [`ToDataNode::Read`] or [`ToDataNode::Packet`] carries, bytes.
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
    /// A packet or close is done by every member.
    Written {
        /// Members that failed, and why; the pipeline is of no further use when there are any.
        failed: Vec<(NodeId, Failure)>,
    },
    /// All members have the new blocks, but for these.
    Stored {
        /// Which, who has it not, and why.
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
    /// It has begun to read all its replicas.
    Scrubs,
    /// The request failed; the connection stays.
    Failed(Failure),
    /// All replicas that were named are on disk, but for these.
    Synced {
        /// Which, and why: the replica is gone, or of before, or has lost bytes.
        failed: Vec<(BlockId, Failure)>,
    },
    /// Where it is, in the block; the replica's length when there is no more.
    Found {
        /// Bytes from the start of the block.
        offset: u64,
    },
    /// The size of a block's holes.
    Holes {
        /// Bytes in whole chunks that contain only zeros.
        bytes: u64,
    },
}
