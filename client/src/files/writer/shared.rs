//! The writer's fields and basic accessors. The sibling modules implement its operations.

use crate::blocks::budget::Permit;
use crate::blocks::datanodes::Blocks;
use crate::blocks::layout::Layout;
use crate::blocks::pipeline::Pipeline;
use crate::blocks::pool::Pool;
use crate::describe::Subject;
use crate::error::Error;
use crate::files::opens::{LeasePeriod, Opens};
use crate::files::writer::state::WriterState;
use crate::journal::log::Journal;
use crate::limits;
use crate::metadata::dispatch::Metadata;
use crate::metadata::revoked::Claim;
use crate::retry::{Deadline, nanos};
use crate::sync::Mutex;
use boomfs_io::Io;
use boomfs_wire::{Attr, Caller, Ino};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// The result of a write, and the file's state when the data was buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOutcome {
    /// The offset of the data.
    pub offset: u64,
    /// The file's length in bytes.
    pub size: u64,
    /// The time of the last write, in nanoseconds since the Unix epoch.
    pub mtime_ns: i64,
    /// The lease period of the write.
    pub turn: LeasePeriod,
}

/// An open pipeline with no packet in flight.
pub(crate) struct Cached {
    pub used_ns: u64,
    pub pipeline: Pipeline,
    pub slot: Permit,
}

/// State that belongs to the task that is sending.
#[derive(Default)]
pub(crate) struct Sender {
    /// Least recently used first.
    pub(super) pipelines: Vec<Cached>,
    /// The end of the last packet. Scattered writes are sent in ascending sweeps.
    pub cursor: u64,
}

/// A file's single writer in this client, for the duration of one lease.
///
/// Without a journal, its first error discards the buffer and stays. With one, an error fails only the calls that are
/// waiting, and the writer starts over (`restart.rs`), if necessary under a new lease.
pub(crate) struct Writer {
    pub(super) io: Io,
    pub meta: Arc<Metadata>,
    pub pool: Arc<Pool>,
    pub(super) blocks: Arc<Blocks>,
    pub ino: Ino,
    pub caller: Caller,
    /// The session that holds the lease.
    pub(super) epoch: AtomicU64,
    pub(super) journal: Option<Journal>,
    pub block_size: u64,
    pub(super) layout: Arc<Layout>,
    /// Receives the error when the writer finishes.
    pub opens: Arc<Opens>,
    /// The time limit of one call.
    pub timeout: Duration,
    /// [`Attr::contents`] when the lease was acquired.
    pub(super) begun: AtomicU64,
    pub(super) ended: AtomicBool,
    pub(super) is_written: AtomicBool,
    /// The first block is allocated, or will be by the queued `Create`.
    pub(super) has_block: AtomicBool,
    /// The file is being closed in the background.
    pub(super) in_background: AtomicBool,
    /// Finishing does not wait for a command that only releases the lease.
    pub releases_lazily: AtomicBool,
    /// How many calls wait for the buffered data, and the deadline of the first.
    pub(super) waiters: Mutex<Option<(usize, Deadline)>>,
    state: Mutex<WriterState>,
    pub(super) sender: tokio::sync::Mutex<Sender>,
    /// Held from choosing the mtime of a commit until the commit is queued.
    pub(super) committing: tokio::sync::Mutex<()>,
    /// Held while space is reserved.
    pub(super) reserving: tokio::sync::Mutex<()>,
    /// Held shared by writes, and exclusively to change the length or finish the writer.
    pub gate: Arc<tokio::sync::RwLock<()>>,
    /// Notified when the buffer may accept more data.
    pub(super) buffer_space: Notify,
    /// Notified when another packet may join those in flight.
    pub(super) sendable: Notify,
}

/// Blocks new writes until dropped.
pub(super) struct Pause<'a>(&'a Writer);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.state().pauses -= 1;
        self.0.buffer_space.notify_waiters();
    }
}

impl Writer {
    /// The caller must hold the file's lease.
    pub(crate) fn new(
        blocks: &Arc<Blocks>,
        caller: &Caller,
        opens: &Arc<Opens>,
        attr: &Attr,
        epoch: u64,
    ) -> Writer {
        // Takes over the blocks that earlier writers left unsynced.
        let unsynced = blocks.closed.lock().take(attr.ino);
        Writer {
            io: blocks.meta.io.clone(),
            meta: Arc::clone(&blocks.meta),
            pool: Arc::clone(&blocks.pool),
            blocks: Arc::clone(blocks),
            ino: attr.ino,
            caller: caller.clone(),
            epoch: AtomicU64::new(epoch),
            journal: Some(blocks.meta.journal.clone())
                .filter(|journal| journal.is_enabled() && !opens.is_stream()),
            block_size: attr.block_size.max(1),
            layout: blocks.layout(attr.ino),
            opens: Arc::clone(opens),
            timeout: match opens.is_stream() {
                true => limits::STREAM_DEADLINE,
                false => blocks.meta.timeout,
            },
            begun: AtomicU64::new(attr.contents),
            ended: AtomicBool::new(false),
            is_written: AtomicBool::new(false),
            has_block: AtomicBool::new(attr.allocated > 0),
            in_background: AtomicBool::new(false),
            releases_lazily: AtomicBool::new(false),
            waiters: Mutex::default(),
            state: Mutex::new(WriterState::new(attr, unsynced)),
            sender: tokio::sync::Mutex::default(),
            committing: tokio::sync::Mutex::default(),
            reserving: tokio::sync::Mutex::default(),
            gate: Arc::default(),
            buffer_space: Notify::new(),
            sendable: Notify::new(),
        }
    }

    /// A writer whose data needs no record in the journal, because it comes from there.
    pub(crate) fn without_journal(mut self) -> Writer {
        self.journal = None;
        self
    }

    pub(crate) fn is_journaled(&self) -> bool {
        self.journal.is_some()
    }

    /// Whether the journal has writes to this file that are not stored.
    pub(crate) fn has_journaled_writes(&self) -> bool {
        let journal = self.journal.as_ref();
        journal.is_some_and(|journal| journal.has_writes(self.ino))
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Relaxed)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, WriterState> {
        self.state.lock()
    }

    pub(super) fn deadline(&self) -> Deadline {
        Deadline::after(&self.io, self.timeout)
    }

    /// False if the lease was lost when the session expired.
    pub(super) fn has_lease(&self) -> bool {
        let session = self.meta.session.state();
        session.holds(Claim::Lease(self.ino), self.epoch())
    }

    /// Whether the writer has the file's latest state: it has the lease, or writes for which it will get a new one.
    pub(crate) fn is_current(&self) -> bool {
        self.has_lease()
            || self.has_journaled_writes()
            || self.meta.journal.has_open_overwrites(self.ino)
    }

    /// Whether the lease is released or being released.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Ends a writer whose session expired.
    pub(crate) fn lose(&self) {
        self.ended.store(true, Ordering::Release);
        if let Err(error) = self.check("write") {
            self.opens.lose(&error, self.state().has_lost());
        }
        self.hand_over();
    }

    /// Saves the state that later readers and writers need.
    pub(super) fn hand_over(&self) {
        // A close may have begun while the last commit was in flight.
        let pending = self.state().pending_close;
        self.end_close(pending);
        if self.is_journaled() {
            self.meta.finish_closes(self.ino);
        }
        let (unsynced, tail, contents) = {
            let mut state = self.state();
            let unsynced = std::mem::take(&mut state.unsynced);
            (unsynced, std::mem::take(&mut state.tail), state.contents)
        };
        let due_ns = self.io.mono_ns() + nanos(limits::UNSYNCED_AGE);
        self.blocks.closed.lock().insert(self.ino, unsynced, due_ns);
        self.blocks.tails.lock().keep(self.ino, contents, tail);
        self.opens.note(self.turn());
        self.layout.forget();
    }

    pub(crate) fn check(&self, verb: &'static str) -> Result<(), Error> {
        let mut state = self.state();
        if !self.is_journaled() && !self.has_lease() {
            let what = Subject::ino(verb, self.ino).to_string();
            state.fail(&Error::SessionLost { what });
        }
        state.failed.clone().map_or(Ok(()), Err)
    }

    /// Whether the file is small, has no error, and needs no block that a quota could deny.
    pub(crate) fn may_close_in_background(&self) -> bool {
        let has_space =
            self.has_block.load(Ordering::Relaxed) || !self.is_written.load(Ordering::Relaxed);
        let state = self.state();
        let is_small = state.size <= limits::CLOSING_BYTES.min(self.block_size);
        let is_healthy = state.failed.is_none() && state.stalled.is_none();
        is_healthy && is_small && has_space && self.is_journaled() && self.has_lease()
    }

    /// Makes later renames and links wait for the data written so far. Returns false if the writer has failed.
    pub(crate) fn close_in_background(&self) -> bool {
        let mut state = self.state();
        if state.failed.is_some() {
            return false;
        }
        if state.has_unsent() {
            state.pending_close = Some(self.meta.begin_close(self.ino));
        }
        self.in_background.store(true, Ordering::Relaxed);
        true
    }

    /// Releases the commands that wait for background closes up to this one.
    pub(super) fn end_close(&self, number: Option<u64>) {
        let mut state = self.state();
        if let Some(number) = number {
            state.pending_close.take_if(|last| *last == number);
            self.meta.end_close(self.ino, number);
        }
    }

    /// Whether the file was closed in the background and not written since.
    pub(crate) fn is_closing_in_background(&self) -> bool {
        self.in_background.load(Ordering::Relaxed)
    }

    pub(crate) fn wrote(&self, offset: u64) -> WriteOutcome {
        let state = self.state();
        WriteOutcome {
            offset,
            size: state.size,
            mtime_ns: state.wrote_ns,
            turn: LeasePeriod {
                begun: self.begun.load(Ordering::Relaxed),
                contents: state.contents,
            },
        }
    }

    pub(crate) fn turn(&self) -> LeasePeriod {
        LeasePeriod {
            begun: self.begun.load(Ordering::Relaxed),
            contents: self.state().contents,
        }
    }

    pub(super) fn pause(&self) -> Pause<'_> {
        self.state().pauses += 1;
        Pause(self)
    }
}
