//! Selects the input of one run: timers, Paxos messages, and the client and DataNode requests that can proceed.

use super::{Engine, Feed};
use crate::codec::{errno, input, steps};
use crate::metrics::Metrics;
use crate::planted::{Mistake, makes};
use crate::server::config::Reads;
use crate::server::conn::Item;
use crate::server::context::now;
use crate::server::outbox::Mail;
use crate::server::queue::{Queued, What};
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

/// Minimum number of waiting requests that a run takes.
const LEAST_SHARE: usize = 16;

impl Engine {
    /// Collects due timers, Paxos messages and one run's share of the backlog.
    pub(super) fn gather(&mut self) -> Feed {
        let mut feed = Feed::default();
        let room = self.store.log.room();
        let time = now(&self.io);
        for timer in &mut self.timers {
            if timer.due_ns <= time.mono_ns {
                timer.due_ns = time.mono_ns.saturating_add(timer.period_ns);
                feed.inputs.push((timer.rel, input::timer(time.wall_ns)));
            }
        }
        let full = room != Room::Plenty;
        if self.standing.full != full {
            self.standing.full = full;
            self.standing.refuses = false;
            feed.inputs
                .push((self.rules.inputs.space, input::space(full)));
        }
        feed.inputs.extend(self.context.inbox.take());
        let before = feed.inputs.len();
        // Take half of the backlog, so that clients process those replies while the other half runs. Taking all would
        // make clients and engine idle in turn. Commands without a waiting caller are cheaper in large batches.
        let share = self.backlog.len().div_ceil(2).max(LEAST_SHARE);
        while let Some(queued) = self.backlog.front() {
            let others = feed.inputs.len() - before - feed.commands.len();
            let enough = feed.awaited >= share
                || feed.commands.len() >= MAX_COMMANDS
                || others >= share.min(MAX_READS)
                || feed.bytes >= MAX_RUN_BYTES
                || feed.steps >= steps::MOST;
            if self.has_to_wait(queued, time) {
                self.held = true;
                break;
            }
            // At least one, however large.
            if enough {
                break;
            }
            feed.bytes += queued.what.size();
            feed.steps += queued.what.steps();
            if let Some(queued) = self.backlog.pop_front() {
                self.admit(queued, room, &mut feed);
            }
        }
        if let Some(audit) = &self.context.audit {
            let starts = audit.starts(&feed.commands);
            audit.places(&feed.commands, self.rules.paths(&starts));
        }
        feed.inputs.extend(self.ask_to_confirm(time));
        // Digests ride along with other input instead of causing a run.
        if !feed.inputs.is_empty() {
            let state = self.rules.inputs.state;
            let digests = self.digests.drain(..);
            feed.inputs.extend(digests.map(|row| (state, row)));
        }
        feed
    }

    /// Reads wait for the lease or a confirmation, and commands for a free slot. On a full disk, commands wait until
    /// the rules have decided whether to transfer leadership.
    fn has_to_wait(&self, queued: &Queued, time: Time) -> bool {
        let governs = self.standing.ballot.is_some();
        let leased =
            self.context.config.reads == Reads::Lease && self.standing.until_ns > time.mono_ns;
        // Under load, acknowledgments may arrive too late to renew the lease, but they still confirm leadership.
        let confirmed = queued.came_ns <= self.standing.confirmed_ns;
        let leads = leased || confirmed || makes(Mistake::ReadsWithoutLease);
        match &queued.what {
            // On a full disk slots may stay open for long.
            What::Command { .. } if self.standing.full => governs && !self.standing.refuses,
            What::Register(..) if self.standing.full && !self.standing.refuses => governs,
            What::Command { .. } | What::Register(..) => governs && self.standing.room <= 0,
            what => governs && !leads && self.rests_on_lead(what),
        }
    }

    /// Whether the reply requires current state. A deposed leader in a partition could otherwise misreport whether a
    /// session or a join token exists.
    fn rests_on_lead(&self, what: &What) -> bool {
        let inputs = &self.rules.inputs;
        match what {
            What::Read { stale, .. } | What::Query { stale, .. } => !stale,
            What::Backup(_) => true,
            What::Event(event, _) => {
                [inputs.hello_client, inputs.hello_newcomer, inputs.renew].contains(event)
            }
            _ => false,
        }
    }

    /// Requests confirmation of leadership if the head of the backlog needs it. One request covers all waiting reads.
    /// If it is lost, the next heartbeat serves instead.
    fn ask_to_confirm(&mut self, time: Time) -> Option<(RelId, Row)> {
        let first = self.backlog.front()?;
        let standing = &self.standing;
        let wanted = self.context.config.reads == Reads::Confirm
            && self.rests_on_lead(&first.what)
            && standing.ballot.is_some()
            && first.came_ns > standing.confirmed_ns
            && standing.asked_ns <= standing.confirmed_ns;
        wanted.then(|| {
            self.standing.asked_ns = time.mono_ns;
            (
                self.rules.inputs.confirm,
                input::confirm(self.backlog.len()),
            )
        })
    }

    fn admit(&mut self, queued: Queued, room: Room, feed: &mut Feed) {
        let Queued { conn, what, .. } = queued;
        let inputs = self.rules.inputs;
        let governs = self.standing.ballot.is_some();
        match what {
            // The connection was redirected when this NameNode stepped down.
            What::Command { .. } | What::Backup(_) if !governs => {}
            What::Read { stale: false, .. } | What::Query { stale: false, .. } if !governs => {}
            What::Event(rel, _) | What::Register(rel, _)
                if [inputs.hello_client, inputs.hello_newcomer].contains(&rel) && !governs =>
            {
                let item = self.context.not_leader();
                self.context.outbox.deliver(Mail {
                    conns: vec![(conn, item), (conn, Item::Close)],
                    ..Mail::default()
                });
            }
            What::Command { seq, .. } if room != Room::Plenty => {
                Metrics::add(&self.metrics.commands_no_space, 1);
                let result = Err(no_space());
                self.send(conn, FromNameNode::Answered { seq, result });
            }
            What::Register(..) if governs && room == Room::None => {
                let failure = no_space();
                self.send(conn, FromNameNode::Refused { failure });
                self.context.outbox.deliver(Mail::one(conn, Item::Close));
            }
            What::Command {
                seq, patient, row, ..
            } => {
                Metrics::add(&self.metrics.commands, 1);
                feed.awaited += usize::from(!patient);
                feed.inputs.push((inputs.request, row));
                feed.commands.push((conn, seq));
            }
            What::Read { req, row, .. } => {
                Metrics::add(&self.metrics.reads, 1);
                feed.inputs.push((inputs.ask, row));
                feed.reads.push((conn, req));
            }
            What::Event(rel, row) | What::Register(rel, row) => feed.inputs.push((rel, row)),
            What::Query {
                req,
                request,
                protocol,
                ..
            } => {
                Metrics::add(&self.metrics.queries, 1);
                if let Some(conn) = self.context.outbox.conn(conn) {
                    self.queries.open(conn, req, *request, protocol);
                }
            }
            What::Backup(request) => request.serve(&self.rules, self.applied),
            What::Credit { req, credit } => self.queries.grant(conn, req, credit),
            What::Flushed { session, number } => feed
                .inputs
                .extend(self.queries.flushed(conn, session, number)),
            What::Cancel { req } => self.queries.cancel(conn, Some(req)),
            What::Closed => {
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
