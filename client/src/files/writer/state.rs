//! A writer's buffered, acknowledged and committed data. No I/O.

use crate::blocks::budget::Permit;
use crate::blocks::fetch::Written;
use crate::blocks::pipeline::PacketFlags;
use crate::blocks::tails::Tail;
use crate::blocks::unsynced::{Unsynced, cut};
use crate::error::Error;
use crate::files::writer::dirty::{Dirty, clip};
use crate::journal::record::Position;
use crate::limits::PACKET;
use boomfs_wire::{Attr, BlockId, Generation, LocatedBlock, MAX_PACKET_RANGES, NodeAddr};
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

#[derive(Clone, Debug)]
pub(crate) struct Block {
    /// Has the acknowledged length and the members that have not failed.
    pub at: LocatedBlock,
    /// The members of the committed generation.
    pub committed: Vec<NodeAddr>,
    /// The length recorded at the NameNode.
    pub committed_length: u64,
    /// Bytes of holes, as last counted by this writer.
    pub holes: u64,
    /// It may have holes and has changed since they were counted.
    pub needs_count: bool,
    /// The last acknowledged overwrites under this generation, oldest first. They do not overlap.
    pub overwrites: Vec<Overwrite>,
}

/// A range in a block, and the CRC-32C of what was written there.
pub(crate) type Overwrite = (Range<u64>, u32);

/// The overwrites that are kept per block. A DataNode that loses any also loses the later ones.
const KEPT_OVERWRITES: usize = 16;

impl Block {
    fn note_overwrite(&mut self, offset: u64, bytes: &[u8]) {
        let new = offset..offset + bytes.len() as u64;
        self.overwrites
            .retain(|(old, _)| old.end <= new.start || new.end <= old.start);
        if self.overwrites.len() == KEPT_OVERWRITES {
            self.overwrites.remove(0);
        }
        self.overwrites.push((new, crc32c::crc32c(bytes)));
    }

    /// Wraps a block as reported by the NameNode.
    pub(crate) fn new(at: LocatedBlock) -> Block {
        Block {
            committed: at.nodes.clone(),
            committed_length: at.length,
            holes: 0,
            needs_count: false,
            overwrites: Vec::new(),
            at,
        }
    }
}

/// Extents of one block, by file offset.
pub(crate) type Packet = Vec<(u64, Bytes)>;

#[derive(Debug, Default)]
pub(crate) struct WriterState {
    pub dirty: Dirty,
    /// The packets in flight, oldest first. They belong to one block.
    pub sending: VecDeque<Packet>,
    /// The part of the dirty budget that covers `dirty` and `sending`.
    pub memory: Permit,
    /// A write-back worker is flushing this file.
    pub in_writeback: bool,
    pub block_size: u64,
    /// The file's length including buffered data.
    pub size: u64,
    /// The file's length including only acknowledged data.
    pub acked_size: u64,
    pub committed_size: u64,
    /// The number of truncations that have begun.
    pub truncations: u64,
    /// A truncation may have removed data that `size` still includes.
    pub is_truncating: bool,
    /// [`Attr::contents`](boomfs_wire::Attr::contents) as of the last commit.
    pub contents: u64,
    /// The mtime to commit, unless an explicit one superseded it.
    pub mtime_ns: Option<i64>,
    /// There is an uncommitted write.
    pub is_changed: bool,
    /// Time of the last write, committed or not.
    pub wrote_ns: i64,
    /// The error that has ended the writer.
    pub failed: Option<Error>,
    /// The error of the last attempt to store data that the journal keeps.
    pub stalled: Option<Error>,
    /// The blocks and lengths here may be outdated, so the next attempt starts from the NameNode's and the journal.
    pub must_restart: bool,
    /// The length is from the journal of an earlier process, which may lack its end.
    pub is_unverified: bool,
    /// The attempts since the last commit that have failed for a reason that does not pass by itself.
    pub strikes: u32,
    /// Every replica of a block has lost data.
    pub is_damaged: bool,
    /// The last write in the journal, and the last up to which the replicas have acknowledged all.
    pub journaled: Option<Position>,
    pub acked_through: Option<Position>,
    /// Since when the journal has writes that no commit covers.
    pub journaled_since_ns: Option<u64>,
    /// The attributes as of the last command.
    pub attr: Option<Attr>,
    pub reservation: Reservation,
    /// The failure discarded buffered data.
    pub has_dropped: bool,
    /// It discarded an overwrite that was in flight.
    pub has_dropped_overwrite: bool,
    pub blocks: BTreeMap<u64, Block>,
    /// `blocks` lists every block of the file.
    pub complete: bool,
    /// The file may have holes inside its blocks.
    pub is_sparse: bool,
    /// The file was extended without data since `is_sparse` was determined.
    pub has_unwritten_range: bool,
    /// Blocks with acknowledged bytes that may not be on disk.
    pub unsynced: Unsynced,
    /// The last page of acknowledged data.
    pub tail: Tail,
    pub sender_runs: bool,
    /// A write is waiting for buffer space, so partial packets must be sent.
    pub space_wanted: bool,
    /// The number of flushes that are blocking new writes.
    pub pauses: usize,
    /// When the buffer became dirty.
    pub dirty_since_ns: Option<u64>,
    /// An `fdatasync` deferred the commit of the mtime.
    pub mtime_deferred: bool,
    /// A task is committing deferred mtimes.
    pub mtime_task_runs: bool,
    /// The last background close whose commit is not queued yet.
    pub pending_close: Option<u64>,
    /// The last background close whose data is acknowledged.
    pub sent_close: Option<u64>,
}

/// The space that a writer may use under its quota.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    /// Whether the file has a byte quota, once that is known.
    pub has_quota: Option<bool>,
    pub has_asked: bool,
    /// What writes may still add, and what they have added since the last commit.
    pub credit: u64,
    pub uncommitted: u64,
}

/// The arguments of [`Op::Commit`](boomfs_wire::Op::Commit).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommitArgs {
    pub size: u64,
    pub blocks: Vec<(BlockId, Generation, u64)>,
    pub mtime_ns: Option<i64>,
}

impl WriterState {
    pub(crate) fn new(attr: &Attr, mut unsynced: Unsynced) -> WriterState {
        let (block_size, size) = (attr.block_size.max(1), attr.size);
        // Another client may have truncated the file.
        cut(&mut unsynced, size);
        WriterState {
            dirty: Dirty::new(block_size),
            block_size,
            size,
            acked_size: size,
            committed_size: size,
            contents: attr.contents,
            wrote_ns: attr.mtime_ns,
            complete: size == 0,
            is_sparse: attr.allocated < size,
            unsynced,
            attr: Some(attr.clone()),
            ..WriterState::default()
        }
    }

    /// Starts over from the committed file, with these writes in the buffer.
    pub(crate) fn restart(&mut self, attr: &Attr, writes: &[(u64, Bytes)], mtime_ns: Option<i64>) {
        self.has_dropped_overwrite = self.may_diverge();
        let fresh = WriterState::new(attr, std::mem::take(&mut self.unsynced));
        (self.dirty, self.sending, self.blocks) = (fresh.dirty, fresh.sending, fresh.blocks);
        (self.unsynced, self.tail, self.attr) = (fresh.unsynced, fresh.tail, fresh.attr);
        (self.complete, self.is_sparse) = (fresh.complete, fresh.is_sparse);
        (self.acked_size, self.committed_size) = (attr.size, attr.size);
        for (offset, data) in writes {
            self.dirty.write(*offset, data);
        }
        (self.size, self.contents) = (attr.size.max(self.dirty.end()), attr.contents);
        (self.is_changed, self.acked_through) = (!writes.is_empty(), None);
        self.mtime_ns = mtime_ns.filter(|_| self.is_changed);
        self.journaled_since_ns.take_if(|_| writes.is_empty());
        self.dirty_since_ns.take_if(|_| writes.is_empty());
        (self.is_damaged, self.is_truncating, self.is_unverified) = (false, false, false);
        // Reads in progress may have used the old blocks.
        self.truncations += 1;
        self.release_memory();
    }

    /// Records that the replicas have all writes so far, if they do.
    pub(crate) fn note_if_drained(&mut self) {
        if self.dirty.is_empty() && self.sending.is_empty() {
            self.acked_through = self.journaled;
        }
    }

    pub(crate) fn block_start(&self, offset: u64) -> u64 {
        self.dirty.block_start(offset)
    }

    /// Buffers a write.
    pub(crate) fn insert(&mut self, offset: u64, data: &[u8], now_ns: i64, mono_ns: u64) {
        self.note_if_drained();
        self.dirty.write(offset, data);
        self.has_unwritten_range |= offset > self.size;
        self.size = self.size.max(offset + data.len() as u64);
        self.mtime_ns = Some(now_ns);
        self.is_changed = true;
        self.wrote_ns = now_ns;
        self.dirty_since_ns.get_or_insert(mono_ns);
        self.release_memory();
    }

    /// Returns the budget that the buffer no longer needs.
    fn release_memory(&mut self) {
        let sending: usize = self
            .sending
            .iter()
            .flatten()
            .map(|(_, bytes)| bytes.len())
            .sum();
        self.memory.shrink_to(self.dirty.cost() + sending);
    }

    /// Begins a truncation, and discards buffered bytes at or beyond `size`.
    pub(crate) fn cut(&mut self, size: u64) {
        self.is_truncating = size < self.size;
        self.truncations += u64::from(self.is_truncating);
        self.dirty.cut(size);
        self.dirty_since_ns.take_if(|_| self.dirty.is_empty());
        self.release_memory();
    }

    /// Gives up the unwritten part of the range reserved by a failed append, so that the next one leaves no hole.
    pub(crate) fn cancel_append(&mut self, reserved: Range<u64>) {
        if self.size == reserved.end {
            let ends = self
                .sending
                .iter()
                .flatten()
                .map(|(start, bytes)| start + bytes.len() as u64);
            let sending = ends.max().unwrap_or(0);
            let written = self.acked_size.max(sending).max(self.dirty.end());
            self.size = reserved.start.max(written);
        }
    }

    /// Removes the next packet from the buffer and marks it as in flight.
    pub(crate) fn take(&mut self, cursor: u64, full_only: bool) -> Option<Packet> {
        let full = self.dirty.take_full();
        let taken = if full.is_some() || full_only {
            vec![full?]
        } else {
            let first = self.dirty.take_next(cursor)?;
            self.fill_packet(first)
        };
        if self.dirty.is_empty() {
            self.dirty_since_ns = None;
        }
        self.sending.push_back(taken.clone());
        Some(taken)
    }

    /// Takes the next full packet if it lies in this block.
    pub(crate) fn take_following(&mut self, block_start: u64) -> Option<Packet> {
        let end = self.dirty.next_full_end()?;
        let is_inside = end > block_start && end - block_start <= self.block_size;
        is_inside.then(|| self.take(0, true))?
    }

    /// The bytes that count against the file's buffer: all but those of the oldest packet in flight.
    pub(crate) fn buffered(&self) -> usize {
        let following = self.sending.iter().skip(1).flatten();
        self.dirty.cost() + following.map(|(_, bytes)| bytes.len()).sum::<usize>()
    }

    /// Fills a packet with further extents of the same block.
    fn fill_packet(&mut self, first: (u64, Bytes)) -> Packet {
        let block_end = self.block_start(first.0).saturating_add(self.block_size);
        let mut buffer_space = usize::try_from(PACKET).unwrap_or(usize::MAX) - first.1.len();
        let mut end = first.0 + first.1.len() as u64;
        let mut packet = vec![first];
        while packet.len() < MAX_PACKET_RANGES
            && end < block_end
            && let Some((start, bytes)) = self.dirty.take_piece(end..block_end, buffer_space)
        {
            buffer_space -= bytes.len();
            end = start + bytes.len() as u64;
            packet.push((start, bytes));
        }
        packet
    }

    /// Records that all members acknowledged the oldest packet in flight.
    pub(crate) fn acknowledged(&mut self, flags: PacketFlags) {
        for (offset, bytes) in self.sending.pop_front().unwrap_or_default() {
            let (start, end) = (self.block_start(offset), offset + bytes.len() as u64);
            if let Some(block) = self.blocks.get_mut(&start) {
                self.is_sparse |= offset - start > block.at.length;
                block.needs_count |= self.is_sparse;
                // A sync or close has moved the block to a new generation.
                if offset - start < block.at.length && !(flags.sync || flags.close) {
                    block.note_overwrite(offset - start, &bytes);
                }
                block.at.length = block.at.length.max(end - start);
                if flags.sync {
                    self.unsynced.remove(&start);
                } else {
                    self.unsynced.insert(start, block.at.clone());
                }
            }
            self.acked_size = self.acked_size.max(end);
            self.tail.wrote(offset, &bytes, self.acked_size);
        }
        self.release_memory();
    }

    /// Whether a block has overwrites that no new generation covers yet.
    pub(crate) fn is_overwritten(&self, block_start: u64) -> bool {
        let block = self.blocks.get(&block_start);
        block.is_some_and(|block| !block.overwrites.is_empty())
    }

    /// Whether ending now could leave replicas of one generation with different contents.
    pub(crate) fn may_diverge(&self) -> bool {
        let mut blocks = self.blocks.values();
        self.has_dropped_overwrite || blocks.any(|block| !block.overwrites.is_empty())
    }

    /// A block's last overwrites, except those that a truncation or a packet in flight may have replaced.
    pub(crate) fn verifiable_overwrites(&self, block_start: u64) -> Vec<Overwrite> {
        let Some(block) = self.blocks.get(&block_start) else {
            return Vec::new();
        };
        let stands = |(range, _): &&Overwrite| {
            let in_file = block_start + range.start..block_start + range.end;
            let mut sending = self.sending.iter().flatten();
            range.end <= block.at.length
                && sending.all(|(start, bytes)| clip(*start, bytes, &in_file).is_none())
        };
        block.overwrites.iter().filter(stands).cloned().collect()
    }

    /// Removes failed members from a block.
    pub(crate) fn drop_members(&mut self, block_start: u64, out: impl Fn(&NodeAddr) -> bool) {
        if let Some(block) = self.blocks.get_mut(&block_start) {
            let before = block.at.nodes.len();
            block.at.nodes.retain(|node| !out(node));
            // If the failure names no known member, all are suspect.
            if block.at.nodes.len() == before {
                block.at.nodes.clear();
            }
        }
    }

    /// Records the first error and discards unacknowledged data, so that readers no longer see it.
    pub(crate) fn fail(&mut self, error: &Error) {
        self.failed.get_or_insert_with(|| error.clone());
        self.has_dropped |= !self.dirty.is_empty() || !self.sending.is_empty();
        let overwrites = |(offset, _): &(u64, Bytes)| {
            let start = self.block_start(*offset);
            let block = self.blocks.get(&start);
            block.is_some_and(|block| offset - start < block.at.length)
        };
        self.has_dropped_overwrite |= self.sending.iter().flatten().any(overwrites);
        self.dirty.clear();
        self.size = self.acked_size;
        self.tail = Tail::default();
        self.sending.clear();
        self.release_memory();
        (self.dirty_since_ns, self.journaled_since_ns) = (None, None);
    }

    /// The uncommitted changes, if any.
    pub(crate) fn to_commit(&self) -> Option<CommitArgs> {
        let changed = self
            .blocks
            .values()
            .filter(|block| block.at.length != block.committed_length);
        let blocks: Vec<_> = changed
            .map(|block| (block.at.block, block.at.generation, block.at.length))
            .collect();
        // The mtime is committed together with the data that it describes.
        let has_arrived = self.dirty.is_empty() || !blocks.is_empty();
        let mtime_ns = self.mtime_ns.filter(|_| has_arrived);
        let is_changed = self.is_changed && has_arrived;
        if blocks.is_empty() && self.acked_size == self.committed_size && !is_changed {
            return None;
        }
        Some(CommitArgs {
            size: self.acked_size,
            blocks,
            mtime_ns,
        })
    }

    /// Whether any write is unacknowledged or uncommitted.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.dirty.is_empty() || !self.sending.is_empty() || self.to_commit().is_some()
    }

    /// Whether finishing now would leave data lost.
    pub(crate) fn has_lost(&self) -> bool {
        self.has_dropped || self.has_unsent()
    }

    /// Whether only the mtime is uncommitted.
    pub(crate) fn has_only_time(&self) -> bool {
        self.to_commit()
            .is_some_and(|commit| commit.blocks.is_empty() && commit.size == self.committed_size)
    }

    /// Records a successful commit.
    pub(crate) fn committed(&mut self, done: &CommitArgs, contents: u64) {
        (self.stalled, self.strikes) = (None, 0);
        self.committed_size = done.size;
        self.contents = contents;
        for (id, _, length) in &done.blocks {
            if let Some(block) = self.blocks.values_mut().find(|block| block.at.block == *id) {
                block.committed_length = *length;
            }
        }
        if self.mtime_ns == done.mtime_ns && self.dirty.is_empty() && self.sending.is_empty() {
            self.mtime_ns = None;
            self.is_changed = false;
            (self.journaled_since_ns, self.reservation.uncommitted) = (None, 0);
        }
    }

    /// Records a committed change of length.
    pub(crate) fn resized(&mut self, size: u64, contents: u64) {
        let before = self.blocks.keys().filter(|start| **start < size).count();
        // Truncated blocks must be located again, since their length and perhaps their ID changed.
        self.blocks
            .retain(|start, block| start + block.at.length <= size);
        cut(&mut self.unsynced, size);
        self.tail = Tail::default();
        let forgotten = self.blocks.keys().filter(|start| **start < size).count() < before;
        self.complete = size == 0 || (self.complete && !forgotten);
        self.has_unwritten_range = size > self.size || self.has_unwritten_range && size > 0;
        self.size = size;
        self.acked_size = size;
        self.committed_size = size;
        self.contents = contents;
    }

    /// Records a server-side copy that ends at `end`.
    pub(crate) fn copied(&mut self, end: u64, now_ns: i64) {
        self.size = self.size.max(end);
        self.acked_size = self.acked_size.max(end);
        self.tail = Tail::default();
        (self.mtime_ns, self.wrote_ns) = (Some(now_ns), now_ns);
        self.is_changed = true;
    }

    /// Records a committed hole.
    pub(crate) fn punched(&mut self, range: &Range<u64>, contents: u64) {
        let is_outside = |start: u64, length| start + length <= range.start || start >= range.end;
        let before = self.blocks.len();
        self.blocks
            .retain(|start, block| is_outside(*start, block.at.length));
        self.complete &= self.blocks.len() == before;
        self.is_sparse = true;
        self.tail = Tail::default();
        self.contents = contents;
    }

    /// Applies the uncommitted length and mtime to attributes from the NameNode.
    pub(crate) fn lay_over(&self, attr: &mut Attr) {
        attr.size = self.size;
        if let Some(mtime_ns) = self.mtime_ns {
            attr.mtime_ns = mtime_ns;
            attr.ctime_ns = attr.ctime_ns.max(mtime_ns);
        }
        if self.is_changed {
            // Holes count as data until the commit, because programs treat a file without blocks as empty.
            attr.allocated = attr.allocated.max(attr.size);
        }
    }

    /// Blocks and length for a reader.
    pub(crate) fn written(&self) -> Written {
        let mut written = Written {
            size: self.size,
            block_size: self.block_size,
            complete: self.complete,
            blocks: BTreeMap::new(),
        };
        for (start, block) in &self.blocks {
            let mut at = block.at.clone();
            if at.nodes.is_empty() {
                // All members failed, but may have recovered.
                at.nodes.clone_from(&block.committed);
            }
            if at.nodes.is_empty() {
                written.complete = false;
            } else {
                written.blocks.insert(*start, at);
            }
        }
        written
    }

    /// The unacknowledged data in a range, oldest first.
    pub(crate) fn waiting(&self, range: &Range<u64>) -> Vec<(u64, Bytes)> {
        let sending = self.sending.iter().flatten().filter_map(|(start, bytes)| {
            clip(*start, bytes, range).map(|(start, part)| (start, bytes.slice_ref(part)))
        });
        sending.chain(self.dirty.in_range(range.clone())).collect()
    }
}

/// Whether pieces cover a range without a gap.
pub(crate) fn covers(pieces: &[(u64, Bytes)], range: &Range<u64>) -> bool {
    let mut pieces: Vec<_> = pieces
        .iter()
        .map(|(start, bytes)| (*start, start + bytes.len() as u64))
        .collect();
    pieces.sort_unstable();
    let mut at = range.start;
    for (start, end) in pieces {
        if start > at {
            return false;
        }
        at = at.max(end);
    }
    at >= range.end
}

/// Pads `base` with zeros to the length of the range and overlays the pieces.
pub(crate) fn overlay(base: Bytes, pieces: &[(u64, Bytes)], range: &Range<u64>) -> Bytes {
    let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
    if pieces.is_empty() && base.len() == len {
        return base;
    }
    let mut all = BytesMut::from(base);
    all.resize(len, 0);
    for (start, piece) in pieces {
        let at = usize::try_from(start - range.start).unwrap_or(usize::MAX);
        if let Some(place) = all.get_mut(at..at.saturating_add(piece.len())) {
            place.copy_from_slice(piece);
        }
    }
    all.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_wire::{Ino, Kind};

    /// A file of 1000 bytes in blocks of 1 MiB.
    fn attr() -> Attr {
        Attr {
            ino: Ino(9),
            kind: Kind::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            size: 1000,
            allocated: 1000,
            nlink: 1,
            rdev: 0,
            atime_ns: 1,
            mtime_ns: 2,
            ctime_ns: 3,
            crtime_ns: 4,
            block_size: 1 << 20,
            replication: 3,
            contents: 5,
            extended: false,
        }
    }

    #[test]
    fn uncommitted_state_overrides_committed_state() {
        let attr = attr();
        let mut state = WriterState::new(&attr, BTreeMap::new());
        let mut clean = attr.clone();
        state.lay_over(&mut clean);
        assert_eq!(clean, attr);
        state.insert(4000, &[0; 1000], 77, 0);
        let mut dirty = attr;
        state.lay_over(&mut dirty);
        assert_eq!(
            (dirty.size, dirty.mtime_ns, dirty.ctime_ns, dirty.allocated),
            (5000, 77, 77, 5000)
        );
    }

    #[test]
    fn scattered_extents_of_a_block_share_a_packet() {
        let mut state = WriterState::new(&attr(), BTreeMap::new());
        let block = state.block_size;
        let all: Vec<u64> = (0..300).map(|n| 1000 * n).chain([block + 7]).collect();
        for offset in &all {
            state.insert(*offset, &[1; 10], 0, 0);
        }
        let mut taken = Vec::new();
        // The sweep continues from the cursor and then wraps around.
        let mut cursor = 5000;
        while let Some(packet) = state.take(cursor, false) {
            let (last, bytes) = packet.last().unwrap();
            cursor = last + bytes.len() as u64;
            assert_eq!(
                state.waiting(&(0..2 * block)).len(),
                all.len() - taken.iter().sum::<usize>()
            );
            taken.push(packet.len());
            state.acknowledged(PacketFlags::default());
        }
        assert_eq!(taken, [MAX_PACKET_RANGES, 39, 1, 5]);
    }
}
