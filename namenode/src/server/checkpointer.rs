//! Background checkpoints. Between runs, the engine passes slices of a snapshot to a writer task.

use super::config::Config;
use super::error::ServerError;
use crate::changes::ChangeStore;
use crate::metrics::Metrics;
use crate::mutant::{Mutant, is_active};
use crate::store::checkpoint::{Part, Writer};
use crate::store::log::Log;
use crate::store::{SharedDir, Store, StoreError};
use overlog::ir::{Program, RelId, RelKind, TableClass};
use overlog::node::{Node, Snapshot};
use overlog::{Digest, Row};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// Rows per slice, and the most while a checkpoint is behind its schedule.
const SLICE: usize = 1_000;
const LARGEST_SLICE: usize = 64_000;

/// A checkpoint is scheduled to be complete when the log has grown by this fraction of the interval.
const SCHEDULE_PART: u64 = 2;

/// Maximum number of queued slices.
const MAX_QUEUED: usize = 4;

/// Minimum slots between checkpoints. A peer can lag this far without needing a checkpoint transfer.
const MIN_SLOTS: u64 = 1_000;

/// The interval grows by one slot per this many rows, because each checkpoint writes all rows.
const ROWS_OF_A_SLOT: u64 = 20;

/// Above this many rows, the configured intervals grow in proportion. Otherwise a large state would be written without
/// pause, and a follower could not load it before the log has moved on.
const ROWS_OF_AN_INTERVAL: u64 = 4_000_000;

/// An idle NameNode writes a checkpoint after this fraction of the interval in bytes, which shortens its next start.
const IDLE_PART: u64 = 8;

/// After a failure, the interval is divided by this.
const RETRY_PART: u64 = 4;

/// The log between two checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Interval {
    slots: u64,
    bytes: u64,
}

impl Interval {
    /// The interval for a state of this size. A small state is saved more often, which shortens replay.
    fn for_rows(self, rows: u64) -> Interval {
        let grown = |n: u64| n.max(n.saturating_mul(rows) / ROWS_OF_AN_INTERVAL);
        let slots = (rows / ROWS_OF_A_SLOT).max(MIN_SLOTS);
        Interval {
            slots: slots.min(grown(self.slots)),
            bytes: grown(self.bytes),
        }
    }

    /// How many of its `rows` a checkpoint should have written when the log has grown by `logged` since it began.
    fn rows_due(self, rows: u64, logged: Interval) -> u64 {
        let share =
            |part: u64, of: u64| rows.saturating_mul(part).saturating_mul(SCHEDULE_PART) / of;
        share(logged.slots, self.slots).max(share(logged.bytes, self.bytes))
    }
}

/// Schedules and writes checkpoints.
pub(crate) struct Checkpointer {
    configured: Interval,
    tables: Vec<RelId>,
    /// Names and numbers of columns.
    about: Vec<(String, u32)>,
    /// The first `replicated` tables are replicated; the rest are local.
    replicated: usize,
    running: Option<Running>,
    /// The slot and log size at the start of the last checkpoint.
    since: (u64, u64),
    /// The size of the log that was replayed at startup.
    replayed_bytes: u64,
    /// A checkpoint is due regardless of the interval.
    requested: bool,
    /// The last checkpoint failed, so only further log entries cause another.
    has_failed: bool,
    changes: Arc<ChangeStore>,
    /// The runtime that encodes and writes the rows.
    background: Handle,
    metrics: Arc<Metrics>,
}

struct Running {
    /// `None` once all rows were handed over.
    snapshot: Option<Snapshot>,
    pieces: Option<mpsc::Sender<(u32, Vec<Row>)>>,
    /// The rows of the state, and those handed over.
    rows: u64,
    sent: u64,
    task: JoinHandle<Result<u64, Arc<StoreError>>>,
}

impl Checkpointer {
    /// For the durable tables of a program.
    pub(crate) fn new(
        config: &Config,
        program: &Program,
        store: &Store,
        changes: Arc<ChangeStore>,
        background: Handle,
    ) -> Checkpointer {
        let (mut tables, local) = durable_tables(program);
        let replicated = tables.len();
        tables.extend(local);
        let about = |rel: &RelId| {
            let relation = program.relation(*rel);
            (
                program.stored_name(*rel).to_owned(),
                u32::try_from(relation.columns.len()).unwrap_or(u32::MAX),
            )
        };
        Checkpointer {
            configured: Interval {
                slots: config.checkpoint_slots.max(1),
                bytes: config.checkpoint_bytes.max(1),
            },
            about: tables.iter().map(about).collect(),
            tables,
            replicated,
            running: None,
            since: (store.last_checkpoint, 0),
            replayed_bytes: 0,
            requested: false,
            has_failed: false,
            changes,
            background,
            metrics: store.metrics().clone(),
        }
    }

    /// Whether the writer can take another slice or has finished.
    pub(crate) fn has_work(&self) -> bool {
        self.running.as_ref().is_some_and(|r| {
            r.task.is_finished()
                || r.pieces
                    .as_ref()
                    .is_some_and(|p| r.snapshot.is_some() && p.capacity() > 0)
        })
    }

    /// Makes the next checkpoint due now.
    pub(crate) fn request(&mut self) {
        self.requested = true;
    }

    /// Counts the log that was replayed at startup toward the interval. Otherwise it would grow with every restart.
    pub(crate) fn note_replayed(&mut self, bytes: u64) {
        self.replayed_bytes = bytes;
    }

    fn log_bytes(&self) -> u64 {
        self.replayed_bytes + self.metrics.log_bytes.load(Ordering::Relaxed)
    }

    /// Starts a checkpoint if one is due, and passes on one slice. When a checkpoint completes, returns the slot up to
    /// which votes may be discarded.
    ///
    /// # Errors
    /// A sync failed, or the checkpoint does not match the state's digest.
    pub(crate) async fn step(
        &mut self,
        node: &Node,
        store: &Store,
        slot: u64,
        is_idle: bool,
    ) -> Result<Option<u64>, ServerError> {
        let interval = self.configured.for_rows(node.digest().rows);
        if self.running.is_none() {
            let (since_slot, since_bytes) = self.since;
            let bytes = self.log_bytes().saturating_sub(since_bytes);
            let due = self.requested
                || slot.saturating_sub(since_slot) >= interval.slots
                || bytes >= interval.bytes
                || (is_idle && !self.has_failed && bytes >= interval.bytes / IDLE_PART);
            if slot > since_slot && due {
                self.begin(node, store, slot);
            }
        }
        if self.running.as_ref().is_some_and(|r| r.task.is_finished()) {
            return self.end(interval).await;
        }
        self.send_slice(interval, slot);
        Ok(None)
    }

    fn begin(&mut self, node: &Node, store: &Store, slot: u64) {
        let entry = store.log.appended();
        let slot = slot + u64::from(is_active(Mutant::CheckpointLacksLastSlot));
        let (sender, pieces) = mpsc::channel(MAX_QUEUED);
        let (state, local) = self.about.split_at(self.replicated);
        let writers = [
            store.checkpoint(Part::State, slot, state.to_vec()),
            store.checkpoint(Part::Local, entry, local.to_vec()),
        ];
        let task = self.background.spawn(boomfs_io::boxed(write(
            writers,
            self.replicated,
            store.log.clone(),
            store.shared(),
            self.changes.clone(),
            pieces,
            node.digest(),
        )));
        let snapshot = Some(node.snapshot(&self.tables));
        self.since = (slot, self.log_bytes());
        self.requested = false;
        self.running = Some(Running {
            snapshot,
            pieces: Some(sender),
            rows: node.digest().rows,
            sent: 0,
            task,
        });
    }

    /// Passes on one slice. A busy engine applies many slots between two steps, so the slices grow with the log.
    fn send_slice(&mut self, interval: Interval, slot: u64) {
        let logged = Interval {
            slots: slot.saturating_sub(self.since.0),
            bytes: self.log_bytes().saturating_sub(self.since.1),
        };
        let Some(running) = &mut self.running else {
            return;
        };
        let Some(sender) = running.pieces.clone() else {
            return;
        };
        let Ok(place) = sender.try_reserve() else {
            return;
        };
        let behind = interval
            .rows_due(running.rows, logged)
            .saturating_sub(running.sent);
        let size =
            usize::try_from(behind).map_or(LARGEST_SLICE, |rows| rows.clamp(SLICE, LARGEST_SLICE));
        let slice = running.snapshot.as_mut().and_then(|s| s.step(size));
        let slice = slice.map(|(rel, rows)| (number(&self.tables, rel), rows));
        match slice {
            Some(mut slice) => {
                if is_active(Mutant::CheckpointLacksRows) {
                    slice.1.pop();
                }
                running.sent += slice.1.len() as u64;
                place.send(slice);
            }
            None => {
                // Closing the channel tells the writer to finish.
                running.snapshot = None;
                running.pieces = None;
            }
        }
    }

    async fn end(&mut self, interval: Interval) -> Result<Option<u64>, ServerError> {
        let Some(running) = self.running.take() else {
            return Ok(None);
        };
        let outcome = match running.task.await {
            Ok(outcome) => outcome,
            Err(e) => return Err(ServerError::Thread(e.to_string())),
        };
        self.has_failed = outcome.is_err();
        let e = match outcome {
            Ok(kept) if is_active(Mutant::TruncatesTooFar) => return Ok(Some(kept + 120)),
            Ok(kept) => return Ok(Some(kept)),
            Err(e) => e,
        };
        Metrics::add(&self.metrics.checkpoints_failed, 1);
        if matches!(*e, StoreError::Sync { .. } | StoreError::Differs { .. }) {
            return Err(e.into());
        }
        tracing::warn!("checkpoint failed and will be retried; the log is intact: {e}");
        let (slot, bytes) = self.since;
        let back = |now: u64, every: u64| now.saturating_sub(every - every / RETRY_PART);
        self.since = (back(slot, interval.slots), back(bytes, interval.bytes));
        Ok(None)
    }

    /// Aborts the running checkpoint. The next start removes its files.
    pub(crate) async fn abandon(&mut self) {
        if let Some(running) = self.running.take() {
            running.task.abort();
            let _ = running.task.await;
        }
    }

    /// Writes a complete checkpoint for a clean shutdown.
    ///
    /// # Errors
    /// It cannot be written.
    pub(crate) async fn at_end(
        &mut self,
        node: &Node,
        store: &Store,
        slot: u64,
    ) -> Result<(), ServerError> {
        self.abandon().await;
        self.begin(node, store, slot);
        let Some(Running {
            mut snapshot,
            pieces,
            task,
            ..
        }) = self.running.take()
        else {
            return Ok(());
        };
        if let Some(sender) = pieces {
            while let Some((rel, rows)) = snapshot.as_mut().and_then(|s| s.next(SLICE)) {
                if sender
                    .send((number(&self.tables, rel), rows))
                    .await
                    .is_err()
                {
                    break;
                }
            }
        }
        match task.await {
            Ok(outcome) => Ok(outcome.map(|_| ())?),
            Err(e) => Err(ServerError::Thread(e.to_string())),
        }
    }
}

fn number(tables: &[RelId], rel: RelId) -> u32 {
    tables
        .iter()
        .position(|t| *t == rel)
        .and_then(|i| u32::try_from(i).ok())
        .unwrap_or(u32::MAX)
}

/// Writes both parts and returns the slot up to which votes may be discarded.
async fn write(
    writers: [Writer; 2],
    replicated: usize,
    log: Log,
    data_dir: Arc<SharedDir>,
    changes: Arc<ChangeStore>,
    mut pieces: mpsc::Receiver<(u32, Vec<Row>)>,
    digest: Digest,
) -> Result<u64, Arc<StoreError>> {
    let [mut state, mut local] = writers;
    let first_local = u32::try_from(replicated).unwrap_or(u32::MAX);
    while let Some((table, rows)) = pieces.recv().await {
        let written = match table.checked_sub(first_local) {
            None => state.rows(table, &rows).await,
            Some(table) => local.rows(table, &rows).await,
        };
        if let Err(e) = written {
            state.abandon().await;
            local.abandon().await;
            return Err(e.into());
        }
    }
    let (slot, written) = (state.slot(), state.digest());
    if written != digest {
        state.abandon().await;
        local.abandon().await;
        return Err(StoreError::differs(slot, written, digest).into());
    }
    // A start replays only the later slots.
    if let Err(e) = changes.write(true).await {
        state.abandon().await;
        local.abandon().await;
        return Err(e.into());
    }
    // A checkpoint must not contain changes that the log could still lose.
    log.wait_durable(local.slot()).await?;
    if let Err(e) = local.finish().await {
        state.abandon().await;
        return Err(e.into());
    }
    state.finish().await?;
    tracing::info!(
        "checkpoint of slot {slot}: {} rows, digest {:016x}",
        digest.rows,
        digest.sum
    );
    Ok(data_dir.prune().await?)
}

/// The tables that checkpoints hold: the replicated ones and the local ones.
pub(crate) fn durable_tables(program: &Program) -> (Vec<RelId>, Vec<RelId>) {
    let (mut replicated, mut local) = (Vec::new(), Vec::new());
    for (i, relation) in program.relations.iter().enumerate() {
        let Ok(rel) = u32::try_from(i).map(RelId) else {
            continue;
        };
        match relation.kind {
            RelKind::Table(TableClass::Local) => local.push(rel),
            RelKind::Table(TableClass::Replicated { .. }) => replicated.push(rel),
            _ => {}
        }
    }
    (replicated, local)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_grows_with_the_state() {
        let interval = |slots, bytes| Interval { slots, bytes };
        let usual = interval(5_000, 32 << 20);
        assert_eq!(usual.for_rows(10), interval(1_000, 32 << 20));
        assert_eq!(usual.for_rows(2_000_000), usual);
        assert_eq!(usual.for_rows(20_000_000), interval(25_000, 160 << 20));
        assert_eq!(interval(20, 99).for_rows(10), interval(20, 99));
    }
}
