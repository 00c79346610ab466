//! A node's timely dataflow, which runs its event rules and changes its tables.
//!
//! ```text
//! Input --events--> regions (plan::regions) --writes, messages--> Effects --(row, tick, diff)--> Tables
//! ```
//!
//! Each batch has its tick as the timestamp. Timely schedules an operator when a batch is sent to it, in the order in
//! which the operators were built. That is dependency order, so one step runs a whole tick, and an operator has all its
//! input when it runs. No operator therefore waits for a frontier, which would have to pass through the idle ones too.
//!
//! Kept views import the tables' arrangements. They have a worker of their own, because a region steps a lagging view
//! when one of its rules reads it.

mod effects;
mod interpreted;
mod ports;
mod region;
mod tables;
pub(crate) mod tick;
pub mod trace;

use crate::diag::plural;
use crate::engine::graph::{self, Recorder};
use crate::engine::spine::Tick;
use crate::engine::statistics::OperatorStatistics;
use crate::ir::Action;
use ports::{EffectBatch, Events, InputPorts, Outbox, OutputPort, Progress};
use region::RegionOperator;
use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use tick::{Context, Meter, Plan};
use timely::WorkerConfig;
use timely::communication::allocator::{Allocator, thread::Thread};
use timely::dataflow::operators::generic::builder_raw::OperatorBuilder;
use timely::dataflow::{Scope, Stream};
use timely::scheduling::Activator;
use timely::worker::Worker;

/// The dataflow's name and kind in graphs and statistics.
pub(crate) const NAME: &str = "events";
pub(crate) const KIND: &str = "rule";

pub(crate) struct Dataflow {
    pub plan: Rc<Plan>,
    pub context: Rc<RefCell<Context>>,
    worker: Worker,
    input: Activator,
    effects: Activator,
    /// The channels whose receivers the worker would schedule in its next step.
    notifications: Rc<RefCell<Vec<usize>>>,
    /// Known once statistics have been read.
    graph: OnceCell<Option<graph::Dataflow>>,
}

impl Dataflow {
    pub(crate) fn new(plan: Plan) -> Dataflow {
        let (plan, allocator) = (Rc::new(plan), Allocator::Thread(Thread::default()));
        let context = Rc::new(RefCell::new(Context::new(&plan)));
        let notifications = Rc::clone(allocator.events());
        let mut worker = Worker::new(WorkerConfig::default(), allocator, None);
        let (input, effects) = install(&mut worker, &plan, &context);
        Dataflow {
            plan,
            context,
            worker,
            input,
            effects,
            notifications,
            graph: OnceCell::new(),
        }
    }

    /// Runs a tick on the context's pending events.
    pub(crate) fn step(&mut self) {
        self.input.activate();
        if self.context.borrow_mut().begin_tick(&self.plan) {
            self.effects.activate();
        }
        self.worker.step();
        // Timely notifies a receiver even if it has taken its batch in the same step.
        self.notifications.borrow_mut().clear();
        self.plan.state.clear_lazy();
    }

    /// The operators and channels, as timely reports them.
    pub(crate) fn describe(&self) -> Option<graph::Dataflow> {
        let (recorder, mut worker) = Recorder::new(
            WorkerConfig::default(),
            Allocator::Thread(Thread::default()),
        );
        install(&mut worker, &self.plan, &self.context);
        recorder.dataflows(KIND).pop()
    }

    pub(crate) fn statistics(&self) -> Vec<OperatorStatistics> {
        let Some(graph) = self.graph.get_or_init(|| self.describe()) else {
            return Vec::new();
        };
        let read = |(at, (operator, meter)): (usize, (&graph::Operator, &Meter))| {
            let inputs = graph
                .edges
                .iter()
                .filter(|edge| edge.target == operator.address);
            let region = at
                .checked_sub(1)
                .and_then(|at| self.plan.regions.all.get(at));
            let events = region.iter().flat_map(|region| &region.inputs);
            OperatorStatistics {
                id: at + 1,
                inputs: inputs.flat_map(|edge| edge.source.clone()).collect(),
                name: operator.name.clone(),
                events: events
                    .map(|rel| self.plan.state.program.relation(*rel).name.clone())
                    .collect(),
                steps: meter.steps,
                rows_in: meter.rows_in,
                rows_out: meter.rows_out,
                time_ns: meter.time_ns,
            }
        };
        let meters = &self.context.borrow().meters;
        let operators = graph.operators.iter().zip(meters);
        operators.enumerate().map(read).collect()
    }
}

/// Builds the dataflow. Returns the activators of Input and Effects.
fn install(
    worker: &mut Worker,
    plan: &Rc<Plan>,
    context: &Rc<RefCell<Context>>,
) -> (Activator, Activator) {
    worker.dataflow_named(NAME, |scope| {
        let regions = 0..plan.regions.all.len();
        let events = regions.clone().map(|_| Vec::new()).collect();
        let mut builder = Builder {
            scope,
            plan,
            context,
            events,
            effects: Vec::new(),
        };
        let input = builder.input();
        regions.for_each(|number| builder.region(number));
        (input, builder.effects_and_tables())
    })
}

struct Builder<'a, 'scope> {
    scope: Scope<'scope, Tick>,
    plan: &'a Rc<Plan>,
    context: &'a Rc<RefCell<Context>>,
    /// The streams into each region, and into Effects.
    events: Vec<Vec<Stream<'scope, Tick, Events>>>,
    effects: Vec<Stream<'scope, Tick, EffectBatch>>,
}

impl<'scope> Builder<'_, 'scope> {
    /// Sends each pending event to the regions that read it.
    fn input(&mut self) -> Activator {
        let mut operator = OperatorBuilder::new("Input".into(), self.scope);
        let mut outbox = self.outbox(&mut operator, &Vec::from_iter(0..self.events.len()));
        self.build(operator, move |plan, context, progress| {
            progress.rows_in += context.pending.len() as u64;
            for (rel, row) in context.pending.drain(..) {
                if plan.observed.contains(&rel) || context.captured.contains(&rel) {
                    outbox.effects.rows.push((rel, Action::Emit, row.clone()));
                }
                outbox.route(rel, row, plan.regions.readers(rel));
            }
            outbox.flush(context.tick, &mut context.spare, progress);
        })
    }

    fn region(&mut self, number: usize) {
        let Some((region, streams)) = self
            .plan
            .regions
            .all
            .get(number)
            .zip(self.events.get_mut(number))
        else {
            return;
        };
        let name = format!("{} on {}", plural(region.rule_count(), "rule"), region.name);
        let mut operator = OperatorBuilder::new(name, self.scope);
        let mut inputs = InputPorts::new(&mut operator, std::mem::take(streams));
        let mut outbox = self.outbox(&mut operator, &region.successors);
        let mut rules = RegionOperator::new(number, region);
        self.build(operator, move |plan, context, progress| {
            if let Some(tick) = inputs
                .receive(progress)
                .filter(|_| context.failure.is_none())
            {
                context.failure = rules.run(plan, context, &inputs.batches, &mut outbox).err();
                outbox.flush(tick, &mut context.spare, progress);
            }
            context.spare.take_events(&mut inputs.batches);
        });
    }

    fn effects_and_tables(mut self) -> Activator {
        let mut operator = OperatorBuilder::new("Effects".into(), self.scope);
        let mut inputs = InputPorts::new(&mut operator, std::mem::take(&mut self.effects));
        let (mut output, changes) = OutputPort::new(&mut operator);
        let activator = self.build(operator, move |plan, context, progress| {
            let tick = inputs.receive(progress).unwrap_or(context.tick);
            if context.failure.is_none() {
                output.send(
                    tick,
                    &mut context.take_effects(plan, &mut inputs.batches),
                    &mut Vec::new(),
                    progress,
                );
            }
            context.spare.take_effects(&mut inputs.batches);
        });
        let mut operator = OperatorBuilder::new("Tables".into(), self.scope);
        let mut inputs = InputPorts::new(&mut operator, vec![changes]);
        self.build(operator, move |plan, context, progress| {
            inputs.receive(progress);
            inputs
                .batches
                .drain(..)
                .for_each(|deltas| context.change_tables(plan, deltas));
        });
        activator
    }

    /// Gives an operator channels to some regions and to Effects.
    fn outbox(
        &mut self,
        operator: &mut OperatorBuilder<'scope, Tick>,
        regions: &[usize],
    ) -> Outbox {
        let (effects, stream) = OutputPort::new(operator);
        self.effects.push(stream);
        let connect = |(region, streams): (usize, &mut Vec<_>)| {
            let (port, stream) = regions
                .contains(&region)
                .then(|| OutputPort::new(operator))?;
            streams.push(stream);
            Some((port, Events::new()))
        };
        Outbox::new(
            self.events.iter_mut().enumerate().map(connect).collect(),
            effects,
        )
    }

    fn build(
        &self,
        operator: OperatorBuilder<'scope, Tick>,
        mut logic: impl FnMut(&Plan, &mut Context, &mut Progress<'_>) + 'static,
    ) -> Activator {
        let (plan, context) = (Rc::clone(self.plan), Rc::clone(self.context));
        let (at, address) = (operator.index() - 1, operator.operator_info().address);
        operator.build(move |shared| {
            let context = &mut *context.borrow_mut();
            let mut progress = Progress {
                shared,
                senders: context.senders,
                rows_in: 0,
                rows_out: 0,
            };
            logic(&plan, context, &mut progress);
            context.senders |= u32::from(progress.rows_out > 0) << (at + 1);
            context.measure(at, progress.rows_in, progress.rows_out);
            true
        });
        self.scope.activator_for(address)
    }
}
