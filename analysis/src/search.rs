//! Searches for an execution that violates a specification.

mod exhaustive;
mod lineage;
mod random;
mod sat;

use crate::error::{Result, invalid};
use crate::eval::{Logic, Mode};
use crate::fault::{Bounds, MAX_ROUND, Schedule};
use crate::model::{Kind, Model};
use crate::report::{Counterexample, Report, Verdict};
use crate::searcher::{End, PROGRESS, Searcher};
use crate::settings::{Search, Strategy};
use std::time::{Duration, Instant};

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
    let fault_free = searcher.execute(&mut Logic::new(Mode::Plain), &mut |_| false)?;
    searcher.goals = matches!(model.kind, Kind::Dedalus(_)).then(|| fault_free.post.clone());
    let is_violated = searcher
        .violation(&fault_free, &mut Logic::new(Mode::Plain))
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
        _ if fault_free.post.is_empty() && !model.can_fail() && !can_change => End::Vacuous,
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
