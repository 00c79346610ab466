//! The state that all strategies share, and the shrinking of counterexamples.

use crate::error::{Result, count, invalid};
use crate::eval::{Logic, Mode, Rel};
use crate::fault::{Fault, Schedule};
use crate::model::{Execution, Model, Outcome, Violation};
use crate::script::Input;
use crate::settings::{Search, Stop};
use std::time::{Duration, Instant};

/// The interval between progress messages.
pub(crate) const PROGRESS: Duration = Duration::from_secs(2);

/// The interval between readings of the memory in use.
const MEMORY_CHECK: Duration = Duration::from_millis(50);

pub(crate) enum End {
    Found(Schedule),
    /// No schedule is left to try.
    Complete,
    /// The specification discards every execution.
    Vacuous,
    Stopped(Stop),
}

/// The state that all strategies share.
pub(crate) struct Searcher<'a> {
    pub(crate) model: &'a Model,
    pub(crate) settings: &'a Search,
    pub(crate) candidates: Vec<Input>,
    /// In a Dedalus program, the rows of `post` in the fault-free execution.
    pub(crate) goals: Option<Rel>,
    pub(crate) executions: u64,
    pub(crate) states: u64,
    pub(crate) began: Instant,
    /// When to report progress next, and when to read the memory in use.
    pub(crate) due: (Duration, Duration),
    pub(crate) progress: &'a mut dyn FnMut(&str),
}

impl Searcher<'_> {
    pub(crate) fn execution<'e>(
        &'e self,
        logic: &'e mut Logic,
        occurs: &'e mut dyn FnMut(Fault) -> bool,
    ) -> Execution<'e> {
        Execution {
            model: self.model,
            bounds: &self.settings.bounds,
            candidates: &self.candidates,
            logic,
            occurs,
            sent: Vec::new(),
        }
    }

    fn execute(&self, logic: &mut Logic, occurs: &mut dyn FnMut(Fault) -> bool) -> Result<Outcome> {
        let mut execution = self.execution(logic, occurs);
        let state = execution.complete()?;
        execution.judge(&state)
    }

    /// Formulas for executions that are abandoned when the time budget is spent.
    pub(crate) fn logic(&self, mode: Mode) -> Logic {
        let mut logic = Logic::new(mode);
        logic.deadline = self.began.checked_add(self.settings.time);
        logic
    }

    /// Counts and runs an execution of the search. Returns `None` if it overflows or outlasts the time budget.
    pub(crate) fn attempt(
        &mut self,
        logic: &mut Logic,
        occurs: &mut dyn FnMut(Fault) -> bool,
    ) -> Result<Option<Outcome>> {
        self.executions += 1;
        let outcome = self.execute(logic, occurs);
        (!logic.is_abandoned()).then_some(outcome).transpose()
    }

    /// As [`Searcher::attempt`], without lineage.
    pub(crate) fn attempt_plain(
        &mut self,
        occurs: &mut dyn FnMut(Fault) -> bool,
    ) -> Result<Option<Outcome>> {
        self.attempt(&mut self.logic(Mode::Plain), occurs)
    }

    /// Whether a plain execution violates the specification.
    pub(crate) fn is_violated(&self, outcome: &Outcome) -> bool {
        let logic = &mut Logic::new(Mode::Plain);
        self.violation(outcome, logic).is_some()
    }

    /// The first violation that occurs in an execution.
    pub(crate) fn violation(&self, outcome: &Outcome, logic: &mut Logic) -> Option<Violation> {
        let mut all = outcome.violations(self.goals.as_ref(), logic).into_iter();
        all.find(|(_, bit)| logic.value(*bit))
            .map(|(violation, _)| violation)
    }

    fn test(&self, occurs: &mut dyn FnMut(Fault) -> bool) -> Result<Option<Violation>> {
        let mut logic = Logic::new(Mode::Plain);
        let outcome = self.execute(&mut logic, occurs)?;
        Ok(self.violation(&outcome, &mut logic))
    }

    /// Removes choices until none can be removed without losing the violation.
    pub(crate) fn shrink(
        &self,
        mut schedule: Schedule,
        executions: &mut u64,
    ) -> Result<(Schedule, Violation)> {
        let Some(mut violation) = self.test(&mut |fault| schedule.contains(&fault))? else {
            return invalid("internal error: a counterexample did not repeat; please report this");
        };
        loop {
            let before = schedule.len();
            for omitted in schedule.clone().into_iter().rev() {
                *executions += 1;
                if let Some(still) =
                    self.test(&mut |fault| fault != omitted && schedule.contains(&fault))?
                {
                    schedule.remove(&omitted);
                    violation = still;
                }
            }
            if schedule.len() == before {
                return Ok((schedule, violation));
            }
        }
    }

    /// Reports progress, and returns the budget that is spent, if any.
    pub(crate) fn spent(&mut self) -> Option<Stop> {
        let elapsed = self.began.elapsed();
        if elapsed >= self.due.0 {
            self.due.0 = elapsed + PROGRESS;
            let mut line = format!(
                "{} s: {}",
                elapsed.as_secs(),
                count(self.executions as usize, "execution")
            );
            if self.states > 0 {
                line += &format!(", {} states", self.states);
            }
            (self.progress)(&format!("{line}, {} MiB", resident_bytes() >> 20));
        }
        if elapsed >= self.due.1 {
            self.due.1 = elapsed + MEMORY_CHECK;
            if resident_bytes() > self.settings.memory_bytes {
                return Some(Stop::Memory);
            }
        }
        if self
            .settings
            .executions
            .is_some_and(|most| self.executions >= most)
        {
            return Some(Stop::Executions);
        }
        (elapsed >= self.settings.time).then_some(Stop::Time)
    }
}

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) << 10
}
