//! The table of open files and their writers.
//!
//! **Invariant:** an operation that needs the lease holds its writer's gate shared, and a writer finishes with the gate
//! held exclusively. A writer therefore serves at least the write that created it, and no write reaches a finished one.
//!
//! The commands of a background close wait up to 20 ms for a batch. A call that has to wait for such a close ends that
//! delay. Under a delegation, a change of attributes other than the size does not wait for the close at all.
//!
//! If a mount's previous new file got data, its next `Create` also allocates the first block, which saves a Paxos
//! round. Releasing the lease frees that block if it is still empty (`namenode/rules/ops/namespace/create.olg`). In a
//! delegated directory, the first write adds that request to the queued `Create`. A batch therefore leaves its last
//! unwritten files for the next one; otherwise their `close` would wait for two rounds.

use crate::blocks::pool::Pool;
use crate::describe::Subject;
use crate::error::Error;
use crate::files::opens::Opens;
use crate::files::writer::flush::Flush;
use crate::files::writer::restart::is_lack_of_space;
use crate::files::writer::shared::Writer;
use crate::limits;
use crate::retry::Deadline;
use crate::sync::Mutex;
use boomfs_io::{Boxed, Io};
use boomfs_wire::Ino;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use tokio::sync::OwnedRwLockReadGuard;

/// Keeps a writer from finishing.
pub(crate) type Gate = OwnedRwLockReadGuard<()>;

/// A writer and the slot that it occupies.
pub(crate) type Occupied = (Arc<Slot>, Arc<Writer>);

/// The writer and the opens of one file.
#[derive(Default)]
pub(crate) struct Slot {
    /// Serializes acquiring and releasing the lease.
    pub lease_lock: tokio::sync::Mutex<()>,
    current: Mutex<Option<Arc<Writer>>>,
    opens: Mutex<Arc<Opens>>,
}

impl Slot {
    /// Adds an open.
    pub(crate) fn open(&self) -> Arc<Opens> {
        self.forget_lost();
        let mut opens = self.opens.lock();
        if opens.0.lock().retired {
            *opens = Arc::default();
        }
        opens.0.lock().count += 1;
        Arc::clone(&opens)
    }

    /// Removes an open and returns whether it was the last.
    pub(crate) fn close(&self, of: &Opens) -> bool {
        // Keeps new opens from joining the group meanwhile.
        let _opens = self.opens.lock();
        let mut state = of.0.lock();
        state.count = state.count.saturating_sub(1);
        let last = state.count == 0;
        state.retired |= last;
        last
    }

    /// Fails if the last writers lost data. Readers see the error until the file is opened for writing again.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.opens.lock().check_lost()
    }

    /// The current writer.
    pub(crate) fn current(&self) -> Option<Arc<Writer>> {
        self.current.lock().clone()
    }

    /// Runs a call that may have to wait for the file's background close. If it does wait, commands are sent without
    /// the batching delay until it ends.
    pub(crate) async fn in_foreground<F: Future + Unpin>(&self, mut call: F) -> F::Output {
        let Some(writer) = self
            .current()
            .filter(|writer| writer.is_closing_in_background())
        else {
            return call.await;
        };
        let mut urgent = None;
        poll_fn(|cx| {
            let poll = Pin::new(&mut call).poll(cx);
            if poll.is_pending() && urgent.is_none() {
                urgent = Some(writer.meta.urgently());
            }
            poll
        })
        .await
    }

    pub(crate) fn enter(&self, writer: &Arc<Writer>) {
        if self.current.lock().replace(Arc::clone(writer)).is_none() {
            writer.pool.budgets.writers.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Removes a writer unless it was already replaced.
    fn leave(&self, writer: &Arc<Writer>) {
        let mut current = self.current.lock();
        if current
            .as_ref()
            .is_some_and(|current| Arc::ptr_eq(current, writer))
        {
            *current = None;
            writer.pool.budgets.writers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(crate) async fn lock_lease(
        &self,
        io: &Io,
        deadline: Deadline,
    ) -> Result<tokio::sync::MutexGuard<'_, ()>, Error> {
        let left = deadline.left(io).unwrap_or_default();
        let lease_lock = io.timeout(left, self.lease_lock.lock()).await;
        lease_lock.map_err(|_| Error::TimedOut {
            what: "acquire write lease".to_owned(),
            within: deadline.span(),
            who: "another operation of this client is still acquiring or releasing the lease"
                .to_owned(),
        })
    }

    /// Removes the writer after a conflict, or if it has lost its lease and the journal has no writes for it to store.
    pub(crate) fn forget_lost(&self) {
        let is_lost = |writer: &Arc<Writer>| {
            let has_conflict = writer.is_journaled() && writer.state().failed.is_some();
            (has_conflict || !writer.is_current()) && !writer.has_ended()
        };
        let Some(writer) = self.current().filter(is_lost) else {
            return;
        };
        // A write in progress may still reach the journal.
        let gate = writer.gate.try_write();
        if !writer.is_journaled() || gate.is_ok() && is_lost(&writer) {
            writer.lose();
            self.leave(&writer);
        }
    }

    /// Repeats a step while it fails in a way that leaves the writer's data in the journal and can pass by itself.
    pub(crate) async fn patiently<F>(&self, step: impl Fn() -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>>,
    {
        loop {
            let result = step().await;
            let waits = |writer: &Arc<Writer>| match &result {
                Ok(()) => false,
                Err(error) => writer.is_retrying() && !is_lack_of_space(error),
            };
            match self.current().filter(waits) {
                Some(writer) => writer.pool.io.sleep(limits::STORE_RETRY).await,
                None => return result,
            }
        }
    }

    /// Finishes a writer that no open uses any more, however long that takes. After an error for lack of space, that
    /// goes on in the background.
    pub(crate) async fn retire(self: &Arc<Self>, writer: &Arc<Writer>) -> Result<(), Error> {
        let result = self.patiently(|| self.end_if_current(writer)).await;
        if result.is_err() && writer.is_retrying() {
            let (slot, writer) = (Arc::clone(self), Arc::clone(writer));
            boomfs_io::spawn(async move {
                while writer.is_retrying() {
                    writer.pool.io.sleep(limits::STORE_RETRY).await;
                    if slot.end_if_current(&writer).await.is_ok() {
                        break;
                    }
                }
            });
        }
        result
    }

    async fn end_if_current(&self, writer: &Arc<Writer>) -> Result<(), Error> {
        let _guard = self.lease_lock.lock().await;
        match self.current().filter(|now| Arc::ptr_eq(now, writer)) {
            Some(writer) => self.end(&writer).await,
            None => writer.opens.check(),
        }
    }

    /// Finishes and removes a writer. The caller must hold `lease_lock`.
    pub(crate) fn end<'a>(&'a self, writer: &'a Arc<Writer>) -> Boxed<'a, Result<(), Error>> {
        Box::pin(async move {
            let result = writer.finish().await;
            if !writer.has_ended() {
                return result;
            }
            if let Err(error) = &result {
                // Opens that are newer than the writer may have written through it too.
                let has_lost = writer.state().has_lost();
                let opens = self.opens.lock();
                if opens.is_open() {
                    opens.fail(error, has_lost);
                }
            }
            self.leave(writer);
            result
        })
    }

    /// The current writer and its gate, if the client holds the lease.
    pub(super) async fn turn(&self, opens: &Opens) -> Result<Option<(Arc<Writer>, Gate)>, Error> {
        self.forget_lost();
        opens.check()?;
        let Some(writer) = self.current() else {
            return Ok(None);
        };
        let gate = Arc::clone(&writer.gate).read_owned();
        let deadline = writer.timeout;
        let gate = writer.pool.unless_stalled(deadline, gate).await;
        let gate = gate.ok_or_else(|| Error::TimedOut {
            what: Subject::ino("write", writer.ino).to_string(),
            within: deadline,
            who: "the DataNodes have not accepted earlier writes".to_owned(),
        })?;
        if writer.has_ended() {
            opens.check()?;
            return Ok(None);
        }
        Ok(Some((writer, gate)))
    }

    /// Flushes the current writer, if any.
    pub(crate) async fn flush_with(&self, opens: &Opens, how: Flush) -> Result<(), Error> {
        match self.turn(opens).await? {
            Some((writer, _gate)) => writer.flush_with(how).await,
            None => Ok(()),
        }
    }
}

pub(crate) struct FileTable {
    pool: Arc<Pool>,
    /// A slot lives while a reader, a writer or an operation refers to it.
    slots: Mutex<BTreeMap<Ino, Weak<Slot>>>,
}

impl FileTable {
    pub(crate) fn new(pool: Arc<Pool>) -> FileTable {
        let slots = Mutex::default();
        FileTable { pool, slots }
    }

    /// Finds or creates a file's slot.
    pub(crate) fn slot(&self, ino: Ino) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        let slot = slots.entry(ino).or_default();
        slot.upgrade().unwrap_or_else(|| {
            let new = Arc::default();
            *slot = Arc::downgrade(&new);
            new
        })
    }

    pub(crate) fn writer(&self, ino: Ino) -> Option<Occupied> {
        let slot = self.slots.lock().get(&ino)?.upgrade()?;
        let writer = slot.current()?;
        Some((slot, writer))
    }

    /// The file's writer, if its lease is still valid.
    pub(crate) fn lease_holder(&self, ino: Ino) -> Option<Arc<Writer>> {
        let (_, writer) = self.writer(ino)?;
        Some(writer).filter(|writer| writer.is_current())
    }

    pub(crate) fn writers(&self) -> Vec<Occupied> {
        // Avoids scanning the slots of readers, which may be many.
        if self.pool.budgets.writers() == 0 {
            return Vec::new();
        }
        let slots: Vec<_> = self
            .slots
            .lock()
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        slots
            .into_iter()
            .filter_map(|slot| slot.current().map(|writer| (slot, writer)))
            .collect()
    }

    pub(crate) fn prune(&self) {
        self.slots.lock().retain(|_, slot| slot.strong_count() > 0);
    }
}
