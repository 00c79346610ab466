//! Keeps delegations and leases consistent with the session's command queue. No I/O.

use crate::describe::{Subject, at_inode};
use crate::journal::call::KernelCall;
use crate::journal::contents::Doubt;
use crate::journal::log::Journal;
use crate::journal::record::{Change, Operation, Position, Precondition};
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
struct Prediction {
    /// `None` if no caller of this process has seen a result.
    pub answer: Option<Answer>,
    pub ticket: u64,
    /// The inodes that the command changes.
    pub changes: Vec<Ino>,
}

impl Prediction {
    /// Compares with the NameNode's result. Times may differ after a clock error, and the allocated size of a large
    /// file is known only after its commit.
    pub(crate) fn matches(&self, answer: &Answer) -> bool {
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
pub(crate) struct Tag {
    prediction: Option<Box<Prediction>>,
    /// How often delegations had been returned when the command was queued.
    returns: u64,
    /// For a barrier, the last background close that it waits for.
    after_close: u64,
    /// The operation may conflict with another client. It keeps its place in the queue, but only `replay.rs` runs it.
    pub(super) needs_check: bool,
}

/// The metadata state that is guarded by the session's lock.
#[derive(Default)]
pub(crate) struct Cache {
    pub(super) journal: Journal,
    pub(super) delegations: Delegations,
    pub(super) leases: Leases,
    pub(super) flushes: Flushes,
    pub(super) write_backs: Flushes,
    pub(super) closes: Closes,
    revoked: Revoked,
    /// The session was reclaimed, and the writers have not been told.
    pub(super) was_reclaimed: bool,
    /// Operations need a check, and no task has been told.
    pub(super) needs_replay: bool,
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

    fn started(
        &mut self,
        journal: &Journal,
        sent: &mut BTreeMap<u64, Command<Tag>>,
        queued: &mut VecDeque<Command<Tag>>,
    ) {
        self.journal = journal.clone();
        let (operations, mut files) = journal.read(|saved| {
            let files = saved.files.iter();
            let firsts =
                files.filter_map(|(ino, file)| Some((file.extents.front()?.position, *ino)));
            (saved.operations.clone(), BTreeSet::from_iter(firsts))
        });
        let mut sent: BTreeMap<_, _> = sent
            .values_mut()
            .filter_map(|command| Some((command.mark.operation?, command)))
            .collect();
        for (id, (operation, doubt)) in operations {
            // Whether a file was closed is unknown, so a barrier waits for all that were written before it.
            while let Some((_, file)) = files.first().filter(|(first, _)| *first < id) {
                self.closes.begin(*file);
                files.pop_first();
            }
            let mut command = self.acknowledged(operation, Some(id));
            // Commits may have overtaken it, which changes its result.
            if let Some(prediction) = &mut command.tag.prediction {
                prediction.answer = None;
            }
            // The cache does not have the directory, and the session is about to return its delegations.
            if let Op::Mkdir { delegate, .. } = &mut command.op {
                *delegate = false;
            }
            command.tag.needs_check = doubt != Doubt::None;
            self.needs_replay |= command.tag.needs_check;
            match sent.remove(&id) {
                // It may be an attempt that differs from the operation.
                Some(sent) => (sent.tag.prediction, sent.reply) = (command.tag.prediction, None),
                None => self.enqueue(command, queued),
            }
        }
        for (_, file) in files {
            self.closes.begin(file);
        }
        self.delegations.evict_all();
    }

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
            || command.mark.stores.is_some()
            || matches!(
                command.op,
                Op::ReturnLoans
                    | Op::DelegateExisting { .. }
                    | Op::PrepareFile { .. }
                    | Op::ReleaseLease { .. }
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
            if let Some(file) = self.stored_file(&command.op) {
                return self.overtake(command, file, queue);
            }
            if let Op::Create { ino, .. } = &command.op {
                self.closes.hold_create(*ino);
            }
        }
        queue.push_back(command);
    }

    fn is_held(&self, command: &Command<Tag>) -> bool {
        command.tag.needs_check || self.awaits_data(command)
    }

    fn overtakes(&self, op: &Op) -> bool {
        self.closes.is_holding() && self.stored_file(op).is_some()
    }

    fn replied(&mut self, command: &Command<Tag>, reply: Reply) -> Result<Answer, Failure> {
        let Command { op, tag, .. } = command;
        let first_blocks = &mut self.delegations.first_blocks;
        let (result, is_declined) = match first_blocks.deliver(op, reply.result, reply.mono_ns) {
            Ok(Answer::Undelegated(attr)) => (Ok(Answer::Attr(attr)), true),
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
                    // The commit of an earlier process has no writer that would end the close.
                    if self.closes.last_of(*ino).is_some() && !self.journal.has_writes(*ino) {
                        self.closes.end(*ino, u64::MAX);
                    }
                    self.closes.committed(*ino);
                }
                Op::Mkdir {
                    at, delegate: true, ..
                } if !is_declined => {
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

    fn rejected(&mut self, mut command: Command<Tag>, queued: &mut VecDeque<Command<Tag>>) {
        self.mispredictions += 1;
        let subject = Subject::of(&command.op);
        tracing::warn!("{subject}: completed locally but rejected by the NameNode");
        let id = command.mark.operation;
        let is_earlier = |other: &Command<Tag>| other.tag.needs_check && other.mark.operation < id;
        let at = queued.iter().rposition(is_earlier).map_or(0, |at| at + 1);
        // Those behind it may depend on it, but the data that it has waited for is already on its way.
        command.tag.after_close = 0;
        queued.insert(at, command);
        self.check_all(queued);
    }

    fn discarded(&mut self, tag: Tag) {
        if let Some(prediction) = tag.prediction {
            self.delegations
                .decided(prediction.ticket, &prediction.changes);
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
        forgo_delegations(queued);
        self.closes.reopen(|file| self.journal.has_writes(*file));
        self.delegations.lose();
        self.leases.lose();
        self.revoked = Revoked::default();
        self.check_all(queued);
        self.was_reclaimed = self.journal.is_enabled();
    }

    fn session_reclaimed(
        &mut self,
        reclaimed: &Reclaimed,
        epoch: u64,
        seq: u64,
        queued: &mut VecDeque<Command<Tag>>,
    ) {
        let mut files = BTreeSet::from_iter(reclaimed.lost_leases.iter().copied());
        files.extend(self.journal.read(|saved| {
            let files = saved.files.iter();
            let unprotected = files.filter(|(_, file)| file.doubt == Doubt::LockLost);
            Vec::from_iter(unprotected.map(|(ino, _)| *ino))
        }));
        if reclaimed.lost_delegations || !files.is_empty() {
            self.check_all(queued);
            // Their writers start over, so that none holds a connection budget while it waits for its `Create`.
            files.extend(queued.iter().filter_map(|command| match command.op {
                Op::Create { ino, .. } if command.is_acknowledged() => Some(ino),
                _ => None,
            }));
        }
        self.closes
            .reopen(|file| files.contains(file) && self.journal.has_writes(*file));
        for file in files {
            self.revoked.insert(Claim::Lease(file), epoch, seq);
            self.leases.take_spare(file);
        }
        for file in &reclaimed.lost_locks {
            self.revoked.insert(Claim::Locks(*file), epoch, seq);
        }
        if reclaimed.lost_delegations {
            self.revoked.insert(Claim::Delegations, epoch, seq);
            self.delegations.forget_delegations();
            forgo_delegations(queued);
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
        self.closes.clear();
    }
}

/// The cache would not record a delegation that was requested before the others were lost.
fn forgo_delegations(queued: &mut VecDeque<Command<Tag>>) {
    for command in queued {
        if let Op::Mkdir { delegate, .. } = &mut command.op {
            *delegate = false;
        }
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

    /// The file whose data a command stores. A writer that has lost its lease needs a new one for that.
    fn stored_file(&self, op: &Op) -> Option<Ino> {
        match op {
            Op::AcquireLease { ino } => Some(*ino).filter(|ino| self.journal.has_writes(*ino)),
            op => stores_data(op),
        }
    }

    /// Whether a barrier waits for a background close.
    pub(super) fn awaits_data(&self, command: &Command<Tag>) -> bool {
        self.closes.is_pending(command.tag.after_close)
    }

    /// Has every queued operation checked before it runs.
    fn check_all(&mut self, queued: &mut VecDeque<Command<Tag>>) {
        for command in queued.iter_mut().filter(|next| next.is_acknowledged()) {
            (command.tag.needs_check, self.needs_replay) = (true, true);
        }
        self.delegations.evict_all();
        self.recalled.notify_one();
        self.committed.notify_waiters();
    }

    /// The command for an operation that has completed locally.
    fn acknowledged(&mut self, operation: Operation, id: Option<Position>) -> Command<Tag> {
        let prediction = Prediction {
            answer: Some(operation.answer),
            ticket: self
                .delegations
                .issue_ticket(&operation.op, &operation.changes),
            changes: operation.changes,
        };
        let mut command = Command::<Tag>::new(&operation.caller, operation.op, None);
        (command.at_ns, command.mark.operation) = (Some(operation.at_ns), id);
        command.tag.prediction = Some(Box::new(prediction));
        command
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

    /// Checks a prediction against the NameNode's result.
    fn verify(&mut self, prediction: &Prediction, op: &Op, result: &Result<Answer, Failure>) {
        self.delegations
            .decided(prediction.ticket, &prediction.changes);
        let subject = Subject::of(op);
        match result {
            Ok(answer) if prediction.matches(answer) => {}
            // An operation in the journal is tried again instead (`Hooks::rejected`).
            Err(_) => {}
            Ok(answer) => {
                self.mispredictions += 1;
                let predicted = &prediction.answer;
                tracing::error!(
                    "{subject}: completed locally as {predicted:?} but committed as {answer:?}"
                );
                self.delegations.evict_all();
            }
        }
    }

    pub(crate) fn defer_error(&mut self, why: &str) {
        self.deferred_error.get_or_insert_with(|| why.to_owned());
    }
}

impl State<Cache> {
    /// Whether the session still has what it acquired in this epoch.
    pub(crate) fn holds(&self, claim: Claim, epoch: u64) -> bool {
        self.is_current(epoch) && !self.hooks.revoked.since_epoch(claim, epoch)
    }

    /// Completes a command under a delegation and queues it if necessary. The caller must hold a window permit; the
    /// second result says whether it was consumed.
    pub(crate) fn apply_locally(
        &mut self,
        caller: &Caller,
        op: &Op,
        mono_ns: u64,
    ) -> (Local, bool) {
        if !self.renewals.is_alive(mono_ns) {
            return (Local::Remote, false);
        }
        let precondition = self.hooks.delegations.precondition(op);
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
            self.record_merge(precondition);
            return (Local::Answered(Ok(answer)), false);
        }
        let call = KernelCall::of(&op).map(|call| call.id);
        let operation = Operation {
            caller: caller.clone(),
            op,
            at_ns,
            answer: answer.clone(),
            changes,
            precondition,
        };
        let id = self.hooks.journal.record(Change::Completed {
            operation: Box::new(operation.clone()),
            replaces: None,
            call,
        });
        let command = self.hooks.acknowledged(operation, id);
        self.enqueue(command, true, mono_ns);
        (Local::Answered(Ok(answer)), true)
    }

    /// Replaces the last operation in the journal by the command into which another has been merged.
    fn record_merge(&self, precondition: Precondition) -> Option<Position> {
        let (last, journal) = (self.queue.back()?, &self.hooks.journal);
        let (prediction, replaces) = (last.tag.prediction.as_ref()?, last.mark.operation);
        let first =
            journal.read(|saved| Some(saved.operations.get(&replaces?)?.0.precondition.clone()));
        let operation = Box::new(Operation {
            caller: last.caller.clone(),
            op: last.op.clone(),
            at_ns: last.at_ns?,
            answer: prediction.answer.clone()?,
            changes: prediction.changes.clone(),
            precondition: first.unwrap_or(precondition),
        });
        journal.record(Change::Completed {
            operation,
            replaces,
            call: None,
        })
    }

    /// Handles a background close whose data cannot be stored. Barriers whose callers still wait for it fail, and the
    /// acknowledged ones are checked for whether they name the file.
    pub(crate) fn fail_close(&mut self, file: Ino) {
        let why =
            format!("inode {file} could not be stored after it was closed; see the mount's log");
        self.hooks.defer_error(&why);
        self.hooks.closes.note_loss(file);
        self.hooks.closes.committed(file);
        let Some(first) = self.hooks.closes.end(file, u64::MAX) else {
            return;
        };
        self.withdraw(|_, command| {
            let waits = command.reply.is_some() && command.tag.after_close >= first;
            waits.then(incomplete_data)
        });
        self.hooks.check_all(&mut self.queue);
    }

    /// What uncommitted commands may change. The entries of a cached directory already reflect them.
    pub(crate) fn pending_changes(&self, dir: Ino) -> HashSet<Touch> {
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
    pub(crate) fn want_first_block(&mut self, ino: Ino, mono_ns: u64) -> bool {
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
        let is_plain = self.mark.operation.is_some() && !self.tag.needs_check;
        if at != next_at || self.caller != *caller || !is_plain {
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
