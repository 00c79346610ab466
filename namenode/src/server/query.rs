//! Schedules queries and subscriptions on the engine thread, in slices between runs of the rules.
//!
//! An idle NameNode gives queries all of its time. Under filesystem load, scans and subscription updates each have
//! their own bounded share, so an update does not wait for a scan.

mod budget;
mod delivery;
mod flush;
mod job;
mod policies;
mod referral;
mod share;
mod start;

use super::config::QueryOptions;
use super::conn::{Conn, Item};
use super::node::Rules;
use super::outbox::{Outbox, Outgoing};
use super::peers::Peers;
use crate::codec::{ConnId, errno};
use boomfs_io::Io;
use boomfs_wire::{FromNameNode, QueryRequest};
use budget::{Budget, QUERIES_IN_TOTAL, QUERIES_PER_CERTIFICATE, Usage};
use delivery::Delivery;
pub(crate) use delivery::{Protocol, failed};
use flush::Decision;
pub(crate) use flush::FlushEvents;
use job::{Class, Job, Outcome};
use overlog::Row;
use overlog::ir::{Program, RelId};
use overlog::node::Node;
use policies::Policies;
pub(crate) use policies::PolicyEvents;
pub(crate) use referral::ReferralEvents;
use share::{MS, Share};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Slices of one class between two runs, at most.
const SLICES_PER_TURN: usize = 16;
/// Entries of dropped results that are freed between two runs.
const RECLAIM_STEPS: u64 = 4_096;
/// How often budgets are refreshed and progress is reported.
const REVIEW_NS: u64 = 500 * MS;
/// How often a full socket is checked for space.
const SOCKET_POLL_NS: u64 = 2 * MS;
/// A query whose reader takes nothing for this long is cancelled, which releases its snapshot.
const STALL_MINUTES: u64 = 10;

const CLASSES: [Class; 2] = [Class::Updates, Class::Scans];

/// The open queries.
pub(crate) struct Queries {
    io: Io,
    options: QueryOptions,
    flush: Option<FlushEvents>,
    referral: Option<ReferralEvents>,
    /// By a number that ascends with their arrival. A flush requested for one therefore covers all earlier ones.
    jobs: BTreeMap<u64, Job>,
    arrivals: u64,
    slices: u64,
    updates: Share,
    scans: Share,
    policies: Policies,
    review_ns: u64,
    stored_rows: u64,
    has_garbage: bool,
}

impl Queries {
    pub(crate) fn new(io: Io, options: QueryOptions, program: &Program) -> Queries {
        Queries {
            io,
            options,
            flush: FlushEvents::find(program),
            referral: ReferralEvents::find(program),
            jobs: BTreeMap::new(),
            arrivals: 0,
            slices: 0,
            // Updates never end, so their limit also spans the 20 ms between the batches of a mount.
            updates: Share::new(6, 25 * MS),
            scans: Share::new(25, 5 * MS),
            policies: Policies::new(program),
            review_ns: 0,
            stored_rows: 0,
            has_garbage: false,
        }
    }

    /// Admits a query, or tells its sender why not.
    pub(crate) fn open(
        &mut self,
        conn: Arc<Conn>,
        req: u64,
        request: QueryRequest,
        protocol: Protocol,
        may_refer: bool,
    ) {
        let own = self
            .jobs
            .values()
            .filter(|job| job.delivery.conn.line == conn.line)
            .count();
        let delivery = Delivery::new(conn, req, protocol);
        let refusal = if own >= QUERIES_PER_CERTIFICATE {
            format!(
                "this certificate has reached its limit of {own} open queries; close some first"
            )
        } else if self.jobs.len() >= QUERIES_IN_TOTAL {
            format!(
                "the NameNode has reached its limit of {QUERIES_IN_TOTAL} open queries; try again later"
            )
        } else if self.find(delivery.conn.id, req).is_some() {
            format!("query ID {req} is already in use on this connection")
        } else {
            self.arrivals += 1;
            let offer = self.referral.filter(|_| may_refer);
            let offer = offer.map(|events| events.long(self.arrivals));
            let job = Job::new(request, delivery, offer, self.io.mono_ns());
            self.jobs.insert(self.arrivals, job);
            return;
        };
        delivery.fail(errno::EINVAL, refusal);
    }

    fn find(&mut self, conn: ConnId, req: u64) -> Option<&mut Delivery> {
        let mut all = self.jobs.values_mut().map(|job| &mut job.delivery);
        all.find(|delivery| (delivery.conn.id, delivery.req) == (conn, req))
    }

    pub(crate) fn grant(&mut self, conn: ConnId, req: u64, credit: u64) {
        if let Some(delivery) = self.find(conn, req) {
            delivery.grant(credit);
        }
    }

    /// Cancels one query of a connection, or all of them.
    pub(crate) fn cancel(&mut self, conn: ConnId, req: Option<u64>) {
        self.jobs.retain(|_, job| {
            job.delivery.conn.id != conn || req.is_some_and(|req| req != job.delivery.req)
        });
    }

    /// The rules' input for a client's acknowledgement of a flush.
    pub(crate) fn flushed(&self, conn: ConnId, session: u64, number: u64) -> Option<(RelId, Row)> {
        Some(self.flush?.ack(conn, session, number))
    }

    /// Carries out an observed event of the rules, if it concerns a referral, a flush or a policy.
    pub(crate) fn observe(&mut self, rel: RelId, row: &Row, outbox: &Outbox, peers: &Peers) {
        if let Some(referral) = self.referral.and_then(|events| events.decision(rel, row)) {
            if let Some(addr) = peers.host(referral.follower)
                && let Some(job) = self.jobs.remove(&referral.number)
            {
                job.delivery.refer(addr, referral.slot);
            }
            return;
        }
        match self.flush.and_then(|events| events.decision(rel, row)) {
            Some(Decision::Request { conn, number }) => {
                outbox.deliver(Outgoing::one(
                    conn,
                    Item::message(FromNameNode::Flush { number }),
                ));
            }
            Some(Decision::Start { number, late }) => {
                if let Some(job) = self.jobs.get_mut(&number)
                    && let Err(why) = job.release(&late)
                {
                    job.delivery.fail(errno::EIO, why);
                    self.jobs.remove(&number);
                }
            }
            None => self.policies.observe(rel, row, self.io.mono_ns()),
        }
    }

    /// Records that the engine has just served the filesystem.
    pub(crate) fn note_load(&mut self) {
        let now_ns = self.io.mono_ns();
        self.updates.note_load(now_ns);
        self.scans.note_load(now_ns);
        self.policies.note_load(now_ns);
    }

    fn share(&mut self, class: Class) -> &mut Share {
        match class {
            Class::Updates => &mut self.updates,
            Class::Scans => &mut self.scans,
        }
    }

    /// The time until [`Queries::step`] has work, unless a message or a change comes first.
    pub(crate) fn wait_ns(&self, node: &Node) -> u64 {
        let policies_ns = self.policies.due_ns();
        if self.jobs.is_empty() && !self.has_garbage {
            return policies_ns.map_or(u64::MAX, |ns| ns.saturating_sub(self.io.mono_ns()));
        }
        let now_ns = self.io.mono_ns();
        let mut first_ns = if self.has_garbage {
            self.scans.due_ns()
        } else {
            self.review_ns
        };
        for (class, share) in CLASSES.into_iter().zip([&self.updates, &self.scans]) {
            for job in self.jobs.values() {
                if let Some(due_ns) = job.due_ns(node, class) {
                    let socket_ns = if job.delivery.may_send() {
                        0
                    } else {
                        now_ns + SOCKET_POLL_NS
                    };
                    first_ns = first_ns.min(due_ns.max(share.due_ns()).max(socket_ns));
                }
            }
        }
        first_ns
            .min(policies_ns.unwrap_or(u64::MAX))
            .saturating_sub(now_ns)
    }

    /// Runs the slices that are due. Returns inputs for the rules.
    pub(crate) fn step(&mut self, rules: &mut Rules) -> Vec<(RelId, Row)> {
        let budget = |rows| Budget::new(self.options, rows);
        let mut inputs = self.policies.step(rules, &self.io, &budget);
        let now_ns = self.io.mono_ns();
        // Decided first, so that scans cannot use up the share before any memory is freed.
        let reclaims = self.has_garbage && self.scans.due_ns() <= now_ns;
        if !self.jobs.is_empty() {
            if now_ns >= self.review_ns {
                self.review(&mut rules.node, now_ns);
            }
            for class in CLASSES {
                self.run_class(rules, class, &mut inputs);
            }
        }
        let start_ns = reclaims.then(|| self.io.mono_ns());
        self.has_garbage = rules.node.reclaim(if reclaims { RECLAIM_STEPS } else { 0 });
        if let Some(start_ns) = start_ns {
            self.scans.charge(start_ns, self.io.mono_ns());
        }
        inputs
    }

    fn run_class(&mut self, rules: &mut Rules, class: Class, inputs: &mut Vec<(RelId, Row)>) {
        let mut now_ns = self.io.mono_ns();
        // Under load a turn may spend what the share has saved. Otherwise the next request must not wait long.
        let until_ns = now_ns
            + if self.share(class).is_limited(now_ns) {
                4 * MS
            } else {
                MS
            };
        for _ in 0..SLICES_PER_TURN {
            if now_ns >= until_ns || self.share(class).due_ns() > now_ns {
                break;
            }
            let is_due = |job: &Job| {
                job.due_ns(&rules.node, class)
                    .is_some_and(|due_ns| due_ns <= now_ns)
            };
            let ready = self
                .jobs
                .iter()
                .filter(|(_, job)| is_due(job) && job.delivery.may_send());
            // Round-robin, but new updates go first: most need only one slice.
            let Some((&number, _)) =
                ready.min_by_key(|(_, job)| (!job.is_between_updates(), job.turn))
            else {
                break;
            };
            let input = self.run_slice(rules, number);
            let end_ns = self.io.mono_ns();
            self.share(class).charge(now_ns, end_ns);
            now_ns = end_ns;
            // A query that is offered to a follower must send no row before the rules have decided.
            if let Some(input) = input {
                return inputs.push(input);
            }
        }
    }

    fn run_slice(&mut self, rules: &mut Rules, number: u64) -> Option<(RelId, Row)> {
        let mut job = self.jobs.remove(&number)?;
        self.slices += 1;
        job.turn = self.slices;
        job.stored_rows = job.stored_rows.max(self.stored_rows);
        let (budget, others) = (
            Budget::new(self.options, job.stored_rows),
            self.competing_usage(&job),
        );
        let flush = self.flush.map(|events| (events, number));
        let input = match job.work(rules, &self.io, budget.limits(others), flush) {
            Ok(Outcome::Continues) => None,
            Ok(Outcome::Asks(input)) => Some(input),
            Ok(Outcome::Finished) => return None,
            Err(error) => {
                job.delivery
                    .fail(errno::EINVAL, budget.with_remedy(error, others));
                return None;
            }
        };
        self.jobs.insert(number, job);
        input
    }

    /// The memory that counts against a job. A live subscription competes only with other live subscriptions, so a
    /// runaway query cannot end it.
    fn competing_usage(&self, job: &Job) -> Usage {
        let mut usage = Usage::default();
        for other in self
            .jobs
            .values()
            .filter(|other| other.is_live() || !job.is_live())
        {
            usage.total += other.bytes();
            if other.delivery.conn.line == job.delivery.conn.line {
                usage.certificate += other.bytes();
            }
        }
        usage
    }

    /// Refreshes budgets, reports progress, and cancels queries whose readers have stalled.
    fn review(&mut self, node: &mut Node, now_ns: u64) {
        self.review_ns = now_ns + REVIEW_NS;
        self.stored_rows = node.stored_rows();
        self.limit_queued_changes();
        self.jobs.retain(|_, job| {
            if job.delivery.may_send() {
                job.unblocked_ns = now_ns;
                if !job.is_live() {
                    job.delivery.report_progress(None);
                }
            }
            let has_stalled =
                now_ns.saturating_sub(job.unblocked_ns) >= STALL_MINUTES * 60_000 * MS;
            if has_stalled {
                let why = format!(
                    "the query was canceled because its result was not read for {STALL_MINUTES} \
                                   minutes; run it again"
                );
                job.delivery.fail(errno::ECANCELED, why);
            }
            !has_stalled
        });
    }

    /// Subscriptions queue changes while they do not run, so their limits must follow the others' growth meanwhile.
    fn limit_queued_changes(&mut self) {
        // Bytes by certificate (`None`: all), and by whether only live subscriptions count.
        let mut held: BTreeMap<(Option<u64>, bool), u64> = BTreeMap::new();
        for job in self.jobs.values() {
            for line in [None, Some(job.delivery.conn.line)] {
                *held.entry((line, false)).or_default() += job.bytes();
                *held.entry((line, true)).or_default() +=
                    if job.is_live() { job.bytes() } else { 0 };
            }
        }
        for job in self.jobs.values_mut() {
            job.stored_rows = job.stored_rows.max(self.stored_rows);
            let beside = |line| {
                held.get(&(line, job.is_live()))
                    .map_or(0, |bytes| bytes - job.bytes())
            };
            let others = Usage {
                certificate: beside(Some(job.delivery.conn.line)),
                total: beside(None),
            };
            if let Some(stream) = job.stream() {
                stream.set_limits(Budget::new(self.options, job.stored_rows).limits(others));
            }
        }
    }
}
