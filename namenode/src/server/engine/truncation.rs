//! Discards the votes that a checkpoint covers. They are as large as the log between two checkpoints, so one run for
//! all of them would stop the engine for most of a second.

use super::Engine;
use crate::codec::input::{self, slot_of};
use overlog::Row;

/// The bytes of votes that one cycle discards, or a single larger vote.
const STEP_BYTES: usize = 128 << 10;

impl Engine {
    /// Starts to discard the votes up to this slot. If the steps have not kept up with the log, the rest of the previous
    /// checkpoint's votes go at once.
    pub(super) fn begin_truncation(&mut self, last: u64) {
        if let Some(previous) = self.truncate_to.replace(last) {
            self.feed_one(self.rules.inputs.truncate, input::truncate(previous));
        }
    }

    pub(super) fn continue_truncation(&mut self) {
        let Some(last) = self.truncate_to else {
            return;
        };
        let table = self.rules.program.find("accepted");
        let mut snapshot = self.rules.node.snapshot(table.as_slice());
        let votes = std::iter::from_fn(move || snapshot.next(1)).flat_map(|(_, rows)| rows);
        let end = step_end(votes, last);
        self.truncate_to.take_if(|_| end == last);
        self.feed_one(self.rules.inputs.truncate, input::truncate(end));
    }
}

/// The last slot of the next step.
fn step_end(oldest_first: impl Iterator<Item = Row>, last: u64) -> u64 {
    let mut bytes = 0;
    for vote in oldest_first {
        bytes += vote.as_bytes().len();
        if slot_of(&vote) >= last || bytes >= STEP_BYTES {
            return slot_of(&vote).min(last);
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;
    use overlog::Value;

    #[test]
    fn a_step_ends_at_its_size_and_never_after_the_checkpoint() {
        let votes = |bytes: usize| {
            (5..=100).map(move |slot| Row::new(&[Value::Int(slot), Value::addr("x".repeat(bytes))]))
        };
        assert_eq!(step_end(votes(10), 50), 50);
        assert_eq!(step_end(votes(10), 200), 200);
        assert_eq!(step_end(votes(STEP_BYTES / 4), 50), 8);
        assert_eq!(step_end(votes(2 * STEP_BYTES), 50), 5);
        assert_eq!(step_end(votes(2 * STEP_BYTES), 3), 3);
    }
}
