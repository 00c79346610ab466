//! Store requests: complete new blocks, written locally and forwarded downstream concurrently, and batches of copies.

use super::pipeline::{PACKET, check_packet, unexpected, within};
use crate::body::Body;
use crate::context::Context;
use crate::errno::{EINVAL, Res, fail};
use crate::metrics::add;
use crate::store::{BlockWithData, detached};
use boomfs_wire::{
    BlockId, ClusterId, Failure, FromDataNode, MAX_STORED, NewBlock, NodeAddr, NodeId, ToDataNode,
};
use std::sync::Arc;
use std::time::Duration;

/// Failures by block and pipeline member.
type Failed = Vec<(BlockId, NodeId, Failure)>;

/// The contents of [`ToDataNode::Store`].
struct Request {
    cluster: ClusterId,
    blocks: Vec<NewBlock>,
    sync: bool,
    body: Body,
}

impl Request {
    /// Splits the payload into blocks and verifies their checksums.
    async fn filled(&self, context: &Context) -> Res<Vec<BlockWithData>> {
        if self.blocks.len() > MAX_STORED {
            let why = format!(
                "a Store request with {} blocks exceeds the limit of {MAX_STORED}",
                self.blocks.len()
            );
            return Err(fail(EINVAL, why));
        }
        let mut rest = self.body.whole().await?;
        let mut filled = Vec::with_capacity(self.blocks.len());
        for new in &self.blocks {
            let length = usize::try_from(new.length).unwrap_or(usize::MAX);
            if length == 0 || length > rest.len() || new.length > new.block_size {
                let why = format!(
                    "block {}: length {length} must be positive and fit both the remaining payload ({} bytes) and the block size ({} bytes)",
                    new.block,
                    rest.len(),
                    new.block_size
                );
                return Err(fail(EINVAL, why));
            }
            let data = rest.split_to(length);
            check_packet(context, new.block, 0, &new.checksums, &data)?;
            filled.push((new.clone(), data));
        }
        if !rest.is_empty() {
            let why = format!(
                "the Store request has {} extra bytes after its last block",
                rest.len()
            );
            return Err(fail(EINVAL, why));
        }
        Ok(filled)
    }

    fn all_failed(&self, node: NodeId, failure: &Failure) -> Failed {
        let one = |new: &NewBlock| (new.block, node, failure.clone());
        self.blocks.iter().map(one).collect()
    }
}

/// Stores the blocks locally and downstream.
pub(crate) async fn store(
    context: &Arc<Context>,
    store: ToDataNode,
    body: Body,
) -> Res<FromDataNode> {
    let is_copy = matches!(store, ToDataNode::StoreCopies { .. });
    let (cluster, node, rest, blocks, sync) = match store {
        ToDataNode::Store {
            cluster,
            node,
            rest,
            blocks,
            sync,
        } => (cluster, node, rest, blocks, sync),
        ToDataNode::StoreCopies {
            cluster,
            node,
            blocks,
        } => (cluster, node, Vec::new(), blocks, true),
        _ => return Err(fail(EINVAL, "expected a Store request")),
    };
    let me = context.check_node(cluster, node, &rest).await?;
    let request = Request {
        cluster,
        blocks,
        sync,
        body,
    };
    let deadline = within(PACKET, Duration::from_secs(2), rest.len());
    let here = async {
        let is_arriving = !is_copy && request.body.complete().is_none();
        let first = request.blocks.first().filter(|_| is_arriving);
        let preparing = first.map(|new| boomfs_io::spawn(prepare(context.clone(), new.clone())));
        let filled = request.filled(context).await?;
        let making = make(context.clone(), filled, sync, is_copy);
        let made = detached(async move {
            if let Some(preparing) = preparing {
                let _ = preparing.await;
            }
            making.await
        });
        Res::Ok(context.io.timeout(deadline, made).await)
    };
    let behind = async { Ok(forward(context, &request, &rest, deadline).await) };
    let (here, mut failed) = tokio::try_join!(biased; here, behind)?;
    match here {
        Ok(Ok(mine)) => failed.extend(mine.into_iter().map(|(block, why)| (block, me, why))),
        Ok(Err(failure)) => failed.extend(request.all_failed(me, &failure)),
        Err(e) => {
            // Not ETIMEDOUT, which would make clients exclude this DataNode temporarily.
            let failure = fail(
                context.store.timeout_errno(),
                format!("the DataNode's disk is not responding: {e}"),
            );
            failed.extend(request.all_failed(me, &failure));
        }
    }
    Ok(FromDataNode::Stored { failed })
}

/// Creates a replica while its data arrives. The report lets the NameNode delete it if the data never does.
async fn prepare(context: Arc<Context>, new: NewBlock) {
    if let Some(info) = context.store.prepare(&new).await {
        context.reporter.changed(info);
    }
}

/// Stores the blocks locally and reports them to the leader before returning.
async fn make(
    context: Arc<Context>,
    filled: Vec<BlockWithData>,
    sync: bool,
    is_copy: bool,
) -> Res<Vec<(BlockId, Failure)>> {
    let mut blocks: Vec<BlockId> = filled.iter().map(|(new, _)| new.block).collect();
    add(&context.metrics.pipelines, blocks.len() as u64);
    let failed = if is_copy {
        let failed = context.store.put_copies(filled).await;
        // A report would end the copy for the NameNode, although the sender repeats it through a pipeline.
        blocks.retain(|block| failed.iter().all(|(other, _)| other != block));
        add(&context.metrics.copies_received, blocks.len() as u64);
        failed
    } else {
        context.store.put_new(filled, sync).await
    };
    let made = blocks
        .iter()
        .filter_map(|block| context.store.get(*block).ok()?.info());
    let told = made.fold(None, |_, info| Some(context.reporter.changed_now(info)));
    if let Some(last) = told {
        context.reporter.wait(&context.io, last).await;
    }
    Ok(failed)
}

/// Forwards the request to the first reachable downstream node, which forwards it in turn.
async fn forward(
    context: &Context,
    request: &Request,
    mut rest: &[NodeAddr],
    deadline: Duration,
) -> Failed {
    let started = context.io.mono_ns();
    let mut failed = Failed::new();
    while let Some((next, others)) = rest.split_first() {
        rest = others;
        let started = started.max(request.body.progress_ns());
        let gone = Duration::from_nanos(context.io.mono_ns().saturating_sub(started));
        match forward_to(
            context,
            request,
            next,
            others,
            deadline.saturating_sub(gone),
        )
        .await
        {
            Ok(theirs) => {
                failed.extend(theirs);
                break;
            }
            Err(failure) => failed.extend(request.all_failed(next.node, &failure)),
        }
    }
    failed
}

async fn forward_to(
    context: &Context,
    request: &Request,
    next: &NodeAddr,
    others: &[NodeAddr],
    left: Duration,
) -> Res<Failed> {
    let message = ToDataNode::Store {
        cluster: request.cluster,
        node: next.node,
        rest: others.to_vec(),
        blocks: request.blocks.clone(),
        sync: request.sync,
    };
    match context
        .ask_peer(next, &message, &request.body, left)
        .await?
        .0
    {
        FromDataNode::Stored { failed } => Ok(failed),
        other => Err(unexpected(next, &other)),
    }
}
