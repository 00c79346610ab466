//! Downloading a backup from the leader.

use crate::config::Config;
use crate::error::Error;
use crate::retry::{Backoff, Deadline};
use crate::session::handshake::{Connection, Handshake, handshake};
use crate::session::relay::relayed_handshake;
use boomfs_io::Io;
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{FromNameNode, Peer, ToNameNode, errno};
use std::collections::BTreeSet;
use std::time::Duration;

const WHAT: &str = "back up the metadata";

/// The bytes of a backup file, as the leader sends them on a connection of their own.
#[derive(Debug)]
pub struct BackupStream {
    io: Io,
    connection: Connection,
    deadline: Duration,
}

impl BackupStream {
    /// Requests a backup of everything that has been committed. With `key`, it includes the CA's private key.
    ///
    /// # Errors
    /// ETIMEDOUT if no leader responds within the deadline.
    pub async fn open(io: &Io, config: &Config, key: bool) -> Result<BackupStream, Error> {
        let mut connection = find_leader(io, config).await?;
        let sent = write_message(&mut connection.writer, &ToNameNode::Backup { key }, &[]).await;
        sent.map_err(|why| Error::data(errno::ECONNRESET, WHAT, why))?;
        Ok(BackupStream {
            io: io.clone(),
            connection,
            deadline: config.deadline,
        })
    }

    /// The next part of the file, or `None` at its end.
    ///
    /// # Errors
    /// EPERM without an administrator's certificate; ECONNRESET if the leader changed or the connection was lost.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let meter = self.connection.writer.meter();
        let read = read_message::<FromNameNode, _>(&mut self.connection.reader);
        let why = match self
            .io
            .idle_timeout(self.deadline, || meter.received(), read)
            .await
        {
            Ok(Ok(Some((FromNameNode::Backup { bytes }, _)))) => {
                return Ok(Some(bytes.0).filter(|bytes| !bytes.is_empty()));
            }
            Ok(Ok(Some((FromNameNode::Refused { failure }, _)))) => return Err(failure.into()),
            Ok(Ok(Some(_))) => "it is no longer the leader".to_owned(),
            Ok(Ok(None)) => "it closed the connection".to_owned(),
            Ok(Err(why)) => why.to_string(),
            Err(_) => return Err(Error::timed_out(WHAT, self.deadline, &self.connection.addr)),
        };
        let why = format!("NameNode {}: {why}", self.connection.addr);
        Err(Error::data(errno::ECONNRESET, WHAT, why))
    }
}

async fn find_leader(io: &Io, config: &Config) -> Result<Connection, Error> {
    let hello = || ToNameNode::Hello {
        cluster: None,
        peer: Peer::Observer { stale: false },
    };
    let mut unreachable = BTreeSet::new();
    let (deadline, mut backoff) = (Deadline::after(io, config.deadline), Backoff::new());
    loop {
        let (mut addrs, mut reasons) = (config.namenodes.clone(), Vec::new());
        while let Some(addr) = addrs.get(reasons.len()).cloned() {
            let mut reply = handshake(io, &addr, hello).await;
            if matches!(&reply, Handshake::NotLeader(Some(leader)) if unreachable.contains(leader))
            {
                reply = relayed_handshake(io, &addr, hello).await;
            }
            if matches!(reply, Handshake::Unreachable(_)) {
                unreachable.insert(addr.clone());
            }
            let why = match reply {
                Handshake::Welcome(connection) => return Ok(*connection),
                Handshake::NotLeader(leader) => {
                    addrs.extend(leader.filter(|leader| !addrs.contains(leader)));
                    "not the leader".to_owned()
                }
                Handshake::Refused(failure) => failure.message,
                Handshake::Unreachable(why) => why,
            };
            reasons.push(format!("{addr}: {why}"));
        }
        if !backoff.wait_within(io, deadline).await {
            return Err(Error::timed_out(WHAT, deadline.span(), reasons.join("; ")));
        }
    }
}
