//! Lineage-driven fault injection.
//!
//! An execution yields two formulas over faults. One says that the specification is violated: for a row of `post`,
//! that every derivation is cut, including those that the faults themselves would enable. The other is the path
//! condition, under which the first is exact. A counterexample must satisfy the first or break the second, for every
//! execution so far. The solver proposes a smallest such schedule, which is run next.

use super::sat::{Answer, Sat};
use crate::error::Result;
use crate::eval::{Logic, Mode};
use crate::fault::Schedule;
use crate::searcher::{End, Searcher};

impl Searcher<'_> {
    pub(super) fn lineage(&mut self) -> Result<End> {
        let mut sat = Sat::new(&self.settings.bounds);
        let mut schedule = Schedule::new();
        let (mut expected, mut width) = (false, self.settings.width);
        loop {
            if let Some(stop) = self.spent() {
                return Ok(End::Stopped(stop));
            }
            self.executions += 1;
            // A predicted counterexample needs no lineage.
            if expected && self.test(&mut |fault| schedule.contains(&fault))?.is_some() {
                return Ok(End::Found(schedule));
            }
            let mut logic = Logic::new(Mode::Lineage(width));
            let outcome = self.execute(&mut logic, &mut |fault| schedule.contains(&fault))?;
            let violations = outcome.violations(self.goals.as_ref(), &mut logic);
            let violated = logic.any(violations.into_iter().map(|(_, bit)| bit));
            if logic.value(violated) {
                return Ok(End::Found(schedule));
            }
            if logic.is_full() && width > 0 {
                // Hypothetical rows multiply in this program. Without them, formulas are small but cover less.
                width = 0;
                continue;
            }
            let predicted = sat.learn(&logic, violated);
            let mut answer = sat.smallest(Some(predicted), &mut || self.spent());
            expected = matches!(answer, Answer::Schedule(_));
            if let Answer::None = answer {
                answer = sat.smallest(None, &mut || self.spent());
            }
            schedule = match answer {
                Answer::Schedule(next) => next,
                Answer::None => return Ok(End::Complete),
                Answer::Stopped(stop) => return Ok(End::Stopped(stop)),
            };
        }
    }
}
