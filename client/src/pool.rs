//! Connections to DataNodes: pooled, one request at a time on each.

use crate::budget::Budgets;
use crate::traffic::Data;
use crate::{errno, limits};
use boomfs_io::{Io, ReadHalf, WriteHalf};
use boomfs_wire::frame::{FrameError, encode_message, read_message};
use boomfs_wire::{Failure, FromDataNode, GRANT_EXPIRED, NodeAddr, NodeId, ToDataNode, part};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};

/// Why a DataNode did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// It cannot be reached, or the connection broke; the connection is of no further use.
    Broken(String),
    /// It did not answer in time; the connection is of no further use.
    Silent(String),
    /// It answered that it cannot.
    Failed(Failure),
    /// What it sent is wrong.
    Corrupt(String),
    /// This process lacks descriptors or memory. It says nothing about the DataNode.
    Local(String),
}

impl Trouble {
    /// Classifies a socket error.
    fn of_socket(error: &std::io::Error, why: String) -> Trouble {
        match boomfs_io::is_shortage(error) {
            true => Trouble::Local(why),
            false => Trouble::Broken(why),
        }
    }

    /// The client or the DataNode lacks descriptors or memory, so a retry may succeed.
    pub fn is_shortage(&self) -> bool {
        use errno::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
        match self {
            Trouble::Failed(failure) => {
                matches!(failure.errno, EMFILE | ENFILE | ENOMEM | ENOBUFS)
            }
            other => matches!(other, Trouble::Local(_)),
        }
    }

    /// The grant that it was shown has expired: who locates the block again gets another one.
    pub fn is_expiry(&self) -> bool {
        matches!(self, Trouble::Failed(failure) if failure.errno == GRANT_EXPIRED)
    }

    /// It was not asked, for it did not answer a moment ago. That is no new silence: it is asked again when its time is
    /// over.
    pub fn left_out() -> Trouble {
        Trouble::Broken("it did not answer a moment ago".to_owned())
    }

    /// No answer came.
    pub fn is_unanswered(&self) -> bool {
        matches!(self, Trouble::Broken(_) | Trouble::Silent(_))
    }

    /// Somebody waited for this DataNode in vain: this client, or the member before it in a pipeline.
    pub fn is_silence(&self) -> bool {
        match self {
            Trouble::Silent(_) => true,
            Trouble::Failed(failure) => failure.errno == errno::ETIMEDOUT,
            Trouble::Broken(_) | Trouble::Corrupt(_) | Trouble::Local(_) => false,
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trouble::Broken(why)
            | Trouble::Silent(why)
            | Trouble::Corrupt(why)
            | Trouble::Local(why) => f.write_str(why),
            Trouble::Failed(failure) => f.write_str(&failure.message),
        }
    }
}

/// One connection. It goes back to the pool only when every answer on it was read.
pub struct DataConn {
    addr: String,
    reader: BufReader<ReadHalf>,
    writer: WriteHalf,
    /// It was idle in the pool: the DataNode may have gone since.
    reused: bool,
    traffic: Arc<Data>,
}

impl DataConn {
    /// Sends a request with its body.
    pub async fn send(
        &mut self,
        io: &Io,
        message: &ToDataNode,
        body: &[u8],
        within: Duration,
    ) -> Result<(), Trouble> {
        let addr = &self.addr;
        let why = |e: &dyn fmt::Display| format!("sending to {addr} failed: {e}");
        let frame = encode_message(message, body.len());
        let frame = frame.map_err(|e| Trouble::Broken(why(&e)))?;
        self.traffic.sent(body.len());
        let writer = &mut self.writer;
        let sending = async {
            writer.write_all(&frame).await?;
            if !body.is_empty() {
                writer.write_all(body).await?;
            }
            writer.flush().await
        };
        io.timeout(within, sending)
            .await
            .map_err(|e| Trouble::Silent(why(&e)))?
            .map_err(|e| Trouble::of_socket(&e, why(&e)))
    }

    /// Takes the next answer.
    pub async fn answer(
        &mut self,
        io: &Io,
        within: Duration,
    ) -> Result<(FromDataNode, Bytes), Trouble> {
        let answer = io
            .timeout(within, read_message::<FromDataNode, _>(&mut self.reader))
            .await;
        let why = |e: &dyn fmt::Display| format!("no answer from {}: {e}", self.addr);
        let answer = answer.map_err(|e| Trouble::Silent(why(&e)))?;
        let answer = answer.map_err(|e| match &e {
            FrameError::Io(cause) => Trouble::of_socket(cause, why(&e)),
            _ => Trouble::Broken(why(&e)),
        });
        match answer? {
            Some((FromDataNode::Failed(failure), _)) => Err(Trouble::Failed(failure)),
            Some((answer, body)) => {
                self.traffic.came(body.len());
                Ok((answer, body))
            }
            None => Err(Trouble::Broken(why(&"it closed the connection"))),
        }
    }
}

#[derive(Default)]
struct Idle {
    /// Oldest first, with the time since when it idles.
    conns: VecDeque<(u64, DataConn)>,
}

/// See the module.
pub struct Pool {
    io: Io,
    /// Callers hold a place in one of these while they use a connection.
    pub budgets: Budgets,
    /// When a packet was last acknowledged, or held back to wait out a shortage.
    progress_ns: AtomicU64,
    /// Until when a recent shortage keeps pipelines from being cached.
    short_until_ns: AtomicU64,
    idle: Mutex<Idle>,
    /// Until when a DataNode is asked last.
    demoted: Mutex<HashMap<String, u64>>,
    /// Until when one that did not answer is left out of what is written.
    silent: Mutex<BTreeMap<NodeId, u64>>,
    traffic: Arc<Data>,
}

impl Pool {
    pub fn new(io: Io) -> Pool {
        Pool {
            budgets: Budgets::new(io.descriptor_limit().unwrap_or(u64::MAX)),
            progress_ns: AtomicU64::new(0),
            short_until_ns: AtomicU64::new(0),
            io,
            idle: Mutex::default(),
            demoted: Mutex::default(),
            silent: Mutex::default(),
            traffic: Arc::default(),
        }
    }

    /// What went to DataNodes and came from them.
    pub fn traffic(&self) -> &Data {
        &self.traffic
    }

    /// Records that the write path is not stalled.
    pub fn note_progress(&self) {
        self.progress_ns
            .fetch_max(self.io.mono_ns(), Ordering::Relaxed);
    }

    /// Awaits something that is queued behind other writes. `None` if no write of this client makes progress for `span`.
    pub async fn unless_stalled<F: Future>(&self, span: Duration, future: F) -> Option<F::Output> {
        tokio::pin!(future);
        let mut left = span;
        loop {
            if let Ok(output) = self.io.timeout(left, &mut future).await {
                return Some(output);
            }
            let progress_ns = self.progress_ns.load(Ordering::Relaxed);
            let stalled = Duration::from_nanos(self.io.mono_ns().saturating_sub(progress_ns));
            left = span.checked_sub(stalled).filter(|left| !left.is_zero())?;
        }
    }

    /// Frees descriptors after a shortage. One connection per DataNode stays, since a new one may be impossible.
    pub fn note_shortage(&self, cause: &Trouble) {
        if !self.had_shortage() {
            tracing::warn!(
                "waiting for file descriptors or memory: {cause}; if this persists, raise the limit (ulimit -n)"
            );
        }
        let until_ns = self.io.mono_ns() + nanos(limits::SHORTAGE_COOLDOWN);
        self.short_until_ns.store(until_ns, Ordering::Relaxed);
        let mut kept = BTreeSet::new();
        self.idle()
            .conns
            .retain(|(_, conn)| kept.insert(conn.addr.clone()));
    }

    /// Whether descriptors or memory were short a moment ago.
    pub fn had_shortage(&self) -> bool {
        self.io.mono_ns() < self.short_until_ns.load(Ordering::Relaxed)
    }

    fn idle(&self) -> MutexGuard<'_, Idle> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request and takes its answer, over an idle connection or a new one. A connection that turns out to be
    /// dead after it idled is replaced once; who is silent is not waited for twice.
    pub async fn call(
        &self,
        addr: &str,
        message: &ToDataNode,
        body: &[u8],
        within: Duration,
    ) -> Result<(DataConn, FromDataNode, Bytes), Trouble> {
        if let Some(mut conn) = self.take_idle(addr) {
            let called = self.call_on(&mut conn, message, body, within).await;
            match called {
                Ok((answer, body)) => return Ok((conn, answer, body)),
                Err(Trouble::Broken(_)) if conn.reused => {}
                Err(trouble) => {
                    self.give_back_after(conn, &trouble);
                    return Err(self.demoting(addr, trouble));
                }
            }
        }
        let mut conn = self
            .connect(addr)
            .await
            .map_err(|trouble| self.demoting(addr, trouble))?;
        match self.call_on(&mut conn, message, body, within).await {
            Ok((answer, body)) => Ok((conn, answer, body)),
            Err(trouble) => {
                self.give_back_after(conn, &trouble);
                Err(self.demoting(addr, trouble))
            }
        }
    }

    async fn call_on(
        &self,
        conn: &mut DataConn,
        message: &ToDataNode,
        body: &[u8],
        within: Duration,
    ) -> Result<(FromDataNode, Bytes), Trouble> {
        conn.send(&self.io, message, body, within).await?;
        conn.answer(&self.io, within).await
    }

    fn give_back_after(&self, conn: DataConn, trouble: &Trouble) {
        if matches!(trouble, Trouble::Failed(_)) {
            self.give_back(conn);
        }
    }

    fn demoting(&self, addr: &str, trouble: Trouble) -> Trouble {
        if trouble.is_unanswered() {
            self.demote(addr);
        } else if trouble.is_shortage() {
            self.note_shortage(&trouble);
        }
        trouble
    }

    async fn connect(&self, addr: &str) -> Result<DataConn, Trouble> {
        let stream = self
            .io
            .connect(addr, part::DATANODE, limits::CONNECT_DEADLINE)
            .await;
        let stream = stream.map_err(|e| match e.kind() {
            ErrorKind::TimedOut => Trouble::Silent(e.to_string()),
            _ => Trouble::of_socket(&e, e.to_string()),
        })?;
        let (reader, writer) = stream.into_split();
        Ok(DataConn {
            addr: addr.to_owned(),
            reader: BufReader::new(reader),
            writer,
            reused: false,
            traffic: self.traffic.clone(),
        })
    }

    /// Closes connections that have been idle for too long.
    pub fn expire_idle(&self) {
        let oldest_ns = self
            .io
            .mono_ns()
            .saturating_sub(nanos(limits::IDLE_TIMEOUT));
        let mut idle = self.idle();
        while idle
            .conns
            .front()
            .is_some_and(|(since_ns, _)| *since_ns < oldest_ns)
        {
            idle.conns.pop_front();
        }
    }

    fn take_idle(&self, addr: &str) -> Option<DataConn> {
        self.expire_idle();
        let mut idle = self.idle();
        // The one used last is the least likely to be dead.
        let at = idle.conns.iter().rposition(|(_, conn)| conn.addr == addr)?;
        idle.conns.remove(at).map(|(_, conn)| conn)
    }

    /// Keeps a connection whose answers were all read.
    pub fn give_back(&self, mut conn: DataConn) {
        conn.reused = true;
        let now_ns = self.io.mono_ns();
        let mut idle = self.idle();
        if idle.conns.len() >= self.budgets.transfers.capacity() {
            idle.conns.pop_front();
        }
        idle.conns.push_back((now_ns, conn));
    }

    /// Asks a DataNode last for a while.
    pub fn demote(&self, addr: &str) {
        let now_ns = self.io.mono_ns();
        let mut demoted = self.demoted.lock().unwrap_or_else(PoisonError::into_inner);
        demoted.retain(|_, until_ns| *until_ns > now_ns);
        demoted.insert(addr.to_owned(), now_ns + nanos(limits::DEMOTION));
    }

    /// Whether a DataNode failed a moment ago.
    pub fn is_demoted(&self, addr: &str) -> bool {
        let demoted = self.demoted.lock().unwrap_or_else(PoisonError::into_inner);
        demoted
            .get(addr)
            .is_some_and(|until_ns| *until_ns > self.io.mono_ns())
    }

    /// Leaves a DataNode that did not answer out of what is written for a while: else each of its blocks would wait for
    /// it anew. One that fails at once holds up nobody, and may be back soon. Only the first counts: there may have
    /// been no time left to ask those behind it.
    pub fn note_silent(&self, failed: &[(NodeId, Trouble)]) {
        let first = failed.iter().find(|(_, trouble)| trouble.is_silence());
        if let Some((node, _)) = first {
            self.leave_out(*node);
        }
    }

    /// Leaves a DataNode out of writes for a while.
    pub fn leave_out(&self, node: NodeId) {
        let now_ns = self.io.mono_ns();
        let mut silent = self.silent.lock().unwrap_or_else(PoisonError::into_inner);
        silent.retain(|_, until_ns| *until_ns > now_ns);
        silent.insert(node, now_ns + nanos(limits::LEFT_OUT));
    }

    /// Leaves these out no longer: the others failed.
    pub fn ask_again(&self, nodes: &[NodeId]) {
        let mut silent = self.silent.lock().unwrap_or_else(PoisonError::into_inner);
        silent.retain(|node, _| !nodes.contains(node));
    }

    /// Who is left out.
    pub fn silent(&self) -> Vec<NodeId> {
        let now_ns = self.io.mono_ns();
        let silent = self.silent.lock().unwrap_or_else(PoisonError::into_inner);
        let still = silent.iter().filter(|(_, until_ns)| **until_ns > now_ns);
        still.map(|(node, _)| *node).collect()
    }

    /// Who of a block's members is left out: nobody, if there are no others.
    pub fn silent_of(&self, members: &[NodeAddr]) -> Vec<NodeId> {
        let mut silent = self.silent();
        silent.retain(|out| members.iter().any(|member| member.node == *out));
        if silent.len() == members.len() {
            silent.clear();
        }
        silent
    }
}

/// A span as the monotonic clock counts it.
pub fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
