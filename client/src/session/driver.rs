//! The task that keeps a connection to the leader and moves messages over it.
//!
//! If a reply is overdue, the client pings the leader and then looks for another one. It keeps the connection until it
//! finds a newer leader or reaches the silence limit, because the current leader may only be slow.

use crate::config::Config;
use crate::error::Error;
use crate::journal::log::Journal;
use crate::journal::record::Change;
use crate::limits;
use crate::retry::{Backoff, Deadline, nanos};
use crate::session::discovery::{CurrentLeader, Discovery, Found};
use crate::session::handshake::Connection;
use crate::session::hooks::Hooks;
use crate::session::reclaim::Temporary;
use crate::session::sender::{Next, Sender};
use crate::session::state::Effect;
use crate::session::submit::{Phase, Session, stopped};
use crate::sync::Mutex;
use boomfs_io::{Io, ReadHalf};
use boomfs_wire::frame::read_known_message;
use boomfs_wire::{Failure, FromNameNode, Partition, errno};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::sync::oneshot;

#[derive(Debug)]
enum End {
    Stopped,
    Broken(String),
    Refused(Failure),
    /// The NameNode is no longer the leader, and may name its successor.
    NotLeader(Option<String>),
    /// The client has connected to a newer leader.
    Moved(Box<Connection>),
}

struct Abort(tokio::task::JoinHandle<()>);

impl Drop for Abort {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Closes the sending side when a connection ends, also if its task is cancelled.
struct Installed<'a>(&'a Mutex<Option<Sender>>);

impl Drop for Installed<'_> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

impl<H: Hooks> Session<H> {
    /// Starts the session. Waits for its first connection, unless it resumes one from the journal.
    pub(crate) async fn start(
        io: Io,
        config: Config,
        observer: bool,
        journal: &Journal,
    ) -> Result<Arc<Self>, Error> {
        // A wrong address must be reported even if calls have no time limit.
        let limit = Some(config.deadline).filter(|limit| *limit != Duration::MAX);
        let deadline = Deadline::after(&io, limit.unwrap_or(limits::CALL_DEADLINE));
        let session = Arc::new(Self::new(io, config, observer, journal));
        let is_resumed = session.has_session();
        if session.config.namenodes.is_empty() {
            let what = format!("connect \"{}\"", session.config.name);
            return Err(Error::invalid(
                errno::EINVAL,
                what,
                "at least one NameNode address must be configured",
            ));
        }
        boomfs_io::spawn(Arc::clone(&session).run());
        if is_resumed {
            return Ok(session);
        }
        let mut phase = session.phase.subscribe();
        let connected = phase.wait_for(|phase| *phase != Phase::Connecting);
        let connected = session.within(deadline, connected).await;
        let failed = match connected {
            Some(Ok(Phase::Refused(failure))) => Error::Refused(failure),
            Some(Ok(_)) => return Ok(session),
            Some(Err(_)) | None => session.timed_out("connect", deadline),
        };
        session.stop();
        Err(failed)
    }

    /// Starts a session with the NameNodes of a partition, without waiting for a connection. `like` is a session with
    /// another partition, which has the same defaults.
    pub(crate) fn start_for_partition(
        like: &Self,
        partition: &Partition,
        journal: &Journal,
    ) -> Arc<Self> {
        let config = Config {
            namenodes: partition.namenodes.clone(),
            ..like.config.clone()
        };
        let session = Arc::new(Self::new(like.io.clone(), config, like.observer, journal));
        {
            let (like, mut state) = (like.state(), session.state());
            state.cluster = Some(partition.cluster);
            (state.block_size, state.replication) = (like.block_size, like.replication);
        }
        boomfs_io::spawn(Arc::clone(&session).run());
        session
    }

    /// Reconnects until the session is stopped.
    async fn run(self: Arc<Self>) {
        let mut stop = self.stop.subscribe();
        tokio::select! {
            biased;
            () = stopped(&mut stop) => {}
            () = self.stay_connected() => {}
        }
    }

    async fn stay_connected(self: &Arc<Self>) {
        let mut backoff = Backoff::new();
        let (mut next, mut ballot) = (None, 0);
        loop {
            let found = match next.take() {
                Some(connection) => Ok(Found::Leader(Box::new(connection))),
                None => Discovery::start(self, None).found().await,
            };
            let connection = match found {
                Ok(Found::Leader(connection)) => *connection,
                Ok(Found::Detour) => continue,
                Err(failure) => {
                    self.expired(&failure).await;
                    backoff.wait(&self.io).await;
                    continue;
                }
            };
            self.accept(&connection);
            // Broken connections to an earlier leader say nothing about this one.
            if std::mem::replace(&mut ballot, connection.ballot) != connection.ballot {
                backoff = Backoff::new();
            }
            let addr = connection.addr.clone();
            let since_ns = self.io.mono_ns();
            let end = self.serve(connection).await;
            let lasted_ns = self.io.mono_ns().saturating_sub(since_ns);
            match self.ended_with(&addr, end).await {
                None => return,
                Some(moved) => next = moved,
            }
            if lasted_ns >= nanos(limits::STABLE_CONNECTION) {
                backoff = Backoff::new();
            } else if next.is_none() {
                backoff.wait(&self.io).await;
            }
        }
    }

    /// Makes a connection the current one.
    fn accept(&self, connection: &Connection) {
        let mut state = self.state();
        state.cluster = Some(connection.cluster);
        state.block_size = connection.block_size;
        state.replication = connection.replication;
        state.welcome(connection.session);
        self.window.add_permits(state.take_freed());
        state.addresses.errors.remove(&connection.addr);
        state.addresses.connected = Some(connection.addr.clone());
        drop(state);
        tracing::debug!(namenode = connection.addr, "connected");
        if connection.is_relayed {
            tracing::warn!(
                "the leader is unreachable; connected through the NameNode at {}",
                connection.addr
            );
        }
        self.phase.set(Phase::Connected);
    }

    /// Starts a second session with the same NameNodes, which is not reclaimed itself.
    fn start_temporary(&self) -> Temporary<H> {
        let config = Config {
            namenodes: self.state().addresses.candidates(),
            ..self.config.clone()
        };
        let journal = Journal::default();
        let session = Arc::new(Self::new(self.io.clone(), config, false, &journal));
        session.state().cluster = self.state().cluster;
        session.closing();
        boomfs_io::spawn(Arc::clone(&session).run());
        Temporary(session)
    }

    /// Reclaims the session that the NameNode has reported as expired, or else gives it up.
    async fn expired(&self, failure: &Failure) {
        let request = {
            let mut state = self.state();
            // A late reply must not change what the request says.
            state.connection += 1;
            (!state.closing).then(|| state.reclaim_request())
        };
        let Some(request) = request else {
            return self.lose_session(failure);
        };
        let journal = self.state().journal.clone();
        Box::pin(journal.record_durably(Change::Reclaiming)).await;
        match Box::pin(self.start_temporary().reclaim(request)).await {
            Ok(reclaimed) => {
                let mut state = self.state();
                if let Err(why) = state.confirm(reclaimed.next) {
                    drop(state);
                    return self.lose_session(&unconfirmed(why));
                }
                tracing::warn!(
                    session = %state.session,
                    lost_leases = reclaimed.lost_leases.len(),
                    lost_locks = reclaimed.lost_locks.len(),
                    "the session had expired and was reclaimed"
                );
                state.resume(&reclaimed);
                self.window.add_permits(state.take_freed());
            }
            Err(error) => {
                tracing::info!("the expired session was not reclaimed: {error}");
                self.lose_session(failure);
            }
        }
    }

    fn lose_session(&self, failure: &Failure) {
        let mut state = self.state();
        if !state.closing {
            tracing::warn!(session = %state.session, "session lost: {}", failure.message);
        }
        state.lose_session(self.io.random_u64() >> 1);
        self.window.add_permits(state.take_freed());
    }

    /// Records the end of a connection. Returns `None` to stop, or else the next connection if there already is one.
    async fn ended_with(&self, addr: &str, end: End) -> Option<Option<Connection>> {
        self.state().addresses.connected = None;
        let mut next = None;
        let error = match end {
            End::Stopped => return None,
            End::Broken(why) => why,
            End::Moved(connection) => {
                let why = format!("unresponsive; {} is now the leader", connection.addr);
                next = Some(*connection);
                why
            }
            End::NotLeader(leader) => {
                if let Some(leader) = leader {
                    self.state().addresses.learn(&leader);
                }
                "no longer the leader".to_owned()
            }
            End::Refused(failure) => {
                if failure.errno == errno::ESTALE && self.has_session() {
                    self.expired(&failure).await;
                } else if failure.errno == errno::EACCES {
                    self.lose_session(&failure);
                    self.state().streams.refuse(&failure);
                    self.phase.set(Phase::Refused(failure.clone()));
                }
                failure.message
            }
        };
        tracing::debug!(namenode = addr, "connection ended: {error}");
        self.note_error(addr, &error);
        Some(next)
    }

    /// Sends requests, renewals and pings until the connection ends.
    async fn serve(self: &Arc<Self>, connection: Connection) -> End {
        let Connection {
            addr,
            reader,
            writer,
            ballot,
            is_relayed,
            ..
        } = connection;
        // A new connection would restart an observer's query.
        let prefers_direct = is_relayed && !self.observer;
        let mut direct = Box::pin(self.until_leader_is_reachable());
        let current_leader = CurrentLeader { addr, ballot };
        let heard = Arc::new(AtomicU64::new(self.io.mono_ns()));
        let (gone, mut ended) = oneshot::channel();
        let number = self.state().connection;
        let listening = Arc::clone(self).listen(reader, number, Arc::clone(&heard));
        let _listener = Abort(boomfs_io::spawn(async move {
            let _ = gone.send(listening.await);
        }));
        // An observer that accepts stale answers is meant to stay with the NameNodes that it was given.
        let must_watch = !(self.observer && self.config.stale);
        *self.sender.lock() = Some(Sender::new(writer, must_watch, Arc::clone(&heard)));
        let _installed = Installed(&self.sender);
        let mut discovery: Option<Discovery<H>> = None;
        loop {
            let heard_ns = heard.load(Ordering::Relaxed);
            let next = poll_fn(|cx| Poll::Ready(self.send_as_task(cx))).await;
            let (until_ns, is_blocked) = match next {
                (Next::Wait(until_ns), is_blocked) => {
                    discovery = None;
                    (until_ns, is_blocked)
                }
                (Next::Suspect(until_ns), is_blocked) => {
                    discovery.get_or_insert_with(|| {
                        Discovery::start(self, Some(current_leader.clone()))
                    });
                    (until_ns, is_blocked)
                }
                (Next::Close(why), _) => return End::Broken(why),
            };
            let pause = Duration::from_nanos(until_ns.saturating_sub(self.io.mono_ns()));
            tokio::select! {
                biased;
                end = &mut ended => return end.unwrap_or(End::Stopped),
                found = found(&mut discovery) => match found {
                    Ok(Found::Leader(connection)) => return End::Moved(connection),
                    // The leader was only slow.
                    Ok(Found::Detour) if heard.load(Ordering::Relaxed) != heard_ns => discovery = None,
                    Ok(Found::Detour) => return End::Broken("it answers only through a follower".to_owned()),
                    Err(failure) => return End::Refused(failure),
                },
                () = &mut direct, if prefers_direct => return End::Broken("the leader is reachable again".to_owned()),
                () = next_wakeup(), if is_blocked => {}
                () = self.work.notified(), if !is_blocked => {}
                () = self.io.sleep(pause) => {}
            }
        }
    }

    /// Sends what is due and records when this task will run again. Also returns whether the connection is blocked, in
    /// which case it will wake this task.
    fn send_as_task(&self, cx: &mut Context<'_>) -> (Next, bool) {
        let mut sender = self.sender.lock();
        let Some(sender) = sender.as_mut() else {
            return (Next::Close("the connection is closed".to_owned()), false);
        };
        let next = self.source().send(sender, cx);
        if let Next::Wait(until_ns) | Next::Suspect(until_ns) = next {
            sender.wakes_ns = until_ns;
        }
        (next, sender.is_blocked())
    }

    /// Receives messages until the connection ends or is replaced.
    async fn listen(
        self: Arc<Self>,
        mut reader: BufReader<ReadHalf>,
        number: u64,
        heard: Arc<AtomicU64>,
    ) -> End {
        let meter = reader.get_ref().meter();
        loop {
            let mut reading = pin!(read_known_message::<FromNameNode, _>(&mut reader));
            // On a slow link, the parts of a large message show that the leader is alive.
            let reading = poll_fn(|cx| {
                let before = meter.received();
                let polled = reading.as_mut().poll(cx);
                if polled.is_pending() && meter.received() != before {
                    heard.store(self.io.mono_ns(), Ordering::Relaxed);
                }
                polled
            });
            let message = match reading.await {
                Ok(Some((message, _))) => message,
                Ok(None) => return End::Broken("connection closed by peer".to_owned()),
                Err(e) => return End::Broken(e.to_string()),
            };
            heard.store(self.io.mono_ns(), Ordering::Relaxed);
            let (effect, freed) = {
                let mut state = self.state();
                if state.connection != number {
                    return End::Stopped;
                }
                if state.is_blocked() {
                    self.work.notify_one();
                }
                let effect = state.receive(message, self.io.mono_ns());
                (effect, state.take_freed())
            };
            if freed > 0 {
                self.window.add_permits(freed);
            }
            match effect {
                Effect::None => {}
                Effect::Renew => {
                    self.state().renewals.renew_now = true;
                    self.work.notify_one();
                }
                Effect::Resend(why) => return End::Broken(why.to_owned()),
                Effect::Unconfirmed(why) => {
                    self.lose_session(&unconfirmed(why));
                    return End::Broken(why.to_owned());
                }
                Effect::Refused(failure) => return End::Refused(failure),
                Effect::NotLeader(leader) => return End::NotLeader(leader),
            }
        }
    }
}

fn unconfirmed(why: &str) -> Failure {
    let why = format!("{why}; the journal's entries are compared with the cluster");
    errno::failure(errno::ESTALE, why)
}

async fn found<H: Hooks>(discovery: &mut Option<Discovery<H>>) -> Result<Found, Failure> {
    match discovery {
        Some(discovery) => discovery.found().await,
        None => std::future::pending().await,
    }
}

/// Completes when the task is woken by a waker that it has registered before.
async fn next_wakeup() {
    let mut is_woken = false;
    poll_fn(|_| match std::mem::replace(&mut is_woken, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}
