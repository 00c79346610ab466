//! Write pipelines. Each packet is written locally and forwarded downstream concurrently.

use super::upstream::{Replies, Requests};
use super::{coded, intake};
use crate::body::Body;
use crate::context::Context;
use crate::downstream::Downstream;
use crate::errno::{EBADMSG, EBUSY, EHOSTUNREACH, EINVAL, EIO, ETIMEDOUT, Res, fail};
use crate::metrics::count;
use crate::store::{Replica, Writer, detached, packet_matches};
use boomfs_io::{Io, watch};
use boomfs_wire::frame::FrameError;
use boomfs_wire::{
    BlockId, BlockToken, ClusterId, Failure, FromDataNode, Generation, MAX_PACKET_RANGES, MAX_READ,
    NodeAddr, NodeId, PacketRange, ToDataNode,
};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Timeout for opening a pipeline, at its first member.
const OPEN: Duration = Duration::from_secs(5);
/// Idle timeout of a connection with an open pipeline.
pub(super) const PIPELINE_IDLE: Duration = Duration::from_secs(600);
/// Packets that are forwarded ahead of the one that is being acknowledged.
const WINDOW: usize = 7;
/// How long a packet or close may make no progress, at the first member.
pub(super) const PACKET: Duration = Duration::from_secs(10);

/// A replica is synced whenever so many consecutive bytes have arrived. The disk then works while the client sends, and
/// little is left for the sync at the end of the block.
const SYNC_BEHIND: u64 = 4 << 20;

type Failed = Vec<(NodeId, Failure)>;

/// The timeout for a member with `behind` downstream nodes. Timeouts shrink along the pipeline, so the node next to a
/// failure detects it first and blames the right member.
pub(super) fn within(whole: Duration, step: Duration, behind: usize) -> Duration {
    let steps = u32::try_from(3usize.saturating_sub(behind)).unwrap_or(0);
    whole.saturating_sub(step.saturating_mul(steps)).max(step)
}

/// An open pipeline, as one member sees it.
pub(crate) struct Pipeline {
    context: Arc<Context>,
    me: NodeId,
    /// The certificate ID in the block access token.
    pub holder: Option<u64>,
    writer: Writer,
    copy: bool,
    next: Option<Downstream>,
    /// The number of downstream members.
    behind: usize,
    /// Members that failed since the open.
    failed: Failed,
    /// The latest run of consecutive writes that no sync has covered.
    streamed: Range<u64>,
    /// A packet was not written here, and later ones may have been sent already.
    has_missed: bool,
}

/// The contents of [`ToDataNode::OpenPipeline`].
struct Request {
    cluster: ClusterId,
    block: BlockId,
    generation: Generation,
    existing: Option<(Generation, u64)>,
    block_size: u64,
    node: NodeId,
    rest: Vec<NodeAddr>,
    copy: bool,
    grant: Option<BlockToken>,
}

impl Request {
    fn from(message: ToDataNode) -> Option<Request> {
        let ToDataNode::OpenPipeline {
            cluster,
            block,
            generation,
            existing,
            block_size,
            node,
            rest,
            copy,
            grant,
        } = message
        else {
            return None;
        };
        Some(Request {
            cluster,
            block,
            generation,
            existing,
            block_size,
            node,
            rest,
            copy,
            grant,
        })
    }

    fn for_next(&self, node: NodeId, rest: &[NodeAddr]) -> ToDataNode {
        ToDataNode::OpenPipeline {
            cluster: self.cluster,
            block: self.block,
            generation: self.generation,
            existing: self.existing,
            block_size: self.block_size,
            node,
            rest: rest.to_vec(),
            copy: self.copy,
            grant: self.grant.clone(),
        }
    }
}

#[derive(Default)]
struct DownstreamMembers {
    next: Option<Downstream>,
    members: Vec<NodeId>,
    failed: Failed,
}

impl Pipeline {
    /// Opens the pipeline locally and downstream, concurrently. `before`: the pipeline that was open on the connection.
    pub(crate) async fn open(
        context: &Arc<Context>,
        open: ToDataNode,
        before: Option<Pipeline>,
    ) -> Res<(Pipeline, FromDataNode)> {
        let Some(request) = Request::from(open) else {
            return Err(fail(EINVAL, "expected an OpenPipeline request"));
        };
        let mut next = None;
        match before {
            Some(before) if before.is_continued_by(&request) => next = before.next,
            Some(before) => before.abandon().await,
            None => {}
        }
        let me = context
            .check_node(request.cluster, request.node, &request.rest)
            .await?;
        let deadline = within(OPEN, Duration::from_secs(1), request.rest.len());
        let request = Arc::new(request);
        let here = context.io.timeout(
            deadline,
            detached(open_here(context.clone(), request.clone())),
        );
        let behind = async {
            match next {
                Some(next) => continue_downstream(&context.io, &request, next, deadline).await,
                None => open_downstream(context, &request, deadline).await,
            }
        };
        let (here, behind) = tokio::join!(biased; here, behind);
        let late = |e| {
            let why = format!("block {}: cannot open the replica: {e}", request.block);
            // Not ETIMEDOUT, which would make clients exclude a DataNode that is still responding.
            fail(context.store.timeout_errno(), why)
        };
        let writer = here.map_err(late)??;
        count(&context.metrics.pipelines);
        let mut members = behind.members.clone();
        members.insert(0, me);
        let opened = FromDataNode::Opened {
            members,
            failed: behind.failed,
        };
        let pipeline = Pipeline {
            context: context.clone(),
            me,
            holder: request.grant.as_ref().map(|grant| grant.holder),
            writer,
            copy: request.copy,
            behind: behind.members.len(),
            next: behind.next,
            failed: Vec::new(),
            streamed: 0..0,
            has_missed: false,
        };
        Ok((pipeline, opened))
    }

    /// Whether a request only moves this pipeline to a new generation.
    fn is_continued_by(&self, request: &Request) -> bool {
        let next = self.next.as_ref().map(|next| next.node().node);
        request.block == self.writer.replica.block
            && request.existing.is_some()
            && !(request.copy || self.copy)
            && self.failed.is_empty()
            && request.rest.first().map(|first| first.node) == next
    }

    /// Serves consecutive packets, and returns the request that follows them. Packets are forwarded while they arrive,
    /// without waiting for the acknowledgment of earlier ones. Each member verifies a packet before it writes it.
    pub(super) async fn stream(
        &mut self,
        first: intake::Request,
        requests: &mut Requests,
        replies: &mut Replies,
    ) -> Result<Option<intake::Request>, FrameError> {
        let (io, holder) = (self.context.io.clone(), self.holder);
        let deadline = within(PACKET, Duration::from_secs(2), self.behind);
        let mut next = self.next.take();
        let (mut sender, mut receiver) = next
            .as_mut()
            .map(|next| (&mut next.sender, &mut next.receiver))
            .unzip();
        let (forwarded, mut unacknowledged) = mpsc::channel(WINDOW);
        // Why the connection downstream is of no more use.
        let broken = &watch::Sender::new(None::<Failure>);
        let until_broken = || async move {
            broken
                .subscribe()
                .wait_for(Option::is_some)
                .await
                .ok()
                .flatten()
        };
        let forward = async move {
            let mut request = first;
            while let ToDataNode::Packet { parts, sync } = &request.message {
                let _ = forwarded
                    .send((
                        parts.clone(),
                        *sync,
                        request.body.clone(),
                        request.slot.take(),
                    ))
                    .await;
                if let Some(sender) = &mut sender {
                    tokio::select! {
                        biased;
                        _ = until_broken() => {}
                        sent = sender.send(&request.message, &request.body) => if let Err(failure) = sent {
                            broken.set(Some(failure));
                        },
                    }
                }
                drop(request);
                match requests.next(PIPELINE_IDLE, holder).await {
                    Ok(Some(next)) => request = next,
                    // The packets so far are still acknowledged.
                    ended => return Ok(ended),
                }
            }
            Ok::<_, FrameError>(Ok(Some(request)))
        };
        let acknowledge = async {
            while let Some((parts, sync, body, _slot)) = unacknowledged.recv().await {
                let behind = async {
                    let receiver = receiver.as_mut()?;
                    let answer = tokio::select! {
                        biased;
                        answer = receiver.receive(&io, &body, deadline) => answer,
                        Some(failure) = until_broken() => Err(failure),
                    };
                    Some((
                        matches!(answer, Ok(FromDataNode::Failed(_))),
                        failed_members(&receiver.node, answer),
                    ))
                };
                let here = self.write_packet(parts, sync, &body, deadline);
                let (here, behind) = replies
                    .during(&body, Box::pin(futures_util::future::join(here, behind)))
                    .await?;
                self.has_missed |= !matches!(here, Ok(Ok(())));
                // An invalid packet is the sender's fault, and the next member refuses it too.
                let behind = behind.filter(|(is_refused, _)| !(*is_refused && here.is_err()));
                self.failed
                    .extend(behind.into_iter().flat_map(|(_, failed)| failed));
                if let Some((_, failure)) = self.failed.first() {
                    broken.set(Some(failure.clone()));
                    receiver = None;
                }
                let answer =
                    here.map_or_else(FromDataNode::Failed, |written| self.acknowledgment(written));
                replies.send(&answer, &[]).await?;
            }
            Ok(())
        };
        let (following, ()) = tokio::try_join!(biased; forward, acknowledge)?;
        self.next = next.filter(|_| self.failed.is_empty());
        following
    }

    /// Writes a packet locally. The outer error means that the packet is invalid.
    async fn write_packet(
        &mut self,
        parts: Vec<PacketRange>,
        sync: bool,
        body: &Body,
        deadline: Duration,
    ) -> Res<Res<()>> {
        let block = self.writer.replica.block;
        let filled = fill(&self.context, block, &parts, &body.whole().await?)?;
        // Zeros must not take the place of the missed packet.
        let leaves_gap = |length| parts.first().is_some_and(|part| part.offset > length);
        if self.has_missed
            && self
                .writer
                .replica
                .info()
                .is_some_and(|info| leaves_gap(info.length))
        {
            return Ok(Err(fail(
                EIO,
                format!("block {block}: an earlier packet was not written"),
            )));
        }
        let syncs_behind = self.note_streamed(&parts, sync);
        let writer = self.writer.clone();
        let here = detached(async move {
            let Writer { replica, token } = &writer;
            for (
                PacketRange {
                    offset, checksums, ..
                },
                data,
            ) in filled
            {
                replica.write(*token, offset, data, &checksums).await?;
            }
            if sync {
                replica.sync().await?;
            } else if syncs_behind {
                // After an error the replica is bad or stays dirty, as after a failed flush.
                let replica = Arc::clone(replica);
                boomfs_io::spawn(async move { replica.sync().await });
            }
            Ok(())
        });
        Ok(on_disk(&self.context, deadline, here).await)
    }

    /// Returns whether a packet completes a run of [`SYNC_BEHIND`] bytes.
    fn note_streamed(&mut self, parts: &[PacketRange], sync: bool) -> bool {
        for part in parts {
            if part.offset != self.streamed.end {
                self.streamed.start = part.offset;
            }
            self.streamed.end = part.offset.saturating_add(part.length);
        }
        let is_due = self.streamed.end - self.streamed.start >= SYNC_BEHIND;
        if is_due || sync {
            self.streamed.start = self.streamed.end;
        }
        is_due
    }

    /// Makes each member copy a range from its own replica of another block.
    pub(crate) async fn copy(&mut self, copy: ToDataNode) -> Res<FromDataNode> {
        let ToDataNode::Copy {
            from,
            generation,
            offset,
            length,
            checksums,
            grant,
        } = copy
        else {
            return Err(fail(EINVAL, "expected a Copy request"));
        };
        let deadline = within(PACKET, Duration::from_secs(2), self.behind);
        if let Some(stripe) = coded::stripe_of(&self.context, from, generation).await? {
            // A coded block never changes, so all members can read it at once.
            let message = ToDataNode::Copy {
                from,
                generation,
                offset,
                length,
                checksums: Vec::new(),
                grant,
            };
            let here = detached(coded::copy(stripe, self.writer.clone(), offset, length));
            return Ok(self.both(here, &message, deadline).await);
        }
        let original = self.context.store.get(from)?;
        let read = detached(async move { original.part(generation, offset, length).await });
        let late = |e| {
            fail(
                ETIMEDOUT,
                format!("block {from}: cannot read the source of a copy: {e}"),
            )
        };
        let read = self.context.io.timeout(deadline, read).await;
        let (data, crcs) = read.map_err(late)??;
        if !checksums.is_empty() && checksums != crcs {
            let why = format!(
                "cannot copy block {from}: it is being written, and its replicas differ at byte {offset}"
            );
            return Err(fail(EBUSY, why));
        }
        let writer = self.writer.clone();
        let sums = crcs.clone();
        let here = detached(async move {
            writer
                .replica
                .write(writer.token, offset, data, &sums)
                .await
        });
        let message = ToDataNode::Copy {
            from,
            generation,
            offset,
            length,
            checksums: crcs,
            grant,
        };
        Ok(self.both(here, &message, deadline).await)
    }

    /// Makes each member share its own replica of another block.
    pub(crate) async fn clone_block(&mut self, clone: ToDataNode) -> Res<FromDataNode> {
        let ToDataNode::Clone {
            from,
            generation,
            length,
            ..
        } = clone
        else {
            return Err(fail(EINVAL, "expected a Clone request"));
        };
        let (store, writer) = (self.context.store.clone(), self.writer.clone());
        let here =
            detached(async move { store.clone_replica(&writer, from, generation, length).await });
        let deadline = within(PACKET, Duration::from_secs(2), self.behind);
        Ok(self.both(here, &clone, deadline).await)
    }

    /// Runs `here` while forwarding `message`. The reply lists the members that failed.
    async fn both(
        &mut self,
        here: impl Future<Output = Res<()>>,
        message: &ToDataNode,
        deadline: Duration,
    ) -> FromDataNode {
        let behind = async {
            let next = self.next.as_mut()?;
            let answer = next
                .ask(&self.context.io, message, &Body::empty(), deadline)
                .await;
            Some(failed_members(next.node(), answer))
        };
        let (here, behind) = tokio::join!(biased; on_disk(&self.context, deadline, here), behind);
        self.failed.extend(behind.unwrap_or_default());
        self.next.take_if(|_| !self.failed.is_empty());
        self.acknowledgment(here)
    }

    fn acknowledgment(&self, here: Res<()>) -> FromDataNode {
        let mut failed = Vec::from_iter(here.err().map(|failure| (self.me, failure)));
        failed.extend(self.failed.iter().cloned());
        FromDataNode::Written { failed }
    }

    /// Finalizes the replica and reports it to the leader before replying.
    pub(crate) async fn close(mut self) -> Res<FromDataNode> {
        let context = self.context.clone();
        let (writer, copy) = (self.writer.clone(), self.copy);
        let here = detached(async move {
            if copy {
                let finished = context.store.finish_copy(&writer.replica).await;
                context.store.drop_copy(&writer.replica).await;
                report_replica(&context, &*finished?).await;
            } else {
                writer.replica.sync_overwritten().await?;
                report_replica(&context, &writer.replica).await;
            }
            Ok(())
        });
        // A copy syncs up to a whole block.
        let deadline = if copy {
            intake::TRANSFER_TIMEOUT
        } else {
            within(PACKET, Duration::from_secs(2), self.behind)
        };
        let closed = self.both(here, &ToDataNode::ClosePipeline, deadline).await;
        if let Some(next) = self.next.take() {
            self.context.idle.keep(&self.context.io, next);
        }
        Ok(closed)
    }

    /// Handles a disconnect without a close: keeps a client's replica, but discards an incomplete copy.
    pub(crate) async fn abandon(self) {
        let (context, writer, copy) = (self.context.clone(), self.writer.clone(), self.copy);
        let ended = detached(async move {
            if copy {
                context.store.drop_copy(&writer.replica).await;
                return Ok(());
            }
            writer.replica.sync_overwritten().await?;
            if let Some(info) = writer.replica.info() {
                // Report immediately: the generation may already be committed.
                context.reporter.changed_now(info);
            }
            Ok(())
        });
        // There is no peer left to receive an error.
        let _ = ended.await;
    }
}

/// Splits a packet into its byte ranges and verifies their checksums.
fn fill(
    context: &Context,
    block: BlockId,
    parts: &[PacketRange],
    body: &Bytes,
) -> Res<Vec<(PacketRange, Bytes)>> {
    let wrong = |why: &str| fail(EINVAL, format!("block {block}: a packet {why}"));
    if parts.is_empty() || parts.len() > MAX_PACKET_RANGES {
        return Err(wrong(&format!(
            "must have 1 to {MAX_PACKET_RANGES} byte ranges"
        )));
    }
    let mut rest = body.clone();
    let mut filled = Vec::with_capacity(parts.len());
    for part in parts {
        let length = usize::try_from(part.length).unwrap_or(usize::MAX);
        if length > rest.len() {
            return Err(wrong("has less data than its byte ranges declare"));
        }
        let data = rest.split_to(length);
        check_packet(context, block, part.offset, &part.checksums, &data)?;
        filled.push((part.clone(), data));
    }
    if rest.is_empty() {
        Ok(filled)
    } else {
        Err(wrong("has more data than its byte ranges declare"))
    }
}

pub(super) fn check_packet(
    context: &Context,
    block: BlockId,
    offset: u64,
    checksums: &[u32],
    body: &[u8],
) -> Res<()> {
    if body.len() as u64 > MAX_READ {
        let why = format!(
            "block {block}: a packet of {} bytes exceeds the limit of {MAX_READ} bytes",
            body.len()
        );
        return Err(fail(EINVAL, why));
    }
    if !packet_matches(offset, body, checksums) {
        count(&context.metrics.bad_packets);
        let why =
            format!("block {block}: the packet at byte {offset} does not match its checksums");
        return Err(fail(EBADMSG, why));
    }
    Ok(())
}

/// Reports a replica to the leader before the writer can continue.
async fn report_replica(context: &Context, replica: &Replica) {
    if let Some(info) = replica.info() {
        let ticket = context.reporter.changed_now(info);
        context.reporter.wait(&context.io, ticket).await;
    }
}

async fn open_here(context: Arc<Context>, request: Arc<Request>) -> Res<Writer> {
    let Request {
        block,
        generation,
        existing,
        block_size,
        ..
    } = *request;
    if request.copy {
        return context.store.open_copy(block, generation, block_size).await;
    }
    let writer = context
        .store
        .open_block(block, generation, existing, block_size)
        .await?;
    if let Some(info) = writer.replica.info() {
        match existing {
            // Other clients cannot read a new block until the leader knows a replica.
            None => drop(context.reporter.changed_now(info)),
            Some(_) => context.reporter.changed(info),
        }
    }
    Ok(writer)
}

/// Passes a new generation down the existing connection. It is never reconnected: a member that has restarted may have
/// lost overwrites, and must not get the generation that vouches for them.
async fn continue_downstream(
    io: &Io,
    request: &Request,
    mut next: Downstream,
    deadline: Duration,
) -> DownstreamMembers {
    let node = next.node().node;
    let open = request.for_next(node, request.rest.get(1..).unwrap_or_default());
    let answer = next.ask(io, &open, &Body::empty(), deadline).await;
    match answer.and_then(|answer| opened(next, answer)) {
        Ok((next, members, failed)) => DownstreamMembers {
            next: Some(next),
            members,
            failed,
        },
        Err(failure) => DownstreamMembers {
            failed: vec![(node, failure)],
            ..DownstreamMembers::default()
        },
    }
}

/// Opens the pipeline at the first reachable downstream node, which opens the rest.
async fn open_downstream(
    context: &Context,
    request: &Request,
    deadline: Duration,
) -> DownstreamMembers {
    let io = &context.io;
    let mut behind = DownstreamMembers::default();
    let started = io.mono_ns();
    let mut rest = request.rest.as_slice();
    while let Some((next, others)) = rest.split_first() {
        rest = others;
        let left =
            deadline.saturating_sub(Duration::from_nanos(io.mono_ns().saturating_sub(started)));
        if left.is_zero() {
            behind.failed.push((
                next.node,
                fail(
                    ETIMEDOUT,
                    format!(
                        "pipeline setup timed out before reaching DataNode {}",
                        next.node
                    ),
                ),
            ));
            continue;
        }
        match open_at(context, request, next, others, left).await {
            Ok((downstream, members, failed)) => {
                behind.next = Some(downstream);
                behind.members = members;
                behind.failed.extend(failed);
                return behind;
            }
            Err(failure) => behind.failed.push((next.node, failure)),
        }
    }
    behind
}

async fn open_at(
    context: &Context,
    request: &Request,
    next: &NodeAddr,
    others: &[NodeAddr],
    left: Duration,
) -> Res<(Downstream, Vec<NodeId>, Failed)> {
    let io = &context.io;
    let started = io.mono_ns();
    let open = request.for_next(next.node, others);
    if let Some(mut downstream) = context.idle.take(io, next) {
        // Allow all the remaining time: the next node may have to wait for its own downstream timeout.
        match downstream.ask(io, &open, &Body::empty(), left).await {
            Ok(answer) => return opened(downstream, answer),
            // The pooled connection may be dead. Retrying is safe: a duplicate open supersedes the first, and is
            // refused once data has been written.
            Err(e) if e.errno == EHOSTUNREACH => {}
            Err(failure) => {
                // After a timeout, a late reply could still arrive on this connection.
                if failure.errno != ETIMEDOUT {
                    context.idle.keep(io, downstream);
                }
                return Err(failure);
            }
        }
    }
    let left = left.saturating_sub(Duration::from_nanos(io.mono_ns().saturating_sub(started)));
    let mut downstream = context.connect(next, left).await?;
    let answer = downstream.ask(io, &open, &Body::empty(), left).await?;
    opened(downstream, answer)
}

fn opened(downstream: Downstream, answer: FromDataNode) -> Res<(Downstream, Vec<NodeId>, Failed)> {
    match answer {
        FromDataNode::Opened { members, failed } => Ok((downstream, members, failed)),
        other => Err(unexpected(downstream.node(), &other)),
    }
}

async fn on_disk(
    context: &Context,
    deadline: Duration,
    work: impl Future<Output = Res<()>>,
) -> Res<()> {
    context.io.timeout(deadline, work).await.map_err(|e| {
        fail(
            context.store.timeout_errno(),
            format!("the DataNode's disk is not responding: {e}"),
        )
    })?
}

/// The failures that the next member's answer to a write stands for.
fn failed_members(next: &NodeAddr, answer: Res<FromDataNode>) -> Failed {
    match answer {
        Ok(FromDataNode::Written { failed }) => failed,
        Ok(FromDataNode::Failed(failure)) | Err(failure) => vec![(next.node, failure)],
        Ok(other) => vec![(next.node, unexpected(next, &other))],
    }
}

pub(super) fn unexpected(node: &NodeAddr, answer: &FromDataNode) -> Failure {
    let kind = match answer {
        FromDataNode::Opened { .. } => "Opened",
        FromDataNode::Written { .. } => "Written",
        FromDataNode::Data { .. } => "Data",
        FromDataNode::Chunks { .. } => "Chunks",
        FromDataNode::Unverified { .. } => "Unverified",
        FromDataNode::Scrubs => "Scrubs",
        FromDataNode::Failed(_) => "Failed",
        FromDataNode::Synced { .. } => "Synced",
        FromDataNode::Stored { .. } => "Stored",
        FromDataNode::Found { .. } => "Found",
        FromDataNode::Holes { .. } => "Holes",
        FromDataNode::Recovered { .. } => "Recovered",
        FromDataNode::Progress => "Progress",
        FromDataNode::Probed => "Probed",
        FromDataNode::Coded { .. } => "Coded",
    };
    fail(
        EIO,
        format!(
            "DataNode {} at {} sent an unexpected {kind} reply",
            node.node, node.addr
        ),
    )
}
