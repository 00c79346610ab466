//! Views that are evaluated once on several workers: their rows against the oracle, their errors and their limits.

use super::compare::{Seen, Stored};
use super::harness::{all_lazy, prepare, program, show};
use super::properties::for_all_seeing;
use overlog::Value;
use overlog::api::{Options, Time};
use overlog::ir::RelId;
use overlog::oneshot::{Evaluation, Settings, evaluate, select};
use overlog_oracle as oracle;
use std::sync::Arc;

fn settings(workers: usize) -> Settings {
    let mut settings = Settings::default();
    settings.workers = workers;
    settings
}

#[test]
fn random_views_agree_with_the_oracle() {
    for_all_seeing(
        "random_views_agree_with_the_oracle",
        &["rows of views"],
        |compiled, steps| {
            let compiled = Arc::new(compiled);
            let mut oracle = Stored::<oracle::Node>::new(&compiled);
            for step in std::iter::once(None).chain(steps.iter().map(Some)) {
                _ = oracle.step(step);
            }
            // Every view is derived here, from the tables alone.
            let (lazy, mut seen) = (all_lazy(&compiled), Seen::new());
            for (rel, view) in (0..)
                .map(RelId)
                .zip(&lazy.relations)
                .filter(|(_, r)| r.is_view())
            {
                let Ok(expected) = oracle.node.rows(rel) else {
                    continue;
                };
                let workers = 1 + (rel.0 as usize + steps.len()) % 3;
                let found = evaluate(
                    &lazy,
                    &[rel],
                    &mut |table| oracle.node.rows(table),
                    &settings(workers),
                )?
                .rows
                .concat();
                if found != expected {
                    let [found, expected] =
                        [found, expected].map(|rows| Vec::from_iter(rows.iter().map(show)));
                    return Err(format!(
                        "rows of {} differ on {workers} workers: {found:?}, not {expected:?}",
                        view.name
                    ));
                }
                *seen.entry("rows of views").or_default() += found.len();
            }
            Ok(seen)
        },
    );
}

/// Runs a query on a graph of 300 nodes. Returns the evaluation, and the oracle's rows if `is_checked`.
fn on_graph(text: &str, settings: &Settings, is_checked: bool) -> Result<Evaluation, String> {
    let edges =
        (0..300).map(|n| format!("edge({n}, {});", if n % 10 == 9 { n - 9 } else { n + 1 }));
    let tables = program(&format!(
        "table edge(A: int, B: int); {}",
        String::from_iter(edges)
    ));
    let query = prepare(&tables, text);
    let known = if is_checked {
        query.program.clone()
    } else {
        tables
    };
    let mut oracle = oracle::Node::new(known, Options::new(Value::addr("me"))).unwrap();
    oracle.start(true, Time::default()).unwrap();
    let evaluation = select(&query, &mut |table| oracle.rows(table), settings)?;
    if is_checked {
        let expected = oracle
            .query_rule(&query.rule, &query.program.functions)
            .unwrap();
        assert!(
            !expected.is_empty() && evaluation.rows == [expected],
            "{text}"
        );
    }
    Ok(evaluation)
}

const CLOSURE: &str = "r(A, B) :- edge(A, B); r(A, C) :- r(A, B), edge(B, C);";

#[test]
fn workers_share_joins_negation_and_aggregates() {
    for query in [
        "? n(count<*>) :- r(_, _);",
        "? r(7, B);",
        "? r(A, 7), notin edge(A, 7);",
        "? n(A % 7, count<B>, sum<B> / count<*>) :- r(A, B);",
        "? n(A, C) :- edge(A, B), edge(C, D), A * 2 + 1 == D - C % 2;",
        "? edge(A, _), N := count<*> { edge(B, _), B / 10 == A / 10, B < A };",
        "view d(A: int, B: int, N: min<int>); d(A, B, 1) :- edge(A, B); d(A, C, N + 1) :- d(A, B, N), edge(B, C); ? d(A, 3, N);",
    ] {
        for workers in [1, 3] {
            on_graph(&format!("{CLOSURE} {query}"), &settings(workers), true).unwrap();
        }
    }
}

#[test]
fn a_failed_expression_is_reported_on_any_number_of_workers() {
    for workers in [1, 2] {
        let run = |text| on_graph(text, &settings(workers), false);
        let dropped = run("h(A, 1 / (A % 100)) :- edge(A, _); ? h(A, B);").unwrap();
        assert_eq!((dropped.rows[0].len(), dropped.errors.len()), (297, 1));
        assert!(
            run("? n(1 / A) :- edge(A, _);")
                .unwrap_err()
                .contains("zero")
        );
    }
}

#[test]
fn limits_end_views_that_never_converge() {
    for workers in [1, 2] {
        let (mut few_rounds, mut few_rows) = (settings(workers), settings(workers));
        (few_rounds.max_iterations, few_rows.max_rows) = (50, 1000);
        for (settings, limit) in [(few_rounds, "50"), (few_rows, "1000")] {
            let text = "up(A) :- edge(A, _); up(A + 300) :- up(A); ? up(A);";
            let error = on_graph(text, &settings, false).unwrap_err();
            assert!(error.contains("up") && error.contains(limit), "{error}");
        }
    }
}
