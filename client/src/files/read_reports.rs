//! Reports the files that were read to the NameNode, in batches and off the read path.

use crate::error::Error;
use crate::hash::HashMap;
use crate::metadata::dispatch::Metadata;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_wire::{Answer, Caller, Ino, ReadOp, errno};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(3);
/// A file is reported again after this time, which bounds the error if the clocks disagree on the day.
const MEMORY: Duration = Duration::from_secs(3_600);
const DAY_NS: i64 = 86_400_000_000_000;
/// The limit of `rules/reads/report_reads.olg`.
const BATCH: usize = 256;
/// Beyond this many, the reported files are forgotten.
const MAX_REPORTED: usize = 1 << 18;
/// Beyond this many, further reads go unreported. Only a long outage of the NameNodes leads there.
const MAX_PENDING: usize = 1 << 22;

#[derive(Default)]
struct State {
    /// The time of each file's last read. The key tells whether its `atime` follows.
    pending: HashMap<(bool, Ino), i64>,
    reported: HashMap<Ino, ()>,
    /// The day and the monotonic time at which `reported` was empty.
    since: (i64, u64),
    /// A task will send the pending reads.
    is_scheduled: bool,
}

pub(crate) struct ReadReports {
    meta: Arc<Metadata>,
    state: Mutex<State>,
    /// Held while reads are on their way.
    sending: tokio::sync::Mutex<()>,
}

impl ReadReports {
    pub(crate) fn new(meta: Arc<Metadata>) -> ReadReports {
        ReadReports {
            meta,
            state: Mutex::default(),
            sending: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn note(self: &Arc<Self>, ino: Ino, atime_age: Option<Duration>) {
        let (io, sets_atime) = (&self.meta.io, atime_age.is_some());
        let at_ns = atime_age.map_or(0, |age| self.meta.stamp_read(ino, age));
        let (day, mono_ns) = (io.now_ns() / DAY_NS, io.mono_ns());
        let mut state = self.state.lock();
        if state.since.0 != day
            || mono_ns > state.since.1 + nanos(MEMORY)
            || state.reported.len() >= MAX_REPORTED
        {
            (state.reported, state.since) = (HashMap::default(), (day, mono_ns));
        }
        // The `atime` also depends on the file's changes, which only the NameNode knows.
        if state.pending.len() < MAX_PENDING
            && (sets_atime || state.reported.insert(ino, ()).is_none())
        {
            state.pending.insert((sets_atime, ino), at_ns);
            if !std::mem::replace(&mut state.is_scheduled, true) {
                boomfs_io::spawn(Arc::clone(self).send_until_recorded());
            }
        }
    }

    async fn send_until_recorded(self: Arc<Self>) {
        loop {
            self.meta.io.sleep(INTERVAL).await;
            self.send().await;
            let mut state = self.state.lock();
            // The client may have been dropped.
            if state.pending.is_empty() || Arc::strong_count(&self) == 1 {
                (state.pending, state.is_scheduled) = (HashMap::default(), false);
                return;
            }
        }
    }

    /// Sends the pending reads once. They stay pending until the NameNode has nothing left to log for them.
    pub(crate) async fn send(&self) {
        let _sending = self.sending.lock().await;
        let mut all = Vec::from_iter(std::mem::take(&mut self.state.lock().pending));
        all.sort_unstable();
        let kinds = all.chunk_by(|(one, _), (other, _)| one.0 == other.0);
        let mut is_reachable = true;
        for batch in kinds.flat_map(|kind| kind.chunks(BATCH)) {
            let outcome = match is_reachable {
                true => self.report(batch).await,
                false => Ok(false),
            };
            is_reachable &= outcome.is_ok();
            if !outcome.unwrap_or(false) {
                let pending = &mut self.state.lock().pending;
                for (key, at_ns) in batch {
                    pending.entry(*key).or_insert(*at_ns);
                }
            }
        }
    }

    /// Returns whether the reads need no further report.
    async fn report(&self, batch: &[((bool, Ino), i64)]) -> Result<bool, Error> {
        let op = ReadOp::ReportReads {
            reads: batch
                .iter()
                .map(|((_, ino), at_ns)| (*ino, *at_ns))
                .collect(),
            sets_atime: batch.iter().any(|((sets_atime, _), _)| *sets_atime),
        };
        match self.meta.read(&Caller::CHECKED, op).await {
            Ok(answer) => Ok(answer == Answer::Unrecorded(0)),
            Err(error @ Error::TimedOut { .. }) => Err(error),
            // The cluster does not record reads yet, or the client was closed.
            Err(error) => Ok(error.errno() != errno::EBUSY),
        }
    }
}
