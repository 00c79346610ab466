//! Reads for a gateway, which also needs the checksums and the time of the last overwrite.
//!
//! A replica on the same machine is read by *short circuit*: the DataNode authorizes the read and sends the checksums, and
//! the client reads the replica's file itself. If that fails for any reason, the DataNode sends the data, so it alone
//! decides that a replica is bad.

use crate::blocks::connection::NodeError;
use crate::blocks::pool::{Feature, Pool};
use crate::blocks::replica::{other_answer, read_replica, report_corrupt, verified};
use crate::sync::Mutex;
use boomfs_io::File;
use boomfs_wire::{
    BlockId, CHUNK, FileRange, FromDataNode, LocatedBlock, MAX_READ, NodeAddr, ToDataNode,
};
use bytes::Bytes;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A shorter read does not pay for opening a file.
const SHORT_CIRCUIT_BYTES: u64 = 128 << 10;

/// Verified data of a file.
#[derive(Clone, Debug, Default)]
pub struct Chunks {
    /// The bytes that were requested.
    pub data: Bytes,
    /// The CRC-32C of its first chunks of [`CHUNK`] bytes, as far as a DataNode has sent them.
    pub checksums: Vec<u32>,
    /// No earlier than this, in monotonic ns, the data may have been overwritten for the last time.
    pub overwritten_ns: Option<i64>,
    /// It was read by short circuit.
    pub is_short_circuit: bool,
}

/// The replica file that a reader has used last.
#[derive(Default)]
pub(crate) struct OpenReplica(Mutex<Option<(PathBuf, File)>>);

impl OpenReplica {
    pub(crate) fn close(&self) {
        *self.0.lock() = None;
    }

    /// The DataNode names only the directory, so it cannot have the client read other files than replicas of the block.
    async fn read(&self, pool: &Pool, block: BlockId, range: &FileRange) -> io::Result<Bytes> {
        let path = Path::new(&range.directory).join(block.file_name());
        let open = self.0.lock().clone().filter(|(open, _)| *open == path);
        let file = match open {
            Some((_, file)) => file,
            None => {
                let file = pool.io.open_regular(&path).await?;
                *self.0.lock() = Some((path, file.clone()));
                file
            }
        };
        let length = range.length.min(MAX_READ + CHUNK as u64) as usize;
        Ok(file.read_at(range.offset, length).await?.into())
    }
}

/// One read of a range of a file, which may take several requests.
pub(crate) struct ChunkRead<'a> {
    open: &'a OpenReplica,
    /// The last part, with the latest overwrite of all parts.
    last: Mutex<Chunks>,
}

impl<'a> ChunkRead<'a> {
    pub(crate) fn new(open: &'a OpenReplica) -> Self {
        ChunkRead {
            open,
            last: Mutex::default(),
        }
    }

    /// Adds what the DataNodes have said to the data of the whole range.
    pub(crate) fn finish(&self, data: Bytes) -> Chunks {
        let mut last = std::mem::take(&mut *self.last.lock());
        if last.data.len() != data.len() {
            last.checksums.clear();
        }
        Chunks { data, ..last }
    }

    /// Like [`read_replica`].
    pub(crate) async fn replica(
        &self,
        pool: &Pool,
        node: &NodeAddr,
        at: &LocatedBlock,
        want: Range<u64>,
        within: Duration,
    ) -> Result<(Bytes, u64), NodeError> {
        self.last.lock().checksums.clear();
        if pool.lacks(node.node, Feature::Chunks) || pool.part_at(at, want.start).is_some() {
            return read_replica(pool, node, at, want, within).await;
        }
        let mut short_circuit = want.end - want.start >= SHORT_CIRCUIT_BYTES
            && pool.local.lock().contains(&node.node)
            && !pool.lacks(node.node, Feature::ShortCircuit);
        loop {
            match self.ask(pool, node, at, &want, short_circuit, within).await {
                Ok(Some(read)) => return Ok(read),
                Ok(None) => short_circuit = false,
                // A DataNode of an earlier release closes the connection.
                Err(NodeError::Broken(_)) => {
                    let read = read_replica(pool, node, at, want, within).await?;
                    pool.note_lack(node.node, Feature::Chunks);
                    return Ok(read);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// `None` if a short circuit has failed.
    async fn ask(
        &self,
        pool: &Pool,
        node: &NodeAddr,
        at: &LocatedBlock,
        want: &Range<u64>,
        short_circuit: bool,
        within: Duration,
    ) -> Result<Option<(Bytes, u64)>, NodeError> {
        let (offset, len) = (want.start, want.end - want.start);
        let message = ToDataNode::ReadChunks {
            cluster: pool.cluster,
            block: at.block,
            generation: at.generation,
            offset,
            length: len,
            short_circuit,
            grant: at.grant.clone(),
        };
        let asked_ns = pool.io.mono_ns();
        let (conn, answer, body) = pool.call(&node.addr, &message, &[], within).await?;
        let FromDataNode::Chunks {
            start,
            mut checksums,
            length,
            overwritten_ns_ago,
            file,
        } = answer
        else {
            return Err(other_answer(pool, conn, at, answer));
        };
        let check = |body: &Bytes| verified(start, &checksums, body, offset, len);
        let file = file.filter(|_| short_circuit);
        let data = match &file {
            Some(range) => {
                pool.put_back(conn);
                let body = self.read_file(pool, node, at.block, range, within).await;
                let Some(data) = body.and_then(|body| check(&body).ok()) else {
                    // The file may have been replaced.
                    self.open.close();
                    return Ok(None);
                };
                data
            }
            None => match check(&body) {
                Ok(data) => {
                    pool.put_back(conn);
                    data
                }
                Err(why) => return Err(report_corrupt(pool, conn, node, at, why).await),
            },
        };
        checksums.truncate(if start == offset {
            data.len() / CHUNK
        } else {
            0
        });
        let overwritten_ns =
            overwritten_ns_ago.map(|ago| asked_ns.cast_signed().saturating_sub_unsigned(ago));
        let mut last = self.last.lock();
        *last = Chunks {
            data: data.clone(),
            checksums,
            overwritten_ns: overwritten_ns.max(last.overwritten_ns),
            is_short_circuit: file.is_some(),
        };
        Ok(Some((data, length)))
    }

    async fn read_file(
        &self,
        pool: &Pool,
        node: &NodeAddr,
        block: BlockId,
        range: &FileRange,
        within: Duration,
    ) -> Option<Bytes> {
        let read = pool.io.timeout(within, self.open.read(pool, block, range));
        let read = read
            .await
            .unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        let error = match read {
            Ok(body) => return Some(body),
            Err(error) => error,
        };
        tracing::debug!(node = %node.node, "cannot read replicas in {}: {error}", range.directory);
        pool.note_lack(node.node, Feature::ShortCircuit);
        None
    }
}
