//! The Dedalus dialect and its fault model.

use super::{run, searched, setup, source};
use overlog_analysis::{Bounds, Model, Strategy, Verdict};

fn rows(text: &str, eot: u32, faults: &[&str]) -> String {
    let faults: Vec<String> = faults.iter().map(|fault| (*fault).to_owned()).collect();
    run(
        &setup(vec![source("p.ded", text)], "a b"),
        Some(eot),
        &faults,
    )
    .unwrap()
    .join(" ")
}

#[test]
fn rows_last_one_round_unless_a_rule_carries_them() {
    let text = r#"n("a", 2 + 3 * 2)@1; once("a")@1; /* c */ n(A, X - 1)@next :- n(A, X), X >= 7; // c
        was(A, X) :- n(A, X)@2, notin once(A); all(A, count<X>, max<X>) :- was(A, X), was(A, _);"#;
    assert_eq!(rows(text, 1, &[]), r#"n("a", 8); once("a");"#);
    assert_eq!(
        rows(text, 3, &[]),
        r#"n("a", 6); was("a", 7); all("a", 1, 7);"#
    );
    assert_eq!(rows(text, 4, &[]), r#"was("a", 7); all("a", 1, 7);"#);
}

#[test]
fn a_crashed_node_computes_but_does_not_send() {
    let text = r#"n("a", 0)@1; n(A, X + 1)@next :- n(A, X); got("b", X)@async :- n(A, X);"#;
    assert_eq!(rows(text, 3, &[]), r#"n("a", 2); got("b", 1);"#);
    assert_eq!(
        rows(text, 3, &["crash a 2"]),
        r#"crash("a", "a", 2); crash("b", "a", 2); n("a", 2);"#
    );
    assert!(rows(text, 2, &["crash a 2", "crash b 1"]).ends_with(r#"got("b", 0);"#));
}

#[test]
fn messages_are_lost_only_before_eff_and_between_nodes() {
    let verdict = |to: &str, eff| {
        let text = format!(
            r#"go("a")@2; got("{to}")@async :- go(A); pre(1) :- go(_)@2; post(1) :- got(_);"#
        );
        let model = Model::load(&setup(vec![source("p.ded", &text)], "a b")).unwrap();
        searched(&model, Strategy::Exhaustive, &Bounds::new(3, eff, 0)).verdict
    };
    assert_eq!(verdict("b", 3), Verdict::Counterexample);
    assert_eq!(verdict("b", 2), Verdict::Exhausted);
    assert_eq!(verdict("a", 3), Verdict::Exhausted);
    assert_eq!(verdict("nobody", 3), Verdict::Vacuous);
}

#[test]
fn invalid_programs_have_positions() {
    for (text, message, place) in [
        (
            "p(\"a\")@1\nq(X) :- p(X);",
            "expected `:-` or `;`, found `q`",
            "2:1",
        ),
        ("p(\"a\");", "the fact p has no round", "1:1"),
        ("q(X, Y) :- p(X);", "Y is not bound", "1:6"),
        (
            "p(1)@1;\nq(X) :- p(X, _);",
            "p has 2 columns here and 1 elsewhere",
            "2:9",
        ),
        (
            "q(X) :- p(X), notin q(X);",
            "q depends on itself through negation",
            "1:1",
        ),
        ("q(X) :- p(X)@next;", "not allowed in a body", "1:9"),
        (
            "q(X)@later :- p(X);",
            "expected `next`, `async` or a round",
            "1:6",
        ),
        (
            "include \"none.ded\";",
            "included file none.ded was not found",
            "1:1",
        ),
        ("p(\"a)@1;", "both its quotes", "1:3"),
        ("p(99999999999999999999)@1;", "a 64-bit integer", "1:3"),
    ] {
        let error = run(&setup(vec![source("p.ded", text)], "a"), Some(1), &[]).unwrap_err();
        assert!(
            error.contains(message) && error.contains(&format!("p.ded:{place}")),
            "{error}"
        );
    }
}
