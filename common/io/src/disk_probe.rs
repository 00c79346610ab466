//! Watches whether a disk completes writes, also while a server is idle.

use crate::node::Io;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

const INTERVAL: Duration = Duration::from_secs(2);
/// One probe can wait behind a large write, so the latency is the least of so many.
const KEPT: usize = 3;

/// Writes and syncs one byte at intervals, until it is dropped.
#[derive(Debug)]
pub struct DiskProbe {
    io: Io,
    times: Arc<Mutex<Times>>,
    task: JoinHandle<()>,
}

#[derive(Debug)]
struct Times {
    /// The start of the probe in progress, monotonic.
    began_ns: Option<u64>,
    took_ns: VecDeque<u64>,
}

fn lock(times: &Mutex<Times>) -> MutexGuard<'_, Times> {
    times.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DiskProbe {
    /// `path` must name an existing file whose contents mean nothing.
    #[must_use]
    pub fn start(io: &Io, path: PathBuf) -> DiskProbe {
        let times = Arc::new(Mutex::new(Times {
            began_ns: None,
            took_ns: [0; KEPT].into(),
        }));
        let task = crate::task::spawn(probe(io.clone(), path, Arc::clone(&times)));
        DiskProbe {
            io: io.clone(),
            times,
            task,
        }
    }

    /// How long the probe in progress has taken, in whole seconds.
    #[must_use]
    pub fn wait(&self) -> Duration {
        let began_ns = lock(&self.times).began_ns;
        Duration::from_secs(
            began_ns.map_or(0, |ns| self.io.mono_ns().saturating_sub(ns) / 1_000_000_000),
        )
    }

    /// The latency of recent probes, in steps of 10 ms, so that it is constant for a healthy disk.
    #[must_use]
    pub fn latency(&self) -> Duration {
        let least_ns = lock(&self.times).took_ns.iter().min().copied();
        Duration::from_millis(least_ns.unwrap_or(0) / 10_000_000 * 10)
    }
}

async fn probe(io: Io, path: PathBuf, times: Arc<Mutex<Times>>) {
    loop {
        io.sleep(INTERVAL).await;
        let began_ns = io.mono_ns();
        lock(&times).began_ns = Some(began_ns);
        // A full or failing disk has answered. The server's own writes report that.
        let _ = io.probe_disk(&path).await;
        let mut times = lock(&times);
        times.began_ns = None;
        times.took_ns.pop_front();
        times
            .took_ns
            .push_back(io.mono_ns().saturating_sub(began_ns));
    }
}

impl Drop for DiskProbe {
    fn drop(&mut self) {
        self.task.abort();
    }
}
