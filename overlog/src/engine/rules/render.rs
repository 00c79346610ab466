//! Builds the timely operators of event rules.

use super::batch::{Bindings, EventBatch};
use super::context::{Context, DeltaRule, Input};
use super::ports::{InputPort, OutputPort, Progress};
use crate::engine::interpreter::World;
use crate::plan::stages::{Stage, stages};
use std::rc::Rc;
use timely::dataflow::operators::generic::builder_raw::OperatorBuilder;
use timely::dataflow::{Scope, Stream};

type Events<'scope> = Stream<'scope, (), EventBatch>;

/// Renders a rule that is not recursive. Its first operator takes the event's rows from the context, and its last
/// operator leaves the head's rows there.
pub(super) fn rule(context: &Rc<Context>, delta: DeltaRule, scope: Scope<'_, ()>) {
    chain(context, delta, scope, None);
}

/// Renders the recursive rules of a stratum as a loop. The first operators pass on the new rows of each event.
///
/// A new row is added to its event before it drives any rule, so the later of two rows that join finds the earlier one.
/// No iteration therefore has to wait for the previous one to finish.
pub(super) fn recursion(context: &Rc<Context>, component: usize, scope: Scope<'_, ()>) {
    let mut events = Vec::new();
    for rel in context.schedule.members(component) {
        let name = &context.state.program.relation(*rel).name;
        let mut builder = OperatorBuilder::new(format!("Feedback {name}"), scope);
        let (output, rows) = OutputPort::new(&mut builder);
        events.push((rows, builder, *rel, output, Vec::new()));
    }
    for (delta, from, to) in recursive_rules(context, component) {
        let rows = events.get(from).map(|(rows, ..)| rows.clone());
        let new = chain(context, delta, scope, rows);
        if let Some((new, (_, builder, .., inputs))) = new.zip(events.get_mut(to)) {
            inputs.push(InputPort::new(builder, new));
        }
    }
    for (_, builder, rel, mut output, mut inputs) in events {
        let context = Rc::clone(context);
        builder.build(move |progress| {
            // The rows of all inputs are consecutive in the event's index.
            for input in &mut inputs {
                while input.receive(progress).is_some() {}
            }
            output.send(context.new_rows(rel), progress);
            true
        });
    }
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

/// Renders one operator for each stage of a rule. A recursive rule has `events`, and returns the rows that are new to
/// its head's event.
fn chain<'scope>(
    context: &Rc<Context>,
    delta: DeltaRule,
    scope: Scope<'scope, ()>,
    mut events: Option<Events<'scope>>,
) -> Option<Events<'scope>> {
    let (plan, rule, driven) = context.parts(delta)?;
    let (state, is_recursive) = (&context.state, events.is_some());
    let (mut bindings, mut new_rows) = (None, None);
    for stage in stages(rule, driven) {
        let name = stage.name(&state.program, state.indexes(), plan, rule, driven);
        let mut builder = OperatorBuilder::new(name, scope);
        let source = match (bindings.take(), events.take()) {
            (Some(stream), _) => Source::Bindings(InputPort::new(&mut builder, stream)),
            (None, Some(stream)) => Source::Feedback(InputPort::new(&mut builder, stream)),
            (None, None) => Source::Context,
        };
        let target = if stage.outputs.is_some() {
            let (port, stream) = OutputPort::new(&mut builder);
            bindings = Some(stream);
            Target::Bindings(port)
        } else if is_recursive {
            let (port, stream) = OutputPort::new(&mut builder);
            new_rows = Some(stream);
            Target::Feedback(port)
        } else if plan.grouped {
            Target::Groups
        } else {
            Target::Context
        };
        let mut operator = Operator {
            context: Rc::clone(context),
            delta,
            stage,
            is_recursive,
            source,
            target,
        };
        builder.build_typed(move |progress| {
            operator.run(progress);
            true
        });
    }
    new_rows
}

/// Where an operator's input comes from.
enum Source {
    /// The rows for which the host runs the dataflow.
    Context,
    /// The new rows of a recursive event.
    Feedback(InputPort<EventBatch>),
    Bindings(InputPort<Bindings>),
}

/// Where an operator's results go.
enum Target {
    /// The head's rows stay in the context.
    Context,
    /// The same, for a head with aggregates. An operator sends one batch for each that it receives, so the groups are
    /// complete after the first.
    Groups,
    /// The rows that are new to a recursive event.
    Feedback(OutputPort<EventBatch>),
    Bindings(OutputPort<Bindings>),
}

/// One stage of a rule.
struct Operator {
    context: Rc<Context>,
    delta: DeltaRule,
    stage: Stage,
    is_recursive: bool,
    source: Source,
    target: Target,
}

impl Operator {
    fn run(&mut self, progress: &mut Progress) {
        while let Some(input) = self.receive(progress) {
            let (context, delta) = (&self.context, self.delta);
            let bindings = context.run_stage(delta, &self.stage, input);
            match &mut self.target {
                Target::Context => {}
                Target::Groups => context.finish_groups(delta),
                Target::Feedback(port) => port.send(context.add_distinct(delta), progress),
                Target::Bindings(port) => {
                    if self.is_recursive {
                        // A nested aggregate may have reported errors, which the next operator could attribute to
                        // another rule.
                        context.add_distinct(delta);
                    }
                    port.send(bindings, progress);
                }
            }
        }
    }

    fn receive(&mut self, progress: &mut Progress) -> Option<Input> {
        match &mut self.source {
            Source::Context => self.context.input.take().map(Input::Events),
            Source::Bindings(port) => port.receive(progress).map(Input::Bindings),
            // Only a recursive rule's preconditions can change while its dataflow runs.
            Source::Feedback(port) => std::iter::from_fn(|| port.receive(progress))
                .find(|_| self.context.prepare(self.delta))
                .map(|batch| Input::Events(batch.rows)),
        }
    }
}
