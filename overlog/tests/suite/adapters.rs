//! `Node::query` and `Node::subscribe` collect the pages of the query executor into whole results.

use super::harness::{Host, show};
use overlog::node::{Budget, Node, Progress, Query, Subscription};
use overlog::{Row, Value, compile_query};

const NUMBERS: &str = "table t(X: int); event add(X: int); event drop(X: int); t(X) :- add(X); delete t(X) :- drop(X);
    event spin(X: int); next spin(X) :- spin(X);";

/// A node whose table has the numbers below `count`.
fn numbers(count: i64) -> Host<Node> {
    let mut n = Host::with(NUMBERS, |options| options.max_ticks = 5);
    n.run(&Vec::from_iter((0..count).map(|x| ("add", row![x]))));
    n
}

fn query(n: &mut Host<Node>, text: &str, budget: Budget) -> Result<Query, String> {
    let query = compile_query(&n.program, text).unwrap();
    n.node.query(&query.rule, &query.functions, budget)
}

fn subscribe(n: &mut Host<Node>, text: &str) -> Result<Subscription, String> {
    let query = compile_query(&n.program, text).unwrap();
    n.node.subscribe(&query.rule, &query.functions)
}

fn changes(n: &mut Host<Node>, subscription: Subscription) -> String {
    let (added, removed) = n.node.changes(subscription).unwrap();
    let signed = |sign: char, rows: Vec<Row>| {
        rows.into_iter()
            .map(move |row| format!("{sign}{}", show(&row)))
    };
    Vec::from_iter(signed('+', added).chain(signed('-', removed))).join(" ")
}

#[test]
fn a_query_returns_the_sorted_rows_of_the_state_at_its_start() {
    let mut n = numbers(2_000);
    let [mut whole, mut sliced] =
        [(); 2].map(|()| query(&mut n, "? q(-X) :- t(X);", Budget::default()).unwrap());
    let expected = || Progress::Done((-1_999..=0).map(|x| Row::new(&[Value::Int(x)])).collect());
    let mut slices = 0;
    let end = loop {
        n.run(&[("drop", row![1_999 - slices])]);
        match sliced.step(100) {
            Progress::Pending => slices += 1,
            end => break end,
        }
    };
    assert!(slices >= 20, "{slices}");
    assert_eq!(end, expected());
    drop(n);
    assert_eq!(whole.step(u64::MAX), expected());
}

#[test]
fn a_query_fails_beyond_each_part_of_its_budget() {
    let mut n = numbers(1_000);
    let mut outcome = |change: fn(&mut Budget)| {
        let mut budget = Budget::default();
        change(&mut budget);
        match query(&mut n, "t(X)", budget).unwrap().step(u64::MAX) {
            Progress::Done(rows) => format!("{} rows", rows.len()),
            other => format!("{other:?}"),
        }
    };
    assert_eq!(outcome(|b| b.rows = 1_000), "1000 rows");
    assert!(outcome(|b| b.rows = 999).contains("more than 999 rows"));
    assert!(outcome(|b| b.steps = 999).contains("work budget of 999"));
    assert!(outcome(|b| b.bytes = 999).contains("memory budget"));
}

#[test]
fn a_subscription_returns_net_changes() {
    let mut n = numbers(3);
    let all = subscribe(&mut n, "t(X)").unwrap();
    // A division by zero drops its binding.
    let quotients = subscribe(&mut n, "? q(6 / X) :- t(X);").unwrap();
    n.run(&[("drop", row![1]), ("add", row![3])]);
    assert_eq!(changes(&mut n, all), "+0 +2 +3");
    assert_eq!(changes(&mut n, quotients), "+2 +3");
    n.run(&[("add", row![4]), ("add", row![5]), ("drop", row![2])]);
    n.run(&[("drop", row![4])]);
    assert!(n.try_run(&[("add", row![9]), ("spin", row![0])]).is_err());
    assert_eq!(changes(&mut n, all), "+5 -2");
    assert_eq!(changes(&mut n, all), "");
    n.node.unsubscribe(all);
    n.run(&[("drop", row![3])]);
    assert_eq!(changes(&mut n, all), "");
    assert_eq!(changes(&mut n, quotients), "+1 -2 -3");
}

#[test]
fn events_are_refused() {
    let mut n = numbers(0);
    let queried = query(&mut n, "add(X)", Budget::default()).err();
    for why in [queried, subscribe(&mut n, "add(X)").err()] {
        assert!(why.unwrap().contains("add is an event"));
    }
}
