//! The dataflow engine: runs event rules as timely operators.
//!
//! A rule is a delta join. For each of its events it has a dataflow whose input is that event, with one operator for each
//! other atom. An operator looks its bindings up in a shared index: a table's or view's arrangement, or the tick's hash
//! index of an event. A recursive stratum is one dataflow with a nested scope.
//!
//! One large dataflow would propagate progress through every rule in every tick. These are built on first use and run
//! only when they have input, in the order of the strata.

mod batch;
mod context;
mod render;

pub(crate) use context::DeltaRule;

use crate::engine::firing::Firing;
use crate::engine::graph::{Dataflow, Recorder};
use crate::engine::heads::RuleOutput;
use crate::engine::interpreter::Stop;
use crate::engine::state::State;
use crate::engine::statistics::{Clock, DataflowMeter, DataflowStatistics};
use crate::plan::Schedule;
use batch::EventBatch;
use context::Context;
use hashbrown::HashMap;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use timely::WorkerConfig;
use timely::communication::allocator::{Allocator, thread::Thread};
use timely::container::CapacityContainerBuilder;
use timely::dataflow::operators::Input as _;
use timely::dataflow::{InputHandle, Scope, Stream};
use timely::scheduling::Activator;
use timely::worker::Worker;

/// The kind of these dataflows in graphs and statistics.
const KIND: &str = "rule";

/// What a dataflow computes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum FlowId {
    Rule(DeltaRule),
    /// The recursive rules of a stratum.
    Stratum(usize),
}

/// An installed dataflow.
struct Flow {
    /// A rule has one input, and a stratum has one for each of its events.
    inputs: Vec<Input>,
    meter: DataflowMeter,
    /// Its name and number of operators, once statistics have been read.
    description: OnceCell<(String, usize)>,
}

/// The dataflows of a node's event rules.
pub(crate) struct RuleFlows {
    flows: HashMap<FlowId, Flow>,
    /// Operators read lagging views, which steps the views' worker, so they need a worker of their own.
    worker: Worker,
    /// The channels whose receivers the worker would schedule in its next step.
    notifications: Rc<RefCell<Vec<usize>>>,
    context: Rc<Context>,
    clock: Option<Clock>,
}

/// The outcome of a recursive stratum.
pub(crate) struct Fixpoint {
    /// The totals of each plan that produced rows or errors.
    pub(crate) firings: BTreeMap<usize, Firing>,
    /// The plan that could not continue, and why.
    pub(crate) stop: Option<(usize, Stop)>,
}

impl RuleFlows {
    pub(crate) fn new(state: Rc<State>, schedule: Arc<Schedule>) -> RuleFlows {
        let allocator = Allocator::Thread(Thread::default());
        RuleFlows {
            flows: HashMap::new(),
            notifications: Rc::clone(allocator.events()),
            worker: Worker::new(WorkerConfig::default(), allocator, None),
            context: Rc::new(Context::new(state, schedule)),
            clock: None,
        }
    }

    /// Runs a rule that is not recursive on some rows of its driving event, and adds the head's rows to `found`.
    pub(crate) fn run_rule(
        &mut self,
        delta: DeltaRule,
        rows: Range<usize>,
        found: &mut RuleOutput,
    ) -> Result<(), Stop> {
        std::mem::swap(found, &mut self.context.scratch.borrow_mut().found);
        self.run(FlowId::Rule(delta), |context, inputs| {
            for input in inputs {
                input.send(context.event_batch(rows.clone()));
                if context.parts(delta).is_some_and(|(plan, ..)| plan.grouped) {
                    input.close_epoch();
                }
            }
        });
        let scratch = &mut *self.context.scratch.borrow_mut();
        std::mem::swap(found, &mut scratch.found);
        scratch.stop.take().map_or(Ok(()), |(_, stop)| Err(stop))
    }

    /// Runs the recursive rules of a stratum to their fixpoint, starting from the rows that its events have.
    pub(crate) fn run_stratum(&mut self, component: usize, rows_left: u64) -> Fixpoint {
        self.context.scratch.borrow_mut().rows_left = rows_left;
        self.run(FlowId::Stratum(component), |context, inputs| {
            for (input, rel) in inputs.iter_mut().zip(context.schedule.members(component)) {
                input.send(context.event_batch(0..context.state.event_count(*rel)));
            }
        });
        let scratch = &mut *self.context.scratch.borrow_mut();
        Fixpoint {
            firings: std::mem::take(&mut scratch.firings),
            stop: scratch.stop.take(),
        }
    }

    /// Feeds a dataflow, and steps the worker until all batches have been processed.
    ///
    /// A probe would tell the same, but only after the input's frontier had passed through every operator, in a further
    /// step. Inputs therefore advance only for a `Reduce`.
    fn run(&mut self, id: FlowId, feed: impl FnOnce(&Context, &mut [Input])) {
        let flow = self.flows.entry(id).or_insert_with(|| {
            let meter = DataflowMeter::default();
            self.clock.iter().for_each(|clock| meter.set_clock(clock));
            Flow {
                inputs: install(&mut self.worker, &self.context, id),
                meter,
                description: OnceCell::new(),
            }
        });
        feed(&self.context, &mut flow.inputs);
        while self.context.is_busy() {
            flow.meter.measure(|| self.worker.step());
        }
        // Timely notifies a receiver even if it has taken the batch in the same step. Nothing is left to receive, except
        // progress updates, which a dataflow reads whenever it runs.
        self.notifications.borrow_mut().clear();
    }

    pub(crate) fn set_clock(&mut self, clock: Clock) {
        self.flows.values().for_each(|f| f.meter.set_clock(&clock));
        self.clock = Some(clock);
    }

    /// The cost of each dataflow that has run, by name.
    pub(crate) fn statistics(&self) -> Vec<DataflowStatistics> {
        let read = |(id, flow): (&FlowId, &Flow)| {
            let (name, operators) = flow.description.get_or_init(|| {
                let dataflow = self.record([*id]).pop();
                dataflow.map_or_else(Default::default, |d| (d.name.clone(), d.operator_count()))
            });
            flow.meter.read(name.clone(), KIND, *operators)
        };
        let mut all: Vec<_> = self.flows.iter().map(read).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// The operators of every dataflow that the program may need.
    pub(crate) fn describe(&self) -> Vec<Dataflow> {
        let (context, schedule) = (&self.context, &self.context.schedule);
        let strata = schedule.strata.recursive.iter().copied();
        let in_strata = strata
            .clone()
            .flat_map(|s| render::recursive_rules(context, s));
        let recursive: Vec<usize> = in_strata.map(|(delta, ..)| delta.plan).collect();
        let plans = schedule.plans.iter().enumerate();
        let rules = plans
            .filter(|(at, _)| !recursive.contains(at))
            .flat_map(|(at, plan)| {
                (0..plan.drivers.len()).map(move |driver| DeltaRule { plan: at, driver })
            });
        self.record(rules.map(FlowId::Rule).chain(strata.map(FlowId::Stratum)))
    }

    fn record(&self, ids: impl IntoIterator<Item = FlowId>) -> Vec<Dataflow> {
        let allocator = Allocator::Thread(Thread::default());
        let (recorder, mut worker) = Recorder::new(WorkerConfig::default(), allocator);
        for id in ids {
            install(&mut worker, &self.context, id);
        }
        recorder.dataflows(KIND)
    }
}

/// Builds a dataflow and returns its inputs.
fn install(worker: &mut Worker, context: &Rc<Context>, id: FlowId) -> Vec<Input> {
    let name_of = |rel| context.state.program.relation(rel).name.as_str();
    match id {
        FlowId::Rule(delta) => {
            let Some((plan, rule, driven)) = context.parts(delta) else {
                return Vec::new();
            };
            let mut name = format!("{} on {}", rule.name, name_of(driven.rel));
            let earlier = plan.drivers.iter().take(delta.driver);
            if let earlier @ 1.. = earlier.filter(|d| d.rel == driven.rel).count() {
                name += &format!(" ({})", earlier + 1);
            }
            worker.dataflow_named(&name, |scope| {
                let (input, events) = Input::new(scope, 1);
                render::rule(context, delta, events);
                vec![input]
            })
        }
        FlowId::Stratum(component) => {
            let members = context.schedule.members(component).iter();
            let names: Vec<&str> = members.map(|rel| name_of(*rel)).collect();
            worker.dataflow_named(&format!("recursion of {}", names.join(", ")), |scope| {
                let (inputs, events) = (1..=names.len()).map(|at| Input::new(scope, at)).unzip();
                render::recursion(context, component, scope, events);
                inputs
            })
        }
    }
}

/// The input of a dataflow.
struct Input {
    handle: InputHandle<u64, CapacityContainerBuilder<EventBatch>>,
    operator: Activator,
}

impl Input {
    /// Adds an input to a scope, as the operator with the given index.
    fn new(scope: Scope<'_, u64>, index: usize) -> (Input, Stream<'_, u64, EventBatch>) {
        let (handle, stream) = scope.new_input();
        let address = scope.addr().iter().copied().chain([index]).collect();
        let operator = scope.activator_for(address);
        (Input { handle, operator }, stream)
    }

    fn send(&mut self, mut batch: EventBatch) {
        self.handle.send_batch(&mut batch);
        // The operator reports the batch to the progress tracker, but is scheduled only when its time advances.
        self.operator.activate();
    }

    fn close_epoch(&mut self) {
        self.handle.advance_to(self.handle.time() + 1);
    }
}
