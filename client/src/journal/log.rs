//! The journal as the other layers use it.

use crate::error::Error;
use crate::journal::call::KernelCall;
use crate::journal::contents::{Backlog, Contents, LeasedFile};
use crate::journal::record::{Change, OpenHandle, Position, Record, Write};
use crate::journal::segments::{Directory, Medium, Segments};
use crate::limits;
use crate::sync::Mutex;
use boomfs_io::Io;
use boomfs_wire::{Answer, Attr, Caller, Ino, errno};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// A client's journal, as one of its partitions sees it. The default records nothing until it is enabled, and then only in
/// memory.
///
/// No other lock is taken while the journal's is held.
#[derive(Clone, Default)]
pub struct Journal {
    shared: Arc<Shared>,
    partition: u32,
}

#[derive(Default)]
struct Shared {
    is_enabled: AtomicBool,
    /// A session has run commands that the journal of the previous process lacked.
    was_incomplete: AtomicBool,
    state: Mutex<State>,
    /// Notified when space is freed.
    freed: Notify,
    /// Notified by a write that finds the journal filling.
    filling: Notify,
}

#[derive(Default)]
struct State {
    contents: Contents,
    segments: Segments,
    /// The last write to the disk has failed.
    has_failed: bool,
    conflicts: u64,
    /// The space on the disk that is free or in the journal, if it is known.
    room: Option<u64>,
}

/// How much a journal holds that the cluster lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalStats {
    /// Operations on names and attributes.
    pub operations: u64,
    /// Writes, including those that the DataNodes may have only in memory.
    pub writes: u64,
    /// The size of the journal.
    pub bytes: u64,
    /// Conflicts since the client started.
    pub conflicts: u64,
    /// The journal cannot be written, so calls wait for the cluster.
    pub has_failed: bool,
}

/// A write that is about to be buffered.
pub(crate) struct NewWrite<'a> {
    pub caller: &'a Caller,
    /// The file's last committed attributes.
    pub attr: &'a Attr,
    pub offset: u64,
    pub is_append: bool,
    pub data: &'a [u8],
    pub at_ns: i64,
}

impl State {
    /// After an error, continues with a spare segment.
    fn check(&mut self, result: std::io::Result<()>) {
        let Some(directory) = &self.segments.directory else {
            return;
        };
        let (path, is_on_disk) = (directory.path.display(), self.segments.is_on_disk());
        match (&result, self.has_failed) {
            (Err(error), false) => tracing::warn!(
                "cannot write the journal in {path}: {error}; calls wait for the cluster until it can be written again"
            ),
            (Ok(()), true) if is_on_disk => {
                tracing::warn!("the journal in {path} can be written again")
            }
            _ => {}
        }
        self.has_failed = !is_on_disk;
        if result.is_err()
            && let Err(error) = self.segments.start(&self.contents, Medium::Memory)
        {
            tracing::debug!("cannot start a spare segment of the journal: {error}");
        }
    }

    /// Writes a record with its data. Returns the position of the data, and whether a segment has it.
    fn write_with(&mut self, record: &Record, data: &[u8]) -> (Position, bool) {
        let (_, position) = self.segments.push(record);
        let written = self.segments.write(data);
        let is_written = self.segments.is_writable();
        self.check(written);
        (position, is_written)
    }

    fn push(&mut self, record: Record) -> Position {
        let (position, _) = self.segments.push(&record);
        self.contents.apply(record, position, None);
        position
    }

    fn start_segment(&mut self) {
        let started = self.segments.start(&self.contents, Medium::Disk);
        self.check(started);
    }

    fn flush(&mut self) {
        let written = self.segments.write(&[]);
        self.check(written);
        if self.segments.is_writable() && self.segments.is_full(self.capacity()) {
            self.start_segment();
        }
    }

    /// The journal leaves most of a small disk to others, such as the DataNodes of `boomfs up`.
    fn capacity(&self) -> u64 {
        let share = self.room.map_or(u64::MAX, |room| room / 8);
        share.clamp(limits::JOURNAL_MIN_BYTES, limits::JOURNAL_BYTES)
    }

    /// Whether the writes take this part of the limits, or so many bytes.
    fn has_reached(&self, part: u64, bytes: u64) -> bool {
        let usage = &self.contents.usage;
        let on_disk = match usage.segments.is_empty() {
            true => 0,
            false => self.segments.bytes(),
        };
        on_disk + usage.memory_bytes >= bytes.min(self.capacity() / part)
            || usage.writes as u64 >= limits::JOURNAL_WRITES / part
    }

    fn is_filling(&self) -> bool {
        self.has_reached(4, limits::JOURNAL_FILLING)
    }

    fn is_full(&self) -> bool {
        self.has_reached(1, limits::JOURNAL_BYTES)
    }
}

impl Journal {
    /// Opens the journal in a directory, with what an earlier process has left there. The caller must keep other processes
    /// from using the directory. While it cannot be written, calls wait for the cluster, and the records that a successor
    /// needs go to `spare`, a private directory in memory that several journals can share.
    ///
    /// # Errors
    /// EIO if existing files cannot be read, or are of a later release.
    pub async fn open(io: &Io, path: &Path, spare: Option<&Path>) -> Result<Journal, Error> {
        let directory = Directory {
            io: io.clone(),
            path: path.to_owned(),
            spare: spare.map(Path::to_owned),
        };
        let loaded = Segments::load(directory).await;
        let what = || format!("read the journal in {}", path.display());
        let (segments, mut contents) =
            loaded.map_err(|why| Error::data(errno::EIO, what(), why))?;
        for backlog in contents.partitions.values_mut() {
            let files = backlog
                .files
                .values_mut()
                .chain(backlog.unsynced.values_mut());
            files.for_each(|file| file.must_locate = true);
        }
        let journal = Journal::default();
        journal.enable();
        {
            let mut state = journal.shared.state.lock();
            (state.segments, state.contents) = (segments, contents);
            state.start_segment();
        }
        journal.measure_room(io).await;
        Ok(journal)
    }

    /// Adapts the journal's capacity to the free space.
    pub(crate) async fn measure_room(&self, io: &Io) {
        if let Some(path) = self.path()
            && let Ok(space) = io.space(&path).await
        {
            let mut state = self.shared.state.lock();
            state.room = Some(space.free.saturating_add(state.segments.bytes()));
            self.shared.freed.notify_waiters();
        }
    }

    pub(crate) fn enable(&self) {
        self.shared.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.shared.is_enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn of_partition(&self, partition: u32) -> Journal {
        let shared = Arc::clone(&self.shared);
        Journal { shared, partition }
    }

    /// A number that is higher for each process that opens the journal.
    pub(crate) fn generation(&self) -> u64 {
        self.shared.state.lock().segments.number()
    }

    /// The partitions that have a session or a backlog.
    pub(crate) fn partitions(&self) -> Vec<u32> {
        let partitions = &self.shared.state.lock().contents.partitions;
        let is_used =
            |one: &Backlog| one.identity.is_some() || !one.is_empty() || !one.unsynced.is_empty();
        let used = partitions.iter().filter(|(_, one)| is_used(one));
        used.map(|(number, _)| *number).collect()
    }

    /// Whether a call must wait for the cluster, because its records would not survive a crash.
    pub(crate) fn has_failed(&self) -> bool {
        self.is_enabled() && self.shared.state.lock().has_failed
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Backlog) -> T) -> T {
        let partitions = &mut self.shared.state.lock().contents.partitions;
        read(partitions.entry(self.partition).or_default())
    }

    /// Whether a file has writes that are not stored.
    pub(crate) fn has_writes(&self, ino: Ino) -> bool {
        self.is_enabled()
            && self.read(|one| one.files.get(&ino).is_some_and(LeasedFile::has_writes))
    }

    /// Whether a file has committed overwrites that a new writer must store again.
    pub(crate) fn has_open_overwrites(&self, ino: Ino) -> bool {
        self.is_enabled() && self.read(|one| one.has_open_overwrites(ino))
    }

    /// Notes that no replica has confirmed a file's committed writes.
    pub(crate) fn note_failed_sync(&self, ino: Ino) {
        let partitions = &mut self.shared.state.lock().contents.partitions;
        let backlog = partitions.entry(self.partition).or_default();
        if let Some(kept) = backlog.unsynced.get_mut(&ino) {
            kept.must_locate = true;
        }
    }

    /// Whether writes in any partition that were made under a lock on this file are not stored.
    pub(crate) fn has_writes_under(&self, lock: Ino) -> bool {
        let partitions = &self.shared.state.lock().contents.partitions;
        let mut files = partitions.values().flat_map(|one| one.files.values());
        files.any(|file| file.is_under(lock))
    }

    /// Applies a change, which is written with the next one that cannot wait.
    pub(crate) fn note(&self, change: Change) -> Option<Position> {
        let mut state = self.is_enabled().then(|| self.shared.state.lock())?;
        let before = state.contents.usage.writes;
        state.conflicts += u64::from(matches!(change, Change::Conflict { .. }));
        if let Change::SessionLost {
            is_incomplete: true,
        } = change
        {
            self.shared.was_incomplete.store(true, Ordering::Relaxed);
        }
        let position = state.push(Record::Partition(self.partition, change));
        if state.contents.usage.writes < before {
            let State {
                segments, contents, ..
            } = &mut *state;
            segments.trim(contents);
            self.shared.freed.notify_waiters();
        }
        Some(position)
    }

    /// Applies and writes a change.
    pub(crate) fn record(&self, change: Change) -> Option<Position> {
        self.note(change).inspect(|_| self.flush())
    }

    /// Like [`Journal::record`], for a change that must also outlast a reboot.
    pub(crate) async fn record_durably(&self, change: Change) {
        self.record(change);
        let directory = self.shared.state.lock().segments.directory.clone();
        if let Some(directory) = directory
            && let Err(error) = directory.sync(self.generation()).await
        {
            tracing::debug!("cannot sync the journal: {error}");
        }
    }

    pub(crate) fn flush(&self) {
        if self.is_enabled() {
            self.shared.state.lock().flush();
        }
    }

    /// Records a write. Returns its position, and whether it would survive a crash.
    pub(crate) fn record_write(&self, new: &NewWrite<'_>) -> (Position, bool) {
        let (ino, crc) = (new.attr.ino, crc32c::crc32c(new.data));
        let call = KernelCall::current();
        let record = |change| Record::Partition(self.partition, change);
        let mut state = self.shared.state.lock();
        let backlog = state.contents.partitions.entry(self.partition).or_default();
        let known = backlog.files.get(&ino);
        let shift = known.map_or(0, |file| file.shift);
        let has_caller = known.is_some_and(|file| file.caller.as_ref() == Some(new.caller));
        if known.is_none() {
            state.push(record(Change::Based {
                attr: new.attr.clone(),
                shift: 0,
                has_lease: false,
            }));
        }
        if !has_caller {
            state.push(record(Change::WrittenBy(ino, new.caller.clone())));
        }
        let write = record(Change::Write(Write {
            ino,
            offset: new.offset.cast_signed().saturating_sub(shift),
            length: u32::try_from(new.data.len()).unwrap_or(u32::MAX),
            crc,
            at_ns: new.at_ns,
            is_append: new.is_append,
            call: call.as_ref().filter(|_| new.is_append).map(|call| call.id),
            locks: call.map(|call| call.locks).unwrap_or_default(),
        }));
        let (mut position, mut is_written) = state.write_with(&write, new.data);
        if !is_written && state.segments.is_writable() {
            (position, is_written) = state.write_with(&write, new.data);
        }
        let in_memory = (!is_written).then(|| Bytes::copy_from_slice(new.data));
        let is_safe = !state.has_failed;
        state.contents.apply(write, position, in_memory);
        state.flush();
        if state.is_filling() {
            self.shared.filling.notify_waiters();
        }
        (position, is_safe)
    }

    /// Takes back the current call's write, if that is the only one of its file that is not stored.
    pub(crate) fn withdraw(&self, ino: Ino, position: Position) -> bool {
        let is_alone = self.read(|saved| {
            let writes = saved.files.get(&ino).into_iter();
            let positions = writes.flat_map(|file| &file.extents);
            positions.map(|one| one.position).eq([position])
        });
        if is_alone {
            KernelCall::current().inspect(|call| self.replied(call.id));
            self.record(Change::Stored(ino, position));
        }
        is_alone
    }

    /// The offsets and data of a file's writes, oldest first.
    pub(crate) async fn writes_of(&self, file: &LeasedFile) -> Result<Vec<(u64, Bytes)>, Error> {
        let extents = Vec::from_iter(file.extents.iter().cloned());
        let directory = self.shared.state.lock().segments.directory.clone();
        let data = match directory {
            Some(directory) => directory.read(&extents).await.map_err(|why| {
                let what = format!("read the journal in {}", directory.path.display());
                Error::data(errno::EIO, what, why)
            })?,
            None => Vec::from_iter(extents.iter().filter_map(|extent| extent.data.clone())),
        };
        let offsets = extents.iter().map(|extent| file.offset_of(extent));
        Ok(offsets.zip(data).collect())
    }

    /// Whether writes should be stored early, to keep the journal from filling.
    pub(crate) fn is_filling(&self) -> bool {
        self.is_enabled() && self.shared.state.lock().is_filling()
    }

    /// Waits for the next write after which [`Journal::is_filling`].
    pub(crate) async fn wait_until_filling(&self) {
        self.shared.filling.notified().await;
    }

    /// Waits while the journal is full.
    pub(crate) async fn wait_for_space(&self) {
        while self.is_enabled() {
            let freed = self.shared.freed.notified();
            if !self.shared.state.lock().is_full() {
                return;
            }
            freed.await;
        }
    }

    /// Writes what is pending, retries after a failure, and frees the space of a journal that has become idle.
    pub(crate) fn maintain(&self) {
        if !self.is_enabled() {
            return;
        }
        let state = &mut *self.shared.state.lock();
        state.flush();
        let is_idle = state.contents.usage.writes == 0;
        if state.has_failed || is_idle && state.segments.appended_bytes() > limits::JOURNAL_IDLE {
            state.start_segment();
        }
        if state.segments.trim(&state.contents) {
            self.shared.freed.notify_waiters();
        }
    }

    /// The result of the command that an earlier process has run for a request in this partition.
    pub(crate) fn answer_of(&self, call: u64) -> Option<Answer> {
        let answers = &self.shared.state.lock().contents.answers;
        let (partition, answer) = answers.get(&call)?;
        (*partition == self.partition).then(|| answer.clone())
    }

    /// The offset at which an earlier process has appended for the current request.
    pub(crate) fn earlier_append(&self) -> Option<u64> {
        let call = KernelCall::current().filter(|call| call.is_resent)?;
        self.shared
            .state
            .lock()
            .contents
            .appends
            .get(&call.id)
            .copied()
    }

    /// Records that the kernel has the reply to a request.
    pub fn replied(&self, call: u64) {
        let mut state = self.shared.state.lock();
        let Contents {
            answers, appends, ..
        } = &state.contents;
        if answers.contains_key(&call) || appends.contains_key(&call) {
            state.push(Record::Replied(call));
        }
    }

    /// The requests that may have no reply yet.
    pub fn calls(&self) -> Vec<u64> {
        let contents = &self.shared.state.lock().contents;
        let calls = contents.answers.keys().chain(contents.appends.keys());
        calls.copied().collect()
    }

    /// Records an open, or with `None` the release of its handle.
    pub fn set_handle(&self, number: u64, handle: Option<OpenHandle>) {
        let mut state = self.shared.state.lock();
        if self.is_enabled() && state.contents.handles.get(&number) != handle.as_ref() {
            state.push(Record::Handle(number, handle));
            state.flush();
        }
    }

    /// The open files.
    pub fn handles(&self) -> BTreeMap<u64, OpenHandle> {
        self.shared.state.lock().contents.handles.clone()
    }

    /// Whether the journal of the previous process has turned out to lack its end, which may have had locks.
    pub fn was_incomplete(&self) -> bool {
        self.shared.was_incomplete.load(Ordering::Relaxed)
    }

    /// Whether the cluster has everything that was acknowledged, on disk.
    pub fn is_empty(&self) -> bool {
        let partitions = &self.shared.state.lock().contents.partitions;
        partitions
            .values()
            .all(|one| one.is_empty() && one.unsynced.is_empty())
    }

    /// Where the files are.
    pub fn path(&self) -> Option<PathBuf> {
        let segments = &self.shared.state.lock().segments;
        Some(segments.directory.as_ref()?.path.clone())
    }

    /// The current figures.
    pub fn stats(&self) -> JournalStats {
        let state = self.shared.state.lock();
        let partitions = state.contents.partitions.values();
        JournalStats {
            operations: partitions.map(|one| one.operations.len() as u64).sum(),
            writes: state.contents.usage.writes as u64,
            bytes: state.segments.bytes(),
            conflicts: state.conflicts,
            has_failed: state.has_failed,
        }
    }

    /// Stops writing, and removes the files if the journal is empty.
    pub async fn close(&self) {
        self.flush();
        let directory = self.shared.state.lock().segments.close();
        if let Some(directory) = directory.filter(|_| self.is_empty())
            && let Err(error) = directory.clear().await
        {
            let path = directory.path.display();
            tracing::warn!("cannot remove the empty journal in {path}: {error}");
        }
    }
}
