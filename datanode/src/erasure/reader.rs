//! Reads ranges of a stripe's parts, or of its block. A part that cannot be read is computed from the others.

use super::codec;
use crate::body::Body;
use crate::context::Context;
use crate::errno::{EHOSTUNREACH, EINVAL, EIO, ENOENT, ESTALE, ETIMEDOUT, Res, fail};
use crate::part_label::{Label, chunk_checksums};
use crate::store::{Chunks, detached};
use crate::stripe_cache::OpenStripe;
use boomfs_wire::{
    BlockId, CHUNK, FromDataNode, Generation, LocatedBlock, LocatedStripe, MAX_READ, NodeAddr,
    NodeId, PART_GENERATION, PIECE, Stripe, ToDataNode, ToNameNode, chunk_checksum,
};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// How long the leader, a disk or a peer may be silent. It is shorter than a client's timeout.
const SILENCE: Duration = Duration::from_secs(4);
/// After so long without a completed read, a further part is read.
const HEDGE: Duration = Duration::from_secs(1);

/// Data with its chunk checksums.
pub(super) type Checked = (Bytes, Vec<u32>);

#[derive(Clone)]
pub(crate) struct StripeReader {
    context: Arc<Context>,
    open: Arc<OpenStripe>,
}

/// Reads whole chunks of a part from this DataNode, or else from one of its holders.
async fn read_part(context: &Context, part: &LocatedBlock, range: Range<u64>) -> Res<Checked> {
    let (io, block, length) = (&context.io, part.block, range.end - range.start);
    let mut outcome = Err(fail(
        EHOSTUNREACH,
        format!("part {block} is on no live DataNode"),
    ));
    let identity = context.store.identity().await;
    if let Ok(replica) = context.store.get(block) {
        let read =
            detached(async move { replica.part(PART_GENERATION, range.start, length).await });
        let late = |e| {
            Err(fail(
                ETIMEDOUT,
                format!("part {block}: cannot read from the disk: {e}"),
            ))
        };
        outcome = io.timeout(SILENCE, read).await.unwrap_or_else(late);
    }
    let mut holders = part
        .nodes
        .iter()
        .filter(|holder| holder.node != identity.node);
    while outcome.is_err()
        && let Some(holder) = holders.next()
    {
        let read = ToDataNode::Read {
            cluster: identity.cluster,
            block,
            generation: PART_GENERATION,
            offset: range.start,
            length,
            grant: part.grant.clone(),
        };
        outcome = match context
            .ask_peer(holder, &read, &Body::empty(), SILENCE)
            .await
        {
            Ok((FromDataNode::Data { checksums, .. }, data))
                if data.len() as u64 == length && chunk_checksums(&data) == checksums =>
            {
                Ok((data, checksums))
            }
            Ok(_) => Err(fail(
                EIO,
                format!("part {block}: DataNode {} sent corrupt data", holder.node),
            )),
            Err(failure) => {
                if matches!(failure.errno, EHOSTUNREACH | ETIMEDOUT) {
                    context.stripes.note_failure(holder.node, io.mono_ns());
                }
                Err(failure)
            }
        };
    }
    outcome
}

/// The indexes of the parts, the cheapest to read first.
async fn nearest_first(context: &Context, parts: &[LocatedBlock]) -> Vec<usize> {
    let (me, now_ns) = (context.store.identity().await.node, context.io.mono_ns());
    let host = |node: &NodeAddr| node.addr.rsplit_once(':').map(|(host, _)| host.to_owned());
    let own_host = context
        .address
        .rsplit_once(':')
        .map(|(host, _)| host.to_owned());
    let cost = |node: &NodeAddr| match node.node == me {
        true => 0,
        false if context.stripes.has_failed(node.node, now_ns) => 3,
        false => 1 + u8::from(host(node) != own_host),
    };
    let costs = parts
        .iter()
        .map(|part| part.nodes.iter().map(cost).min().unwrap_or(u8::MAX));
    let order = BTreeSet::from_iter(costs.zip(0..));
    order.into_iter().map(|(_, index)| index).collect()
}

impl StripeReader {
    /// The stripe of a block of which this DataNode has a part. ENOENT if there is none.
    pub async fn locate(
        context: &Arc<Context>,
        block: BlockId,
        generation: Generation,
    ) -> Res<StripeReader> {
        let ask_leader = async || {
            let reply = context.stripes.expect_reply(block);
            context
                .reporter
                .tell_leader(block, &ToNameNode::LocateStripe { block });
            match context.io.timeout(SILENCE / 2, reply).await {
                Ok(Ok(Some(located))) => Ok(StripeReader::open(context, located).await?.open),
                Ok(Ok(None)) => Err(fail(
                    ENOENT,
                    format!("block {block}: no replica on this DataNode"),
                )),
                _ => Err(fail(
                    EHOSTUNREACH,
                    format!("block {block}: no leader has named its parts"),
                )),
            }
        };
        let slot = context.stripes.slot(block, context.io.mono_ns());
        let open = slot.get_or_try_init(ask_leader).await?.clone();
        if open.label.stripe.generation < generation {
            context.stripes.forget(block);
            return Err(fail(
                ESTALE,
                format!("block {block}: its stripe is older than generation {generation}"),
            ));
        }
        Ok(StripeReader {
            context: context.clone(),
            open,
        })
    }

    /// Reads the label from one of the parts.
    pub(super) async fn open(
        context: &Arc<Context>,
        LocatedStripe { stripe, parts }: LocatedStripe,
    ) -> Res<StripeReader> {
        let block = stripe.block;
        let mut failure = fail(
            EINVAL,
            format!("block {block}: the leader has described an invalid stripe"),
        );
        if !stripe.code.is_valid() || parts.len() != stripe.code.parts() {
            return Err(failure);
        }
        let range = stripe.part_bytes()..stripe.part_bytes() + stripe.label_bytes();
        for part in nearest_first(context, &parts)
            .await
            .into_iter()
            .filter_map(|index| parts.get(index))
        {
            let label = read_part(context, part, range.clone()).await;
            match label.map(|(bytes, _)| Label::parse(bytes.to_vec())) {
                Ok(Some(label))
                    if stripe == label.stripe
                        || stripe
                            == Stripe {
                                digest: 0,
                                ..label.stripe
                            } =>
                {
                    let open = Arc::new(OpenStripe { label, parts });
                    return Ok(StripeReader {
                        context: context.clone(),
                        open,
                    });
                }
                Ok(_) => {
                    failure = fail(
                        EIO,
                        format!("block {block}: part {} has a wrong label", part.block),
                    )
                }
                Err(other) => failure = other,
            }
        }
        Err(failure)
    }

    pub(super) fn label(&self) -> &Label {
        &self.open.label
    }

    pub fn stripe(&self) -> Stripe {
        self.label().stripe
    }

    /// The DataNodes of each data part.
    pub fn holders(&self) -> Vec<Vec<NodeId>> {
        let data = self
            .open
            .parts
            .iter()
            .take(self.stripe().code.data as usize);
        data.map(|part| part.nodes.iter().map(|holder| holder.node).collect())
            .collect()
    }

    /// Whether this DataNode has the part with this byte of the block.
    pub fn is_local(&self, offset: u64) -> bool {
        let part = self
            .open
            .parts
            .get((offset / self.stripe().part_bytes()) as usize);
        part.is_none_or(|part| self.context.store.get(part.block).is_ok())
    }

    /// Whole pieces of one part, at most [`MAX_READ`] bytes.
    pub(super) async fn fetch(&self, index: usize, range: Range<u64>) -> Res<Checked> {
        let (context, part) = (&self.context, self.open.parts.get(index));
        let part = part.ok_or_else(|| fail(EINVAL, format!("a stripe has no part {index}")))?;
        let (data, checksums) = read_part(context, part, range.clone()).await?;
        if self.label().matches(index, range.start, &checksums) {
            return Ok((data, checksums));
        }
        for holder in &part.nodes {
            let suspect = ToDataNode::Suspect {
                block: part.block,
                grant: part.grant.clone(),
            };
            // The holder's scrub finds the part otherwise.
            if let Ok(mut peer) = context.connect(holder, SILENCE).await {
                let _ = context
                    .io
                    .timeout(SILENCE, peer.sender.send(&suspect, &Body::empty()))
                    .await;
            }
        }
        Err(fail(
            EIO,
            format!("part {} does not match the label of its stripe", part.block),
        ))
    }

    /// Like [`StripeReader::fetch`], from the other parts.
    pub(super) async fn compute(&self, index: usize, range: Range<u64>) -> Res<Checked> {
        let (context, Stripe { block, code, .. }) = (&self.context, self.stripe());
        let kib = code.parts() as u64 * (range.end - range.start) / 1024;
        let _memory = context.stripes.buffers.acquire_many(kib as u32).await;
        let others = nearest_first(context, &self.open.parts).await;
        let mut untried = others.into_iter().filter(|other| *other != index);
        let read = |other| {
            let range = range.clone();
            async move { (other, self.fetch(other, range).await) }
        };
        let mut reads =
            FuturesUnordered::from_iter(untried.by_ref().take(code.data as usize).map(read));
        let (mut parts, mut failures) = (Vec::new(), Vec::new());
        while parts.len() < code.data as usize {
            match context.io.timeout(HEDGE, reads.next()).await {
                Ok(Some((other, Ok((data, _))))) => parts.push((other, data)),
                Ok(Some((_, Err(failure)))) => {
                    failures.push(failure);
                    reads.extend(untried.next().map(read));
                }
                Err(_) => reads.extend(untried.next().map(read)),
                Ok(None) => {
                    let may_return = failures
                        .iter()
                        .any(|f| matches!(f.errno, EHOSTUNREACH | ETIMEDOUT));
                    let causes = Vec::from_iter(failures.into_iter().map(|f| f.message)).join(", ");
                    let why = format!(
                        "block {block}: only {} of the {} parts that it needs can be read: {causes}",
                        parts.len(),
                        code.data
                    );
                    return Err(fail(if may_return { EHOSTUNREACH } else { EIO }, why));
                }
            }
        }
        drop(reads);
        let data = codec::rebuild(code, &parts, index)?;
        let checksums = chunk_checksums(&data);
        match self.label().matches(index, range.start, &checksums) {
            true => Ok((data, checksums)),
            false => Err(fail(
                EIO,
                format!(
                    "block {block}: decoded part {index} does not match the label of its stripe"
                ),
            )),
        }
    }

    /// Gives the holder of a part a short time before the part is computed.
    async fn fetch_or_compute(&self, index: usize, range: Range<u64>) -> Res<Checked> {
        let (context, part) = (&self.context, self.open.parts.get(index));
        let holders = || part.into_iter().flat_map(|part| &part.nodes);
        let has_failed = |holder: &NodeAddr| {
            context
                .stripes
                .has_failed(holder.node, context.io.mono_ns())
        };
        let direct = self.fetch(index, range.clone());
        let computed = async {
            if !holders().all(has_failed) {
                context.io.sleep(HEDGE).await;
            }
            self.compute(index, range.clone()).await
        };
        tokio::select! {
            biased;
            read = direct => if read.is_ok() {
                return read;
            },
            Ok(read) = computed => {
                holders().for_each(|holder| context.stripes.note_failure(holder.node, context.io.mono_ns()));
                return Ok(read);
            }
        }
        self.compute(index, range).await
    }

    /// Whole chunks that cover a range of the block. `avoid_holder`: the client has given up on the holder of the first.
    pub async fn chunks(&self, offset: u64, length: u64, avoid_holder: bool) -> Res<Chunks> {
        let (stripe, start) = (self.stripe(), offset - offset % CHUNK as u64);
        let end = offset.saturating_add(length).min(stripe.length);
        let end = if offset < end {
            end.next_multiple_of(CHUNK as u64).min(stripe.length)
        } else {
            start
        };
        let (mut data, mut crcs, mut at) = (Vec::new(), Vec::new(), start);
        while at < end {
            let (index, within) = (at / stripe.part_bytes(), at % stripe.part_bytes());
            let from = within - within % PIECE;
            let upto = (within + end - at)
                .min(stripe.part_bytes())
                .min(from + MAX_READ);
            let pieces = from..upto.next_multiple_of(PIECE);
            let read =
                match avoid_holder && index == offset / stripe.part_bytes() && !self.is_local(at) {
                    true => self.compute(index as usize, pieces).await,
                    false => self.fetch_or_compute(index as usize, pieces).await,
                };
            let (bytes, checksums) =
                read.inspect_err(|_| self.context.stripes.forget(stripe.block))?;
            let (skipped, taken) = ((within - from) as usize, (upto - within) as usize);
            data.extend_from_slice(&bytes.slice(skipped..skipped + taken));
            crcs.extend(
                checksums
                    .into_iter()
                    .skip(skipped / CHUNK)
                    .take(taken.div_ceil(CHUNK)),
            );
            at += upto - within;
        }
        // The block may end within a chunk, which the part pads with zeros.
        if let (Some(last), Some(crc)) = (data.chunks(CHUNK).last(), crcs.last_mut()) {
            *crc = chunk_checksum(last);
        }
        Ok(Chunks {
            start,
            data,
            crcs,
            length: stripe.length,
            overwritten_ns_ago: None,
            file: None,
        })
    }
}
