//! Deterministic simulation of whole clusters in one thread and in virtual time.
//!
//! A [`World`] has one network and nodes with their own disks. Code runs on a tokio current-thread runtime with a
//! paused clock, which jumps forward when no task can run. Latencies, crash outcomes and random numbers derive from the
//! seed, so equal seeds give identical [`World::trace`] output. The simulated code must be deterministic too: no
//! dependence on `HashMap` order, no `select!` without `biased`, no threads, and [`crate::watch`] instead of tokio's.
//!
//! The model:
//! * Time has the 1 ms resolution of tokio's timers.
//! * Streams are ordered and reliable, and buffer at most [`STREAM_BUFFER`] bytes each way. Each write has a random
//!   latency. A partition delays bytes until it heals, as with TCP.
//! * On a paused node, disk, network and timer operations wait, but the clocks keep running.
//! * A crash resets the node's streams and releases its locks. Operations on its old [`Io`] never complete.
//!   [`World::node`] starts the next incarnation.
//! * Disks track synced and unsynced contents separately ([`Unsynced`]). Directory entries become durable in order, and
//!   directories immediately.
//! * Every file and socket call can be made to fail with a resource shortage ([`Injection`]).

mod clock;
mod disk;
mod files;
mod inject;
mod net;
mod trace;

pub use disk::Unsynced;
pub(crate) use files::{SimFile, SimLock};
pub use inject::{Injection, Shortage};
pub(crate) use net::{SimListener, SimRead, SimStream, SimWrite};

use crate::Io;
use clock::Clock;
use disk::Disk;
use net::Net;
use rand::rngs::StdRng;
use rand::{Rng, RngCore, SeedableRng};
use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use trace::Trace;

/// Bytes buffered in each direction of a stream before the writer blocks.
pub const STREAM_BUFFER: usize = 64 << 10;

/// The wall clock when a world begins: 2026-01-01, nanoseconds since the epoch.
const EPOCH_NS: i64 = 1_767_225_600_000_000_000;

/// Space of a new node, bytes.
const CAPACITY: u64 = 64 << 30;

/// Default maximum sync latency, in ms.
const SYNC_DELAY_MS: u64 = 2;

/// Virtual time that a run may take.
const TIME_LIMIT: Duration = Duration::from_secs(3600);

/// A simulated cluster. Clones are the same world.
#[derive(Clone)]
pub struct World(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// A node died or a partition healed.
    changed: Notify,
}

struct State {
    seed: u64,
    /// Randomness for the network.
    rng: StdRng,
    /// Time that passed in runs before this one.
    passed: Duration,
    started: Option<Instant>,
    time_limit: Duration,
    nodes: BTreeMap<Arc<str>, NodeState>,
    net: Net,
    trace: Trace,
    /// The run has ended and tasks are being dropped, so tracing is off.
    over: bool,
}

struct NodeState {
    life: u64,
    /// Randomness for the node's programs.
    random: StdRng,
    /// Randomness for the node's disk.
    chance: StdRng,
    disk: Disk,
    clock: Clock,
    next_port: u16,
    fail_next_sync: bool,
    injection: Option<Injection>,
    sync_delay_ms: u64,
    /// No operation completes while this is set.
    paused: bool,
    /// Tasks to wake on resume.
    sleepers: Vec<Waker>,
}

impl State {
    fn now(&self) -> Duration {
        self.passed
            + self
                .started
                .map_or(Duration::ZERO, |started| started.elapsed())
    }

    fn note(&mut self, node: &str, what: fmt::Arguments<'_>) {
        if !self.over {
            let at = self.now();
            self.trace.add(at, node, what);
        }
    }

    #[expect(clippy::expect_used, reason = "it has just been put there")]
    fn node(&mut self, name: &str) -> &mut NodeState {
        // Hot path: the entry API would copy the name.
        if !self.nodes.contains_key(name) {
            let new = NodeState::new(self.seed, name);
            self.nodes.insert(name.into(), new);
        }
        self.nodes.get_mut(name).expect("the node")
    }
}

impl NodeState {
    fn new(seed: u64, name: &str) -> NodeState {
        let of_name = u64::from(crc32c::crc32c(name.as_bytes()));
        let stream = |n: u64| StdRng::seed_from_u64(seed ^ (of_name << 8 | n).rotate_left(20));
        NodeState {
            life: 1,
            random: stream(1),
            chance: stream(2),
            disk: Disk::new(CAPACITY),
            clock: Clock::default(),
            next_port: 40_000,
            fail_next_sync: false,
            injection: None,
            sync_delay_ms: SYNC_DELAY_MS,
            paused: false,
            sleepers: Vec::new(),
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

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

    /// The current incarnation of the node with this host name, created on first use.
    #[must_use]
    pub fn node(&self, name: &str) -> Io {
        let life = self.0.lock().node(name).life;
        Io::new(crate::Inner::Sim(Node {
            shared: self.0.clone(),
            name: name.into(),
            life,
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
    pub fn set_latency_ms(&self, least: u64, most: u64) {
        self.0.lock().net.latency_ms = (least, most.max(least));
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
            node.life += 1;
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

    /// Sets a node's maximum sync latency (default 2 ms).
    pub fn set_sync_delay_ms(&self, name: &str, most: u64) {
        self.0.lock().node(name).sync_delay_ms = most;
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
            .corrupt(&files::place(path), offset, mask)
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World")
            .field("seed", &self.0.lock().seed)
            .finish_non_exhaustive()
    }
}

/// One incarnation of a node.
#[derive(Clone)]
pub(crate) struct Node {
    shared: Arc<Shared>,
    name: Arc<str>,
    life: u64,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({}, life {})", self.name, self.life)
    }
}

impl Node {
    /// Accesses the world unless this incarnation has crashed.
    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.shared.lock();
        if state.node(&self.name).life == self.life {
            Some(act(&mut state))
        } else {
            None
        }
    }

    /// Like `with`, but registers the waker and returns `None` while the node is paused.
    fn poll_with<T>(&self, cx: &Context<'_>, act: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.shared.lock();
        let node = state.node(&self.name);
        if node.life != self.life {
            return None;
        }
        if node.paused {
            node.sleepers.push(cx.waker().clone());
            return None;
        }
        Some(act(&mut state))
    }

    /// Accesses the world once the node is not paused. Never completes after a crash.
    async fn act<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        let mut act = Some(act);
        poll_fn(|cx| {
            let done = self.poll_with(cx, |state| act.take().map(|act| act(state)));
            done.flatten().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Returns the value, or never completes after a crash.
    pub(crate) async fn while_alive<T>(&self, value: T) -> T {
        self.act(|_| ()).await;
        value
    }

    pub(crate) fn now_ns(&self) -> i64 {
        let mut state = self.shared.lock();
        let now = state.now();
        EPOCH_NS.saturating_add(state.node(&self.name).clock.wall_ns(now))
    }

    pub(crate) fn mono_ns(&self) -> u64 {
        let mut state = self.shared.lock();
        let now = state.now();
        state.node(&self.name).clock.mono_ns(now)
    }

    pub(crate) fn random_u64(&self) -> u64 {
        self.shared.lock().node(&self.name).random.next_u64()
    }

    /// Converts a duration on the node's clock to world time.
    pub(crate) fn true_span(&self, d: Duration) -> Duration {
        self.shared.lock().node(&self.name).clock.true_span(d)
    }

    pub(crate) async fn sleep(&self, d: Duration) {
        tokio::time::sleep(self.true_span(d)).await;
        self.while_alive(()).await;
    }

    /// Waits for one network latency.
    async fn latency(&self) {
        let wait = self.act(|state| state.net.latency(&mut state.rng)).await;
        tokio::time::sleep(wait).await;
        self.while_alive(()).await;
    }

    /// Yields at random, so that disk operations interleave.
    async fn pause(&self) {
        if self
            .act(|state| state.node(&self.name).chance.random_bool(0.25))
            .await
        {
            tokio::task::yield_now().await;
        }
    }
}
