//! Bringing bytes to their replicas: blocks, pipelines, recovery, commit.
//!
//! **Invariant:** nothing is taken for written under a generation that is not committed with exactly the members that have
//! it (a block's first generation is committed with its allocation). A member that missed anything is out
//! until the NameNode has it repaired.

use super::Shared;
use super::attempt::{Attempt, Route};
use super::cache::Cached;
use super::room::has_no_room;
use super::state::{Block, Packet, ToCommit};
use crate::bundles;
use crate::client::attr_of;
use crate::fetch::read_replica;
use crate::link::Pending;
use crate::pipeline::{Failed, How, Opening, Pipeline};
use crate::pool::Trouble;
use crate::retry::Deadline;
use crate::tails::Tail;
use crate::unsynced::{Said, Unsynced, bring_to_disk};
use crate::{Error, describe, errno, limits};
use boomfs_wire::{Answer, LocatedBlock, NodeAddr, NodeId, Op, SetTime};
use bytes::Bytes;
use std::sync::atomic::Ordering;

/// What only the one who sends may touch.
#[derive(Default)]
pub struct Core {
    /// Open pipelines, the one used last at the end.
    pub(super) pipelines: Vec<Cached>,
    /// Where the last packet ended: scattered bytes leave in one sweep after the other.
    cursor: u64,
}

impl Shared {
    /// Sends everything that waits. `sync`: have it on disk, too. `close`: close each pipeline with its last packet.
    pub(super) async fn drain(&self, core: &mut Core, how: How) -> Result<(), Error> {
        while self.send_next(core, how).await? {}
        Ok(())
    }

    /// Sends one packet as [`Shared::drain`] does. False if the buffer was empty.
    pub(super) async fn send_next(&self, core: &mut Core, how: How) -> Result<bool, Error> {
        let taken = {
            let mut state = self.state();
            state.take(core.cursor, false).map(|packet| {
                let of_block =
                    |(offset, _): &(u64, Bytes)| state.dirty.has_block(state.block_start(*offset));
                let last_of_block = !packet.first().is_some_and(of_block);
                (packet, last_of_block)
            })
        };
        let Some((packet, last)) = taken else {
            return Ok(false);
        };
        let how = How {
            sync: how.sync && last,
            close: how.close && last,
        };
        self.send(core, packet, how).await?;
        Ok(true)
    }

    /// Sends in the background as long as there are full packets, or too many bytes.
    pub(super) async fn send_full(&self) {
        loop {
            let mut core = self.core.lock().await;
            let share = self.buffer_limit();
            let taken = {
                let mut state = self.state();
                let pressed = state.room_wanted || state.dirty.cost() >= share / 2;
                let taken = state.take(core.cursor, !pressed);
                if taken.is_none() {
                    state.sender_runs = false;
                    state.room_wanted = false;
                    if state.failed.is_some() {
                        self.room.notify_waiters();
                    }
                }
                taken
            };
            let Some(packet) = taken else { return };
            // The failure is kept in the state; the next round finds nothing to send.
            let _ = self.send(&mut core, packet, How::default()).await;
        }
    }

    /// Brings one packet to its block, through as many pipelines as it takes. A failure is kept.
    async fn send(&self, core: &mut Core, mut packet: Packet, how: How) -> Result<(), Error> {
        let Some((last, bytes)) = packet.last() else {
            return Ok(());
        };
        let (block_start, end) = (self.state().block_start(*last), last + bytes.len() as u64);
        // A block that is written up to its end will hardly be written again.
        let fills = end == block_start + self.block_size;
        let how = How {
            close: how.close || fills,
            ..how
        };
        for (offset, _) in &mut packet {
            *offset -= block_start;
        }
        let sent = self.on_block(core, block_start, &packet, how).await;
        match &sent {
            Ok(()) => {
                core.cursor = end;
                self.inner.pool.note_progress();
                let mut state = self.state();
                state.acknowledged(how.sync);
                if self.inner.files.writing() > limits::OPEN_TAILS {
                    state.tail = Tail::default();
                }
            }
            Err(error) => {
                tracing::warn!(ino = %self.ino, "write failed: {error}");
                self.state().fail(error);
            }
        }
        self.room.notify_waiters();
        sent
    }

    /// Does something with a block that has bytes already, and writes nothing.
    pub(super) async fn without_bytes(
        &self,
        core: &mut Core,
        block_start: u64,
        how: How,
    ) -> Result<(), Error> {
        let length = |block: &Block| block.at.length;
        let end = self.state().blocks.get(&block_start).map_or(0, length);
        let nothing = [(end, Bytes::new())];
        self.on_block(core, block_start, &nothing, how).await
    }

    /// Does one packet on a block, with offsets in it, until all members of a pipeline have done it.
    async fn on_block(
        &self,
        core: &mut Core,
        block_start: u64,
        packet: &[(u64, Bytes)],
        how: How,
    ) -> Result<(), Error> {
        let (io, pool) = (&self.inner.io, &self.inner.pool);
        let cached = core.take_cached(|cached| cached.pipeline.block_start == block_start);
        let (mut open, slot) = match cached {
            Some(cached) => (Some(cached.pipeline), Some(cached.slot)),
            None if how.close => (None, None),
            None => (None, self.cache_slot(core).await),
        };
        let how = How {
            close: how.close || slot.is_none(),
            ..how
        };
        // A small file: its one block is made, written and closed with one message.
        let whole = match packet {
            [(0, bytes)] if how.close && !bytes.is_empty() => Some((bytes.clone(), how.sync)),
            _ => None,
        };
        let route = self.route(block_start, whole.is_some());
        let mut attempt = Attempt::start(&self.inner, route, self.deadline()).await;
        // A pipeline with an unresponsive member is abandoned; the other members get a new one.
        open.take_if(|pipeline| !pool.silent_of(&pipeline.members).is_empty());
        loop {
            if open.is_none() {
                open = self
                    .open_pipeline(block_start, whole.as_ref(), &mut attempt)
                    .await?;
            }
            let Some(mut pipeline) = open.take() else {
                return Ok(());
            };
            match pipeline.packet(io, packet, how, attempt.deadline).await {
                Ok(()) => {
                    match slot.filter(|_| !how.close) {
                        Some(slot) => core.pipelines.push(Cached {
                            used_ns: io.mono_ns(),
                            pipeline,
                            slot,
                        }),
                        None => pool.give_back(pipeline.into_conn()),
                    }
                    return Ok(());
                }
                Err(failed) => {
                    let members = std::mem::take(&mut pipeline.members);
                    drop(pipeline);
                    self.members_failed(block_start, &members, failed, &mut attempt)
                        .await?;
                }
            }
        }
    }

    fn route(&self, block_start: u64, is_whole: bool) -> Route {
        if is_whole && !self.state().blocks.contains_key(&block_start) {
            Route::Bundle
        } else {
            Route::Pipeline
        }
    }

    /// Drops the members that failed, except those that are waited for because they lack space, descriptors or memory.
    /// Returns whether to retry with these.
    async fn members_failed(
        &self,
        block_start: u64,
        members: &[NodeAddr],
        mut failed: Failed,
        attempt: &mut Attempt,
    ) -> Result<bool, Error> {
        let is_short = attempt.excuse_shortage(&self.inner, members, &mut failed);
        if is_short {
            attempt.await_resources(&self.inner).await;
            if failed.is_empty() {
                return Ok(true);
            }
        }
        tracing::info!(ino = %self.ino, block_start, ?failed, "members of a pipeline failed");
        attempt.note(&failed);
        self.inner.pool.note_silent(&failed);
        if failed.iter().any(|(_, trouble)| has_no_room(trouble))
            && self
                .members_are_full(block_start, members, &failed, attempt)
                .await?
        {
            failed.retain(|(_, trouble)| !has_no_room(trouble));
            if failed.is_empty() {
                return Ok(true);
            }
        }
        self.state().drop_members(block_start, |node| {
            failed.iter().any(|(out, _)| *out == node.node)
        });
        Ok(is_short)
    }

    /// Opens a pipeline. `whole`: the complete contents, should the block be new. `None`: the block was stored with them
    /// and needs no pipeline.
    async fn open_pipeline(
        &self,
        block_start: u64,
        whole: Option<&(Bytes, bool)>,
        attempt: &mut Attempt,
    ) -> Result<Option<Pipeline>, Error> {
        loop {
            let route = self.route(block_start, whole.is_some());
            attempt.admit(&self.inner, route).await;
            let block = self.state().blocks.get(&block_start).cloned();
            let opened = match block {
                None => self.open_new(block_start, whole, attempt).await?,
                Some(block) => self.reopen(block_start, block, attempt).await?,
            };
            match opened {
                Opened::Yes(pipeline) => return Ok(Some(*pipeline)),
                Opened::Written => return Ok(None),
                Opened::TryAgain => {}
                Opened::Full => self.nobody_has_room(block_start, attempt).await?,
                Opened::Wait => {
                    if !attempt.back_off(&self.inner).await {
                        return Err(self.gave_up(block_start, attempt));
                    }
                }
            }
            if attempt.deadline.left(&self.inner.io).is_none() {
                return Err(self.gave_up(block_start, attempt));
            }
        }
    }

    pub(super) fn writing(&self, block_start: u64) -> String {
        format!("write of inode {}, block at {block_start}", self.ino)
    }

    fn gave_up(&self, block_start: u64, attempt: &Attempt) -> Error {
        let what = self.writing(block_start);
        let reasons = attempt.reasons.join("; ");
        let within = attempt.deadline.span().as_secs_f64();
        let why = format!("no replica took the bytes within {within} s: {reasons}");
        Error::Data {
            errno: attempt.errno(),
            what,
            why,
        }
    }

    /// The answer to a command of a writer. ESTALE, of a session or of a file that is gone, is EIO to those that have
    /// the file open.
    async fn answer(&self, pending: Pending) -> Result<Answer, Error> {
        match self.inner.link.answer(pending).await {
            Err(Error::Refused(failure)) if failure.errno == errno::ESTALE => {
                let what = format!("write of inode {}", self.ino);
                let why = format!(
                    "its file or the session is gone: {}; open the file again",
                    failure.message
                );
                Err(Error::Data {
                    errno: errno::EIO,
                    what,
                    why,
                })
            }
            answer => answer,
        }
    }

    pub(super) async fn block_command(
        &self,
        op: Op,
        deadline: Deadline,
    ) -> Result<LocatedBlock, Error> {
        let what = describe::Subject::of(&op);
        let pending = self
            .inner
            .link
            .submit(&self.caller, op, Some(self.epoch), deadline)
            .await?;
        match self.answer(pending).await? {
            Answer::Block(block) => Ok(block),
            other => Err(Error::Protocol {
                what: what.to_string(),
                who: "the NameNode".to_owned(),
                got: describe::kind_of(&other).to_owned(),
            }),
        }
    }

    /// A new block, or the one that is there.
    async fn new_block(
        &self,
        block_start: u64,
        hurry: bool,
        attempt: &Attempt,
    ) -> Result<LocatedBlock, Error> {
        let link = &self.inner.link;
        if block_start == 0
            && attempt.reasons.is_empty()
            && let Some(first) = link.first_block(self.ino, hurry, attempt.deadline).await
            && self.inner.pool.silent_of(&first.nodes).is_empty()
        {
            return Ok(first);
        }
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

    /// Allocates a block and opens its first pipeline, or brings all its bytes at once.
    async fn open_new(
        &self,
        block_start: u64,
        whole: Option<&(Bytes, bool)>,
        attempt: &mut Attempt,
    ) -> Result<Opened, Error> {
        let hurry = whole.is_none_or(|(_, sync)| *sync);
        let mut at = match self.new_block(block_start, hurry, attempt).await {
            Ok(at) => at,
            // A quota charges uncommitted blocks in full, however sparse they are.
            Err(Error::Refused(failure))
                if failure.errno == errno::EDQUOT && self.has_uncommitted_block() =>
            {
                let submitted = self.submit_commit(false).await?;
                self.committed(submitted).await?;
                return Ok(Opened::TryAgain);
            }
            // Nobody has failed yet: those that did not answer a moment ago are better than none.
            Err(Error::Refused(failure))
                if failure.errno == errno::ENOSPC
                    && attempt.errnos.is_empty()
                    && !attempt.exclude.is_empty() =>
            {
                attempt.exclude.clear();
                return Ok(Opened::TryAgain);
            }
            // Those that failed were full, too, if any did.
            Err(Error::Refused(failure))
                if failure.errno == errno::ENOSPC
                    && (attempt.exclude.is_empty()
                        || attempt.errnos.iter().all(|errno| *errno == errno::ENOSPC)) =>
            {
                attempt.exclude.clear();
                attempt.say(failure.message);
                return Ok(Opened::Full);
            }
            // Without the failed ones there are too few: they may be back soon.
            Err(Error::Refused(failure))
                if !attempt.exclude.is_empty() || failure.errno == errno::EAGAIN =>
            {
                attempt.exclude.clear();
                attempt.say(failure.message);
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
            attempt.say("no DataNode that has the block is live".to_owned());
            return Ok(Opened::Wait);
        }
        let (opened, failed) = loop {
            let (opened, mut failed) = self
                .fill(block_start, &at, whole, &mut attempt.deadline)
                .await;
            let is_short = attempt.excuse_shortage(&self.inner, &at.nodes, &mut failed);
            self.inner.pool.note_silent(&failed);
            if !is_short {
                break (opened, failed);
            }
            // Members that already have the block accept it again, or answer that it exists.
            drop(opened);
            attempt.await_resources(&self.inner).await;
        };
        attempt.note(&failed);
        let Some((members, opened)) = opened else {
            if failed.iter().all(|(_, trouble)| trouble.is_expiry()) {
                // It came long ago. The NameNode is asked anew, as after any failure.
                return Ok(Opened::Wait);
            }
            at.nodes.retain(|node| have_it(&failed, node));
            if !at.nodes.is_empty() {
                // Allocated by a writer that died before it committed a length, or who told that they have it was not heard.
                self.state().blocks.insert(block_start, Block::new(at));
                return Ok(Opened::TryAgain);
            }
            attempt.exclude.extend(failed.iter().map(|(node, _)| *node));
            return Ok(Opened::Wait);
        };
        at.nodes
            .retain(|node| members.contains(&node.node) || have_it(&failed, node));
        self.state().blocks.insert(block_start, Block::new(at));
        // With members missing, those left get a generation of their own.
        Ok(if failed.is_empty() {
            opened
        } else {
            Opened::TryAgain
        })
    }

    /// Brings a new block to where it is to be: its members and what was opened, if there are any, and who failed.
    async fn fill(
        &self,
        block_start: u64,
        at: &LocatedBlock,
        whole: Option<&(Bytes, bool)>,
        deadline: &mut Deadline,
    ) -> (Option<(Vec<NodeId>, Opened)>, Failed) {
        let inner = &self.inner;
        if let Some((bytes, sync)) = whole {
            let failed = bundles::store(inner, at, self.block_size, bytes, *sync, deadline).await;
            let all = at.nodes.iter().map(|node| node.node);
            let members: Vec<NodeId> = all
                .filter(|node| failed.iter().all(|(out, _)| out != node))
                .collect();
            let stored = (!members.is_empty()).then_some((members, Opened::Written));
            return (stored, failed);
        }
        let (io, pool, opening) = (&inner.io, &inner.pool, self.opening(at, None));
        let (pipeline, failed) =
            Pipeline::open(io, pool, &opening, block_start, &at.nodes, *deadline).await;
        let opened = pipeline.map(|pipeline| {
            let members = pipeline.members.iter().map(|node| node.node).collect();
            (members, Opened::Yes(Box::new(pipeline)))
        });
        (opened, failed)
    }

    /// Opens a pipeline on a block that is there, under a new generation.
    async fn reopen(
        &self,
        block_start: u64,
        block: Block,
        attempt: &mut Attempt,
    ) -> Result<Opened, Error> {
        let Block { at, committed, .. } = block;
        let mut targets = at.nodes.clone();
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
                // Nobody who has it was live: they may have come back.
                return self.open_new(block_start, None, attempt).await;
            }
            targets = self
                .still_there(block_start, &at, &committed, attempt)
                .await?;
            if targets.is_empty() {
                return Ok(Opened::Wait);
            }
            // If some of these fail now, the others go on.
            if let Some(block) = self.state().blocks.get_mut(&block_start) {
                block.at.nodes.clone_from(&targets);
            }
        }
        let silent = self.inner.pool.silent_of(&targets);
        targets.retain(|node| !silent.contains(&node.node));
        let op = Op::ReserveGeneration {
            ino: self.ino,
            block: at.block,
            nodes: targets.iter().map(|node| node.node).collect(),
        };
        let reserved = self.block_command(op, attempt.deadline).await?;
        let existing = Some((at.generation, at.length));
        let opening = Opening {
            generation: reserved.generation,
            grant: reserved.grant.clone(),
            ..self.opening(&at, existing)
        };
        let io = &self.inner.io;
        let (mut pipeline, failed) = Pipeline::open(
            io,
            &self.inner.pool,
            &opening,
            block_start,
            &targets,
            attempt.deadline,
        )
        .await;
        if pipeline.is_none() {
            self.inner.pool.ask_again(&silent);
        }
        if !failed.is_empty() {
            // A member whose answer was lost may have adopted the generation: those left get one of their own, so that
            // it is stale.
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
        let members: Vec<NodeId> = pipeline.members.iter().map(|node| node.node).collect();
        let op = Op::CommitGeneration {
            ino: self.ino,
            block: at.block,
            generation: reserved.generation,
            members,
        };
        let pending = self
            .inner
            .link
            .submit(&self.caller, op, Some(self.epoch), attempt.deadline)
            .await?;
        self.answer(pending).await?;
        if let Some(block) = self.state().blocks.get_mut(&block_start) {
            block.at.generation = reserved.generation;
            block.at.grant = reserved.grant;
            block.at.nodes.clone_from(&pipeline.members);
            block.committed.clone_from(&pipeline.members);
        }
        Ok(Opened::Yes(Box::new(pipeline)))
    }

    /// The members that can be reached again after all had failed, and hold all that they acknowledged: one that lost
    /// bytes in a crash would refuse. When all have lost some there is nothing to wait for.
    async fn still_there(
        &self,
        block_start: u64,
        at: &LocatedBlock,
        committed: &[NodeAddr],
        attempt: &mut Attempt,
    ) -> Result<Vec<NodeAddr>, Error> {
        let mut there = Vec::new();
        let mut failed = Failed::new();
        let mut lost = Vec::new();
        for node in committed {
            let inner = &self.inner;
            let read = read_replica(
                &inner.io,
                &inner.link,
                &inner.pool,
                node,
                at,
                0..1,
                limits::READ_DEADLINE,
            );
            match read.await {
                Ok((_, length)) if length >= at.length => there.push(node.clone()),
                Ok((_, length)) => lost.push(format!(
                    "DataNode {} lost bytes that it had acknowledged: it has {length} of {}",
                    node.node, at.length
                )),
                Err(trouble) => failed.push((node.node, trouble)),
            }
        }
        if attempt.excuse_shortage(&self.inner, committed, &mut failed) {
            attempt.await_resources(&self.inner).await;
            there.clear();
        }
        attempt.note(&failed);
        if failed.iter().any(|(_, trouble)| trouble.is_expiry()) {
            self.renew_grants(&(block_start..block_start + 1)).await?;
        }
        let reasons = lost.join("; ");
        if lost.len() == committed.len() {
            return Err(Error::Data {
                errno: errno::EIO,
                what: self.writing(block_start),
                why: format!("no replica has all bytes any more: {reasons}"),
            });
        }
        if !lost.is_empty() {
            attempt.say(reasons);
        }
        Ok(there)
    }

    pub(super) fn opening(
        &self,
        at: &LocatedBlock,
        existing: Option<(boomfs_wire::Generation, u64)>,
    ) -> Opening {
        Opening {
            cluster: self.inner.link.cluster(),
            block: at.block,
            generation: at.generation,
            existing,
            block_size: self.block_size,
            grant: at.grant.clone(),
        }
    }

    /// Has all acknowledged bytes on every member's disk.
    pub(super) async fn sync(&self, core: &mut Core) -> Result<(), Error> {
        let is_open = |start: &u64| {
            core.pipelines
                .iter()
                .any(|cached| cached.pipeline.block_start == *start)
        };
        let (open, closed): (Unsynced, Unsynced) = {
            let unsynced = self.state().unsynced.clone();
            unsynced.into_iter().partition(|(start, _)| is_open(start))
        };
        let said = bring_to_disk(&self.inner, closed.values(), self.deadline()).await;
        let is_synced = |at: &LocatedBlock| said.get(&at.block).is_some_and(Said::is_synced);
        for (block_start, at) in open.into_iter().chain(closed) {
            // Where a member has lost something, or is gone, those left get a generation of their own.
            if !is_synced(&at) {
                let how = How {
                    sync: true,
                    close: false,
                };
                if let Err(error) = self.without_bytes(core, block_start, how).await {
                    self.state().fail(&error);
                    return Err(error);
                }
            }
            self.state().unsynced.remove(&block_start);
        }
        Ok(())
    }

    /// Puts the commit of lengths and mtime in line, when there is something to commit. `release`: the lease goes back
    /// with it.
    pub(super) async fn submit_commit(
        &self,
        release: bool,
    ) -> Result<Option<(ToCommit, Pending)>, Error> {
        let Some(mut commit) = self.state().to_commit() else {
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
        let patient = self.ends_behind.load(Ordering::Relaxed);
        let (link, deadline) = (&self.inner.link, self.deadline());
        let pending = link
            .put_in_line(&self.caller, op, Some(self.epoch), patient, deadline)
            .await?;
        Ok(Some((commit, pending)))
    }

    /// Waits for a commit; a failure is kept.
    pub(super) async fn committed(
        &self,
        submitted: Option<(ToCommit, Pending)>,
    ) -> Result<(), Error> {
        let Some((commit, pending)) = submitted else {
            return Ok(());
        };
        let answer = self.answer(pending).await;
        let attr = answer.and_then(|answer| attr_of("commit", answer));
        let mut state = self.state();
        match attr {
            Ok(attr) => {
                state.committed(&commit, attr.contents);
                Ok(())
            }
            Err(error) => {
                state.fail(&error);
                Err(error)
            }
        }
    }
}

/// How an attempt to open a pipeline went.
enum Opened {
    Yes(Box<Pipeline>),
    /// All bytes of the block are with its members.
    Written,
    /// What was learned makes another way possible now.
    TryAgain,
    /// Nobody works at the moment.
    Wait,
    /// Nobody has room.
    Full,
}

/// This node failed for it has a replica of the block already.
fn have_it(failed: &Failed, node: &NodeAddr) -> bool {
    let mut all = failed.iter();
    all.any(|(out, trouble)| *out == node.node && is_there(trouble))
}

/// The DataNode has a replica of the block already.
fn is_there(trouble: &Trouble) -> bool {
    matches!(trouble, Trouble::Failed(failure) if matches!(failure.errno, errno::EEXIST | errno::ESTALE))
}
