//! Leader discovery: polls all known NameNodes in parallel and follows their redirects. If the leader that a follower
//! names does not answer, the client also tries to reach it through that follower.
//!
//! **Invariant:** at most one handshake for the session is in flight. A NameNode replies on the session's newest
//! connection, and two addresses may reach the same NameNode. The client therefore probes as an observer first, then
//! attaches the session to the NameNode that accepted the probe.

use crate::limits;
use crate::retry::{Backoff, nanos};
use crate::session::handshake::{
    Connecting, Connection, Handshake, connect, greet, handshake, probe,
};
use crate::session::hooks::Hooks;
use crate::session::relay::relayed_handshake;
use crate::session::submit::{Phase, Session};
use boomfs_wire::{Failure, OTHER_CLUSTER, Peer, SessionId, ToNameNode, errno};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

/// The unresponsive leader to which the client is still connected.
#[derive(Clone, Debug)]
pub(crate) struct CurrentLeader {
    /// Not probed.
    pub addr: String,
    /// Only a leader with a higher ballot replaces it.
    pub ballot: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum LastReply {
    NotYet,
    NotLeader,
    Refused(Failure),
    Unreachable,
}

struct Candidate {
    backoff: Backoff,
    /// Ends the backoff early.
    wake: Arc<Notify>,
    /// When the last attempt ended.
    ended_ns: u64,
    last: LastReply,
    /// The leader that it names, and since when.
    redirect: Option<(String, u64)>,
    /// A relayed probe through it is in flight.
    is_relaying: bool,
}

/// The session's handshake in flight.
struct Attaching {
    is_relayed: bool,
    addr: String,
    ballot: u64,
    number: u64,
    task: AbortHandle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Find the leader, as an observer.
    Probe,
    /// Attach without a probe.
    Attach,
    /// Like `Probe`, through a follower. That is still polled meanwhile, because it may become the leader.
    RelayedProbe,
    /// Attach after a successful probe, by the same route. `number` identifies this attempt.
    AttachToLeader { number: u64, is_relayed: bool },
}

impl Purpose {
    fn is_relayed(self) -> bool {
        matches!(
            self,
            Purpose::RelayedProbe
                | Purpose::AttachToLeader {
                    is_relayed: true,
                    ..
                }
        )
    }
}

/// The end of a search.
pub(crate) enum Found {
    Leader(Box<Connection>),
    /// The current leader answers through a follower, so the connection to it is broken.
    Detour,
}

struct AttemptResult {
    addr: String,
    purpose: Purpose,
    reply: Handshake,
    /// After a probe, the connection on which the session can attach.
    next: Option<Connecting>,
}

/// A search for the leader. Dropping it cancels all attempts.
pub(crate) struct Discovery<H: Hooks> {
    session: Arc<Session<H>>,
    tries: JoinSet<AttemptResult>,
    candidates: BTreeMap<String, Candidate>,
    attaching: Option<Attaching>,
    /// Numbers the `AttachToLeader` attempts.
    attached: u64,
    current_leader: Option<CurrentLeader>,
}

impl<H: Hooks> Discovery<H> {
    /// Starts polling all known NameNodes except `current_leader`.
    pub(crate) fn start(session: &Arc<Session<H>>, current_leader: Option<CurrentLeader>) -> Self {
        let mut discovery = Discovery {
            session: Arc::clone(session),
            tries: JoinSet::new(),
            candidates: BTreeMap::new(),
            attaching: None,
            attached: 0,
            current_leader,
        };
        let all = session.state().addresses.candidates();
        // The purpose of each handshake depends on the number of candidates.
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
                last: LastReply::NotYet,
                redirect: None,
                is_relaying: false,
            },
        );
        true
    }

    /// Schedules a handshake after a delay.
    fn retry(&mut self, addr: &str, wait: Duration) {
        let only_one = self.candidates.len() == 1 && self.current_leader.is_none();
        let purpose = if self.session.observer || only_one {
            Purpose::Attach
        } else {
            Purpose::Probe
        };
        self.spawn(addr, wait, purpose, None);
    }

    fn spawn(
        &mut self,
        addr: &str,
        wait: Duration,
        purpose: Purpose,
        connecting: Option<Connecting>,
    ) -> Option<AbortHandle> {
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
            let (reply, next) = session.attempt(&addr, purpose, connecting).await;
            AttemptResult {
                addr,
                purpose,
                reply,
                next,
            }
        }))
    }

    /// Waits for a connection to the leader. Safe to cancel. Fails if the session has expired.
    pub(crate) async fn found(&mut self) -> Result<Found, Failure> {
        loop {
            match self.tries.join_next().await {
                Some(Ok(tried)) => {
                    if let Some(end) = self.take(tried) {
                        return end;
                    }
                }
                // Aborted in favor of a newer leader.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }

    fn take(&mut self, tried: AttemptResult) -> Option<Result<Found, Failure>> {
        let AttemptResult {
            addr,
            purpose,
            reply,
            next,
        } = tried;
        if purpose == Purpose::RelayedProbe {
            return self.take_relayed(&addr, reply).map(Ok);
        }
        if let Purpose::AttachToLeader { number, .. } = purpose {
            if self.attaching.as_ref().map(|e| e.number) != Some(number) {
                // Superseded by a later attempt.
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
                let why = "claims to be the leader, but has been superseded";
                (LastReply::NotLeader, why.to_owned())
            }
            Handshake::Welcome(connection) if attached => {
                return Some(Ok(Found::Leader(connection)));
            }
            Handshake::Welcome(connection) => {
                self.attach(&connection, next);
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
                (LastReply::Refused(failure), why)
            }
            Handshake::NotLeader(leader) => {
                let why = match &leader {
                    Some(leader) => format!("not the leader; redirected to {leader}"),
                    None => "not the leader, and knows of no leader".to_owned(),
                };
                if let Some(leader) = leader {
                    self.follow(&leader);
                    self.consider_relay(&addr, leader);
                }
                (LastReply::NotLeader, why)
            }
            Handshake::Unreachable(why) => (LastReply::Unreachable, why),
        };
        tracing::debug!(namenode = addr, "no connection: {why}");
        self.session.note_error(&addr, &why);
        if purpose.is_relayed() {
            return None;
        }
        let now_ns = self.session.io.mono_ns();
        let candidate = self.candidates.get_mut(&addr)?;
        candidate.last = last;
        candidate.ended_ns = now_ns;
        let wait = candidate.backoff.next(&self.session.io);
        self.retry(&addr, wait);
        // The partition map or the current leader may have brought new addresses.
        let known = self.session.state().addresses.candidates();
        for addr in known {
            self.follow_new(&addr);
        }
        if let Some(failure) = self.permanent_refusal() {
            self.session.refuse(failure);
        }
        None
    }

    /// Probes the leader through a follower that has named it for a while, unless it has answered itself.
    fn consider_relay(&mut self, follower: &str, leader: String) {
        let now_ns = self.session.io.mono_ns();
        let has_answered = |leader: &Candidate| {
            leader.last != LastReply::Unreachable
                && now_ns.saturating_sub(leader.ended_ns) < nanos(limits::RELAY_AFTER)
        };
        let has_answered = self.candidates.get(&leader).is_some_and(has_answered);
        let Some(candidate) = self.candidates.get_mut(follower) else {
            return;
        };
        candidate.redirect.take_if(|(named, _)| *named != leader);
        let (_, since_ns) = candidate.redirect.get_or_insert((leader, now_ns));
        let is_due = now_ns - *since_ns >= nanos(limits::RELAY_AFTER);
        if is_due && !has_answered && self.attaching.is_none() && !candidate.is_relaying {
            (*since_ns, candidate.is_relaying) = (now_ns, true);
            self.spawn(follower, Duration::ZERO, Purpose::RelayedProbe, None);
        }
    }

    fn take_relayed(&mut self, follower: &str, reply: Handshake) -> Option<Found> {
        self.candidates.get_mut(follower)?.is_relaying = false;
        let Handshake::Welcome(connection) = reply else {
            return None;
        };
        if self
            .current_leader
            .as_ref()
            .is_some_and(|current| current.ballot == connection.ballot)
        {
            return Some(Found::Detour);
        }
        if !self.is_superseded(&connection) {
            self.attach(&connection, None);
        }
        None
    }

    /// Whether the client is connected or attaching to a leader with at least this ballot.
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

    /// Attaches the session to a NameNode that accepted a probe.
    fn attach(&mut self, asked: &Connection, connecting: Option<Connecting>) {
        if let Some(given_up) = self.attaching.take() {
            given_up.task.abort();
            if !given_up.is_relayed {
                self.retry(&given_up.addr, limits::BACKOFF_MIN);
            }
        }
        self.attached += 1;
        let (number, is_relayed) = (self.attached, asked.is_relayed);
        let task = self.spawn(
            &asked.addr,
            Duration::ZERO,
            Purpose::AttachToLeader { number, is_relayed },
            connecting,
        );
        self.attaching = task.map(|task| Attaching {
            is_relayed,
            addr: asked.addr.clone(),
            ballot: asked.ballot,
            number,
            task,
        });
    }

    /// Follows a redirect at once, unless that NameNode was just tried.
    fn follow(&mut self, leader: &str) {
        if !self.session.state().addresses.learn(leader) {
            return;
        }
        if !self.follow_new(leader)
            && let Some(candidate) = self.candidates.get(leader)
        {
            let since_ns = self.session.io.mono_ns().saturating_sub(candidate.ended_ns);
            if u128::from(since_ns) >= limits::BACKOFF_MIN.as_nanos() {
                candidate.wake.notify_waiters();
            }
        }
    }

    /// Starts polling an address. Returns false if it is being polled already.
    fn follow_new(&mut self, addr: &str) -> bool {
        let is_new = self.admit(addr);
        if is_new {
            // The new address may have displaced others.
            let known = self.session.state().addresses.candidates();
            self.candidates.retain(|addr, _| known.contains(addr));
            self.retry(addr, Duration::ZERO);
        }
        is_new
    }

    /// The error to report if one NameNode refuses permanently and all others refuse too or are followers.
    fn permanent_refusal(&self) -> Option<Failure> {
        let mut errno = None;
        let mut reply = Vec::new();
        for (addr, candidate) in &self.candidates {
            match &candidate.last {
                // These errors are transient.
                LastReply::Refused(failure)
                    if !matches!(failure.errno, errno::EAGAIN | errno::EBUSY | errno::ESTALE) =>
                {
                    errno = errno.or(Some(failure.errno));
                    reply.push(format!(
                        "NameNode {addr} refused the connection: {}",
                        failure.message
                    ));
                }
                LastReply::NotLeader => reply.push(format!("NameNode {addr} is not the leader")),
                _ => return None,
            }
        }
        let errno = errno?;
        let message = match self.candidates.values().next() {
            Some(Candidate {
                last: LastReply::Refused(failure),
                ..
            }) if self.candidates.len() == 1 => failure.message.clone(),
            _ => reply.join("; "),
        };
        Some(Failure { errno, message })
    }
}

impl<H: Hooks> Session<H> {
    /// One handshake, on `connecting` or a new connection. A probe also returns the connection to attach on.
    async fn attempt(
        &self,
        addr: &str,
        purpose: Purpose,
        connecting: Option<Connecting>,
    ) -> (Handshake, Option<Connecting>) {
        let io = &self.io;
        let hello = || self.hello(!matches!(purpose, Purpose::Probe | Purpose::RelayedProbe));
        if purpose.is_relayed() {
            return (Box::pin(relayed_handshake(io, addr, hello)).await, None);
        }
        let began_ns = io.mono_ns();
        let stream = match connecting.unwrap_or_else(|| connect(io, addr)).await {
            Ok(stream) => stream,
            Err(failed) => return (failed, None),
        };
        self.note_error(addr, "connected, but no handshake reply yet");
        if purpose != Purpose::Probe {
            return (greet(io, stream, addr, hello()).await, None);
        }
        // Connecting took two round trips, and a reply that is not held takes one.
        let patience = Duration::from_nanos(io.mono_ns() - began_ns);
        let (reply, next) = probe(io, stream, addr, hello(), patience).await;
        (reply, Some(next))
    }

    /// The handshake message, which either attaches the session or only probes for the leader.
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

    /// Completes once the leader answers without a relay.
    pub(super) async fn until_leader_is_reachable(&self) {
        loop {
            self.io.sleep(limits::DIRECT_RETRY).await;
            let known = self.state().addresses.candidates();
            for addr in known {
                if let Handshake::Welcome(_) =
                    handshake(&self.io, &addr, || self.hello(false)).await
                {
                    return;
                }
            }
        }
    }

    fn cluster_mismatch(&self, connection: &Connection) -> Option<Failure> {
        let known = self.state().cluster?;
        (known != connection.cluster).then(|| Failure {
            errno: OTHER_CLUSTER,
            message: format!(
                "NameNode {} belongs to cluster {}, but this client belongs to cluster {known}",
                connection.addr, connection.cluster
            ),
        })
    }

    /// Logs a rate-limited warning.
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
            tracing::warn!("NameNode {addr}: {why}; waiting for a NameNode of this cluster");
        }
    }

    /// Fails the initial connection. Has no effect later.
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
