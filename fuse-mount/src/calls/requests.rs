//! Interruption of requests that wait for the cluster.
//!
//! The kernel sends one `FUSE_INTERRUPT` for the first signal, whether or not the program handles it. A lock wait ends
//! there. Programs do not expect EINTR from other file operations, so those end only when the caller is being killed.
//!
//! Such a request is *abandoned*: the kernel gets EINTR, and the operation runs to completion in the background. It is
//! never cancelled halfway.
//!
//! **Invariant:** an abandoned change completes before any later request on the same inode starts. The kernel has
//! released the inode lock by then, and a late write or truncation would otherwise destroy newer data.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::cached_names::retries::{Retry, Subject};
use crate::calls::counters::Call;
use crate::hash::HashMap;
use crate::kernel::abi::RESENT;
use crate::procfs;
use boomfs_client::Ino;
use fuser::{Errno, INodeNo, Request, RequestId};
use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::SetOnce;

/// Time for an interrupted request to complete normally, so that a killed program's files are flushed when it exits.
const GRACE: Duration = Duration::from_secs(1);
/// The same for a caller outside the mount's pid namespace, whose signal may not be fatal.
const UNSEEN_GRACE: Duration = Duration::from_secs(3);
/// On a hard mount, the time limit of such a caller's other calls, once it may have been killed.
const UNSEEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for a fatal signal; the kernel does not report a second signal.
const RECHECK: Duration = Duration::from_millis(200);
/// Number of killed threads to remember. Each gets the grace period once, however many files it closes.
const KILLED: usize = 1024;

type Event = Arc<SetOnce<()>>;

/// What an abandoned request may still change. Locks are separate because taking one can wait for reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Resource {
    Inode(Ino),
    Locks(Ino),
}

/// The requests of a mount that did not complete immediately.
pub(crate) struct Requests {
    table: Mutex<Table>,
    /// Operations have no time limit.
    is_hard: bool,
}

#[derive(Default)]
struct Table {
    interrupts: HashMap<RequestId, Event>,
    /// Completion events of abandoned changes.
    abandoned: HashMap<Resource, Vec<Event>>,
    killed: VecDeque<u32>,
    /// The requests whose effect an earlier process has recorded, and that the kernel has not repeated.
    unresent: BTreeSet<u64>,
    ended: bool,
}

impl Requests {
    pub(crate) fn new(is_hard: bool) -> Requests {
        let table = Mutex::default();
        Requests { table, is_hard }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a request on an inode; for an operation on a name, that is the directory.
    pub(crate) fn begin(self: &Arc<Self>, call: Call, request: &Request, inode: INodeNo) -> Ticket {
        let effect = match call {
            Call::Lookup
            | Call::Getattr
            | Call::Readlink
            | Call::Open
            | Call::Read
            | Call::Readdir
            | Call::Fsync
            | Call::Fsyncdir
            | Call::Statfs
            | Call::Lseek
            | Call::Getxattr
            | Call::Listxattr => Effect::None,
            Call::Getlk | Call::Setlk | Call::Flush | Call::Release => Effect::Locks,
            _ => Effect::Inodes,
        };
        let id = request.request_id().0;
        if id & RESENT != 0 {
            self.table().unresent.remove(&(id & !RESENT));
        }
        Ticket {
            requests: self.clone(),
            id: request.request_id(),
            thread: request.pid(),
            arrived: Instant::now(),
            call,
            effect,
            inodes: [Some(Ino(inode.0)), None],
            retry: OnceLock::new(),
            direct: false,
            interrupt: OnceLock::new(),
            completion: OnceLock::new(),
        }
    }

    pub(crate) fn expect_resent(&self, calls: Vec<u64>) {
        self.table().unresent.extend(calls);
    }

    pub(crate) fn take_unresent(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.table().unresent)
    }

    /// Delivers an interrupt. A waiting request registers before its handler returns, and fuser repeats an interrupt
    /// that arrived earlier.
    pub(crate) fn interrupt(&self, id: RequestId) {
        if let Some(event) = self.table().interrupts.get(&id) {
            let _ = event.set(());
        }
    }

    /// Interrupts all current and future requests, because the kernel has closed the connection.
    pub(crate) fn end(&self) {
        let mut table = self.table();
        table.ended = true;
        for event in table.interrupts.values() {
            let _ = event.set(());
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    None,
    Locks,
    Inodes,
}

/// One request, from its arrival until its operation has completed.
pub(crate) struct Ticket {
    requests: Arc<Requests>,
    id: RequestId,
    pub thread: u32,
    pub arrived: Instant,
    pub call: Call,
    effect: Effect,
    pub inodes: Subject,
    /// Present if the kernel is repeating a call after ESTALE.
    pub retry: OnceLock<Retry>,
    direct: bool,
    interrupt: OnceLock<Event>,
    /// Present once the request is abandoned.
    completion: OnceLock<Event>,
}

impl Ticket {
    /// The request's ID when it was first sent.
    pub(crate) fn number(&self) -> u64 {
        self.id.0 & !RESENT
    }

    /// Whether an earlier process has read the request, and may have carried it out.
    pub(crate) fn is_resent(&self) -> bool {
        self.id.0 & RESENT != 0
    }

    /// Whether the request changes files or directories.
    pub(crate) fn is_change(&self) -> bool {
        self.effect == Effect::Inodes
    }

    /// Adds the second inode of a rename, link or copy.
    pub(crate) fn and(mut self, inode: INodeNo) -> Ticket {
        self.inodes[1] = Some(Ino(inode.0));
        self
    }

    /// Marks an open with `O_TRUNC`, which is a change.
    pub(crate) fn truncating(mut self, truncates: bool) -> Ticket {
        if truncates {
            self.effect = Effect::Inodes;
        }
        self
    }

    /// Marks direct I/O, for which the kernel waits without sending interrupts.
    pub(crate) fn direct(mut self, direct: bool) -> Ticket {
        self.direct = direct;
        self
    }

    fn inodes(&self) -> impl Iterator<Item = Ino> {
        self.inodes.into_iter().flatten()
    }

    /// Inodes whose kernel caches are wrong if the operation completes without the kernel seeing its result.
    pub(crate) fn outdated(&self) -> impl Iterator<Item = Ino> {
        self.inodes()
            .filter(|_| self.effect == Effect::Inodes || self.call == Call::Open)
    }

    fn changes(&self) -> impl Iterator<Item = Resource> {
        self.inodes().filter_map(|ino| match self.effect {
            Effect::None => None,
            Effect::Locks => Some(Resource::Locks(ino)),
            Effect::Inodes => Some(Resource::Inode(ino)),
        })
    }

    /// Waits for the abandoned changes that must precede this request.
    pub(crate) async fn predecessors(&self) {
        let earlier: Vec<Event> = {
            let table = self.requests.table();
            let used = self.inodes().map(Resource::Inode).chain(self.changes());
            used.filter_map(|resource| table.abandoned.get(&resource))
                .flatten()
                .cloned()
                .collect()
        };
        for event in earlier {
            event.wait().await;
        }
    }

    /// Completes when the caller has received a signal.
    pub(crate) async fn interrupted(&self) {
        self.interrupt_event().wait().await;
    }

    fn interrupt_event(&self) -> &Event {
        let register = || {
            let mut table = self.requests.table();
            let event = Arc::new(SetOnce::new_with(table.ended.then_some(())));
            table.interrupts.insert(self.id, event.clone());
            event
        };
        self.interrupt.get_or_init(register)
    }

    /// Runs the operation. An error means that the request is abandoned: reply with it, finish `work`, and then drop
    /// the ticket.
    pub(crate) async fn run<T>(
        &self,
        work: Pin<&mut (dyn Future<Output = T> + Send + '_)>,
    ) -> Result<T, Errno> {
        tokio::select! {
            biased;
            result = crate::calls::culprit::scope(self.id, work) => Ok(result),
            errno = self.abandon_if_killed() => Err(errno),
        }
    }

    async fn abandon_if_killed(&self) -> Errno {
        // A dying thread has already taken its signal when it closes its files, so no interrupt comes for that either.
        let is_silent = self.direct || self.call == Call::Flush;
        let interrupt = self.interrupt_event();
        if !is_silent {
            interrupt.wait().await;
        }
        let since = Instant::now();
        let had_grace = self.thread != 0 && self.requests.table().killed.contains(&self.thread);
        if !had_grace {
            tokio::time::sleep(GRACE).await;
        }
        let unseen = || {
            interrupt.initialized() && self.may_fail_spuriously() && since.elapsed() >= UNSEEN_GRACE
        };
        let is_dying = procfs::is_dying(self.thread).await;
        let errno = loop {
            let is_killed = match is_dying {
                true => Some(true),
                false => procfs::is_being_killed(self.thread).await,
            };
            if is_killed.unwrap_or_else(unseen) {
                break Errno::EINTR;
            }
            if is_killed.is_none() && self.requests.is_hard && since.elapsed() >= UNSEEN_TIMEOUT {
                break Errno::ETIMEDOUT;
            }
            tokio::time::sleep(RECHECK).await;
        };
        let completion = self.completion.get_or_init(Event::default);
        let mut table = self.requests.table();
        for resource in self.changes() {
            table
                .abandoned
                .entry(resource)
                .or_default()
                .push(completion.clone());
        }
        if !had_grace {
            table.killed.push_front(self.thread);
            table.killed.truncate(KILLED);
        }
        errno
    }

    /// Whether EINTR is safe for a caller that survives. It might repeat a change, and a failed read of a mapped page
    /// raises SIGBUS.
    fn may_fail_spuriously(&self) -> bool {
        match self.call {
            Call::Read => false,
            Call::Flush | Call::Getlk => true,
            _ => self.effect == Effect::None,
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.interrupt.get().is_some() {
            self.requests.table().interrupts.remove(&self.id);
        }
        let Some(completion) = self.completion.get() else {
            return;
        };
        let _ = completion.set(());
        let mut table = self.requests.table();
        for resource in self.changes() {
            if let Some(events) = table.abandoned.get_mut(&resource) {
                events.retain(|event| !event.initialized());
                if events.is_empty() {
                    table.abandoned.remove(&resource);
                }
            }
        }
    }
}
