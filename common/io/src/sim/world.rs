//! Running a simulation and injecting its faults.

use super::disk::{Disk, Unsynced};
use super::inject::Injection;
use super::net::Net;
use super::trace::Trace;
use super::{CAPACITY, Node, SYNC_DELAY_MS, Shared, State, files};
use crate::node::{Inner, Io};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Virtual time that a run may take.
const TIME_LIMIT: Duration = Duration::from_secs(3600);

/// A simulated cluster. Clones are the same world.
#[derive(Clone)]
pub struct World(Arc<Shared>);

impl World {
    /// A world without nodes.
    #[must_use]
    pub fn new(seed: u64) -> World {
        World(Arc::new(Shared {
            state: Mutex::new(State {
                seed,
                rng: StdRng::seed_from_u64(seed),
                passed: Duration::ZERO,
                started: None,
                time_limit: TIME_LIMIT,
                nodes: BTreeMap::new(),
                net: Net::default(),
                trace: Trace::default(),
                over: false,
            }),
            changed: Notify::new(),
        }))
    }

    /// The seed that determines this world.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.0.lock().seed
    }

    /// The current incarnation of the node with this host name, created on first use.
    #[must_use]
    pub fn node(&self, name: &str) -> Io {
        let incarnation = self.0.lock().node(name).incarnation;
        Io::new(Inner::Sim(Node {
            shared: self.0.clone(),
            name: name.into(),
            incarnation,
        }))
    }

    /// Runs a future, and what it spawns (`tokio::spawn`, `spawn_local`), in virtual time. What is
    /// still running when the future ends is dropped; disks stay for the next run.
    ///
    /// # Panics
    /// If the future exceeds the time limit (by default an hour of virtual time), or if called inside another runtime.
    #[expect(clippy::panic, reason = "a simulation that hangs is a failed test")]
    pub fn run<F: Future>(&self, future: F) -> F::Output {
        let built = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        let runtime = built.unwrap_or_else(|e| panic!("cannot start the simulator's runtime: {e}"));
        let local = tokio::task::LocalSet::new();
        let (seed, limit) = {
            let mut state = self.0.lock();
            state.over = false;
            (state.seed, state.time_limit)
        };
        let output = local.block_on(&runtime, async {
            self.0.lock().started = Some(Instant::now());
            let output = tokio::time::timeout(limit, future).await;
            let mut state = self.0.lock();
            state.passed = state.now();
            state.started = None;
            state.over = true;
            output
        });
        // Destructors may look at the clock or spawn.
        let context = runtime.enter();
        drop(local);
        drop(context);
        drop(runtime);
        output.unwrap_or_else(|_| {
            panic!("simulation with seed {seed} did not finish within {limit:?} of virtual time")
        })
    }

    /// Virtual time that has passed since the world began.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.0.lock().now()
    }

    /// One line per event: virtual time in ns, node and event. The text is capped at 64 MiB, so the last line has a
    /// digest of all events.
    #[must_use]
    pub fn trace(&self) -> String {
        self.0.lock().trace.text()
    }

    /// Adds a line to the trace.
    pub fn note(&self, what: &str) {
        self.0.lock().note("world", format_args!("{what}"));
    }

    /// Virtual time that one [`World::run`] may take.
    pub fn set_time_limit(&self, limit: Duration) {
        self.0.lock().time_limit = limit;
    }

    /// Sets the inclusive range of write latencies on streams (default 0 to 2 ms).
    pub fn set_latency_ms(&self, min: u64, max: u64) {
        self.0.lock().net.latency_ms = (min, max.max(min));
    }

    /// Sets the bytes per second of a node's link in each direction; `None` is the default of 1 Gbit/s.
    pub fn set_link_rate(&self, name: &str, rate: Option<u64>) {
        self.0.lock().node(name).interface.rate = rate;
    }

    /// Simulates a power failure in which unsynced writes survive at random ([`Unsynced::Random`]).
    pub fn crash(&self, name: &str) {
        self.crash_with(name, Unsynced::Random);
    }

    /// Crashes a node, with the given outcome for unsynced writes.
    pub fn crash_with(&self, name: &str, unsynced: Unsynced) {
        let wakers = {
            let mut state = self.0.lock();
            let node = state.node(name);
            node.incarnation += 1;
            node.paused = false;
            let sleepers = std::mem::take(&mut node.sleepers);
            node.disk.crash(unsynced, &mut node.chance);
            state.note(name, format_args!("crash {unsynced:?}"));
            let mut wakers = state.net.crash(name);
            wakers.extend(sleepers);
            wakers
        };
        self.wake(wakers);
    }

    /// Starts or heals a partition between two nodes. Bytes in flight arrive after it heals.
    pub fn partition(&self, a: &str, b: &str, on: bool) {
        self.cut(a, b, on);
        self.cut(b, a, on);
    }

    /// Starts or heals a one-way partition. New connections need both directions.
    pub fn cut(&self, from: &str, to: &str, on: bool) {
        let wakers = {
            let mut state = self.0.lock();
            let what = if on { "is not heard by" } else { "is heard by" };
            state.note(from, format_args!("{what} {to}"));
            state.net.cut(from, to, on)
        };
        self.wake(wakers);
    }

    /// Breaks the connections between two nodes, as a router that forgets them does.
    pub fn reset(&self, a: &str, b: &str) {
        let wakers = {
            let mut state = self.0.lock();
            state.note(a, format_args!("loses its connections with {b}"));
            state.net.reset(a, b)
        };
        self.wake(wakers);
    }

    /// Starts or stops refusing one node's new connections to another, as a firewall that rejects them does.
    pub fn refuse(&self, from: &str, to: &str, on: bool) {
        let (mut state, pair) = (self.0.lock(), (from.to_owned(), to.to_owned()));
        let has_changed = match on {
            true => state.net.refusals.insert(pair),
            false => state.net.refusals.remove(&pair),
        };
        if has_changed {
            let what = if on { "refused" } else { "accepted" };
            state.note(from, format_args!("is {what} by {to}"));
        }
    }

    /// Pauses a node, like SIGSTOP, or resumes it.
    pub fn pause(&self, name: &str, on: bool) {
        let wakers = {
            let mut state = self.0.lock();
            state.note(
                name,
                format_args!("{}", if on { "pauses" } else { "goes on" }),
            );
            let node = state.node(name);
            node.paused = on;
            if on {
                Vec::new()
            } else {
                std::mem::take(&mut node.sleepers)
            }
        };
        self.wake(wakers);
    }

    fn wake(&self, wakers: Vec<Waker>) {
        wakers.into_iter().for_each(Waker::wake);
        self.0.changed.notify_waiters();
    }

    /// Sets a node's disk size in bytes (default 64 GiB). Files use 4 KiB pages.
    pub fn set_capacity(&self, name: &str, bytes: u64) {
        self.0.lock().node(name).disk.set_capacity(bytes);
    }

    /// Makes a node's next file or directory sync fail with EIO. The affected file data is lost at the next crash, even
    /// if later syncs succeed.
    pub fn fail_next_sync(&self, name: &str) {
        self.0.lock().node(name).fail_next_sync = true;
    }

    /// Restores a disk's default capacity and latency and cancels a pending sync failure. Its contents are kept.
    pub fn mend_disk(&self, name: &str) {
        let mut state = self.0.lock();
        let node = state.node(name);
        node.fail_next_sync = false;
        node.sync_delay_ms = SYNC_DELAY_MS;
        node.disk.set_capacity(CAPACITY);
    }

    /// Makes a node's writes and syncs wait, as on a frozen filesystem, or lets them continue.
    pub fn hang_disk(&self, name: &str, on: bool) {
        self.0.lock().node(name).is_disk_hung = on;
        self.wake(Vec::new());
    }

    /// Sets a node's maximum sync latency (default 2 ms).
    pub fn set_sync_delay_ms(&self, name: &str, max: u64) {
        self.0.lock().node(name).sync_delay_ms = max;
    }

    /// How far a node's wall clock is ahead of the others, nanoseconds.
    pub fn set_clock_offset_ns(&self, name: &str, offset: i64) {
        self.0.lock().node(name).clock.set_offset_ns(offset);
    }

    /// Sets a node's clock drift from now on, in parts per million (default 0; negative is slower).
    pub fn set_clock_drift_ppm(&self, name: &str, ppm: i64) {
        let mut state = self.0.lock();
        let now = state.now();
        state.node(name).clock.set_drift(now, ppm);
    }

    /// Crashes a node and replaces its disk with an empty one.
    pub fn crash_and_lose_disk(&self, name: &str) {
        self.crash_with(name, Unsynced::Lost);
        let mut state = self.0.lock();
        state.note(name, format_args!("has a new disk"));
        state.node(name).disk = Disk::new(CAPACITY);
    }

    /// A node's files and their contents, including unsynced writes.
    pub fn seen(&self, name: &str) -> Vec<(PathBuf, Vec<u8>)> {
        self.0.lock().node(name).disk.seen()
    }

    /// A node's files and their contents as they would be after a crash with [`Unsynced::Lost`].
    pub fn stored(&self, name: &str) -> Vec<(PathBuf, Vec<u8>)> {
        self.0.lock().node(name).disk.stored()
    }

    /// Flips bits in one byte of a file to simulate silent corruption.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn corrupt(&self, name: &str, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let mut state = self.0.lock();
        state.note(
            name,
            format_args!("rot {} at {offset} by {mask:#04x}", path.display()),
        );
        state
            .node(name)
            .disk
            .corrupt(&files::normalize(path), offset, mask)
    }

    /// Makes calls of a node fail, across restarts, until [`World::end_injection`].
    pub fn inject(&self, name: &str, injection: Injection) {
        self.0.lock().node(name).injection = Some(injection);
    }

    /// Ends the injection on a node and returns how many calls it failed.
    pub fn end_injection(&self, name: &str) -> u64 {
        let injection = self.0.lock().node(name).injection.take();
        injection.map_or(0, |injection| injection.failed)
    }

    /// Limits the number of files and directories on a node's disk; `None` removes the limit.
    pub fn set_inode_limit(&self, name: &str, limit: Option<u64>) {
        self.0.lock().node(name).disk.inode_limit = limit;
    }

    /// Limits the number of files that a node has open; `None` removes the limit. Sockets are not counted.
    pub fn set_descriptor_limit(&self, name: &str, limit: Option<u64>) {
        self.0.lock().node(name).disk.descriptor_limit = limit;
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World")
            .field("seed", &self.0.lock().seed)
            .finish_non_exhaustive()
    }
}
