//! Waiting for free space when DataNodes are full.

use crate::blocks::connection::{Failed, NodeError};
use crate::error::Error;
use crate::files::writer::attempt::Attempt;
use crate::files::writer::shared::Writer;
use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{Caller, NodeAddr, errno};

pub(super) fn is_out_of_space(error: &NodeError) -> bool {
    matches!(error, NodeError::Failed(failure) if failure.errno == errno::ENOSPC)
}

impl Writer {
    /// Handles ENOSPC from pipeline members. Returns false if other DataNodes can replace them. Otherwise waits and
    /// returns true to retry with all members, since dropping one would only reduce redundancy.
    ///
    /// # Errors
    /// ENOSPC if the condition persists and no space is being reclaimed.
    pub(super) async fn members_are_full(
        &self,
        block_start: u64,
        members: &[NodeAddr],
        failed: &Failed,
        attempt: &mut Attempt,
    ) -> Result<bool, Error> {
        let is_full = |node: &NodeAddr| {
            let mut all = failed.iter();
            all.any(|(out, error)| *out == node.node && is_out_of_space(error))
        };
        let space = self.meta.statfs(&Caller::default()).await?;
        let block_everywhere = space
            .block_size
            .saturating_mul(u64::from(space.replication));
        if !members.iter().all(is_full) && space.free >= block_everywhere {
            return Ok(false);
        }
        self.cluster_is_full(block_start, attempt).await?;
        Ok(true)
    }

    /// Waits after a failed allocation. Fails with ENOSPC if the condition persists and no partition reclaims space.
    pub(super) async fn cluster_is_full(
        &self,
        block_start: u64,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        let here = self.meta.reclaim_space().await?;
        let elsewhere = (self.blocks.reclaim_elsewhere)().await;
        let now_ns = self.io.mono_ns();
        if here || elsewhere {
            attempt.full_since_ns = None;
        }
        let since_ns = *attempt.full_since_ns.get_or_insert(now_ns);
        let lasts = now_ns.saturating_sub(since_ns) >= nanos(limits::NO_SPACE_TIMEOUT);
        if lasts || !attempt.back_off(&self.pool).await {
            let why = format!("no space left: {}", attempt.reasons.join("; "));
            return Err(Error::data(errno::ENOSPC, self.writing(block_start), why));
        }
        Ok(())
    }
}
