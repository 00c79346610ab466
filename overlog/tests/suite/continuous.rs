//! Continuous queries: their rows against the oracle while the inputs change, their time windows and their limits.

use super::compare::{Seen, Stored};
use super::harness::{program, show};
use super::properties::for_all_seeing;
use overlog::continuous::{Dataflows, NOW, Options, Plan, Report, Stop};
use overlog::ir::{Program, RelId};
use overlog::{EvalError, Function, Host, Row, Type, Value, prepare_query};
use overlog_oracle as oracle;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The rows of each table.
type State = BTreeMap<String, BTreeSet<Row>>;

fn plan(program: &Program, text: &str) -> Result<Arc<Plan>, String> {
    let mut program = program.clone();
    program
        .functions
        .push(Function::new(NOW, &[], Type::Int, |_| {
            Err(EvalError(String::new()))
        }));
    let query =
        prepare_query(&program, text, &Host::default()).map_err(|errors| errors.render())?;
    Plan::new(&query, &BTreeSet::new(), BTreeSet::new()).map(Arc::new)
}

/// The result at each state, with the errors and the reason to stop that a worker reports. State `n` has the timestamp
/// `1000 * (n + 1)`. The query starts at state `first`, and every third state is loaded again as a whole.
fn run(
    plan: Arc<Plan>,
    states: Vec<State>,
    first: usize,
    workers: usize,
    budget: u64,
) -> Vec<(Vec<Row>, Report)> {
    let guards = timely::execute(timely::Config::process(workers), move |worker| {
        let (mut dataflows, mut previous, mut results) =
            (Dataflows::default(), State::new(), Vec::new());
        states[0]
            .keys()
            .for_each(|name| dataflows.add_table(worker, name));
        for (at, state) in states.iter().enumerate() {
            let time = 1000 * (at as u64 + 1);
            dataflows.advance(time);
            if at % 3 == 2 {
                while !dataflows.clear(7) {
                    worker.step();
                }
                previous.clear();
            }
            for (name, rows) in state.iter().filter(|_| worker.index() == 0) {
                let old = previous.remove(name).unwrap_or_default();
                let changes = rows.difference(&old).map(|row| (row.clone(), 1));
                dataflows.update(
                    name,
                    7,
                    changes.chain(old.difference(rows).map(|row| (row.clone(), -1))),
                );
            }
            previous.clone_from(state);
            if at == first {
                dataflows.install(worker, 1, plan.clone(), Options { name: None, budget });
            }
            dataflows.advance(time + 1);
            let mut last = Report::default();
            while at >= first && last.frontier <= time && last.stop.is_none() {
                worker.step();
                for (_, mut report) in dataflows.reports(worker) {
                    report.changes.append(&mut last.changes);
                    last = report;
                }
            }
            results.extend((at >= first).then_some(last));
        }
        dataflows.remove(worker, 1);
        results
    });
    let mut shares = Vec::from_iter(
        guards
            .unwrap()
            .join()
            .into_iter()
            .map(|share| share.unwrap().into_iter()),
    );
    let mut counts = BTreeMap::<Row, isize>::new();
    let next = || {
        let mut all = Report::default();
        for share in &mut shares {
            let report = share.next()?;
            report
                .changes
                .into_iter()
                .for_each(|(row, _, diff)| *counts.entry(row).or_default() += diff);
            all.errors.extend(report.errors);
            all.stop = all.stop.or(report.stop);
        }
        counts.retain(|_, count| *count != 0);
        assert!(counts.values().all(|count| *count == 1), "{counts:?}");
        Some((Vec::from_iter(counts.keys().cloned()), all))
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn random_views_agree_with_the_oracle_after_every_step() {
    for_all_seeing(
        "random_views_agree_with_the_oracle_after_every_step",
        &["changes of views"],
        |compiled, steps| {
            let (compiled, mut seen) = (Arc::new(compiled), Seen::new());
            let relations = || (0..).map(RelId).zip(&compiled.relations);
            let views = Vec::from_iter(relations().filter(|(_, view)| {
                view.is_view() && !view.name.starts_with('$') && !view.columns.is_empty()
            }));
            let Some((rel, view)) = views.get(steps.len() % views.len().max(1)) else {
                return Ok(seen);
            };
            let (mut oracle, mut states, mut expected) = (
                Stored::<oracle::Node>::new(&compiled),
                Vec::new(),
                Vec::new(),
            );
            for step in std::iter::once(None).chain(steps.iter().map(Some)) {
                _ = oracle.step(step);
                let Ok(rows) = oracle.node.rows(*rel) else {
                    break;
                };
                let tables = relations().filter(|(_, table)| table.is_table());
                let rows_of = |(rel, table): (RelId, &overlog::ir::Relation)| {
                    (
                        table.name.clone(),
                        oracle.node.rows(rel).unwrap().into_iter().collect(),
                    )
                };
                states.push(State::from_iter(tables.map(rows_of)));
                expected.push(rows);
            }
            if states.is_empty() {
                return Ok(seen);
            }
            let (first, workers) = (states.len() / 3, 1 + usize::from(states.len() % 4 == 0));
            let found = run(
                plan(&compiled, &format!("? {}(_);", view.name))?,
                states,
                first,
                workers,
                u64::MAX,
            );
            for (at, ((found, _), expected)) in found.iter().zip(&expected[first..]).enumerate() {
                if found != expected {
                    let [found, expected] =
                        [found, expected].map(|rows| Vec::from_iter(rows.iter().map(show)));
                    return Err(format!(
                        "{} differs at step {} on {workers} workers: {found:?}, not {expected:?}",
                        view.name,
                        first + at
                    ));
                }
            }
            seen.insert(
                "changes of views",
                expected[first..]
                    .windows(2)
                    .filter(|pair| pair[0] != pair[1])
                    .count(),
            );
            Ok(seen)
        },
    );
}

const SECOND: i64 = 1_000_000_000;

/// Runs a query on a table `t` of one column.
fn on_numbers(
    text: &str,
    states: &[&[i64]],
    workers: usize,
    budget: u64,
) -> Result<Vec<(Vec<i64>, Report)>, String> {
    let state = |numbers: &&[i64]| {
        State::from([(
            "t".to_owned(),
            numbers
                .iter()
                .map(|n| Row::new(&[Value::Int(*n)]))
                .collect(),
        )])
    };
    let results = run(
        plan(&program("table t(X: int);"), text)?,
        states.iter().map(state).collect(),
        0,
        workers,
        budget,
    );
    let numbers = |rows: Vec<Row>| {
        rows.iter()
            .map(|row| row.values()[0].as_int().unwrap())
            .collect()
    };
    Ok(results
        .into_iter()
        .map(|(rows, report)| (numbers(rows), report))
        .collect())
}

#[test]
fn rows_enter_and_leave_time_windows() {
    type Holds = fn(i64, i64) -> bool;
    let conditions: [(&str, Holds); 7] = [
        ("T > now() - 2s", |t, now| t > now - 2),
        ("T >= now() - 2s", |t, now| t >= now - 2),
        ("now() - T > 1s", |t, now| now - t > 1),
        ("T + 1s <= now()", |t, now| t < now),
        ("-now() < -T", |t, now| now > t),
        ("Age := now() - T, Age >= 1s && Age < 3s", |t, now| {
            (1..3).contains(&(now - t))
        }),
        (
            "Limit := now() - 1s, 0 == count<*> { t(Y), Y > X, Y * 1s < Limit }",
            |t, now| t >= 5 || t + 1 >= now - 1,
        ),
    ];
    let all = [1, 2, 3, 4, 5];
    for (workers, (condition, holds)) in (1..=2).cycle().zip(conditions) {
        let found = on_numbers(
            &format!("? r(X) :- t(X), T := X * 1s, {condition};"),
            &[&all[..]; 8],
            workers,
            u64::MAX,
        )
        .unwrap();
        for (now, (rows, _)) in (1..).zip(found) {
            assert_eq!(
                rows,
                Vec::from_iter(all.into_iter().filter(|t| holds(*t, now))),
                "{condition} at {now} s"
            );
        }
    }
    // A deleted row is not deleted again when its time comes, and a fact has no input that could advance.
    let states: [&[i64]; 4] = [&[3 * SECOND], &[], &[], &[]];
    let found = on_numbers("? r(X / 1s) :- t(X), X > now();", &states, 1, u64::MAX).unwrap();
    assert_eq!(
        Vec::from_iter(found.into_iter().map(|(rows, _)| rows.len())),
        [1, 0, 0, 0]
    );
    let found = on_numbers(
        "due(2); ? r(X) :- due(X), X * 1s < now();",
        &states,
        1,
        u64::MAX,
    )
    .unwrap();
    assert_eq!(
        Vec::from_iter(found.into_iter().map(|(rows, _)| rows.len())),
        [0, 0, 1, 1]
    );
}

#[test]
fn the_extreme_times_are_outside_any_window() {
    let times = [i64::MIN, i64::MAX];
    for (condition, expected) in [
        ("T < now() - 30d", i64::MIN),
        ("T <= now() + 30d", i64::MIN),
        ("T > now() - 30d", i64::MAX),
        ("now() + 30d <= T", i64::MAX),
    ] {
        let text = format!("? r(T) :- t(T), {condition};");
        let (rows, report) = on_numbers(&text, &[&times], 1, u64::MAX).unwrap().remove(0);
        assert_eq!((rows, report.errors.len()), (vec![expected], 0), "{text}");
    }
}

#[test]
fn other_uses_of_the_time_are_refused() {
    for (text, expected) in [
        ("? r(now() - X) :- t(X);", "can only be compared"),
        ("? r(X) :- t(X), X == now();", "can only be compared"),
        ("? r(X) :- t(X), now() / 1d > X;", "can only be compared"),
        ("? r(X) :- X := now(), t(X);", "can only be compared"),
        (
            "? r(X) :- t(X), X < 0 || X > now();",
            "can only be compared",
        ),
        (
            "n(X) :- t(X); n(X + 1) :- n(X), X < now(); ? n(X);",
            "is recursive",
        ),
    ] {
        let error = on_numbers(text, &[&[]], 1, u64::MAX).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn an_error_is_reported_while_its_row_exists() {
    for text in ["? r(6 / X) :- t(X);", "? r(Y) :- t(X), Y := 6 / X;"] {
        let found = on_numbers(text, &[&[2], &[0, 2], &[0, 3], &[3]], 2, u64::MAX).unwrap();
        let found = Vec::from_iter(
            found
                .into_iter()
                .map(|(rows, report)| (rows, report.errors.len())),
        );
        assert_eq!(
            found,
            [(vec![3], 0), (vec![3], 1), (vec![2], 1), (vec![2], 0)],
            "{text}"
        );
    }
}

#[test]
fn a_cross_product_is_joined_in_parts_and_stops_at_its_budget() {
    let text = "? r(count<*>) :- t(A), t(B), A < B;";
    let found = on_numbers(text, &[&Vec::from_iter(0..700)], 1, 64 << 20).unwrap();
    assert_eq!(found[0].0, [700 * 699 / 2]);
    // Its 10,000 million rows would not fit in memory.
    let found = on_numbers(
        "? r(A, B) :- t(A), t(B);",
        &[&Vec::from_iter(0..100_000)],
        1,
        16 << 20,
    )
    .unwrap();
    assert_eq!(found[0].1.stop, Some(Stop::Memory));
}

#[test]
fn operators_that_multiply_rows_stop_near_the_budget() {
    const BUDGET: u64 = 16 << 20;
    for (rows, text) in [
        (2000, "? r(A, B) :- t(A), t(B);"),
        (20, "? r(A, B) :- t(A), B in range(0, 100000 + A);"),
        (5, "? r(A, B, C) :- t(A), t(B), C in range(A, B + 100000);"),
        (150, "? r(A, L) :- t(A), L := range(0, 100000 + A);"),
    ] {
        let found = on_numbers(text, &[&Vec::from_iter(0..rows)], 1, BUDGET).unwrap();
        let Report { stop, bytes, .. } = &found[0].1;
        assert_eq!(*stop, Some(Stop::Memory), "{text}");
        assert!(*bytes < 2 * BUDGET, "{text}: {bytes}");
    }
}

#[test]
fn rows_that_wait_for_a_later_operator_are_not_lost() {
    let text = "? r(count<*>) :- t(A), t(B), C in range(A, A + B), C % 7 == 0;";
    let count = |n: i64| {
        let pairs = (0..n).flat_map(|a| (0..n).map(move |b| a..a + b));
        pairs.flatten().filter(|c| c % 7 == 0).count() as i64
    };
    let states = [150, 90].map(|n| Vec::from_iter(0..n));
    for workers in [1, 2] {
        let found = on_numbers(text, &[&states[0], &states[1]], workers, 32 << 20).unwrap();
        assert_eq!([&found[0].0, &found[1].0], [&[count(150)], &[count(90)]]);
    }
}

#[test]
fn a_key_with_more_partners_than_fit_a_step_is_joined_completely() {
    let text = "small(K, X) :- t(X), X < 0, K := -X % 2; large(K, X) :- t(X), X >= 0, K := X % 2;
        ? r(sum<A * B>) :- small(K, A), large(K, B);";
    let sum = |all: &[i64]| {
        let (small, large) = all.split_at(all.partition_point(|x| *x < 0));
        let pairs = small.iter().flat_map(|a| large.iter().map(move |b| (a, b)));
        pairs
            .filter(|(a, b)| -*a % 2 == *b % 2)
            .map(|(a, b)| a * b)
            .sum::<i64>()
    };
    let states = [-1, -5, -2].map(|first| Vec::from_iter(first..40_001));
    let found = on_numbers(text, &states.each_ref().map(Vec::as_slice), 1, u64::MAX).unwrap();
    for ((rows, _), state) in found.iter().zip(&states) {
        assert_eq!(*rows, [sum(state)]);
    }
}
