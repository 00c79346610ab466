//! The state that the operators of event rules share, and the logic of one operator.

use super::batch::{Bindings, EventBatch, InFlight};
use crate::engine::firing::{self, Firing};
use crate::engine::heads::{self, MAX_REUSED_BYTES, RuleOutput};
use crate::engine::interpreter::{Machine, Stop, World};
use crate::engine::state::State;
use crate::ir::{RelId, Rule};
use crate::plan::stages::Stage;
use crate::plan::{Driven, EventRule, Schedule};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// An operator may produce this many bindings at once, however low the row limit is.
const MIN_BINDINGS: u64 = 1 << 16;

/// A rule with one of its events as the input: indexes into the schedule's plans and the plan's drivers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct DeltaRule {
    pub(crate) plan: usize,
    pub(crate) driver: usize,
}

pub(super) struct Context {
    pub(super) state: Rc<State>,
    pub(super) schedule: Arc<Schedule>,
    pub(super) scratch: RefCell<Scratch>,
    /// The event rows for the first operator of a rule that is not recursive.
    pub(super) input: Cell<Option<Range<usize>>>,
    in_flight: InFlight,
}

/// Buffers and results of the dataflow that is running.
#[derive(Default)]
pub(super) struct Scratch {
    machine: Machine,
    spare: Vec<Bindings>,
    /// The head's rows.
    pub(super) found: RuleOutput,
    /// The plan that could not continue, and why. Operators then discard their input.
    pub(super) stop: Option<(usize, Stop)>,
    /// In a recursive dataflow, the totals of each plan, and how many more rows it may derive.
    pub(super) firings: BTreeMap<usize, Firing>,
    rows_left: u64,
    /// The events of that dataflow, each with the number of its rows that the rules have received.
    pub(super) passed_on: Vec<(RelId, usize)>,
}

/// An operator's input.
pub(super) enum Input {
    Events(Range<usize>),
    Bindings(Bindings),
}

impl Context {
    pub(super) fn new(state: Rc<State>, schedule: Arc<Schedule>) -> Context {
        Context {
            state,
            schedule,
            scratch: RefCell::default(),
            input: Cell::default(),
            in_flight: InFlight::default(),
        }
    }

    #[inline]
    pub(super) fn parts(&self, delta: DeltaRule) -> Option<(&EventRule, &Rule, &Driven)> {
        let plan = self.schedule.plans.get(delta.plan)?;
        let rule = self.state.program.rules.get(plan.rule.0 as usize)?;
        Some((plan, rule, plan.drivers.get(delta.driver)?))
    }

    fn event_batch(&self, rows: Range<usize>) -> EventBatch {
        EventBatch {
            _in_flight: (!rows.is_empty()).then(|| Rc::clone(&self.in_flight)),
            rows,
        }
    }

    /// Whether a batch is still in a channel.
    pub(super) fn is_busy(&self) -> bool {
        Rc::strong_count(&self.in_flight) > 1
    }

    /// Extends each input by the stage's terms. The last stage adds its results to the head's rows and returns none.
    pub(super) fn run_stage(&self, delta: DeltaRule, stage: &Stage, mut input: Input) -> Bindings {
        let scratch = &mut *self.scratch.borrow_mut();
        let mut output = scratch.spare.pop().unwrap_or_default();
        if scratch.stop.is_none() {
            let outcome = self.extend(delta, stage, &mut input, &mut output, scratch);
            if !scratch.machine.errors.is_empty() {
                scratch
                    .found
                    .errors
                    .extend(scratch.machine.errors.drain(..));
            }
            scratch.stop = outcome.err().map(|stop| (delta.plan, stop));
        }
        if let Input::Bindings(mut input) = input {
            if output.len > 0 {
                input.bytes.extend_from_slice(&output.bytes);
                std::mem::swap(&mut input.bytes, &mut output.bytes);
            }
            scratch.recycle(input);
        }
        if output.len == 0 {
            scratch.recycle(output);
            return Bindings::default();
        }
        output.in_flight = Some(Rc::clone(&self.in_flight));
        output
    }

    fn extend(
        &self,
        delta: DeltaRule,
        stage: &Stage,
        input: &mut Input,
        output: &mut Bindings,
        Scratch { machine, found, .. }: &mut Scratch,
    ) -> Result<(), Stop> {
        let Some((plan, rule, driven)) = self.parts(delta) else {
            return Ok(());
        };
        let state = &*self.state;
        let steps = driven
            .body
            .steps
            .get(stage.steps.clone())
            .unwrap_or_default();
        let inherited = match input {
            Input::Events(_) => 0,
            Input::Bindings(batch) => batch.bytes.len(),
        };
        let emit = &mut |m: &mut Machine| {
            match (&stage.outputs, m.pending_error()) {
                (Some(slots), error) => output.push(m.slots(), slots, inherited, error),
                (None, Some(error)) => drop(found.errors.insert(error.to_owned())),
                (None, None) => heads::add(state, &state.program, plan, rule, driven, m, found)?,
            }
            // List elements are not counted, but the next operator would exceed the limit by looking these up.
            match output.len as u64 > state.limit().max(MIN_BINDINGS) {
                true => Err(Stop::Limit),
                false => Ok(true),
            }
        };
        machine.prepare(plan.slots);
        match input {
            Input::Events(rows) => {
                let Some(events) = state.event(driven.rel) else {
                    return Ok(());
                };
                rows.try_for_each(|at| {
                    match machine.bind_driver(&driven.pattern, events.columns(at)) {
                        true => machine.run_part(state, steps, None, emit),
                        false => Ok(()),
                    }
                })
            }
            Input::Bindings(batch) => {
                machine.slots_mut().swap_bytes(&mut batch.bytes);
                let (mut places, mut errors) =
                    (batch.places.iter(), batch.errors.iter().peekable());
                let outcome = (0..batch.len).try_for_each(|at| {
                    for (slot, place) in stage.inputs.iter().zip(&mut places) {
                        machine.slots_mut().place(*slot, *place);
                    }
                    let error = errors.next_if(|(binding, _)| *binding == at);
                    machine.run_part(state, steps, error.map(|(_, e)| e.as_str()), emit)
                });
                machine.slots_mut().swap_bytes(&mut batch.bytes);
                outcome
            }
        }
    }

    /// Turns the groups of a head with aggregates into rows.
    pub(super) fn finish_groups(&self, delta: DeltaRule) {
        if let Some((_, rule, _)) = self.parts(delta) {
            let found = &mut self.scratch.borrow_mut().found;
            heads::finish_groups(&self.state.program, rule, found);
        }
    }

    /// Prepares a run of a recursive stratum that may derive this many rows.
    pub(super) fn start_stratum(&self, component: usize, rows_left: u64) {
        let scratch = &mut *self.scratch.borrow_mut();
        scratch.rows_left = rows_left;
        let members = self.schedule.members(component).iter();
        scratch.passed_on.extend(members.map(|rel| (*rel, 0)));
    }

    /// The rows of a recursive event that its rules have not received yet.
    pub(super) fn new_rows(&self, rel: RelId) -> EventBatch {
        let passed_on = &mut self.scratch.borrow_mut().passed_on;
        let Some((_, start)) = passed_on.iter_mut().find(|(event, _)| *event == rel) else {
            return EventBatch::default();
        };
        let end = self.state.event_count(rel);
        self.event_batch(std::mem::replace(start, end)..end)
    }

    /// Whether a recursive rule can match now.
    pub(super) fn prepare(&self, delta: DeltaRule) -> bool {
        let stop = &mut self.scratch.borrow_mut().stop;
        let Some((plan, rule, _)) = self.parts(delta).filter(|_| stop.is_none()) else {
            return false;
        };
        firing::prepare(&self.state, plan, rule).unwrap_or_else(|why| {
            *stop = Some((delta.plan, why));
            false
        })
    }

    /// Ends a stage of a recursive rule: records its totals, adds its rows to the head's event and returns the new ones.
    pub(super) fn add_distinct(&self, delta: DeltaRule) -> EventBatch {
        let scratch = &mut *self.scratch.borrow_mut();
        let found = &mut scratch.found;
        let has_output = found.count > 0 || !found.errors.is_empty();
        let Some((_, rule, _)) = self.parts(delta).filter(|_| has_output) else {
            return EventBatch::default();
        };
        scratch.firings.entry(delta.plan).or_default().add(found);
        match scratch.rows_left.checked_sub(found.count) {
            Some(left) => scratch.rows_left = left,
            None => scratch.stop = Some((delta.plan, Stop::Limit)),
        }
        let rel = rule.head.rel;
        let before = self.state.event_count(rel);
        self.state.add_events(rel, found.columns());
        found.clear();
        self.event_batch(before..self.state.event_count(rel))
    }
}

impl Scratch {
    fn recycle(&mut self, mut batch: Bindings) {
        if batch.capacity() <= MAX_REUSED_BYTES {
            batch.clear();
            self.spare.push(batch);
        }
    }
}
