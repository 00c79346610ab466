//! Acquiring and releasing write leases, and receiving recalls.

use crate::error::Error;
use crate::metadata::cache::Cache;
use crate::metadata::dispatch::Metadata;
use crate::metadata::revoked::Claim;
use crate::retry::Deadline;
use crate::session::hooks::Command;
use crate::session::submit::{Session, stopped};
use boomfs_io::Io;
use boomfs_wire::{Attr, Caller, Ino, Op};
use std::sync::Arc;
use std::time::Duration;

/// A callback from the NameNode.
pub(crate) enum Recall {
    /// Another client needs this write lease or delegation. [`Metadata::finish_recall`] must follow.
    Inode(Ino),
    /// Another client wants to lock the file, or has changed its locks.
    Locks { ino: Ino, are_wanted: bool },
    /// A query or a read request waits for delegated operations. [`Metadata::flushed`] must follow.
    Flush,
    /// A snapshot waits for mapped pages. [`Metadata::written_back`] must follow.
    MappedPages,
    /// The session was reclaimed. Replicas may have been copied or fenced while it had no leases.
    AllLeases,
    /// Acknowledged operations wait for [`Metadata::replay`].
    Replay,
}

impl Metadata {
    /// Acquires a write lease or takes a spare one. Returns the file's attributes and the session's epoch.
    /// With `stream`, the lease is granted only while the file's stream has that epoch.
    pub(crate) async fn take_lease(
        &self,
        ino: Ino,
        stream: Option<u64>,
        deadline: Deadline,
    ) -> Result<(Attr, u64), Error> {
        if stream.is_some() {
            // A spare lease may belong to another epoch.
            self.state().hooks.leases.take_spare(ino);
        }
        loop {
            let (epoch, yield_ns) = {
                let mut state = self.state();
                if let Some(attr) = state.hooks.leases.take(ino) {
                    return Ok((attr, state.epoch));
                }
                let yield_ns = state.hooks.leases.yield_for_ns(ino, self.io.mono_ns());
                (state.epoch, yield_ns)
            };
            if yield_ns > 0 {
                self.io.sleep(Duration::from_nanos(yield_ns)).await;
                continue;
            }
            let op = match stream {
                Some(epoch) => Op::AcquireStreamLease { ino, epoch },
                None => Op::AcquireLease { ino },
            };
            // Permissions were checked at open, and later mode changes do not apply.
            let caller = Caller::CHECKED;
            match self
                .command_within(&caller, op, Some(epoch), deadline)
                .await
            {
                // The next iteration takes the lease, unless it was recalled meanwhile.
                Ok(_) => {}
                // Retries in the next session.
                Err(Error::SessionLost { .. }) if deadline.left(&self.io).is_some() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Like [`Metadata::take_lease`], after all earlier commands on the file, so that the attributes show their effects.
    pub(crate) async fn retake_lease(
        &self,
        ino: Ino,
        deadline: Deadline,
    ) -> Result<(Attr, u64), Error> {
        self.state().hooks.leases.take_spare(ino);
        self.take_lease(ino, None, deadline).await
    }

    /// Releases a lease that an earlier process has left.
    pub(crate) fn release_inherited_lease(&self, ino: Ino) {
        let command = Command::new(&Caller::CHECKED, Op::ReleaseLease { ino }, None);
        self.state().submit_unawaited(command, self.io.mono_ns());
        self.session.work.notify_one();
    }

    /// Releases a lease. If the outcome is unknown, the next recall releases it again. With `lazily`, the command only
    /// joins the next batch, and this call does not wait for it.
    pub(crate) async fn release_lease(
        &self,
        caller: &Caller,
        ino: Ino,
        epoch: u64,
        lazily: bool,
        deadline: Deadline,
    ) {
        let (op, session) = (Op::ReleaseLease { ino }, Arc::clone(&self.session));
        let submitted = session
            .submit_batched(caller, op, Some(epoch), lazily, deadline)
            .await;
        let released = boomfs_io::boxed(async move {
            let answer = match submitted {
                Ok(pending) => session.answer(pending).await,
                Err(error) => Err(error),
            };
            if let Err(error) = answer {
                tracing::debug!(%ino, "cannot release the write lease: {error}");
                let mut state = session.state();
                if state.holds(Claim::Lease(ino), epoch) {
                    state.hooks.leases.mark_in_doubt(ino);
                }
            }
        });
        match lazily {
            true => drop(boomfs_io::spawn(released)),
            false => released.await,
        }
    }

    /// Acknowledges [`Recall::Flush`].
    pub(crate) fn flushed(&self) {
        self.state().hooks.flushes.finish();
        self.session.work.notify_one();
        self.state().hooks.recalled.notify_one();
    }

    /// Acknowledges [`Recall::MappedPages`].
    pub(crate) fn written_back(&self) {
        self.state().hooks.write_backs.finish();
        self.session.work.notify_one();
        self.state().hooks.recalled.notify_one();
    }

    /// Releases a lease that no writer holds, if there is one.
    pub(crate) async fn release_spare_lease(&self, ino: Ino) {
        let epoch = {
            let mut state = self.state();
            if !state.hooks.leases.take_spare(ino) {
                return;
            }
            state.epoch
        };
        self.release_lease(&Caller::CHECKED, ino, epoch, false, self.deadline())
            .await;
    }

    /// Marks the start or end of a lock recall. Renewals report recalls in progress.
    pub(crate) fn set_returning_locks(&self, ino: Ino, in_progress: bool) {
        self.state()
            .hooks
            .leases
            .set_returning_locks(ino, in_progress);
    }

    /// Acknowledges [`Recall::Inode`].
    pub(crate) fn finish_recall(&self, ino: Ino) {
        let now_ns = self.io.mono_ns();
        self.state().hooks.leases.finish_recall(ino, now_ns);
    }
}

/// Waits for the next recall; `None` once the session is stopped. It does not borrow [`Metadata`], so a waiting task
/// does not keep the client alive.
pub(crate) async fn next_recall(session: &Session<Cache>, io: &Io) -> Option<Recall> {
    let mut stop = session.stop.subscribe();
    loop {
        let recalled = {
            let mut state = session.state();
            if let Some((ino, are_wanted)) = state.hooks.lock_notices.pop_first() {
                return Some(Recall::Locks { ino, are_wanted });
            }
            if std::mem::take(&mut state.hooks.needs_replay) {
                return Some(Recall::Replay);
            }
            if std::mem::take(&mut state.hooks.was_reclaimed) {
                return Some(Recall::AllLeases);
            }
            if state.hooks.write_backs.start() {
                return Some(Recall::MappedPages);
            }
            if state.hooks.flushes.start() {
                state.send_now();
                session.work.notify_one();
                return Some(Recall::Flush);
            }
            if let Some(ino) = state.hooks.leases.start_recall(io.mono_ns()) {
                // The release may be waiting for a batch.
                state.send_now();
                session.work.notify_one();
                return Some(Recall::Inode(ino));
            }
            Arc::clone(&state.hooks.recalled)
        };
        tokio::select! {
            biased;
            () = stopped(&mut stop) => return None,
            () = recalled.notified() => {}
        }
    }
}
