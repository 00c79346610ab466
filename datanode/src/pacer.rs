//! A bandwidth limit that concurrent transfers share.

use crate::mutex::lock;
use boomfs_io::Io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) struct Pacer {
    /// Bytes per second; 0 means unlimited.
    rate: AtomicU64,
    /// When the next transfer may start, in monotonic ns.
    next_ns: Mutex<u64>,
}

impl Pacer {
    pub(crate) fn new(rate: u64) -> Pacer {
        Pacer {
            rate: AtomicU64::new(rate),
            next_ns: Mutex::new(0),
        }
    }

    pub(crate) fn set_rate(&self, rate: u64) {
        self.rate.store(rate, Ordering::Relaxed);
    }

    /// Waits until earlier transfers have had their time, and reserves that of `bytes`.
    pub(crate) async fn admit(&self, io: &Io, bytes: usize) {
        let rate = self.rate.load(Ordering::Relaxed);
        let Some(span_ns) = (bytes as u64)
            .saturating_mul(1_000_000_000)
            .checked_div(rate)
        else {
            return;
        };
        let now_ns = io.mono_ns();
        let start_ns = {
            let mut next_ns = lock(&self.next_ns);
            let start_ns = now_ns.max(*next_ns);
            *next_ns = start_ns.saturating_add(span_ns);
            start_ns
        };
        if start_ns > now_ns {
            io.sleep(Duration::from_nanos(start_ns - now_ns)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_io::sim::World;

    #[test]
    fn concurrent_transfers_share_the_rate_and_idle_time_is_not_saved() {
        let world = World::new(1);
        world.run(async {
            let (io, pacer) = (world.node("dn"), Pacer::new(1000));
            let seconds_for_ten = async || {
                let started_ns = io.mono_ns();
                let five = || async {
                    for _ in 0..5 {
                        pacer.admit(&io, 1000).await;
                    }
                };
                tokio::join!(five(), five());
                (io.mono_ns() - started_ns + 500_000_000) / 1_000_000_000
            };
            assert_eq!(seconds_for_ten().await, 9);
            io.sleep(Duration::from_secs(100)).await;
            assert_eq!(seconds_for_ten().await, 9);
            pacer.set_rate(0);
            assert_eq!(seconds_for_ten().await, 0);
        });
    }
}
