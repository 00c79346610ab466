//! Random search, the baseline for the other strategies.

use crate::error::Result;
use crate::fault::{Bounds, CLASSES, Fault, Schedule};
use crate::searcher::{End, Searcher};

/// The SplitMix64 generator of Steele, Lea and Flood.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % limit.max(1) as u64) as usize
    }

    fn take(&mut self, from: &mut Vec<Fault>) -> Fault {
        from.swap_remove(self.below(from.len()))
    }

    /// For each kind of fault, draws how many occur and then which. All draws are uniform.
    fn schedule(&mut self, bounds: &Bounds, known: &Schedule) -> Schedule {
        let mut drawn = Vec::new();
        for class in 0..CLASSES {
            let mut pool: Vec<Fault> = known
                .iter()
                .copied()
                .filter(|fault| fault.class() == class)
                .collect();
            let limit = pool.first().and_then(|fault| bounds.limit(*fault));
            for _ in 0..self.below(limit.unwrap_or(usize::MAX).min(pool.len()) + 1) {
                drawn.push(self.take(&mut pool));
            }
        }
        let mut chosen = Vec::new();
        while !drawn.is_empty() {
            let fault = self.take(&mut drawn);
            chosen.extend(bounds.has_budget(&chosen, fault).then_some(fault));
        }
        chosen.into_iter().collect()
    }
}

/// Draws from the faults that could have had an effect in some earlier execution.
pub(super) struct RandomSearch {
    dice: Rng,
    known: Schedule,
}

impl RandomSearch {
    pub(super) fn new(seed: u64) -> RandomSearch {
        RandomSearch {
            dice: Rng(seed),
            known: Schedule::new(),
        }
    }

    /// Runs one execution.
    pub(super) fn step(&mut self, searcher: &mut Searcher<'_>) -> Result<Option<End>> {
        let schedule = self.dice.schedule(&searcher.settings.bounds, &self.known);
        let mut occurs = |fault| {
            self.known.insert(fault);
            schedule.contains(&fault)
        };
        let outcome = searcher.attempt_plain(&mut occurs)?;
        let is_violated = outcome.is_some_and(|outcome| searcher.is_violated(&outcome));
        Ok(is_violated.then_some(End::Found(schedule)))
    }
}
