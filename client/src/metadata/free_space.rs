//! Estimates whether the DataNodes have space for everything that this client can buffer.

use crate::limits;
use crate::metadata::cache::Cache;
use crate::retry::{Deadline, nanos};
use crate::session::submit::Session;
use boomfs_io::Io;
use boomfs_wire::{Answer, Caller, ReadOp};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The last report of the free space, and what has been written since the DataNodes measured it.
#[derive(Default)]
pub(super) struct FreeSpace {
    /// The bytes beyond the margin. `None` without DataNodes, or without a report that can be trusted.
    spare: Option<u64>,
    /// When the last report has arrived, and when the next is due, monotonic ns.
    reported_ns: u64,
    due_ns: u64,
    /// A request for which no call waits, with the time of its answer. No other is sent meanwhile.
    request: Option<JoinHandle<Option<(Answer, u64)>>>,
    /// The bytes written since the last report, and before each of the two last ones.
    written: [u64; 3],
}

impl FreeSpace {
    /// Counts a write of so many new bytes, and returns whether it is far from filling the cluster. `None` if that is
    /// unknown.
    pub(super) async fn admit(
        &mut self,
        io: &Io,
        session: &Arc<Session<Cache>>,
        bytes: u64,
    ) -> Option<bool> {
        if self.due_ns <= io.mono_ns() {
            self.refresh(io, session).await;
            self.due_ns = io.mono_ns() + nanos(limits::FREE_SPACE_TTL);
        }
        self.written[0] += bytes;
        Some(self.spare? > self.written.iter().sum())
    }

    async fn refresh(&mut self, io: &Io, session: &Arc<Session<Cache>>) {
        if let Some(late) = self.request.take_if(|request| request.is_finished()) {
            self.record(late.await.ok().flatten());
        }
        let mut answer = None;
        if self.request.is_none() && session.connection().is_some() {
            let (session, deadline) = (Arc::clone(session), Deadline::after(io, Duration::MAX));
            let clock = io.clone();
            let mut request = boomfs_io::spawn(async move {
                let (caller, op) = (Caller::CHECKED, ReadOp::StatFs);
                let answer = session.ask(&caller, &op, deadline).await.ok()?;
                Some((answer, clock.mono_ns()))
            });
            let needed = limits::JOURNAL_BYTES + self.written.iter().sum::<u64>();
            let is_recent = io.mono_ns() < self.reported_ns + nanos(limits::AMPLE_SPACE_TTL);
            if is_recent && self.spare > Some(needed) {
                self.request = Some(request);
                return;
            }
            let within = match self.due_ns {
                0 => limits::FIRST_FREE_SPACE_TIMEOUT,
                _ => limits::FREE_SPACE_TIMEOUT,
            };
            match io.timeout(within, &mut request).await {
                Ok(done) => answer = done.ok().flatten(),
                Err(_) => self.request = Some(request),
            }
        }
        self.record(answer);
    }

    fn record(&mut self, answer: Option<(Answer, u64)>) {
        if let Some((Answer::StatFs(report), at_ns)) = answer {
            self.reported_ns = at_ns;
            // A DataNode accepts a new block only if it has space for a full one.
            let blocks = report.block_size.saturating_mul(2);
            let margin = limits::CLOSING_TOTAL.saturating_add(blocks);
            let free = report.free / u64::from(report.replication.max(1));
            self.spare = (report.capacity > 0).then(|| free.saturating_sub(margin));
            self.written = [0, self.written[0], self.written[1]];
        } else {
            // No call must wait for a cluster that does not answer.
            self.spare.take_if(|spare| *spare == 0);
            self.written = [0; 3];
        }
    }
}
