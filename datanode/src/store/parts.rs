//! The replicas that are parts of stripes. They differ from others only by their generation and their label.

use super::Store;
use boomfs_wire::{PART_GENERATION, Stripe};
use std::sync::atomic::Ordering;

impl Store {
    /// Whether the store has had a part since it was opened.
    pub(crate) fn has_parts(&self) -> bool {
        self.shared.has_parts.load(Ordering::Relaxed)
    }

    /// The stripes of a partition's intact parts.
    pub(crate) async fn stripes(&self, partition: u32) -> Vec<Stripe> {
        let mut parts = self.report();
        parts.retain(|part| {
            part.generation == PART_GENERATION && part.block.partition() == partition
        });
        let mut stripes = Vec::new();
        for part in parts {
            match async { self.get(part.block)?.label().await }.await {
                Ok(label) => stripes.push(label.stripe),
                Err(e) => tracing::warn!("cannot report a part for a restore: {e}"),
            }
        }
        stripes
    }
}
