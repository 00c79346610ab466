//! Evaluates policies when the rules ask for it (`rules/blocks/policies.olg`).
//!
//! **Invariant:** a policy runs as a query on a snapshot. It cannot change state, request a flush or fail a run.

use super::budget::{Budget, Usage};
use super::share::{MS, Share};
use super::start;
use crate::codec::event;
use crate::policy::{ExpiryPolicy, Policy};
use crate::server::node::Rules;
use boomfs_io::Io;
use overlog::ir::{Program, RelId};
use overlog::query::{Selection, Status, Stream};
use overlog::{Row, Value};
use std::collections::VecDeque;

/// Changes per evaluation. The next evaluation finds the rest.
const MAX_CHANGES: u64 = 65_536;
/// A step changes about this many blocks, but always whole files.
const STEP_BLOCKS: i64 = 1_024;
/// The files in a step of an expiry policy.
const STEP_FILES: usize = 128;
/// Steps between two looks at the clock.
const ADVANCE_STEPS: u64 = 2_048;
/// Bounds a slice in the simulator, whose clock stands still during computation.
const ADVANCES_PER_SLICE: usize = 32;
/// The rules ask every second, until the policy changes or this NameNode stops leading.
const ABANDONED_NS: u64 = 3_000 * MS;

/// The events, in a program that has policies.
#[derive(Clone, Copy)]
pub(crate) struct PolicyEvents {
    /// The event that the node must report.
    pub due: RelId,
    step: RelId,
    done: RelId,
}

impl PolicyEvents {
    pub(crate) fn find(program: &Program) -> Option<PolicyEvents> {
        Some(PolicyEvents {
            due: event(program, "policy_due", 5).ok()?,
            step: event(program, "policy_step", 3).ok()?,
            done: event(program, "policy_done", 5).ok()?,
        })
    }
}

enum Stage {
    New(String),
    /// With the text of its query.
    Running(Stream, String),
    /// With the error, or "" after a success.
    Evaluated(String),
}

/// One evaluation of a policy, and the delivery of its result.
struct Evaluation {
    name: Value,
    version: Value,
    /// The limit of an expiry policy, or `None` for a replication policy.
    max_files: Option<u64>,
    stage: Stage,
    changes: VecDeque<Row>,
    /// When the rules last asked for it.
    asked_ns: u64,
    may_deliver: bool,
    steps: u64,
    busy_ns: u64,
}

impl Evaluation {
    fn has_work(&self) -> bool {
        self.may_deliver || !matches!(self.stage, Stage::Evaluated(_))
    }

    fn run_slice(&mut self, rules: &mut Rules, io: &Io, budget: &dyn Fn(u64) -> Budget) {
        let started_ns = io.mono_ns();
        if let Err(error) = self.advance(rules, io, budget) {
            tracing::warn!("policy {} failed: {error}", self.name);
            self.changes.clear();
            self.stage = Stage::Evaluated(error);
        }
        self.busy_ns += io.mono_ns().saturating_sub(started_ns);
    }

    fn advance(
        &mut self,
        rules: &mut Rules,
        io: &Io,
        budget: &dyn Fn(u64) -> Budget,
    ) -> Result<(), String> {
        let until_ns = io.mono_ns() + MS;
        match &mut self.stage {
            Stage::New(text) => {
                let query = start::prepare(rules, text, io.now_ns()).map_err(|error| {
                    format!("paused until it is added again without this {error}")
                })?;
                let text = std::mem::take(text);
                let selection = Selection {
                    order: Vec::new(),
                    limit: self.max_files.or(Some(MAX_CHANGES)),
                };
                let limits = budget(rules.node.stored_rows()).limits(Usage::default());
                self.stage = Stage::Running(rules.node.select(&query, &selection, limits)?, text);
            }
            Stage::Running(stream, text) => {
                for _ in 0..ADVANCES_PER_SLICE {
                    let page = rules.node.advance(stream, ADVANCE_STEPS);
                    self.steps = stream.steps();
                    let page = page?;
                    // A row that is left out may be the one that protects a file.
                    for problem in stream.take_warnings() {
                        crate::queries::Check::Expression.refuse(text, &problem)?;
                    }
                    self.changes.extend(page.added);
                    if page.status == Status::Finished {
                        self.stage = Stage::Evaluated(String::new());
                        break;
                    }
                    if io.mono_ns() >= until_ns {
                        break;
                    }
                }
            }
            Stage::Evaluated(_) => {}
        }
        Ok(())
    }

    /// Takes the changes of one step, as `[inode, replicas]`, `[inode, kind, value]` or the rows of an expiry policy.
    fn next_step(&mut self) -> Vec<Value> {
        if self.max_files.is_some() {
            let files = self.changes.drain(..STEP_FILES.min(self.changes.len()));
            return files.map(|row| Value::list(row.values())).collect();
        }
        let (mut step, mut total) = (Vec::new(), 0_i64);
        while let Some(row) = self.changes.front() {
            if let [ino, Value::List(change), Value::Int(blocks)] = row.values().as_slice() {
                total = total.saturating_add(*blocks.max(&1));
                if total > STEP_BLOCKS && !step.is_empty() {
                    break;
                }
                step.push(Value::list([std::slice::from_ref(ino), change].concat()));
            }
            self.changes.pop_front();
        }
        step
    }
}

/// The evaluations in progress. They have their own share of the engine thread, so they do not slow queries.
pub(crate) struct Policies {
    events: Option<PolicyEvents>,
    evaluations: VecDeque<Evaluation>,
    share: Share,
}

impl Policies {
    pub(crate) fn new(program: &Program) -> Policies {
        Policies {
            events: PolicyEvents::find(program),
            evaluations: VecDeque::new(),
            share: Share::new(10, 5 * MS),
        }
    }

    /// Starts or continues an evaluation, if the observed event asks for one.
    pub(crate) fn observe(&mut self, rel: RelId, row: &Row, now_ns: u64) {
        if self.events.is_none_or(|events| events.due != rel) {
            return;
        }
        let values = row.values();
        let [
            name,
            version,
            Value::Int(minimum),
            Value::Int(max_files),
            text,
        ] = values.as_slice()
        else {
            return;
        };
        self.evaluations
            .retain(|old| old.name != *name || old.version == *version);
        if let Some(known) = self
            .evaluations
            .iter_mut()
            .find(|known| known.name == *name)
        {
            (known.asked_ns, known.may_deliver) = (now_ns, true);
            return;
        }
        let policy = Policy {
            name: name.as_bytes().unwrap_or_default(),
            text: &String::from_utf8_lossy(text.as_bytes().unwrap_or_default()),
            minimum: u32::try_from(*minimum).unwrap_or(1),
        };
        let max_files = (*max_files > 0).then_some(max_files.cast_unsigned());
        self.evaluations.push_back(Evaluation {
            name: name.clone(),
            version: version.clone(),
            max_files,
            stage: Stage::New(match max_files {
                Some(_) => ExpiryPolicy(policy.text).selection(),
                None => policy.all_changes(),
            }),
            changes: VecDeque::new(),
            asked_ns: now_ns,
            may_deliver: true,
            steps: 0,
            busy_ns: 0,
        });
    }

    pub(crate) fn note_load(&mut self, now_ns: u64) {
        self.share.note_load(now_ns);
    }

    /// When [`Policies::step`] next has work.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        self.evaluations
            .iter()
            .any(Evaluation::has_work)
            .then(|| self.share.due_ns())
    }

    /// Runs one slice, round-robin. Returns inputs for the rules. `budget` takes the number of stored rows.
    pub(crate) fn step(
        &mut self,
        rules: &mut Rules,
        io: &Io,
        budget: &dyn Fn(u64) -> Budget,
    ) -> Vec<(RelId, Row)> {
        let mut inputs = Vec::new();
        let Some(events) = self.events.filter(|_| !self.evaluations.is_empty()) else {
            return inputs;
        };
        let now_ns = io.mono_ns();
        self.evaluations
            .retain(|each| now_ns < each.asked_ns + ABANDONED_NS);
        let next = self.evaluations.iter().position(Evaluation::has_work);
        let next = next.filter(|_| self.share.due_ns() <= now_ns);
        let Some(mut current) = next.and_then(|at| self.evaluations.remove(at)) else {
            return inputs;
        };
        current.run_slice(rules, io, budget);
        self.share.charge(now_ns, io.mono_ns());
        if let Stage::Evaluated(error) = &current.stage {
            let (name, version, error) = (
                current.name.clone(),
                current.version.clone(),
                Value::str(error),
            );
            current.may_deliver = false;
            let step = current.next_step();
            if !step.is_empty() {
                inputs.push((
                    events.step,
                    Row::new(&[name.clone(), version.clone(), Value::list(step)]),
                ));
            }
            if current.changes.is_empty() {
                let [steps, busy] =
                    [current.steps, current.busy_ns].map(|n| Value::Int(n.cast_signed()));
                inputs.push((events.done, Row::new(&[name, version, error, steps, busy])));
                return inputs;
            }
        }
        self.evaluations.push_back(current);
        inputs
    }
}
