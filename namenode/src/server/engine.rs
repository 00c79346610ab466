//! The engine loop: runs the rules on queued input, logs their changes and applies committed slots.

mod apply;
mod batching;
mod dispatch;
mod feed;
mod observed;
mod pacing;
mod truncation;
mod vitals;

use self::batching::Batching;
use self::pacing::Pacing;
use super::checkpointer::Checkpointer;
use super::context::{Context, now};
use super::error::ServerError;
use super::node::Rules;
use super::query::Queries;
use super::queue::{Backlog, Payload, Queued};
use super::transfer::TransferError;
use crate::changes::Recorder;
use crate::codec::{ConnId, input};
use crate::metrics::Metrics;
use crate::store::Store;
use boomfs_io::{Io, watch};
use overlog::api::Output;
use overlog::ir::RelId;
use overlog::{Row, Value};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// The input of one run.
#[derive(Default)]
struct Feed {
    inputs: Vec<(RelId, Row)>,
    commands: Vec<(ConnId, u64)>,
    /// The conditions of commands.
    expected: Vec<(RelId, Row)>,
    /// How many of the commands have a waiting caller.
    awaited: usize,
    reads: Vec<(ConnId, i64)>,
    /// Includes a timer of background work.
    has_timed_work: bool,
    bytes: usize,
    /// Estimated cost in rule steps.
    steps: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Run,
    /// With a checkpoint.
    Clean,
    /// At once, as after a crash.
    Abort,
}

/// How long the loop sleeps at most.
const IDLE: Duration = Duration::from_secs(1);

/// The time without a slot or block report after which the NameNode compacts and may write an early checkpoint.
const QUIET_NS: i64 = 2_000_000_000;

/// The keys of each view that one cycle evaluates for the first time.
const BACKFILL_KEYS: usize = 8_192;

/// The timers that start background work. Those of Paxos are never delayed.
const BACKGROUND_TIMERS: [&str; 2] = ["background_step", "every_second"];

struct Timer {
    rel: RelId,
    period_ns: i64,
    due_ns: i64,
    /// It starts background work, which [`Pacing`] may delay.
    is_background: bool,
}

impl Timer {
    /// When it fires, if background work resumes at `resume_ns`.
    fn next_ns(&self, resume_ns: i64) -> i64 {
        match self.is_background {
            true => self.due_ns.max(resume_ns),
            false => self.due_ns,
        }
    }
}

/// The leadership state, as last reported by the rules.
#[derive(Debug, Default)]
struct Leadership {
    /// The ballot, while this NameNode is the active leader.
    ballot: Option<u64>,
    /// Lease expiry on the monotonic clock, in ns.
    until_ns: i64,
    /// The latest monotonic time at which leadership is confirmed, in ns.
    confirmed_ns: i64,
    /// When confirmation was last requested.
    asked_ns: i64,
    /// How many more slots may be opened.
    room: i64,
    /// The rules have been told that the disk is nearly full.
    full: bool,
    /// Commands are rejected until disk space is available.
    refuses: bool,
    /// They also are until this monotonic time, in ns, because too many other NameNodes lack space.
    others_full_until_ns: i64,
    /// The cluster has other NameNodes.
    others: bool,
}

/// How the loop ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// A shutdown was requested.
    Stopped,
    /// A newer checkpoint was fetched, and the NameNode must boot from it.
    Reboot,
}

pub(crate) struct Engine {
    io: Io,
    pub(super) rules: Rules,
    store: Store,
    context: Arc<Context>,
    queue: mpsc::Receiver<Vec<Queued>>,
    /// Taken from the queue, not fed yet.
    backlog: Backlog,
    /// The head of the backlog is waiting for the lease or a free slot.
    held: bool,
    timers: Vec<Timer>,
    /// Slots and their values, as rows of `decided`.
    decisions: VecDeque<Row>,
    /// The monotonic time until which a follower collects `decisions`, to apply them together.
    deferred_until_ns: Option<i64>,
    applied: u64,
    /// When the last slot or block report was applied, on the monotonic clock.
    changed_ns: i64,
    pacing: Pacing,
    batching: Batching,
    vitals: vitals::Vitals,
    /// The last run left out incremental reports, if there were any.
    are_reports_paused: bool,
    /// The last cycle compacted a table, so there may be more to do.
    is_compacting: bool,
    /// Views are being evaluated for the first time.
    is_backfilling: bool,
    /// Input that is not worth a run of its own, and joins the next: digests, and votes for applied slots.
    unhurried: Vec<(RelId, Row)>,
    /// The last slot whose digest is in the log.
    digest_logged: u64,
    /// The slot up to which votes are being discarded.
    truncate_to: Option<u64>,
    /// A fatal error that the rules detected.
    fault: Option<ServerError>,
    leadership: Leadership,
    /// The checkpoint transfer in progress.
    transfer: Option<JoinHandle<Result<u64, TransferError>>>,
    queries: Queries,
    checkpointer: Checkpointer,
    metrics: Arc<Metrics>,
    /// Signaled when clients can be served, or when that depends only on other NameNodes.
    ready: Option<oneshot::Sender<()>>,
}

impl Engine {
    /// Creates an engine whose state includes all slots up to `applied`.
    pub(crate) fn new(
        rules: Rules,
        store: Store,
        context: Arc<Context>,
        queue: mpsc::Receiver<Vec<Queued>>,
        applied: u64,
        ready: oneshot::Sender<()>,
        queries: Queries,
    ) -> Engine {
        let io = context.io.clone();
        let mono_ns = now(&io).mono_ns;
        let timer = |(rel, period_ns): &(RelId, i64)| Timer {
            rel: *rel,
            period_ns: *period_ns,
            due_ns: mono_ns.saturating_add(*period_ns),
            is_background: BACKGROUND_TIMERS.contains(&rules.program.relation(*rel).name.as_str()),
        };
        let timers = rules.timers.iter().map(timer).collect();
        let checkpointer = Checkpointer::new(
            &context.config,
            &rules.program,
            &store,
            context.changes.clone(),
            context.background.clone(),
        );
        let metrics = rules.metrics.clone();
        metrics.applied_slot.store(applied, Ordering::Relaxed);
        Engine {
            vitals: vitals::Vitals::new(&rules.program, &store),
            io,
            rules,
            store,
            context,
            queue,
            backlog: Backlog::default(),
            held: false,
            timers,
            decisions: VecDeque::new(),
            deferred_until_ns: None,
            applied,
            changed_ns: mono_ns,
            pacing: Pacing::default(),
            batching: Batching::default(),
            are_reports_paused: false,
            is_compacting: false,
            is_backfilling: false,
            unhurried: Vec::new(),
            digest_logged: applied,
            truncate_to: None,
            fault: None,
            leadership: Leadership::default(),
            transfer: None,
            queries,
            checkpointer,
            metrics,
            ready: Some(ready),
        }
    }

    /// Runs until it is told to stop, or the log or a checkpoint fails.
    ///
    /// # Errors
    /// The fatal error. No message that depends on a failed write has been sent.
    pub(crate) async fn run(
        mut self,
        stopped: &mut watch::Receiver<Stop>,
    ) -> Result<Exit, ServerError> {
        let maintain = boomfs_io::boxed(super::change_log::maintain(self.context.clone()));
        let change_log = self.context.background.spawn(maintain);
        let result = match self.work(stopped).await {
            Ok(Some(Stop::Clean)) => self.close().await.map(|()| Exit::Stopped),
            Ok(Some(_)) => Ok(Exit::Stopped),
            Ok(None) => {
                // The fetched checkpoint replaces the slots from which they could be derived again.
                if let Err(e) = self.context.changes.write(true).await {
                    tracing::warn!("cannot write the change log: {e}");
                }
                self.leave().await.map(|()| Exit::Reboot)
            }
            Err(e) => Err(e),
        };
        if let Some(transfer) = self.transfer.take() {
            transfer.abort();
        }
        self.context.peers.close();
        // No writer may remain when the directory is reopened.
        change_log.abort();
        let _ = change_log.await;
        self.checkpointer.abandon().await;
        self.store.log.abandon().await;
        result
    }

    /// Returns `None` if the NameNode must boot from a fetched checkpoint.
    async fn work(
        &mut self,
        stopped: &mut watch::Receiver<Stop>,
    ) -> Result<Option<Stop>, ServerError> {
        let log = self.store.log.clone();
        let context = self.context.clone();
        let mut failure = std::pin::pin!(log.failure());
        loop {
            let asked = stopped.get();
            if asked != Stop::Run {
                return Ok(Some(asked));
            }
            if self.has_work() && !log.has_failed() {
                // Let the readers, writers and the log run.
                tokio::task::yield_now().await;
            } else {
                let pause = self.pause();
                tokio::select! {
                    biased;
                    e = &mut failure => return Err(e.into()),
                    told = stopped.changed() => match told {
                        Ok(()) => continue,
                        // The caller abandoned the start, so no stop request can arrive.
                        Err(_) => return Ok(Some(Stop::Clean)),
                    },
                    () = context.inbox.work() => {}
                    got = self.queue.recv() => self.enqueue(got.unwrap_or_default()),
                    () = self.io.sleep(pause) => {}
                }
            }
            self.held = false;
            self.take_queued();
            let started_ns = self.io.mono_ns();
            self.cycle().await?;
            self.batching.note_work(started_ns, self.io.mono_ns());
            if let Some(fault) = self.fault.take() {
                return Err(fault);
            }
            if self.has_fetched().await {
                return Ok(None);
            }
            if log.is_behind() {
                log.wait_durable(log.durable() + 1).await?;
            }
        }
    }

    /// Drains the queue, so that round-robin scheduling sees every client. The queue's byte limit bounds the backlog.
    fn take_queued(&mut self) {
        while let Ok(burst) = self.queue.try_recv() {
            self.enqueue(burst);
        }
    }

    fn enqueue(&mut self, burst: Vec<Queued>) {
        let mono_ns = now(&self.io).mono_ns;
        for queued in &burst {
            match queued.payload {
                Payload::Command { is_delegated, .. } => {
                    self.pacing.note_request(!is_delegated, mono_ns);
                }
                Payload::Read { .. } => self.pacing.note_request(false, mono_ns),
                _ => {}
            }
        }
        self.backlog.extend(burst);
    }

    fn has_work(&self) -> bool {
        (self.backlog.len() > 0 && !self.held)
            || (!self.decisions.is_empty() && self.deferred_until_ns.is_none())
            || self.context.inbox.has_work()
            || self.queries.wait_ns(&self.rules.node) == 0
            || self.checkpointer.has_work()
            || self.is_compacting
            || self.is_backfilling
    }

    /// Until the next timer is due.
    fn pause(&self) -> Duration {
        let mono_ns = now(&self.io).mono_ns;
        let idle = Duration::from_nanos(self.queries.wait_ns(&self.rules.node)).min(IDLE);
        let resume_ns = self.pacing.resume_ns();
        let timers = self.timers.iter().map(|timer| timer.next_ns(resume_ns));
        let has_reports = self.are_reports_paused && self.backlog.len() > 0;
        let next = timers
            .chain(self.deferred_until_ns)
            .chain(has_reports.then_some(resume_ns))
            .min();
        let next = next.map(|due_ns| due_ns.saturating_sub(mono_ns));
        next.map_or(idle, |ns| {
            Duration::from_nanos(u64::try_from(ns).unwrap_or(0)).min(idle)
        })
    }

    /// Runs the rules once on queued input and due timers, then once per committed slot.
    async fn cycle(&mut self) -> Result<(), ServerError> {
        let feed = self.gather();
        let has_requests = !feed.commands.is_empty() || !feed.reads.is_empty();
        let report = self.rules.inputs.report;
        if feed.inputs.iter().any(|(rel, _)| *rel == report) {
            self.changed_ns = now(&self.io).mono_ns;
        }
        let (started_ns, logged) = (self.io.mono_ns(), self.store.log.appended());
        let received = self.rules.inputs.received;
        let has_reports = feed.inputs.iter().any(|(rel, _)| *rel == received);
        let is_background = has_reports || feed.has_timed_work;
        if !feed.inputs.is_empty() {
            self.run_feed(feed);
            if is_background {
                let ended_ns = now(&self.io).mono_ns;
                self.pacing
                    .note_background_run(started_ns.cast_signed(), ended_ns);
            }
            self.defer_decisions(self.store.log.appended() > logged);
        }
        let is_loaded = has_requests || !self.decisions.is_empty();
        self.apply_decisions(started_ns).await;
        // A faulty state must not reach a checkpoint.
        self.fault.take().map_or(Ok(()), Err)?;
        if let Some((rel, row)) = self.rules.levels.raise_format(&self.context.data_dir).await {
            self.feed_one(rel, row);
        }
        if let Some((rel, row)) = self.rules.changes.as_mut().and_then(Recorder::report) {
            self.feed_one(rel, row);
        }
        if self.is_backfilling {
            self.is_backfilling = self.backfill();
        }
        let is_idle = !is_loaded && now(&self.io).mono_ns - self.changed_ns >= QUIET_NS;
        self.is_compacting = is_idle && self.rules.node.compact();
        // A checkpoint's snapshot would keep the inputs of unfinished merges in memory.
        let is_idle = is_idle && !self.is_compacting;
        let kept = self
            .checkpointer
            .step(&self.rules.node, &self.store, self.applied, is_idle)
            .await?;
        if let Some(slot) = kept {
            self.begin_truncation(slot);
        }
        self.continue_truncation();
        if is_loaded {
            self.queries.note_load();
        }
        for (rel, row) in self.queries.step(&mut self.rules) {
            self.feed_one(rel, row);
        }
        self.signal_ready();
        Ok(())
    }

    /// Does a step of the views' first evaluation, and tells the rules whether more are needed.
    fn backfill(&mut self) -> bool {
        let is_pending = self.rules.node.backfill(BACKFILL_KEYS);
        if let Some(rel) = self.rules.inputs.backfill {
            self.feed_one(rel, Row::new(&[Value::Bool(is_pending)]));
        }
        is_pending
    }

    /// A run before the loop starts.
    pub(crate) fn first(&mut self, inputs: Vec<(RelId, Row)>) {
        for (rel, row) in inputs {
            self.feed_one(rel, row);
        }
    }

    /// Reports the applied slot to the log.
    pub(crate) fn note_applied(&self) {
        self.store.log.set_applied(self.applied);
    }

    /// Dispatches the output of the initial run, and notes the size of the log that was replayed after it.
    pub(crate) fn take_start(&mut self, output: Output, replayed_bytes: u64) {
        self.checkpointer.note_replayed(replayed_bytes);
        self.dispatch(output);
        self.backfill();
    }

    /// Shuts down cleanly: transfers leadership, applies committed slots and writes a checkpoint.
    async fn close(&mut self) -> Result<(), ServerError> {
        let nonce = self.context.peers.me().nonce;
        self.feed_one(self.rules.inputs.quits, input::quits(nonce));
        while let Some(row) = self.decisions.pop_front() {
            self.apply(row);
        }
        self.fault.take().map_or(Ok(()), Err)?;
        self.leave().await?;
        let last = self.metrics.checkpoint_slot.load(Ordering::Relaxed);
        let checkpoint = match self.applied > last {
            true => {
                self.checkpointer
                    .at_end(&self.rules.node, &self.store, self.applied)
                    .await
            }
            false => Ok(()),
        };
        self.store.log.close().await?;
        match checkpoint {
            // The log is complete, so the next start merely takes longer.
            Err(ServerError::Store(e)) if e.is_shortage() => {
                tracing::warn!(
                    "cannot write a checkpoint at shutdown; the next start will replay the log: {e}"
                );
                Ok(())
            }
            other => other,
        }
    }

    /// Waits until the log is durable, then closes all connections.
    async fn leave(&mut self) -> Result<(), ServerError> {
        let log = &self.store.log;
        log.wait_durable(log.appended()).await?;
        self.context.outbox.close_all();
        Ok(())
    }
}
