//! The state of all segments in memory: where each packed replica is, what is in the trash, and what is garbage. No I/O.

use super::format::{Entry, FILE_HEADER, Index, State};
use boomfs_wire::BlockId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// A segment is compacted once this fraction of it is garbage, which bounds disk use at 4/3 of the data.
const GARBAGE_PART: u64 = 4;
/// Less garbage is not worth a compaction, unless nothing else is left.
const MIN_GARBAGE: u64 = 32 << 10;
/// To restore headroom, a segment is compacted if that frees this fraction of it.
const HEADROOM_PART: u64 = 16;

/// How urgently space is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pressure {
    None,
    /// Little space is left, so the trash is purged early.
    Low,
    /// A write waits for space.
    Full,
}

#[derive(Clone, Copy, Debug)]
struct Trashed {
    /// The start of its retention, in monotonic ns.
    since_ns: u64,
    block: BlockId,
    entry: Entry,
}

#[derive(Debug, Default)]
pub(super) struct Segment {
    pub salt: u32,
    /// Where the next record is appended.
    pub len: u32,
    /// The length that the index file covers.
    pub indexed: u32,
    /// The states that are not on disk yet, by the offset of their records.
    pub marks: BTreeMap<u32, State>,
    /// A failed append may have left records after `len`.
    pub is_torn: bool,
    /// Its file takes no more marks, so it must be removed before the journal is.
    pub must_go: bool,
    /// It may hold replicas that no scan can find, so it is quarantined instead of removed.
    pub is_damaged: bool,
    /// Bytes of dead records that this process has turned into holes.
    pub punched: u64,
    /// After a failed compaction, the earliest time of the next one in monotonic ns, unless a replica leaves.
    pub retry_ns: u64,
    /// The blocks that are or were in service here.
    blocks: Vec<BlockId>,
    /// Oldest first.
    trash: VecDeque<Trashed>,
    live_bytes: u64,
    trash_bytes: u64,
}

impl Segment {
    pub(crate) fn new(salt: u32, len: u32) -> Segment {
        Segment {
            salt,
            len,
            ..Segment::default()
        }
    }

    /// Bytes that a compaction frees if the trash is purged.
    fn waste(&self) -> u64 {
        let records = u64::from(self.len.saturating_sub(FILE_HEADER));
        records.saturating_sub(self.live_bytes + self.punched)
    }

    /// Bytes that a compaction frees without purging the trash.
    fn garbage(&self) -> u64 {
        self.waste().saturating_sub(self.trash_bytes)
    }

    fn is_empty(&self) -> bool {
        self.live_bytes + self.trash_bytes == 0
    }

    pub(crate) fn purge_while(&mut self, is_expired: impl Fn(u64) -> bool) {
        while let Some(Trashed { entry, .. }) = self.trash.pop_front_if(|t| is_expired(t.since_ns))
        {
            self.trash_bytes -= entry.size();
            self.marks.insert(entry.offset, State::Dead);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// The replicas that are live or bad.
    pub replicas: BTreeMap<BlockId, Entry>,
    segments: BTreeMap<u32, Segment>,
    /// The sum of [`Segment::waste`].
    waste: u64,
}

impl Catalog {
    /// `found` has the records that are not dead, in the order in which they were written.
    pub(crate) fn new(
        mut segments: BTreeMap<u32, Segment>,
        mut found: Vec<(BlockId, Entry)>,
        now_ns: u64,
    ) -> Catalog {
        found.retain(|(block, entry)| {
            let is_trashed = entry.state == State::Trashed;
            if let Some(segment) = segments.get_mut(&entry.segment).filter(|_| is_trashed) {
                segment.trash_bytes += entry.size();
                segment.trash.push_back(Trashed {
                    since_ns: now_ns,
                    block: *block,
                    entry: *entry,
                });
            }
            !is_trashed
        });
        // An interrupted compaction leaves equal copies. The earlier one is known to be complete.
        found.sort_unstable_by_key(|(block, e)| {
            let rank = Reverse((e.generation, e.length, e.state == State::Live));
            (*block, rank, e.segment, e.offset)
        });
        let mut last = None;
        found.retain(|(block, entry)| {
            let is_best = last.replace(*block) != Some(*block);
            match segments.get_mut(&entry.segment) {
                Some(segment) if is_best => {
                    segment.live_bytes += entry.size();
                    segment.blocks.push(*block);
                }
                Some(segment) => drop(segment.marks.insert(entry.offset, State::Dead)),
                None => {}
            }
            is_best
        });
        Catalog {
            replicas: BTreeMap::from_iter(found),
            waste: segments.values().map(Segment::waste).sum(),
            segments,
        }
    }

    /// Bytes of deleted replicas and garbage.
    pub(crate) fn waste(&self) -> u64 {
        self.waste
    }

    /// Bytes of the replicas in service.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.segments.values().map(|s| s.live_bytes).sum()
    }

    pub(crate) fn segment(&self, number: u32) -> Option<&Segment> {
        self.segments.get(&number)
    }

    pub(crate) fn update<T>(
        &mut self,
        number: u32,
        change: impl FnOnce(&mut Segment) -> T,
    ) -> Option<T> {
        let segment = self.segments.get_mut(&number)?;
        self.waste -= segment.waste();
        let result = change(segment);
        self.waste += segment.waste();
        Some(result)
    }

    pub(crate) fn add_segment(&mut self, number: u32, salt: u32) {
        self.segments
            .insert(number, Segment::new(salt, FILE_HEADER));
    }

    pub(crate) fn remove_segment(&mut self, number: u32) {
        self.waste -= self.segments.remove(&number).map_or(0, |s| s.waste());
    }

    /// The newest segment, and the number of replicas that it has received.
    pub(crate) fn newest(&self) -> Option<(u32, &Segment, usize)> {
        let (number, segment) = self.segments.last_key_value()?;
        Some((*number, segment, segment.blocks.len() + segment.trash.len()))
    }

    /// The segments whose files disagree with the catalog.
    pub(crate) fn unsaved(&self) -> Vec<u32> {
        let is_unsaved = |s: &Segment| !s.marks.is_empty() || s.is_torn || s.must_go;
        let unsaved = self.segments.iter().filter(|(_, s)| is_unsaved(s));
        unsaved.map(|(number, _)| *number).collect()
    }

    /// Puts a record that was just written into service.
    pub(crate) fn activate(&mut self, block: BlockId, entry: Entry) {
        self.update(entry.segment, |segment| {
            segment.marks.remove(&entry.offset);
            segment.live_bytes += entry.size();
            segment.blocks.push(block);
        });
        self.replicas.insert(block, entry);
    }

    /// Changes the state of a replica in service, if there is one.
    pub(crate) fn set_state(&mut self, block: BlockId, state: State, now_ns: u64) {
        let Some(known) = self.replicas.get_mut(&block).filter(|e| e.state != state) else {
            return;
        };
        known.state = state;
        let entry = *known;
        let leaves = matches!(state, State::Trashed | State::Dead);
        if leaves {
            self.replicas.remove(&block);
        }
        self.update(entry.segment, |segment| {
            segment.marks.insert(entry.offset, state);
            if leaves {
                // A relocated segment counts as empty, but has its unreadable replicas until it is removed.
                segment.live_bytes = segment.live_bytes.saturating_sub(entry.size());
                segment.retry_ns = 0;
            }
            if state == State::Trashed {
                segment.trash_bytes += entry.size();
                segment.trash.push_back(Trashed {
                    since_ns: now_ns,
                    block,
                    entry,
                });
            }
        });
    }

    /// All deleted replicas that can be recovered.
    pub(crate) fn trash(&self) -> impl Iterator<Item = (BlockId, Entry)> {
        let all = self.segments.values().flat_map(|segment| &segment.trash);
        all.map(|trashed| (trashed.block, trashed.entry))
    }

    /// Turns the replicas that were deleted by this time into garbage.
    pub(crate) fn expire(&mut self, before_ns: u64) {
        for segment in self.segments.values_mut() {
            segment.purge_while(|since_ns| since_ns <= before_ns);
        }
    }

    /// The records of a segment that are not dead, in the order of their offsets.
    pub(crate) fn contents(&self, number: u32) -> Vec<(BlockId, Entry)> {
        let Some(segment) = self.segments.get(&number) else {
            return Vec::new();
        };
        let live = segment.blocks.iter().filter_map(|block| {
            let entry = self.replicas.get(block)?;
            (entry.segment == number).then_some((*block, *entry))
        });
        let trashed = segment.trash.iter().map(|t| (t.block, t.entry));
        let mut all: Vec<_> = live.chain(trashed).collect();
        all.sort_unstable_by_key(|(_, entry)| entry.offset);
        all.dedup();
        all
    }

    pub(crate) fn index(&self, number: u32) -> Option<Index> {
        let segment = self.segments.get(&number)?;
        Some(Index {
            salt: segment.salt,
            covered: segment.len,
            is_damaged: segment.is_damaged,
            replicas: self.contents(number),
        })
    }

    /// The segment to compact next. Under pressure, its trash is purged unless its garbage is enough.
    pub(crate) fn choose_victim(&mut self, pressure: Pressure, now_ns: u64) -> Option<u32> {
        let ready = || self.segments.iter().filter(|(_, s)| s.retry_ns <= now_ns);
        let is_worthwhile = |s: &Segment, bytes: u64| match pressure {
            Pressure::None => bytes >= MIN_GARBAGE.max(u64::from(s.len) / GARBAGE_PART),
            Pressure::Low | Pressure::Full => bytes > u64::from(s.len) / HEADROOM_PART,
        };
        let with_garbage = ready().filter(|(_, s)| s.is_empty() || is_worthwhile(s, s.garbage()));
        if let Some((number, _)) = with_garbage.max_by_key(|(_, s)| (s.is_empty(), s.garbage())) {
            return Some(*number);
        }
        let with_trash = ready().filter(|(_, s)| match pressure {
            Pressure::None => false,
            Pressure::Low => is_worthwhile(s, s.waste()),
            Pressure::Full => s.waste() > 0,
        });
        let (&number, _) = with_trash.max_by_key(|(_, s)| s.waste())?;
        self.update(number, |segment| segment.purge_while(|_| true));
        Some(number)
    }

    /// Switches the records of a segment to their copies, which are given by the offsets of the originals. A copy whose
    /// original has died meanwhile stays dead. A replica without a copy is bad.
    pub(crate) fn relocate(&mut self, number: u32, copies: &BTreeMap<u32, Entry>) {
        let emptied = self.update(number, |segment| {
            (segment.live_bytes, segment.trash_bytes) = (0, 0);
            segment.must_go = true;
            let blocks = std::mem::take(&mut segment.blocks);
            (blocks, std::mem::take(&mut segment.trash))
        });
        let (blocks, trash) = emptied.unwrap_or_default();
        for block in blocks {
            let Some(old) = self
                .replicas
                .get_mut(&block)
                .filter(|e| e.segment == number)
            else {
                continue;
            };
            let state = std::mem::replace(&mut old.state, State::Bad);
            if let Some(&copy) = copies.get(&old.offset) {
                self.activate(block, copy);
                self.set_state(block, state, 0);
            }
        }
        let mut targets = Vec::new();
        for trashed in trash {
            let Some(&copy) = copies.get(&trashed.entry.offset) else {
                continue;
            };
            let state = State::Trashed;
            self.update(copy.segment, |segment| {
                match copy.state {
                    State::Trashed => segment.marks.remove(&copy.offset),
                    _ => segment.marks.insert(copy.offset, state),
                };
                segment.trash_bytes += copy.size();
                let entry = Entry { state, ..copy };
                segment.trash.push_back(Trashed { entry, ..trashed });
            });
            targets.extend((!targets.contains(&copy.segment)).then_some(copy.segment));
        }
        for target in targets {
            self.update(target, |segment| {
                segment.trash.make_contiguous().sort_by_key(|t| t.since_ns);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_replica_can_be_replaced_while_its_segment_is_removed() {
        let mut catalog = Catalog::default();
        catalog.add_segment(1, 0);
        let entry = Entry {
            generation: boomfs_wire::Generation(1),
            segment: 1,
            offset: FILE_HEADER,
            length: 10,
            block_chunks: 1,
            state: State::Live,
        };
        catalog.activate(BlockId(1), entry);
        catalog.relocate(1, &BTreeMap::new());
        catalog.set_state(BlockId(1), State::Dead, 0);
        assert_eq!(catalog.live_bytes(), 0);
    }
}
