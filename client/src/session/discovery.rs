//! Leader discovery: polls all known NameNodes in parallel and follows their redirects.
//!
//! **Invariant:** at most one handshake for the session is in flight. A NameNode replies on the session's newest
//! connection, and two addresses may reach the same NameNode. The client therefore probes as an observer first, then
//! attaches the session to the NameNode that accepted the probe.

use crate::limits;
use crate::retry::{Backoff, nanos};
use crate::session::handshake::{Connection, Handshake, handshake};
use crate::session::hooks::Hooks;
use crate::session::layer::{Phase, Session};
use boomfs_wire::{Failure, OTHER_CLUSTER, Peer, SessionId, ToNameNode, errno};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

/// The connection that stands while others are asked.
#[derive(Clone, Debug)]
pub struct CurrentLeader {
    /// This one is not asked.
    pub addr: String,
    /// Only a leader of a higher ballot is of interest.
    pub ballot: u64,
}

/// What a NameNode said last.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Last {
    NotYet,
    NotLeader,
    Refused(Failure),
    Unreachable,
}

struct Candidate {
    backoff: Backoff,
    /// Ends its wait.
    wake: Arc<Notify>,
    /// When its last try ended.
    ended_ns: u64,
    last: Last,
}

/// The session's hello to one NameNode.
struct Attaching {
    addr: String,
    ballot: u64,
    number: u64,
    task: AbortHandle,
}

/// Which hello a try says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The one that only asks who leads.
    Probe,
    /// The link's own.
    Attach,
    /// The link's own, to one that said that it leads; its number among these.
    AttachToLeader(u64),
}

/// A try that ended.
struct Tried {
    addr: String,
    purpose: Purpose,
    reply: Handshake,
}

/// See the module. Dropping it ends all tries.
pub struct Discovery<H: Hooks> {
    session: Arc<Session<H>>,
    tries: JoinSet<Tried>,
    candidates: BTreeMap<String, Candidate>,
    attaching: Option<Attaching>,
    /// Counts the session's hellos to leaders.
    attached: u64,
    current_leader: Option<CurrentLeader>,
}

impl<H: Hooks> Discovery<H> {
    /// Starts to ask all NameNodes that are known; with `above`, all others.
    pub fn start(session: &Arc<Session<H>>, current_leader: Option<CurrentLeader>) -> Self {
        let mut discovery = Discovery {
            session: Arc::clone(session),
            tries: JoinSet::new(),
            candidates: BTreeMap::new(),
            attaching: None,
            attached: 0,
            current_leader,
        };
        let all = session.state().addresses.candidates();
        // The first try of each depends on how many there are.
        for addr in &all {
            discovery.admit(addr);
        }
        for addr in all {
            discovery.retry(&addr, Duration::ZERO);
        }
        discovery
    }

    fn admit(&mut self, addr: &str) -> bool {
        let current = self
            .current_leader
            .as_ref()
            .is_some_and(|current_leader| current_leader.addr == addr);
        if current || self.candidates.contains_key(addr) {
            return false;
        }
        self.candidates.insert(
            addr.to_owned(),
            Candidate {
                backoff: Backoff::slow(),
                wake: Arc::new(Notify::new()),
                ended_ns: 0,
                last: Last::NotYet,
            },
        );
        true
    }

    /// Asks one again after a wait.
    fn retry(&mut self, addr: &str, wait: Duration) {
        let only_one = self.candidates.len() == 1 && self.current_leader.is_none();
        let purpose = if self.session.observer || only_one {
            Purpose::Attach
        } else {
            Purpose::Probe
        };
        self.spawn(addr, wait, purpose);
    }

    fn spawn(&mut self, addr: &str, wait: Duration, purpose: Purpose) -> Option<AbortHandle> {
        let candidate = self.candidates.get(addr)?;
        let (session, wake) = (Arc::clone(&self.session), Arc::clone(&candidate.wake));
        let addr = addr.to_owned();
        Some(self.tries.spawn(async move {
            if !wait.is_zero() {
                tokio::select! {
                    biased;
                    () = wake.notified() => {}
                    () = session.io.sleep(wait) => {}
                }
            }
            let reply = handshake(
                &session.io,
                &addr,
                || session.hello(purpose != Purpose::Probe),
                || session.note_error(&addr, "it took the connection and says nothing"),
            )
            .await;
            Tried {
                addr,
                purpose,
                reply,
            }
        }))
    }

    /// Waits for the connection that is to be used. Safe to cancel.
    ///
    /// # Errors
    /// The leader does not know the session any more.
    pub async fn found(&mut self) -> Result<Connection, Failure> {
        loop {
            match self.tries.join_next().await {
                Some(Ok(tried)) => {
                    if let Some(end) = self.take(tried) {
                        return end;
                    }
                }
                // It was given up for another.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }

    fn take(&mut self, tried: Tried) -> Option<Result<Connection, Failure>> {
        let Tried {
            addr,
            purpose,
            reply,
        } = tried;
        if let Purpose::AttachToLeader(number) = purpose {
            if self.attaching.as_ref().map(|e| e.number) != Some(number) {
                // Given up for another, and asked again since.
                return None;
            }
            self.attaching = None;
        }
        let attached = purpose != Purpose::Probe;
        let reply = match reply {
            Handshake::Welcome(connection) => match self.session.cluster_mismatch(&connection) {
                Some(failure) => Handshake::Refused(failure),
                None => Handshake::Welcome(connection),
            },
            other => other,
        };
        let (last, why) = match reply {
            Handshake::Welcome(connection) if self.is_superseded(&connection) => {
                let why = "it says that it leads, but so does another";
                (Last::NotLeader, why.to_owned())
            }
            Handshake::Welcome(connection) if attached => return Some(Ok(*connection)),
            Handshake::Welcome(connection) => {
                self.attach(&connection);
                return None;
            }
            Handshake::Refused(failure)
                if attached && failure.errno == errno::ESTALE && self.session.has_session() =>
            {
                return Some(Err(failure));
            }
            Handshake::Refused(failure) => {
                let why = failure.message.clone();
                if failure.errno == OTHER_CLUSTER {
                    self.session.warn_of_other_cluster(&addr, &why);
                }
                (Last::Refused(failure), why)
            }
            Handshake::NotLeader(leader) => {
                let why = match &leader {
                    Some(leader) => format!("it does not lead, it says that {leader} does"),
                    None => "it does not lead and knows of no leader".to_owned(),
                };
                if let Some(leader) = leader {
                    self.follow(&leader);
                }
                (Last::NotLeader, why)
            }
            Handshake::Unreachable(why) => (Last::Unreachable, why),
        };
        tracing::debug!(namenode = addr, "no connection: {why}");
        self.session.note_error(&addr, &why);
        let now_ns = self.session.io.mono_ns();
        let candidate = self.candidates.get_mut(&addr)?;
        candidate.last = last;
        candidate.ended_ns = now_ns;
        let wait = candidate.backoff.next(&self.session.io);
        self.retry(&addr, wait);
        if let Some(failure) = self.permanent_refusal() {
            self.session.refuse(failure);
        }
        None
    }

    /// A leader of this ballot is of no interest: one that is as high stands, or is being entered.
    fn is_superseded(&self, connection: &Connection) -> bool {
        let any = self.session.observer && self.session.config.stale;
        let current = self
            .current_leader
            .as_ref()
            .map(|current_leader| current_leader.ballot);
        let attaching = self.attaching.as_ref().map(|attaching| attaching.ballot);
        !any && current
            .max(attaching)
            .is_some_and(|ballot| connection.ballot <= ballot)
    }

    /// Brings the session to a NameNode that says that it leads.
    fn attach(&mut self, asked: &Connection) {
        if let Some(given_up) = self.attaching.take() {
            given_up.task.abort();
            let wait = limits::BACKOFF_MIN;
            self.retry(&given_up.addr, wait);
        }
        self.attached += 1;
        let number = self.attached;
        let task = self.spawn(&asked.addr, Duration::ZERO, Purpose::AttachToLeader(number));
        self.attaching = task.map(|task| Attaching {
            addr: asked.addr.clone(),
            ballot: asked.ballot,
            number,
            task,
        });
    }

    /// Asks the one that was named as leader, at once if it was not asked just now.
    fn follow(&mut self, leader: &str) {
        if !self.session.state().addresses.learn(leader) {
            return;
        }
        if self.admit(leader) {
            // The set of those that are asked stays bounded: the oldest that was learned is forgotten.
            let known = self.session.state().addresses.candidates();
            self.candidates
                .retain(|addr, _| known.iter().any(|known| known == addr));
            self.retry(leader, Duration::ZERO);
        } else if let Some(candidate) = self.candidates.get(leader) {
            let since_ns = self.session.io.mono_ns().saturating_sub(candidate.ended_ns);
            if u128::from(since_ns) >= limits::BACKOFF_MIN.as_nanos() {
                candidate.wake.notify_waiters();
            }
        }
    }

    /// What to say to who is just connecting, when nobody is left who might welcome: at least one refuses for good, and
    /// the others refuse too or do not lead.
    fn permanent_refusal(&self) -> Option<Failure> {
        let mut errno = None;
        let mut reply = Vec::new();
        for (addr, candidate) in &self.candidates {
            match &candidate.last {
                // One that is not ready says so with EAGAIN or EBUSY.
                Last::Refused(failure)
                    if !matches!(failure.errno, errno::EAGAIN | errno::EBUSY | errno::ESTALE) =>
                {
                    errno = errno.or(Some(failure.errno));
                    reply.push(format!("NameNode {addr} refuses: {}", failure.message));
                }
                Last::NotLeader => reply.push(format!("NameNode {addr} does not lead")),
                _ => return None,
            }
        }
        let errno = errno?;
        let message = match self.candidates.values().next() {
            Some(Candidate {
                last: Last::Refused(failure),
                ..
            }) if self.candidates.len() == 1 => failure.message.clone(),
            _ => reply.join("; "),
        };
        Some(Failure { errno, message })
    }
}

impl<H: Hooks> Session<H> {
    /// The first message of a connection; `enter`: to use it, otherwise only to ask who leads.
    fn hello(&self, attach: bool) -> ToNameNode {
        let state = self.state();
        let peer = if self.observer || !attach {
            Peer::Observer {
                stale: self.observer && self.config.stale,
            }
        } else {
            let session = (state.session != SessionId(0)).then_some(state.session);
            Peer::Client {
                session,
                nonce: state.nonce,
                name: self.config.name.clone(),
            }
        };
        ToNameNode::Hello {
            cluster: state.cluster,
            peer,
        }
    }

    /// What to say of a NameNode of another cluster.
    fn cluster_mismatch(&self, connection: &Connection) -> Option<Failure> {
        let known = self.state().cluster?;
        (known != connection.cluster).then(|| Failure {
            errno: OTHER_CLUSTER,
            message: format!(
                "NameNode {} belongs to cluster {}, this client to {known}",
                connection.addr, connection.cluster
            ),
        })
    }

    /// Says where a NameNode of another cluster is: at once, and again after a while.
    fn warn_of_other_cluster(&self, addr: &str, why: &str) {
        let now_ns = self.io.mono_ns();
        let mut state = self.state();
        let due = state
            .addresses
            .warned_ns
            .is_none_or(|at| now_ns.saturating_sub(at) >= nanos(limits::WARN_INTERVAL));
        if due {
            state.addresses.warned_ns = Some(now_ns);
            drop(state);
            tracing::warn!("NameNode {addr}: {why}; waiting for the right one");
        }
    }

    /// Nobody is going to welcome who is just connecting.
    fn refuse(&self, failure: Failure) {
        self.phase.change(|phase| {
            let first = *phase == Phase::Connecting;
            if first {
                *phase = Phase::Refused(failure);
            }
            first
        });
    }
}
