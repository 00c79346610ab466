//! A DataNode's reports of its labels, its work on stripes and damaged blocks, and the stripes that it has parts of.

use super::Reader;
use super::error::Disconnect;
use crate::codec::packer::Packer;
use boomfs_wire::{BlockId, CodingState, CodingTask, Stripe};

/// The longest class or cause that is kept, in characters.
const MAX_TEXT: usize = 512;

/// Every other chunk of a block of 128 MiB.
const MAX_RANGES: usize = 16_384;

/// At most `MAX_RANGES` pairs of offset and length that cover the ascending `ranges`: the last one spans all the rest.
fn bounded_ranges(ranges: &[(u64, u64)]) -> impl Iterator<Item = (u64, u64)> {
    let (exact, rest) = ranges.split_at(ranges.len().min(MAX_RANGES - 1));
    let span = |(&(start, _), &(offset, length)): (&(u64, u64), &(u64, u64))| {
        (start, offset.saturating_add(length).saturating_sub(start))
    };
    let rest = rest.first().zip(rest.last()).map(span);
    exact.iter().copied().chain(rest)
}

fn bounded(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

impl Reader {
    pub(super) async fn labels(
        &mut self,
        node: u64,
        class: Option<String>,
        is_own_host: bool,
    ) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id)
            .uint(node)
            .open()
            .text(bounded(&class.unwrap_or_default()).as_bytes())
            .bool(is_own_host)
            .close();
        self.queue_load("reports_labels", row).await
    }

    pub(super) async fn coding(
        &mut self,
        node: u64,
        id: BlockId,
        task: CodingTask,
        state: &CodingState,
    ) -> Result<(), Disconnect> {
        let task = match task {
            CodingTask::Encode => "encode",
            CodingTask::Verify => "verify",
            CodingTask::Rebuild => "rebuild",
            CodingTask::Decode => "decode",
        };
        let (state, digest, cause) = match state {
            CodingState::Working => ("working", 0, String::new()),
            CodingState::Done { digest } => ("done", *digest, String::new()),
            CodingState::Failed { why } => ("failed", 0, bounded(why)),
        };
        let mut row = Packer::new();
        row.conn(self.conn.id).uint(node).open().uint(id.0);
        row.text(task.as_bytes()).text(state.as_bytes());
        row.uint(digest).text(cause.as_bytes()).close();
        self.queue_load("reports_coding", row).await
    }

    pub(super) async fn damage(
        &mut self,
        node: u64,
        block: BlockId,
        length: u64,
        ranges: &[(u64, u64)],
    ) -> Result<(), Disconnect> {
        let mut row = Packer::new();
        row.conn(self.conn.id)
            .uint(node)
            .open()
            .uint(block.0)
            .size(length)
            .open();
        for (offset, length) in bounded_ranges(ranges) {
            row.open().size(offset).size(length).close();
        }
        row.close().close();
        self.queue_load("reports_damage", row).await
    }

    pub(super) async fn stripes(
        &mut self,
        node: u64,
        stripes: &[Stripe],
    ) -> Result<(), Disconnect> {
        let end_of_report = stripes.is_empty().then_some(stripes);
        for some in stripes.chunks(super::CHANGES_PIECE).chain(end_of_report) {
            let mut row = Packer::new();
            row.conn(self.conn.id).uint(node).open();
            for stripe in some {
                let (data, parity) = (stripe.code.data.into(), stripe.code.parity.into());
                row.ints([
                    stripe.block.0,
                    stripe.first.0,
                    data,
                    parity,
                    stripe.generation.0,
                    stripe.length,
                    stripe.digest,
                ]);
            }
            row.close();
            self.queue_load("reports_stripes", row).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_RANGES, bounded_ranges};

    #[test]
    fn every_lost_range_is_covered_however_many_there_are() {
        for count in [0, 1, MAX_RANGES - 1, MAX_RANGES, MAX_RANGES + 5] {
            let ranges: Vec<_> = (0..count as u64).map(|at| (at * 10, 4)).collect();
            let mut expected = ranges.clone();
            if count > MAX_RANGES {
                expected.truncate(MAX_RANGES - 1);
                expected.push(((MAX_RANGES as u64 - 1) * 10, 54));
            }
            assert_eq!(bounded_ranges(&ranges).collect::<Vec<_>>(), expected);
        }
    }
}
