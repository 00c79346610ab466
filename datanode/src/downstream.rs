//! Connections for writing replicas to other DataNodes.

mod idle;

use crate::errno::{EHOSTUNREACH, ETIMEDOUT, Res, fail};
use boomfs_io::{Io, ReadHalf, WriteHalf};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{FromDataNode, NodeAddr, ToDataNode, role};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::BufReader;

pub(crate) use idle::IdlePool;

const CONNECT: Duration = Duration::from_secs(2);

/// A connection to the next DataNode in a pipeline.
pub(crate) struct Downstream {
    node: NodeAddr,
    reader: BufReader<ReadHalf>,
    writer: WriteHalf,
}

impl Downstream {
    pub async fn connect(io: &Io, node: &NodeAddr, deadline: Duration) -> Res<Downstream> {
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
        let (reader, writer) = stream.into_split();
        Ok(Downstream {
            node: node.clone(),
            reader: BufReader::new(reader),
            writer,
        })
    }

    pub fn node(&self) -> &NodeAddr {
        &self.node
    }

    /// Sends a request and waits for the reply. After a timeout or transport error, discard the connection.
    pub async fn ask(
        &mut self,
        io: &Io,
        message: &ToDataNode,
        body: &[u8],
        deadline: Duration,
    ) -> Res<FromDataNode> {
        let exchange = async {
            write_message(&mut self.writer, message, body).await?;
            read_message::<FromDataNode, _>(&mut self.reader).await
        };
        let NodeAddr { node, addr } = &self.node;
        match io.timeout(deadline, exchange).await {
            Err(e) => Err(fail(
                ETIMEDOUT,
                format!("DataNode {node} at {addr} did not reply: {e}"),
            )),
            Ok(Err(e)) => Err(fail(
                EHOSTUNREACH,
                format!("DataNode {node} at {addr}: {e}"),
            )),
            Ok(Ok(None)) => Err(fail(
                EHOSTUNREACH,
                format!("DataNode {node} at {addr} closed the connection"),
            )),
            Ok(Ok(Some((FromDataNode::Failed(failure), _)))) => Err(failure),
            Ok(Ok(Some((answer, _)))) => Ok(answer),
        }
    }
}
