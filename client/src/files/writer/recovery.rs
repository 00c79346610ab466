//! Allocates blocks, opens pipelines and rebuilds them after failures.
//!
//! **Invariant:** data counts as written only under a generation that is committed with exactly the members that hold
//! the data. (Allocation commits a block's first generation.) A member that missed a write stays excluded until the
//! NameNode has repaired its replica.

use crate::blocks::connection::{Failed, NodeError, has_failed};
use crate::blocks::pipeline::{Pipeline, PipelineParams};
use crate::blocks::replica::read_replica;
use crate::describe::Subject;
use crate::error::{Error, unexpected};
use crate::files::writer::attempt::{Attempt, Route};
use crate::files::writer::shared::Writer;
use crate::files::writer::space::is_out_of_space;
use crate::files::writer::state::{Block, Overwrite};
use crate::limits;
use crate::retry::Deadline;
use boomfs_wire::{Answer, Generation, LocatedBlock, NodeAddr, NodeId, Op, errno};
use bytes::Bytes;
use std::sync::atomic::Ordering;

enum Opened {
    Pipeline(Box<Pipeline>),
    /// The block was stored whole and needs no pipeline.
    Written,
    /// Retry at once.
    TryAgain,
    /// No DataNode is available; retry after a delay.
    Wait,
    /// No DataNode has space.
    Full,
}

impl Writer {
    pub(super) fn route(&self, block_start: u64, is_whole: bool) -> Route {
        if is_whole && !self.state().blocks.contains_key(&block_start) {
            Route::Bundle
        } else {
            Route::Pipeline
        }
    }

    /// Drops the members that failed, except those that are waited for because they lack space, descriptors or memory.
    /// Returns whether to retry with these.
    pub(super) async fn members_failed(
        &self,
        block_start: u64,
        members: &[NodeAddr],
        mut failed: Failed,
        attempt: &mut Attempt,
    ) -> Result<bool, Error> {
        let is_short = attempt.excuse_shortage(&self.pool, members, &mut failed);
        if is_short {
            attempt.await_resources(&self.pool).await;
            if failed.is_empty() {
                return Ok(true);
            }
        }
        tracing::info!(ino = %self.ino, block_start, ?failed, "pipeline members failed");
        attempt.note(&failed);
        self.pool.note_timeouts(&failed);
        if failed.iter().any(|(_, error)| is_out_of_space(error))
            && self
                .members_are_full(block_start, members, &failed, attempt)
                .await?
        {
            failed.retain(|(_, error)| !is_out_of_space(error));
            if failed.is_empty() {
                return Ok(true);
            }
        }
        self.state()
            .drop_members(block_start, |node| has_failed(&failed, node));
        Ok(is_short)
    }

    /// Opens a pipeline. `whole`: the complete contents, should the block be new. `None`: the block was stored with
    /// them and needs no pipeline.
    pub(super) async fn open_pipeline(
        &self,
        block_start: u64,
        whole: Option<&(Bytes, bool)>,
        attempt: &mut Attempt,
    ) -> Result<Option<Pipeline>, Error> {
        loop {
            let route = self.route(block_start, whole.is_some());
            attempt.admit(&self.pool, route).await;
            let block = self.state().blocks.get(&block_start).cloned();
            let opened = match block {
                None => self.open_new(block_start, whole, attempt).await?,
                Some(block) => self.reopen(block_start, block, attempt).await?,
            };
            match opened {
                Opened::Pipeline(pipeline) => return Ok(Some(*pipeline)),
                Opened::Written => return Ok(None),
                Opened::TryAgain => {}
                Opened::Full => self.cluster_is_full(block_start, attempt).await?,
                Opened::Wait => {
                    if !attempt.back_off(&self.pool).await {
                        return Err(self.retries_exhausted(block_start, attempt));
                    }
                }
            }
            if attempt.deadline.left(&self.io).is_none() {
                return Err(self.retries_exhausted(block_start, attempt));
            }
            self.await_create(attempt).await?;
        }
    }

    /// A prepared block can be stored before the file's `Create` is sent, but no command can run.
    async fn await_create(&self, attempt: &mut Attempt) -> Result<(), Error> {
        if self.meta.is_create_held(self.ino, false) {
            attempt.suspend();
            self.meta
                .wait_for_create(self.ino, false, attempt.deadline)
                .await?;
            attempt.admit(&self.pool, Route::Bundle).await;
        }
        Ok(())
    }

    pub(super) fn writing(&self, block_start: u64) -> String {
        format!("write of inode {}, block at offset {block_start}", self.ino)
    }

    fn retries_exhausted(&self, block_start: u64, attempt: &Attempt) -> Error {
        let what = self.writing(block_start);
        let reasons = attempt.reasons.join("; ");
        let within = attempt.deadline.span().as_secs_f64();
        let why = format!("no DataNode accepted the data within {within} s: {reasons}");
        Error::data(attempt.errno(), what, why)
    }

    pub(super) async fn block_command(
        &self,
        op: Op,
        deadline: Deadline,
    ) -> Result<LocatedBlock, Error> {
        let what = Subject::of(&op);
        match self.command(op, deadline).await? {
            Answer::Block(block) => Ok(block),
            other => Err(unexpected(what, &other)),
        }
    }

    /// Allocates a block, or returns the existing one.
    async fn new_block(
        &self,
        block_start: u64,
        send_now: bool,
        attempt: &mut Attempt,
    ) -> Result<LocatedBlock, Error> {
        if block_start == 0
            && attempt.reasons.is_empty()
            && let Some(first) = self
                .meta
                .first_block(self.ino, send_now, attempt.deadline)
                .await
            && self.pool.excluded_among(&first.nodes).is_empty()
        {
            return Ok(first);
        }
        self.await_create(attempt).await?;
        let op = Op::AddBlock {
            ino: self.ino,
            offset: block_start,
            exclude: attempt.exclude.clone(),
        };
        let block = self.block_command(op, attempt.deadline).await?;
        if block_start == 0 {
            self.has_block.store(true, Ordering::Relaxed);
        }
        Ok(block)
    }

    /// Allocates a block, then opens its first pipeline or stores it whole.
    async fn open_new(
        &self,
        block_start: u64,
        whole: Option<&(Bytes, bool)>,
        attempt: &mut Attempt,
    ) -> Result<Opened, Error> {
        let send_now = !self.is_closing_in_background() || whole.is_none_or(|(_, sync)| *sync);
        let mut at = match self.new_block(block_start, send_now, attempt).await {
            Ok(at) => at,
            // A quota charges uncommitted blocks in full, however sparse they are.
            Err(Error::Refused(failure))
                if failure.errno == errno::EDQUOT && self.has_uncommitted_block() =>
            {
                let submitted = self.submit_commit(false).await?;
                self.committed(submitted).await?;
                return Ok(Opened::TryAgain);
            }
            // No DataNode has failed in this attempt, so the excluded ones are worth trying.
            Err(Error::Refused(failure))
                if failure.errno == errno::ENOSPC
                    && attempt.errnos.is_empty()
                    && !attempt.exclude.is_empty() =>
            {
                attempt.exclude.clear();
                return Ok(Opened::TryAgain);
            }
            // Any DataNodes that failed were full too.
            Err(Error::Refused(failure))
                if failure.errno == errno::ENOSPC
                    && (attempt.exclude.is_empty()
                        || attempt.errnos.iter().all(|errno| *errno == errno::ENOSPC)) =>
            {
                attempt.exclude.clear();
                attempt.add_reason(failure.message);
                return Ok(Opened::Full);
            }
            // Too few DataNodes remain, but the failed ones may recover soon.
            Err(Error::Refused(failure))
                if !attempt.exclude.is_empty() || failure.errno == errno::EAGAIN =>
            {
                attempt.exclude.clear();
                attempt.add_reason(failure.message);
                return Ok(Opened::Wait);
            }
            Err(error) => return Err(error),
        };
        if at.length > 0 {
            let known = !at.nodes.is_empty();
            self.state().blocks.insert(block_start, Block::new(at));
            if known {
                return Ok(Opened::TryAgain);
            }
            attempt.add_reason("the block has no live replica".to_owned());
            return Ok(Opened::Wait);
        }
        let (opened, failed) = loop {
            let (opened, mut failed) = self
                .create_replicas(block_start, &at, whole, &mut attempt.deadline)
                .await;
            let is_short = attempt.excuse_shortage(&self.pool, &at.nodes, &mut failed);
            self.pool.note_timeouts(&failed);
            if !is_short {
                break (opened, failed);
            }
            // Members that already have the block accept it again, or answer that it exists.
            drop(opened);
            attempt.await_resources(&self.pool).await;
        };
        attempt.note(&failed);
        let Some((members, opened)) = opened else {
            if failed.iter().all(|(_, error)| error.is_expiry()) {
                // The retry obtains a new block access token.
                return Ok(Opened::Wait);
            }
            at.nodes.retain(|node| has_replica(&failed, node));
            if !at.nodes.is_empty() {
                // Replicas exist already: an earlier writer died before its commit, or an acknowledgment was lost.
                self.state().blocks.insert(block_start, Block::new(at));
                return Ok(Opened::TryAgain);
            }
            attempt.exclude.extend(failed.iter().map(|(node, _)| *node));
            return Ok(Opened::Wait);
        };
        at.nodes
            .retain(|node| members.contains(&node.node) || has_replica(&failed, node));
        self.state().blocks.insert(block_start, Block::new(at));
        // If members failed, the others need a new generation.
        Ok(if failed.is_empty() {
            opened
        } else {
            Opened::TryAgain
        })
    }

    /// Creates a new block's replicas. Returns the members and the outcome if any succeeded, and the failures.
    async fn create_replicas(
        &self,
        block_start: u64,
        at: &LocatedBlock,
        whole: Option<&(Bytes, bool)>,
        deadline: &mut Deadline,
    ) -> (Option<(Vec<NodeId>, Opened)>, Failed) {
        if let Some((bytes, sync)) = whole {
            let bundles = &self.blocks.bundles;
            let stored = bundles.store(&self.pool, at, self.block_size, bytes, *sync, deadline);
            let failed = stored.await;
            let all = at.nodes.iter().map(|node| node.node);
            let members: Vec<NodeId> = all
                .filter(|node| failed.iter().all(|(out, _)| out != node))
                .collect();
            let stored = (!members.is_empty()).then_some((members, Opened::Written));
            return (stored, failed);
        }
        let opening = self.opening(at, None);
        let (pipeline, failed) =
            Pipeline::open(&self.pool, &opening, block_start, &at.nodes, *deadline).await;
        let opened = pipeline.map(|pipeline| {
            let members = pipeline.members.iter().map(|node| node.node).collect();
            (members, Opened::Pipeline(Box::new(pipeline)))
        });
        (opened, failed)
    }

    /// Opens a pipeline on an existing block under a new generation.
    async fn reopen(
        &self,
        block_start: u64,
        block: Block,
        attempt: &mut Attempt,
    ) -> Result<Opened, Error> {
        let Block { at, committed, .. } = block;
        let mut targets = at.nodes.clone();
        if !targets.is_empty() && self.state().is_overwritten(block_start) {
            // A failure names only the first broken member. Those behind it may have restarted too.
            let silent = self.pool.excluded_among(&targets);
            targets.retain(|node| !silent.contains(&node.node));
            let intact = self.intact_members(block_start, &at, &targets, attempt);
            targets = intact.await.unwrap_or_default();
            self.state()
                .drop_members(block_start, |node| !targets.contains(node));
        }
        if targets.is_empty() {
            if at.length == 0 {
                // Nothing was acknowledged, so the block may go elsewhere.
                attempt
                    .exclude
                    .extend(committed.iter().map(|node| node.node));
                self.state().blocks.remove(&block_start);
                return Ok(Opened::Wait);
            }
            if committed.is_empty() {
                // The block had no live replica, but one may be back.
                return self.open_new(block_start, None, attempt).await;
            }
            targets = self
                .intact_members(block_start, &at, &committed, attempt)
                .await?;
            if targets.is_empty() {
                return Ok(Opened::Wait);
            }
            // If some of these fail, the write continues with the others.
            if let Some(block) = self.state().blocks.get_mut(&block_start) {
                block.at.nodes.clone_from(&targets);
            }
        }
        let silent = self.pool.excluded_among(&targets);
        targets.retain(|node| !silent.contains(&node.node));
        let deadline = attempt.deadline;
        let reserved = match self.reserve_generation(at.block, &targets, deadline).await {
            Err(Error::Refused(failure)) if failure.errno == errno::EROFS => {
                let is_copied = Box::pin(self.unshare(block_start, &at, attempt)).await?;
                return Ok(match is_copied {
                    true => Opened::TryAgain,
                    false => Opened::Wait,
                });
            }
            reserved => reserved?,
        };
        let existing = Some((at.generation, at.length));
        let opening = PipelineParams {
            generation: reserved.generation,
            grant: reserved.grant.clone(),
            ..self.opening(&at, existing)
        };
        let (mut pipeline, failed) =
            Pipeline::open(&self.pool, &opening, block_start, &targets, deadline).await;
        if pipeline.is_none() {
            self.pool.readmit(&silent);
        }
        if !failed.is_empty() {
            // A member whose reply was lost may have adopted this generation. Another generation makes it stale.
            let some_work = pipeline.take().is_some();
            let stay = self
                .members_failed(block_start, &targets, failed, attempt)
                .await?;
            if some_work || stay {
                return Ok(Opened::TryAgain);
            }
        }
        let Some(pipeline) = pipeline else {
            self.state().drop_members(block_start, |_| true);
            return Ok(Opened::Wait);
        };
        self.commit_generation(block_start, reserved, &pipeline.members, attempt.deadline)
            .await?;
        Ok(Opened::Pipeline(Box::new(pipeline)))
    }

    /// Finds the members that are reachable and still hold all acknowledged data. Fails if every one of them lost data
    /// in a crash.
    async fn intact_members(
        &self,
        block_start: u64,
        at: &LocatedBlock,
        committed: &[NodeAddr],
        attempt: &mut Attempt,
    ) -> Result<Vec<NodeAddr>, Error> {
        let mut intact = Vec::new();
        let mut failed = Failed::new();
        let mut lost = Vec::new();
        let overwrites = self.state().verifiable_overwrites(block_start);
        for node in committed {
            match self.inspect_replica(node, at, &overwrites).await {
                Ok((false, length)) if length >= at.length => lost.push(format!(
                    "DataNode {} lost an overwrite that it had acknowledged",
                    node.node
                )),
                Ok((_, length)) if length >= at.length => intact.push(node.clone()),
                Ok((_, length)) => lost.push(format!(
                    "DataNode {} lost bytes that it had acknowledged: its replica has {length} of {} bytes",
                    node.node, at.length
                )),
                Err(error) => failed.push((node.node, error)),
            }
        }
        if attempt.excuse_shortage(&self.pool, committed, &mut failed) {
            attempt.await_resources(&self.pool).await;
            intact.clear();
        }
        attempt.note(&failed);
        if failed.iter().any(|(_, error)| error.is_expiry()) {
            self.renew_token(block_start).await?;
        }
        let reasons = lost.join("; ");
        if lost.len() == committed.len() {
            self.state().is_damaged = true;
            let why = format!("no complete replica remains: {reasons}");
            return Err(Error::data(errno::EIO, self.writing(block_start), why));
        }
        if !lost.is_empty() {
            attempt.add_reason(reasons);
        }
        Ok(intact)
    }

    /// Whether a replica has the overwrites, and its length.
    async fn inspect_replica(
        &self,
        node: &NodeAddr,
        at: &LocatedBlock,
        overwrites: &[Overwrite],
    ) -> Result<(bool, u64), NodeError> {
        let read = |range| read_replica(&self.pool, node, at, range, limits::READ_DEADLINE);
        let (_, length) = read(0..1).await?;
        for (range, crc) in overwrites {
            if range.end > length || crc32c::crc32c(&read(range.clone()).await?.0) != *crc {
                return Ok((false, length));
            }
        }
        Ok((true, length))
    }

    pub(super) fn opening(
        &self,
        at: &LocatedBlock,
        existing: Option<(Generation, u64)>,
    ) -> PipelineParams {
        PipelineParams {
            block: at.block,
            generation: at.generation,
            existing,
            block_size: self.block_size,
            grant: at.grant.clone(),
        }
    }
}

/// Whether the member failed only because it already has a replica.
fn has_replica(failed: &Failed, node: &NodeAddr) -> bool {
    let mut all = failed.iter();
    all.any(|(out, error)| *out == node.node && is_duplicate(error))
}

fn is_duplicate(error: &NodeError) -> bool {
    matches!(error, NodeError::Failed(failure) if matches!(failure.errno, errno::EEXIST | errno::ESTALE))
}
