//! Finds the locks under which a call changes files, and refuses the call if one of them is lost (S45).
//!
//! A lock may protect any file. It covers the process that took it or opened its descriptor, and their descendants, as
//! with flock(1).

use crate::calls::counters::Call;
use crate::calls::requests::Ticket;
use crate::state::{State, failed};
use boomfs_client::{Ino, KernelCall, LockHolders};
use fuser::Errno;

/// Beyond this many locked files, a write is recorded as made under any lock, and a thread's result is remembered.
const FEW_LOCKS: usize = 16;

impl State {
    /// The files whose locks cover the request's caller.
    ///
    /// # Errors
    /// EIO if another client may have taken one of them.
    pub(crate) async fn locks_of(&self, ticket: &Ticket) -> Result<Vec<Ino>, Errno> {
        let version = self.lock_cover.version();
        if let Some(known) = self.lock_cover.recent(ticket.thread, version) {
            return Ok(known);
        }
        let all = self.client.lock_holders();
        let is_costly = all.len() > FEW_LOCKS;
        let mut held = self.covering(ticket, all).await;
        // A write is checked again when it is stored, so it need not wait for the NameNode.
        let is_buffered = ticket.call == Call::Write
            && ticket.inodes[0].is_some_and(|ino| self.client.writer(ino).is_some());
        if !is_buffered && held.iter().any(|one| !one.is_confirmed) {
            for one in &held {
                let confirmed = self.client.confirm_session(one.ino).await;
                confirmed.map_err(|error| failed("check a lock", &error))?;
            }
            held = self.covering(ticket, self.client.lock_holders()).await;
        }
        if let Some(lost) = held.iter().find(|one| one.is_lost) {
            let (thread, ino) = (ticket.thread, lost.ino);
            tracing::warn!(
                "refusing a change by process {thread}, which has lost its lock on inode {ino}"
            );
            return Err(Errno::EIO);
        }
        let locks = match held.len() > FEW_LOCKS {
            true => vec![KernelCall::ANY_LOCK],
            false => held.iter().map(|one| one.ino).collect(),
        };
        if is_costly && held.iter().all(|one| one.is_confirmed) {
            (self.lock_cover).remember(ticket.thread, version, locks.clone());
        }
        Ok(locks)
    }

    async fn covering(&self, ticket: &Ticket, mut all: Vec<LockHolders>) -> Vec<LockHolders> {
        if all.iter().all(|one| one.pids.contains(&ticket.thread)) {
            return all;
        }
        let lineage = self.lock_cover.lineage(ticket.thread).await;
        all.retain(|one| {
            let files = one
                .handles
                .iter()
                .filter_map(|handle| self.files.get(*handle));
            let openers = files.map(|file| file.opener);
            let mut holders = one.pids.iter().copied().chain(openers);
            holders.any(|holder| lineage.contains(&holder))
        });
        all
    }
}
