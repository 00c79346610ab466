//! A connection to the leader through a follower. The client authenticates to the leader inside it, as itself.

use crate::limits;
use crate::session::handshake::{Connection, Handshake, greet, handshake};
use boomfs_io::Io;
use boomfs_wire::frame::{FrameError, read_known_message, write_flushed, write_message};
use boomfs_wire::{Blob, FromNameNode, Peer, ToNameNode, role};
use tokio::io::{AsyncReadExt, DuplexStream};

/// Bytes per message to the follower.
const PIECE: usize = 32 << 10;

/// Like [`handshake`], with the leader of `follower`. The connection has the follower's address.
pub(crate) async fn relayed_handshake(
    io: &Io,
    follower: &str,
    hello: impl FnOnce() -> ToNameNode,
) -> Handshake {
    let observe = || ToNameNode::Hello {
        cluster: None,
        peer: Peer::Observer { stale: true },
    };
    let outer = match handshake(io, follower, observe).await {
        Handshake::Welcome(connection) => connection,
        other => return other,
    };
    let (near, far) = tokio::io::duplex(PIECE);
    boomfs_io::spawn(carry(io.clone(), *outer, far));
    let mut reply = match io
        .connect_through(near, role::NAMENODE, limits::CONNECT_DEADLINE)
        .await
    {
        Ok(stream) => greet(io, stream, follower, hello()).await,
        Err(e) => Handshake::Unreachable(e.to_string()),
    };
    match &mut reply {
        Handshake::Welcome(connection) => connection.is_relayed = true,
        Handshake::Unreachable(why) => {
            *why = format!("not the leader, and cannot relay to it: {why}")
        }
        Handshake::NotLeader(_) | Handshake::Refused(_) => {}
    }
    reply
}

/// Moves bytes until either end is closed.
async fn carry(io: Io, mut follower: Connection, pipe: DuplexStream) -> Result<(), FrameError> {
    let (mut output, mut input) = tokio::io::split(pipe);
    let to_leader = async {
        // The first message is empty, and only opens the relay.
        let mut buffer = Vec::with_capacity(PIECE);
        loop {
            let message = ToNameNode::Relay {
                bytes: Blob(buffer.clone()),
            };
            let sent = io.timeout(
                limits::SEND_DEADLINE,
                write_message(&mut follower.writer, &message, &[]),
            );
            sent.await.map_err(std::io::Error::from)??;
            buffer.clear();
            if output.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
    };
    let from_leader = async {
        while let Some((FromNameNode::Relayed { bytes }, _)) =
            read_known_message(&mut follower.reader).await?
        {
            write_flushed(&mut input, &bytes.0).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        outcome = from_leader => outcome,
        outcome = to_leader => outcome,
    }
}
