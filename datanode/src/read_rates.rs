//! How fast clients read each block. Replication policies see the result as `read_rate`.

use crate::mutex::lock;
use boomfs_wire::{BlockId, MAX_READ_RATES};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// The rates are updated this often.
const WINDOW_NS: u64 = 2_500_000_000;
/// A window has this share in a rate, which therefore covers about the last 10 s.
const WINDOWS: u64 = 4;
/// Blocks counted per window. One that is read often is among the first.
const MAX_COUNTED: usize = 16_384;
/// Lower rates are forgotten, in bytes per second.
const MIN_RATE: u64 = 1_024;

#[derive(Default)]
struct State {
    /// When the current window began, on the monotonic clock.
    since_ns: Option<u64>,
    /// Bytes read in the current window.
    read: BTreeMap<BlockId, u64>,
    /// Bytes per second, highest first.
    rates: Vec<(BlockId, u64)>,
}

/// Exponential moving averages for the most read blocks.
#[derive(Default)]
pub(crate) struct ReadRates(Mutex<State>);

impl ReadRates {
    pub(crate) fn count(&self, block: BlockId, bytes: u64) {
        let read = &mut lock(&self.0).read;
        if read.len() < MAX_COUNTED || read.contains_key(&block) {
            *read.entry(block).or_default() += bytes;
        }
    }

    /// The current rates. Ends the window if it is due.
    pub(crate) fn rates(&self, now_ns: u64) -> Vec<(BlockId, u64)> {
        let mut state = lock(&self.0);
        let elapsed_ns = now_ns.saturating_sub(*state.since_ns.get_or_insert(now_ns));
        if elapsed_ns >= WINDOW_NS {
            let mut rates = std::mem::take(&mut state.read);
            for bytes in rates.values_mut() {
                *bytes = bytes.saturating_mul(1_000) / (elapsed_ns / 1_000_000) / WINDOWS;
            }
            for (block, rate) in &state.rates {
                *rates.entry(*block).or_default() += rate / WINDOWS * (WINDOWS - 1);
            }
            state.rates = rates
                .into_iter()
                .filter(|(_, rate)| *rate >= MIN_RATE)
                .collect();
            state.rates.sort_by_key(|(_, rate)| Reverse(*rate));
            state.rates.truncate(MAX_READ_RATES);
            state.since_ns = Some(now_ns);
        }
        state.rates.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_the_reads_of_the_busiest_blocks_and_then_fade() {
        let rates = ReadRates::default();
        let mut clock = (0..).map(|window| window * WINDOW_NS);
        let mut end_window = || rates.rates(clock.next().unwrap());
        assert_eq!(end_window(), []);
        for _ in 0..40 {
            (1..=1_000).for_each(|block| rates.count(BlockId(block), block * 25_000));
            end_window();
        }
        let busiest = rates.rates(0);
        assert_eq!(busiest.len(), MAX_READ_RATES);
        assert_eq!(busiest[0].0, BlockId(1_000));
        assert!(busiest[0].1.abs_diff(10_000_000) < 1_000, "{busiest:?}");
        assert_eq!((0..40).map(|_| end_window()).last(), Some(vec![]));
    }
}
