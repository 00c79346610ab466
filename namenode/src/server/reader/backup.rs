//! The messages of backup and restore: an administrator's request for a backup, and a DataNode's revocations.

use super::Reader;
use super::error::Disconnect;
use crate::codec::packer::Packer;
use crate::codec::{errno, event};
use crate::server::backup::{Request, Source};
use crate::server::conn::Item;
use crate::server::queue::Payload;
use crate::store::StoreError;
use crate::store::backup::{Encoder, Header};
use boomfs_io::trust::Authority;
use boomfs_wire::{Blob, FromNameNode};
use tokio::sync::oneshot;

/// The most revocations in a DataNode's list.
const MAX_REVOKED: usize = 1 << 18;

impl Reader {
    /// Sends a backup file. With `key`, it includes the CA's private key.
    pub(super) async fn backup(&mut self, key: bool) -> Result<(), Disconnect> {
        let context = self.context.clone();
        let allowed = self.requester().authorize_admin();
        if let Some(audit) = &context.audit {
            let now_ns = context.io.now_ns();
            audit.log_backup(&self.from, self.met.badge(), key, &allowed, now_ns);
        }
        allowed.map_err(Disconnect::Refused)?;
        self.need_leader().await?;
        let (request, source) = oneshot::channel();
        self.queue(Payload::Backup(Request(request))).await?;
        self.submit_burst().await?;
        let source = source.await.map_err(|_| Disconnect::NotLeader)?;
        let authority = context.authority.as_ref();
        let header = Header {
            cluster: context.about().cluster,
            slot: source.slot,
            taken_ns: context.io.now_ns(),
            authority: authority.map(Authority::fingerprint),
            key: authority.filter(|_| key).map(Authority::to_pem),
        };
        let sent = self.send_backup(&header, source).await;
        sent.map_err(|why| Disconnect::Refused(errno::failure(errno::EIO, why.to_string())))
    }

    async fn send_backup(&self, header: &Header, mut source: Source) -> Result<(), StoreError> {
        let send = |bytes| {
            let bytes = Blob(bytes);
            self.conn
                .push(Item::message(FromNameNode::Backup { bytes }));
        };
        let rules = self.context.peers.me().rules;
        let (mut encoder, start) = Encoder::new(header, rules, source.tables)?;
        send(start);
        while let Some((table, rows)) = source.slices.recv().await {
            let mut rows = rows.as_slice();
            while !rows.is_empty() {
                send(encoder.rows(table, &mut rows)?);
                // Other connections share this thread.
                tokio::task::yield_now().await;
                self.conn.wait_for_capacity().await;
            }
            if self.conn.has_ended() {
                return Ok(());
            }
        }
        send(encoder.finish(source.digest)?);
        send(Vec::new());
        Ok(())
    }

    /// Passes a DataNode's stored revocations to the rules.
    pub(super) async fn revoked(&mut self, node: u64, numbers: Vec<u64>) -> Result<(), Disconnect> {
        let event = event(&self.context.events.program, "reports_revoked", 3).ok();
        let event = event.filter(|_| numbers.len() <= MAX_REVOKED);
        let event = event.ok_or(Disconnect::Unexpected("DataNode (list of revocations)"))?;
        let mut row = Packer::new();
        row.conn(self.conn.id).uint(node).ints(numbers);
        let row = row.row().map_err(Disconnect::Refused)?;
        self.queue(Payload::Event(event, row)).await
    }
}
