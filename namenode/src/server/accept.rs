//! Accepts connections, authenticates peers and enforces connection limits.

use super::conn::{Conn, Item};
use super::context::{Context, now};
use super::queue::{Payload, Queued};
use super::reader::{Disconnect, HELLO_DEADLINE, Reader};
use super::writer;
use crate::codec::{ConnId, errno};
use crate::metrics::Metrics;
use boomfs_io::trust::Principal;
use boomfs_io::{ConnectionSlot, Listener, PeerAuth, Shares, Stream, UnauthenticatedSlots};
use boomfs_wire::{FrameError, FromNameNode, encode_message, role};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::Semaphore;

/// Maximum number of unauthenticated connections.
const MAX_UNAUTHENTICATED: usize = 1024;

/// Maximum number of unauthenticated connections per IPv4 address or IPv6 network.
const MAX_UNAUTHENTICATED_PER_HOST: usize = MAX_UNAUTHENTICATED / 4;

/// Accepts connections until it is dropped.
pub(crate) async fn accept(context: Arc<Context>, listener: Arc<Listener>) {
    // Random upper bits keep connection IDs distinct across NameNodes and restarts.
    let mut last = (context.io.random_u64() >> 32) << 32;
    let strangers = UnauthenticatedSlots::new(MAX_UNAUTHENTICATED, MAX_UNAUTHENTICATED_PER_HOST);
    let places = Arc::new(Semaphore::new(context.config.max_connections));
    // One certificate may use at most a quarter of the connections.
    let known = Shares::new(context.config.max_connections / 4);
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                last += 1;
                Metrics::add(&context.metrics.connections_total, 1);
                let stranger = strangers.take(&peer);
                boomfs_io::spawn(serve(
                    context.clone(),
                    ConnId(last),
                    stream,
                    peer,
                    stranger,
                    known.clone(),
                    places.clone(),
                ));
            }
            Err(e) => {
                tracing::error!("the NameNode cannot accept connections: {e}");
                context.io.sleep(HELLO_DEADLINE).await;
            }
        }
    }
}

async fn serve(
    context: Arc<Context>,
    id: ConnId,
    stream: Stream,
    peer: String,
    stranger: ConnectionSlot,
    known: Shares<u64>,
    places: Arc<Semaphore>,
) {
    let (stream, stranger) = match authenticate(&context, stream, stranger).await {
        Ok(authenticated) => authenticated,
        Err(e) => {
            Metrics::add(&context.metrics.connections_refused, 1);
            tracing::info!("connection from {peer} refused: {e}");
            return;
        }
    };
    if *stream.met() == PeerAuth::InClear {
        let why = "this cluster requires a certificate; to obtain one, create a join token with `boomfs token` on a \
                   machine that has an administrator's certificate";
        reject(&context, stream, stranger, errno::EACCES, why).await;
        return;
    }
    let is_other = |principal: &&Principal| principal.role != role::NAMENODE;
    let principal = stream.met().badge().filter(is_other);
    let share = principal.map(|principal| known.take(principal.number));
    if matches!(share, Some(None)) {
        let why = "too many connections for this certificate: it may use at most a quarter of the NameNode's \
                   connection limit";
        reject(&context, stream, stranger, errno::EMFILE, why).await;
        return;
    }
    let met = stream.met().clone();
    // A peer without a certificate counts only against the limit on unauthenticated connections.
    let place = (met != PeerAuth::Stranger).then(|| places.try_acquire_owned());
    if matches!(place, Some(Err(_))) {
        let most = context.config.max_connections;
        let why =
            format!("the NameNode has reached its limit of {most} connections; try again later");
        reject(&context, stream, stranger, errno::EMFILE, &why).await;
        return;
    }
    let mut stranger = (met == PeerAuth::Stranger).then_some(stranger);
    // Certificate IDs have 63 bits. Unauthenticated peers can only request certificates, and share one queue.
    let lane = match &met {
        PeerAuth::Known(principal) => principal.number,
        PeerAuth::Anybody => id.0 | 1 << 63,
        PeerAuth::Stranger | PeerAuth::InClear => 0,
    };
    let lane = context.queue.lane(lane);
    // NameNodes transfer whole checkpoints, so each of their connections has its own budget for unread output.
    let of_all = match principal {
        Some(_) => lane.unread.clone(),
        None => Arc::default(),
    };
    let conn = Arc::new(Conn::new(id, lane.number, of_all));
    // The engine may have stopped during the TLS handshake. The peer then reconnects to the next one.
    if !context.outbox.join(conn.clone()) {
        return;
    }
    context
        .metrics
        .connections_open
        .fetch_add(1, Ordering::Relaxed);
    let (read, write) = stream.into_split();
    let writing = writer::write(context.clone(), conn.clone(), write, met.clone());
    let writing = boomfs_io::spawn(writing);
    let mut reader = Reader::new(
        context.clone(),
        conn.clone(),
        read,
        met,
        peer.clone(),
        lane.clone(),
    );
    let gone = match &mut stranger {
        Some(place) => {
            let gone = place.during(reader.run()).await;
            gone.unwrap_or_else(|e| Err(FrameError::from(e).into()))
        }
        None => reader.run().await,
    };
    // Deliver the complete messages that preceded any error.
    let _ = reader.submit_burst().await;
    match &gone {
        Ok(()) => {}
        Err(
            e @ (Disconnect::Frame(FrameError::Io(_))
            | Disconnect::Silent(_)
            | Disconnect::Stopping
            | Disconnect::NotLeader),
        ) => {
            tracing::debug!("connection {} from {peer} ended: {e}", conn.id);
        }
        Err(e @ Disconnect::Refused(_)) => {
            Metrics::add(&context.metrics.connections_refused, 1);
            tracing::warn!("connection {} from {peer} refused: {e}", conn.id);
        }
        Err(e) => {
            Metrics::add(&context.metrics.malformed_frames, 1);
            tracing::warn!("connection {} from {peer} closed: {e}", conn.id);
        }
    }
    match gone {
        Err(Disconnect::Refused(failure)) => {
            conn.push(Item::message(FromNameNode::Refused { failure }));
        }
        Err(Disconnect::NotLeader) => conn.push(context.not_leader()),
        _ => {}
    }
    let _ = context
        .queue
        .put(vec![Queued {
            conn: conn.id,
            lane: lane.number,
            payload: Payload::Closed,
            arrived_ns: now(&context.io).mono_ns,
            room: None,
        }])
        .await;
    conn.push(Item::Close);
    let _ = writing.await;
    context.outbox.leave(conn.id);
    if let Some(audit) = &context.audit {
        audit.ends(conn.id, context.io.now_ns());
    }
    context
        .metrics
        .connections_open
        .fetch_sub(1, Ordering::Relaxed);
}

/// Runs the TLS handshake in the background. Anybody can start one, and its signatures take as long as many requests.
async fn authenticate(
    context: &Context,
    stream: Stream,
    mut slot: ConnectionSlot,
) -> std::io::Result<(Stream, ConnectionSlot)> {
    let io = context.io.clone();
    let handshake = boomfs_io::boxed(async move {
        let stream = slot.during(io.greet(stream, HELLO_DEADLINE)).await??;
        Ok((stream, slot))
    });
    context.background.spawn(handshake).await?
}

/// Rejects a connection and sends the reason.
async fn reject(
    context: &Context,
    stream: Stream,
    mut place: ConnectionSlot,
    number: i32,
    why: &str,
) {
    Metrics::add(&context.metrics.connections_refused, 1);
    let failure = errno::failure(number, why);
    let Ok(bytes) = encode_message(&FromNameNode::Refused { failure }, 0) else {
        return;
    };
    // Best effort: the peer may not be reading.
    let send = context.io.timeout(HELLO_DEADLINE, stream.say_last(&bytes));
    let _ = place.during(send).await;
}
