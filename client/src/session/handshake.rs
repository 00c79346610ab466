//! Connecting to one NameNode and exchanging `Hello` and `Welcome`.

use crate::limits;
use boomfs_io::{Io, ReadHalf, WriteHalf};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{
    ClusterId, Failure, FromNameNode, OTHER_CLUSTER, SessionId, ToNameNode, errno, part,
};
use std::io::ErrorKind;
use tokio::io::{AsyncWriteExt, BufReader};

/// A connection that stands, and what its `Welcome` said.
#[derive(Debug)]
pub struct Connection {
    pub addr: String,
    pub reader: BufReader<ReadHalf>,
    pub writer: WriteHalf,
    pub cluster: ClusterId,
    pub session: SessionId,
    pub ballot: u64,
    pub block_size: u64,
    pub replication: u32,
}

/// How a NameNode took a hello.
#[derive(Debug)]
pub enum Handshake {
    Welcome(Box<Connection>),
    /// It does not lead; the one that does, as far as it knows.
    NotLeader(Option<String>),
    Refused(Failure),
    /// Nothing that counts, and why.
    Unreachable(String),
}

/// Connects and says hello. `connected` is called in between.
pub async fn handshake(
    io: &Io,
    addr: &str,
    hello: impl FnOnce() -> ToNameNode,
    connected: impl FnOnce(),
) -> Handshake {
    let connecting = io.connect(addr, part::NAMENODE, limits::CONNECT_DEADLINE);
    let stream = match connecting.await {
        Ok(stream) => stream,
        // It may be the wrong one that listens there for now.
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            return Handshake::Refused(errno::failure(OTHER_CLUSTER, e.to_string()));
        }
        Err(e) => return Handshake::Unreachable(e.to_string()),
    };
    connected();
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::with_capacity(64 << 10, reader);
    let hello = hello();
    let exchange = async {
        write_message(&mut writer, &hello, &[]).await?;
        writer.flush().await?;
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
            "it did not answer Hello with Welcome; is it a NameNode of this version?".to_owned(),
        ),
        Ok(None) => Handshake::Unreachable("it closed the connection at Hello".to_owned()),
        Err(e) => Handshake::Unreachable(e.to_string()),
    }
}
