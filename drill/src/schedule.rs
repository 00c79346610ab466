//! The timing of faults.

use crate::scenario::Scenario;
use anyhow::{Context, Result, bail, ensure};
use std::path::Path;
use std::time::Duration;

/// The maximum length of a schedule in seconds: one week.
const LONGEST: f64 = 7.0 * 24.0 * 3_600.0;

/// The sequence of faults in a drill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultPlan {
    /// Repeat one scenario, waiting for a healthy cluster before each round.
    Rounds {
        /// The fault to inject.
        scenario: Scenario,
        /// The number of repetitions.
        rounds: u32,
        /// The maximum delay before a fault. The minimum is a tenth of this.
        interval: Duration,
    },
    /// Inject faults at fixed times, without waiting for a healthy cluster.
    Schedule(Vec<ScheduledFault>),
}

/// A schedule entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// Time since the workload started. The fault is delayed while the previous one is active.
    pub at: Duration,
    /// The fault to inject.
    pub scenario: Scenario,
}

impl FaultPlan {
    /// Reads a schedule file; see docs/operating/DRILLS.md.
    pub fn read(path: &Path) -> Result<FaultPlan> {
        let what = || format!("schedule {}", path.display());
        let text = boomfs_io::text::read(path).with_context(what)?;
        parse(&text).map(FaultPlan::Schedule).with_context(what)
    }

    /// The name shown in reports.
    pub fn name(&self) -> &'static str {
        match self {
            FaultPlan::Rounds { scenario, .. } => scenario.name(),
            FaultPlan::Schedule(_) => "schedule",
        }
    }

    /// The scenarios used.
    pub fn scenarios(&self) -> Vec<Scenario> {
        match self {
            FaultPlan::Rounds { scenario, .. } => vec![*scenario],
            FaultPlan::Schedule(all) => all.iter().map(|due| due.scenario).collect(),
        }
    }
}

fn parse(text: &str) -> Result<Vec<ScheduledFault>> {
    let mut all: Vec<ScheduledFault> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let said = line.split_once('#').map_or(line, |(said, _)| said);
        if said.trim().is_empty() {
            continue;
        }
        let due = due(said).with_context(|| format!("line {number}, {:?}", line.trim()))?;
        if let Some(before) = all.last().filter(|before| before.at > due.at) {
            let before = before.at.as_secs_f64();
            bail!(
                "line {number} is earlier than the previous entry ({before} s); entries must be sorted by time"
            );
        }
        all.push(due);
    }
    ensure!(
        !all.is_empty(),
        "the schedule must contain at least one entry"
    );
    Ok(all)
}

fn due(said: &str) -> Result<ScheduledFault> {
    let words: Vec<&str> = said.split_whitespace().collect();
    let [seconds, name] = words.as_slice() else {
        bail!("each line must have the form SECONDS SCENARIO");
    };
    let at: f64 = seconds
        .parse()
        .context("the time must be a number of seconds")?;
    ensure!(
        (0.0..=LONGEST).contains(&at),
        "the time must be between 0 and {LONGEST} seconds (one week)"
    );
    let scenario = Scenario::of(name).with_context(Scenario::names)?;
    let at = Duration::from_secs_f64(at);
    Ok(ScheduledFault { at, scenario })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_has_a_line_for_each_fault() {
        let all = parse("# seconds what\n0.5 kill-leader # now\n\n 0.5\tpause-datanode\n20 calm");
        let due = |ms, scenario| ScheduledFault {
            at: Duration::from_millis(ms),
            scenario,
        };
        assert_eq!(
            all.unwrap(),
            [
                due(500, Scenario::KillLeader),
                due(500, Scenario::PauseDatanode),
                due(20_000, Scenario::Calm)
            ]
        );
    }

    #[test]
    fn malformed_schedule_line_is_refused() {
        for (text, why) in [
            ("", "at least one entry"),
            ("1", "line 1, \"1\": each line must have the form"),
            ("1 calm calm", "each line must have the form"),
            ("\nx calm", "line 2, \"x calm\": the time must be a number"),
            ("-1 calm", "between 0 and"),
            ("NaN calm", "between 0 and"),
            ("1e99 calm", "between 0 and"),
            ("1 kill", "must be one of: kill-leader, "),
            (
                "2 calm\n1 calm",
                "line 2 is earlier than the previous entry (2 s)",
            ),
        ] {
            let error = format!("{:#}", parse(text).unwrap_err());
            assert!(error.contains(why), "{error}");
        }
        let missing = format!("{:#}", FaultPlan::read(Path::new("/none")).unwrap_err());
        assert!(missing.starts_with("schedule /none: "), "{missing}");
    }

    #[test]
    fn documented_schedule_parses() {
        let page = include_str!("../../docs/operating/DRILLS.md");
        let from = page.find("```text\n").unwrap() + "```text\n".len();
        let text = &page[from..];
        let text = &text[..text.find("```").unwrap()];
        assert!(parse(text).unwrap().len() > 2);
    }
}
