//! Selects the input of one run: timers, Paxos messages, and the client and DataNode requests that can proceed.

use super::{Engine, Feed};
use crate::codec::{errno, input, operations};
use crate::metrics::Metrics;
use crate::mutant::{Mutant, is_active};
use crate::server::config::Reads;
use crate::server::conn::Item;
use crate::server::context::now;
use crate::server::outbox::Outgoing;
use crate::server::queue::{Payload, Queued};
use crate::store::log::Room;
use boomfs_wire::FromNameNode;
use overlog::Row;
use overlog::api::Time;
use overlog::ir::RelId;

/// Maximum commands per run.
const MAX_COMMANDS: usize = 256;

/// Maximum read requests and other events per run.
const MAX_READS: usize = 1_024;

/// Approximate limit on event bytes per run. Eight slots of this size must fit in one catch-up message.
const MAX_RUN_BYTES: usize = 384 << 10;

/// Minimum number of waiting read requests and other events that a run takes.
const MIN_READS: usize = 16;

impl Engine {
    /// Collects due timers, Paxos messages and one run's share of the backlog.
    pub(super) fn gather(&mut self) -> Feed {
        let mut feed = Feed::default();
        let room = self.store.log.room();
        let time = now(&self.io);
        let resume_ns = self.pacing.resume_ns();
        for timer in &mut self.timers {
            if timer.next_ns(resume_ns) <= time.mono_ns {
                feed.has_timed_work |= timer.is_background;
                timer.due_ns = time.mono_ns.saturating_add(timer.period_ns);
                feed.inputs.push((timer.rel, input::timer(time.wall_ns)));
            }
        }
        feed.inputs
            .extend(self.vitals.report(&self.store.log, time.mono_ns));
        let full = room != Room::Plenty;
        if self.leadership.full != full {
            self.leadership.full = full;
            self.leadership.refuses = false;
            feed.inputs
                .push((self.rules.inputs.space, input::space(full)));
        }
        for (rel, row) in self.context.inbox.take() {
            match self.is_late_vote(rel, &row) {
                true => self.unhurried.push((rel, row)),
                false => feed.inputs.push((rel, row)),
            }
        }
        let before = feed.inputs.len();
        // Take half of the backlog, so that clients process those replies while the other half runs. Taking all would
        // make clients and engine idle in turn. Commands without a waiting caller are cheaper in large batches.
        let share = self.backlog.len().div_ceil(2);
        self.are_reports_paused = !self
            .pacing
            .admits_reports(feed.has_timed_work, time.mono_ns);
        let received = self.rules.inputs.received;
        let is_report =
            |payload: &Payload| matches!(payload, Payload::Event(rel, _) if *rel == received);
        loop {
            if self.are_reports_paused && !self.backlog.pass_over(is_report) {
                self.held = true;
                break;
            }
            let Some(queued) = self.backlog.front() else {
                break;
            };
            let others = feed.inputs.len() - before - feed.commands.len();
            let enough = feed.awaited >= share.max(self.batching.min_commands())
                || feed.commands.len() >= MAX_COMMANDS
                || others >= share.clamp(MIN_READS, MAX_READS)
                || feed.bytes >= MAX_RUN_BYTES
                || feed.steps >= operations::MAX_RUN_STEPS;
            if self.has_to_wait(queued, time) {
                self.held = true;
                break;
            }
            // At least one, however large.
            if enough {
                break;
            }
            feed.bytes += queued.payload.size();
            // Each replica of an incremental report changes several views, unlike most of those in a full one.
            feed.steps += queued.payload.steps() * if is_report(&queued.payload) { 10 } else { 1 };
            if let Some(queued) = self.backlog.pop_front() {
                self.admit(queued, room, time, &mut feed);
            }
        }
        if let Some(audit) = &self.context.audit {
            let starts = audit.base_inodes(&feed.commands);
            audit.resolve_paths(&feed.commands, self.rules.paths(&starts));
        }
        feed.inputs.extend(self.request_confirmation(time));
        if !feed.inputs.is_empty() {
            feed.inputs.append(&mut self.unhurried);
        }
        feed
    }

    /// Whether a message is a vote for a slot that the others' votes have already chosen.
    fn is_late_vote(&self, rel: RelId, row: &Row) -> bool {
        rel == self.rules.vote && input::voted_slot(row).is_some_and(|slot| slot <= self.applied)
    }

    /// Reads wait for the lease or a confirmation, and commands for a free slot. On a full disk, commands wait until
    /// the rules have decided whether to transfer leadership.
    fn has_to_wait(&self, queued: &Queued, time: Time) -> bool {
        let is_leader = self.leadership.ballot.is_some();
        let leads = self.is_confirmed_for(queued, time);
        match &queued.payload {
            // On a full disk slots may stay open for long.
            Payload::Command { .. } if self.leadership.full => {
                is_leader && !self.leadership.refuses
            }
            Payload::Register(..) if self.leadership.full && !self.leadership.refuses => is_leader,
            Payload::Command { .. } | Payload::Register(..) => {
                let is_unconfirmed = !leads && self.needs_leadership(&queued.payload);
                is_leader && (self.leadership.room <= 0 || is_unconfirmed)
            }
            payload => is_leader && !leads && self.needs_leadership(payload),
        }
    }

    /// Whether this NameNode was certainly the leader at some time since a request arrived.
    fn is_confirmed_for(&self, queued: &Queued, time: Time) -> bool {
        let leased =
            self.context.config.reads == Reads::Lease && self.leadership.until_ns > time.mono_ns;
        // Acknowledgments may arrive too late to renew the lease, but they still confirm leadership.
        let confirmed = queued.arrived_ns <= self.leadership.confirmed_ns;
        leased || confirmed || is_active(Mutant::ReadsWithoutLease)
    }

    /// Whether the reply requires current state. A deposed leader in a partition could otherwise misreport whether a
    /// session or a join token exists.
    fn needs_leadership(&self, payload: &Payload) -> bool {
        let inputs = &self.rules.inputs;
        match payload {
            Payload::Read { stale, .. } | Payload::Query { stale, .. } => !stale,
            Payload::Backup(_) => true,
            Payload::Command { expected, .. } => expected.is_some(),
            Payload::Event(event, _) => {
                [inputs.hello_client, inputs.hello_enrollment, inputs.renew].contains(event)
            }
            _ => false,
        }
    }

    /// Requests confirmation of leadership if the head of the backlog needs it. One request covers all waiting reads.
    /// If it is lost, the next heartbeat serves instead.
    fn request_confirmation(&mut self, time: Time) -> Option<(RelId, Row)> {
        let first = self.backlog.front()?;
        let wanted = self.leadership.ballot.is_some()
            && self.leadership.asked_ns <= self.leadership.confirmed_ns
            && self.needs_leadership(&first.payload)
            && !self.is_confirmed_for(first, time);
        wanted.then(|| {
            self.leadership.asked_ns = time.mono_ns;
            (
                self.rules.inputs.confirm,
                input::confirm(self.backlog.len()),
            )
        })
    }

    fn admit(&mut self, queued: Queued, room: Room, time: Time, feed: &mut Feed) {
        let Queued { conn, payload, .. } = queued;
        let inputs = self.rules.inputs;
        let is_leader = self.leadership.ballot.is_some();
        match payload {
            // The connection was redirected when this NameNode stepped down.
            Payload::Command { .. } | Payload::Backup(_) if !is_leader => {}
            Payload::Read { stale: false, .. } | Payload::Query { stale: false, .. }
                if !is_leader => {}
            Payload::Event(rel, _) | Payload::Register(rel, _)
                if [inputs.hello_client, inputs.hello_enrollment].contains(&rel) && !is_leader =>
            {
                let item = self.context.not_leader();
                self.context.outbox.deliver(Outgoing {
                    conns: vec![(conn, item), (conn, Item::Close)],
                    ..Outgoing::default()
                });
            }
            Payload::Command { seq, .. } if room != Room::Plenty => {
                Metrics::add(&self.metrics.commands_no_space, 1);
                let result = Err(no_space());
                self.send(conn, FromNameNode::Answered { seq, result });
            }
            Payload::Command { seq, .. } if time.mono_ns < self.leadership.others_full_until_ns => {
                Metrics::add(&self.metrics.commands_no_space, 1);
                let why = "the log disks of too many NameNodes are full; free some space on them (acknowledged \
                           changes are safe)";
                let result = Err(errno::failure(errno::ENOSPC, why));
                self.send(conn, FromNameNode::Answered { seq, result });
            }
            Payload::Register(..) if is_leader && room == Room::None => {
                let failure = no_space();
                self.send(conn, FromNameNode::Refused { failure });
                self.context
                    .outbox
                    .deliver(Outgoing::one(conn, Item::Close));
            }
            Payload::Command {
                seq,
                is_delegated,
                row,
                expected,
                ..
            } => {
                Metrics::add(&self.metrics.commands, 1);
                feed.expected.extend(expected);
                feed.awaited += usize::from(!is_delegated);
                feed.inputs.push((inputs.request, row));
                feed.commands.push((conn, seq));
            }
            Payload::Read { req, row, .. } => {
                Metrics::add(&self.metrics.reads, 1);
                feed.inputs.push((inputs.ask, row));
                feed.reads.push((conn, req));
            }
            Payload::Event(rel, row) | Payload::Register(rel, row) => feed.inputs.push((rel, row)),
            Payload::Query {
                req,
                request,
                protocol,
                may_refer,
                ..
            } => {
                Metrics::add(&self.metrics.queries, 1);
                if let Some(conn) = self.context.outbox.conn(conn) {
                    self.queries.open(conn, req, *request, protocol, may_refer);
                }
            }
            Payload::Backup(request) => request.serve(&self.rules, self.applied),
            Payload::Credit { req, credit } => self.queries.grant(conn, req, credit),
            Payload::Flushed { session, number } => feed
                .inputs
                .extend(self.queries.flushed(conn, session, number)),
            Payload::Cancel { req } => self.queries.cancel(conn, Some(req)),
            Payload::Closed => {
                self.queries.cancel(conn, None);
                feed.inputs.push((inputs.closed, input::closed(conn)));
            }
        }
    }
}

fn no_space() -> boomfs_wire::Failure {
    errno::failure(
        errno::ENOSPC,
        "the NameNode's log disk is full; free some space on it (acknowledged changes are safe)",
    )
}
