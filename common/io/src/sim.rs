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
//! * A node's streams share its link, which has a rate in each direction.
//! * A stream from `Io::connect` or `Io::greet` buffers like TLS, even without keys: it accepts up to [`STREAM_BUFFER`]
//!   bytes more than the socket takes, and sends them only during a later write or flush.
//! * On a paused node, disk, network and timer operations wait, but the clocks keep running.
//! * A crash resets the node's streams and releases its locks. Operations on its old [`Io`](crate::Io) never
//!   complete. [`World::node`] starts the next incarnation.
//! * Disks track synced and unsynced contents separately ([`Unsynced`]). Directory entries become durable in order, and
//!   directories immediately.
//! * Every file and socket call can be made to fail with a resource shortage ([`Injection`]).

mod clock;
mod disk;
mod files;
mod inject;
mod net;
mod socket;
mod trace;
mod world;

pub use disk::Unsynced;
pub(crate) use files::{SimFile, SimLock};
pub use inject::{Injection, Shortage};
pub(crate) use socket::{SimListener, SimStream};
pub use world::World;

use clock::Clock;
use disk::Disk;
use net::{Interface, Net};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{fmt, io};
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

struct Shared {
    state: Mutex<State>,
    /// A node died, a partition healed or a disk resumed.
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
    incarnation: u64,
    /// Randomness for the node's programs.
    random: StdRng,
    /// Randomness for the node's disk.
    chance: StdRng,
    disk: Disk,
    clock: Clock,
    next_port: u16,
    interface: Interface,
    fail_next_sync: bool,
    injection: Option<Injection>,
    sync_delay_ms: u64,
    /// Writes and syncs wait while this is set.
    is_disk_hung: bool,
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
            incarnation: 1,
            random: stream(1),
            chance: stream(2),
            disk: Disk::new(CAPACITY),
            clock: Clock::default(),
            next_port: 40_000,
            interface: Interface::default(),
            fail_next_sync: false,
            injection: None,
            sync_delay_ms: SYNC_DELAY_MS,
            is_disk_hung: false,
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

/// One incarnation of a node.
#[derive(Clone)]
pub(crate) struct Node {
    shared: Arc<Shared>,
    name: Arc<str>,
    incarnation: u64,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({}, life {})", self.name, self.incarnation)
    }
}

impl Node {
    /// Accesses the world unless this incarnation has crashed.
    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.shared.lock();
        if state.node(&self.name).incarnation == self.incarnation {
            Some(act(&mut state))
        } else {
            None
        }
    }

    /// Like `with`, but registers the waker and returns `None` while the node is paused.
    fn poll_with<T>(&self, cx: &Context<'_>, act: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.shared.lock();
        let node = state.node(&self.name);
        if node.incarnation != self.incarnation {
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

    fn draw(&self, state: &mut State, call: &str, socket: bool) -> io::Result<()> {
        let node = state.node(&self.name);
        let Some(injection) = node.injection.as_mut().filter(|i| i.sockets || !socket) else {
            return Ok(());
        };
        let selected = injection.calls.contains(&injection.seen);
        injection.seen += 1;
        if !selected || node.chance.random_range(0..100) >= injection.percent {
            return Ok(());
        }
        injection.failed += 1;
        let shortage = injection.shortage;
        state.note(&self.name, format_args!("inject {call}: {shortage:?}"));
        Err(shortage.errno().into())
    }

    /// The injection point of a file call.
    async fn file_call(&self, call: &str) -> io::Result<()> {
        self.act(|state| self.draw(state, call, false)).await
    }

    /// The injection point of a socket call.
    fn socket_call(&self, state: &mut State, call: &str) -> io::Result<()> {
        self.draw(state, call, true)
    }
}
