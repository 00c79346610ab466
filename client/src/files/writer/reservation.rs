//! Makes sure that a write fits before it is acknowledged.
//!
//! Space under a quota is reserved (`namenode/rules/ops/quotas/reserve_space.olg`). While the cluster is almost full, a
//! write that adds data is stored before it returns, and taken back if the DataNodes refuse it.

use crate::blocks::verify::Fate;
use crate::error::{Error, unexpected};
use crate::files::writer::flush::Flush;
use crate::files::writer::restart::is_lack_of_space;
use crate::files::writer::shared::Writer;
use crate::files::writer::state::WriterState;
use crate::journal::record::Position;
use crate::limits;
use boomfs_wire::{Answer, Op, errno};
use std::sync::Arc;

impl WriterState {
    /// An upper bound of what a write adds to the file's usage.
    fn growth(&self, offset: u64, length: u64) -> u64 {
        match self.is_sparse || self.has_unwritten_range || offset > self.size {
            // The pages at both ends may have been holes.
            true => {
                (offset + length).next_multiple_of(limits::PAGE)
                    - offset / limits::PAGE * limits::PAGE
            }
            false => (offset + length).saturating_sub(self.size),
        }
    }

    /// Uses up credit, if there is enough.
    fn charge(&mut self, bytes: u64) -> bool {
        let reservation = &mut self.reservation;
        let Some(left) = reservation.credit.checked_sub(bytes) else {
            return reservation.has_quota == Some(false);
        };
        (reservation.credit, reservation.uncommitted) = (left, reservation.uncommitted + bytes);
        true
    }
}

impl Writer {
    /// Fails if a write would not fit. Returns true if only [`Writer::store_or_withdraw`] can tell.
    pub(super) async fn reserve(
        self: &Arc<Writer>,
        offset: u64,
        length: u64,
    ) -> Result<bool, Error> {
        let growth = self.state().growth(offset, length);
        let is_scarce = growth > 0 && self.meta.has_ample_space(growth).await == Some(false);
        let is_full = self.state().stalled.as_ref().is_some_and(is_lack_of_space);
        if is_full || is_scarce && self.has_journaled_writes() {
            match self.flush_detached(Flush::Before).await {
                Err(error) if is_full || is_lack_of_space(&error) => return Err(error),
                _ => {}
            }
        }
        while !self.state().charge(growth) {
            Box::pin(self.extend_reservation(growth)).await?;
        }
        Ok(is_scarce)
    }

    /// Stores the write at this position of the journal. After any other error than a lack of space, it stays there.
    pub(super) async fn store_or_withdraw(
        self: &Arc<Writer>,
        write: Position,
    ) -> Result<(), Error> {
        let flushed = self.flush_detached(Flush::Before).await;
        let Some(error) = flushed.err().filter(is_lack_of_space) else {
            return Ok(());
        };
        let _sender = self.sender.lock().await;
        // The journal gives up its copy of the committed writes too.
        let journal = &self.meta.journal;
        if let Some(kept) = journal.read(|saved| saved.unsynced.get(&self.ino).cloned())
            && !matches!(self.blocks.fate_of(&kept).await, Ok(Fate::Durable))
        {
            return Ok(());
        }
        let mut state = self.state();
        // Write-back may have found space meanwhile.
        let Some(attr) = state.attr.clone().filter(|_| state.must_restart) else {
            return Ok(());
        };
        if !journal.withdraw(self.ino, write) {
            return Ok(());
        }
        state.restart(&attr, &[], None);
        state.stalled = None;
        self.buffer_space.notify_waiters();
        Err(error)
    }

    async fn extend_reservation(self: &Arc<Writer>, growth: u64) -> Result<(), Error> {
        let _reserving = self.reserving.lock().await;
        let (has_quota, is_first, uncommitted) = {
            let reservation = &mut self.state().reservation;
            if reservation.credit >= growth {
                return Ok(());
            }
            let is_first = !std::mem::replace(&mut reservation.has_asked, true);
            (reservation.has_quota, is_first, reservation.uncommitted)
        };
        let credit = match has_quota {
            Some(false) => return Ok(()),
            None => match self.meta.byte_quota(self.ino, is_first).await? {
                None => growth.max(limits::UNRESERVED_BYTES),
                Some(limit) => {
                    self.state().reservation.has_quota = Some(limit > 0);
                    return Ok(());
                }
            },
            Some(true) => match self.request_space(uncommitted + growth).await {
                Ok(reserved) => reserved.saturating_sub(uncommitted),
                // Earlier writes may have added less than their bounds.
                Err(error) if error.errno() == errno::EDQUOT && uncommitted > 0 => {
                    self.flush_detached(Flush::Before).await?;
                    self.state().reservation.uncommitted = 0;
                    return Ok(());
                }
                Err(error) if error.errno() == errno::EOPNOTSUPP => {
                    self.state().reservation.has_quota = Some(false);
                    return Ok(());
                }
                Err(error) => return Err(error),
            },
        };
        self.state().reservation.credit = credit;
        Ok(())
    }

    async fn request_space(&self, needed: u64) -> Result<u64, Error> {
        let (ino, deadline) = (self.ino, self.deadline());
        loop {
            if !self.has_lease() {
                self.restart(&mut *self.sender.lock().await).await?;
            }
            match self
                .command(Op::ReserveSpace { ino, needed }, deadline)
                .await
            {
                Ok(Answer::Reserved(bytes)) => return Ok(bytes),
                Ok(other) => return Err(unexpected("reserve space", &other)),
                Err(Error::SessionLost { .. }) if deadline.left(&self.io).is_some() => {}
                Err(error) => return Err(error),
            }
        }
    }
}
