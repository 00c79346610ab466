//! The state that the records describe. The same code maintains it and rebuilds it after a crash. No I/O.

use crate::journal::call::KernelCall;
use crate::journal::record::{
    Change, Identity, Lock, OpenHandle, Operation, Position, Record, Sent, Write,
};
use boomfs_wire::{Answer, Attr, Caller, Ino, Kind, Op, Reclaimed, SetTime};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::replace;
use std::ops::Range;

/// What may have happened to the object of an entry without this client's knowledge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Doubt {
    /// Nothing, because the session has kept its lease or delegation.
    #[default]
    None,
    /// Another client may have changed it.
    MayConflict,
    /// The entry itself, and later ones that the journal lacks, may have been applied too.
    MayHaveRun,
    /// The entry was made under a lock that another client has taken since.
    LockLost,
}

/// The data of one write.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    /// Where the data starts in the journal.
    pub position: Position,
    /// Without the file's shift.
    pub offset: i64,
    pub length: u32,
    pub is_append: bool,
    /// The data, if it is in no segment.
    pub data: Option<Bytes>,
}

/// Unsynced overwrites that no new generation may cover. Only their writer can tell whether the replicas have lost them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OpenOverwrites {
    /// The writes after this one can be applied again.
    after: Position,
    /// What may have happened to the file since.
    doubt: Doubt,
}

/// A file whose lease the session holds, or that has writes to store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeasedFile {
    /// The version to which the writes apply.
    pub attr: Attr,
    pub caller: Option<Caller>,
    /// The sequence number of the last grant of the lease.
    granted: u64,
    pub doubt: Doubt,
    /// After the loss of a session with unanswered commits, the sizes and modification times that they may have left.
    pub own_versions: Vec<(u64, i64)>,
    /// The writes up to here are stored, and `last` is the newest.
    stored: Position,
    pub last: Position,
    /// The time of the last write, and whether a time that was set later takes precedence.
    pub wrote_ns: i64,
    pub keeps_mtime: bool,
    /// Added to the offsets of the writes. Appends move when another client has appended first.
    pub shift: i64,
    /// From this offset on, the unsynced writes are all the data that the file has.
    sole_from: u64,
    pub open_overwrites: Option<OpenOverwrites>,
    /// The journal has lost records after the unsynced writes, which may have cut the file off to restore it.
    pub may_be_cut_off: bool,
    /// When the first of the unsynced writes was committed.
    pub committed_ns: i64,
    /// Another process has sent the writes, their sync has failed, or the file has changed. Only locating their blocks can
    /// confirm them.
    #[serde(skip)]
    pub must_locate: bool,
    /// The files that were locked during the writes.
    pub locks: BTreeSet<Ino>,
    #[serde(skip)]
    pub extents: VecDeque<Extent>,
}

/// Something that could not be applied, and is not saved yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Conflict {
    pub owner: Caller,
    pub text: String,
    pub file: Option<LeasedFile>,
}

/// The journal's contents for one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub identity: Option<Identity>,
    /// A request to reclaim the session has no reply.
    pub is_reclaiming: bool,
    /// The highest sequence number that was used.
    pub last_seq: u64,
    /// The commands without a reply.
    pub sent: BTreeMap<u64, Sent>,
    pub operations: BTreeMap<Position, (Operation, Doubt)>,
    pub files: BTreeMap<Ino, LeasedFile>,
    /// The writes that are committed, and may not be on any disk yet. They precede those in `files`, and `attr` is their
    /// result. With a doubt, the file has also been changed in other ways.
    pub unsynced: BTreeMap<Ino, LeasedFile>,
    /// The locks on each file, and whether they are lost.
    pub locks: BTreeMap<Ino, (Vec<Lock>, bool)>,
    pub conflicts: Vec<Conflict>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub partitions: BTreeMap<u32, Backlog>,
    /// The partitions and results of the commands, and the offsets of the appends, whose requests may have no reply yet.
    pub answers: BTreeMap<u64, (u32, Answer)>,
    pub appends: BTreeMap<u64, u64>,
    pub handles: BTreeMap<u64, OpenHandle>,
    #[serde(skip)]
    pub usage: Usage,
}

/// The writes that are not stored, or not on disk.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// Their number in each segment.
    pub segments: BTreeMap<u64, usize>,
    pub writes: usize,
    /// The bytes of those that are in no segment.
    pub memory_bytes: u64,
}

impl Usage {
    fn add(&mut self, extent: &Extent) {
        self.writes += 1;
        match &extent.data {
            Some(data) => self.memory_bytes += data.len() as u64,
            None => *self.segments.entry(extent.position.segment).or_default() += 1,
        }
    }

    fn remove(&mut self, extent: &Extent) {
        self.writes -= 1;
        if let Some(data) = &extent.data {
            self.memory_bytes -= data.len() as u64;
        } else if let Some(count) = self.segments.get_mut(&extent.position.segment) {
            *count -= 1;
            if *count == 0 {
                self.segments.remove(&extent.position.segment);
            }
        }
    }
}

impl LeasedFile {
    fn new(attr: &Attr, now: Position) -> LeasedFile {
        LeasedFile {
            attr: attr.clone(),
            caller: None,
            granted: 0,
            doubt: Doubt::None,
            own_versions: Vec::new(),
            stored: now,
            last: now,
            wrote_ns: 0,
            keeps_mtime: false,
            shift: 0,
            sole_from: 0,
            open_overwrites: None,
            may_be_cut_off: false,
            committed_ns: attr.ctime_ns,
            must_locate: false,
            locks: BTreeSet::new(),
            extents: VecDeque::new(),
        }
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.extents.is_empty()
    }

    /// Whether the writes may have been made under a lock on this file.
    pub(crate) fn is_under(&self, lock: Ino) -> bool {
        self.locks.contains(&lock) || self.locks.contains(&KernelCall::ANY_LOCK)
    }

    pub(crate) fn offset_of(&self, extent: &Extent) -> u64 {
        extent.offset.saturating_add(self.shift).cast_unsigned()
    }

    /// From the lowest to the highest byte of the writes.
    pub(crate) fn span(&self) -> Range<u64> {
        let start = self.ranges().map(|range| range.start).min();
        start.unwrap_or(0)..self.ranges().map(|range| range.end).max().unwrap_or(0)
    }

    /// The lowest offset from which the writes restore the file up to the end of `attr`, with its holes.
    pub(crate) fn covered_from(&self) -> u64 {
        let mut ranges = Vec::from_iter(self.ranges());
        ranges.sort_by_key(|range| std::cmp::Reverse(range.end));
        let extend = |from: u64, range: Range<u64>| {
            if range.end >= from {
                from.min(range.start)
            } else {
                from
            }
        };
        let from = match self.span().end >= self.attr.size {
            true => self.attr.size.min(self.sole_from),
            false => self.attr.size,
        };
        ranges.into_iter().fold(from, extend)
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let range =
            |extent| self.offset_of(extent)..self.offset_of(extent) + u64::from(extent.length);
        self.extents.iter().map(range)
    }

    fn suspect(&mut self, doubt: Doubt) {
        self.doubt = self.doubt.max(doubt);
        if doubt > Doubt::MayConflict {
            self.own_versions.clear();
        }
    }

    fn suspect_commit(&mut self, size: u64, mtime: Option<SetTime>) {
        if self.doubt < Doubt::MayHaveRun {
            self.doubt = Doubt::MayHaveRun;
            self.own_versions = vec![(self.attr.size, self.attr.mtime_ns)];
        }
        if let Some(SetTime::At(mtime_ns)) = mtime
            && !self.own_versions.is_empty()
        {
            self.own_versions.push((size, mtime_ns));
        }
    }

    fn add(&mut self, write: &Write, position: Position, data: Option<Bytes>, usage: &mut Usage) {
        let extent = Extent {
            position,
            offset: write.offset,
            length: write.length,
            is_append: write.is_append,
            data,
        };
        usage.add(&extent);
        self.extents.push_back(extent);
    }

    fn drop_through(&mut self, last: Position, usage: &mut Usage) {
        self.stored = self.stored.max(last);
        while let Some(extent) = self.extents.pop_front_if(|first| first.position <= last) {
            let end = self.offset_of(&extent) + u64::from(extent.length);
            self.sole_from = self.sole_from.max(end);
            usage.remove(&extent);
        }
        if !self.has_writes() {
            self.locks.clear();
            self.doubt = self.doubt.min(Doubt::MayConflict);
        }
    }
}

impl Backlog {
    /// Whether the cluster lacks anything that was acknowledged.
    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty()
            && self.conflicts.is_empty()
            && !self.files.values().any(LeasedFile::has_writes)
    }

    pub(crate) fn has_open_overwrites(&self, ino: Ino) -> bool {
        let kept = self.unsynced.get(&ino);
        kept.is_some_and(|kept| kept.open_overwrites.is_some())
    }

    fn forget_unsynced(&mut self, ino: Ino, usage: &mut Usage) {
        if let Some(mut file) = self.unsynced.remove(&ino) {
            file.drop_through(file.last, usage);
        }
    }

    /// All writes of a file have the same shift.
    fn keep_one_shift(&mut self, ino: Ino, usage: &mut Usage) {
        let both = self.unsynced.get(&ino).zip(self.files.get(&ino));
        if both.is_some_and(|(kept, file)| kept.shift != file.shift) {
            self.forget_unsynced(ino, usage);
        }
    }

    /// Moves a file's writes up to `last` to the unsynced ones. Those in memory are dropped instead.
    fn committed(&mut self, attr: &Attr, old_size: u64, last: Position, usage: &mut Usage) {
        let Some(file) = self.files.get_mut(&attr.ino) else {
            return;
        };
        let count = file
            .extents
            .partition_point(|extent| extent.position <= last);
        let is_on_disk = file
            .extents
            .range(..count)
            .all(|extent| extent.data.is_none());
        if is_on_disk && count > 0 {
            let fresh = || LeasedFile {
                shift: file.shift,
                sole_from: old_size.max(file.sole_from),
                ..LeasedFile::new(attr, file.stored)
            };
            let kept = self.unsynced.entry(attr.ino).or_insert_with(fresh);
            kept.must_locate |= std::mem::take(&mut file.must_locate);
            let mut end = old_size;
            let overwrites = |range: Range<u64>| range.start < replace(&mut end, range.end);
            if file.ranges().take(count).any(overwrites) {
                let (after, doubt) = (file.stored, Doubt::None);
                kept.open_overwrites
                    .get_or_insert(OpenOverwrites { after, doubt });
            }
            kept.extents.extend(file.extents.drain(..count));
            kept.last = last;
            kept.caller.clone_from(&file.caller);
        }
        file.drop_through(last, usage);
        if !is_on_disk {
            self.forget_unsynced(attr.ino, usage);
        }
    }

    /// Follows the effect of a command on a file that has unsynced writes.
    fn update_unsynced(&mut self, op: &Op, attr: &Attr, usage: &mut Usage) {
        let Some(kept) = self.unsynced.get_mut(&attr.ino) else {
            return;
        };
        match op {
            Op::Punch { .. } | Op::SetAttr { size: Some(0), .. } => {
                self.forget_unsynced(attr.ino, usage)
            }
            Op::SetAttr {
                size: Some(size), ..
            } if *size < kept.attr.size => {
                kept.attr.clone_from(attr);
                kept.suspect(Doubt::MayConflict);
                kept.open_overwrites = None;
            }
            Op::Commit { .. } | Op::CommitSparse { .. } | Op::SetAttr { size: Some(_), .. } => {
                kept.attr.clone_from(attr);
            }
            Op::SetAttr { mtime: Some(_), .. } => kept.attr.mtime_ns = attr.mtime_ns,
            Op::AcquireLease { .. }
                if attr.mtime_ns != kept.attr.mtime_ns || attr.size > kept.attr.size =>
            {
                kept.suspect(Doubt::MayConflict);
                kept.must_locate = true;
                if let Some(open) = &mut kept.open_overwrites {
                    open.doubt = Doubt::MayConflict;
                }
            }
            _ => {}
        }
    }

    /// Puts a file's unsynced writes back before those that are not stored: all, or those from its open overwrites on.
    fn rewind(&mut self, ino: Ino, is_whole: bool) {
        if !is_whole && !self.has_open_overwrites(ino) {
            return;
        }
        let Some(mut kept) = self.unsynced.remove(&ino) else {
            return;
        };
        let (after, doubt) = match kept.open_overwrites.take().filter(|_| !is_whole) {
            Some(open) => (open.after.max(kept.stored), open.doubt),
            None => (kept.stored, kept.doubt),
        };
        let file = self
            .files
            .entry(ino)
            .or_insert_with(|| LeasedFile::new(&kept.attr, kept.last));
        if !file.has_writes() {
            (file.last, file.wrote_ns, file.shift) = (kept.last, kept.attr.mtime_ns, kept.shift);
            (file.caller, file.attr) = (kept.caller.clone(), kept.attr.clone());
            if doubt != Doubt::None {
                file.suspect(Doubt::MayHaveRun);
            }
        }
        let staying = kept.extents.partition_point(|one| one.position <= after);
        let mut extents = kept.extents.split_off(staying);
        extents.append(&mut file.extents);
        (file.extents, file.stored, kept.last) = (extents, after, after);
        if kept.has_writes() {
            self.unsynced.insert(ino, kept);
        }
    }

    /// Records a lease. It says nothing about the version to which earlier writes apply.
    fn grant(&mut self, attr: &Attr, seq: u64, now: Position) {
        let fresh = || LeasedFile::new(attr, now);
        let file = self.files.entry(attr.ino).or_insert_with(fresh);
        if !file.has_writes() {
            (file.attr, file.doubt) = (attr.clone(), Doubt::None);
        }
        file.granted = file.granted.max(seq);
    }

    /// Replies can overtake each other, so a release ends only an earlier grant.
    fn release(&mut self, ino: Ino, seq: u64) {
        match self.files.get_mut(&ino).filter(|file| file.granted < seq) {
            Some(file) if file.has_writes() => file.suspect(Doubt::MayConflict),
            Some(_) => {
                self.files.remove(&ino);
                if let Some(kept) = self.unsynced.get_mut(&ino) {
                    kept.open_overwrites = None;
                }
            }
            None => {}
        }
    }

    fn note_set_mtime(&mut self, op: &Op) {
        if let Op::SetAttr {
            at, mtime: Some(_), ..
        } = op
            && let Some(file) = self.files.get_mut(&at.base)
        {
            file.keeps_mtime = true;
        }
    }

    fn succeeded(&mut self, seq: u64, sent: &Sent, attr: &Attr, now: Position, usage: &mut Usage) {
        self.update_unsynced(&sent.op, attr, usage);
        match &sent.op {
            Op::AcquireLease { .. } | Op::Create { lease: true, .. } | Op::TmpFile { .. }
                if attr.kind == Kind::File =>
            {
                return self.grant(attr, seq, now);
            }
            Op::Create { .. } if sent.mark.operation.is_some() => {
                return self.release(attr.ino, seq);
            }
            _ => {}
        }
        let Some(file) = self.files.get_mut(&attr.ino) else {
            return;
        };
        match &sent.op {
            Op::Commit { release, .. } | Op::CommitSparse { release, .. } => {
                let old_size = file.attr.size;
                if attr.contents >= file.attr.contents || attr.size != file.attr.size {
                    file.attr.clone_from(attr);
                }
                if let Some(last) = sent.mark.stores {
                    self.committed(attr, old_size, last, usage);
                }
                if *release {
                    self.release(attr.ino, seq);
                }
            }
            Op::Punch { .. } | Op::SetAttr { size: Some(_), .. } => file.attr.clone_from(attr),
            // Other commands need no lease, so their replies may show another client's writes.
            Op::SetAttr { mtime: Some(_), .. } => file.attr.mtime_ns = attr.mtime_ns,
            Op::Unlink { .. } => file.attr.nlink = attr.nlink,
            _ => {}
        }
    }

    fn suspect_operations(&mut self, doubt: Doubt) {
        for (_, known) in self.operations.values_mut() {
            *known = doubt.max(*known);
        }
    }

    fn reclaimed(&mut self, reclaimed: &Reclaimed) {
        self.is_reclaiming = false;
        self.sent.split_off(&reclaimed.next);
        for ino in &reclaimed.lost_leases {
            if let Some(file) = self.files.get_mut(ino) {
                file.suspect(Doubt::MayConflict);
            }
        }
        if reclaimed.lost_delegations || !reclaimed.lost_leases.is_empty() {
            self.suspect_operations(Doubt::MayConflict);
        }
    }

    fn lost(&mut self, is_incomplete: bool) {
        let doubt = match is_incomplete {
            true => Doubt::MayHaveRun,
            false => Doubt::MayConflict,
        };
        self.suspect_operations(doubt);
        self.files.values_mut().for_each(|file| file.suspect(doubt));
        for kept in self.unsynced.values_mut() {
            kept.may_be_cut_off |= is_incomplete;
        }
        for sent in std::mem::take(&mut self.sent).into_values() {
            if let Some(id) = sent.mark.operation
                && let Some((_, doubt)) = self.operations.get_mut(&id)
            {
                *doubt = Doubt::MayHaveRun;
            }
            if let Op::Commit {
                ino, size, mtime, ..
            }
            | Op::CommitSparse {
                ino, size, mtime, ..
            } = sent.op
                && let Some(file) = self.files.get_mut(&ino)
            {
                file.suspect_commit(size, mtime);
            }
        }
        let mut files = std::mem::take(&mut self.files);
        files.retain(|ino, file| file.has_writes() || self.has_open_overwrites(*ino));
        self.files = files;
        (self.identity, self.last_seq, self.is_reclaiming) = (None, 0, false);
    }
}

impl Contents {
    /// Applies the record at `position`. For a write, that is the position of its data, and `data` is present if it could
    /// not be put there.
    pub(crate) fn apply(&mut self, record: Record, position: Position, data: Option<Bytes>) {
        match record {
            Record::Partition(number, change) => self.change(number, change, position, data),
            Record::Replied(call) => {
                self.answers.remove(&call);
                self.appends.remove(&call);
            }
            Record::Handle(number, Some(handle)) => drop(self.handles.insert(number, handle)),
            Record::Handle(number, None) => drop(self.handles.remove(&number)),
        }
    }

    /// Finds a write of a segment before the checkpoint again, which has only the positions that bound them.
    pub(crate) fn index(&mut self, partition: u32, write: &Write, position: Position) {
        let Some(backlog) = self.partitions.get_mut(&partition) else {
            return;
        };
        let conflicts = backlog.conflicts.iter_mut();
        let mut files = conflicts
            .filter_map(|conflict| conflict.file.as_mut())
            .chain(backlog.unsynced.get_mut(&write.ino))
            .chain(backlog.files.get_mut(&write.ino));
        let has_write = |file: &&mut LeasedFile| {
            file.attr.ino == write.ino && file.stored < position && position <= file.last
        };
        if let Some(file) = files.find(has_write) {
            file.add(write, position, None, &mut self.usage);
        }
    }

    /// A lock may protect files in any partition.
    fn lose_locks(&mut self, number: u32, is_lost: impl Fn(&Ino) -> bool) {
        let locks = &mut self.partitions.entry(number).or_default().locks;
        let mut lost = BTreeSet::new();
        for (ino, (_, was_lost)) in locks.iter_mut().filter(|(ino, _)| is_lost(ino)) {
            *was_lost = true;
            lost.insert(*ino);
        }
        let files = self
            .partitions
            .values_mut()
            .flat_map(|one| one.files.values_mut());
        for file in files.filter(|file| lost.iter().any(|lock| file.is_under(*lock))) {
            file.suspect(Doubt::LockLost);
        }
    }

    fn change(&mut self, number: u32, change: Change, position: Position, data: Option<Bytes>) {
        let (backlog, usage) = (self.partitions.entry(number).or_default(), &mut self.usage);
        match change {
            Change::SessionOpened(identity) => backlog.identity = Some(identity),
            Change::Reclaiming => backlog.is_reclaiming = true,
            Change::SessionReclaimed(reclaimed) => {
                backlog.reclaimed(&reclaimed);
                self.lose_locks(number, |ino| reclaimed.lost_locks.contains(ino));
            }
            Change::SessionLost { is_incomplete } => {
                backlog.lost(is_incomplete);
                // Nothing shows that another client has taken them, and the writes are still checked against their files.
                backlog
                    .locks
                    .values_mut()
                    .for_each(|(_, lost)| *lost = true);
            }
            Change::Completed {
                operation,
                replaces,
                call,
            } => {
                if let (Op::Create { lease: true, .. }, Answer::Attr(attr)) =
                    (&operation.op, &operation.answer)
                {
                    backlog.grant(attr, 0, position);
                }
                self.answers
                    .extend(call.map(|call| (call, (number, operation.answer.clone()))));
                backlog.note_set_mtime(&operation.op);
                let id = replaces.unwrap_or(position);
                backlog.operations.insert(id, (*operation, Doubt::None));
            }
            Change::NotRun(first) => {
                for (_, doubt) in backlog.operations.range_mut(first..).map(|(_, one)| one) {
                    *doubt = Doubt::MayConflict;
                }
            }
            Change::Skipped(id) => drop(backlog.operations.remove(&id)),
            Change::Sent(seq, sent) => {
                if sent.mark.operation.is_none() {
                    backlog.note_set_mtime(&sent.op);
                }
                // The journal does not have copied data.
                if let Op::CopyBlock { ino, .. } = sent.op {
                    let both = [&mut backlog.files, &mut backlog.unsynced];
                    for file in both.into_iter().filter_map(|all| all.get_mut(&ino)) {
                        file.sole_from = u64::MAX;
                    }
                }
                backlog.last_seq = seq;
                backlog.sent.insert(seq, *sent);
            }
            Change::Answered(seq, answer) => {
                let Some((sent, answer)) = backlog.sent.remove(&seq).zip(answer) else {
                    return;
                };
                if let Some(id) = sent.mark.operation {
                    backlog.operations.remove(&id);
                }
                match (&sent.op, &answer) {
                    (Op::ReleaseLease { ino }, _) => backlog.release(*ino, seq),
                    (_, Answer::Attr(attr)) => backlog.succeeded(seq, &sent, attr, position, usage),
                    _ => {}
                }
                self.answers
                    .extend(sent.mark.call.map(|call| (call, (number, answer))));
            }
            Change::Based {
                attr,
                shift,
                has_lease,
            } => {
                let fresh = || LeasedFile::new(&attr, position);
                let file = backlog.files.entry(attr.ino).or_insert_with(fresh);
                file.doubt = match has_lease {
                    true => Doubt::None,
                    false => Doubt::MayConflict,
                };
                let ino = attr.ino;
                (file.attr, file.shift) = (attr, file.shift.saturating_add(shift));
                backlog.keep_one_shift(ino, usage);
            }
            Change::WrittenBy(ino, caller) => {
                if let Some(file) = backlog.files.get_mut(&ino) {
                    file.caller = Some(caller);
                }
            }
            Change::Write(write) => {
                let Some(file) = backlog.files.get_mut(&write.ino) else {
                    return;
                };
                (file.last, file.wrote_ns, file.keeps_mtime) = (position, write.at_ns, false);
                // A successor would have the call without its data.
                let call = write.call.filter(|_| data.is_none());
                file.add(&write, position, data, usage);
                let offset = write.offset.saturating_add(file.shift).cast_unsigned();
                self.appends.extend(call.map(|call| (call, offset)));
                file.locks.extend(write.locks);
                // The lease is newer than a change by another client, which earlier writes must not undo.
                if let Some(kept) = backlog.unsynced.get_mut(&write.ino) {
                    kept.open_overwrites.take_if(|open| open.doubt > file.doubt);
                }
                backlog.keep_one_shift(write.ino, usage);
            }
            Change::Synced(ino, last) => {
                if let Some(kept) = backlog.unsynced.get_mut(&ino) {
                    kept.must_locate = false;
                    kept.drop_through(last, usage);
                    if !kept.has_writes() {
                        backlog.unsynced.remove(&ino);
                    }
                }
            }
            Change::Rewound(ino) => backlog.rewind(ino, true),
            Change::OverwritesRewound(ino) => backlog.rewind(ino, false),
            Change::Stored(ino, last) => {
                // The unsynced writes are found again by a range of positions, which can have no gap.
                backlog.forget_unsynced(ino, usage);
                if let Some(file) = backlog.files.get_mut(&ino) {
                    file.drop_through(last, usage);
                }
            }
            Change::Locks(ino, Some(locks)) => {
                let (known, is_lost) = backlog.locks.entry(ino).or_default();
                *is_lost &= !locks.is_empty();
                *known = locks;
            }
            Change::Locks(ino, None) => drop(backlog.locks.remove(&ino)),
            Change::Conflict { owner, text, file } => {
                if let Some(ino) = file {
                    backlog.forget_unsynced(ino, usage);
                    let open = self.handles.values_mut().filter(|open| open.ino == ino);
                    open.for_each(|open| open.has_conflict = true);
                }
                let file = file
                    .and_then(|ino| backlog.files.get_mut(&ino))
                    .map(|file| {
                        let rest = LeasedFile::new(&file.attr, position);
                        replace(file, rest)
                    });
                backlog.conflicts.push(Conflict { owner, text, file });
            }
            Change::ConflictsSaved(count) => {
                let saved = backlog
                    .conflicts
                    .drain(..count.min(backlog.conflicts.len()));
                for mut file in saved.filter_map(|conflict| conflict.file) {
                    file.drop_through(file.last, usage);
                }
            }
        }
    }
}
