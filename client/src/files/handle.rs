//! The life cycle of a [`FileWriter`]: opening, acquiring the write lease, and closing.

use crate::describe::Subject;
use crate::error::Error;
use crate::files::open_files::Files;
use crate::files::opens::Opens;
use crate::files::table::{Gate, Occupied, Slot};
use crate::files::tasks::run_detached;
use crate::files::writer::flush::Flush;
use crate::files::writer::shared::Writer;
use crate::limits;
use crate::sync::Mutex;
use boomfs_io::Boxed;
use boomfs_wire::{Caller, Ino, errno};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::OwnedRwLockWriteGuard;

/// An open file for writing. Clones are the same open, and all opens of an inode in one client share one buffer.
///
/// The write lease is released on the last close or when another client recalls it; the next write reacquires it. A
/// handle that is dropped without [`close`](FileWriter::close) is closed in the background, and errors are only logged.
///
/// # Errors
/// Without a journal, which only mounts have, write errors are sticky: every later write, sync and close fails, even through new opens, until all opens are
/// closed. A lease that cannot be reclaimed after an outage is a sticky error too, but does not affect new opens.
/// Methods that change the file can also fail like [`write_at`](FileWriter::write_at).
#[derive(Clone)]
pub struct FileWriter {
    pub(super) open: Arc<OpenWriter>,
}

pub(super) struct OpenWriter {
    pub(super) files: Arc<Files>,
    pub(super) ino: Ino,
    pub(super) caller: Caller,
    pub(super) slot: Arc<Slot>,
    pub(super) opens: Arc<Opens>,
    /// This handle counts as an open and has not been closed.
    counted: AtomicBool,
    /// Set between the parts of a multipart append.
    pinned: Mutex<Option<PinnedLease>>,
}

/// Tells whether another part of a multipart append may follow.
pub type HasMoreParts = Box<dyn Fn() -> bool + Send>;

/// A lease that cannot be recalled until a multipart append ends.
struct PinnedLease {
    turn: (Arc<Writer>, Gate),
    since_ns: u64,
}

impl FileWriter {
    /// A handle that does not count as an open.
    fn new(
        files: &Arc<Files>,
        ino: Ino,
        caller: &Caller,
        slot: Arc<Slot>,
        opens: Arc<Opens>,
    ) -> FileWriter {
        let open = Arc::new(OpenWriter {
            files: Arc::clone(files),
            ino,
            caller: caller.clone(),
            slot,
            opens,
            counted: AtomicBool::new(false),
            pinned: Mutex::default(),
        });
        FileWriter { open }
    }

    /// Opens a file and acquires its lease, under the epoch of a stream if there is one.
    pub(crate) async fn open(
        files: &Arc<Files>,
        caller: &Caller,
        ino: Ino,
        stream: Option<u64>,
    ) -> Result<Self, Error> {
        let slot = files.table.slot(ino);
        let opens = slot.open();
        opens.0.lock().stream = stream;
        let handle = FileWriter::new(files, ino, caller, slot, opens);
        handle.open.counted.store(true, Ordering::Release);
        if let Err(error) = handle.acquire().await.map(drop) {
            let _ = handle.close().await;
            return Err(error);
        }
        Ok(handle)
    }

    /// A handle to an existing writer. It does not count as an open.
    pub(crate) fn of(files: &Arc<Files>, (slot, writer): Occupied) -> FileWriter {
        let opens = Arc::clone(&writer.opens);
        FileWriter::new(files, writer.ino, &writer.caller, slot, opens)
    }

    /// Takes the pinned writer, if any.
    pub(super) fn unpin_lease(&self) -> Option<(Arc<Writer>, Gate)> {
        self.open.pinned.lock().take().map(|pinned| pinned.turn)
    }

    /// Pins the lease for a limited time. A busy machine may delay the application between two parts.
    pub(super) fn pin_lease(&self, writer: Arc<Writer>, gate: Gate, comes: HasMoreParts) {
        let io = self.open.files.meta.io.clone();
        let since_ns = io.mono_ns();
        let pinned = PinnedLease {
            turn: (writer, gate),
            since_ns,
        };
        *self.open.pinned.lock() = Some(pinned);
        let open = Arc::downgrade(&self.open);
        boomfs_io::spawn(async move {
            let is_same = |pinned: &mut PinnedLease| pinned.since_ns == since_ns;
            let mut comes = comes;
            for asked in 1..=limits::APPEND_POLLS {
                io.sleep(limits::APPEND_POLL).await;
                // A later part may have pinned the lease again.
                if !open
                    .upgrade()
                    .is_some_and(|open| open.pinned.lock().as_mut().is_some_and(is_same))
                {
                    return;
                }
                let ask = move || (asked < limits::APPEND_POLLS && comes()).then_some(comes);
                match io.isolated(limits::INSPECTION_TIMEOUT, ask).await.flatten() {
                    Some(returned) => comes = returned,
                    None => break,
                }
            }
            if let Some(open) = open.upgrade() {
                open.pinned.lock().take_if(is_same);
            }
        });
    }

    /// The current writer, if the client holds the lease. Ends a multipart append.
    pub(super) async fn turn(&self) -> Result<Option<(Arc<Writer>, Gate)>, Error> {
        drop(self.unpin_lease());
        self.open.slot.turn(&self.open.opens).await
    }

    /// The current writer and its gate. Acquires the lease if necessary.
    pub(super) fn acquire(&self) -> boomfs_io::Boxed<'_, Result<(Arc<Writer>, Gate), Error>> {
        Box::pin(async move {
            self.open
                .slot
                .in_foreground(pin!(self.current_or_new()))
                .await
        })
    }

    async fn current_or_new(&self) -> Result<(Arc<Writer>, Gate), Error> {
        let open = &self.open;
        let files = &open.files;
        let mut deadline = files.meta.deadline();
        loop {
            if let Some(turn) = deadline.suspended(&files.meta.io, self.turn()).await? {
                return Ok(turn);
            }
            let _guard = open.slot.lock_lease(&files.meta.io, deadline).await?;
            if open.slot.current().is_some() {
                continue;
            }
            let stream = open.opens.0.lock().stream;
            let (attr, epoch) = files.meta.take_lease(open.ino, stream, deadline).await?;
            let writer = Writer::new(&files.blocks, &open.caller, &open.opens, &attr, epoch);
            let writer = Arc::new(writer);
            Box::pin(writer.keep_lost_end(&attr)).await;
            let gate = Arc::clone(&writer.gate).read_owned().await;
            open.slot.enter(&writer);
            files.blocks.changed(open.ino);
            if open.opens.is_open() {
                return Ok((writer, gate));
            }
            // The file was closed meanwhile, so no close will release this lease.
            drop(gate);
            open.slot.end(&writer).await?;
            let what = Subject::ino("write", open.ino);
            return Err(Error::invalid(errno::EBADF, what, "the file is closed"));
        }
    }

    /// Like [`FileWriter::acquire`], but excludes all other operations on the writer.
    pub(super) async fn exclusive(
        &self,
    ) -> Result<(Arc<Writer>, OwnedRwLockWriteGuard<()>), Error> {
        loop {
            let (writer, gate) = self.acquire().await?;
            drop(gate);
            let gate = Arc::clone(&writer.gate).write_owned().await;
            if !writer.has_ended() {
                return Ok((writer, gate));
            }
        }
    }

    /// Flushes and closes this open and all its clones, even on error. The last close releases the lease. Repeated
    /// calls do nothing.
    pub fn close(&self) -> Boxed<'static, Result<(), Error>> {
        if !self.open.counted.swap(false, Ordering::AcqRel) {
            return Box::pin(async { Ok(()) });
        }
        run_detached("close", self.open.ino, close(self.clone()))
    }

    /// Like [`close`](FileWriter::close), but if only the lease remains to be released, that command joins the next batch
    /// and is not awaited. This saves a log entry for each file. The work runs in the caller's task, which must poll it
    /// to its end.
    #[doc(hidden)]
    pub fn close_lazily(&self) -> Boxed<'static, Result<(), Error>> {
        if let Some(writer) = self.open.slot.current() {
            writer.releases_lazily.store(true, Ordering::Relaxed);
        }
        match self.open.counted.swap(false, Ordering::AcqRel) {
            true => Box::pin(close(self.clone())),
            false => Box::pin(async { Ok(()) }),
        }
    }
}

async fn close(handle: FileWriter) -> Result<(), Error> {
    drop(handle.unpin_lease());
    let OpenWriter { slot, opens, .. } = &*handle.open;
    let own_writer = || {
        slot.current()
            .filter(|writer| Arc::ptr_eq(&writer.opens, opens))
    };
    if !slot.close(opens) {
        slot.flush_with(opens, Flush::ToMemory).await
    } else if let Some(writer) = own_writer() {
        slot.retire(&writer).await
    } else {
        opens.check()
    }
}

impl Drop for OpenWriter {
    fn drop(&mut self) {
        if !self.counted.swap(false, Ordering::AcqRel) {
            return;
        }
        let (slot, opens) = (Arc::clone(&self.slot), Arc::clone(&self.opens));
        let handle = FileWriter::new(&self.files, self.ino, &self.caller, slot, opens);
        let ino = self.ino;
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            tracing::warn!(%ino, "writer dropped outside the runtime; its lease expires with the session");
            return;
        };
        runtime.spawn(boomfs_io::boxed(async move {
            if let Err(error) = close(handle).await {
                tracing::warn!(%ino, "close of a dropped writer failed: {error}");
            }
        }));
    }
}
