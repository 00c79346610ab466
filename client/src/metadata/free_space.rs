//! Estimates whether the DataNodes have space for everything that this client can buffer.

use crate::limits;
use crate::metadata::cache::Cache;
use crate::retry::{Deadline, nanos};
use crate::session::layer::Session;
use boomfs_io::Io;
use boomfs_wire::{Answer, Caller, ReadOp};
use std::sync::Arc;
use std::time::Duration;

/// The last report of the free space, and what has been written since the DataNodes measured it.
#[derive(Default)]
pub(super) struct FreeSpace {
    /// The bytes beyond the margin. `None` without DataNodes, or without a report that can be trusted.
    spare: Option<u64>,
    /// When the next report is due, monotonic ns.
    due_ns: u64,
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
            let (caller, deadline) = (Caller::CHECKED, Deadline::after(io, Duration::MAX));
            let asked = session.ask(&caller, &ReadOp::StatFs, deadline);
            let answer = match session.connection() {
                Some(_) => io.timeout(limits::FREE_SPACE_TIMEOUT, asked).await.ok(),
                None => None,
            };
            if let Some(Ok(Answer::StatFs(report))) = answer {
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
            self.due_ns = io.mono_ns() + nanos(limits::FREE_SPACE_TTL);
        }
        self.written[0] += bytes;
        Some(self.spare? > self.written.iter().sum())
    }
}
