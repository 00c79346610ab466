//! Connecting to one NameNode and exchanging `Hello` and `Welcome`.

use crate::limits;
use boomfs_io::{Boxed, Io, ReadHalf, Stream, WriteHalf};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{
    ClusterId, Failure, FromNameNode, OTHER_CLUSTER, SessionId, ToNameNode, errno, role,
};
use std::future::{pending, ready};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::BufReader;

/// An established connection and the contents of its `Welcome`.
#[derive(Debug)]
pub(crate) struct Connection {
    pub addr: String,
    /// `addr` is a follower, which relays to the leader.
    pub is_relayed: bool,
    pub reader: BufReader<ReadHalf>,
    pub writer: WriteHalf,
    pub cluster: ClusterId,
    pub session: SessionId,
    pub ballot: u64,
    pub block_size: u64,
    pub replication: u32,
}

/// The outcome of a handshake.
#[derive(Debug)]
pub(crate) enum Handshake {
    Welcome(Box<Connection>),
    /// With the leader's address, if known.
    NotLeader(Option<String>),
    Refused(Failure),
    /// No valid reply, with the cause.
    Unreachable(String),
}

/// A connection attempt, which begins when it is first polled.
pub(crate) type Connecting = Boxed<'static, Result<Stream, Handshake>>;

pub(crate) fn connect(io: &Io, addr: &str) -> Connecting {
    let (io, addr) = (io.clone(), addr.to_owned());
    Box::pin(async move {
        let connecting = io.connect(&addr, role::NAMENODE, limits::CONNECT_DEADLINE);
        connecting.await.map_err(|e| match e.kind() {
            // A NameNode of another cluster may be using the address temporarily.
            ErrorKind::PermissionDenied => {
                Handshake::Refused(errno::failure(OTHER_CLUSTER, e.to_string()))
            }
            _ => Handshake::Unreachable(e.to_string()),
        })
    })
}

/// Connects, then performs the handshake.
pub(crate) async fn handshake(
    io: &Io,
    addr: &str,
    hello: impl FnOnce() -> ToNameNode,
) -> Handshake {
    match connect(io, addr).await {
        Ok(stream) => greet(io, stream, addr, hello()).await,
        Err(failed) => failed,
    }
}

/// Like [`greet`], and also returns the attempt for a second connection.
///
/// A NameNode holds its reply during an election. If the reply takes longer than `patience`, the attempt begins, so
/// that its TLS handshake does not add to the failover time.
pub(crate) async fn probe(
    io: &Io,
    stream: Stream,
    addr: &str,
    hello: ToNameNode,
    patience: Duration,
) -> (Handshake, Connecting) {
    let mut second = connect(io, addr);
    let prepare = async {
        io.sleep(patience).await;
        let outcome = second.as_mut().await;
        second = Box::pin(ready(outcome));
        pending().await
    };
    let reply = tokio::select! {
        biased;
        reply = greet(io, stream, addr, hello) => reply,
        never = prepare => never,
    };
    (reply, second)
}

/// Performs the handshake on an authenticated stream.
pub(crate) async fn greet(io: &Io, stream: Stream, addr: &str, hello: ToNameNode) -> Handshake {
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::with_capacity(64 << 10, reader);
    let exchange = async {
        write_message(&mut writer, &hello, &[]).await?;
        read_message::<FromNameNode, _>(&mut reader).await
    };
    let Ok(reply) = io.timeout(limits::HELLO_DEADLINE, exchange).await else {
        let limit = limits::HELLO_DEADLINE.as_secs();
        return Handshake::Unreachable(format!("handshake timed out after {limit} s"));
    };
    match reply.map(|reply| reply.map(|(message, _)| message)) {
        Ok(Some(FromNameNode::Welcome {
            cluster,
            session,
            ballot,
            block_size,
            replication,
            ..
        })) => Handshake::Welcome(Box::new(Connection {
            addr: addr.to_owned(),
            is_relayed: false,
            reader,
            writer,
            cluster,
            session,
            ballot,
            block_size,
            replication,
        })),
        Ok(Some(FromNameNode::Refused { failure })) => Handshake::Refused(failure),
        Ok(Some(FromNameNode::NotLeader { leader })) => Handshake::NotLeader(leader),
        Ok(Some(_)) => Handshake::Unreachable(
            "unexpected handshake reply; check the NameNode's address and version".to_owned(),
        ),
        Ok(None) => Handshake::Unreachable("connection closed during the handshake".to_owned()),
        Err(e) => Handshake::Unreachable(e.to_string()),
    }
}
