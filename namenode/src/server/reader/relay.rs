//! Relays the connection of a client that cannot reach the leader.
//!
//! **Invariant:** the follower lends the client nothing but its route. It connects only to the leader and without its
//! own certificate, and the client's TLS session passes through it unopened.

use super::error::Disconnect;
use super::{HELLO_DEADLINE, OBSERVER_DEADLINE, Reader};
use crate::server::conn::{Handshake, Item};
use crate::server::context::Role;
use boomfs_io::watch;
use boomfs_wire::frame::write_flushed;
use boomfs_wire::{Blob, FrameError, FromNameNode, ToNameNode, role};
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// Bytes per message to the client.
const PIECE: usize = 32 << 10;
/// How long the leader may acknowledge nothing.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

impl Reader {
    /// Runs until either side closes its connection or the leader changes.
    pub(super) async fn relay(
        &mut self,
        first: Blob,
        ended: &mut watch::Receiver<Handshake>,
    ) -> Result<(), Disconnect> {
        let mut own_role = self.context.role.subscribe();
        let before = own_role.get();
        let Role::Follows(Some(leader)) = &before else {
            return Err(Disconnect::NotLeader);
        };
        let (io, conn) = (self.context.io.in_clear(), self.conn.clone());
        let stream = io
            .connect(leader, role::NAMENODE, HELLO_DEADLINE)
            .await
            .map_err(FrameError::from)?;
        stream
            .end_when_stuck(ACK_TIMEOUT)
            .map_err(FrameError::from)?;
        tracing::info!(
            "relaying the connection from {} to the leader at {leader}",
            self.from
        );
        let (mut reader, mut writer) = stream.into_split();
        let to_leader = async {
            let mut next = first;
            loop {
                write_flushed(&mut writer, &next.0)
                    .await
                    .map_err(FrameError::from)?;
                next = match self.next(OBSERVER_DEADLINE, ended).await? {
                    Some(ToNameNode::Relay { bytes }) => bytes,
                    Some(_) => return Err(Disconnect::Unexpected("relayed client")),
                    None => return Ok(()),
                };
            }
        };
        let to_client = async {
            let mut buffer = Vec::with_capacity(PIECE);
            while reader
                .read_buf(&mut buffer)
                .await
                .map_err(FrameError::from)?
                > 0
            {
                conn.push(Item::message(FromNameNode::Relayed {
                    bytes: Blob(buffer.clone()),
                }));
                buffer.clear();
                conn.wait_for_capacity().await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            outcome = to_client => outcome,
            outcome = to_leader => outcome,
            _ = own_role.wait_for(|now| *now != before) => Ok(()),
        }
    }
}
