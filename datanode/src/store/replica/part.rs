//! The label of a replica that is a part of a stripe.

use super::Replica;
use crate::errno::{EIO, Res, disk, fail};
use crate::part_label::Label;
use crate::store::layout::{CHUNK64, chunks_of};
use boomfs_wire::PART_GENERATION;

impl Replica {
    /// Reads the label, and compares the part's chunk checksums with it. Marks the replica bad if they differ.
    pub(crate) async fn label(&self) -> Res<Label> {
        let length = self.length_of(PART_GENERATION)?;
        let tail = async |bytes: u64| {
            self.read(PART_GENERATION, length.saturating_sub(bytes), bytes)
                .await
        };
        let bytes = Label::length(&tail(CHUNK64).await?.data).unwrap_or(CHUNK64);
        let label = Label::parse(tail(bytes).await?.data);
        let _shared = self.gate.read().await;
        if let Some(label) = label {
            let stripe = label.stripe;
            let crcs = self.checksums(0, chunks_of(stripe.part_bytes())).await;
            let crcs = crcs.map_err(|e| disk("cannot read the part", self.block, &e))?;
            let index = self
                .block
                .0
                .wrapping_sub(stripe.first.0)
                .min(u8::MAX.into());
            if label.matches(index as usize, 0, &crcs) {
                return Ok(label);
            }
        }
        let why = "the part does not match the label of its stripe";
        self.mark_bad(why).await;
        Err(fail(EIO, format!("block {}: {why}", self.block)))
    }
}
