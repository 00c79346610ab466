//! The block server for clients and other DataNodes.

mod coded;
mod damaged;
mod intake;
mod new_blocks;
mod pipeline;
mod repoll;
mod upstream;

use crate::block_tokens::RequestContext;
use crate::body::Body;
use crate::context::Context;
use crate::errno::{EACCES, EINVAL, EMFILE, ETIMEDOUT, Res, fail};
use crate::metrics::count;
use crate::store::{Chunks, detached};
use boomfs_io::{ConnectionSlot, Listener, PeerAuth, Shares, Stream, UnauthenticatedSlots, watch};
use boomfs_wire::frame::{FrameError, encode_message};
use boomfs_wire::{
    BlockId, ClusterId, Failure, FromDataNode, Generation, MAX_READ, MAX_SYNCED, PART_GENERATION,
    ReplicaInfo, Seek, ToDataNode, role,
};
use bytes::Bytes;
use intake::{Budgets, Intake, Request};
use pipeline::{PIPELINE_IDLE, Pipeline};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::BufReader;
use tokio::sync::{Semaphore, mpsc};
use upstream::{Replies, Requests};

/// Maximum authenticated connections. Unauthenticated ones have a separate limit of the same size.
const MAX_CONNECTIONS: usize = 1024;
/// Maximum unauthenticated connections per IPv4 address or IPv6 network.
const MAX_UNAUTHENTICATED_PER_HOST: usize = MAX_CONNECTIONS / 4;
const MAX_PER_CERTIFICATE: usize = MAX_CONNECTIONS / 2;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle timeout without an open pipeline.
const IDLE: Duration = Duration::from_secs(60);
/// Timeout for a disk read.
const READ: Duration = Duration::from_secs(10);

/// Accepts connections until told to stop.
pub(crate) async fn serve(
    context: Arc<Context>,
    listener: Listener,
    mut stop: watch::Receiver<bool>,
) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let unauthenticated = UnauthenticatedSlots::new(MAX_CONNECTIONS, MAX_UNAUTHENTICATED_PER_HOST);
    let known = Shares::new(MAX_PER_CERTIFICATE);
    let budgets = Budgets::new();
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|s| *s) => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(e) => {
                tracing::error!("the DataNode has stopped accepting connections: {e}");
                return;
            }
        };
        count(&context.metrics.connections);
        let mut stranger = unauthenticated.take(&peer);
        let (context, mut stop) = (context.clone(), stop.clone());
        let (slots, known, budgets) = (slots.clone(), known.clone(), budgets.clone());
        boomfs_io::spawn(async move {
            let greeting = outlined(|| context.io.greet(stream, HANDSHAKE_TIMEOUT));
            let stream = match stranger.during(greeting).await.unwrap_or_else(Err) {
                Ok(stream) if context.allows_peer(stream.met()) => stream,
                Ok(stream) if *stream.met() != PeerAuth::Stranger => {
                    count(&context.metrics.connections_refused);
                    let failure = not_admitted(stream.met());
                    let _ = stranger.during(reject(&context, stream, failure)).await;
                    return;
                }
                other => {
                    let why =
                        other.map_or_else(|e| e.to_string(), |_| "no client certificate".into());
                    count(&context.metrics.connections_refused);
                    tracing::info!("connection from {peer} refused: {why}");
                    return;
                }
            };
            let principal = stream.met().badge();
            let share = principal.map(|principal| known.take(principal.number));
            if matches!(share, Some(None)) {
                count(&context.metrics.connections_refused);
                let failure = too_many("this certificate", MAX_PER_CERTIFICATE);
                let _ = stranger.during(reject(&context, stream, failure)).await;
                return;
            }
            let certificate = principal.filter(|peer| peer.role != role::DATANODE);
            let (requests, arrived) = mpsc::channel(1);
            let intake = Intake {
                io: context.io.clone(),
                network: context.network.clone(),
                // A DataNode forwards at the pace of each of its clients, so its connections share no budget.
                budget: budgets.of(certificate.map(|peer| peer.number)),
                read_ahead: budgets.read_ahead,
                requests,
            };
            let met = stream.met().clone();
            let (reader, writer) = stream.into_metered(context.network.bytes.child());
            let mut requests = Requests {
                context: context.clone(),
                met: met.clone(),
                arrived,
            };
            let mut replies = Replies {
                context: context.clone(),
                writer,
                reports_progress: false,
            };
            let mut connection = Connection {
                context,
                met,
                pipeline: None,
            };
            let reading = async {
                intake.run(BufReader::with_capacity(64 << 10, reader)).await;
                // The requests that have arrived are still served.
                std::future::pending().await
            };
            let serving = async {
                tokio::select! {
                    biased;
                    _ = stop.wait_for(|s| *s) => Ok(()),
                    ended = reading => ended,
                    ended = outlined(|| connection.run(&mut requests, &mut replies, stranger, slots)) => ended,
                }
            };
            let ended = repoll::repoll(Box::pin(serving).as_mut()).await;
            if let Err(e) = ended {
                tracing::debug!("connection from {peer} failed: {e}");
            }
            connection.end().await;
        });
    }
}

/// Keeps a large future out of its caller's state and stack frame, whose pages every poll would touch.
#[inline(never)]
fn outlined<'a, F: Future + Send + 'a>(
    make: impl FnOnce() -> F,
) -> boomfs_io::Boxed<'a, F::Output> {
    Box::pin(make())
}

fn too_many(whose: &str, limit: usize) -> Failure {
    fail(
        EMFILE,
        format!(
            "the DataNode has reached its limit of {limit} connections for {whose}; try again later"
        ),
    )
}

fn not_admitted(met: &PeerAuth) -> Failure {
    let why = match met {
        PeerAuth::Known(_) => "this certificate was revoked",
        _ => {
            "this DataNode does not accept plaintext connections; start it with --plaintext-data, or connect without that option"
        }
    };
    fail(EACCES, why)
}

/// Tells a peer why it is refused, and closes the connection.
async fn reject(context: &Context, stream: Stream, failure: Failure) {
    let answer = encode_message(&FromDataNode::Failed(failure), 0);
    // Best effort: the peer may not be reading.
    let said = async { stream.say_last(&answer.unwrap_or_default()).await };
    let _ = context.io.timeout(HANDSHAKE_TIMEOUT, said).await;
}

struct Connection {
    context: Arc<Context>,
    met: PeerAuth,
    pipeline: Option<Pipeline>,
}

impl Connection {
    /// Serves the connection. A peer without a certificate counts as unauthenticated until it presents a valid block
    /// access token.
    async fn run(
        &mut self,
        requests: &mut Requests,
        replies: &mut Replies,
        mut stranger: ConnectionSlot,
        slots: Arc<Semaphore>,
    ) -> Result<(), FrameError> {
        let mut first = None;
        let certificate = self.met.badge().map(|peer| peer.number);
        if certificate.is_none() {
            first = stranger
                .during(outlined(|| self.introduction(requests, replies)))
                .await??;
            if first.is_none() {
                return Ok(());
            }
        }
        let Ok(_place) = slots.try_acquire_owned() else {
            count(&self.context.metrics.connections_refused);
            tracing::warn!(
                "connection refused: the limit of {MAX_CONNECTIONS} connections has been reached"
            );
            let refusal = async {
                // Closing with the request unread would discard the answer.
                if first.is_none() {
                    first = self.next(requests, replies).await?;
                }
                if let Some(request) = &first {
                    let _ = request.body.whole().await;
                }
                let answer = FromDataNode::Failed(too_many("all peers", MAX_CONNECTIONS));
                replies.send(&answer, &[]).await
            };
            return stranger.during(refusal).await?;
        };
        drop(stranger);
        let mut next = match first {
            None => self.next(requests, replies).await?,
            first => first,
        };
        while let Some(request) = next {
            next = match (&mut self.pipeline, &request.message) {
                (Some(pipeline), ToDataNode::Packet { .. }) => {
                    outlined(|| pipeline.stream(request, requests, replies)).await?
                }
                _ => {
                    self.answer(request, replies).await?;
                    self.next(requests, replies).await?
                }
            };
        }
        Ok(())
    }

    /// Serves requests until one authenticates the peer, and returns that request; `None` on disconnect.
    async fn introduction(
        &mut self,
        requests: &mut Requests,
        replies: &mut Replies,
    ) -> Result<Option<Request>, FrameError> {
        while let Some(request) = self.next(requests, replies).await? {
            let visit = self.visit().await;
            if self.context.authorizer.knows(&visit, &request.message) {
                return Ok(Some(request));
            }
            self.answer(request, replies).await?;
        }
        Ok(None)
    }

    /// The next request; `None` on disconnect, idle timeout or revocation.
    async fn next(
        &self,
        requests: &mut Requests,
        replies: &mut Replies,
    ) -> Result<Option<Request>, FrameError> {
        let (idle, holder) = match &self.pipeline {
            Some(pipeline) => (PIPELINE_IDLE, pipeline.holder),
            None => (IDLE, None),
        };
        loop {
            match requests.next(idle, holder).await? {
                Some(request) if request.message == ToDataNode::REPORT_PROGRESS => {
                    replies.reports_progress = true
                }
                other => return Ok(other),
            }
        }
    }

    async fn answer(&mut self, request: Request, replies: &mut Replies) -> Result<(), FrameError> {
        let Request {
            message,
            body,
            slot: _slot,
        } = request;
        let is_current = replies.reports_progress;
        match replies
            .during(&body, outlined(|| self.handle(message, &body, is_current)))
            .await?
        {
            Some((answer, body)) => replies.send(&answer, &body).await,
            None => Ok(()),
        }
    }

    /// `is_current`: the peer has release 0.3.0 or a later one.
    async fn handle(
        &mut self,
        message: ToDataNode,
        body: &Body,
        is_current: bool,
    ) -> Option<(FromDataNode, Bytes)> {
        if let Err(failure) = self.may(&message).await {
            let is_answered = !matches!(message, ToDataNode::Suspect { .. });
            return is_answered.then(|| plain(FromDataNode::Failed(failure)));
        }
        if self.context.store.has_parts() {
            let answer = outlined(|| coded::answer(&self.context, &message, is_current)).await;
            if let Some(answer) = answer.transpose() {
                return Some(answer.unwrap_or_else(|failure| plain(FromDataNode::Failed(failure))));
            }
        }
        let done = match message {
            ToDataNode::ReadCoded {
                cluster,
                block,
                generation,
                offset,
                length,
                ..
            }
            | ToDataNode::Read {
                cluster,
                block,
                generation,
                offset,
                length,
                ..
            } => {
                let read = self.read(cluster, block, generation, offset, length, false);
                read.await.map(|chunks| {
                    let answer = FromDataNode::Data {
                        start: chunks.start,
                        checksums: chunks.crcs,
                        length: chunks.length,
                    };
                    (answer, chunks.data.into())
                })
            }
            ToDataNode::ReadChunks {
                cluster,
                block,
                generation,
                offset,
                length,
                short_circuit,
                ..
            } => {
                let read = self.read(cluster, block, generation, offset, length, short_circuit);
                read.await.map(|chunks| {
                    let answer = FromDataNode::Chunks {
                        start: chunks.start,
                        checksums: chunks.crcs,
                        length: chunks.length,
                        overwritten_ns_ago: chunks.overwritten_ns_ago,
                        file: chunks.file,
                    };
                    (answer, chunks.data.into())
                })
            }
            ToDataNode::ReadUnverified {
                cluster,
                block,
                generation,
                offset,
                length,
                ..
            } => {
                outlined(|| self.read_unverified(cluster, block, generation, offset, length)).await
            }
            ToDataNode::Suspect { block, .. } => {
                self.context.suspect(block);
                return None;
            }
            ToDataNode::Probe { reply_bytes } => Ok((
                FromDataNode::Probed,
                vec![0; reply_bytes.min(MAX_READ) as usize].into(),
            )),
            ToDataNode::Scrub { cluster } => self.scrub(cluster).await.map(plain),
            ToDataNode::Recover { cluster, replicas } => {
                self.recover(cluster, replicas).await.map(plain)
            }
            ToDataNode::Packet { .. } => Err(no_pipeline()),
            copy @ ToDataNode::Copy { .. } => match &mut self.pipeline {
                Some(pipeline) => outlined(|| pipeline.copy(copy)).await.map(plain),
                None => Err(no_pipeline()),
            },
            clone @ ToDataNode::Clone { .. } => match &mut self.pipeline {
                Some(pipeline) => outlined(|| pipeline.clone_block(clone)).await.map(plain),
                None => Err(no_pipeline()),
            },
            ToDataNode::ClosePipeline => match self.pipeline.take() {
                Some(pipeline) => outlined(|| pipeline.close()).await.map(plain),
                None => Err(no_pipeline()),
            },
            open @ ToDataNode::OpenPipeline { .. } => outlined(|| self.open(open)).await.map(plain),
            store @ (ToDataNode::Store { .. } | ToDataNode::StoreCopies { .. }) => {
                outlined(|| new_blocks::store(&self.context, store, body.clone()))
                    .await
                    .map(plain)
            }
            ToDataNode::Sync { cluster, replicas } => self.sync(cluster, replicas).await.map(plain),
            ToDataNode::CountHoles {
                cluster,
                block,
                generation,
                length,
                ..
            } => {
                let holes = self.count_holes(cluster, block, generation, length);
                holes.await.map(plain)
            }
            ToDataNode::Seek {
                cluster,
                block,
                generation,
                what,
                offset,
                ..
            } => {
                let found = self.seek(cluster, block, generation, what, offset);
                found.await.map(plain)
            }
        };
        Some(done.unwrap_or_else(|failure| plain(FromDataNode::Failed(failure))))
    }

    async fn visit(&self) -> RequestContext<'_> {
        RequestContext {
            met: &self.met,
            me: self.context.store.identity().await.node,
            now_ns: self.context.io.mono_ns(),
        }
    }

    async fn may(&self, message: &ToDataNode) -> Res<()> {
        self.context.authorizer.check(&self.visit().await, message)
    }

    async fn open(&mut self, open: ToDataNode) -> Res<FromDataNode> {
        let before = self.pipeline.take();
        let (pipeline, opened) = Pipeline::open(&self.context, open, before).await?;
        self.pipeline = Some(pipeline);
        Ok(opened)
    }

    async fn scrub(&self, cluster: ClusterId) -> Res<FromDataNode> {
        self.context.check_cluster(cluster).await?;
        self.context.store.recheck_soon();
        if self.context.scrubber.start_now() {
            return Ok(FromDataNode::Scrubs);
        }
        let why = "scrubbing is disabled: this DataNode was started with --scrub-rate 0";
        Err(fail(EINVAL, why))
    }

    async fn recover(&self, cluster: ClusterId, replicas: Vec<ReplicaInfo>) -> Res<FromDataNode> {
        self.context.check_cluster(cluster).await?;
        let store = self.context.store.clone();
        let (blocks, failed) = detached(async move { Ok(store.undelete(&replicas).await) }).await?;
        Ok(FromDataNode::Recovered { blocks, failed })
    }

    async fn read(
        &self,
        cluster: ClusterId,
        block: BlockId,
        generation: Generation,
        offset: u64,
        length: u64,
        short_circuit: bool,
    ) -> Res<Chunks> {
        self.context.check_cluster(cluster).await?;
        coded::check_length(block, length)?;
        let replica = self.context.store.get(block)?;
        if generation != PART_GENERATION && replica.bad().is_some() {
            return outlined(|| damaged::read(&self.context, replica, generation, offset, length))
                .await;
        }
        let work = async move {
            replica
                .chunks(generation, offset, length, short_circuit)
                .await
        };
        let chunks = self.ask_disk(block, work).await?;
        let in_file = chunks.file.as_ref().map_or(0, |file| file.length);
        self.context
            .reads
            .count(block, chunks.data.len() as u64 + in_file);
        Ok(chunks)
    }

    async fn read_unverified(
        &self,
        cluster: ClusterId,
        block: BlockId,
        generation: Generation,
        offset: u64,
        length: u64,
    ) -> Res<(FromDataNode, Bytes)> {
        self.context.check_cluster(cluster).await?;
        coded::check_length(block, length)?;
        let replica = self.context.store.get(block)?;
        let block_size = replica.layout.block_size;
        let work = async move { replica.read_unverified(generation, offset, length).await };
        let chunks = self.ask_disk(block, work).await?;
        let answer = FromDataNode::Unverified {
            checksums: chunks.crcs,
            block_size,
        };
        Ok((answer, chunks.data.into()))
    }

    async fn count_holes(
        &self,
        cluster: ClusterId,
        block: BlockId,
        generation: Generation,
        length: u64,
    ) -> Res<FromDataNode> {
        self.context.check_cluster(cluster).await?;
        let replica = self.context.store.get(block)?;
        let work = async move { replica.count_holes(generation, length).await };
        let bytes = self.ask_disk(block, work).await?;
        Ok(FromDataNode::Holes { bytes })
    }

    async fn seek(
        &self,
        cluster: ClusterId,
        block: BlockId,
        generation: Generation,
        what: Seek,
        offset: u64,
    ) -> Res<FromDataNode> {
        self.context.check_cluster(cluster).await?;
        let replica = self.context.store.get(block)?;
        if replica.bad().is_some() {
            // A damaged chunk must not pass for a hole.
            let end = replica.layout.block_size.max(offset);
            let offset = if what == Seek::Hole { end } else { offset };
            return Ok(FromDataNode::Found { offset });
        }
        let work = async move { replica.seek(generation, what, offset).await };
        let offset = self.ask_disk(block, work).await?;
        Ok(FromDataNode::Found { offset })
    }

    /// Runs a disk read with a timeout. It is detached so that marking a replica bad always completes.
    async fn ask_disk<T: Send + 'static>(
        &self,
        block: BlockId,
        work: impl Future<Output = Res<T>> + Send + 'static,
    ) -> Res<T> {
        let done = self.context.io.timeout(READ, detached(work)).await;
        done.map_err(|e| {
            fail(
                ETIMEDOUT,
                format!("block {block}: cannot read from the disk: {e}"),
            )
        })?
    }

    async fn sync(&self, cluster: ClusterId, replicas: Vec<ReplicaInfo>) -> Res<FromDataNode> {
        self.context.check_cluster(cluster).await?;
        if replicas.len() > MAX_SYNCED {
            let why = format!(
                "a sync of {} replicas exceeds the limit of {MAX_SYNCED}",
                replicas.len()
            );
            return Err(fail(EINVAL, why));
        }
        let store = self.context.store.clone();
        let failed = detached(async move { Ok(store.sync(&replicas).await) }).await?;
        Ok(FromDataNode::Synced { failed })
    }

    async fn end(&mut self) {
        if let Some(pipeline) = self.pipeline.take() {
            pipeline.abandon().await;
        }
    }
}

fn no_pipeline() -> Failure {
    fail(EINVAL, "no write pipeline is open on this connection")
}

fn plain(answer: FromDataNode) -> (FromDataNode, Bytes) {
    (answer, Bytes::new())
}
