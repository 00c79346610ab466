//! One connection to a DataNode, and the ways in which a request can fail.

use crate::describe::variant_name;
use crate::limits;
use crate::retry::Deadline;
use boomfs_io::{Io, Meter, ReadHalf, WriteHalf};
use boomfs_wire::frame::{FrameError, read_message, write_message};
use boomfs_wire::{
    BLOCK_TOKEN_EXPIRED, Failure, FromDataNode, NodeAddr, NodeId, ToDataNode, errno, role,
};
use bytes::Bytes;
use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::BufReader;

/// Why a request to a DataNode failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NodeError {
    /// The DataNode is unreachable or the connection broke.
    #[error("{0}")]
    Broken(String),
    /// The request timed out, which leaves the connection unusable.
    #[error("{0}")]
    TimedOut(String),
    /// The DataNode returned an error.
    #[error("{}", .0.message)]
    Failed(Failure),
    /// The reply is invalid.
    #[error("{0}")]
    Corrupt(String),
    /// This process lacks descriptors or memory. It says nothing about the DataNode.
    #[error("{0}")]
    Local(String),
}

impl NodeError {
    pub(crate) fn unexpected(reply: &FromDataNode) -> NodeError {
        let got = variant_name(reply);
        NodeError::Corrupt(format!(
            "unexpected {got} reply; check the DataNode's version"
        ))
    }

    fn of_socket(error: &std::io::Error, why: String) -> NodeError {
        match boomfs_io::is_shortage(error) {
            true => NodeError::Local(why),
            false => NodeError::Broken(why),
        }
    }

    /// The client or the DataNode lacks descriptors or memory, so a retry may succeed.
    pub(crate) fn is_shortage(&self) -> bool {
        use errno::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
        match self {
            NodeError::Failed(failure) => {
                matches!(failure.errno, EMFILE | ENFILE | ENOMEM | ENOBUFS)
            }
            other => matches!(other, NodeError::Local(_)),
        }
    }

    /// The block access token has expired. Locating the block again yields a new one.
    pub(crate) fn is_expiry(&self) -> bool {
        matches!(self, NodeError::Failed(failure) if failure.errno == BLOCK_TOKEN_EXPIRED)
    }

    /// The DataNode has said where the parts of an erasure-coded block are.
    pub(crate) fn is_redirect(&self) -> bool {
        matches!(self, NodeError::Failed(failure) if failure.errno == errno::EREMOTE)
    }

    /// The DataNode cannot reach enough parts of an erasure-coded block, which may return.
    pub(crate) fn lacks_parts(&self) -> bool {
        matches!(self, NodeError::Failed(failure) if failure.errno == errno::EHOSTUNREACH)
    }

    /// The DataNode was skipped. This is not a timeout, so it does not prolong the exclusion.
    pub(crate) fn excluded() -> NodeError {
        NodeError::Broken(
            "skipped after a recent timeout, or because it is stalled or slow".to_owned(),
        )
    }

    pub(crate) fn is_unanswered(&self) -> bool {
        matches!(self, NodeError::Broken(_) | NodeError::TimedOut(_))
    }

    /// The client or the preceding pipeline member timed out on this DataNode.
    pub(crate) fn is_timeout(&self) -> bool {
        match self {
            NodeError::TimedOut(_) => true,
            NodeError::Failed(failure) => failure.errno == errno::ETIMEDOUT,
            NodeError::Broken(_) | NodeError::Corrupt(_) | NodeError::Local(_) => false,
        }
    }
}

/// The members that failed, with their errors.
pub(crate) type Failed = Vec<(NodeId, NodeError)>;

pub(crate) fn has_failed(failed: &Failed, member: &NodeAddr) -> bool {
    failed.iter().any(|(node, _)| *node == member.node)
}

/// How long a write or sync request may make no progress.
pub(crate) fn write_timeout(io: &Io, deadline: Deadline) -> Result<Duration, NodeError> {
    let late = || NodeError::Broken("the deadline has passed".to_owned());
    let left = deadline.left(io).ok_or_else(late)?;
    Ok(left.min(limits::PIPELINE_DEADLINE))
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub requests: AtomicU64,
    pub written_bytes: AtomicU64,
    pub read_bytes: AtomicU64,
    /// When a write last made progress, or was held back to wait out a shortage.
    pub progress_ns: AtomicU64,
}

/// A connection may return to the pool only after all its replies were read.
pub(crate) struct DataConn {
    pub sender: RequestSender,
    pub receiver: ReplyReceiver,
}

pub(crate) struct RequestSender {
    pub addr: String,
    writer: WriteHalf,
    traffic: Arc<Counters>,
}

pub(crate) struct ReplyReceiver {
    io: Io,
    addr: String,
    reader: BufReader<ReadHalf>,
    traffic: Arc<Counters>,
    /// The time in which the DataNode has reported progress, until a caller takes it.
    pub transfer_time: Duration,
}

impl DataConn {
    /// `meter` counts the bytes of the new connection.
    pub(crate) async fn connect(
        io: &Io,
        addr: &str,
        traffic: &Arc<Counters>,
        meter: Meter,
    ) -> Result<Self, NodeError> {
        let stream = io.connect(addr, role::DATANODE, limits::CONNECT_DEADLINE);
        let stream = stream.await.map_err(|e| match e.kind() {
            ErrorKind::TimedOut => NodeError::TimedOut(e.to_string()),
            _ => NodeError::of_socket(&e, e.to_string()),
        })?;
        let (reader, writer) = stream.into_metered(meter);
        let mut sender = RequestSender {
            addr: addr.to_owned(),
            writer,
            traffic: Arc::clone(traffic),
        };
        sender.write(&ToDataNode::REPORT_PROGRESS, &[]).await?;
        let receiver = ReplyReceiver {
            io: io.clone(),
            addr: addr.to_owned(),
            reader: BufReader::new(reader),
            traffic: Arc::clone(traffic),
            transfer_time: Duration::ZERO,
        };
        Ok(DataConn { sender, receiver })
    }

    /// Sends a request and reads its reply. A refused connection gets that before the request is sent, and is then
    /// closed by the DataNode.
    pub(crate) async fn call(
        &mut self,
        message: &ToDataNode,
        body: &[u8],
        within: Duration,
    ) -> Result<(FromDataNode, Bytes), NodeError> {
        tokio::select! {
            biased;
            Err(error) = self.sender.send(message, body) => Err(error),
            answer = self.receiver.answer(within) => answer,
        }
    }
}

impl RequestSender {
    /// Has no timeout, so the caller must wait for an answer at the same time.
    pub(crate) async fn send(
        &mut self,
        message: &ToDataNode,
        body: &[u8],
    ) -> Result<(), NodeError> {
        let (traffic, len) = (&self.traffic, body.len() as u64);
        traffic.requests.fetch_add(1, Ordering::Relaxed);
        traffic.written_bytes.fetch_add(len, Ordering::Relaxed);
        self.write(message, body).await
    }

    async fn write(&mut self, message: &ToDataNode, body: &[u8]) -> Result<(), NodeError> {
        let sent = write_message(&mut self.writer, message, body).await;
        sent.map_err(|e| {
            let why = format!("sending to {} failed: {e}", self.addr);
            NodeError::of_socket(&e.into(), why)
        })
    }
}

impl ReplyReceiver {
    /// Waits for the next answer, until the connection has been idle for `within`.
    pub(crate) async fn answer(
        &mut self,
        within: Duration,
    ) -> Result<(FromDataNode, Bytes), NodeError> {
        let meter = self.reader.get_ref().meter();
        loop {
            let reading = read_message::<FromDataNode, _>(&mut self.reader);
            let answer = self
                .io
                .idle_timeout(within, || meter.total(), reading)
                .await;
            let why = |e: &dyn fmt::Display| format!("no answer from {}: {e}", self.addr);
            let answer = answer.map_err(|e| NodeError::TimedOut(why(&e)))?;
            let answer = answer.map_err(|e| match &e {
                FrameError::Io(cause) => NodeError::of_socket(cause, why(&e)),
                _ => NodeError::Broken(why(&e)),
            });
            match answer? {
                Some((FromDataNode::Progress, _)) => {
                    self.transfer_time += Duration::from_secs(1);
                    self.traffic
                        .progress_ns
                        .fetch_max(self.io.mono_ns(), Ordering::Relaxed);
                }
                Some((FromDataNode::Failed(failure), _)) => return Err(NodeError::Failed(failure)),
                Some((answer, body)) => {
                    let len = body.len() as u64;
                    self.traffic.read_bytes.fetch_add(len, Ordering::Relaxed);
                    return Ok((answer, body));
                }
                None => return Err(NodeError::Broken(why(&"connection closed by peer"))),
            }
        }
    }
}
