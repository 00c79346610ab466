//! A DataNode's reports of its used space, read rates, throughput, vitals, copies, journal position and syncs.

use super::Reader;
use super::error::Disconnect;
use crate::codec::event;
use crate::codec::packer::Packer;
use crate::server::queue::Payload;
use boomfs_wire::{BlockId, BlockPosition, ClusterId, MAX_READ_RATES, NodeId};

/// The leader has no more copies in progress than this (`rules/blocks/repair.olg`).
const MAX_COPIES: usize = 8192;

/// A cluster has no more partition numbers than this.
const MAX_PARTITIONS: usize = 1000;

impl Reader {
    pub(super) async fn used(&mut self, node: u64, bytes: u64) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id).uint(node).size(bytes);
        self.queue_load("reports_used", row).await
    }

    pub(super) async fn read_rates(
        &mut self,
        node: u64,
        rates: &[(BlockId, u64)],
    ) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id).uint(node).open();
        for (block, rate) in rates.iter().take(MAX_READ_RATES) {
            row.open().uint(block.0).size(*rate).close();
        }
        row.close();
        self.queue_load("reports_reads", row).await
    }

    pub(super) async fn throughput(
        &mut self,
        node: u64,
        read: u64,
        written: u64,
    ) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id)
            .uint(node)
            .open()
            .size(read)
            .size(written)
            .close();
        self.queue_load("reports_throughput", row).await
    }

    /// A report that is one list of numbers.
    pub(super) async fn numbers<const N: usize>(
        &mut self,
        event: &str,
        node: u64,
        report: [u64; N],
    ) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id).uint(node).ints(report);
        self.queue_load(event, row).await
    }

    pub(super) async fn copies(
        &mut self,
        node: u64,
        copies: &[(BlockId, NodeId)],
    ) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id).uint(node).open();
        for (block, target) in copies.iter().take(MAX_COPIES) {
            row.ints([block.0, target.0]);
        }
        row.close();
        self.queue_load("reports_copies", row).await
    }

    /// A message of a DataNode or a session that is one number, such as that of a completed request.
    pub(super) async fn answered(
        &mut self,
        event: &str,
        peer: u64,
        number: u64,
    ) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id).uint(peer).uint(number);
        self.queue_load(event, row).await
    }

    pub(super) async fn positions(
        &mut self,
        node: u64,
        positions: &[BlockPosition],
    ) -> Result<(), Disconnect> {
        for some in positions.chunks(super::CHANGES_PIECE) {
            let mut row = Packer::new();
            row.conn(self.conn.id).uint(node).open();
            for at in some {
                row.ints([at.block.0, at.ino.0, at.offset]);
            }
            row.close();
            self.queue_load("reports_block_positions", row).await?;
        }
        Ok(())
    }

    pub(super) async fn partitions(
        &mut self,
        node: u64,
        partitions: &[(u32, ClusterId, bool)],
    ) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id).uint(node).open();
        for (number, cluster, has_replicas) in partitions.iter().take(MAX_PARTITIONS) {
            row.open().uint(u64::from(*number)).uint(cluster.0);
            row.bool(*has_replicas).close();
        }
        row.close();
        self.queue_load("reports_partitions", row).await
    }

    /// A server can run other rules than the filesystem's, so the event is optional.
    pub(super) async fn queue_load(&mut self, name: &str, row: Packer) -> Result<(), Disconnect> {
        match event(&self.context.events.program, name, 3) {
            Ok(rel) => {
                self.queue(Payload::Event(rel, row.row().map_err(Disconnect::Refused)?))
                    .await
            }
            Err(_) => Ok(()),
        }
    }
}
