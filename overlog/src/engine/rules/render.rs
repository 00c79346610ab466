//! Builds the timely operators of event rules.

use super::batch::{Bindings, EventBatch};
use super::context::{Context, DeltaRule, Input};
use crate::engine::interpreter::World;
use crate::plan::stages::{Stage, stages};
use std::rc::Rc;
use timely::Container;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::{Concatenate, ConnectLoop, Enter, LoopVariable};
use timely::dataflow::{Scope, Stream};
use timely::progress::Timestamp;
use timely::progress::operate::FrontierInterest;

type Events<'scope, T> = Stream<'scope, T, EventBatch>;

/// Renders a rule that is not recursive. Its last operator leaves the head's rows in the context.
pub(super) fn rule(context: &Rc<Context>, delta: DeltaRule, input: Events<'_, u64>) {
    let is_grouped = context.parts(delta).is_some_and(|(plan, ..)| plan.grouped);
    if !is_grouped {
        chain(context, delta, input, Head::Rows);
    } else if let Some(marks) = chain(context, delta, input, Head::Groups) {
        reduce(context, delta, marks);
    }
}

/// Renders the recursive rules of a stratum in a nested scope. `inputs` has a stream for each event of the stratum.
///
/// A new row is added to its event before it drives any rule, so the later of two rows that join finds the earlier one.
/// No iteration therefore has to wait for the previous one to finish.
pub(super) fn recursion<'scope>(
    context: &Rc<Context>,
    component: usize,
    scope: Scope<'scope, u64>,
    inputs: Vec<Events<'scope, u64>>,
) {
    scope.iterative::<u64, _, _>(|inner| {
        let mut events = Vec::new();
        for input in inputs {
            let (handle, again) = inner.loop_variable(1);
            let rows = inner.concatenate([input.enter(inner), again]);
            events.push((rows, handle, Vec::new()));
        }
        for (delta, from, to) in recursive_rules(context, component) {
            let rows = events.get(from).map(|(rows, ..)| rows.clone());
            let new = rows.and_then(|rows| chain(context, delta, rows, Head::Distinct));
            if let Some((.., derived)) = events.get_mut(to) {
                derived.extend(new);
            }
        }
        for (_, handle, derived) in events {
            let rows = match <[_; 1]>::try_from(derived) {
                Ok([only]) => only,
                Err(several) => inner.concatenate(several),
            };
            rows.connect_loop(handle);
        }
    });
}

/// Each rule of a stratum once per recursive atom, with the positions in the stratum of that atom's event and the head's.
pub(super) fn recursive_rules(
    context: &Context,
    component: usize,
) -> Vec<(DeltaRule, usize, usize)> {
    let members = context.schedule.members(component);
    let position = |rel| members.iter().position(|member| *member == rel);
    let mut all = Vec::new();
    for plan in context.schedule.plans_of(component) {
        let deltas = (0..).map(|driver| DeltaRule {
            plan: *plan,
            driver,
        });
        for (delta, (_, rule, driven)) in deltas.map_while(|d| Some((d, context.parts(d)?))) {
            let ends = position(driven.rel).zip(position(rule.head.rel));
            all.extend(ends.map(|(from, to)| (delta, from, to)));
        }
    }
    all
}

/// What the last operator of a rule sends downstream.
#[derive(Clone, Copy, PartialEq)]
enum Head {
    /// Nothing.
    Rows,
    /// A notice that the head has groups.
    Groups,
    /// The rows that are new to the head's event.
    Distinct,
}

/// Renders one operator for each stage of a rule.
fn chain<'scope, T: Timestamp>(
    context: &Rc<Context>,
    delta: DeltaRule,
    events: Events<'scope, T>,
    head: Head,
) -> Option<Events<'scope, T>> {
    let (_, rule, driven) = context.parts(delta)?;
    let state = &context.state;
    let mut operators = stages(rule, driven).into_iter().map(|stage| Operator {
        name: stage.name(&state.program, state.indexes(), rule, driven),
        context: Rc::clone(context),
        delta,
        stage,
        head,
    });
    let last = operators.next_back()?;
    let Some(first) = operators.next() else {
        return Some(last.render(events, Operator::on_events, Operator::finish));
    };
    let mut bindings = first.render(events, Operator::on_events, Operator::forward);
    for operator in operators {
        bindings = operator.render(bindings, Operator::on_bindings, Operator::forward);
    }
    Some(last.render(bindings, Operator::on_bindings, Operator::finish))
}

/// One stage of a rule.
struct Operator {
    name: String,
    context: Rc<Context>,
    delta: DeltaRule,
    stage: Stage,
    head: Head,
}

impl Operator {
    /// The stages are function pointers, so that timely's generic code is compiled once for each pair of container types.
    fn render<T: Timestamp, I: Container, O: Container>(
        mut self,
        input: Stream<'_, T, I>,
        evaluate: fn(&Operator, I) -> Bindings,
        send: fn(&Operator, Bindings) -> O,
    ) -> Stream<'_, T, O> {
        let mut builder = OperatorBuilder::new(std::mem::take(&mut self.name), input.scope());
        let mut input = builder.new_input(input, Pipeline);
        builder.set_notify_for(0, FrontierInterest::Never);
        let (mut output, stream) = builder.new_output();
        builder.build(|_| {
            move |_| {
                input.for_each(|time, batch| {
                    let mut result = send(&self, evaluate(&self, std::mem::take(batch)));
                    if !result.is_empty() {
                        output.activate().give(&time, &mut result);
                    }
                });
            }
        });
        stream
    }

    fn on_events(&self, batch: EventBatch) -> Bindings {
        // Only a recursive rule's preconditions can change while its dataflow runs.
        if self.head == Head::Distinct && !self.context.prepare(self.delta) {
            return Bindings::default();
        }
        self.run(Input::Events(batch.rows))
    }

    fn on_bindings(&self, batch: Bindings) -> Bindings {
        self.run(Input::Bindings(batch))
    }

    fn run(&self, input: Input) -> Bindings {
        self.context.run_stage(self.delta, &self.stage, input)
    }

    fn forward(&self, bindings: Bindings) -> Bindings {
        if self.head == Head::Distinct {
            // A nested aggregate may have reported errors, which the next operator could attribute to another rule.
            self.context.add_distinct(self.delta);
        }
        bindings
    }

    fn finish(&self, _: Bindings) -> EventBatch {
        match self.head {
            Head::Rows => EventBatch::default(),
            Head::Groups => {
                let has_groups = self.context.scratch.borrow().found.has_groups();
                self.context.event_batch(0..usize::from(has_groups))
            }
            Head::Distinct => self.context.add_distinct(self.delta),
        }
    }
}

/// Completes the groups of a head once its input's frontier has passed their time.
fn reduce(context: &Rc<Context>, delta: DeltaRule, input: Events<'_, u64>) {
    let context = Rc::clone(context);
    let mut builder = OperatorBuilder::new("Reduce".to_owned(), input.scope());
    let mut input = builder.new_input(input, Pipeline);
    let mut pending = None;
    builder.build(|_| {
        move |frontiers| {
            input.for_each(|time, _| {
                pending = time.stamp().least().copied();
                context.is_reducing.set(true);
            });
            let is_complete = |time: &mut u64| frontiers.iter().all(|f| !f.less_equal(time));
            if pending.take_if(is_complete).is_some() {
                context.finish_groups(delta);
            }
        }
    });
}
