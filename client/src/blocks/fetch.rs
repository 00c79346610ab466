//! Reads byte ranges from replicas.
//!
//! Every chunk is verified. If a replica fails or is slow, the next one is tried. If all fail, the block is located
//! again, until the deadline.

use crate::blocks::chunks::ChunkRead;
use crate::blocks::connection::NodeError;
use crate::blocks::layout::{Layout, Locations};
use crate::blocks::pool::Pool;
use crate::blocks::replica::read_replica;
use crate::describe::Subject;
use crate::error::Error;
use crate::limits;
use crate::metadata::dispatch::Metadata;
use crate::retry::{Backoff, Deadline};
use boomfs_io::Boxed;
use boomfs_wire::{LocatedBlock, MAX_READ, NodeAddr, errno};
use bytes::{Bytes, BytesMut};
use futures_util::future::select_all;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// One read of a file.
pub(crate) struct Fetch<'a> {
    pub meta: &'a Metadata,
    pub pool: &'a Pool,
    pub layout: &'a Layout,
    /// This client's writer of the file, if any.
    pub writer: Option<&'a dyn LocalBlocks>,
    /// Takes the place of plain reads.
    pub chunks: Option<&'a ChunkRead<'a>>,
    /// Orders equally close replicas; constant for a reader.
    pub seed: u64,
    pub deadline: Deadline,
}

/// A writer's view of a file's blocks, which is newer than the NameNode's.
pub(crate) trait LocalBlocks: Sync {
    fn written(&self) -> Written;
    /// Adopts the block access tokens of newly located blocks.
    fn update_tokens(&self, locations: &Locations);
    /// Whether `update_tokens` can also help when no replica has responded with the data.
    fn follows_moves(&self) -> bool {
        false
    }
}

/// A snapshot of a writer's file length and blocks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Written {
    pub size: u64,
    pub block_size: u64,
    /// `blocks` lists every block of the file.
    pub complete: bool,
    /// The writer's blocks, by file offset.
    pub blocks: BTreeMap<u64, LocatedBlock>,
}

/// Why no replica of a block could be read.
struct NoReplica {
    reasons: Vec<String>,
    /// Every replica responded, so a retry is unlikely to help.
    all_answered: bool,
    /// The deadline passed before all replicas were tried.
    cut_short: bool,
    /// The block access token has expired.
    expired: bool,
}

/// A read of one replica in progress.
#[derive(Clone, Copy)]
struct Started<'a> {
    node: &'a NodeAddr,
    at_ns: u64,
    /// The bytes that the DataNode had sent to this client by then.
    received: u64,
}

impl<'a> Fetch<'a> {
    /// Reads a range, up to the end of the file. Holes read as zeros.
    pub(crate) fn range(mut self, whole: Range<u64>) -> Boxed<'a, Result<Bytes, Error>> {
        Box::pin(async move {
            let (io, layout) = (&self.meta.io, self.layout);
            let what = Subject::ino("read", layout.ino);
            let mut backoff = Backoff::new();
            let mut wrong_rounds = 0;
            let mut why = String::new();
            let mut asked_again = false;
            // A retry continues after these bytes, because a long read can outlast its block access tokens.
            let mut gathered = BytesMut::new();
            loop {
                let before = gathered.len();
                let range = whole.start + before as u64..whole.end;
                let locations = self.locations(&range).await?;
                let end = range.end.min(locations.size);
                if range.start >= end {
                    return Ok(gathered.freeze());
                }
                if let Err(lost) = locations.require_not_lost(layout.ino, range.start..end) {
                    // The loss record may have been removed since the locations were cached.
                    if !std::mem::replace(&mut asked_again, true) {
                        layout.expire();
                        continue;
                    }
                    return Err(lost);
                }
                let permit = self.pool.budgets.reads.admit(io, &mut self.deadline).await;
                let outcome = self
                    .gather(&locations, range.start..end, &mut gathered)
                    .await;
                drop(permit);
                let failed = match outcome {
                    Ok(bytes) => return Ok(bytes),
                    Err(failed) => failed,
                };
                layout.expire();
                if failed.expired || self.writer.is_some_and(LocalBlocks::follows_moves) {
                    self.renew_tokens(&range).await?;
                }
                if gathered.len() > before {
                    wrong_rounds = 0;
                }
                wrong_rounds += u32::from(failed.all_answered);
                // A round that the deadline interrupted has less useful errors than the previous one.
                if !failed.cut_short || why.is_empty() {
                    why = failed.reasons.join("; ");
                }
                if failed.all_answered && wrong_rounds >= limits::READ_ROUNDS {
                    let why = format!("no replica has valid data: {why}; see `boomfs fsck`");
                    return Err(Error::data(errno::EIO, what, why));
                }
                if !backoff.wait_within(io, self.deadline).await {
                    return Err(Error::timed_out(what, self.deadline.span(), why));
                }
            }
        })
    }

    /// Locates a range. The writer's blocks take precedence over the NameNode's.
    pub(crate) async fn locations(&self, range: &Range<u64>) -> Result<Arc<Locations>, Error> {
        let Some(writer) = self.writer else {
            return self.layout.locations(self.meta, range.clone()).await;
        };
        let Written {
            size,
            block_size,
            complete,
            blocks,
        } = writer.written();
        let mut first = range.start - range.start % block_size.max(1);
        let mut known = complete;
        while !known && blocks.contains_key(&first) {
            first = first.saturating_add(block_size);
            known = first >= range.end;
        }
        let mut locations = Locations {
            size,
            block_size,
            blocks,
            lost: Vec::new(),
        };
        if !known {
            let asked = self.layout.locations(self.meta, range.clone()).await?;
            locations.lost.clone_from(&asked.lost);
            for (start, block) in &asked.blocks {
                locations
                    .blocks
                    .entry(*start)
                    .or_insert_with(|| block.clone());
            }
        }
        Ok(Arc::new(locations))
    }

    /// Replaces the writer's expired block access tokens.
    pub(super) async fn renew_tokens(&self, range: &Range<u64>) -> Result<(), Error> {
        if let Some(writer) = self.writer {
            let locations = self.layout.locations(self.meta, range.clone()).await?;
            writer.update_tokens(&locations);
        }
        Ok(())
    }

    /// Returns `gathered` followed by the range. After an error, `gathered` also has the part that was read.
    async fn gather(
        &mut self,
        locations: &Locations,
        range: Range<u64>,
        gathered: &mut BytesMut,
    ) -> Result<Bytes, NoReplica> {
        let mut at = range.start;
        while at < range.end {
            let block_start = at - at % locations.block_size;
            let block_end = block_start
                .saturating_add(locations.block_size)
                .min(range.end);
            let block = locations.blocks.get(&block_start);
            let data_end = block
                .map_or(0, |block| {
                    block_start + block.length.min(locations.block_size)
                })
                .min(block_end);
            if let Some(block) = block
                && at < data_end
            {
                let part = self.pool.part_at(block, at - block_start);
                let part_end = part.map_or(u64::MAX, |part| block_start.saturating_add(part.end));
                let end = data_end.min(at + MAX_READ).min(part_end);
                let began_ns = self.pool.io.mono_ns();
                let bytes = self.any_replica(block, at - block_start, end - at).await?;
                if gathered.is_empty() && end == range.end {
                    return Ok(bytes);
                }
                gathered.extend_from_slice(&bytes);
                self.deadline
                    .postpone(Duration::from_nanos(self.pool.io.mono_ns() - began_ns));
                at = end;
            } else {
                let zeros = usize::try_from(block_end - at).unwrap_or(usize::MAX);
                gathered.resize(gathered.len() + zeros, 0);
                at = block_end;
            }
        }
        Ok(std::mem::take(gathered).freeze())
    }

    /// Reads from the first replica that returns valid data.
    async fn any_replica(
        &self,
        block: &LocatedBlock,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, NoReplica> {
        let mut failed = NoReplica {
            reasons: Vec::new(),
            all_answered: true,
            cut_short: false,
            expired: false,
        };
        if block.nodes.is_empty() {
            failed.all_answered = false;
            failed
                .reasons
                .push(format!("block {} has no live replica", block.block));
        }
        let io = &self.meta.io;
        let mut untried = self.sources(block, offset).into_iter().peekable();
        let mut is_redirected = false;
        // `FuturesUnordered` would yield after its first poll, which wakes another thread.
        let (mut reads, mut running) = (Vec::new(), Vec::new());
        self.keep_timer_pending();
        loop {
            let is_due =
                |next: &&NodeAddr| running.last().is_none_or(|last| self.hedges(last, next));
            if let Some(node) = untried.next_if(is_due) {
                if let Some(left) = self.deadline.left(io) {
                    let started = Started {
                        node,
                        at_ns: io.mono_ns(),
                        received: self.pool.meter(&node.addr).received(),
                    };
                    running.push(started);
                    reads.push(Box::pin(self.one_replica(
                        started,
                        block,
                        offset..offset + len,
                        left.min(limits::READ_DEADLINE),
                    )));
                } else {
                    (failed.cut_short, failed.all_answered) = (true, false);
                }
            }
            if reads.is_empty() {
                break;
            }
            let next = io.timeout(limits::HEDGE_DELAY, select_all(&mut reads));
            let Ok(((started @ Started { node, .. }, read), index, _)) = next.await else {
                continue;
            };
            drop(reads.remove(index));
            running.retain(|other| other.node != node);
            match read {
                Ok((bytes, _)) if bytes.len() as u64 == len => {
                    self.note_fastest(started, &running);
                    return Ok(bytes);
                }
                Ok((bytes, length)) => failed.reasons.push(format!(
                    "DataNode {} at {} returned {} of {len} bytes at offset {offset} of block {} (length {length})",
                    node.node,
                    node.addr,
                    bytes.len(),
                    block.block
                )),
                Err(error) if error.is_redirect() && !is_redirected => {
                    is_redirected = true;
                    untried = self.sources(block, offset).into_iter().peekable();
                }
                Err(error) => {
                    failed.all_answered &= !error.is_unanswered() && !error.is_shortage() && !error.lacks_parts();
                    failed.expired |= error.is_expiry();
                    failed.reasons.push(format!(
                        "block {} from DataNode {} at {}: {error}",
                        block.block, node.node, node.addr
                    ));
                }
            }
        }
        Err(failed)
    }

    /// Setting the runtime's earliest timer wakes its thread. One that runs to its end saves that for the next reads.
    fn keep_timer_pending(&self) {
        let io = &self.pool.io;
        if self.pool.hedging.lock().start_timer(io.mono_ns()) {
            let io = io.clone();
            boomfs_io::spawn(async move { io.sleep(limits::HEDGE_DELAY).await });
        }
    }

    async fn one_replica<'n>(
        &self,
        started: Started<'n>,
        block: &LocatedBlock,
        want: Range<u64>,
        within: Duration,
    ) -> (Started<'n>, Result<(Bytes, u64), NodeError>) {
        let read = match self.chunks {
            Some(chunks) => {
                Box::pin(chunks.replica(self.pool, started.node, block, want, within)).await
            }
            None => read_replica(self.pool, started.node, block, want, within).await,
        };
        (started, read)
    }

    /// Whether to repeat a read on the next replica now.
    fn hedges(&self, read: &Started, next: &NodeAddr) -> bool {
        let pool = self.pool;
        let waited = Duration::from_nanos(pool.io.mono_ns() - read.at_ns);
        if waited >= limits::HEDGE_OVERDUE {
            pool.health.note_wait();
        }
        let delivered = pool.meter(&read.node.addr).received() - read.received;
        // Another read has found the DataNode slow since this one began.
        let has_better = self.is_suspect(read.node) && !self.is_suspect(next);
        !pool.had_shortage() && (has_better || pool.hedging.lock().admit(waited, delivered))
    }

    /// Demotes the DataNodes that have sent much less than the one that has finished, although they began earlier.
    fn note_fastest(&self, fastest: Started, others: &[Started]) {
        let (pool, now_ns) = (self.pool, self.pool.io.mono_ns());
        pool.hedging
            .lock()
            .note_read(Duration::from_nanos(now_ns - fastest.at_ns));
        let rate = |read: &Started| {
            (pool.meter(&read.node.addr).received() - read.received) as f64
                / (now_ns - read.at_ns + 1) as f64
        };
        for other in others {
            if other.at_ns < fastest.at_ns
                && 4.0 * rate(other) < rate(&fastest)
                && !pool.is_demoted(&other.node.addr)
            {
                pool.demote(&other.node.addr);
                pool.hedging.lock().refund();
                pool.health.note_wait();
            }
        }
    }

    /// The DataNodes to try for an offset. For a coded block, the holder of its part comes first. The others would have to
    /// decode it, and take turns at that.
    fn sources<'n>(&self, block: &'n LocatedBlock, offset: u64) -> Vec<&'n NodeAddr> {
        let mut nodes = self.nearest_first(&block.nodes);
        if let Some(part) = self.pool.part_at(block, offset) {
            let turn = (offset / MAX_READ) as usize % nodes.len().max(1);
            nodes.rotate_left(turn);
            nodes.sort_by_key(|node| (self.is_suspect(node), !part.holders.contains(&node.node)));
        }
        nodes
    }

    fn is_suspect(&self, node: &NodeAddr) -> bool {
        self.pool.is_demoted(&node.addr) || self.pool.health.is_impaired(node.node)
    }

    /// Orders replicas: local ones first, impaired and recently failed ones last, otherwise shuffled per reader.
    pub(crate) fn nearest_first<'n>(&self, nodes: &'n [NodeAddr]) -> Vec<&'n NodeAddr> {
        let mut nodes: Vec<&NodeAddr> = nodes.iter().collect();
        nodes.sort_by_key(|node| {
            let shuffled = (node.node.0 ^ self.seed)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .rotate_left(29);
            (
                self.pool.health.is_impaired(node.node),
                self.pool.is_demoted(&node.addr),
                !self.pool.local.lock().contains(&node.node),
                !is_loopback(&node.addr),
                shuffled.wrapping_mul(self.seed | 1),
            )
        });
        nodes
    }
}

fn is_loopback(addr: &str) -> bool {
    addr.starts_with("127.") || addr.starts_with("localhost:") || addr.starts_with("[::1]")
}
