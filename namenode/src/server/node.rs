//! The rules, and the node that runs them.

use super::levels::Levels;
use crate::changes::Recorder;
use crate::codec::output::Outputs;
use crate::codec::{Inputs, Observed, PeerEvents, input};
use crate::metrics::Metrics;
use crate::trace::Trace;
use overlog::api::{Output, RunError, Time};
use overlog::ir::{Program, RelId, Relation};
use overlog::node::{Budget, Node};
use overlog::{Host, Row, Value, packed, prepare_query};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Rate limit for logging rule errors.
const LINES_A_SECOND: u32 = 5;

const SECOND_NS: i64 = 1_000_000_000;

/// Trailing components shown of a very deep path.
const MAX_COMPONENTS: usize = 16;

/// The budget for resolving the paths of one run.
const PATHS_BUDGET: Budget = Budget {
    rows: 20_000,
    steps: 60_000,
    bytes: 4 << 20,
};

const ROOT: i64 = 1;

/// Keeps repeated errors from flooding the log.
#[derive(Debug, Default)]
pub(crate) struct Limiter {
    second: i64,
    lines: u32,
    left_out: u64,
}

impl Limiter {
    fn may(&mut self, time: Time) -> bool {
        let second = time.mono_ns / SECOND_NS;
        if second != self.second {
            if self.left_out > 0 {
                tracing::warn!("suppressed {} more rule errors", self.left_out);
            }
            *self = Limiter {
                second,
                lines: 0,
                left_out: 0,
            };
        }
        self.lines += 1;
        let may = self.lines <= LINES_A_SECOND;
        self.left_out += u64::from(!may);
        may
    }
}

/// The rules and the node that runs them.
pub(crate) struct Rules {
    pub node: Node,
    pub program: Arc<Program>,
    /// Events that the server supplies.
    pub inputs: Inputs,
    /// The event with a Paxos vote.
    pub(super) vote: RelId,
    /// Messages to clients and DataNodes.
    pub outputs: Outputs,
    /// Events that the server observes.
    pub observed: Observed,
    /// Messages between NameNodes.
    pub peer_events: PeerEvents,
    /// The events of upgrades.
    pub levels: Levels,
    /// Timers and their periods, ns.
    pub timers: Vec<(RelId, i64)>,
    pub metrics: Arc<Metrics>,
    /// Rate limit for rule errors.
    pub limiter: Limiter,
    /// Present if tracing is on.
    pub trace: Option<Trace>,
    /// Present if the records of the change log are stored.
    pub(super) changes: Option<Recorder>,
    /// See `QueryOptions`.
    pub account_file: Option<fn(&str) -> String>,
}

impl Rules {
    /// One run.
    pub(crate) fn run(
        &mut self,
        inputs: Vec<(RelId, Row)>,
        time: Time,
    ) -> Result<Output, RunError> {
        let decided = inputs
            .first()
            .filter(|(rel, _)| *rel == self.inputs.decided);
        let slot = decided.map(|(_, row)| input::slot_of(row));
        if slot.is_some() {
            self.levels.prepare_slot(&mut self.node);
        }
        let mut output = self.node.run(inputs, time)?;
        if let Some(changes) = &mut self.changes {
            changes.record(slot, &mut output.observed);
        }
        self.note(&output, time);
        Ok(output)
    }

    /// The paths of those inodes that have one. Very deep paths are shortened to their last components.
    pub(crate) fn paths(&mut self, inodes: &BTreeSet<i64>) -> HashMap<i64, String> {
        if inodes.is_empty() {
            return HashMap::new();
        }
        let place = |row: Row| match row.values().as_slice() {
            [Value::Int(inode), path] => {
                let path = String::from_utf8_lossy(path.as_bytes()?).into_owned();
                Some((*inode, path))
            }
            _ => None,
        };
        let whole = self.ask("at(Ino, Path)", inodes, "fqpath(Path, Ino)");
        match whole {
            Some(rows) => rows.into_iter().filter_map(place).collect(),
            None => self.path_suffixes(inodes),
        }
    }

    /// Resolves the last components of paths, one level at a time.
    fn path_suffixes(&mut self, inodes: &BTreeSet<i64>) -> HashMap<i64, String> {
        let mut paths: HashMap<i64, (i64, String)> = inodes
            .iter()
            .map(|inode| (*inode, (*inode, String::new())))
            .collect();
        for _ in 0..MAX_COMPONENTS {
            let at: BTreeSet<i64> = paths.values().map(|(at, _)| *at).collect();
            let rows = self.ask("above(Ino, Dir, Name)", &at, "dentry(Dir, Name, Ino)");
            let rows: Vec<Vec<Value>> = rows.iter().flatten().map(Row::values).collect();
            let mut above = HashMap::new();
            for row in &rows {
                if let [Value::Int(inode), Value::Int(dir), name] = row.as_slice() {
                    let name = String::from_utf8_lossy(name.as_bytes().unwrap_or_default());
                    above.insert(*inode, (*dir, name));
                }
            }
            if above.is_empty() {
                break;
            }
            for (at, path) in paths.values_mut() {
                if let Some((dir, name)) = above.get(at) {
                    (*at, *path) = (*dir, format!("/{name}{path}"));
                }
            }
        }
        let shown = |(inode, (at, path)): (i64, (i64, String))| match (inode, at) {
            (ROOT, _) => Some((inode, "/".to_owned())),
            (_, ROOT) => Some((inode, path)),
            _ if path.is_empty() => None,
            _ => Some((inode, format!("...{path}"))),
        };
        paths.into_iter().filter_map(shown).collect()
    }

    /// Runs a query over some inodes. Returns `None` if it exceeds its budget.
    fn ask(&mut self, head: &str, inodes: &BTreeSet<i64>, what: &str) -> Option<Vec<Row>> {
        let numbers: Vec<String> = inodes.iter().map(i64::to_string).collect();
        let text = format!("? {head} :- Ino in [{}], {what};", numbers.join(", "));
        let query = prepare_query(&self.program, &text, &Host::default()).ok()?;
        self.node.select_all(&query, PATHS_BUDGET).ok()
    }

    /// Counts and logs what a run reports.
    pub(crate) fn note(&mut self, output: &Output, time: Time) {
        if let Some(trace) = &mut self.trace {
            trace.collect(&mut self.node, time.wall_ns);
        }
        let metrics = &self.metrics;
        Metrics::add(&metrics.runs, 1);
        Metrics::add(&metrics.ticks, output.ticks);
        Metrics::add(&metrics.rule_errors, output.errors.len() as u64);
        Metrics::add(&metrics.rule_conflicts, output.conflicts.len() as u64);
        Metrics::add(&metrics.rule_violations, output.violations.len() as u64);
        for (rule, message) in &output.errors {
            if self.limiter.may(time) {
                tracing::error!("rule {rule}: {message}");
            }
        }
        for (table, winner, loser) in &output.conflicts {
            if self.limiter.may(time) {
                tracing::error!(
                    "key conflict in table {table}: kept {winner:?} and dropped {loser:?}"
                );
            }
        }
        for (invariant, row) in &output.violations {
            if self.limiter.may(time) {
                tracing::error!("invariant {invariant} is violated by {row:?}");
            }
        }
        for line in &output.watch {
            tracing::info!("{line}");
        }
    }
}

/// The packed key columns of a row.
pub(crate) fn key_of(relation: &Relation, row: &Row) -> Vec<u8> {
    let mut rest = row.as_bytes();
    let mut key = Vec::new();
    for at in 0..relation.columns.len() {
        let (value, behind) = packed::split_first(rest);
        if relation.keys.contains(&at) {
            key.extend_from_slice(value);
        }
        rest = behind;
    }
    key
}
