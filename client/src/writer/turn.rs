//! Turns at writing a file: whoever writes takes the lease if this client does not have it, and keeps it until the last
//! open is closed, or until another client wants to write.
//!
//! **Invariant:** a write, and whatever else needs the lease, holds the gate of its writer for reading; a turn ends with
//! the gate held for writing. So a turn serves at least the write that began it, and no write meets a turn that has ended.

use super::{FileWriter, Shared, to_its_end};
use crate::client::{Inner, SetAttr};
use crate::files::{Opens, Slot};
use crate::link::Called;
use crate::retry::Deadline;
use crate::{Error, describe, errno, limits};
use boomfs_io::Boxed;
use boomfs_wire::{Attr, Caller, Ino};
use std::sync::{Arc, PoisonError, Weak};
use tokio::sync::OwnedRwLockReadGuard;

/// Keeps a turn from ending.
pub type Gate = OwnedRwLockReadGuard<()>;

/// Whether the rest of a write may still come.
pub type StillComes = Box<dyn Fn() -> bool + Send>;

/// A turn that is kept.
pub struct Kept {
    turn: (Arc<Shared>, Gate),
    since_ns: u64,
}

impl FileWriter {
    /// The turn that is kept for the rest of a write, if there is one; it is not kept any longer.
    pub(super) fn take_kept(&self) -> Option<(Arc<Shared>, Gate)> {
        let kept = self.open.rest.lock();
        let kept = kept.unwrap_or_else(PoisonError::into_inner).take();
        kept.map(|kept| kept.turn)
    }

    /// Keeps a turn for the rest of a write, for a while. A program may be held up between two parts by a busy machine.
    pub(super) fn keep(&self, shared: Arc<Shared>, gate: Gate, comes: StillComes) {
        let io = self.open.inner.io.clone();
        let since_ns = io.mono_ns();
        let kept = Kept {
            turn: (shared, gate),
            since_ns,
        };
        *self
            .open
            .rest
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(kept);
        let open = Arc::downgrade(&self.open);
        tokio::spawn(async move {
            for asked in 1..=limits::REST_ASKED {
                io.sleep(limits::REST).await;
                let Some(open) = open.upgrade() else { return };
                let comes = asked < limits::REST_ASKED && comes();
                let mut rest = open.rest.lock().unwrap_or_else(PoisonError::into_inner);
                // Another part may have come, and more be expected since.
                let is_same = |kept: &mut Kept| kept.since_ns == since_ns;
                if !rest.as_mut().is_some_and(is_same) {
                    return;
                }
                if !comes {
                    *rest = None;
                    return;
                }
            }
        });
    }

    /// Takes the lease, if this client does not have it.
    pub(crate) async fn begin(&self) -> Result<(), Error> {
        self.take_turn().await.map(|_| ())
    }

    /// The writer that has the lease, if this client has it.
    pub(super) async fn turn(&self) -> Result<Option<(Arc<Shared>, Gate)>, Error> {
        let open = &self.open;
        // Whatever comes now is not the rest of a write.
        drop(self.take_kept());
        forget_lost(&open.slot);
        open.opens.check()?;
        let Some(shared) = open.slot.current() else {
            return Ok(None);
        };
        let (inner, gate) = (&open.inner, Arc::clone(&shared.gate).read_owned());
        let deadline = inner.config.deadline;
        let gate = inner.pool.unless_stalled(deadline, gate).await;
        let gate = gate.ok_or_else(|| Error::TimedOut {
            what: describe::Subject::ino("write", open.ino).to_string(),
            within: deadline,
            who: "the DataNodes do not take what was written before".to_owned(),
        })?;
        if shared.has_ended() {
            open.opens.check()?;
            return Ok(None);
        }
        Ok(Some((shared, gate)))
    }

    /// The writer that has the lease, which is taken if this client does not have it.
    pub(super) async fn take_turn(&self) -> Result<(Arc<Shared>, Gate), Error> {
        let open = &self.open;
        let inner = &open.inner;
        let mut deadline = inner.deadline();
        loop {
            if let Some(turn) = deadline.suspended(&inner.io, self.turn()).await? {
                return Ok(turn);
            }
            let _door = door(inner, &open.slot, deadline).await?;
            if open.slot.current().is_some() {
                continue;
            }
            let (attr, epoch) = inner.link.take_lease(open.ino, deadline).await?;
            let shared = Arc::new(Shared::new(open, &attr, epoch));
            let gate = Arc::clone(&shared.gate).read_owned().await;
            inner.files.enter(&open.slot, &shared);
            inner.files.changed(open.ino);
            if open.opens.are_there() {
                return Ok((shared, gate));
            }
            // It was closed meanwhile: nobody else would give the lease back.
            drop(gate);
            end(&open.slot, &shared).await?;
            return Err(Error::Invalid {
                errno: errno::EBADF,
                what: describe::Subject::ino("write", open.ino).to_string(),
                why: "it has been closed",
            });
        }
    }
}

/// Waits for the door of a slot.
pub async fn door<'a>(
    inner: &Inner,
    slot: &'a Slot,
    deadline: Deadline,
) -> Result<tokio::sync::MutexGuard<'a, ()>, Error> {
    let left = deadline.left(&inner.io).unwrap_or_default();
    let door = inner.io.timeout(left, slot.door.lock()).await;
    door.map_err(|_| Error::TimedOut {
        what: "take the write lease of a file".to_owned(),
        within: deadline.span(),
        who: "others of this client wait for it, too".to_owned(),
    })
}

/// See [`Shared::set_attr`]; runs to its end even when the caller stops waiting.
pub async fn set_attr(
    shared: Arc<Shared>,
    caller: Caller,
    set: SetAttr,
) -> Result<Option<Attr>, Error> {
    if set.size.is_none() {
        // One command: it is done or not.
        return shared.set_attr(&caller, &set).await;
    }
    let ino = shared.ino;
    let done = async move { shared.set_attr(&caller, &set).await };
    to_its_end("set attributes", ino, done).await
}

/// Takes a writer away whose session has ended.
pub fn forget_lost(slot: &Slot) {
    if let Some(shared) = slot.current()
        && !shared.has_lease()
        && !shared.has_ended()
    {
        shared.lose();
        shared.inner.files.leave(slot, &shared);
    }
}

/// Ends a turn. The caller holds the door.
pub fn end<'a>(slot: &'a Slot, shared: &'a Arc<Shared>) -> Boxed<'a, Result<(), Error>> {
    Box::pin(async move {
        let result = shared.finish().await;
        if let Err(error) = &result {
            slot.fail(error, shared.has_lost());
        }
        shared.inner.files.leave(slot, shared);
        result
    })
}

/// One open more, of a file whose writer may have lost its session.
pub fn open(slot: &Slot) -> Arc<Opens> {
    forget_lost(slot);
    slot.open()
}

/// Gives back what others want to write, until the client is gone.
pub async fn give_back_called(inner: Weak<Inner>, link: Arc<crate::link::Link>) {
    while let Some(called) = link.called().await {
        let Some(inner) = inner.upgrade() else { return };
        match called {
            Called::Locks { ino, are_wanted } => {
                inner.locks.changed_elsewhere(ino);
                if are_wanted {
                    tokio::spawn(async move {
                        inner.link.unlocks(ino, true);
                        crate::locks::give_back(&inner, ino).await;
                        inner.link.unlocks(ino, false);
                    });
                }
            }
            Called::Flush => {
                tokio::spawn(async move {
                    crate::closing::flush(&inner).await;
                    inner.link.flushed();
                });
            }
            Called::Back(ino) => {
                tokio::spawn(async move {
                    give_back(&inner, ino).await;
                    inner.link.brought(ino);
                });
            }
        }
    }
}

/// Brings what was written to a file, and gives its lease back although it is open. When it is just being taken or given
/// back there is nothing to do: whoever wants it asks again.
async fn give_back(inner: &Arc<Inner>, ino: Ino) {
    if inner.link.is_lent(ino) {
        return crate::closing::return_loans(inner, ino).await;
    }
    let slot = inner.files.slot(ino);
    if let Some(shared) = slot.current() {
        // Who holds the door now has the lease or gives it back, and waits for no other client.
        let _door = slot.door.lock().await;
        let same = slot.current().filter(|now| Arc::ptr_eq(now, &shared));
        if let Some(shared) = same {
            // The failure is kept for those that have the file open.
            let _ = end(&slot, &shared).await;
            inner.files.note_recalled();
        }
    } else if let Ok(_door) = slot.door.try_lock() {
        inner.link.give_back_spare(ino).await;
    }
}
