//! Evaluates views once, with differential dataflow on several worker threads.
//!
//! The views are evaluated in the order of their dependencies. Each view, or group of mutually recursive views, is one
//! dataflow, built like that of a kept view. Its inputs are complete, which allows cheaper operators.

use crate::Prepared;
use crate::engine::row_log::RowLog;
use crate::engine::spine::Tick;
use crate::engine::views::{Complete, Inputs, Sink, evaluate_once};
use crate::ir::{Program, RelId};
use crate::packed::Row;
use crate::plan::dataflows;
use crate::plan::graph::{read_by, restless, rules_by_view, through, view_strata};
use crate::prepared::QUERY_PART;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use timely::communication::{Allocator, AllocatorBuilder};
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;
use timely::worker::Worker;
use timely::{CommunicationConfig, WorkerConfig};

pub use dataflows::on_demand_part;

/// A view without recursion gets one worker unless its inputs have this many rows.
const PARALLEL_ROWS: usize = 256;
/// An idle worker checks this often whether another has exceeded a limit.
const POLL: Duration = Duration::from_millis(50);

/// The resources of an evaluation.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The number of threads.
    pub workers: usize,
    /// The iteration limit for recursive views.
    pub max_iterations: u64,
    /// The most rows of one view, or of mutually recursive views together.
    pub max_rows: u64,
    /// Where the evaluation shows its progress to other threads.
    pub progress: Arc<Progress>,
}

impl Default for Settings {
    /// One worker, a million iterations and 200 million rows.
    fn default() -> Settings {
        Settings {
            workers: 1,
            max_iterations: 1_000_000,
            max_rows: 200_000_000,
            progress: Arc::default(),
        }
    }
}

/// How far an evaluation is.
#[derive(Debug, Default)]
pub struct Progress {
    views: Mutex<Option<String>>,
    rows: AtomicU64,
}

impl Progress {
    /// The names of the views that are being evaluated, and their rows so far.
    pub fn current(&self) -> Option<(String, u64)> {
        let views = self.views.lock().unwrap_or_else(PoisonError::into_inner);
        Some((views.clone()?, self.rows.load(Relaxed)))
    }

    fn begin(&self, views: Option<String>) {
        *self.views.lock().unwrap_or_else(PoisonError::into_inner) = views;
        self.rows.store(0, Relaxed);
    }
}

/// Returns the rows of a table or kept view.
pub type Read<'a> = dyn FnMut(RelId) -> Result<Vec<Row>, String> + 'a;

/// The result of an evaluation.
#[derive(Debug, Default)]
pub struct Evaluation {
    /// The sorted rows of each requested relation.
    pub rows: Vec<Vec<Row>>,
    /// The rules in which an expression failed and dropped its row, each with one message.
    pub errors: BTreeMap<String, String>,
}

/// Evaluates a query. Its result is the only element of [`Evaluation::rows`].
///
/// # Errors
/// As [`evaluate`], or an expression fails in the query itself.
pub fn select(
    query: &Prepared,
    read: &mut Read<'_>,
    settings: &Settings,
) -> Result<Evaluation, String> {
    let mut program = on_demand_part(&query.program);
    let result = dataflows::add_result(&mut program, &query.rule);
    let evaluation = evaluate(&program, &[result], read, settings)?;
    let own = evaluation
        .errors
        .iter()
        .find(|(rule, _)| rule.starts_with(QUERY_PART));
    match own {
        Some((_, error)) => Err(error.clone()),
        None => Ok(evaluation),
    }
}

/// Evaluates tables or views.
///
/// # Errors
/// An input cannot be read, or a view exceeds a limit.
pub fn evaluate(
    program: &Program,
    outputs: &[RelId],
    read: &mut Read<'_>,
    settings: &Settings,
) -> Result<Evaluation, String> {
    let program = &dataflows::rewrite(program, outputs);
    let (strata, rules) = (view_strata(program), rules_by_view(program));
    let needed = through(program, outputs.iter().copied().collect());
    let mut stored = Inputs::new();
    for rel in &needed {
        let relation = program.relation(*rel);
        if !relation.is_view() || relation.is_kept() {
            let mut rows = RowLog::default();
            read(*rel)?.iter().for_each(|row| rows.push(row.as_bytes()));
            stored.insert(*rel, Complete::new(rows));
        }
    }
    // Each component holds its inputs, so a relation is freed after its last reader.
    let mut last_use = BTreeMap::new();
    let mut components = Vec::new();
    for (at, members) in strata.components.iter().enumerate() {
        if members
            .iter()
            .any(|rel| needed.contains(rel) && !stored.contains_key(rel))
        {
            let own = members.iter().filter_map(|view| rules.get(view)).flatten();
            let inputs = read_by(own.copied());
            last_use.extend(inputs.iter().map(|rel| (*rel, at)));
            components.push((at, members, inputs));
        }
    }
    last_use.extend(outputs.iter().map(|rel| (*rel, usize::MAX)));
    let mut evaluation = Evaluation::default();
    for (at, members, inputs) in components {
        let input = |rel: RelId| match last_use.get(&rel) == Some(&at) {
            true => stored.remove_entry(&rel),
            false => Some((rel, Arc::clone(stored.get(&rel)?))),
        };
        let component = Component {
            program,
            members,
            rounds: strata
                .recursive
                .contains(&at)
                .then_some(settings.max_iterations),
            inputs: inputs.into_iter().filter_map(input).collect(),
            settings,
        };
        let outcome = component.run();
        settings.progress.begin(None);
        let share = outcome?;
        stored.extend(
            members
                .iter()
                .copied()
                .zip(share.rows.into_iter().map(Complete::new)),
        );
        evaluation.errors.extend(share.errors);
    }
    for rel in outputs {
        let all = stored
            .get(rel)
            .into_iter()
            .flat_map(|stored| stored.rows.iter());
        let mut rows = Vec::from_iter(all.map(|row| Row::from_bytes(row.to_vec())));
        rows.sort_unstable();
        evaluation.rows.push(rows);
    }
    Ok(evaluation)
}

/// One view, or mutually recursive views.
struct Component<'a> {
    program: &'a Program,
    members: &'a [RelId],
    rounds: Option<u64>,
    inputs: Inputs,
    settings: &'a Settings,
}

/// The output of one worker, or of all.
#[derive(Default)]
struct Share {
    /// For each member.
    rows: Vec<RowLog>,
    errors: BTreeMap<String, String>,
}

impl Share {
    /// Keeps the least message of each rule, so that it does not depend on the number of workers.
    fn add_errors(&mut self, errors: impl IntoIterator<Item = (String, String)>) {
        for (rule, message) in errors {
            let least = self.errors.entry(rule).or_insert_with(|| message.clone());
            if message < *least {
                *least = message;
            }
        }
    }
}

impl Component<'_> {
    fn names(&self) -> String {
        let name = |rel: &RelId| match self.program.relation(*rel).name.as_str() {
            hidden if hidden.starts_with('$') => "the query",
            name => name,
        };
        Vec::from_iter(self.members.iter().map(name)).join(", ")
    }

    fn run(&self) -> Result<Share, String> {
        self.settings.progress.begin(Some(self.names()));
        let rows: usize = self.inputs.values().map(|input| input.rows.len()).sum();
        let config = match self.settings.workers {
            workers @ 2.. if self.rounds.is_some() || rows >= PARALLEL_ROWS => {
                CommunicationConfig::Process(workers)
            }
            _ => CommunicationConfig::Thread,
        };
        let mut allocators = config.try_build()?.0;
        let own = allocators.pop().ok_or("there is no worker")?;
        std::thread::scope(|threads| {
            let spawn = |allocator| threads.spawn(|| self.work(allocator));
            let others = Vec::from_iter(allocators.into_iter().map(spawn));
            let mut all = self.work(own)?;
            for other in others {
                let share = other.join().map_err(|_| "a worker thread failed")??;
                all.rows
                    .iter_mut()
                    .zip(share.rows)
                    .for_each(|(all, own)| all.append(own));
                all.add_errors(share.errors);
            }
            Ok(all)
        })
    }

    fn work(&self, allocator: AllocatorBuilder) -> Result<Share, String> {
        let allocator = match allocator {
            AllocatorBuilder::Process(builder) => Allocator::Process(builder.build()),
            _ => Allocator::Thread(Default::default()),
        };
        let mut worker = Worker::new(WorkerConfig::default(), allocator, None);
        let (sink, mut share) = (Sink::default(), Share::default());
        let logs = worker.dataflow::<Tick, _, _>(|scope| {
            let component = (self.members, self.rounds);
            let views = evaluate_once(scope, self.program, component, &self.inputs, &sink)
                .map_err(|(rule, reason)| format!("cannot plan rule {rule}: {reason}"))?;
            let logs = views.into_iter().map(|(_, rows)| {
                let log = Rc::<RefCell<RowLog>>::default();
                let (shared, progress) = (Rc::clone(&log), Arc::clone(&self.settings.progress));
                rows.inner.sink(Pipeline, "Collect", move |(input, _)| {
                    input.for_each(|_, updates| {
                        progress.rows.fetch_add(updates.len() as u64, Relaxed);
                        let mut log = shared.borrow_mut();
                        updates
                            .drain(..)
                            .for_each(|(row, ..)| log.push(row.as_bytes()));
                    });
                });
                log
            });
            Ok::<_, String>(Vec::from_iter(logs))
        })?;
        let max_rows = self.settings.max_rows;
        while worker.has_dataflows() {
            worker.step_or_park(Some(POLL));
            share.add_errors(sink.errors.take());
            if self.settings.progress.rows.load(Relaxed) > max_rows {
                return Err(format!("{} has more than {max_rows} rows", self.names()));
            }
        }
        if !sink.restless.borrow().is_empty() {
            let views = self.members.iter().copied().collect();
            return Err(restless(self.program, &views, self.settings.max_iterations));
        }
        share.rows = logs.iter().map(|log| log.take()).collect();
        Ok(share)
    }
}
