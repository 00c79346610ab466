//! Finds the locks under which a call changes files, and refuses the call if one of them is lost (S45).
//!
//! A lock may protect any file. It covers the process that took it or opened its descriptor, and their descendants, as
//! with flock(1).

use crate::counters::Call;
use crate::requests::Ticket;
use crate::state::{State, failed};
use boomfs_client::{Ino, LockHolders};
use fuser::Errno;

impl State {
    /// The files whose locks cover the request's caller.
    ///
    /// # Errors
    /// EIO if another client may have taken one of them.
    pub(crate) async fn locks_of(&self, ticket: &Ticket) -> Result<Vec<Ino>, Errno> {
        let mut held = self.covering(ticket).await;
        // A write is checked again when it is stored, so it need not wait for the NameNode.
        let is_buffered = ticket.call == Call::Write
            && ticket.inodes[0].is_some_and(|ino| self.client.writer(ino).is_some());
        if !is_buffered && held.iter().any(|one| !one.is_confirmed) {
            for one in &held {
                let confirmed = self.client.confirm_session(one.ino).await;
                confirmed.map_err(|error| failed("check a lock", &error))?;
            }
            held = self.covering(ticket).await;
        }
        if let Some(lost) = held.iter().find(|one| one.is_lost) {
            let (thread, ino) = (ticket.thread, lost.ino);
            tracing::warn!(
                "refusing a change by process {thread}, which has lost its lock on inode {ino}"
            );
            return Err(Errno::EIO);
        }
        Ok(held.into_iter().map(|one| one.ino).collect())
    }

    async fn covering(&self, ticket: &Ticket) -> Vec<LockHolders> {
        let mut all = self.client.lock_holders();
        if all.iter().all(|one| one.pids.contains(&ticket.thread)) {
            return all;
        }
        let lineage = self.lineages.of(ticket.thread).await;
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
