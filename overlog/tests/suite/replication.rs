//! Whether a log entry takes effect depends only on the log.

use super::harness::Host;
use super::subject::Subject;
use overlog::Node;

on_all_engines!(
    local_rows_do_not_count_against_an_entry,
    a_local_failure_leaves_the_replicated_changes,
    a_runaway_replicated_rule_rolls_the_entry_back,
);

/// A node with 200 local rows, and a limit of 100.
fn node<S: Subject>(rules: &str) -> Host<S> {
    let text = format!(
        "event log(Slot: int); event report(From: int); event step(N: int);
        table applied(Slot: int) replicated by log; table soft(N: int) volatile;
        soft(N) :- report(From), N in range(From, From + 20); applied(S) :- log(S); {rules}"
    );
    let mut n = Host::<S>::with(&text, |o| {
        (o.max_rows, o.max_ticks, o.max_rounds) = (100, 20, 20)
    });
    (0..10).for_each(|part| n.run(&[("report", row![20 * part])]));
    n
}

const CLEARS: &str = "delete soft(N) :- log(_), soft(N);";

fn local_rows_do_not_count_against_an_entry<S: Subject>() {
    let mut n = node::<S>(CLEARS);
    n.run(&[("log", row![1])]);
    assert_eq!((n.rows("applied").len(), n.rows("soft").len()), (1, 0));
}

fn a_local_failure_leaves_the_replicated_changes<S: Subject>() {
    for (rules, cause) in [
        (
            "step(0) :- log(_), soft(0); fails: step(N + 1) :- step(N);",
            "100 rows",
        ),
        (
            "step(0) :- log(_), soft(0); fails: next step(N) :- step(N);",
            "20 ticks",
        ),
        (
            "view v(N: int) kept; v(0) :- soft(0); v(N + 1) :- v(N); fails: step(N) :- log(N), v(N);",
            "converge",
        ),
    ] {
        let mut n = node::<S>(&format!("{CLEARS} {rules}"));
        n.run(&[("log", row![1])]);
        let (rules, message) = n.last.errors.pop().unwrap();
        assert!(
            rules.contains("fails") && message.contains(cause),
            "{rules}: {message}"
        );
        assert_eq!((n.rows("applied").len(), n.rows("soft").len()), (1, 200));
    }
}

fn a_runaway_replicated_rule_rolls_the_entry_back<S: Subject>() {
    for rules in ["step(N + 1) :- step(N);", "next step(N) :- step(N);"] {
        let mut n = node::<S>(&format!(
            "step(S) :- log(S); applied(N) :- step(N); {rules}"
        ));
        n.try_run(&[("log", row![1])]).unwrap_err();
        assert_eq!(n.rows("applied").len(), 0);
    }
}

#[test]
fn a_lazy_view_without_a_fixpoint_rolls_the_entry_back() {
    let mut n =
        node::<Node>("view v(N: int) lazy; v(0); v(N + 1) :- v(N); applied(N) :- log(_), v(N);");
    n.try_run(&[("log", row![1])]).unwrap_err();
}

#[test]
fn older_logs_keep_their_limit() {
    let mut n = node::<Node>(CLEARS);
    n.node.limit_replicated_runs(true);
    n.try_run(&[("log", row![1])]).unwrap_err();
    assert_eq!((n.rows("applied").len(), n.rows("soft").len()), (0, 200));
}
