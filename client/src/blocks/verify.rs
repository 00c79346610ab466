//! Finds out whether the DataNodes still have writes that were committed before they were on disk.

use crate::blocks::connection::NodeError;
use crate::blocks::datanodes::Blocks;
use crate::blocks::fetch::Fetch;
use crate::blocks::layout::Layout;
use crate::blocks::sync::sync_blocks;
use crate::error::{Error, unexpected};
use crate::journal::contents::LeasedFile;
use crate::limits;
use crate::retry::Deadline;
use boomfs_wire::{Answer, Caller, LocatedBlock, ReadOp, errno};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// They are on a disk, or no longer a part of the file.
    Durable,
    /// A DataNode that may have them does not answer.
    Unknown,
    Lost,
}

impl Blocks {
    pub(crate) async fn fate_of(&self, file: &LeasedFile) -> Result<Fate, Error> {
        let (ino, written) = (file.attr.ino, file.span());
        let layout = Layout::new(ino);
        let found = match layout.locations(&self.meta, written.clone()).await {
            Err(error) if error.errno() == errno::ENOENT => return Ok(Fate::Durable),
            found => found?,
        };
        // Only the first reply of a resumed session shows whether its journal is complete.
        let may_be_cut_off = self.meta.journal.read(|saved| {
            let kept = saved.unsynced.get(&ino);
            kept.is_some_and(|kept| kept.may_be_cut_off && found.size < kept.attr.size)
        });
        if may_be_cut_off || self.has_recorded_loss(file).await? {
            return Ok(Fate::Lost);
        }
        let overlaps =
            |start: u64, length: u64| start < written.end && written.start < start + length;
        let blocks = || {
            found
                .blocks
                .values()
                .filter(|at| at.length > 0 && overlaps(at.offset, at.length))
        };
        let status = sync_blocks(&self.pool, blocks(), self.meta.deadline()).await;
        let has_answered =
            |error: &NodeError| matches!(error, NodeError::Failed(_)) && !error.is_shortage();
        for at in blocks() {
            match status.get(&at.block) {
                Some(status) if status.on_disk > 0 => {}
                Some(status) if status.failed.iter().all(|(_, error)| has_answered(error)) => {
                    if !self.have_all_reported().await? {
                        return Ok(Fate::Unknown);
                    }
                    // A block that has been coded has no replicas.
                    if at.nodes.is_empty() || !self.is_readable(&layout, at).await {
                        return Ok(Fate::Lost);
                    }
                }
                _ => return Ok(Fate::Unknown),
            }
        }
        Ok(Fate::Durable)
    }

    /// Whether the NameNode has given up data of the file since the writes were committed.
    pub(crate) async fn has_recorded_loss(&self, file: &LeasedFile) -> Result<bool, Error> {
        let (ino, deadline) = (file.attr.ino, self.meta.deadline());
        let op = ReadOp::LastLoss { ino };
        // Queued operations may be waiting for the caller.
        match self.meta.session.ask(&Caller::CHECKED, &op, deadline).await {
            Ok(Answer::Time(at_ns)) => Ok(at_ns > file.committed_ns),
            Ok(other) => Err(unexpected("read the losses", &other)),
            Err(error) if error.errno() == errno::EOPNOTSUPP => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn have_all_reported(&self) -> Result<bool, Error> {
        match self.meta.read(&Caller::CHECKED, ReadOp::Status).await? {
            Answer::Status(status) => {
                Ok(!status.starting && status.nodes.iter().all(|node| node.live))
            }
            other => Err(unexpected("status", &other)),
        }
    }

    async fn is_readable(&self, layout: &Layout, at: &LocatedBlock) -> bool {
        let fetch = Fetch {
            chunks: None,
            meta: &self.meta,
            pool: &self.pool,
            layout,
            writer: None,
            seed: at.block.0,
            deadline: Deadline::after(&self.meta.io, limits::READ_DEADLINE),
        };
        let end = at.offset + at.length;
        fetch.range(end - 1..end).await.is_ok()
    }
}
