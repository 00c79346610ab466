//! Virtual blocks. An HDFS block is a byte range of a file, unrelated to the blocks on DataNodes, so allocating one
//! needs no log entry.
//!
//! | Field | Meaning |
//! |---|---|
//! | pool ID | the inode, and for a reader how often the file was rewritten, if ever |
//! | block ID | the offset of the range |
//! | generation stamp | for a writer the stream's epoch, for a reader the version of the file's contents |
//!
//! A Java reader that fetches its locations again fails if a pool ID has changed, so it cannot continue in new data.

use crate::proto::namenode::{Block, DISK, Datanode, LocatedBlock};
use crate::proto::rpc::Token;
use crate::reading::Version;
use crate::tokens::{POOL, pool};
use boomfs_client::Ino;
use std::ops::Range;

impl Block {
    pub(crate) fn new(ino: Ino, range: Range<u64>, generation: u64) -> Block {
        Block {
            pool: pool(ino),
            id: range.start,
            generation,
            length: range.end - range.start,
        }
    }

    pub(crate) fn for_reader(version: Version, range: Range<u64>) -> Block {
        let mut block = Block::new(version.ino, range, version.contents);
        if version.rewrites > 0 {
            block.pool += &format!("-{}", version.rewrites);
        }
        block
    }

    /// `None` if no gateway issued this block.
    pub(crate) fn version(&self) -> Option<Version> {
        let numbers = self.pool.strip_prefix(POOL)?;
        let (ino, rewrites) = numbers.split_once('-').unwrap_or((numbers, "0"));
        Some(Version {
            ino: Ino(ino.parse().ok()?),
            contents: self.generation,
            rewrites: rewrites.parse().ok()?,
        })
    }

    /// The offset in the file after the block's last byte.
    pub(crate) fn end(&self) -> u64 {
        self.id.saturating_add(self.length)
    }

    pub(crate) fn located(self, nodes: Vec<Datanode>, token: Token) -> LocatedBlock {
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
