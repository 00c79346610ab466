//! Request counts and latency histograms.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

macro_rules! calls {
    ($($name:ident)*) => {
        /// A FUSE request type.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs, reason = "system calls have these names")]
        pub enum Call { $($name),* }

        const ALL: &[Call] = &[$(Call::$name),*];
    };
}

calls! {
    Lookup Getattr Setattr Readlink Mknod Mkdir Unlink Rmdir Symlink
    Rename Link Open Create Tmpfile Read Write Flush Fsync
    Release Readdir Fsyncdir Statfs Fallocate CopyFileRange Lseek Getlk Setlk
    Setxattr Getxattr Listxattr Removexattr
}

const KINDS: usize = ALL.len();
/// Number of power-of-two histogram buckets. The last bound, 2^31 microseconds, is 36 minutes.
const BUCKETS: usize = 32;

/// Statistics for one request type since the mount started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestStats {
    /// Requests received.
    pub begun: u64,
    /// Latency histogram: bucket n counts the requests that took 2^(n-1) to 2^n microseconds.
    pub spans: Vec<u64>,
}

impl RequestStats {
    /// Requests completed.
    pub fn answered(&self) -> u64 {
        self.spans.iter().sum()
    }

    /// Requests in progress.
    pub fn waiting(&self) -> u64 {
        self.begun.saturating_sub(self.answered())
    }

    /// The difference from an earlier sample.
    pub fn since(&self, before: &RequestStats) -> RequestStats {
        let at = |spans: &[u64], n: usize| spans.get(n).copied().unwrap_or(0);
        let less = |n| at(&self.spans, n).saturating_sub(at(&before.spans, n));
        RequestStats {
            begun: self.begun.saturating_sub(before.begun),
            spans: (0..self.spans.len()).map(less).collect(),
        }
    }

    /// An upper bound on the latency quantile `share`, in microseconds; `None` if no request has completed.
    pub fn within_us(&self, share: f64) -> Option<u64> {
        let all = self.answered();
        #[allow(clippy::cast_precision_loss, reason = "quantiles are approximate")]
        let is_enough = |count: u64| count > 0 && count as f64 >= all as f64 * share;
        let mut count = 0;
        let slot = self.spans.iter().position(|span| {
            count += span;
            is_enough(count)
        })?;
        Some(1 << slot)
    }
}

#[derive(Debug, Default)]
struct Counter {
    begun: AtomicU64,
    spans: [AtomicU64; BUCKETS],
    total_us: AtomicU64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    count: AtomicUsize,
    fewer: Notify,
    counters: [Counter; KINDS],
}

/// Reads a mount's request counters without going through the kernel, so it works while the mount hangs.
#[derive(Clone, Debug)]
pub struct Monitor(pub(crate) Arc<Counters>);

impl Monitor {
    /// The counts for each kind of request that has occurred.
    pub fn calls(&self) -> BTreeMap<Call, RequestStats> {
        self.0.served()
    }

    /// The total time taken by answered requests of one kind.
    pub fn time_in(&self, call: Call) -> Duration {
        let counter = self.0.counters.get(call as usize);
        Duration::from_micros(counter.map_or(0, |counter| counter.total_us.load(Ordering::Relaxed)))
    }
}

/// One request that is being served, until dropped.
pub(crate) struct RequestTimer {
    running: Arc<Counters>,
    call: Call,
    since: Instant,
}

impl Counters {
    pub(crate) fn enter(self: &Arc<Counters>, call: Call) -> RequestTimer {
        self.count.fetch_add(1, Ordering::SeqCst);
        if let Some(counter) = self.counters.get(call as usize) {
            counter.begun.fetch_add(1, Ordering::Relaxed);
        }
        RequestTimer {
            running: self.clone(),
            call,
            since: Instant::now(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    pub(crate) fn served(&self) -> BTreeMap<Call, RequestStats> {
        let all = ALL.iter().zip(&self.counters);
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let served = all.map(|(call, counter)| {
            // Read completions first, so that they never exceed the requests received.
            let spans = counter.spans.iter().map(load).collect();
            let begun = load(&counter.begun);
            (*call, RequestStats { begun, spans })
        });
        served.filter(|(_, served)| served.begun > 0).collect()
    }

    /// Waits until no request is in progress.
    pub(crate) async fn wait_idle(&self) {
        loop {
            let fewer = self.fewer.notified();
            tokio::pin!(fewer);
            // Register before checking, to avoid a lost wakeup.
            fewer.as_mut().enable();
            if self.count() == 0 {
                return;
            }
            fewer.await;
        }
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        let us = u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX);
        let slot = (u64::BITS - us.leading_zeros()) as usize;
        let counter = self.running.counters.get(self.call as usize);
        if let Some(counter) = counter {
            counter.total_us.fetch_add(us, Ordering::Relaxed);
        }
        if let Some(span) = counter.and_then(|counter| counter.spans.get(slot.min(BUCKETS - 1))) {
            span.fetch_add(1, Ordering::Relaxed);
        }
        if self.running.count.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.running.fewer.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn last_completed_request_wakes_waiters() {
        let running = Arc::new(Counters::default());
        let first = running.enter(Call::Read);
        let second = running.enter(Call::Read);
        assert_eq!(running.count(), 2);
        let waiter = tokio::spawn({
            let running = running.clone();
            async move { running.wait_idle().await }
        });
        drop(first);
        tokio::task::yield_now().await;
        let served = running.served();
        let read = served.get(&Call::Read).unwrap();
        assert_eq!((served.len(), read.begun, read.waiting()), (1, 2, 1));
        drop(second);
        tokio::time::timeout(Duration::from_secs(5), waiter)
            .await
            .unwrap()
            .unwrap();
        running.wait_idle().await;
    }

    #[test]
    fn histogram_bounds_latency_quantiles() {
        let served = RequestStats {
            begun: 101,
            spans: vec![0, 50, 0, 49, 0, 0, 1],
        };
        assert_eq!(served.waiting(), 1);
        assert_eq!(served.within_us(0.5), Some(2));
        assert_eq!(served.within_us(0.99), Some(8));
        assert_eq!(served.within_us(1.0), Some(64));
        let before = RequestStats {
            begun: 52,
            spans: vec![0, 50],
        };
        let since = served.since(&before);
        assert_eq!((since.begun, since.within_us(0.5)), (49, Some(8)));
        assert_eq!(RequestStats::default().within_us(0.5), None);
    }
}
