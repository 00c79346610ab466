//! The writer's fields and basic accessors. The sibling modules implement its operations.

use crate::blocks::budget::Permit;
use crate::blocks::layer::Blocks;
use crate::blocks::layout::Layout;
use crate::blocks::pipeline::Pipeline;
use crate::blocks::pool::Pool;
use crate::describe::Subject;
use crate::error::Error;
use crate::files::opens::{Opens, Turn};
use crate::files::writer::state::WriterState;
use crate::limits;
use crate::metadata::layer::Metadata;
use crate::retry::{Deadline, nanos};
use crate::sync::Mutex;
use boomfs_io::Io;
use boomfs_wire::{Attr, Caller, Ino};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use tokio::sync::Notify;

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

/// An open pipeline with no packet in flight.
pub struct Cached {
    pub used_ns: u64,
    pub pipeline: Pipeline,
    pub slot: Permit,
}

/// What only the one who sends may touch.
#[derive(Default)]
pub struct Sender {
    /// Open pipelines, the one used last at the end.
    pub(super) pipelines: Vec<Cached>,
    /// Where the last packet ended: scattered bytes leave in one sweep after the other.
    pub cursor: u64,
}

/// The one writer of a file in this client, for as long as it has the lease.
pub struct Writer {
    pub(super) io: Io,
    pub meta: Arc<Metadata>,
    pub pool: Arc<Pool>,
    pub(super) blocks: Arc<Blocks>,
    pub ino: Ino,
    pub caller: Caller,
    /// The session that holds the lease.
    pub(super) epoch: u64,
    pub block_size: u64,
    pub(super) layout: Arc<Layout>,
    /// Who hears of its failures when it is gone.
    pub opens: Arc<Opens>,
    /// [`Attr::contents`] when it began.
    begun: u64,
    pub(super) ended: AtomicBool,
    /// Something was written.
    pub(super) is_written: AtomicBool,
    /// Its first block is there, or comes with the file.
    pub(super) has_block: AtomicBool,
    /// Nobody waits for its end.
    pub(super) in_background: AtomicBool,
    state: Mutex<WriterState>,
    pub(super) sender: tokio::sync::Mutex<Sender>,
    /// Held for reading by writes, for writing by a change of the length and by the end: these do not overlap.
    pub gate: Arc<tokio::sync::RwLock<()>>,
    /// Bytes left the buffer.
    pub(super) buffer_space: Notify,
}

/// New bytes find no room until this is dropped.
pub(super) struct Pause<'a>(&'a Writer);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.state().pauses -= 1;
        self.0.buffer_space.notify_waiters();
    }
}

impl Writer {
    /// A writer for a file whose lease is held.
    pub fn new(
        blocks: &Arc<Blocks>,
        caller: &Caller,
        opens: &Arc<Opens>,
        attr: &Attr,
        epoch: u64,
    ) -> Writer {
        // What a writer of before left off the disks.
        let unsynced = blocks.closed.lock().take(attr.ino);
        Writer {
            io: blocks.meta.io.clone(),
            meta: Arc::clone(&blocks.meta),
            pool: Arc::clone(&blocks.pool),
            blocks: Arc::clone(blocks),
            ino: attr.ino,
            caller: caller.clone(),
            epoch,
            block_size: attr.block_size.max(1),
            layout: blocks.layout(attr.ino),
            opens: Arc::clone(opens),
            begun: attr.contents,
            ended: AtomicBool::new(false),
            is_written: AtomicBool::new(false),
            has_block: AtomicBool::new(attr.allocated > 0),
            in_background: AtomicBool::new(false),
            state: Mutex::new(WriterState::new(attr, unsynced)),
            sender: tokio::sync::Mutex::default(),
            gate: Arc::default(),
            buffer_space: Notify::new(),
        }
    }

    pub fn state(&self) -> MutexGuard<'_, WriterState> {
        self.state.lock()
    }

    pub(super) fn deadline(&self) -> Deadline {
        let is_behind = self.in_background.load(Ordering::Relaxed);
        let span = match is_behind {
            true => limits::BACKGROUND_DEADLINE.max(self.meta.timeout),
            false => self.meta.timeout,
        };
        Deadline::after(&self.io, span)
    }

    /// The session that holds its lease still stands.
    pub fn has_lease(&self) -> bool {
        self.meta.session.epoch() == self.epoch
    }

    /// It gave its lease back, or is doing so.
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Its session ended before it could give its lease back.
    pub fn lose(&self) {
        self.ended.store(true, Ordering::Release);
        if let Err(error) = self.check("write") {
            self.opens.lose(&error, self.state().has_lost());
        }
        self.hand_over();
    }

    /// Leaves to those who come next what they need to know.
    pub(super) fn hand_over(&self) {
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

    pub fn check(&self, verb: &'static str) -> Result<(), Error> {
        let mut state = self.state();
        if !self.has_lease() {
            let what = Subject::ino(verb, self.ino).to_string();
            state.fail(&Error::SessionLost { what });
        }
        state.failed.clone().map_or(Ok(()), Err)
    }

    /// Nothing went wrong so far, there is not much of it, and no quota can refuse it a block any more.
    pub fn may_close_in_background(&self) -> bool {
        let has_space =
            self.has_block.load(Ordering::Relaxed) || !self.is_written.load(Ordering::Relaxed);
        let state = self.state();
        let is_small = state.size <= limits::CLOSING_BYTES.min(self.block_size);
        state.failed.is_none() && is_small && has_space && self.has_lease()
    }

    /// Its program does not wait until the bytes have left.
    pub fn close_in_background(&self) {
        self.in_background.store(true, Ordering::Relaxed);
    }

    /// It was closed before its bytes had left, and nothing was written since.
    pub fn is_closing_in_background(&self) -> bool {
        self.in_background.load(Ordering::Relaxed)
    }

    pub fn wrote(&self, offset: u64) -> Wrote {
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

    pub fn turn(&self) -> Turn {
        Turn {
            begun: self.begun,
            contents: self.state().contents,
        }
    }

    pub(super) fn pause(&self) -> Pause<'_> {
        self.state().pauses += 1;
        Pause(self)
    }
}
