//! `Node::select_all` collects the pages of a query into a whole result.

use super::harness::Host;
use overlog::node::{Budget, Node};
use overlog::{Row, Value, prepare_query};

const NUMBERS: &str = "table t(X: int); event add(X: int); t(X) :- add(X);";

/// A node whose table has the numbers below `count`.
fn numbers(count: i64) -> Host<Node> {
    let mut n = Host::with(NUMBERS, |_| ());
    n.run(&Vec::from_iter((0..count).map(|x| ("add", row![x]))));
    n
}

fn select_all(n: &mut Host<Node>, text: &str, budget: Budget) -> Result<Vec<Row>, String> {
    let query = prepare_query(&n.program, text, &Default::default()).unwrap();
    n.node.select_all(&query, budget)
}

#[test]
fn the_rows_of_all_pages_are_sorted() {
    let rows = select_all(&mut numbers(2_000), "? q(-X) :- t(X);", Budget::default());
    let expected = (-1_999..=0).map(|x| Row::new(&[Value::Int(x)]));
    assert_eq!(rows, Ok(expected.collect()));
}

#[test]
fn events_are_refused() {
    let why = select_all(&mut numbers(0), "add(X)", Budget::default()).unwrap_err();
    assert!(why.contains("add is an event"), "{why}");
}

#[test]
fn a_query_fails_beyond_each_part_of_its_budget() {
    let mut n = numbers(1_000);
    let mut outcome = |change: fn(&mut Budget)| {
        let mut budget = Budget::default();
        change(&mut budget);
        match select_all(&mut n, "t(X)", budget) {
            Ok(rows) => format!("{} rows", rows.len()),
            Err(why) => why,
        }
    };
    assert_eq!(outcome(|b| b.rows = 1_000), "1000 rows");
    assert!(outcome(|b| b.rows = 999).contains("more than 999 rows"));
    assert!(outcome(|b| b.steps = 999).contains("work budget of 999"));
    assert!(outcome(|b| b.bytes = 999).contains("memory budget"));
}
