//! Measures this DataNode's link when the leader asks. All its traffic counts, so a saturated link does not look slow.

use crate::body::Body;
use crate::context::Context;
use crate::downstream::Downstream;
use crate::errno::Res;
use crate::network_meter::rate;
use boomfs_wire::{NodeAddr, ToDataNode};
use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const TIME_LIMIT: Duration = Duration::from_millis(500);
/// The messages grow, so that few bytes count as sent while they are still in buffers.
const SIZES_KIB: [usize; 6] = [16, 32, 32, 64, 128, 256];
/// A sample that takes longer is repeated once, because a pause of either process would spoil it.
const QUICK_NS: u64 = 100_000_000;

pub(super) async fn measure(context: Arc<Context>, peers: Vec<NodeAddr>) {
    // The leader of each partition asks.
    let Ok(_alone) = context.measuring.try_lock() else {
        return;
    };
    let mut slower = u64::MAX;
    for is_outgoing in [false, true] {
        let mut best = 0;
        for _ in 0..2 {
            let Some((bytes, ns)) = sample(&context, &peers, is_outgoing).await else {
                return;
            };
            best = best.max(rate(bytes, ns));
            if ns <= QUICK_NS {
                break;
            }
        }
        slower = slower.min(best);
    }
    context.link_rate.store(slower, Ordering::Relaxed);
}

/// The bytes of one direction and their time, until the fastest peer is done. `None` if no peer works.
async fn sample(context: &Context, peers: &[NodeAddr], is_outgoing: bool) -> Option<(u64, u64)> {
    let (io, meter) = (&context.io, &context.network.bytes);
    let connected = join_all(
        peers
            .iter()
            .map(|peer| Downstream::connect(io, peer, meter, CONNECT_TIMEOUT)),
    )
    .await;
    let mut exchanges = Vec::new();
    for peer in connected.into_iter().flatten() {
        exchanges.push(Box::pin(exchange(context, peer, is_outgoing)));
    }
    if exchanges.is_empty() {
        return None;
    }
    let moved = || {
        if is_outgoing {
            meter.sent()
        } else {
            meter.received()
        }
    };
    let (before, began_ns) = (moved(), io.mono_ns());
    match io.timeout(TIME_LIMIT, select_ok(exchanges)).await {
        Ok(Err(_)) => None,
        _ => Some((moved() - before, io.mono_ns() - began_ns)),
    }
}

async fn exchange(context: &Context, mut peer: Downstream, is_outgoing: bool) -> Res<()> {
    for size in SIZES_KIB {
        let (sent, wanted) = if is_outgoing {
            (size << 10, 0)
        } else {
            (0, size << 10)
        };
        let probe = ToDataNode::Probe {
            reply_bytes: wanted as u64,
        };
        let body = Body::from(Bytes::from(vec![0; sent]));
        peer.ask(&context.io, &probe, &body, 2 * TIME_LIMIT).await?;
    }
    Ok(())
}
