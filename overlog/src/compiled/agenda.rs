//! Tracks which stages of a tick can produce anything.
//!
//! A command is an input of hundreds of rules, and few of them match. Entering a rule only to find that out costs several
//! cache misses, so each stage has a few conditions, and runs only when all of them have been met.

use crate::plan::guards::CONDITIONS;

/// For 64 consecutive stages, a bit each, in one word per condition.
type Word = [u64; CONDITIONS];

/// The stages that share a condition, with the position of each word.
pub type Stages = [(usize, Word)];

/// The state of `64 * WORDS` stages and `64 * RELATIONS` relations.
pub struct Agenda<const WORDS: usize, const RELATIONS: usize> {
    met: [Word; WORDS],
    /// A bit for each event that has rows.
    filled: [u64; RELATIONS],
    /// All stages before this one have had their turn.
    next: usize,
}

impl<const WORDS: usize, const RELATIONS: usize> Default for Agenda<WORDS, RELATIONS> {
    fn default() -> Self {
        Agenda {
            met: [Word::default(); WORDS],
            filled: [0; RELATIONS],
            next: 0,
        }
    }
}

impl<const WORDS: usize, const RELATIONS: usize> Agenda<WORDS, RELATIONS> {
    /// Whether [`Agenda::fill`] was called for an event.
    #[inline]
    pub fn is_filled(&self, rel: usize) -> bool {
        let word = self.filled.get(rel / 64);
        word.is_some_and(|word| word & (1 << (rel % 64)) != 0)
    }

    /// Records that an event has rows, which meets a condition of these stages.
    #[inline]
    pub fn fill(&mut self, rel: usize, stages: &Stages) {
        if !self.is_filled(rel)
            && let Some(word) = self.filled.get_mut(rel / 64)
        {
            *word |= 1 << (rel % 64);
            self.meet(stages);
        }
    }

    /// Records that a condition of these stages is met.
    #[inline]
    pub fn meet(&mut self, stages: &Stages) {
        for (at, bits) in stages {
            let words = self.met.get_mut(*at).into_iter().flatten();
            words.zip(bits).for_each(|(word, bits)| *word |= bits);
        }
    }

    /// The next stage whose conditions are met. A stage affects only later ones, so none gets a second turn.
    #[inline]
    pub fn pop(&mut self) -> Option<usize> {
        loop {
            let (at, first) = (self.next / 64, self.next % 64);
            let word = self.met.get(at)?;
            let ready = word.iter().fold(u64::MAX << first, |all, met| all & met);
            if ready != 0 {
                let stage = 64 * at + ready.trailing_zeros() as usize;
                self.next = stage + 1;
                return Some(stage);
            }
            self.next = 64 * (at + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_runs_once_and_only_when_all_its_conditions_are_met() {
        let mut agenda = Agenda::<40, 2>::default();
        agenda.fill(70, &[(0, [0b110, 0b010, 0b110]), (39, [1 << 63; 3])]);
        assert!(agenda.is_filled(70) && !agenda.is_filled(6));
        assert_eq!(agenda.pop(), Some(1));
        agenda.meet(&[(0, [0b010, 0b110, 0b010]), (1, [1, 1, 0])]);
        let rest = Vec::from_iter(std::iter::from_fn(|| agenda.pop()));
        assert_eq!(rest, [2, 40 * 64 - 1]);
    }
}
