//! The task that keeps a connection to the leader and moves messages over it.
//!
//! If a reply is overdue, the client pings the leader and then looks for another one. It keeps the connection until it
//! finds a newer leader or reaches the silence limit, because the current leader may only be slow.

use crate::config::Config;
use crate::error::Error;
use crate::limits;
use crate::retry::{Backoff, Deadline, nanos};
use crate::session::discovery::{CurrentLeader, Discovery};
use crate::session::handshake::Connection;
use crate::session::hooks::Hooks;
use crate::session::layer::{Phase, Session, stopped};
use crate::session::liveness::{Liveness, Silence};
use crate::session::state::{Effect, append_frame};
use boomfs_io::{Io, ReadHalf};
use boomfs_wire::frame::read_known_message;
use boomfs_wire::{Caller, Failure, FromNameNode, Partition, ReadOp, ToNameNode, errno};
use bytes::{Buf, Bytes};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};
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

impl<H: Hooks> Session<H> {
    /// Starts the session and waits for its first connection.
    pub async fn start(io: Io, config: Config, observer: bool) -> Result<Arc<Self>, Error> {
        let deadline = Deadline::after(&io, config.deadline);
        let session = Arc::new(Self::new(io, config, observer));
        if session.config.namenodes.is_empty() {
            let what = format!("connect \"{}\"", session.config.name);
            return Err(Error::invalid(
                errno::EINVAL,
                what,
                "at least one NameNode address must be configured",
            ));
        }
        boomfs_io::spawn(Arc::clone(&session).run());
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
    pub fn start_for_partition(like: &Self, partition: &Partition) -> Arc<Self> {
        let config = Config {
            namenodes: partition.namenodes.clone(),
            ..like.config.clone()
        };
        let session = Arc::new(Self::new(like.io.clone(), config, like.observer));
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
        let mut next = None;
        loop {
            let found = match next.take() {
                Some(connection) => Ok(connection),
                None => Discovery::start(self, None).found().await,
            };
            let connection = match found {
                Ok(connection) => connection,
                Err(failure) => {
                    self.lose_session(&failure);
                    backoff.wait(&self.io).await;
                    continue;
                }
            };
            self.accept(&connection);
            let addr = connection.addr.clone();
            let since_ns = self.io.mono_ns();
            let end = self.serve(connection).await;
            let lasted_ns = self.io.mono_ns().saturating_sub(since_ns);
            match self.ended_with(&addr, end) {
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
        self.phase.set(Phase::Connected);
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
    fn ended_with(&self, addr: &str, end: End) -> Option<Option<Connection>> {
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
                let is_out = failure.errno == errno::EACCES;
                if is_out || failure.errno == errno::ESTALE && self.has_session() {
                    self.lose_session(&failure);
                }
                if is_out {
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
            mut writer,
            ballot,
            ..
        } = connection;
        let current_leader = CurrentLeader { addr, ballot };
        let heard = Arc::new(AtomicU64::new(self.io.mono_ns()));
        let (gone, mut ended) = oneshot::channel();
        let number = self.state().connection;
        let listening = Arc::clone(self).listen(reader, number, Arc::clone(&heard));
        let _listener = Abort(boomfs_io::spawn(async move {
            let _ = gone.send(listening.await);
        }));
        let mut silence = Silence::default();
        let mut discovery: Option<Discovery<H>> = None;
        // The first renewal goes out at once: a resumed session may be about to expire.
        let mut renew_ns = self.io.mono_ns();
        let mut unsent = Bytes::new();
        let mut unsent_ns = renew_ns;
        // An observer that accepts stale answers is meant to stay with the NameNodes that it was given.
        let mut must_watch = !(self.observer && self.config.stale);
        loop {
            let now_ns = self.io.mono_ns();
            if unsent.is_empty() {
                let mut batch = Vec::new();
                if std::mem::take(&mut must_watch) {
                    append_frame(&mut batch, &ToNameNode::WatchNameNodes);
                }
                let requested = {
                    let mut state = self.state();
                    // Must precede the first renewal, or the NameNode concludes that this client cannot flush.
                    if let Some(message) = state.hooks.next_message() {
                        append_frame(&mut batch, &message);
                    }
                    std::mem::take(&mut state.renewals.renew_now)
                        && state.renewals.is_renewal_cheap()
                };
                if !self.observer && (requested || now_ns >= renew_ns) {
                    self.renewal(&mut batch);
                    renew_ns = now_ns.saturating_add(nanos(limits::RENEW_INTERVAL));
                }
                if silence.take_ping() {
                    self.ping(&mut batch);
                }
                let mut state = self.state();
                state.fill(&mut batch, limits::BATCH_BYTES, now_ns);
                self.window.add_permits(state.take_freed());
                drop(state);
                unsent = Bytes::from(batch);
                unsent_ns = now_ns;
            } else if now_ns.saturating_sub(unsent_ns) >= nanos(limits::SEND_DEADLINE) {
                return End::Broken("send timed out".to_owned());
            }
            let (awaiting, held_ns) = {
                let state = self.state();
                (state.awaits_reply(), state.delay_ns(now_ns))
            };
            let pause = match silence.look(awaiting, now_ns, heard.load(Ordering::Relaxed)) {
                Liveness::Fine(next_ns) => {
                    discovery = None;
                    next_ns
                }
                Liveness::Ping => continue,
                Liveness::Suspect => {
                    discovery.get_or_insert_with(|| {
                        Discovery::start(self, Some(current_leader.clone()))
                    });
                    nanos(limits::SUSPECT_POLL)
                }
                Liveness::GiveUp => {
                    let limit = limits::SILENCE_LIMIT.as_secs();
                    return End::Broken(format!("no response for {limit} s"));
                }
            };
            let renewal = if self.observer || unsent.has_remaining() {
                u64::MAX
            } else {
                renew_ns.saturating_sub(now_ns)
            };
            let held = if held_ns > 0 { held_ns } else { u64::MAX };
            let pause = Duration::from_nanos(pause.min(renewal.max(1)).min(held));
            tokio::select! {
                biased;
                end = &mut ended => return end.unwrap_or(End::Stopped),
                sent = writer.write_buf(&mut unsent), if unsent.has_remaining() => match sent {
                    Ok(0) => return End::Broken("sending failed: connection closed by peer".to_owned()),
                    Ok(_) => unsent_ns = self.io.mono_ns(),
                    Err(e) => return End::Broken(format!("sending failed: {e}")),
                },
                found = found(&mut discovery) => return match found {
                    Ok(connection) => End::Moved(Box::new(connection)),
                    Err(failure) => End::Refused(failure),
                },
                () = self.work.notified(), if !unsent.has_remaining() => {}
                () = self.io.sleep(pause) => {}
            }
        }
    }

    fn renewal(&self, batch: &mut Vec<u8>) {
        let mut state = self.state();
        let mut messages = state.renewals.renewal(limits::RENEW_INODES);
        state.renewals.note_renewal(self.io.mono_ns());
        messages.extend(state.hooks.renewal_messages(self.io.mono_ns()));
        for message in &messages {
            append_frame(batch, message);
        }
    }

    /// Appends a request whose reply shows that the NameNode is alive.
    fn ping(&self, batch: &mut Vec<u8>) {
        let op = if self.observer {
            ReadOp::Identify
        } else if self.state().renewals.is_renewal_cheap() {
            return self.renewal(batch);
        } else {
            // Like a renewal, and unlike `Identify`, this is answered only if the rules are running.
            ReadOp::StatFs
        };
        // Request IDs start at 1, so the reply is ignored.
        let request = ToNameNode::Read {
            req: 0,
            caller: Caller::default(),
            op,
        };
        append_frame(batch, &request);
    }

    /// Receives messages until the connection ends or is replaced.
    async fn listen(
        self: Arc<Self>,
        mut reader: BufReader<ReadHalf>,
        number: u64,
        heard: Arc<AtomicU64>,
    ) -> End {
        loop {
            let message = match read_known_message::<FromNameNode, _>(&mut reader).await {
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
                if state.is_window_full() {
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
                Effect::LogFull => {
                    return End::Broken("no log space to commit delegated operations".to_owned());
                }
                Effect::Refused(failure) => return End::Refused(failure),
                Effect::NotLeader(leader) => return End::NotLeader(leader),
            }
        }
    }
}

async fn found<H: Hooks>(discovery: &mut Option<Discovery<H>>) -> Result<Connection, Failure> {
    match discovery {
        Some(discovery) => discovery.found().await,
        None => std::future::pending().await,
    }
}
