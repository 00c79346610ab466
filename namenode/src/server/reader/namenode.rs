//! Serves the connection of another NameNode, which may run another release, and probes one that is to be added.

use super::error::Disconnect;
use super::{OBSERVER_DEADLINE, Reader};
use crate::codec::packer::Packer;
use crate::codec::{errno, event, input};
use crate::metrics::Metrics;
use crate::server::conn::{Handshake, Item};
use crate::server::inbox::Rows;
use crate::server::queue::Payload;
use crate::server::{change_log, peers, transfer};
use boomfs_io::watch;
use boomfs_wire::{FromNameNode, PeerEvent, PeerRow, ToNameNode};
use overlog::Row;
use overlog::api::check_input;
use overlog::ir::RelId;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// The most bytes accepted from one run of another NameNode.
const MAX_PEER_RUN_BYTES: usize = 256 << 20;

/// The local event for each of the peer's event numbers, if there is one.
type Events = BTreeMap<u32, Option<RelId>>;

impl Reader {
    /// Checks that the peer's release supports the active rule level, and matches its events with the local ones.
    pub(super) fn check_release(
        &self,
        level: u32,
        events: &[PeerEvent],
    ) -> Result<Events, Disconnect> {
        let refused = |why: String| Disconnect::Refused(errno::failure(errno::EPROTO, why));
        let active = self.context.level.load(Ordering::Relaxed);
        if i64::from(level) < active {
            return Err(refused(format!(
                "the cluster is at rule level {active}, but the connecting NameNode supports only levels up to \
                 {level}; install the cluster's release on it"
            )));
        }
        let events = self.context.events.peers.translate(events);
        events.map_err(|e| refused(format!("{e}; install the cluster's release")))
    }

    /// Completes the handshake. `to` is the nonce that the peer expects here, or 0.
    pub(super) fn accept_member(&self, nonce: u64, addr: &str, to: u64) -> Result<(), Disconnect> {
        let me = self.context.peers.me();
        if to != 0 && to != me.nonce {
            let why = format!(
                "the NameNode at {} has a new data directory; it must be added as a replacement for the old one",
                me.addr
            );
            return Err(Disconnect::Refused(errno::failure(errno::EINVAL, why)));
        }
        if !addr.is_empty() {
            self.context.peers.record_address(nonce, addr);
            self.context.refresh_members();
        }
        self.conn.welcome(0);
        self.conn.push(Item::message(self.welcome()));
        Ok(())
    }

    /// Tells the rules if the NameNode that a request would add cannot be reached (`rules/leader/live_majority.olg`).
    pub(super) async fn probe(
        &mut self,
        arrival: u64,
        nonce: u64,
        addr: &str,
    ) -> Result<(), Disconnect> {
        let context = self.context.clone();
        let (me, event) = (
            context.peers.me(),
            event(&context.events.program, "probe_fails", 2),
        );
        // A server can run other rules than the filesystem's.
        let Some(event) = event.ok().filter(|_| nonce != me.nonce) else {
            return Ok(());
        };
        let host = context.peers.host(nonce).unwrap_or_else(|| addr.to_owned());
        self.submit_burst().await?;
        let Err(why) = peers::open(&context.io, me, nonce, &host).await else {
            return Ok(());
        };
        let why = format!("the leader cannot reach the new NameNode at {host} ({why})");
        let mut row = Packer::new();
        row.uint(arrival).text(why.as_bytes());
        self.queue(Payload::Event(
            event,
            row.row().map_err(Disconnect::Refused)?,
        ))
        .await
    }

    /// Reads the peer's messages until the connection ends.
    pub(super) async fn namenode(
        &mut self,
        events: &Events,
        ended: &mut watch::Receiver<Handshake>,
    ) -> Result<(), Disconnect> {
        let (mut told, mut bytes) = (Rows::new(), 0);
        while let Some(message) = self.next(OBSERVER_DEADLINE, ended).await? {
            match message {
                ToNameNode::Tell { rows, more } => {
                    for row in rows {
                        bytes += row.row.0.len();
                        told.extend(self.peer_row(events, row)?);
                    }
                    if bytes > MAX_PEER_RUN_BYTES {
                        return Err(Disconnect::Unexpected("NameNode (over the size limit)"));
                    }
                    if !more {
                        Metrics::add(&self.context.metrics.peer_messages, told.len() as u64);
                        self.context.inbox.push(std::mem::take(&mut told));
                        bytes = 0;
                        self.context.inbox.wait_for_capacity().await;
                    }
                }
                ToNameNode::FetchState { slot } => self.send_state(slot).await,
                ToNameNode::FetchChanges { first, last } => {
                    change_log::send(&self.context.changes, first..=last, &self.conn).await;
                }
                _ => return Err(Disconnect::Unexpected("NameNode")),
            }
        }
        Ok(())
    }

    /// Validates a message. `None` if only the peer's release has its event.
    fn peer_row(&self, events: &Events, sent: PeerRow) -> Result<Option<(RelId, Row)>, Disconnect> {
        let unexpected = || Disconnect::Unexpected("NameNode (invalid event)");
        let Some(rel) = *events.get(&sent.event).ok_or_else(unexpected)? else {
            return Ok(None);
        };
        let program = &self.context.events.program;
        let relation = program.relation(rel);
        match Row::check(sent.row.0, relation.columns.len()) {
            Some(row)
                if check_input(program, rel, &row).is_ok()
                    && input::is_in_range(relation, &row) =>
            {
                Ok(Some((rel, row)))
            }
            _ => Err(unexpected()),
        }
    }

    async fn send_state(&self, slot: u64) {
        let context = &self.context;
        let sent = transfer::send(&context.data_dir, slot, &self.conn).await;
        if let Err(e) = sent {
            tracing::warn!("cannot send a checkpoint to another NameNode: {e}");
            let failure = errno::failure(errno::EAGAIN, e.to_string());
            self.conn
                .push(Item::message(FromNameNode::Refused { failure }));
            self.conn.push(Item::Close);
        }
    }
}
