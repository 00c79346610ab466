//! Writing a file.

mod attempt;
mod buffer;
mod cache;
mod copy;
mod hole;
mod room;
mod sender;
mod sparse;
mod state;
pub(crate) mod turn;

use crate::client::{Inner, SetAttr};
use crate::fetch::{Fetch, Written};
use crate::files::{Opens, Slot};
use crate::layout::{Layout, check_range, check_written, read_end};
use crate::pipeline::How;
use crate::pool::nanos;
use crate::retry::Deadline;
use crate::{Error, FileReader, describe, errno, limits};
use boomfs_io::Boxed;
use boomfs_wire::{Answer, At, Attr, Caller, Ino};
use bytes::Bytes;
pub use copy::Original;
use sender::Core;
use state::{State, covers, overlay};
use std::future::Future;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use turn::Kept;
pub use turn::StillComes;

/// Writes one file under its write lease. All opens of an inode in one client share one writer;
/// clones of a `FileWriter` are one open. The lease is given back when the last open is closed, or when another client
/// wants to write; whoever writes next takes it again. An open that is dropped without [`close`](FileWriter::close) is
/// closed in the background, and its failure only logged.
///
/// A failure to bring bytes to their replicas is kept: every later write, sync and close fails with it, also of new
/// opens, until all are closed. So is the loss of the session while it had the lease, but then new opens begin anew.
#[derive(Clone)]
pub struct FileWriter {
    open: Arc<OpenWriter>,
}

pub(crate) struct OpenWriter {
    inner: Arc<Inner>,
    ino: Ino,
    caller: Caller,
    slot: Arc<Slot>,
    opens: Arc<Opens>,
    /// It counts as an open that is not closed yet.
    counted: AtomicBool,
    /// The turn that is kept for the rest of a write.
    rest: Mutex<Option<Kept>>,
}

/// One time that this client has the write lease of a file, by [`Attr::contents`]: nobody else changed the file between
/// these two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    /// What the file had when it began.
    pub begun: u64,
    /// What it has since the last commit.
    pub contents: u64,
}

/// What a write did, and the file as it was when its bytes were taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wrote {
    /// Where the bytes are.
    pub offset: u64,
    /// Length of the file, bytes.
    pub size: u64,
    /// Time of the last write, ns since the epoch.
    pub mtime_ns: i64,
    /// Under which lease.
    pub turn: Turn,
}

/// How far bytes are to be brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bring {
    /// Into the memory of every replica; length and time are committed.
    ToMemory,
    /// The same, of what was written before. New bytes wait until that has left, or else a program that writes without
    /// pause would keep this from ending.
    Before,
    /// And onto their disks.
    ToDisk,
    /// The same, but a time that is all that is new may be committed later.
    DataToDisk,
}

/// The one writer of a file in this client, for as long as it has the lease.
pub(crate) struct Shared {
    inner: Arc<Inner>,
    ino: Ino,
    caller: Caller,
    /// The session that holds the lease.
    epoch: u64,
    block_size: u64,
    layout: Arc<Layout>,
    /// Who hears of its failures when it is gone.
    opens: Arc<Opens>,
    /// [`Attr::contents`] when it began.
    begun: u64,
    ended: AtomicBool,
    /// Something was written.
    is_written: AtomicBool,
    /// Its first block is there, or comes with the file.
    has_block: AtomicBool,
    /// Nobody waits for its end.
    ends_behind: AtomicBool,
    state: Mutex<State>,
    core: tokio::sync::Mutex<Core>,
    /// Held for reading by writes, for writing by a change of the length and by the end: these do not overlap.
    gate: Arc<tokio::sync::RwLock<()>>,
    /// Bytes left the buffer.
    room: Notify,
}

/// New bytes find no room until this is dropped.
struct Pause<'a>(&'a Shared);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.state().pauses -= 1;
        self.0.room.notify_waiters();
    }
}

impl Shared {
    /// A writer for a file whose lease is held.
    fn new(open: &OpenWriter, attr: &Attr, epoch: u64) -> Shared {
        let inner = &open.inner;
        // What a writer of before left off the disks.
        let unsynced = inner.files.closed().take(attr.ino);
        Shared {
            inner: Arc::clone(inner),
            ino: attr.ino,
            caller: open.caller.clone(),
            epoch,
            block_size: attr.block_size.max(1),
            layout: inner.files.layout(attr.ino),
            opens: Arc::clone(&open.opens),
            begun: attr.contents,
            ended: AtomicBool::new(false),
            is_written: AtomicBool::new(false),
            has_block: AtomicBool::new(attr.allocated > 0),
            ends_behind: AtomicBool::new(false),
            state: Mutex::new(State::new(attr, unsynced)),
            core: tokio::sync::Mutex::default(),
            gate: Arc::default(),
            room: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing in the state is left half-done by a panic, for nothing in it awaits or calls out.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deadline(&self) -> Deadline {
        let is_behind = self.ends_behind.load(Ordering::Relaxed);
        let span = match is_behind {
            true => limits::BEHIND.max(self.inner.config.deadline),
            false => self.inner.config.deadline,
        };
        Deadline::after(&self.inner.io, span)
    }

    /// The session that holds its lease still stands.
    pub(crate) fn has_lease(&self) -> bool {
        self.inner.link.epoch() == self.epoch
    }

    /// It gave its lease back, or is doing so.
    fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Its session ended before it could give its lease back.
    fn lose(&self) {
        self.ended.store(true, Ordering::Release);
        if let Err(error) = self.check("write") {
            self.opens.lose(&error, self.has_lost());
        }
        self.forget();
    }

    /// Leaves to those who come next what they need to know.
    fn forget(&self) {
        let (unsynced, tail, contents) = {
            let mut state = self.state();
            let unsynced = std::mem::take(&mut state.unsynced);
            (unsynced, std::mem::take(&mut state.tail), state.contents)
        };
        let files = &self.inner.files;
        let due_ns = self.inner.io.mono_ns() + nanos(limits::UNSYNCED_AGE);
        files.closed().insert(self.ino, unsynced, due_ns);
        files.tails().keep(self.ino, contents, tail);
        self.opens.note(self.turn());
        self.layout.forget();
    }

    fn check(&self, verb: &'static str) -> Result<(), Error> {
        let mut state = self.state();
        if !self.has_lease() {
            let what = describe::Subject::ino(verb, self.ino).to_string();
            state.fail(&Error::SessionLost { what });
        }
        state.failed.clone().map_or(Ok(()), Err)
    }

    /// Nothing went wrong so far, there is not much of it, and no quota can refuse it a block any more.
    pub(crate) fn is_small_and_well(&self) -> bool {
        let has_room =
            self.has_block.load(Ordering::Relaxed) || !self.is_written.load(Ordering::Relaxed);
        let state = self.state();
        let is_small = state.size <= limits::CLOSING_BYTES.min(self.block_size);
        state.failed.is_none() && is_small && has_room && self.has_lease()
    }

    /// Its program does not wait until the bytes have left.
    pub(crate) fn end_behind(&self) {
        self.ends_behind.store(true, Ordering::Relaxed);
    }

    /// It was closed before its bytes had left, and nothing was written since.
    pub(crate) fn is_ending_behind(&self) -> bool {
        self.ends_behind.load(Ordering::Relaxed)
    }

    /// What this writer knows better than the NameNode, laid over what that one answered.
    pub(crate) fn lay_over(&self, attr: &mut Attr) {
        self.state().lay_over(attr);
    }

    fn wrote(&self, offset: u64) -> Wrote {
        let state = self.state();
        Wrote {
            offset,
            size: state.size,
            mtime_ns: state.wrote_ns,
            turn: Turn {
                begun: self.begun,
                contents: state.contents,
            },
        }
    }

    /// The turn that this is.
    pub(crate) fn turn(&self) -> Turn {
        Turn {
            begun: self.begun,
            contents: self.state().contents,
        }
    }

    fn flush(self: &Arc<Shared>) -> Boxed<'_, Result<(), Error>> {
        Box::pin(self.bring(Bring::ToMemory))
    }

    fn pause(&self) -> Pause<'_> {
        self.state().pauses += 1;
        Pause(self)
    }

    async fn bring(self: &Arc<Shared>, how: Bring) -> Result<(), Error> {
        self.check("flush")?;
        // Before the core is there: whoever has it may be sending for as long as something is written.
        let pause = (how == Bring::Before).then(|| self.pause());
        let mut core = self.core.lock().await;
        self.check("flush")?;
        self.drain(&mut core, How::default()).await?;
        // All replicas have the bytes in memory: their disks and the NameNodes' can be at it at the same time.
        let submitted = match how {
            Bring::DataToDisk if self.commits_time_later() => None,
            _ => self.submit_commit(false).await?,
        };
        drop(pause);
        if matches!(how, Bring::ToMemory | Bring::Before) {
            drop(core);
            return self.committed(submitted).await;
        }
        // Others see what is committed, however long disks take.
        let (synced, committed) = tokio::join!(self.sync(&mut core), self.committed(submitted));
        synced.and(committed)
    }

    /// Whether the time of the last write is all that is to be committed. Then it is owed, and committed a moment later.
    fn commits_time_later(self: &Arc<Shared>) -> bool {
        let mut state = self.state();
        let only_time = state.has_only_time();
        state.owes_time |= only_time;
        if only_time && !std::mem::replace(&mut state.pays_time, true) {
            let shared = Arc::clone(self);
            tokio::spawn(async move { shared.pay_time().await });
        }
        only_time
    }

    /// Commits times of writes until none is owed any more.
    async fn pay_time(self: Arc<Shared>) {
        loop {
            self.inner.io.sleep(limits::TIME_LATER).await;
            self.state().owes_time = false;
            // A failure is kept for the application.
            let paid = self.flush().await;
            let mut state = self.state();
            if paid.is_err() || !state.owes_time {
                state.pays_time = false;
                return;
            }
        }
    }

    /// Others do not see yet all that was written.
    pub(crate) fn has_unsent(&self) -> bool {
        self.state().has_unsent()
    }

    /// Something that was written is lost when it ends as it is now.
    fn has_lost(&self) -> bool {
        self.state().has_lost()
    }

    /// Changes attributes behind all bytes that were written before; `None`: it has no lease any more, and nothing was
    /// done.
    pub(crate) async fn set_attr(
        &self,
        caller: &Caller,
        set: &SetAttr,
    ) -> Result<Option<Attr>, Error> {
        let _gate = self.gate.write().await;
        if self.has_ended() {
            return Ok(None);
        }
        self.change(caller, set).await.map(Some)
    }

    /// Makes the file at least so long; `None` as for [`Shared::set_attr`].
    async fn extend(&self, size: u64) -> Result<Option<()>, Error> {
        let _gate = self.gate.write().await;
        if self.has_ended() {
            return Ok(None);
        }
        if self.state().size < size {
            let set = SetAttr::size(size);
            self.change(&self.caller, &set).await?;
        }
        Ok(Some(()))
    }

    /// The caller holds the gate for writing.
    async fn change(&self, caller: &Caller, set: &SetAttr) -> Result<Attr, Error> {
        self.check("set attributes")?;
        if let Some(size) = set.size {
            check_range("truncate", self.ino, size, 0)?;
            self.state().cut(size);
            self.room.notify_waiters();
        }
        let mut core = self.core.lock().await;
        self.check("set attributes")?;
        if set.size.is_some() {
            self.drain(&mut core, How::default()).await?;
            // An open pipeline would leave the bytes that are cut off on its replicas.
            self.close_pipelines(&mut core, u64::MAX).await;
            let submitted = self.submit_commit(false).await?;
            self.committed(submitted).await?;
        }
        // A time that is set stays, also when bytes that were written before are committed behind it.
        let wrote_ns = match set.mtime {
            Some(_) => self.state().mtime_ns.take(),
            None => None,
        };
        let op = set.op(At {
            base: self.ino,
            path: Vec::new(),
        });
        let answer = self.inner.link.command(caller, op, Some(self.epoch)).await;
        if answer.is_err() && wrote_ns.is_some() {
            self.state().mtime_ns = wrote_ns;
        }
        let attr = crate::client::attr_of("set attributes", answer?)?;
        if let Some(size) = set.size {
            self.state().resized(size, attr.contents);
            self.has_block.store(attr.allocated > 0, Ordering::Relaxed);
            self.layout.forget();
        }
        Ok(attr)
    }

    /// The last open was closed, or another client wants to write: finishes all blocks, commits, gives the lease back.
    /// A failure is kept for those that still have the file open.
    async fn finish(&self) -> Result<(), Error> {
        let _gate = self.gate.write().await;
        if self.ended.swap(true, Ordering::AcqRel) {
            return self.opens.check();
        }
        let mut core = self.core.lock().await;
        let mut result = self.check("close");
        if result.is_ok() {
            result = self
                .drain(
                    &mut core,
                    How {
                        sync: false,
                        close: true,
                    },
                )
                .await;
        }
        if result.is_ok() && self.inner.files.closed().is_full() {
            result = self.sync(&mut core).await;
        }
        if self.has_lease() {
            let deadline = self.deadline();
            self.close_pipelines(&mut core, u64::MAX).await;
            // What was acknowledged is committed even when other bytes were lost.
            let last = self.submit_commit(true).await;
            let mut gives_back = matches!(last, Ok(Some(_)));
            let committed = match last {
                Ok(submitted) => self.committed(submitted).await,
                Err(error) => Err(error),
            };
            gives_back &= committed.is_ok();
            result = result.and(committed);
            if !gives_back {
                let link = &self.inner.link;
                let returning = link
                    .give_back(&self.caller, self.ino, self.epoch, deadline)
                    .await;
                link.given_back(self.ino, self.epoch, returning).await;
            }
        }
        if let Err(error) = &result {
            self.opens.fail(error, self.has_lost());
        }
        self.forget();
        result
    }

    /// What it knows of the file better than the NameNode.
    pub(crate) fn written(&self) -> Written {
        self.state().written()
    }

    /// Asks the NameNode anew for what lets this client read a part of the file: it may have had it for long.
    pub(crate) async fn renew_grants(&self, range: &Range<u64>) -> Result<(), Error> {
        let (io, link) = (&self.inner.io, &self.inner.link);
        let places = self.layout.places(io, link, range.clone()).await?;
        let mut state = self.state();
        for (start, located) in &places.blocks {
            if let Some(block) = state.blocks.get_mut(start)
                && block.at.block == located.block
                && block.at.generation == located.generation
                && !located.nodes.is_empty()
            {
                block.at.grant.clone_from(&located.grant);
            }
        }
        Ok(())
    }

    /// Reads under what is not yet sent.
    pub(crate) async fn read(&self, offset: u64, len: usize, seed: u64) -> Result<Bytes, Error> {
        let range = {
            let end = read_end(self.ino, offset, len)?;
            offset..end.min(self.state().size)
        };
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        // First what waits, then the replicas: bytes that get there in between are seen either way.
        let (waiting, tail) = {
            let state = self.state();
            (state.waiting(&range), state.tail.read(&range))
        };
        if let Some(tail) = tail.filter(|_| waiting.is_empty()) {
            return Ok(tail);
        }
        if let [(start, bytes)] = waiting.as_slice()
            && *start == range.start
            && bytes.len() as u64 == range.end - range.start
        {
            return Ok(bytes.clone());
        }
        if covers(&waiting, &range) {
            return Ok(overlay(Bytes::new(), &waiting, &range));
        }
        let inner = &self.inner;
        let deadline = self.deadline();
        let fetch = Fetch {
            io: &inner.io,
            link: &inner.link,
            pool: &inner.pool,
            seed,
            deadline,
        };
        let what = describe::Subject::ino("read", self.ino).to_string();
        let base = fetch
            .range(&self.layout, &what, range.clone(), Some(self))
            .await?;
        Ok(overlay(base, &waiting, &range))
    }
}

/// Runs something to its end even when the caller stops waiting: bytes on their way must not be lost half-way.
fn to_its_end<T: Send + 'static>(
    what: &'static str,
    ino: Ino,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Boxed<'static, Result<T, Error>> {
    let task = tokio::spawn(work);
    Box::pin(async move {
        task.await.unwrap_or_else(|e| {
            let what = describe::Subject::ino(what, ino).to_string();
            Err(Error::Data {
                errno: errno::EIO,
                what,
                why: format!("its task ended: {e}"),
            })
        })
    })
}

impl FileWriter {
    /// One more open. It has no lease yet.
    pub(crate) fn open(inner: &Arc<Inner>, caller: &Caller, ino: Ino) -> FileWriter {
        let slot = inner.files.slot(ino);
        let opens = turn::open(&slot);
        FileWriter {
            open: Arc::new(OpenWriter {
                inner: Arc::clone(inner),
                ino,
                caller: caller.clone(),
                slot,
                opens,
                counted: AtomicBool::new(true),
                rest: Mutex::default(),
            }),
        }
    }

    /// The opens of a writer, without being one.
    pub(crate) fn of(shared: &Shared, slot: Arc<Slot>) -> FileWriter {
        FileWriter {
            open: Arc::new(OpenWriter {
                inner: Arc::clone(&shared.inner),
                ino: shared.ino,
                caller: shared.caller.clone(),
                slot,
                opens: Arc::clone(&shared.opens),
                counted: AtomicBool::new(false),
                rest: Mutex::default(),
            }),
        }
    }

    /// The file.
    pub fn ino(&self) -> Ino {
        self.open.ino
    }

    /// The turn that this client has at writing the file, or the last one that these opens had.
    pub fn last_turn(&self) -> Turn {
        let now = self.open.slot.current();
        now.map_or_else(|| self.open.opens.last_turn(), |shared| shared.turn())
    }

    /// Writes at an offset. Returns when the bytes are in the writer's bounded buffer; they leave in packets, with
    /// [`flush`](FileWriter::flush) or by write-back after 5 s. While another client writes the file, it waits.
    ///
    /// # Errors
    /// EFBIG beyond the last block that a file can have; the kept failure (EIO, ENOSPC, ..); ETIMEDOUT when the buffer
    /// stays full; EBUSY when another client does not give the lease back.
    pub async fn write_at(&self, offset: u64, data: Bytes) -> Result<Wrote, Error> {
        let (shared, _gate) = self.take_turn().await?;
        check_written("write", shared.ino, shared.block_size, offset, data.len())?;
        shared.put(offset, &data).await?;
        Ok(shared.wrote(offset))
    }

    /// Writes at the end that the file has under the lease.
    ///
    /// # Errors
    /// As [`write_at`](FileWriter::write_at).
    pub async fn append(&self, data: Bytes) -> Result<Wrote, Error> {
        self.append_part(data, false, None).await
    }

    /// The same of a part. `sync`: the file is on disk then, as by [`fsync`](FileWriter::fsync). `rest`: what is
    /// appended next through this open may belong to it, so no other client has its turn in between. After each second
    /// it is asked whether that may still come, and after 5 s it does not.
    ///
    /// # Errors
    /// As [`write_at`](FileWriter::write_at).
    pub async fn append_part(
        &self,
        data: Bytes,
        sync: bool,
        rest: Option<StillComes>,
    ) -> Result<Wrote, Error> {
        let (shared, gate) = match self.take_kept() {
            Some(turn) => turn,
            None => self.take_turn().await?,
        };
        shared.check("append")?;
        let offset = {
            let mut state = shared.state();
            let (ino, block_size) = (shared.ino, shared.block_size);
            let end = check_written("append", ino, block_size, state.size, data.len())?;
            // Nobody else gets this place, also while the bytes wait for room.
            std::mem::replace(&mut state.size, end)
        };
        let put = shared.put(offset, &data).await;
        put.inspect_err(|_| {
            shared
                .state()
                .cancel_append(offset..offset + data.len() as u64)
        })?;
        if sync {
            // Not later: a sync by itself ends a turn that is kept.
            let syncing = Arc::clone(&shared);
            let synced = async move { syncing.bring(Bring::ToDisk).await };
            to_its_end("fsync", self.ino(), synced).await?;
        }
        let wrote = shared.wrote(offset);
        if let Some(comes) = rest {
            self.keep(shared, gate, comes);
        }
        Ok(wrote)
    }

    /// Cuts the file, or extends it with a hole. Returns when the NameNode has decided it.
    ///
    /// # Errors
    /// As [`write_at`](FileWriter::write_at).
    pub fn truncate(&self, size: u64) -> Boxed<'static, Result<(), Error>> {
        let writer = self.clone();
        let done = async move {
            loop {
                let (shared, gate) = writer.take_turn().await?;
                drop(gate);
                let set = SetAttr::size(size);
                if shared.set_attr(&shared.caller, &set).await?.is_some() {
                    return Ok(());
                }
            }
        };
        to_its_end("truncate", self.ino(), done)
    }

    /// Extends the file with a hole where it is shorter.
    ///
    /// # Errors
    /// As [`write_at`](FileWriter::write_at).
    pub fn extend(&self, size: u64) -> Boxed<'static, Result<(), Error>> {
        let writer = self.clone();
        let done = async move {
            loop {
                let (shared, gate) = writer.take_turn().await?;
                drop(gate);
                if shared.extend(size).await?.is_some() {
                    return Ok(());
                }
            }
        };
        to_its_end("extend", self.ino(), done)
    }

    /// Brings all bytes into the memory of every replica and commits length and mtime. Nothing to do, no message.
    ///
    /// # Errors
    /// The kept failure.
    pub fn flush(&self) -> Boxed<'static, Result<(), Error>> {
        let writer = self.clone();
        let done = async move { writer.bring(Bring::ToMemory).await };
        to_its_end("flush", self.ino(), done)
    }

    /// The same of what was written before; it ends also when a program writes without pause.
    pub(crate) fn flush_before(&self) -> Boxed<'static, Result<(), Error>> {
        let writer = self.clone();
        let done = async move { writer.bring(Bring::Before).await };
        to_its_end("flush", self.ino(), done)
    }

    async fn bring(&self, how: Bring) -> Result<(), Error> {
        match self.turn().await? {
            Some((shared, _gate)) => shared.bring(how).await,
            None => Ok(()),
        }
    }

    /// As [`flush`](FileWriter::flush), and the bytes are on the disk of every replica.
    ///
    /// # Errors
    /// The kept failure.
    pub fn fsync(&self) -> Boxed<'static, Result<(), Error>> {
        self.sync(Bring::ToDisk)
    }

    /// As [`fsync`](FileWriter::fsync), but when only the time of the last write is new, that follows a moment later: with
    /// it, others learn that they have to read the file anew.
    ///
    /// # Errors
    /// The kept failure.
    pub fn fdatasync(&self) -> Boxed<'static, Result<(), Error>> {
        self.sync(Bring::DataToDisk)
    }

    fn sync(&self, how: Bring) -> Boxed<'static, Result<(), Error>> {
        let writer = self.clone();
        let done = async move {
            let turn = match writer.turn().await? {
                // What was brought when another client wanted to write may be in memory alone.
                None if !writer.open.inner.sync_left(writer.ino()).await => {
                    Some(writer.take_turn().await?)
                }
                turn => turn,
            };
            match turn {
                Some((shared, _gate)) => shared.bring(how).await,
                None => Ok(()),
            }
        };
        to_its_end("fsync", self.ino(), done)
    }

    /// Reads, seeing own writes that are not yet sent; as [`FileReader::read_at`].
    ///
    /// # Errors
    /// As [`FileReader::read_at`].
    pub async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        let reader = FileReader::new(&self.open.inner, self.ino());
        reader.read_at(offset, len).await
    }

    /// Ends this open (all its clones): flushes, and gives the lease back when it was the last. A second call does nothing.
    ///
    /// # Errors
    /// The kept failure; the open is ended all the same.
    pub fn close(&self) -> Boxed<'static, Result<(), Error>> {
        if !self.open.counted.swap(false, Ordering::AcqRel) {
            return Box::pin(async { Ok(()) });
        }
        to_its_end("close", self.ino(), close(self.clone()))
    }

    /// Ends the writer whoever has the file open, for the client is closed.
    pub(crate) fn end(&self) -> Boxed<'static, Result<(), Error>> {
        let slot = Arc::clone(&self.open.slot);
        let done = async move {
            let _door = slot.door.lock().await;
            match slot.current() {
                Some(shared) => turn::end(&slot, &shared).await,
                None => Ok(()),
            }
        };
        to_its_end("close", self.ino(), done)
    }
}

/// Ends one open.
async fn close(writer: FileWriter) -> Result<(), Error> {
    drop(writer.take_kept());
    let OpenWriter { slot, opens, .. } = &*writer.open;
    let mine = || {
        slot.current()
            .filter(|shared| Arc::ptr_eq(&shared.opens, opens))
    };
    if !slot.close(opens) {
        writer.bring(Bring::ToMemory).await
    } else if mine().is_some() {
        let _door = slot.door.lock().await;
        match mine() {
            // Somebody opened the file in this moment.
            Some(shared) if opens.are_there() => shared.flush().await,
            Some(shared) => turn::end(slot, &shared).await,
            None => opens.check(),
        }
    } else {
        opens.check()
    }
}

impl Drop for OpenWriter {
    fn drop(&mut self) {
        if !self.counted.swap(false, Ordering::AcqRel) {
            return;
        }
        let writer = FileWriter {
            open: Arc::new(OpenWriter {
                inner: Arc::clone(&self.inner),
                ino: self.ino,
                caller: self.caller.clone(),
                slot: Arc::clone(&self.slot),
                opens: Arc::clone(&self.opens),
                counted: AtomicBool::new(false),
                rest: Mutex::default(),
            }),
        };
        let ino = self.ino;
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            tracing::warn!(%ino, "a writer was dropped outside of the runtime: its lease runs out with the session");
            return;
        };
        runtime.spawn(async move {
            if let Err(error) = close(writer).await {
                tracing::warn!(%ino, "close of a dropped writer failed: {error}");
            }
        });
    }
}

/// An answer that has to be `Done`.
pub(crate) fn done(what: &'static str, answer: &Answer) -> Result<(), Error> {
    match answer {
        Answer::Done => Ok(()),
        other => Err(crate::client::unexpected(what, other)),
    }
}
