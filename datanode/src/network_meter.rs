//! The traffic of all data connections, and the time in which transfers wait for the network.

use crate::mutex::lock;
use boomfs_io::{Io, Meter};
use std::sync::Mutex;

const PERIOD_NS: u64 = 1_000_000_000;
/// A period with less waiting has no rate.
const MIN_BUSY_NS: u64 = 200_000_000;

pub(crate) struct NetworkMeter {
    io: Io,
    pub bytes: Meter,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    transfers: usize,
    /// When `busy_ns` was last brought up to date.
    counted_ns: u64,
    /// The time of this period with at least one transfer.
    busy_ns: u64,
    began_ns: u64,
    /// The bytes that were received and sent before this period.
    bytes_before: (u64, u64),
    rate: u64,
}

/// A transfer in progress.
pub(crate) struct Transfer<'a>(&'a NetworkMeter);

impl NetworkMeter {
    pub(crate) fn new(io: Io) -> NetworkMeter {
        NetworkMeter {
            io,
            bytes: Meter::default(),
            state: Mutex::default(),
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        let (mut state, now_ns) = (lock(&self.state), self.io.mono_ns());
        if state.transfers > 0 {
            state.busy_ns += now_ns.saturating_sub(state.counted_ns);
        }
        state.counted_ns = now_ns;
        state
    }

    pub(crate) fn transfer(&self) -> Transfer<'_> {
        self.state().transfers += 1;
        Transfer(self)
    }

    /// Bytes per second in the busier direction while there were transfers, in the last period; 0 if there is no rate.
    pub(crate) fn transfer_rate(&self) -> u64 {
        let mut state = self.state();
        if state.counted_ns - state.began_ns >= PERIOD_NS {
            let (received, sent) = (self.bytes.received(), self.bytes.sent());
            let moved = (received - state.bytes_before.0).max(sent - state.bytes_before.1);
            state.rate = match std::mem::take(&mut state.busy_ns) {
                busy_ns @ MIN_BUSY_NS.. => rate(moved, busy_ns),
                _ => 0,
            };
            (state.began_ns, state.bytes_before) = (state.counted_ns, (received, sent));
        }
        state.rate
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.0.state().transfers -= 1;
    }
}

/// Bytes per second, at least 1.
pub(crate) fn rate(bytes: u64, ns: u64) -> u64 {
    ((bytes as f64 * 1e9 / ns.max(1_000_000) as f64) as u64).max(1)
}
