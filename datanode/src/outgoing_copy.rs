//! Sends a replica or a part to another DataNode, which discards it unless it is completed.

use crate::body::Body;
use crate::context::Context;
use crate::downstream::Downstream;
use crate::errno::{EIO, Res, fail};
use boomfs_wire::{
    BlockId, BlockToken, FromDataNode, Generation, NodeAddr, PacketRange, ToDataNode,
};
use bytes::Bytes;
use std::time::Duration;

const OPEN: Duration = Duration::from_secs(5);
pub(crate) const PACKET: Duration = Duration::from_secs(10);
const CLOSE: Duration = Duration::from_secs(35);

pub(crate) struct OutgoingCopy<'a> {
    context: &'a Context,
    downstream: Downstream,
}

impl<'a> OutgoingCopy<'a> {
    pub(crate) async fn open(
        context: &'a Context,
        target: &NodeAddr,
        (block, generation): (BlockId, Generation),
        block_size: u64,
        grant: Option<BlockToken>,
    ) -> Res<OutgoingCopy<'a>> {
        let mut downstream = context.connect(target, OPEN).await?;
        let open = ToDataNode::OpenPipeline {
            cluster: context.store.identity().await.cluster,
            block,
            generation,
            existing: None,
            block_size,
            node: target.node,
            rest: Vec::new(),
            copy: true,
            grant,
        };
        downstream
            .ask(&context.io, &open, &Body::empty(), OPEN)
            .await
            .map_err(|e| fail(e.errno, format!("DataNode {}: {}", target.node, e.message)))?;
        Ok(OutgoingCopy {
            context,
            downstream,
        })
    }

    /// Waits for its share of the DataNode's bandwidth for copies.
    pub(crate) async fn write(&mut self, offset: u64, data: Bytes, checksums: Vec<u32>) -> Res<()> {
        let (io, length) = (&self.context.io, data.len() as u64);
        let packet = ToDataNode::Packet {
            parts: vec![PacketRange {
                offset,
                length,
                checksums,
            }],
            sync: false,
        };
        self.context.copy_pacer.admit(io, data.len()).await;
        written(
            self.downstream
                .ask(io, &packet, &data.into(), PACKET)
                .await?,
        )
    }

    /// Returns when the target has synced and reported the copy.
    pub(crate) async fn close(mut self) -> Res<()> {
        let (io, close) = (&self.context.io, ToDataNode::ClosePipeline);
        written(
            self.downstream
                .ask(io, &close, &Body::empty(), CLOSE)
                .await?,
        )
    }
}

fn written(answer: FromDataNode) -> Res<()> {
    match answer {
        FromDataNode::Written { failed } => {
            failed.into_iter().next().map_or(Ok(()), |(_, f)| Err(f))
        }
        _ => Err(fail(
            EIO,
            "the target DataNode sent an unexpected reply to a write",
        )),
    }
}
