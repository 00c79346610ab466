//! The coordinator's record of one running dataflow: it adds up the workers' reports.

use overlog::continuous::{Report, Stop};
use overlog::{QUERY_PART, Row};
use std::collections::BTreeMap;

pub(crate) struct Dataflow {
    pub id: u64,
    /// The timestamp of its first result.
    since: u64,
    budget: u64,
    /// The latest report of each worker, without its changes.
    reports: Vec<Report>,
    changes: Vec<(Row, u64, isize)>,
}

impl Dataflow {
    pub(crate) fn new(id: u64, since: u64, budget: u64, workers: usize) -> Dataflow {
        Dataflow {
            id,
            since,
            budget,
            reports: vec![Report::default(); workers],
            changes: Vec::new(),
        }
    }

    /// Returns why the dataflow must be removed, if it must.
    pub(crate) fn absorb(&mut self, worker: usize, mut report: Report) -> Option<Stop> {
        self.changes.append(&mut report.changes);
        let stop = report.stop.take();
        *self.reports.get_mut(worker)? = report;
        stop.or((self.bytes() > self.budget).then_some(Stop::Memory))
    }

    /// The latest timestamp that all workers have completed, once there is a result.
    pub(crate) fn completed(&self) -> Option<u64> {
        let frontier = self.reports.iter().map(|report| report.frontier).min()?;
        frontier.checked_sub(1).filter(|time| *time >= self.since)
    }

    /// Whether it has no result yet at a timestamp, and was started less than half a minute before.
    pub(crate) fn is_starting(&self, time: u64) -> bool {
        self.completed().is_none() && time < self.since + 30_000
    }

    pub(crate) fn rows(&self) -> u64 {
        self.reports
            .iter()
            .map(|report| report.rows)
            .sum::<i64>()
            .max(0)
            .cast_unsigned()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.reports.iter().map(|report| report.bytes).sum()
    }

    /// Takes the net changes up to a timestamp, each with whether the row is added.
    pub(crate) fn take_changes(&mut self, time: u64) -> Vec<(Row, bool)> {
        let mut due = Vec::from_iter(self.changes.extract_if(.., |(_, at, _)| *at <= time));
        due.sort_unstable();
        let net = due.chunk_by(|a, b| a.0 == b.0).filter_map(|updates| {
            let sum: isize = updates.iter().map(|(.., diff)| diff).sum();
            updates
                .first()
                .filter(|_| sum != 0)
                .map(|(row, ..)| (row.clone(), sum > 0))
        });
        net.collect()
    }

    fn errors(&self) -> BTreeMap<&str, &str> {
        let all = self.reports.iter().rev().flat_map(|report| &report.errors);
        all.map(|(rule, message)| (rule.as_str(), message.as_str()))
            .collect()
    }

    /// An expression that fails in the query itself, rather than in a helper.
    pub(crate) fn own_error(&self) -> Option<String> {
        self.errors()
            .into_iter()
            .find(|(rule, _)| rule.starts_with(QUERY_PART))
            .map(|(_, message)| message.to_owned())
    }

    /// Why it lacks rows.
    pub(crate) fn failed_expression(&self) -> Option<String> {
        let (rule, error) = self.errors().into_iter().next()?;
        let place = match rule.starts_with('$') {
            true => String::new(),
            false => format!(" in {rule}"),
        };
        Some(format!(
            "an expression{place} failed for some rows: {error}"
        ))
    }
}
