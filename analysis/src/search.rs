//! Searches for an execution that violates a specification.

mod exhaustive;
mod lineage;
mod random;
mod sat;

use crate::error::{Result, count, invalid};
use crate::eval::{Logic, Mode, Rel};
use crate::fault::{Bounds, Fault, Schedule};
use crate::model::{Execution, Kind, Model, Outcome, Violation};
use crate::report::{Counterexample, Report, Verdict};
use crate::script::{Input, MAX_ROUND};
use std::time::{Duration, Instant};

/// The interval between progress messages.
const PROGRESS: Duration = Duration::from_secs(2);
/// The interval between readings of the memory in use.
const MEMORY_CHECK: Duration = Duration::from_millis(50);

/// How a search chooses faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Strategy {
    /// Asks a SAT solver for faults that cut every derivation of a good outcome.
    Lineage,
    /// Tries every choice, and merges equal states.
    Exhaustive,
    /// Draws schedules at random.
    Random,
}

impl Strategy {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Strategy::Lineage => "lineage",
            Strategy::Exhaustive => "exhaustive",
            Strategy::Random => "random",
        }
    }
}

/// The budget that ended a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stop {
    /// [`Search::time`].
    Time,
    /// [`Search::memory_bytes`].
    Memory,
    /// [`Search::executions`].
    Executions,
}

/// The settings of a search.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Search {
    /// How to choose faults.
    pub strategy: Strategy,
    /// The executions to cover.
    pub bounds: Bounds,
    /// The seed of random search.
    pub seed: u64,
    /// The time budget.
    pub time: Duration,
    /// The budget for the resident memory of the process.
    pub memory_bytes: u64,
    /// The maximum number of executions.
    pub executions: Option<u64>,
    /// How many hypothetical rows lineage search tracks in a relation. With fewer, it needs more executions, and each
    /// is cheaper. The verdict is the same.
    pub width: usize,
}

impl Search {
    /// A search of at most five minutes and 2 GiB. Random search also stops after 10,000 executions.
    pub fn new(strategy: Strategy, bounds: Bounds) -> Search {
        Search {
            strategy,
            bounds,
            seed: 1,
            time: Duration::from_secs(300),
            memory_bytes: 2 << 30,
            executions: (strategy == Strategy::Random).then_some(10_000),
            width: 256,
        }
    }
}

/// How a strategy ended.
enum End {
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
    goals: Option<Rel>,
    executions: u64,
    states: u64,
    began: Instant,
    /// When to report progress next, and when to read the memory in use.
    due: (Duration, Duration),
    progress: &'a mut dyn FnMut(&str),
}

/// Searches for a counterexample, and passes a line to `progress` every few seconds.
///
/// # Errors
/// The bounds are invalid, or a rule does not terminate.
pub fn search(model: &Model, settings: &Search, progress: &mut dyn FnMut(&str)) -> Result<Report> {
    let bounds = &settings.bounds;
    check(model, bounds)?;
    let mut searcher = Searcher {
        model,
        settings,
        candidates: model.candidates(bounds.eot)?,
        goals: None,
        executions: 0,
        states: 0,
        began: Instant::now(),
        due: (PROGRESS, Duration::ZERO),
        progress,
    };
    let mut report = Report::new(model, settings);
    if searcher.candidates.is_empty() {
        report.bounds.inputs = 0;
    }
    let calm = searcher.execute(&mut Logic::new(Mode::Plain), &mut |_| false)?;
    searcher.goals = matches!(model.kind, Kind::Dedalus(_)).then(|| calm.post.clone());
    let is_violated = searcher
        .violation(&calm, &mut Logic::new(Mode::Plain))
        .is_some();
    let can_change = !searcher.candidates.is_empty() && bounds.inputs > 0;
    report.warnings.extend(
        model
            .replay(bounds.eot, &Schedule::new(), &[])?
            .into_iter()
            .flat_map(|r| r.errors),
    );
    let end = match settings.strategy {
        _ if is_violated => End::Found(Schedule::new()),
        _ if calm.post.is_empty() && !model.can_fail() && !can_change => End::Vacuous,
        Strategy::Lineage => searcher.lineage()?,
        Strategy::Exhaustive => searcher.exhaustive()?,
        Strategy::Random => searcher.random()?,
    };
    // Each strategy starts with the fault-free execution, and counts it.
    (report.executions, report.states) = (searcher.executions.max(1), searcher.states);
    report.verdict = match end {
        End::Found(schedule) => {
            let (schedule, violation) = searcher.shrink(schedule, &mut report.shrink_executions)?;
            report.counterexample = Some(Counterexample::new(&searcher, &schedule, &violation)?);
            Verdict::Counterexample
        }
        End::Complete if settings.strategy == Strategy::Exhaustive => Verdict::Exhausted,
        End::Complete => Verdict::NoneFound,
        End::Vacuous => Verdict::Vacuous,
        End::Stopped(stop) => {
            report.stopped = Some(stop);
            Verdict::NoneFound
        }
    };
    report.elapsed = searcher.began.elapsed();
    Ok(report)
}

fn check(model: &Model, bounds: &Bounds) -> Result<()> {
    let Bounds {
        eot, eff, crashes, ..
    } = *bounds;
    if !(1..=MAX_ROUND).contains(&eot) {
        return invalid(format!("--eot must be from 1 to {MAX_ROUND}, but is {eot}"));
    }
    if eff > eot {
        return invalid(format!(
            "--eff ({eff}) must not exceed --eot ({eot}); leave some rounds for recovery"
        ));
    }
    if crashes > model.nodes.len() {
        return invalid(format!(
            "--crashes ({crashes}) must not exceed the number of nodes ({})",
            model.nodes.len()
        ));
    }
    if bounds.restarts > 0 && matches!(model.kind, Kind::Dedalus(_)) {
        return invalid(
            "a .ded program has no durable tables, so its nodes cannot restart; omit --restarts",
        );
    }
    Ok(())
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

    /// The first violation that occurs in an execution.
    fn violation(&self, outcome: &Outcome, logic: &mut Logic) -> Option<Violation> {
        let mut all = outcome.violations(self.goals.as_ref(), logic).into_iter();
        all.find(|(_, bit)| logic.value(*bit))
            .map(|(violation, _)| violation)
    }

    /// Runs a plain execution.
    fn test(&self, occurs: &mut dyn FnMut(Fault) -> bool) -> Result<Option<Violation>> {
        let mut logic = Logic::new(Mode::Plain);
        let outcome = self.execute(&mut logic, occurs)?;
        Ok(self.violation(&outcome, &mut logic))
    }

    /// Removes choices until none can be removed without losing the violation.
    fn shrink(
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
    fn spent(&mut self) -> Option<Stop> {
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
