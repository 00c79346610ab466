//! Connecting to one NameNode and exchanging `Hello` and `Welcome`.

use crate::limits;
use boomfs_io::{Io, ReadHalf, Stream, WriteHalf};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{
    ClusterId, Failure, FromNameNode, OTHER_CLUSTER, SessionId, ToNameNode, errno, role,
};
use std::io::ErrorKind;
use tokio::io::BufReader;

/// An established connection and the contents of its `Welcome`.
#[derive(Debug)]
pub struct Connection {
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
pub enum Handshake {
    Welcome(Box<Connection>),
    /// With the leader's address, if known.
    NotLeader(Option<String>),
    Refused(Failure),
    /// No valid reply, with the cause.
    Unreachable(String),
}

/// Connects, calls `connected`, then performs the handshake.
pub async fn handshake(
    io: &Io,
    addr: &str,
    hello: impl FnOnce() -> ToNameNode,
    connected: impl FnOnce(),
) -> Handshake {
    let connecting = io.connect(addr, role::NAMENODE, limits::CONNECT_DEADLINE);
    let stream = match connecting.await {
        Ok(stream) => stream,
        // A NameNode of another cluster may be using the address temporarily.
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            return Handshake::Refused(errno::failure(OTHER_CLUSTER, e.to_string()));
        }
        Err(e) => return Handshake::Unreachable(e.to_string()),
    };
    connected();
    greet(io, stream, addr, hello()).await
}

/// Performs the handshake on an authenticated stream.
pub async fn greet(io: &Io, stream: Stream, addr: &str, hello: ToNameNode) -> Handshake {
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
