//! The dataflow engine: runs event rules as timely operators.
//!
//! A rule is a delta join. For each of its events it has a dataflow that starts from that event's rows, with an operator
//! for each stage (`plan::stages`). An operator looks its bindings up in shared indexes: a table's or view's arrangement,
//! or the tick's hash index of an event. A recursive stratum is one dataflow with a loop.
//!
//! One large dataflow would propagate progress through every rule in every tick. These are built on first use and run
//! only when they have input, in the order of the strata.

mod batch;
mod context;
mod ports;
mod render;

pub(crate) use context::DeltaRule;

use crate::engine::firing::Firing;
use crate::engine::graph::{Dataflow, Recorder};
use crate::engine::heads::RuleOutput;
use crate::engine::interpreter::Stop;
use crate::engine::state::State;
use crate::engine::statistics::{Clock, DataflowMeter, DataflowStatistics};
use crate::plan::Schedule;
use context::Context;
use hashbrown::HashMap;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use timely::WorkerConfig;
use timely::communication::allocator::{Allocator, thread::Thread};
use timely::dataflow::Scope;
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
    /// The operators that read events: one for a rule, and one for each event of a stratum.
    sources: Vec<Activator>,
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
        self.context.input.set(Some(rows));
        self.run(FlowId::Rule(delta));
        let scratch = &mut *self.context.scratch.borrow_mut();
        std::mem::swap(found, &mut scratch.found);
        scratch.stop.take().map_or(Ok(()), |(_, stop)| Err(stop))
    }

    /// Runs the recursive rules of a stratum to their fixpoint, starting from the rows that its events have.
    pub(crate) fn run_stratum(&mut self, component: usize, rows_left: u64) -> Fixpoint {
        self.context.start_stratum(component, rows_left);
        self.run(FlowId::Stratum(component));
        let scratch = &mut *self.context.scratch.borrow_mut();
        scratch.passed_on.clear();
        Fixpoint {
            firings: std::mem::take(&mut scratch.firings),
            stop: scratch.stop.take(),
        }
    }

    /// Activates a dataflow, and steps the worker until all batches have been processed.
    ///
    /// A probe would tell the same, but only after a frontier had passed through every operator, in further steps.
    fn run(&mut self, id: FlowId) {
        let flow = self.flows.entry(id).or_insert_with(|| {
            let meter = DataflowMeter::default();
            self.clock.iter().for_each(|clock| meter.set_clock(clock));
            Flow {
                sources: install(&mut self.worker, &self.context, id),
                meter,
                description: OnceCell::new(),
            }
        });
        flow.sources.iter().for_each(Activator::activate);
        flow.meter.measure(|| self.worker.step());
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

/// Builds a dataflow and returns the operators that read events.
fn install(worker: &mut Worker, context: &Rc<Context>, id: FlowId) -> Vec<Activator> {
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
                render::rule(context, delta, scope);
                first_operators(scope, 1)
            })
        }
        FlowId::Stratum(component) => {
            let members = context.schedule.members(component).iter();
            let names: Vec<&str> = members.map(|rel| name_of(*rel)).collect();
            worker.dataflow_named(&format!("recursion of {}", names.join(", ")), |scope| {
                render::recursion(context, component, scope);
                first_operators(scope, names.len())
            })
        }
    }
}

fn first_operators(scope: Scope<'_, ()>, count: usize) -> Vec<Activator> {
    let address = |index| scope.addr().iter().copied().chain([index]).collect();
    (1..=count)
        .map(|index| scope.activator_for(address(index)))
        .collect()
}
