//! Keeps delegations and leases consistent with the session's command queue. No I/O.

use crate::describe::{Subject, at_inode};
use crate::limits;
use crate::metadata::closes::{Closes, is_barrier, precedes_data, stores_data};
use crate::metadata::delegations::Delegations;
use crate::metadata::first_blocks::{FirstBlock, may_drop_block};
use crate::metadata::flushes::Flushes;
use crate::metadata::leases::Leases;
use crate::metadata::local_ops::Local;
use crate::metadata::races::Touch;
use crate::metadata::revoked::{Claim, Revoked};
use crate::metadata::setattr::SetAttr;
use crate::session::hooks::{Command, HOOK_REQUESTS, Hooks, Reply};
use crate::session::state::State;
use boomfs_wire::{
    Answer, Attr, Caller, Failure, FromNameNode, Ino, Kind, Op, ReadOp, Reclaimed, SetTime,
    ToNameNode, errno,
};
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;

/// The result that was reported for a command before it was committed.
pub struct Prediction {
    /// `None` if no caller has seen a result.
    pub answer: Option<Answer>,
    pub ticket: u64,
    /// The inodes that the command changes.
    pub changes: Vec<Ino>,
}

impl Prediction {
    /// Compares with the NameNode's result. Times may differ after a clock error, and the allocated size of a large
    /// file is known only after its commit.
    pub fn matches(&self, answer: &Answer) -> bool {
        let Some(predicted) = &self.answer else {
            return true;
        };
        match (predicted, answer) {
            (Answer::Attr(predicted), Answer::Attr(actual)) => {
                let comparable = |attr: &Attr| Attr {
                    allocated: 0,
                    atime_ns: 0,
                    mtime_ns: 0,
                    ctime_ns: 0,
                    crtime_ns: 0,
                    contents: 0,
                    ..attr.clone()
                };
                comparable(predicted) == comparable(actual)
            }
            (predicted, actual) => predicted == actual,
        }
    }
}

/// What this layer attaches to each command.
#[derive(Default)]
pub struct Tag {
    prediction: Option<Box<Prediction>>,
    /// How often delegations had been returned when the command was queued.
    returns: u64,
    /// For a barrier, the last background close that it waits for.
    after_close: u64,
}

/// The metadata state that is guarded by the session's lock.
#[derive(Default)]
pub struct Cache {
    pub(super) delegations: Delegations,
    pub(super) leases: Leases,
    pub(super) flushes: Flushes,
    pub(super) write_backs: Flushes,
    pub(super) closes: Closes,
    revoked: Revoked,
    /// The session was reclaimed, and the writers have not been told.
    pub(super) was_reclaimed: bool,
    /// Files whose locks another client changed (false) or wants (true).
    pub(super) lock_notices: BTreeMap<Ino, bool>,
    /// Notified when a recall arrives.
    pub(super) recalled: Arc<Notify>,
    /// Notified when a command is committed or lost.
    pub(super) committed: Arc<Notify>,
    /// The number of tasks that wait for commands which could otherwise be delayed.
    pub(super) urgent: usize,
    /// The first unreported failure of an operation that had been reported as successful.
    pub(super) deferred_error: Option<String>,
    pub(super) mispredictions: u64,
}

impl Hooks for Cache {
    type Tag = Tag;

    fn connected(&mut self, block_size: u64, replication: u32) {
        (self.delegations.block_size, self.delegations.replication) = (block_size, replication);
        self.flushes.reconnect();
        self.write_backs.reconnect();
        self.delegations.first_blocks.cannot_prepare = false;
        self.delegations.clock.reconnect();
    }

    fn submitted(&mut self, command: &mut Command<Tag>, mono_ns: u64) {
        command.at_ns = self.delegations.observe(&mut command.op, mono_ns);
        // The cache reflects these commands, or waits for their replies.
        command.must_send = command.at_ns.is_some()
            || matches!(
                command.op,
                Op::ReturnLoans | Op::DelegateExisting { .. } | Op::PrepareFile { .. }
            );
        command.tag.returns = self.delegations.returns;
        if let Op::SetAttr {
            at, size: Some(0), ..
        } = &command.op
        {
            self.closes.take_incomplete(at.base);
        }
    }

    fn enqueue(&mut self, mut command: Command<Tag>, queue: &mut VecDeque<Command<Tag>>) {
        if is_barrier(&command.op) {
            command.tag.after_close = self.closes.add_barrier();
        }
        if let Op::PrepareFile { .. } = command.op {
            let held = queue.iter().position(|next| self.is_held(next));
            return queue.insert(held.unwrap_or(0), command);
        }
        if self.closes.is_holding() {
            if let Some(file) = stores_data(&command.op) {
                return self.overtake(command, file, queue);
            }
            if let Op::Create { ino, .. } = &command.op {
                self.closes.hold_create(*ino);
            }
        }
        queue.push_back(command);
    }

    fn is_held(&self, command: &Command<Tag>) -> bool {
        self.closes.is_pending(command.tag.after_close)
    }

    fn overtakes(&self, op: &Op) -> bool {
        stores_data(op).is_some() && self.closes.is_holding()
    }

    fn replied(&mut self, command: &Command<Tag>, reply: Reply) -> Result<Answer, Failure> {
        let Command { op, tag, .. } = command;
        let first_blocks = &mut self.delegations.first_blocks;
        let (result, is_declined) = match first_blocks.deliver(op, reply.result, reply.mono_ns) {
            Ok(Answer::Unlent(attr)) => (Ok(Answer::Attr(attr)), true),
            result => (result, false),
        };
        self.committed.notify_waiters();
        if let Op::Create { ino, .. } = op {
            self.closes.forget_create(*ino);
        } else if let Op::PrepareFile { ino } = op {
            self.delegations.first_blocks.prepared(*ino, &result);
            self.closes.released.notify_waiters();
        }
        if let Ok(Answer::Attr(attr)) = &result {
            let clock = &mut self.delegations.clock;
            match command.at_ns.is_none() && always_sets_ctime(op) {
                true => clock.observe(attr.ctime_ns, reply.mono_ns),
                false => clock.reach(attr.ctime_ns),
            }
        }
        if let Some(prediction) = &tag.prediction {
            self.verify(prediction, op, &result);
        } else if let Ok(Answer::Delegated { dirs, now_ns }) = &result {
            self.delegations
                .granted(dirs, *now_ns, tag.returns, reply.mono_ns);
        } else if let Op::ReleaseLease { ino } = op {
            self.leases.returned(*ino, reply.seq, reply.acked);
        } else if let Ok(Answer::Attr(attr)) = &result {
            self.leases.refresh(attr);
            match op {
                Op::AcquireLease { .. }
                | Op::AcquireStreamLease { .. }
                | Op::Create { lease: true, .. }
                | Op::TmpFile { .. }
                    if attr.kind == Kind::File
                        && !self
                            .revoked
                            .since_command(Claim::Lease(attr.ino), reply.seq) =>
                {
                    self.leases.granted(attr, reply.seq)
                }
                Op::Commit { ino, release, .. } | Op::CommitSparse { ino, release, .. } => {
                    if *release {
                        self.leases.returned(*ino, reply.seq, reply.acked);
                    }
                    self.delegations.allocated(attr);
                }
                Op::Mkdir { at, lend: true, .. } if !is_declined => {
                    if let Some(name) = at.path.first() {
                        let entry = (at.base, name.clone());
                        self.delegations
                            .begin(attr, entry, tag.returns, reply.mono_ns);
                    }
                }
                _ => {}
            }
        } else if result.is_err() && command.at_ns.is_some() {
            // The cache assumed that the command would succeed.
            self.delegations.evict_all();
        }
        result
    }

    fn discarded(&mut self, tag: Tag) {
        if let Some(prediction) = tag.prediction {
            self.delegations
                .decided(prediction.ticket, &prediction.changes);
            self.defer_error("the session has ended");
        }
    }

    fn received(&mut self, message: FromNameNode, mono_ns: u64) {
        match message {
            FromNameNode::ReadAnswered {
                req,
                result: Ok(Answer::Time(now_ns)),
            } => {
                let clock = &mut self.delegations.clock;
                return clock.synchronize(now_ns, req.saturating_sub(HOOK_REQUESTS), mono_ns);
            }
            FromNameNode::Flush { number } => self.flushes.request(number),
            FromNameNode::WriteBack { number } => self.write_backs.request(number),
            FromNameNode::Recall { ino, locks: false } => self.leases.recall(ino),
            FromNameNode::Recall { ino, locks: true } => _ = self.lock_notices.insert(ino, true),
            FromNameNode::Unlocked { ino } => _ = self.lock_notices.entry(ino).or_insert(false),
            _ => return,
        }
        self.recalled.notify_one();
    }

    fn may_delay(&self, mono_ns: u64) -> bool {
        self.urgent == 0 && !self.delegations.is_paused(mono_ns) && !self.closes.is_holding()
    }

    /// If a file's `Create` is sent before its first write, it allocates no block, and `close` must wait for one.
    fn amendable_tail(&self, queue: &VecDeque<Command<Tag>>) -> usize {
        if !self.delegations.first_blocks.expects_data {
            return 0;
        }
        let tail = queue.len() - limits::AMENDABLE_COMMANDS.min(queue.len() / 2);
        let awaits_write = |command: &Command<Tag>| {
            matches!(
                command.op,
                Op::Create {
                    lease: true,
                    block: false,
                    ..
                }
            )
        };
        let first = queue.range(tail..).position(awaits_write);
        first.map_or(0, |at| queue.len() - tail - at)
    }

    fn next_message(&mut self) -> Option<ToNameNode> {
        if let Some(number) = self.flushes.take_completed() {
            return Some(ToNameNode::Flushed { number });
        }
        let number = self.write_backs.take_completed()?;
        Some(ToNameNode::WrittenBack { number })
    }

    fn renewal_messages(&mut self, mono_ns: u64) -> Vec<ToNameNode> {
        let inodes = self.leases.returning(mono_ns);
        let mut messages =
            Vec::from_iter((!inodes.is_empty()).then_some(ToNameNode::Bringing { inodes }));
        if self.delegations.clock.should_ask(mono_ns) {
            messages.push(ToNameNode::Read {
                // The reply thus tells when the request was sent.
                req: HOOK_REQUESTS.saturating_add(mono_ns),
                caller: Caller::default(),
                op: ReadOp::ClusterTime,
            });
        }
        messages
    }

    fn session_lost(&mut self, queued: &mut VecDeque<Command<Tag>>) {
        let lost = self.delegations.undecided();
        if lost > 0 {
            tracing::error!("{lost} uncommitted metadata changes are lost with the session");
        }
        for command in queued {
            // The cache would not record a delegation that was requested in an earlier session.
            if let Op::Mkdir { lend, .. } = &mut command.op {
                *lend = false;
            }
            // The data that a barrier publishes may be lost. No session has epoch 0, so it fails.
            if command.tag.after_close > 0 {
                command.epoch = Some(0);
            }
        }
        self.closes.lose();
        self.delegations.lose();
        self.leases.lose();
        self.revoked = Revoked::default();
        self.committed.notify_waiters();
    }

    fn session_reclaimed(
        &mut self,
        reclaimed: &Reclaimed,
        epoch: u64,
        seq: u64,
        queued: &mut VecDeque<Command<Tag>>,
    ) {
        let mut files = BTreeSet::from_iter(reclaimed.lost_leases.iter().copied());
        let mut storing = queued.iter().filter_map(|command| stores_data(&command.op));
        let loses_data =
            storing.any(|file| files.contains(&file)) || self.closes.has_any_of(&files);
        // A rename must not publish lost data, and later operations may depend on that rename.
        let publishes = queued.iter().any(|command| is_barrier(&command.op));
        let loses_placeholder = queued
            .iter()
            .any(|command| matches!(command.op, Op::Create { ino, .. } if files.contains(&ino)));
        if reclaimed.lost_delegations || loses_placeholder || loses_data && publishes {
            self.drop_uncommitted(queued, &mut files);
        }
        for command in queued.iter_mut() {
            if let Some(file) = stores_data(&command.op).filter(|file| files.contains(file)) {
                self.closes.note_loss(file);
            }
            if let Op::Mkdir { lend, .. } = &mut command.op {
                *lend &= !reclaimed.lost_delegations;
            }
        }
        for file in files {
            self.revoked.insert(Claim::Lease(file), epoch, seq);
            self.leases.take_spare(file);
            if self.closes.end(file, u64::MAX).is_some() {
                self.closes.note_loss(file);
            }
        }
        for file in &reclaimed.lost_locks {
            self.revoked.insert(Claim::Locks(*file), epoch, seq);
        }
        if reclaimed.lost_delegations {
            self.revoked.insert(Claim::Delegations, epoch, seq);
            self.delegations.lose();
        }
        // Other clients may have changed the attributes of files, and the NameNode may have freed empty blocks.
        self.delegations.first_blocks.blocks.clear();
        self.delegations.evict_all();
        self.was_reclaimed = true;
        self.recalled.notify_one();
        self.committed.notify_waiters();
    }

    fn is_revoked(&self, op: &Op, epoch: u64) -> bool {
        Claim::of(op).is_some_and(|claim| self.revoked.since_epoch(claim, epoch))
    }

    fn closed(&mut self) {
        self.delegations.first_blocks.blocks.clear();
        self.closes.lose();
    }
}

/// Whether the attributes in the reply to a command have the command's timestamp.
fn always_sets_ctime(op: &Op) -> bool {
    matches!(
        op,
        Op::Mkdir { .. }
            | Op::Create {
                exclusive: true,
                ..
            }
            | Op::TmpFile { .. }
            | Op::Symlink { .. }
            | Op::Link { .. }
            | Op::Unlink { .. }
            | Op::SetAttr { .. }
            | Op::Commit { .. }
            | Op::CommitSparse { .. }
    )
}

/// The error of a barrier whose caller is still waiting when an earlier close fails.
fn incomplete_data() -> Failure {
    let why = "a file that was closed earlier could not be stored; see the mount's log";
    errno::failure(errno::EIO, why.to_owned())
}

impl Cache {
    /// Refuses a barrier if a close has failed since [`Closes::losses`] had this value.
    pub(super) fn check_losses(&self, op: &Op, losses: u64) -> Result<(), Failure> {
        match is_barrier(op) && self.closes.losses != losses {
            true => Err(incomplete_data()),
            false => Ok(()),
        }
    }

    /// Queues a command that stores data of `file` before the first waiting barrier that it may overtake.
    fn overtake(&mut self, command: Command<Tag>, file: Ino, queue: &mut VecDeque<Command<Tag>>) {
        let earliest = queue.iter().rposition(|next| precedes_data(&next.op, file));
        let mut candidates = queue
            .iter()
            .enumerate()
            .skip(earliest.map_or(0, |at| at + 1));
        let held = candidates.find(|(_, next)| self.is_held(next));
        let at = held.map_or(queue.len(), |(at, _)| at);
        if let Op::Commit { size, mtime, .. } | Op::CommitSparse { size, mtime, .. } = command.op {
            let (mut changed_ns, mut sets_mtime) = (None, false);
            for overtaken in queue.range_mut(at..) {
                if let Some(prediction) = &mut overtaken.tag.prediction
                    && prediction.changes.contains(&file)
                {
                    changed_ns = overtaken.at_ns;
                    sets_mtime |= matches!(overtaken.op, Op::SetAttr { mtime: Some(_), .. });
                    if let Some(Answer::Attr(attr)) = &mut prediction.answer
                        && attr.ino == file
                    {
                        attr.size = size;
                    }
                }
            }
            let written_ns = match mtime {
                Some(SetTime::At(ns)) => Some(ns),
                _ => None,
            };
            if let Some(at_ns) = command.at_ns.or(written_ns)
                && let Some(changed_ns) = changed_ns
                && (changed_ns < at_ns || sets_mtime && mtime.is_some())
            {
                let at_ns = at_ns.max(changed_ns);
                queue.push_back(self.restore_times(&command, file, mtime, at_ns));
            }
        }
        queue.insert(at, command);
    }

    /// The command that repeats the timestamps of a commit, after the older changes that it overtook have replaced them.
    fn restore_times(
        &mut self,
        commit: &Command<Tag>,
        file: Ino,
        mtime: Option<SetTime>,
        at_ns: i64,
    ) -> Command<Tag> {
        let set = SetAttr {
            mtime,
            ..SetAttr::default()
        };
        let op = set.op(at_inode(file));
        let prediction = Prediction {
            answer: None,
            ticket: self.delegations.issue_ticket(&op, &[file]),
            changes: vec![file],
        };
        let mut command = Command::<Tag>::new(&commit.caller, op, commit.epoch);
        command.at_ns = Some(at_ns);
        command.tag.prediction = Some(Box::new(prediction));
        command
    }

    /// Makes the locally completed commands and the barriers fail, and collects the files that are now never created.
    fn drop_uncommitted(&mut self, queued: &mut VecDeque<Command<Tag>>, files: &mut BTreeSet<Ino>) {
        let mut lost = 0;
        for command in queued {
            if let Some(prediction) = &command.tag.prediction {
                lost += 1;
                self.revert(&command.op, &prediction.changes);
                if let Op::Create { ino, .. } = command.op {
                    files.insert(ino);
                }
            } else if !is_barrier(&command.op) {
                continue;
            }
            command.epoch = Some(0);
        }
        if lost > 0 {
            tracing::error!("{lost} uncommitted metadata changes are lost with the session");
        }
    }

    /// Forgets what a locally completed command did, apart from the cached entries.
    fn revert(&mut self, op: &Op, changes: &[Ino]) {
        match (op, changes) {
            (Op::Create { ino, .. }, _) => {
                self.delegations.first_blocks.forget(*ino);
                self.closes.forget_create(*ino);
            }
            // The NameNode still has the delegation, and may recall it.
            (Op::Rmdir { .. }, [_, dir]) => _ = self.delegations.held.insert(*dir, 0),
            _ => {}
        }
    }

    /// Checks a prediction against the NameNode's result.
    fn verify(&mut self, prediction: &Prediction, op: &Op, result: &Result<Answer, Failure>) {
        self.delegations
            .decided(prediction.ticket, &prediction.changes);
        let subject = Subject::of(op);
        match result {
            Ok(answer) if prediction.matches(answer) => {}
            Err(_) if prediction.answer.is_none() => {}
            Ok(answer) => {
                self.mispredictions += 1;
                let predicted = &prediction.answer;
                tracing::error!(
                    "{subject}: completed locally as {predicted:?} but committed as {answer:?}"
                );
                self.delegations.evict_all();
            }
            Err(failure) => {
                self.mispredictions += 1;
                tracing::error!(
                    "{subject}: completed locally but rejected by the NameNode: {}",
                    failure.message
                );
                self.defer_error(&format!("{subject}: {}", failure.message));
                self.delegations.evict_all();
            }
        }
    }

    pub fn defer_error(&mut self, why: &str) {
        self.deferred_error.get_or_insert_with(|| why.to_owned());
    }
}

impl State<Cache> {
    /// Whether the session still has what it acquired in this epoch.
    pub fn holds(&self, claim: Claim, epoch: u64) -> bool {
        self.is_current(epoch) && !self.hooks.revoked.since_epoch(claim, epoch)
    }

    /// Completes a command under a delegation and queues it if necessary. The caller must hold a window permit; the
    /// second result says whether it was consumed.
    pub fn apply_locally(&mut self, caller: &Caller, op: &Op, mono_ns: u64) -> (Local, bool) {
        if !self.renewals.is_alive(mono_ns) {
            return (Local::Remote, false);
        }
        let local = self.hooks.delegations.apply(caller, op, mono_ns);
        let Local::Done {
            answer,
            op,
            at_ns,
            changes,
        } = local
        else {
            return (local, false);
        };
        if let Answer::Attr(attr) = &answer {
            self.renewals.note_nlink(attr);
            if let Op::Create { lease: true, .. } = &op
                && attr.kind == Kind::File
            {
                // The file is new, so no earlier release can void the lease.
                self.hooks.leases.granted(attr, u64::MAX);
            }
        }
        let last = self.queue.back_mut();
        if last.is_some_and(|last| last.merge(caller, &op, &answer, at_ns)) {
            return (Local::Answered(Ok(answer)), false);
        }
        let prediction = Prediction {
            answer: Some(answer.clone()),
            ticket: self.hooks.delegations.issue_ticket(&op, &changes),
            changes,
        };
        let mut command = Command::<Tag>::new(caller, op, Some(self.epoch));
        command.at_ns = Some(at_ns);
        command.tag.prediction = Some(Box::new(prediction));
        self.enqueue(command, true, mono_ns);
        (Local::Answered(Ok(answer)), true)
    }

    /// Handles a background close that lost data. Barriers whose callers still wait for it fail. If one that was reported
    /// as successful names the file, it is dropped with all later local operations, which may depend on it.
    pub fn fail_close(&mut self, file: Ino) {
        let why = format!("data written to inode {file} was lost after the file was closed");
        self.hooks.defer_error(&why);
        self.hooks.closes.note_loss(file);
        let Some(first) = self.hooks.closes.end(file, u64::MAX) else {
            return;
        };
        let mut dropped = 0;
        self.withdraw(|cache, command| {
            let waits = command.tag.after_close >= first;
            let Some(prediction) = &command.tag.prediction else {
                return waits.then(incomplete_data);
            };
            let names_file =
                matches!(&prediction.answer, Some(Answer::Attr(attr)) if attr.ino == file);
            if dropped == 0 && !(waits && names_file) {
                return None;
            }
            dropped += 1;
            cache.revert(&command.op, &prediction.changes);
            Some(incomplete_data())
        });
        if dropped > 0 {
            tracing::error!(
                "{why}; its new name is dropped, {dropped} uncommitted metadata changes in all"
            );
            self.hooks.delegations.evict_all();
            self.hooks.committed.notify_waiters();
        }
    }

    /// What uncommitted commands may change. The entries of a cached directory already reflect them.
    pub fn pending_changes(&self, dir: Ino) -> HashSet<Touch> {
        let mut touched = HashSet::new();
        for command in self.queue.iter().chain(self.sent.values()) {
            match &command.tag.prediction {
                Some(prediction) => {
                    touched.extend(prediction.changes.iter().copied().map(Touch::Inode))
                }
                None => touched.extend(Touch::of(&command.op)),
            }
        }
        if self.hooks.delegations.dirs.contains_key(&dir) {
            touched.remove(&Touch::Inode(dir));
        }
        touched
    }

    /// Has a file's queued `Create` allocate its first block. Returns false if it is too late.
    pub fn want_first_block(&mut self, ino: Ino, mono_ns: u64) -> bool {
        if self.hooks.delegations.attr(ino).is_none() {
            return false;
        }
        let is_about = |next: &&mut Command<Tag>| match &next.op {
            Op::Create { ino: new, .. } => *new == ino,
            op => may_drop_block(op, ino),
        };
        let last = self.queue.iter_mut().rev().find(is_about);
        let Some(Op::Create { block, lease, .. }) = last.map(|next| &mut next.op) else {
            return false;
        };
        let first_blocks = &mut self.hooks.delegations.first_blocks;
        first_blocks.blocks.insert(ino, FirstBlock::Requested);
        *block |= !*lease || first_blocks.cannot_prepare || !self.hooks.closes.is_create_held(ino);
        if !*block {
            let command = Command::new(&Caller::CHECKED, Op::PrepareFile { ino }, Some(self.epoch));
            self.submit_unawaited(command, mono_ns);
        }
        true
    }
}

impl Command<Tag> {
    /// Merges `next` into this command if both set attributes of the same inode. `answer` and `at_ns` belong to `next`.
    fn merge(&mut self, caller: &Caller, next: &Op, answer: &Answer, at_ns: i64) -> bool {
        let (Some(prediction), Some(before_ns)) = (&mut self.tag.prediction, self.at_ns) else {
            return false;
        };
        let (
            Op::SetAttr {
                at,
                mode,
                uid,
                gid,
                size: None,
                atime,
                mtime,
            },
            Op::SetAttr {
                at: next_at,
                mode: next_mode,
                uid: next_uid,
                gid: next_gid,
                size: None,
                atime: next_atime,
                mtime: next_mtime,
            },
            Answer::Attr(attr),
        ) = (&mut self.op, next, answer)
        else {
            return false;
        };
        if at != next_at || self.caller != *caller {
            return false;
        }
        // A change of owner may have cleared mode bits.
        *mode = mode.or(*next_mode).map(|_| attr.mode);
        *uid = next_uid.or(*uid);
        *gid = next_gid.or(*gid);
        let then = |set| match set {
            SetTime::Now => SetTime::At(before_ns),
            at => at,
        };
        *atime = next_atime.or(atime.map(then));
        *mtime = next_mtime.or(mtime.map(then));
        prediction.answer = Some(answer.clone());
        self.at_ns = Some(at_ns);
        true
    }
}
