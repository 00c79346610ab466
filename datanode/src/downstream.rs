//! Connections to other DataNodes.

mod idle;

use crate::body::Body;
use crate::errno::{EHOSTUNREACH, ETIMEDOUT, Res, fail};
use boomfs_io::{Io, Meter, ReadHalf, WriteHalf};
use boomfs_wire::frame::{FrameError, encode_message, read_message, write_flushed, write_message};
use boomfs_wire::{Failure, FromDataNode, NodeAddr, ToDataNode, role};
use bytes::Bytes;
use std::fmt::Display;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::BufReader;

pub(crate) use idle::IdlePool;

const CONNECT: Duration = Duration::from_secs(2);

/// A connection to the next DataNode in a pipeline.
pub(crate) struct Downstream {
    pub sender: Sender,
    pub receiver: Receiver,
}

pub(crate) struct Sender {
    node: NodeAddr,
    writer: WriteHalf,
}

pub(crate) struct Receiver {
    pub node: NodeAddr,
    reader: BufReader<ReadHalf>,
}

fn broken(NodeAddr { node, addr }: &NodeAddr, why: impl Display) -> Failure {
    fail(EHOSTUNREACH, format!("DataNode {node} at {addr}: {why}"))
}

impl Downstream {
    pub(crate) async fn connect(
        io: &Io,
        node: &NodeAddr,
        meter: &Meter,
        deadline: Duration,
    ) -> Res<Downstream> {
        let stream = io
            .connect(&node.addr, role::DATANODE, deadline.min(CONNECT))
            .await;
        let stream = stream.map_err(|e| {
            // Clients temporarily exclude a DataNode that times out, but not one that refuses a connection.
            let errno = match e.kind() {
                ErrorKind::TimedOut => ETIMEDOUT,
                _ if boomfs_io::is_full(&e) => EHOSTUNREACH,
                _ => boomfs_io::shortage_errno(&e).unwrap_or(EHOSTUNREACH),
            };
            fail(
                errno,
                format!(
                    "DataNode {} at {}: cannot connect: {e}",
                    node.node, node.addr
                ),
            )
        })?;
        let (reader, writer) = stream.into_metered(meter.child());
        let mut sender = Sender {
            node: node.clone(),
            writer,
        };
        sender
            .send(&ToDataNode::REPORT_PROGRESS, &Body::empty())
            .await?;
        let receiver = Receiver {
            node: node.clone(),
            reader: BufReader::new(reader),
        };
        Ok(Downstream { sender, receiver })
    }

    pub(crate) fn node(&self) -> &NodeAddr {
        &self.sender.node
    }

    /// Sends a request and waits for the reply. After a timeout or transport error, discard the connection.
    pub(crate) async fn ask(
        &mut self,
        io: &Io,
        message: &ToDataNode,
        body: &Body,
        limit: Duration,
    ) -> Res<FromDataNode> {
        Ok(self.exchange(io, message, body, limit).await?.0)
    }

    /// Like [`Downstream::ask`], and also returns the body of the reply.
    pub(crate) async fn exchange(
        &mut self,
        io: &Io,
        message: &ToDataNode,
        body: &Body,
        limit: Duration,
    ) -> Res<(FromDataNode, Bytes)> {
        let (sent, received) = (
            self.sender.send(message, body),
            self.receiver.receive_with_body(io, body, limit),
        );
        match tokio::try_join!(biased; sent, received)? {
            ((), (FromDataNode::Failed(failure), _)) => Err(failure),
            ((), answer) => Ok(answer),
        }
    }
}

impl Sender {
    /// Sends a request as fast as its body arrives. The timeout is that of [`Receiver::receive`].
    pub(crate) async fn send(&mut self, message: &ToDataNode, body: &Body) -> Res<()> {
        let writer = &mut self.writer;
        let sent = async {
            if let Some(whole) = body.complete() {
                return write_message(writer, message, &whole).await;
            }
            write_flushed(writer, &encode_message(message, body.len())?).await?;
            let mut offset = 0;
            while offset < body.len() {
                let part = body.part(offset).await.map_err(std::io::Error::other)?;
                write_flushed(writer, &part).await?;
                offset += part.len();
            }
            Ok::<(), FrameError>(())
        };
        sent.await.map_err(|e| broken(&self.node, e))
    }
}

impl Receiver {
    /// Waits for the answer to the request with this body, until the connection has been idle for `limit`. The time in
    /// which the body arrives here does not count.
    pub(crate) async fn receive(
        &mut self,
        io: &Io,
        body: &Body,
        limit: Duration,
    ) -> Res<FromDataNode> {
        Ok(self.receive_with_body(io, body, limit).await?.0)
    }

    async fn receive_with_body(
        &mut self,
        io: &Io,
        body: &Body,
        limit: Duration,
    ) -> Res<(FromDataNode, Bytes)> {
        body.whole().await.map_err(|e| broken(&self.node, e))?;
        let meter = self.reader.get_ref().meter();
        loop {
            let read = io.idle_timeout(limit, || meter.total(), read_message(&mut self.reader));
            let read = read.await.map_err(|e| {
                let NodeAddr { node, addr } = &self.node;
                fail(
                    ETIMEDOUT,
                    format!("DataNode {node} at {addr} did not reply: {e}"),
                )
            })?;
            match read.map_err(|e| broken(&self.node, e))? {
                Some((FromDataNode::Progress, _)) => body.note_progress(io.mono_ns()),
                Some((answer, data)) => return Ok((answer, data)),
                None => return Err(broken(&self.node, "it closed the connection")),
            }
        }
    }
}
