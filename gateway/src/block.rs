//! Virtual blocks. An HDFS block is a byte range of a file, unrelated to the blocks on DataNodes, so allocating one
//! needs no log entry.
//!
//! | Field | Meaning |
//! |---|---|
//! | pool ID | the inode |
//! | block ID | the offset of the range |
//! | generation stamp | for a writer the stream's epoch, for a reader the version of the file's contents |

use crate::proto::namenode::{Block, DISK, Datanode, LocatedBlock};
use crate::proto::rpc::Token;
use boomfs_client::Ino;
use std::ops::Range;

const POOL: &str = "BP-boomfs-";

pub fn pool(ino: Ino) -> String {
    format!("{POOL}{ino}")
}

impl Block {
    pub fn new(ino: Ino, range: Range<u64>, generation: u64) -> Block {
        Block {
            pool: pool(ino),
            id: range.start,
            generation,
            length: range.end - range.start,
        }
    }

    /// `None` if no gateway issued this block.
    pub fn ino(&self) -> Option<Ino> {
        self.pool.strip_prefix(POOL)?.parse().ok().map(Ino)
    }

    /// The offset in the file after the block's last byte.
    pub fn end(&self) -> u64 {
        self.id.saturating_add(self.length)
    }

    pub fn located(self, nodes: Vec<Datanode>, token: Token) -> LocatedBlock {
        LocatedBlock {
            offset: self.id,
            block: self,
            corrupt: false,
            token,
            cached: vec![false; nodes.len()],
            storage_types: vec![DISK; nodes.len()],
            storage_ids: nodes.iter().map(|node| node.id.uuid.clone()).collect(),
            nodes,
        }
    }
}
