//! Searches for an execution that violates a specification.

mod exhaustive;
mod goals;
mod lineage;
mod random;
mod sat;

use crate::error::{Result, invalid};
use crate::fault::{Bounds, Schedule, check_eot};
use crate::model::{Kind, Model};
use crate::report::{Counterexample, Report, Verdict};
use crate::searcher::{End, PROGRESS, Searcher};
use crate::settings::{Search, Stop, Strategy};
use goals::GoalSearch;
use lineage::SolverSearch;
use random::RandomSearch;
use std::time::{Duration, Instant};

/// While other searches take turns with the solver, it gets one execution in this many, because each of its own costs
/// as much as dozens of plain ones.
const SOLVER_INTERVAL: usize = 256;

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
    let Some(fault_free) = searcher.attempt_plain(&mut |_| false)? else {
        (report.stopped, report.elapsed) = (Some(Stop::Time), searcher.began.elapsed());
        return Ok(report);
    };
    // Each strategy starts with the fault-free execution, and counts it.
    searcher.executions = 0;
    searcher.goals = matches!(model.kind, Kind::Dedalus(_)).then(|| fault_free.post.clone());
    let can_change = !searcher.candidates.is_empty() && bounds.inputs > 0;
    report.warnings.extend(
        model
            .replay(bounds.eot, &Schedule::new(), &[])?
            .into_iter()
            .flat_map(|r| r.errors),
    );
    let end = match settings.strategy {
        _ if searcher.is_violated(&fault_free) => End::Found(Schedule::new()),
        _ if fault_free.post.is_empty() && !model.can_fail() && !can_change => End::Vacuous,
        Strategy::Exhaustive => searcher.exhaustive()?,
        _ => take_turns(&mut searcher, &mut report.strategy)?,
    };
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

/// Runs the solver until hypothetical rows overflow, and from then on lets the other searches take turns with it. Only
/// the solver can finish. `used` is the strategy as far as it got.
fn take_turns(searcher: &mut Searcher<'_>, used: &mut Strategy) -> Result<End> {
    let (settings, strategy) = (searcher.settings, searcher.settings.strategy);
    let mut solver = SolverSearch::new(settings);
    let (mut goals, mut random) = (GoalSearch::new(), RandomSearch::new(settings.seed));
    let mut turn = 0;
    loop {
        if let Some(stop) = searcher.spent() {
            return Ok(End::Stopped(stop));
        }
        turn = (turn + 1) % SOLVER_INTERVAL;
        let end = if strategy == Strategy::Random {
            random.step(searcher)?
        } else if solver.width > 0 || turn == 0 {
            solver.step(searcher)?
        } else if strategy == Strategy::Mixed && turn % 2 == 1 {
            *used = strategy;
            random.step(searcher)?
        } else if goals.is_finished() {
            solver.step(searcher)?
        } else {
            goals.step(searcher)?
        };
        if let Some(end) = end {
            return Ok(end);
        }
    }
}

fn check(model: &Model, bounds: &Bounds) -> Result<()> {
    let Bounds {
        eot, eff, crashes, ..
    } = *bounds;
    check_eot(eot)?;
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
