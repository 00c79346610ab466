//! Reads ranges of a stripe's parts, or of its block. Chunks that cannot be read are computed from the other parts.

use super::codec;
use crate::body::Body;
use crate::context::Context;
use crate::errno::{EINVAL, EIO, ENOENT, ESTALE, Res, fail};
use crate::part_label::Label;
use crate::partial_chunks::PartialChunks;
use crate::sources::{self, SILENCE};
use crate::store::Chunks;
use crate::stripe_cache::OpenStripe;
use boomfs_wire::{
    BlockId, CHUNK, FromDataNode, Generation, LocatedBlock, LocatedStripe, MAX_READ, NodeAddr,
    NodeId, PART_GENERATION, PIECE, Seek, Stripe, ToDataNode, chunk_checksum,
};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// After so long without a completed read, a further part is read.
const HEDGE: Duration = Duration::from_secs(1);

const CHUNKS_PER_PIECE: usize = PIECE as usize / CHUNK;

#[derive(Clone)]
pub(crate) struct StripeReader {
    context: Arc<Context>,
    open: Arc<OpenStripe>,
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
    pub(crate) async fn locate(
        context: &Arc<Context>,
        block: BlockId,
        generation: Generation,
    ) -> Res<StripeReader> {
        let ask_leader = async || match sources::locate(context, block).await? {
            Some(located) if located.stripe.code.is_valid() => {
                Ok(StripeReader::open(context, located).await?.open)
            }
            _ => Err(fail(
                ENOENT,
                format!("block {block}: no replica on this DataNode"),
            )),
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

    /// Reads the label, which all parts have.
    pub(super) async fn open(
        context: &Arc<Context>,
        LocatedStripe { stripe, parts }: LocatedStripe,
    ) -> Res<StripeReader> {
        let block = stripe.block;
        if !stripe.code.is_valid() || parts.len() != stripe.code.parts() {
            let why = format!("block {block}: the leader has described an invalid stripe");
            return Err(fail(EINVAL, why));
        }
        let range = stripe.part_bytes()..stripe.part_bytes() + stripe.label_bytes();
        let mut found = PartialChunks::missing(stripe.label_bytes(), Vec::new());
        for index in nearest_first(context, &parts).await {
            let Some(part) = parts.get(index) else {
                continue;
            };
            found.fill(sources::read(context, part, range.clone()).await);
            if !found.is_complete() {
                continue;
            }
            let is_expected = |label: &Label| {
                let unverified = Stripe {
                    digest: 0,
                    ..label.stripe
                };
                stripe == label.stripe || stripe == unverified
            };
            if let Some(label) = Label::parse(found.data.to_vec()).filter(is_expected) {
                return Ok(StripeReader {
                    context: context.clone(),
                    open: Arc::new(OpenStripe { label, parts }),
                });
            }
            found.intact.fill(false);
            (found.failures).push(fail(EIO, format!("part {} has a wrong label", part.block)));
        }
        found.require(block, range.start)?;
        Err(fail(EIO, format!("block {block}: its stripe has no label")))
    }

    pub(super) fn label(&self) -> &Label {
        &self.open.label
    }

    pub(crate) fn stripe(&self) -> Stripe {
        self.label().stripe
    }

    /// The DataNodes of each data part.
    pub(crate) fn holders(&self) -> Vec<Vec<NodeId>> {
        let data = self
            .open
            .parts
            .iter()
            .take(self.stripe().code.data as usize);
        data.map(|part| part.nodes.iter().map(|holder| holder.node).collect())
            .collect()
    }

    /// Whether this DataNode has the part with this byte of the block.
    pub(crate) fn is_local(&self, offset: u64) -> bool {
        let part = self
            .open
            .parts
            .get((offset / self.stripe().part_bytes()) as usize);
        part.is_none_or(|part| self.context.store.get(part.block).is_ok())
    }

    /// Whole pieces of one part, at most [`MAX_READ`] bytes.
    pub(super) async fn fetch(&self, index: usize, range: Range<u64>) -> PartialChunks {
        let (context, length) = (&self.context, range.end - range.start);
        let Some(part) = self.open.parts.get(index) else {
            return PartialChunks::missing(length, Vec::new());
        };
        let mut chunks = sources::read(context, part, range.clone()).await;
        if !self.discard_wrong_pieces(index, range.start, &mut chunks) {
            return chunks;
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
        chunks
    }

    /// Marks the complete pieces that do not match the label as missing. Returns whether there were any.
    fn discard_wrong_pieces(&self, index: usize, start: u64, chunks: &mut PartialChunks) -> bool {
        let pieces =
            (chunks.intact.chunks_mut(CHUNKS_PER_PIECE)).zip(chunks.crcs.chunks(CHUNKS_PER_PIECE));
        let mut has_wrong = false;
        for ((intact, crcs), offset) in pieces.zip((start..).step_by(PIECE as usize)) {
            if !intact.contains(&false) && !self.label().matches(index, offset, crcs) {
                intact.fill(false);
                has_wrong = true;
            }
        }
        if has_wrong {
            let why = format!("part {index} does not match the label of its stripe");
            chunks.failures.push(fail(EIO, why));
        }
        has_wrong
    }

    /// Like [`StripeReader::fetch`]. The zeros that fill the last data parts are known even if they cannot be read.
    async fn fetch_padded(&self, index: usize, range: Range<u64>) -> PartialChunks {
        let (mut chunks, stripe) = (self.fetch(index, range.clone()).await, self.stripe());
        if !chunks.is_complete() && index < stripe.code.data as usize {
            let start = index as u64 * stripe.part_bytes() + range.start;
            let used = stripe.length.saturating_sub(start).div_ceil(CHUNK as u64);
            let mut zeros = PartialChunks::missing(range.end - range.start, Vec::new());
            let crc = chunk_checksum(&[0; CHUNK]);
            for (intact, stored) in zeros
                .intact
                .iter_mut()
                .zip(&mut zeros.crcs)
                .skip(used as usize)
            {
                (*intact, *stored) = (true, crc);
            }
            chunks.fill(zeros);
        }
        chunks
    }

    /// Like [`StripeReader::fetch`], from the other parts.
    async fn compute(&self, index: usize, range: Range<u64>) -> Res<PartialChunks> {
        let (context, code) = (&self.context, self.stripe().code);
        let length = range.end - range.start;
        let kib = code.parts() as u64 * length / 1024;
        let _memory = context.stripes.buffers.acquire_many(kib as u32).await;
        let others = nearest_first(context, &self.open.parts).await;
        let mut untried = others.into_iter().filter(|other| *other != index);
        let read = |other| {
            let range = range.clone();
            async move { (other, self.fetch_padded(other, range).await) }
        };
        let mut reads =
            FuturesUnordered::from_iter(untried.by_ref().take(code.data as usize).map(read));
        let mut parts: Vec<(usize, PartialChunks)> = Vec::new();
        let are_enough = |parts: &[(usize, PartialChunks)]| {
            let sources = |chunk| parts.iter().filter(|(_, part)| part.has(chunk)).count();
            (0..length as usize / CHUNK).all(|chunk| sources(chunk) >= code.data as usize)
        };
        while !are_enough(&parts) {
            match context.io.timeout(HEDGE, reads.next()).await {
                Ok(Some((other, part))) => {
                    if !part.is_complete() {
                        reads.extend(untried.next().map(read));
                    }
                    parts.push((other, part));
                }
                Err(_) => reads.extend(untried.next().map(read)),
                Ok(None) => break,
            }
        }
        drop(reads);
        let mut chunks = codec::rebuild_chunks(code, &parts, index, length)?;
        self.discard_wrong_pieces(index, range.start, &mut chunks);
        Ok(chunks)
    }

    /// Asks the holder of a part only for what cannot be computed.
    pub(super) async fn compute_or_fetch(
        &self,
        index: usize,
        range: Range<u64>,
    ) -> Res<PartialChunks> {
        let mut chunks = self.compute(index, range.clone()).await?;
        if !chunks.is_complete() {
            chunks.fill(self.fetch_padded(index, range.clone()).await);
            self.discard_wrong_pieces(index, range.start, &mut chunks);
        }
        Ok(chunks)
    }

    /// Gives the holder of a part a short time before the part is computed.
    async fn fetch_or_compute(&self, index: usize, range: Range<u64>) -> Res<PartialChunks> {
        let (context, part) = (&self.context, self.open.parts.get(index));
        let holders = || part.into_iter().flat_map(|part| &part.nodes);
        let has_failed = |holder: &NodeAddr| {
            context
                .stripes
                .has_failed(holder.node, context.io.mono_ns())
        };
        let direct = self.fetch_padded(index, range.clone());
        let computed = async {
            if !holders().all(has_failed) {
                context.io.sleep(HEDGE).await;
            }
            let chunks = self.compute(index, range.clone()).await;
            chunks.ok().filter(PartialChunks::is_complete)
        };
        let fetched = tokio::select! {
            biased;
            fetched = direct => fetched,
            Some(chunks) = computed => {
                holders().for_each(|holder| context.stripes.note_failure(holder.node, context.io.mono_ns()));
                return Ok(chunks);
            }
        };
        if fetched.is_complete() {
            return Ok(fetched);
        }
        let mut chunks = self.compute(index, range.clone()).await?;
        chunks.fill(fetched);
        self.discard_wrong_pieces(index, range.start, &mut chunks);
        Ok(chunks)
    }

    /// The offset of the block's next data or hole. A part whose holders do not answer counts as data.
    pub(crate) async fn seek(&self, what: Seek, offset: u64) -> u64 {
        let (stripe, mut at) = (self.stripe(), offset);
        let cluster = self.context.store.identity().await.cluster;
        while at < stripe.length
            && let Some(part) = self.open.parts.get((at / stripe.part_bytes()) as usize)
        {
            let within = at % stripe.part_bytes();
            let request = ToDataNode::Seek {
                cluster,
                block: part.block,
                generation: PART_GENERATION,
                what,
                offset: within,
                grant: part.grant.clone(),
            };
            let mut found = if what == Seek::Data { within } else { u64::MAX };
            if let Some(holder) = part.nodes.first()
                && let Ok((FromDataNode::Found { offset }, _)) =
                    sources::ask(&self.context, holder, &request).await
            {
                found = offset.max(within);
            }
            at += found.min(stripe.part_bytes()) - within;
            if found < stripe.part_bytes() {
                break;
            }
        }
        at.min(stripe.length).max(offset)
    }

    /// Whole chunks that cover a range of the block. `avoid_holder`: the client has given up on the holder of the first.
    pub(crate) async fn chunks(&self, offset: u64, length: u64, avoid_holder: bool) -> Res<Chunks> {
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
                    true => self.compute_or_fetch(index as usize, pieces).await?,
                    false => self.fetch_or_compute(index as usize, pieces).await?,
                };
            let wanted = read.slice((within - from) as usize..(upto - from) as usize);
            let (bytes, checksums) = (wanted.require(stripe.block, at))
                .inspect_err(|_| self.context.stripes.forget(stripe.block))?;
            data.extend_from_slice(&bytes);
            crcs.extend(checksums);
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
