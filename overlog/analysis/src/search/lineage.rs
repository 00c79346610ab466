//! Lineage-driven fault injection.
//!
//! An execution yields two formulas over faults. One says that the specification is violated: for a row of `post`,
//! that every derivation is cut, including those that the faults themselves would enable. The other is the path
//! condition, under which the first is exact. A counterexample must satisfy the first or break the second, for every
//! execution so far. The solver proposes a smallest such schedule, which is run next.

use super::sat::{Answer, Sat};
use crate::error::Result;
use crate::eval::Mode;
use crate::fault::Schedule;
use crate::searcher::{End, Searcher};
use crate::settings::Search;

pub(super) struct SolverSearch<'a> {
    sat: Sat<'a>,
    next: Schedule,
    /// The solver predicts that the next schedule is a counterexample.
    is_expected: bool,
    /// The hypothetical rows to track in a relation.
    pub(super) width: usize,
}

impl<'a> SolverSearch<'a> {
    pub(super) fn new(settings: &'a Search) -> SolverSearch<'a> {
        SolverSearch {
            sat: Sat::new(&settings.bounds),
            next: Schedule::new(),
            is_expected: false,
            width: settings.width,
        }
    }

    /// Runs the proposed schedule, and asks for the next.
    pub(super) fn step(&mut self, searcher: &mut Searcher<'_>) -> Result<Option<End>> {
        let mut occurs = |fault| self.next.contains(&fault);
        // A predicted counterexample needs no lineage.
        if self.is_expected {
            let outcome = searcher.attempt_plain(&mut occurs)?;
            if outcome.is_some_and(|outcome| searcher.is_violated(&outcome)) {
                return Ok(Some(End::Found(self.next.clone())));
            }
            // The run with lineage is the same execution.
            searcher.executions -= 1;
        }
        let mut logic = searcher.logic(Mode::Lineage(self.width));
        let Some(outcome) = searcher.attempt(&mut logic, &mut occurs)? else {
            // Hypothetical rows multiply in this program. Without them, formulas are small but cover less.
            (self.width, self.is_expected) = (0, false);
            return Ok(None);
        };
        let violations = outcome.violations(searcher.goals.as_ref(), &mut logic);
        let violated = logic.any(violations.into_iter().map(|(_, bit)| bit));
        if logic.value(violated) {
            return Ok(Some(End::Found(self.next.clone())));
        }
        let predicted = self.sat.learn(&logic, violated);
        let mut answer = self.sat.smallest(Some(predicted), &mut || searcher.spent());
        self.is_expected = matches!(answer, Answer::Schedule(_));
        if let Answer::None = answer {
            answer = self.sat.smallest(None, &mut || searcher.spent());
        }
        Ok(match answer {
            Answer::Schedule(next) => {
                self.next = next;
                None
            }
            Answer::None => Some(End::Complete),
            Answer::Stopped(stop) => Some(End::Stopped(stop)),
        })
    }
}
