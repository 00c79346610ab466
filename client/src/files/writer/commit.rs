//! Commits lengths and modification times to the NameNode.

use crate::blocks::connection::NodeError;
use crate::error::{Error, expect_attr};
use crate::files::writer::shared::Writer;
use crate::files::writer::state::CommitArgs;
use crate::journal::record::Change;
use crate::limits;
use crate::retry::Deadline;
use crate::session::hooks::Command;
use crate::session::submit::Pending;
use boomfs_io::Boxed;
use boomfs_wire::{Answer, BlockId, FromDataNode, Op, SetTime, ToDataNode, errno};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl Writer {
    /// Runs a command in the session that holds the lease.
    pub(super) async fn command(&self, op: Op, deadline: Deadline) -> Result<Answer, Error> {
        let session = &self.meta.session;
        let pending = session.submit(&self.caller, op, Some(self.epoch()), deadline);
        self.answer(pending.await?).await
    }

    /// Awaits a reply. ESTALE, from an expired session or a deleted file, becomes EIO.
    async fn answer(&self, pending: Pending) -> Result<Answer, Error> {
        match self.meta.session.answer(pending).await {
            Err(Error::Refused(failure)) if failure.errno == errno::ESTALE => {
                let what = format!("write of inode {}", self.ino);
                let why = format!(
                    "the file was deleted or the session expired: {}; open the file again",
                    failure.message
                );
                Err(Error::data(errno::EIO, what, why))
            }
            answer => answer,
        }
    }

    /// Queues a commit if anything changed. With `release`, the commit also releases the lease.
    pub(super) fn submit_commit(
        &self,
        release: bool,
    ) -> Boxed<'_, Result<Option<(CommitArgs, Pending)>, Error>> {
        Box::pin(async move {
            let _committing = self.committing.lock().await;
            let (commit, sent_close, stores) = {
                let mut state = self.state();
                // The lengths are unreliable, so the writer must send its data again first.
                if let Some(error) = state.stalled.clone().filter(|_| state.must_restart) {
                    return Err(error);
                }
                state.note_if_drained();
                let stores = state.acked_through.filter(|_| state.failed.is_none());
                let commit = state.to_commit();
                if commit.is_none() && !state.has_unsent() {
                    (state.journaled_since_ns, state.stalled) = (None, None);
                }
                (commit, state.sent_close, stores)
            };
            let Some(mut commit) = commit else {
                // A truncation has discarded the writes.
                if let Some(last) = stores.filter(|_| self.has_journaled_writes()) {
                    self.meta.journal.record(Change::Stored(self.ino, last));
                }
                self.end_close(sent_close);
                return Ok(None);
            };
            let holes = self.count_holes(&mut commit).await;
            let (ino, size, blocks) = (self.ino, commit.size, commit.blocks.clone());
            let mtime = commit.mtime_ns.map(SetTime::At);
            let op = match holes.is_empty() {
                true => Op::Commit {
                    ino,
                    size,
                    blocks,
                    mtime,
                    release,
                },
                false => Op::CommitSparse {
                    ino,
                    size,
                    blocks,
                    mtime,
                    release,
                    holes,
                },
            };
            let may_delay = self.in_background.load(Ordering::Relaxed);
            let (session, deadline) = (&self.meta.session, self.deadline());
            let mut command = Command::new(&self.caller, op, Some(self.epoch()));
            command.mark.stores = stores;
            let pending = session.submit_checked(command, may_delay, deadline, |_| Ok(()));
            let pending = pending.await.inspect_err(|error| self.stall(error))?;
            self.end_close(sent_close);
            Ok(Some((commit, pending)))
        })
    }

    /// Waits for a commit.
    pub(super) async fn committed(
        &self,
        submitted: Option<(CommitArgs, Pending)>,
    ) -> Result<(), Error> {
        let Some((commit, pending)) = submitted else {
            return Ok(());
        };
        let answer = self.answer(pending).await;
        let attr = answer.and_then(|answer| expect_attr("commit", answer));
        let attr = attr.inspect_err(|error| self.fail(error))?;
        self.blocks.commits.lock().record(&attr, self.io.mono_ns());
        let mut state = self.state();
        state.committed(&commit, attr.contents);
        state.attr = Some(attr);
        Ok(())
    }

    /// Whether a block has data although the NameNode still knows it as empty.
    pub(super) fn has_uncommitted_block(&self) -> bool {
        let state = self.state();
        let mut blocks = state.blocks.values();
        blocks.any(|block| block.committed_length == 0 && block.at.length > 0)
    }

    /// Adds the blocks whose holes may have changed to a commit, and returns the holes of all its blocks, so that they
    /// are not charged as data. The caller must hold the sender lock.
    async fn count_holes(&self, commit: &mut CommitArgs) -> Vec<(BlockId, u64)> {
        let mut named: BTreeSet<BlockId> = commit.blocks.iter().map(|(id, ..)| *id).collect();
        let changed: Vec<u64> = {
            let state = self.state();
            let changed = state.blocks.iter().filter(|(_, block)| block.needs_count);
            changed.map(|(start, _)| *start).collect()
        };
        for start in changed {
            let mut counted = self.query_holes(start).await;
            if counted.is_none() && self.renew_token(start).await.is_ok() {
                counted = self.query_holes(start).await;
            }
            // Accounting must not fail a write. Without an answer the whole block counts as data.
            let holes = counted.unwrap_or(0);
            let mut state = self.state();
            state.is_sparse |= holes > 0;
            if let Some(block) = state.blocks.get_mut(&start) {
                (block.holes, block.needs_count) = (holes, false);
                let at = &block.at;
                if named.insert(at.block) {
                    commit.blocks.push((at.block, at.generation, at.length));
                }
            }
        }
        let state = self.state();
        let holes = state
            .blocks
            .values()
            .map(|block| (block.at.block, block.holes));
        holes
            .filter(|(id, bytes)| *bytes > 0 && named.contains(id))
            .collect()
    }

    /// Asks the block's responsive DataNodes in turn.
    async fn query_holes(&self, start: u64) -> Option<u64> {
        let at = self.state().blocks.get(&start)?.at.clone();
        let request = ToDataNode::CountHoles {
            cluster: self.pool.cluster,
            block: at.block,
            generation: at.generation,
            length: at.length,
            grant: at.grant,
        };
        let pool = &self.pool;
        let _permit = pool.budgets.requests.take(1).await;
        let silent = pool.silent();
        for node in at.nodes.iter().filter(|node| !silent.contains(&node.node)) {
            match pool
                .call(&node.addr, &request, &[], limits::READ_DEADLINE)
                .await
            {
                Ok((conn, FromDataNode::Holes { bytes }, _)) => {
                    pool.put_back(conn);
                    return Some(bytes);
                }
                Err(NodeError::TimedOut(_)) => pool.exclude(node.node),
                _ => {}
            }
        }
        None
    }
}
