//! Tracks which stages of a region have met their conditions (`plan::conditions`), whether they are generated or
//! interpreted.

use crate::plan::conditions::Word;

/// The stages that share a condition, with the position of each word.
pub type Stages = [(usize, Word)];

/// The stages of a region that can produce anything in this tick.
pub struct StageAgenda {
    /// For each 64 stages, the conditions on events that are met, and the stages that no empty table blocks.
    words: Vec<(Word, u64)>,
    /// For each stage, the number of its tables that are empty.
    blockers: Vec<u16>,
    /// All stages before this one have had their turn.
    next: usize,
}

impl StageAgenda {
    pub(crate) fn new(stages: usize) -> StageAgenda {
        StageAgenda {
            words: vec![(Word::default(), u64::MAX); stages.div_ceil(64)],
            blockers: vec![0; stages],
            next: 0,
        }
    }

    /// Starts a tick.
    pub(crate) fn reset(&mut self) {
        self.words
            .iter_mut()
            .for_each(|(met, _)| *met = Word::default());
        self.next = 0;
    }

    /// Records that one of a stage's tables has become empty, or no longer is.
    pub(crate) fn block(&mut self, stage: usize, is_empty: bool) {
        if let Some((count, (_, open))) = self
            .blockers
            .get_mut(stage)
            .zip(self.words.get_mut(stage / 64))
        {
            *count = if is_empty { *count + 1 } else { *count - 1 };
            *open = *open & !(1 << (stage % 64)) | u64::from(*count == 0) << (stage % 64);
        }
    }

    /// Records that a condition of these stages is met.
    #[inline]
    pub fn meet(&mut self, stages: &Stages) {
        for (at, bits) in stages {
            if let Some((met, _)) = self.words.get_mut(*at) {
                met.iter_mut()
                    .zip(bits)
                    .for_each(|(met, bits)| *met |= bits);
            }
        }
    }

    /// The next stage whose conditions are met. A stage affects only later ones, so none gets a second turn.
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<usize> {
        let (mut at, mut later) = (self.next / 64, u64::MAX << (self.next % 64));
        loop {
            let (met, open) = self.words.get(at)?;
            let ready = met.iter().fold(open & later, |all, met| all & met);
            if ready != 0 {
                self.next = 64 * at + ready.trailing_zeros() as usize + 1;
                return Some(self.next - 1);
            }
            (at, later) = (at + 1, u64::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_runs_once_and_only_when_all_its_conditions_are_met() {
        let mut agenda = StageAgenda::new(40 * 64);
        for (stage, is_empty) in [(2, true), (3, true), (3, true), (2, false), (3, false)] {
            agenda.block(stage, is_empty);
        }
        agenda.meet(&[(0, [0b1110, 0b1010, 0b1110]), (39, [1 << 63; 3])]);
        assert_eq!(agenda.pop(), Some(1));
        agenda.meet(&[(0, [0b010, 0b110, 0b010]), (1, [1, 1, 0])]);
        let rest = Vec::from_iter(std::iter::from_fn(|| agenda.pop()));
        assert_eq!(rest, [2, 40 * 64 - 1]);
        agenda.reset();
        assert_eq!(agenda.pop(), None);
    }
}
