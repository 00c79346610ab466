//! A pool of connections to other DataNodes. Without it, every small file would need a new connection.

use super::Downstream;
use crate::mutex::lock;
use boomfs_io::Io;
use boomfs_wire::NodeAddr;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

/// The pool holds at most `MAX_IDLE` connections, and one per `DESCRIPTORS_EACH` of the descriptor limit.
const MAX_IDLE: u64 = 64;
const DESCRIPTORS_EACH: u64 = 64;
/// Must be shorter than the peer's idle timeout.
const KEPT: Duration = Duration::from_secs(20);

/// Idle connections, oldest first, with the monotonic time in ns at which each was returned.
#[derive(Default)]
pub(crate) struct IdlePool(Mutex<VecDeque<(u64, Downstream)>>);

impl IdlePool {
    /// Takes a pooled connection. The peer may have closed it.
    pub(crate) fn take(&self, io: &Io, node: &NodeAddr) -> Option<Downstream> {
        let mut waiting = lock(&self.0);
        drop_old(io, &mut waiting);
        // The most recently used connection is the most likely to be alive.
        let at = waiting.iter().rposition(|(_, d)| d.node() == node)?;
        waiting.remove(at).map(|(_, downstream)| downstream)
    }

    /// Returns a connection to the pool. It must have no unread replies.
    pub(crate) fn keep(&self, io: &Io, downstream: Downstream) {
        let mut waiting = lock(&self.0);
        drop_old(io, &mut waiting);
        let share = io.descriptor_limit().unwrap_or(u64::MAX) / DESCRIPTORS_EACH;
        while waiting.len() as u64 >= share.clamp(1, MAX_IDLE) {
            waiting.pop_front();
        }
        waiting.push_back((io.mono_ns(), downstream));
    }
}

fn drop_old(io: &Io, waiting: &mut VecDeque<(u64, Downstream)>) {
    let now = io.mono_ns();
    let is_old = |since: u64| Duration::from_nanos(now.saturating_sub(since)) > KEPT;
    while waiting.front().is_some_and(|(since, _)| is_old(*since)) {
        waiting.pop_front();
    }
}
