//! Blocks and their replicas.

use super::BlockToken;
use crate::ids::{BlockId, Generation, NodeId};
use serde::{Deserialize, Serialize};

/// Bytes of file data per checksum, in transit and on disk.
pub const CHUNK: usize = 4096;

/// The CRC-32C of a chunk of file data. With vector instructions, it is twice as fast as the crate `crc32c`, which
/// serves headers and rows: they are too short to gain.
pub fn chunk_checksum(chunk: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(chunk)
}

/// A block and its replica locations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocatedBlock {
    /// The block.
    pub block: BlockId,
    /// Where it starts in the file, bytes.
    pub offset: u64,
    /// The generation that a reader must name and a writer's pipeline gets.
    pub generation: Generation,
    /// Its committed length, bytes; up to the block size it is followed by zeros.
    pub length: u64,
    /// Its replicas.
    pub nodes: Vec<NodeAddr>,
    /// The block access token, or `None` in a cluster without authentication.
    pub grant: Option<BlockToken>,
}

/// A DataNode and where it listens.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeAddr {
    /// The node.
    pub node: NodeId,
    /// `host:port`.
    pub addr: String,
}

/// A replica, as its DataNode reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaInfo {
    /// The block.
    pub block: BlockId,
    /// The replica's generation, or 0 if it is corrupt. Only the intact chunks of a corrupt replica are served.
    pub generation: Generation,
    /// Its length on this node, bytes.
    pub length: u64,
}

/// The file and offset at which a block has replaced a shared one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockPosition {
    /// The new block.
    pub block: BlockId,
    /// The file.
    pub ino: crate::ids::Ino,
    /// The offset of the block in the file, bytes.
    pub offset: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_of_every_length_and_alignment_have_their_crc32c() {
        let byte = |at: u32| (at.wrapping_mul(2_654_435_761) >> 13) as u8;
        let data = Vec::from_iter((0..2 * CHUNK as u32).map(byte));
        for (start, len) in (0..64).flat_map(|start| (0..=CHUNK).map(move |len| (start, len))) {
            let chunk = &data[start..start + len];
            assert_eq!(
                chunk_checksum(chunk),
                crc32c::crc32c(chunk),
                "{start}, {len}"
            );
        }
        assert_eq!(chunk_checksum(b"123456789"), 0xe306_9283);
    }
}
