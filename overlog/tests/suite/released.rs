//! Deprecated items still compute their results.
#![allow(deprecated)]

use super::harness;
use overlog::engine::lazy::{Ahead, HeadPlan, HeadRows, LazyViews};
use overlog::engine::{machine::Machine, state::State, watch};
use overlog::plan::{self, Schedule};
use overlog::{Node, Options, Program, Row, Time, Value};
use std::sync::Arc;

/// The last rule counts the three rows of a lazy view.
fn program() -> Arc<Program> {
    harness::program(
        "view v(A: int) lazy; view n(N: int) lazy; v(1); v(2); v(5); n(count<A>) :- v(A);",
    )
}

#[test]
fn watch_adds_a_rule_as_a_kept_view() {
    let program = program();
    let (extended, views) =
        watch::extend(&program, program.rules.last().unwrap(), &program.functions);
    assert_eq!(
        watch::components(&extended, &views),
        [(vec![views[0]], false), (vec![views[1]], false)]
    );
    let mut node = Node::new(Arc::new(extended), Options::new(Value::addr("a"))).unwrap();
    node.start(true, Time::default()).unwrap();
    assert_eq!(node.rows(views[1]).unwrap(), [Row::new(&[Value::Int(3)])]);
}

#[test]
fn head_rows_aggregate_the_bindings_of_a_body() {
    let program = program();
    let (schedule, indexes) = Schedule::new(&program).unwrap();
    let options = Options::new(Value::addr("a"));
    let state = State::new(Arc::clone(&program), Arc::new(indexes), &schedule, &options).unwrap();
    state.set_limit(100);
    let rule = program.rules.last().unwrap();
    let (body, _) = plan::known_body(&program, &state.indexes_shared(), rule, &[false]).unwrap();
    let views = LazyViews::default();
    let mut ahead = Ahead::of(&state, &program, &views, &body).unwrap();
    assert_eq!(ahead.step(&state, &program, &views, 100), Ok(true));

    let (head, mut found, mut machine) =
        (HeadPlan::new(rule), HeadRows::default(), Machine::default());
    machine.prepare(plan::slots(rule));
    let mut add = |machine: &mut Machine| Ok(found.add(&head, machine, &program.functions).is_ok());
    machine.run(&state, &body, &mut add).unwrap();
    found.finish(&head);
    assert_eq!(Vec::from_iter(found.rows), [Row::new(&[Value::Int(3)])]);
}
