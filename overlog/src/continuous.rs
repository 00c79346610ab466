//! Continuous queries on several workers: dataflows that are added and removed while their inputs change.
//!
//! Every worker of a timely cluster has one [`Dataflows`]. All of them must make the same calls in the same order, except
//! for [`Dataflows::update`] and [`Dataflows::reports`]. Timestamps are milliseconds since 1970.

use crate::engine::spine::{Diff, RowTrace, Tick};
use crate::engine::statistics::DataflowMeter;
use crate::engine::tables::arrange_pairs;
use crate::engine::views::{Backlogs, Sink, for_each_update, render_continuous};
use crate::packed::Row;
use crate::plan::graph::restless;
use crate::value::Value;
use differential_dataflow::input::InputSession;
use differential_dataflow::trace::TraceReader;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;
use timely::progress::Antichain;
use timely::worker::Worker;

pub use crate::plan::continuous::Plan;
pub use crate::plan::windows::{MISUSE, NOW};

/// The iteration limit of recursive views.
const MAX_ITERATIONS: u64 = 100_000;
/// The memory that is counted for a recorded error.
const ERROR_BYTES: u64 = 192;

/// How a query is run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    /// The name by which other queries read the result. Without one, its changes are reported.
    pub name: Option<String>,
    /// The query stops when it needs more bytes on one worker. The host must check the sum.
    pub budget: u64,
}

/// Why a query has stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stop {
    /// It has exceeded its budget.
    Memory,
    /// It cannot be built, or a recursion does not end.
    Error(String),
}

/// One worker's share of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The result is complete for all earlier times.
    pub frontier: Tick,
    /// The rows of the result.
    pub rows: i64,
    /// The memory of the operators.
    pub bytes: u64,
    /// The changes of the result since the previous report.
    pub changes: Vec<(Row, Tick, Diff)>,
    /// The rules that leave out rows because an expression fails, each with one message.
    pub errors: BTreeMap<String, String>,
    /// Set in the last report of a query that has stopped by itself.
    pub stop: Option<Stop>,
}

/// An input. Its arrangement has rows as keys, and their sources as values.
struct Table {
    input: InputSession<Tick, (Row, Row), Diff>,
    meter: Rc<DataflowMeter>,
}

struct Query {
    plan: Arc<Plan>,
    options: Options,
    dataflow: usize,
    clock: InputSession<Tick, (Row, Row), Diff>,
    meter: Rc<DataflowMeter>,
    sink: Sink,
    /// Errors of whole groups, which are not withdrawn.
    errors: BTreeMap<String, String>,
    output: Rc<RefCell<Report>>,
    /// The frontier and memory in the previous report.
    reported: (Tick, u64),
}

/// The inputs and queries of one worker.
#[derive(Default)]
pub struct Dataflows {
    time: Tick,
    tables: BTreeMap<String, Table>,
    /// The arrangements of tables and named queries.
    traces: BTreeMap<String, RowTrace<Tick>>,
    queries: BTreeMap<u64, Query>,
}

fn source_row(source: u32) -> Row {
    Row::new(&[Value::Int(source.into())])
}

impl Dataflows {
    /// Adds an empty input.
    pub fn add_table(&mut self, worker: &mut Worker, name: &str) {
        let (mut input, meter) = (InputSession::new(), Rc::<DataflowMeter>::default());
        let trace = meter.install(worker, name, |scope| {
            arrange_pairs(input.to_collection(scope)).trace
        });
        input.advance_to(self.time);
        input.flush();
        self.share(name, trace);
        self.tables.insert(name.to_owned(), Table { input, meter });
    }

    fn share(&mut self, name: &str, mut trace: RowTrace<Tick>) {
        // Readers use only the stream of batches, so any of these may be merged.
        trace.set_physical_compaction(Antichain::new().borrow());
        self.traces.insert(name.to_owned(), trace);
    }

    /// Changes a table at the current time. Any worker can do this for any row.
    pub fn update(
        &mut self,
        table: &str,
        source: u32,
        changes: impl IntoIterator<Item = (Row, Diff)>,
    ) {
        if let Some(table) = self.tables.get_mut(table) {
            let source = source_row(source);
            for (row, diff) in changes {
                table.input.update((row, source.clone()), diff);
            }
        }
    }

    /// Deletes all rows that a source had before the current time. Returns false, without any effect, if the worker must
    /// first be stepped. Rows that are inserted again at the same time cause no work for the queries.
    pub fn clear(&mut self, source: u32) -> bool {
        let is_behind = |(name, trace): (&String, &mut RowTrace<Tick>)| {
            let mut upper = Antichain::new();
            trace.read_upper(&mut upper);
            self.tables.contains_key(name) && upper.less_than(&self.time)
        };
        if self.traces.iter_mut().any(is_behind) {
            return false;
        }
        let source = source_row(source);
        for (name, table) in &mut self.tables {
            let Some(trace) = self.traces.get(name) else {
                continue;
            };
            trace.map_spans(|span| {
                let Some(batch) = &span.inner else { return };
                for_each_update(batch, |row, from, _, diff| {
                    if from == source.as_bytes() {
                        table
                            .input
                            .update((Row::from_bytes(row.to_vec()), source.clone()), -diff);
                    }
                });
            });
        }
        true
    }

    /// Completes the current time, and continues at a later one.
    pub fn advance(&mut self, time: Tick) {
        self.time = self.time.max(time);
        let tables = self.tables.values_mut().map(|table| &mut table.input);
        for input in tables.chain(self.queries.values_mut().map(|query| &mut query.clock)) {
            input.advance_to(self.time);
            input.flush();
        }
        for trace in self.traces.values_mut() {
            trace.set_logical_compaction(Antichain::from_elem(self.time).borrow());
        }
    }

    /// Starts a query at the current time. Its inputs must exist.
    pub fn install(&mut self, worker: &mut Worker, id: u64, plan: Arc<Plan>, options: Options) {
        let trace = |(rel, name): (&_, &String)| Some((*rel, self.traces.get(name)?.clone()));
        let mut traces = plan.inputs.iter().filter_map(trace).collect();
        let mut query = Query {
            clock: InputSession::new(),
            dataflow: worker.next_dataflow_index(),
            meter: DataflowMeter::for_budget(),
            sink: Sink {
                failures: Some(Rc::default()),
                backlogs: Some(Backlogs::default()),
                ..Sink::default()
            },
            errors: BTreeMap::new(),
            output: Rc::default(),
            reported: (0, 0),
            plan,
            options,
        };
        let (output, reports_changes) = (Rc::clone(&query.output), query.options.name.is_none());
        let built = query.meter.install(worker, "query", |scope| {
            let limits = (self.time, MAX_ITERATIONS);
            let rows = render_continuous(
                query.clock.to_collection(scope),
                &query.plan,
                &mut traces,
                limits,
                &query.sink,
            )?;
            let arranged = arrange_pairs(rows.map(|row| (row, Row::default())));
            arranged
                .stream
                .sink(Pipeline, "Report", move |(input, frontier)| {
                    let output = &mut *output.borrow_mut();
                    input.for_each(|_, spans| {
                        for batch in spans.drain(..).filter_map(|span| span.inner) {
                            for_each_update(&batch, |row, _, time, diff| {
                                output.rows += diff as i64;
                                if reports_changes {
                                    output.changes.push((
                                        Row::from_bytes(row.to_vec()),
                                        *time,
                                        diff,
                                    ));
                                }
                            });
                        }
                    });
                    output.frontier = *frontier.frontier().first().unwrap_or(&Tick::MAX);
                });
            Ok::<_, (String, String)>(arranged.trace)
        });
        match (built, &query.options.name) {
            (Ok(trace), Some(name)) => self.share(name, trace),
            (Ok(_), None) => {}
            (Err((rule, why)), _) => {
                query.output.borrow_mut().stop =
                    Some(Stop::Error(format!("cannot plan rule {rule}: {why}")));
            }
        }
        self.queries.insert(id, query);
    }

    /// Stops a query and frees its memory. Queries that read it must be removed first, because its rows no longer change.
    pub fn remove(&mut self, worker: &mut Worker, id: u64) {
        if let Some(query) = self.queries.remove(&id) {
            query
                .options
                .name
                .and_then(|name| self.traces.remove(&name));
            worker.drop_dataflow(query.dataflow);
        }
    }

    /// The reports of the queries that have advanced or changed in size. Call this between steps.
    pub fn reports(&mut self, worker: &mut Worker) -> Vec<(u64, Report)> {
        let mut reports = Vec::new();
        for (id, query) in &mut self.queries {
            let Some(report) = query.report() else {
                continue;
            };
            if report.stop.is_some() {
                // The trace stays until `remove`, so that all workers go on building the same dataflows.
                worker.drop_dataflow(query.dataflow);
                query.reported.0 = Tick::MAX;
            }
            reports.push((*id, report));
        }
        reports
    }

    /// The memory of the tables and queries on this worker.
    pub fn bytes(&self) -> u64 {
        let tables = self.tables.values().map(|table| table.meter.bytes());
        tables
            .chain(self.queries.values().map(|query| query.reported.1))
            .sum()
    }
}

impl Query {
    fn report(&mut self) -> Option<Report> {
        if self.reported.0 == Tick::MAX {
            return None;
        }
        let (output, failures) = (
            &mut *self.output.borrow_mut(),
            self.sink.failures.as_ref()?.borrow(),
        );
        let failed_rows: usize = failures.values().map(BTreeMap::len).sum();
        let bytes = self.meter.bytes() + ERROR_BYTES * failed_rows as u64;
        let has_advanced = output.frontier > self.reported.0;
        let diverged = self.sink.restless.borrow();
        if bytes > self.options.budget {
            output.stop = Some(Stop::Memory);
        } else if has_advanced && !diverged.is_empty() {
            let views = diverged.keys().copied().collect();
            output.stop = Some(Stop::Error(restless(
                &self.plan.program,
                &views,
                MAX_ITERATIONS,
            )));
        }
        if !has_advanced && output.stop.is_none() && bytes.abs_diff(self.reported.1) <= bytes / 16 {
            return None;
        }
        self.reported = (output.frontier, bytes);
        self.errors.extend(self.sink.errors.take());
        let mut errors = self.errors.clone();
        for (rule, messages) in failures.iter() {
            let first = messages.iter().find(|(_, rows)| **rows > 0);
            errors.extend(first.map(|(message, _)| (rule.clone(), message.clone())));
        }
        Some(Report {
            frontier: output.frontier,
            rows: output.rows,
            bytes,
            changes: std::mem::take(&mut output.changes),
            errors,
            stop: output.stop.take(),
        })
    }
}
