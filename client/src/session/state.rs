//! The session's state machine: sequence numbers, queues and waiting callers. No I/O.
//!
//! **Invariant:** a command has a sequence number if and only if it was sent at least once. An unsent command may be
//! abandoned. A sent command is kept until its reply arrives or its session ends.

use crate::journal::log::Journal;
use crate::journal::record::{Change, Identity};
use crate::limits;
use crate::retry::nanos;
use crate::session::addresses::Addresses;
use crate::session::hooks::{Command, HOOK_REQUESTS, Hooks, Outcome, Reply};
use crate::session::renewals::Renewals;
use crate::session::streams::Streams;
use crate::traffic::Traffic;
use boomfs_wire::frame::{FrameError, encode_message};
use boomfs_wire::{
    Answer, Caller, ClusterId, Failure, FromNameNode, Op, QueryRequest, ReadOp, Reclaimed,
    SessionId, ToNameNode, errno,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tokio::sync::oneshot;

pub(super) const INCOMPLETE: &str = "the journal may lack its last records, as after a power loss";
/// The ID of the read request that checks a resumed session.
const SEQUENCE_REQUEST: u64 = HOOK_REQUESTS - 1;

struct PendingRead {
    frame: Vec<u8>,
    reply: oneshot::Sender<Outcome>,
}

/// The action that a received message requires of the driver.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    /// Renew the session now.
    Renew,
    /// Reconnect and resend the commands, for this reason.
    Resend(&'static str),
    /// The session from the journal must be given up, for this reason.
    Unconfirmed(&'static str),
    Refused(Failure),
    /// With the new leader's address, if known.
    NotLeader(Option<String>),
}

#[derive(Default)]
pub(crate) struct State<H: Hooks> {
    pub hooks: H,
    pub(super) journal: Journal,
    /// The session is from the journal, and no command is sent until the NameNode has confirmed its sequence number.
    pub(super) is_unconfirmed: bool,
    must_confirm: bool,
    /// The previous process may have reclaimed the session without learning what it has lost.
    pub(super) was_reclaiming: bool,
    pub addresses: Addresses,
    pub renewals: Renewals,
    pub streams: Streams,
    /// Incremented for each new or reclaimed session.
    pub epoch: u64,
    /// The epoch in which the session was opened.
    first_epoch: u64,
    pub session: SessionId,
    /// The client has asked to end the session.
    pub(super) closing: bool,
    pub nonce: u64,
    pub(super) cluster: Option<ClusterId>,
    pub block_size: u64,
    pub replication: u32,
    /// Incremented for each new connection.
    pub(super) connection: u64,
    pub(super) next_seq: u64,
    /// Commands sent in all sessions.
    commands: u64,
    /// All replies up to this sequence number have arrived.
    pub(super) acked: u64,
    /// Replies above `acked` that have arrived.
    pub(super) early: BTreeSet<u64>,
    /// The highest sequence number with a reply that the end of the session cannot have caused.
    pub(super) last_run: u64,
    /// Unsent commands, which may still be amended.
    pub queue: VecDeque<Command<H::Tag>>,
    /// When the queue became non-empty, if all its commands may be delayed.
    delayed_since_ns: Option<u64>,
    pub sent: BTreeMap<u64, Command<H::Tag>>,
    resend: VecDeque<u64>,
    /// Permits to return to the command window.
    freed: usize,
    /// Commands that were queued without a permit. As many freed permits are not returned.
    pub(super) overdrawn: usize,
    next_req: u64,
    /// Requests for impaired nodes and free space. Like renewals, they depend on time and are not part of [`Traffic`].
    periodic_requests: u64,
    reads: BTreeMap<u64, PendingRead>,
    unsent_reads: VecDeque<u64>,
}

/// Appends a message that is known to fit a frame.
pub(crate) fn append_frame(out: &mut Vec<u8>, message: &ToNameNode) {
    match encode_message(message, 0) {
        Ok(frame) => out.extend_from_slice(&frame),
        Err(e) => tracing::error!("cannot encode a message to the NameNode: {e}"),
    }
}

impl<H: Hooks> State<H> {
    pub(crate) fn new(nonce: u64) -> Self {
        State {
            epoch: 1,
            first_epoch: 1,
            nonce,
            next_seq: 1,
            next_req: 1,
            ..State::default()
        }
    }

    /// Passes a command through the hooks and queues it. Returns the receiver of its outcome.
    pub(crate) fn submit(
        &mut self,
        mut command: Command<H::Tag>,
        may_delay: bool,
        mono_ns: u64,
    ) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        command.reply = Some(reply);
        self.hooks.submitted(&mut command, mono_ns);
        self.enqueue(command, may_delay, mono_ns);
        outcome
    }

    /// Submits a command without a window permit. Only the hooks see its reply.
    pub(crate) fn submit_unawaited(&mut self, command: Command<H::Tag>, mono_ns: u64) {
        self.overdrawn += 1;
        drop(self.submit(command, false, mono_ns));
    }

    /// Queues a command before all others, without a window permit. The hooks see only its reply.
    pub(crate) fn submit_first(
        &mut self,
        mut command: Command<H::Tag>,
    ) -> oneshot::Receiver<Outcome> {
        let (reply, outcome) = oneshot::channel();
        command.reply = Some(reply);
        self.overdrawn += 1;
        self.queue.push_front(command);
        self.send_now();
        outcome
    }

    /// Takes the first queued command that matches.
    pub(crate) fn remove(
        &mut self,
        is_it: impl Fn(&Command<H::Tag>) -> bool,
    ) -> Option<Command<H::Tag>> {
        let command = self.queue.remove(self.queue.iter().position(is_it)?);
        self.freed += 1;
        command
    }

    /// Queues a command, for which the caller must hold a window permit. With `may_delay` it can wait to form a batch.
    pub(crate) fn enqueue(&mut self, command: Command<H::Tag>, may_delay: bool, mono_ns: u64) {
        if !may_delay {
            self.delayed_since_ns = None;
        } else if self.queue.is_empty() {
            self.delayed_since_ns = Some(mono_ns);
        }
        let expected = self.queue.len() + 1;
        self.hooks.enqueue(command, &mut self.queue);
        self.overdrawn += self.queue.len().saturating_sub(expected);
    }

    /// Removes the unsent commands for which `refuse` returns an error.
    pub(crate) fn withdraw(
        &mut self,
        mut refuse: impl FnMut(&mut H, &Command<H::Tag>) -> Option<Failure>,
    ) {
        for command in std::mem::take(&mut self.queue) {
            match refuse(&mut self.hooks, &command) {
                None => self.queue.push_back(command),
                Some(failure) => {
                    self.freed += 1;
                    self.discard(command, Outcome::Answered(Err(failure)));
                }
            }
        }
    }

    /// Queues a read request and returns its ID.
    pub(crate) fn ask(
        &mut self,
        caller: Caller,
        op: ReadOp,
        reply: oneshot::Sender<Outcome>,
    ) -> Result<u64, FrameError> {
        let req = self.next_req;
        let is_periodic = matches!(op, ReadOp::Impairments | ReadOp::StatFs);
        let frame = encode_message(&ToNameNode::Read { req, caller, op }, 0)?;
        self.periodic_requests += u64::from(is_periodic);
        self.next_req += 1;
        self.reads.insert(req, PendingRead { frame, reply });
        self.unsent_reads.push_back(req);
        Ok(req)
    }

    /// Queues a query and returns its ID.
    pub(crate) fn query(
        &mut self,
        request: QueryRequest,
        may_refer: bool,
    ) -> Result<u64, FrameError> {
        let req = self.next_req;
        // A request that does not fit a frame must fail here, where the caller is told.
        let opening = ToNameNode::OpenQuery {
            req,
            request: request.clone(),
            credit: 0,
        };
        encode_message(&opening, 0)?;
        self.next_req += 1;
        self.streams.open(req, request, may_refer);
        Ok(req)
    }

    /// Cancels a read request or query. Returns whether a message must be sent.
    pub(crate) fn forget(&mut self, req: u64) -> bool {
        self.reads.remove(&req);
        self.streams.cancel(req)
    }

    pub(crate) fn traffic(&self) -> Traffic {
        Traffic {
            questions: self.next_req - 1 - self.periodic_requests,
            commands: self.commands,
            undecided: (self.queue.len() + self.sent.len()) as u64,
            ..Traffic::default()
        }
    }

    /// The number of window permits freed since the last call.
    pub(crate) fn take_freed(&mut self) -> usize {
        let repaid = self.freed.min(self.overdrawn);
        self.overdrawn -= repaid;
        std::mem::take(&mut self.freed) - repaid
    }

    /// Whether the NameNode could not keep the reply to another command.
    fn is_window_full(&self) -> bool {
        self.next_seq - 1 - self.acked >= limits::COMMANDS_IN_FLIGHT as u64
    }

    /// Whether no command can be sent, for a reason that a reply may remove.
    pub(super) fn is_blocked(&self) -> bool {
        let is_held = |next| self.hooks.is_held(next);
        self.is_window_full() || self.queue.front().is_some_and(is_held)
    }

    /// The remaining batching delay of the queue.
    pub(crate) fn delay_ns(&self, mono_ns: u64) -> u64 {
        let until_ns = match self.delayed_since_ns {
            Some(since_ns)
                if self.queue.len() < limits::BATCH_COMMANDS && self.hooks.may_delay(mono_ns) =>
            {
                since_ns.saturating_add(nanos(limits::BATCH_DELAY))
            }
            _ => 0,
        };
        until_ns.saturating_sub(mono_ns)
    }

    /// Ends the batching delay.
    pub(crate) fn send_now(&mut self) {
        self.delayed_since_ns = None;
    }

    /// Appends pending messages until none remain or `out` reaches `limit` bytes.
    pub(crate) fn fill(&mut self, out: &mut Vec<u8>, limit: usize, mono_ns: u64) {
        let kept = match self.delay_ns(mono_ns) {
            0 if self.delayed_since_ns.is_some() && self.hooks.may_delay(mono_ns) => {
                self.hooks.amendable_tail(&self.queue)
            }
            0 => 0,
            _ => usize::MAX,
        };
        while out.len() < limit {
            if let Some(message) = self.streams.next_message() {
                append_frame(out, &message);
            } else if std::mem::take(&mut self.must_confirm) {
                let (req, caller) = (SEQUENCE_REQUEST, Caller::CHECKED);
                let op = ReadOp::NextSequence;
                append_frame(out, &ToNameNode::Read { req, caller, op });
            } else if self.is_unconfirmed {
                return;
            } else if let Some(seq) = self.resend.pop_front() {
                if let Some(Ok(frame)) = self.sent.get(&seq).map(|s| s.frame(seq, self.acked)) {
                    out.extend_from_slice(&frame);
                }
            } else if self.queue.len() > kept
                && let Some(next) = self.pop_sendable()
            {
                self.send(next, out);
                if kept > 0 && self.queue.len() == kept {
                    self.delayed_since_ns = Some(mono_ns);
                }
            } else if let Some(req) = self.unsent_reads.pop_front() {
                if let Some(read) = self.reads.get(&req) {
                    out.extend_from_slice(&read.frame);
                }
            } else {
                return;
            }
        }
    }

    fn pop_sendable(&mut self) -> Option<Command<H::Tag>> {
        if self.is_blocked() {
            return None;
        }
        self.queue.pop_front()
    }

    /// Assigns a sequence number to a command and appends it.
    fn send(&mut self, next: Command<H::Tag>, out: &mut Vec<u8>) {
        if !next.must_send && next.reply.as_ref().is_some_and(|reply| reply.is_closed()) {
            self.freed += 1;
            return;
        }
        let end = if self.is_obsolete(&next) {
            Outcome::SessionLost
        } else {
            let seq = self.next_seq;
            match next.frame(seq, self.acked) {
                Ok(frame) => {
                    self.next_seq += 1;
                    self.commands += 1;
                    out.extend_from_slice(&frame);
                    if self.journal.is_enabled() {
                        self.journal.note(Change::Sent(seq, next.to_record()));
                    }
                    self.sent.insert(seq, next);
                    return;
                }
                Err(e) => Outcome::Unsendable(e.to_string()),
            }
        };
        self.freed += 1;
        self.discard(next, end);
    }

    fn discard(&mut self, command: Command<H::Tag>, outcome: Outcome) {
        self.hooks.discarded(command.tag);
        if let Some(reply) = command.reply {
            let _ = reply.send(outcome);
        }
    }

    /// The number of commands and read requests that are queued or unanswered.
    pub(crate) fn requests_in_flight(&self) -> usize {
        self.queue.len() + self.sent.len() + self.reads.len()
    }

    /// Whether any reply is pending.
    pub(crate) fn awaits_reply(&self) -> bool {
        self.renewals.in_flight
            || !self.sent.is_empty()
            || !self.reads.is_empty()
            || self.is_unconfirmed
            || self.streams.are_waiting()
    }

    /// Starts a new connection, on which all unanswered requests are resent.
    pub(crate) fn welcome(&mut self, session: SessionId) {
        self.connection += 1;
        self.renewals.reconnect();
        if session != self.session {
            if self.session != SessionId(0) {
                self.lose_session(self.nonce);
            }
            self.session = session;
            self.journal.record(Change::SessionOpened(Identity {
                cluster: self.cluster.unwrap_or_default(),
                session,
                nonce: self.nonce,
                block_size: self.block_size,
                replication: self.replication,
            }));
        }
        self.must_confirm = self.is_unconfirmed;
        self.resend = self.sent.keys().copied().collect();
        self.unsent_reads = self.reads.keys().copied().collect();
        self.streams.reconnect();
        self.hooks.connected(self.block_size, self.replication);
    }

    /// Fails the sent commands of an expired session. Unsent commands and acknowledged operations move to the next session.
    pub(crate) fn lose_session(&mut self, nonce: u64) {
        let outstanding = self.next_seq - 1 - self.acked;
        self.freed += usize::try_from(outstanding).unwrap_or(usize::MAX);
        let is_incomplete = std::mem::take(&mut self.is_unconfirmed);
        self.journal.record(Change::SessionLost { is_incomplete });
        let acknowledged = self.sent.extract_if(.., |_, sent| sent.is_acknowledged());
        for (_, command) in Vec::from_iter(acknowledged).into_iter().rev() {
            self.queue.push_front(command);
            self.overdrawn += 1;
        }
        self.hooks.session_lost(&mut self.queue);
        let queue = std::mem::take(&mut self.queue).into_iter();
        let (reported, waiting): (VecDeque<_>, _) =
            queue.partition(|next| next.reply.is_none() && !next.is_acknowledged());
        self.queue = waiting;
        self.freed += reported.len();
        for command in std::mem::take(&mut self.sent).into_values().chain(reported) {
            self.discard(command, Outcome::SessionLost);
        }
        self.renewals.confirmed_ns = None;
        self.resend.clear();
        self.early.clear();
        self.next_seq = 1;
        (self.acked, self.last_run, self.was_reclaiming) = (0, 0, false);
        self.session = SessionId(0);
        self.nonce = nonce;
        self.epoch += 1;
        self.first_epoch = self.epoch;
    }

    /// Whether an epoch belongs to the current session.
    pub(crate) fn is_current(&self, epoch: u64) -> bool {
        epoch >= self.first_epoch
    }

    /// The command that reopens this session after it has expired.
    pub(super) fn reclaim_request(&self) -> Op {
        Op::ReclaimSession {
            session: self.session,
            nonce: self.nonce,
            answered: self.last_run,
            sent: self.next_seq - 1,
        }
    }

    /// Continues a reclaimed session. The commands that have not run return to the queue, and their sequence numbers
    /// count as answered.
    pub(super) fn resume(&mut self, reclaimed: &Reclaimed) {
        self.journal
            .record(Change::SessionReclaimed(reclaimed.clone()));
        for (seq, command) in self.sent.split_off(&reclaimed.next).into_iter().rev() {
            self.queue.push_front(command);
            self.overdrawn += 1;
            self.acknowledge(seq);
        }
        self.send_now();
        self.renewals.confirmed_ns = None;
        self.epoch += 1;
        let (epoch, seq) = (self.epoch, self.next_seq);
        self.hooks
            .session_reclaimed(reclaimed, epoch, seq, &mut self.queue);
        for command in std::mem::take(&mut self.queue) {
            if self.is_obsolete(&command) {
                self.freed += 1;
                self.discard(command, Outcome::SessionLost);
            } else {
                self.queue.push_back(command);
            }
        }
    }

    /// Whether a command relies on a session, lease or lock that is lost.
    fn is_obsolete(&self, command: &Command<H::Tag>) -> bool {
        let is_lost = |epoch| !self.is_current(epoch) || self.hooks.is_revoked(&command.op, epoch);
        command.epoch.is_some_and(is_lost)
    }

    fn acknowledge(&mut self, seq: u64) {
        self.early.insert(seq);
        while self.early.remove(&(self.acked + 1)) {
            self.acked += 1;
            self.freed += 1;
        }
    }

    /// Drops all requests, which fails their callers.
    pub(crate) fn close(&mut self) {
        self.queue.clear();
        self.sent.clear();
        self.reads.clear();
        self.streams.close();
        self.hooks.closed();
    }

    pub(crate) fn receive(&mut self, message: FromNameNode, mono_ns: u64) -> Effect {
        match message {
            FromNameNode::Answered { seq, result } => return self.answered(seq, result, mono_ns),
            FromNameNode::ReadAnswered {
                req: SEQUENCE_REQUEST,
                result,
            } => return self.sequence_answered(result),
            FromNameNode::ReadAnswered { req, result } if req < HOOK_REQUESTS => {
                if let Some(read) = self.reads.remove(&req) {
                    let _ = read.reply.send(Outcome::Answered(result));
                }
            }
            FromNameNode::QueryPage { req, page } => self.streams.receive(req, Some(page)),
            FromNameNode::QueryProgress { req, warning } => {
                self.streams.warn(req, warning);
                self.streams.receive(req, None);
            }
            FromNameNode::Rows { req, failure, .. } => self.streams.finish(req, failure),
            FromNameNode::QueryReferral { req, addr, slot } => self.streams.refer(req, addr, slot),
            FromNameNode::Refused { failure } => return Effect::Refused(failure),
            FromNameNode::Renewed => self.renewals.confirm(),
            FromNameNode::NotLeader { leader } => return Effect::NotLeader(leader),
            FromNameNode::NameNodes { members, .. } => {
                let members = members.into_iter().map(|(_, addr)| addr);
                self.addresses.set_members(members);
            }
            other => self.hooks.received(other, mono_ns),
        }
        Effect::None
    }

    /// Handles the NameNode's sequence number for a session from the journal.
    fn sequence_answered(&mut self, result: Result<Answer, Failure>) -> Effect {
        match result {
            Ok(Answer::Cookie(next)) => match self.confirm(next) {
                Ok(()) => Effect::Renew,
                Err(why) => Effect::Unconfirmed(why),
            },
            Err(failure) if failure.errno != errno::EOPNOTSUPP => {
                Effect::Resend("it has not confirmed the session")
            }
            _ => Effect::Unconfirmed(INCOMPLETE),
        }
    }

    fn answered(&mut self, seq: u64, result: Result<Answer, Failure>, mono_ns: u64) -> Effect {
        if self.must_resend(seq, &result) {
            return Effect::Resend("no log space to commit delegated operations");
        }
        // If the session has expired, the command has not run, and counting it as answered would prevent a reclaim.
        let is_stale = result.as_ref().is_err_and(|why| why.errno == errno::ESTALE);
        if is_stale
            && self.journal.is_enabled()
            && let Some(sent) = self.sent.get_mut(&seq)
            && sent.expected.is_empty()
            && !std::mem::replace(&mut sent.was_stale, true)
        {
            return Effect::Resend("the session may have expired");
        }
        // A command that was sent twice may be answered twice.
        let Some(command) = self.sent.remove(&seq) else {
            return Effect::None;
        };
        self.acknowledge(seq);
        // A command whose paths are outdated is repeated by its caller.
        if !is_stale || command.expected.is_empty() {
            self.last_run = self.last_run.max(seq);
        }
        self.note_answer(seq, &result);
        if result.is_err() && command.is_acknowledged() {
            self.overdrawn += 1;
            self.hooks.rejected(command, &mut self.queue);
            return Effect::None;
        }
        let reply = Reply {
            result,
            seq,
            acked: self.acked,
            mono_ns,
        };
        let result = self.hooks.replied(&command, reply);
        let Some(caller) = command.reply else {
            return Effect::None;
        };
        let renew = match &result {
            // The NameNode reclaims an unlinked file once a renewal no longer lists it.
            Ok(Answer::Attr(attr)) => {
                self.renewals.note_nlink(attr);
                attr.nlink == 0 && self.renewals.closed_since_renewal(attr.ino)
            }
            Ok(_) => false,
            // ESTALE means a deleted inode or an expired session; a renewal shows which.
            Err(failure) => failure.errno == errno::ESTALE,
        };
        let _ = caller.send(Outcome::Answered(result));
        if renew { Effect::Renew } else { Effect::None }
    }

    /// The journal keeps no block, because its token would outlast the lease.
    fn note_answer(&self, seq: u64, result: &Result<Answer, Failure>) {
        if !self.journal.is_enabled() {
            return;
        }
        let answer = result.as_ref().ok().map(|answer| match answer {
            Answer::Attr(attr) | Answer::Made(attr, _) | Answer::Undelegated(attr) => {
                Answer::Attr(attr.clone())
            }
            _ => Answer::Done,
        });
        self.journal.note(Change::Answered(seq, answer));
    }

    /// Whether a full log, or the resulting sequence gap, rejected a command at or after one that was reported as
    /// successful.
    fn must_resend(&self, seq: u64, result: &Result<Answer, Failure>) -> bool {
        let Err(failure) = result else { return false };
        let is_reported = |sent: &Command<H::Tag>| sent.reply.is_none();
        match failure.errno {
            errno::ENOSPC => self.sent.range(..=seq).any(|(_, sent)| is_reported(sent)),
            errno::EPROTO => self.sent.range(..seq).any(|(_, sent)| is_reported(sent)),
            _ => false,
        }
    }
}
