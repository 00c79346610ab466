//! What a writer does when DataNodes have no room.

use super::Shared;
use super::attempt::Attempt;
use crate::pipeline::Failed;
use crate::pool::{Trouble, nanos};
use crate::{Error, describe, errno, limits};
use boomfs_wire::{Answer, Caller, NodeAddr, ReadOp, StatFs};

/// The DataNode is full.
pub(super) fn has_no_room(trouble: &Trouble) -> bool {
    matches!(trouble, Trouble::Failed(failure) if failure.errno == errno::ENOSPC)
}

impl Shared {
    /// After some of a block's members, or all, said that they are full. True: all of them keep the block, and it is tried
    /// again in a moment. False: others have room, so that those that are full can be left out and replaced.
    ///
    /// A full cluster cannot replace anybody: with each member left out the bytes that all have would be on one disk less.
    ///
    /// # Errors
    /// ENOSPC, when that lasts and nothing is on its way back.
    pub(super) async fn members_are_full(
        &self,
        block_start: u64,
        members: &[NodeAddr],
        failed: &Failed,
        attempt: &mut Attempt,
    ) -> Result<bool, Error> {
        let is_full = |node: &NodeAddr| {
            let mut all = failed.iter();
            all.any(|(out, trouble)| *out == node.node && has_no_room(trouble))
        };
        let space = self.space().await?;
        let block_everywhere = space
            .block_size
            .saturating_mul(u64::from(space.replication));
        if !members.iter().all(is_full) && space.free >= block_everywhere {
            return Ok(false);
        }
        self.wait_for_room(block_start, &space, attempt).await?;
        Ok(true)
    }

    /// Nobody has room for a block: waits a moment.
    ///
    /// # Errors
    /// ENOSPC, when that lasts and nothing is on its way back.
    pub(super) async fn nobody_has_room(
        &self,
        block_start: u64,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        let space = self.space().await?;
        self.wait_for_room(block_start, &space, attempt).await
    }

    async fn wait_for_room(
        &self,
        block_start: u64,
        space: &StatFs,
        attempt: &mut Attempt,
    ) -> Result<(), Error> {
        let io = &self.inner.io;
        let now_ns = io.mono_ns();
        if space.returning > 0 {
            attempt.full_since_ns = None;
        }
        let since_ns = *attempt.full_since_ns.get_or_insert(now_ns);
        let lasts = now_ns.saturating_sub(since_ns) >= nanos(limits::FULL_PATIENCE);
        if lasts || !attempt.back_off(&self.inner).await {
            return Err(Error::Data {
                errno: errno::ENOSPC,
                what: self.writing(block_start),
                why: format!("no space left: {}", attempt.reasons.join("; ")),
            });
        }
        Ok(())
    }

    async fn space(&self) -> Result<StatFs, Error> {
        let nobody = Caller::default();
        match self.inner.link.read(&nobody, ReadOp::StatFs).await? {
            Answer::StatFs(space) => Ok(space),
            other => Err(Error::Protocol {
                what: "statfs".to_owned(),
                who: "the NameNode".to_owned(),
                got: describe::kind_of(&other).to_owned(),
            }),
        }
    }
}
