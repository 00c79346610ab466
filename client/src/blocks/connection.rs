//! One connection to a DataNode, and the ways in which a request can fail.

use crate::describe::variant_name;
use crate::limits;
use crate::retry::Deadline;
use boomfs_io::{Io, ReadHalf, WriteHalf};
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
pub enum NodeError {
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
    pub fn unexpected(reply: &FromDataNode) -> NodeError {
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
    pub fn is_shortage(&self) -> bool {
        use errno::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
        match self {
            NodeError::Failed(failure) => {
                matches!(failure.errno, EMFILE | ENFILE | ENOMEM | ENOBUFS)
            }
            other => matches!(other, NodeError::Local(_)),
        }
    }

    /// The block access token has expired. Locating the block again yields a new one.
    pub fn is_expiry(&self) -> bool {
        matches!(self, NodeError::Failed(failure) if failure.errno == BLOCK_TOKEN_EXPIRED)
    }

    /// The DataNode was skipped. This is not a timeout, so it does not prolong the exclusion.
    pub fn excluded() -> NodeError {
        NodeError::Broken("skipped after a recent timeout".to_owned())
    }

    pub fn is_unanswered(&self) -> bool {
        matches!(self, NodeError::Broken(_) | NodeError::TimedOut(_))
    }

    /// The client or the preceding pipeline member timed out on this DataNode.
    pub fn is_timeout(&self) -> bool {
        match self {
            NodeError::TimedOut(_) => true,
            NodeError::Failed(failure) => failure.errno == errno::ETIMEDOUT,
            NodeError::Broken(_) | NodeError::Corrupt(_) | NodeError::Local(_) => false,
        }
    }
}

/// The members that failed, with their errors.
pub type Failed = Vec<(NodeId, NodeError)>;

pub fn has_failed(failed: &Failed, member: &NodeAddr) -> bool {
    failed.iter().any(|(node, _)| *node == member.node)
}

/// The timeout of one write or sync request.
pub fn write_timeout(io: &Io, deadline: Deadline) -> Result<Duration, NodeError> {
    let late = || NodeError::Broken("the deadline has passed".to_owned());
    let left = deadline.left(io).ok_or_else(late)?;
    Ok(left.min(limits::PIPELINE_DEADLINE))
}

#[derive(Debug, Default)]
pub struct Counters {
    pub requests: AtomicU64,
    pub written_bytes: AtomicU64,
    pub read_bytes: AtomicU64,
}

/// A connection may return to the pool only after all its replies were read.
pub struct DataConn {
    pub io: Io,
    pub addr: String,
    reader: BufReader<ReadHalf>,
    writer: WriteHalf,
    traffic: Arc<Counters>,
}

impl DataConn {
    pub async fn connect(io: &Io, addr: &str, traffic: &Arc<Counters>) -> Result<Self, NodeError> {
        let stream = io.connect(addr, role::DATANODE, limits::CONNECT_DEADLINE);
        let stream = stream.await.map_err(|e| match e.kind() {
            ErrorKind::TimedOut => NodeError::TimedOut(e.to_string()),
            _ => NodeError::of_socket(&e, e.to_string()),
        })?;
        let (reader, writer) = stream.into_split();
        Ok(DataConn {
            io: io.clone(),
            addr: addr.to_owned(),
            reader: BufReader::new(reader),
            writer,
            traffic: Arc::clone(traffic),
        })
    }

    pub async fn send(
        &mut self,
        message: &ToDataNode,
        body: &[u8],
        within: Duration,
    ) -> Result<(), NodeError> {
        let addr = &self.addr;
        let why = |e: &dyn fmt::Display| format!("sending to {addr} failed: {e}");
        let (traffic, len) = (&self.traffic, body.len() as u64);
        traffic.requests.fetch_add(1, Ordering::Relaxed);
        traffic.written_bytes.fetch_add(len, Ordering::Relaxed);
        let sending = async { Ok(write_message(&mut self.writer, message, body).await?) };
        let sent = self.io.timeout(within, sending).await;
        sent.map_err(|e| NodeError::TimedOut(why(&e)))?
            .map_err(|e| NodeError::of_socket(&e, why(&e)))
    }

    pub async fn answer(&mut self, within: Duration) -> Result<(FromDataNode, Bytes), NodeError> {
        let reading = read_message::<FromDataNode, _>(&mut self.reader);
        let answer = self.io.timeout(within, reading).await;
        let why = |e: &dyn fmt::Display| format!("no answer from {}: {e}", self.addr);
        let answer = answer.map_err(|e| NodeError::TimedOut(why(&e)))?;
        let answer = answer.map_err(|e| match &e {
            FrameError::Io(cause) => NodeError::of_socket(cause, why(&e)),
            _ => NodeError::Broken(why(&e)),
        });
        match answer? {
            Some((FromDataNode::Failed(failure), _)) => Err(NodeError::Failed(failure)),
            Some((answer, body)) => {
                let len = body.len() as u64;
                self.traffic.read_bytes.fetch_add(len, Ordering::Relaxed);
                Ok((answer, body))
            }
            None => Err(NodeError::Broken(why(&"connection closed by peer"))),
        }
    }
}
