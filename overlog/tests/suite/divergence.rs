//! A view that does not converge is unavailable: rules and queries can read neither its rows nor their absence.

use super::harness::Host;
use super::subject::Subject;
use overlog::api::{Options, RunError};
use overlog::node::Node;

on_all_engines!(
    no_rule_reads_an_unavailable_view,
    a_view_is_available_again_once_it_converges,
    a_diverging_view_is_reported_once_for_its_rules,
    edges_and_invariants_wait_until_their_view_is_available,
    a_rolled_back_run_leaves_views_available,
    a_view_that_converges_at_the_iteration_limit_is_available,
);

/// From 6 on there is no end.
const UP: &str = "table from(X: int); event add(X: int); event drop(X: int); from(X) :- add(X); delete from(X) :- drop(X);
    view up(X: int) kept; begin: up(X) :- from(X); climb: up(X + 1) :- up(X), X != 5;
    view most(X: int) kept; most(max<X>) :- up(X); view odd(X: int) lazy; odd(X) :- up(X), X % 2 == 1;";

fn ten_rounds(options: &mut Options) {
    options.max_rounds = 10;
}

fn no_rule_reads_an_unavailable_view<S: Subject>() {
    for body in [
        "up(X)",
        "notin up(X)",
        "notin up(_)",
        "N := count<Y> { up(Y) }, N == 0",
        "most(X)",
        "notin most(X)",
        "odd(X)",
        "notin odd(X)",
    ] {
        let text = format!(
            "{UP} event ask(X: int); table yes(X: int); event other(X: int); table heard(X: int);
             reader: yes(X) :- ask(X), {body}; heard(X) :- other(X); heard(X) :- ask(X);"
        );
        let mut n = Host::<S>::with(&text, ten_rounds);
        n.run(&[("add", row![1])]);
        n.run(&[("ask", row![1])]);
        n.run(&[("add", row![6])]);
        let error = n.try_run(&[("ask", row![100])]).unwrap_err();
        let RunError::View { rule, reason } = &error else {
            panic!("{body}: {error}");
        };
        assert_eq!(rule, "reader", "{body}");
        assert_eq!(
            reason,
            "view up did not converge after 10 iterations (rules: begin, climb)"
        );
        // It had no effect, and others go on.
        n.run(&[("other", row![3])]);
        assert_eq!(n.rows("heard"), ["1", "3"], "{body}");
        for query in [
            format!("? q(X) :- heard(X), {body};"),
            "? q(X) :- most(X);".to_owned(),
        ] {
            let why = n.node.query(&query).unwrap_err();
            assert!(why.contains("did not converge"), "{query}: {why}");
        }
        for view in ["up", "most", "odd"] {
            assert!(
                n.node.rows(n.program.find(view).unwrap()).is_err(),
                "{view}"
            );
        }
    }
}

fn a_view_is_available_again_once_it_converges<S: Subject>() {
    let text =
        format!("{UP} event ask(X: int); event free(X: int); free(X) :- ask(X), notin up(X);");
    let mut n = Host::<S>::with(&text, ten_rounds);
    n.run(&[("add", row![3]), ("add", row![6])]);
    assert!(n.try_run(&[("ask", row![9])]).is_err());
    // What changes meanwhile is not lost.
    n.run(&[("add", row![2])]);
    n.run(&[("drop", row![6])]);
    n.run(&[("ask", row![9]), ("ask", row![4])]);
    assert_eq!(n.seen("free"), ["9"]);
    assert_eq!(n.rows("up"), ["2", "3", "4", "5"]);
    assert_eq!(n.rows("most"), ["5"]);
    assert_eq!(n.rows("odd"), ["3", "5"]);
}

fn a_diverging_view_is_reported_once_for_its_rules<S: Subject>() {
    let mut n = Host::<S>::with(UP, ten_rounds);
    for _ in 0..2 {
        n.run(&[("add", row![6])]);
        assert_eq!(n.failed(), ["begin", "climb"]);
        n.run(&[("add", row![7])]);
        assert!(n.failed().is_empty());
        n.run(&[("drop", row![6]), ("drop", row![7])]);
        assert!(n.failed().is_empty());
    }
}

fn edges_and_invariants_wait_until_their_view_is_available<S: Subject>() {
    let text = format!(
        "{UP} event came(X: int); event went(X: int); came(X) :- up#insert(X); went(X) :- most#delete(X);
         invariant low(X) :- most(X), X > 4;"
    );
    let mut n = Host::<S>::with(&text, ten_rounds);
    n.run(&[("add", row![4])]);
    assert_eq!(
        (n.seen("came"), n.violations()),
        (
            vec!["4".to_owned(), "5".to_owned()],
            vec!["low(5)".to_owned()]
        )
    );
    n.run(&[("add", row![6])]);
    n.run(&[("add", row![3]), ("drop", row![4])]);
    assert!(n.seen("came").is_empty() && n.seen("went").is_empty() && n.violations().is_empty());
    n.run(&[("drop", row![6])]);
    // The net of it all.
    assert_eq!(
        (n.seen("came"), n.seen("went").len()),
        (vec!["3".to_owned()], 0)
    );
}

fn a_rolled_back_run_leaves_views_available<S: Subject>() {
    let text = format!(
        "{UP} event ask(X: int); event yes(X: int); yes(X) :- ask(X), up(X); next ask(X) :- add(X);"
    );
    let mut n = Host::<S>::with(&text, ten_rounds);
    n.run(&[("add", row![5])]);
    // The first tick puts the view over its limit, and the second reads it.
    std::assert_matches!(n.try_run(&[("add", row![6])]), Err(RunError::View { .. }));
    n.run(&[("ask", row![5]), ("ask", row![6])]);
    assert_eq!(
        (n.seen("yes"), n.rows("from")),
        (vec!["5".to_owned()], vec!["5".to_owned()])
    );
}

fn a_view_that_converges_at_the_iteration_limit_is_available<S: Subject>() {
    let text = "table edge(A: int, B: int); event add(A: int, B: int); edge(A, B) :- add(A, B);
        view to(A: int) kept; to(0) :- edge(_, _); to(B) :- to(A), edge(A, B);";
    let mut n = Host::<S>::with(text, |o| o.max_rounds = 5);
    // The first round finds 0, the fifth 4.
    let edges: Vec<_> = (0..4).map(|a| ("add", row![a, a + 1])).collect();
    n.run(&edges);
    assert_eq!(n.rows("to"), ["0", "1", "2", "3", "4"]);
    n.run(&[("add", row![4, 5])]);
    assert!(n.node.rows(n.program.find("to").unwrap()).is_err());
    // Shorter ways make it fit.
    n.run(&[("add", row![0, 4])]);
    assert_eq!(n.rows("to").len(), 6);
}

#[test]
fn a_subscription_reports_an_unavailable_view() {
    let mut n = Host::<Node>::with(UP, ten_rounds);
    n.run(&[("add", row![5])]);
    let query = "? q(X) :- odd(X);";
    let query = overlog::prepare_query(&n.program, query, &Default::default()).unwrap();
    let limits = overlog::Limits {
        steps: 1 << 20,
        bytes: 1 << 20,
    };
    let subscribe = |n: &mut Host<Node>| {
        let mut stream = n.node.follow(&query, true, limits)?;
        assert_eq!(n.node.advance(&mut stream, 1 << 20)?.added.len(), 1);
        Ok::<_, String>(stream)
    };
    let mut stream = subscribe(&mut n).unwrap();
    n.run(&[("add", row![6])]);
    let why = n.node.advance(&mut stream, 1 << 20).unwrap_err();
    assert!(why.contains("up did not converge"), "{why}");
    assert!(subscribe(&mut n).is_err());
    n.run(&[("drop", row![6])]);
    assert!(subscribe(&mut n).is_ok());
}
