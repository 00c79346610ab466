//! Queries with helper statements, evaluated by the oracle.

use super::harness::{check, program, show};
use overlog::api::{Options, Time};
use overlog::{CompiledQuery, Host, Prepared, Value, prepare_query};
use overlog_oracle as oracle;
use proptest::prelude::*;

const PROGRAM: &str = r#"
    record point(X: int, Y: int);
    table link(From: int, To: int);
    table place(Name: string, At: point);
    alias edge = link;
    alias Tail = link.From;
    alias Where = place.At;
    view source(Node: int) lazy;
    event ping(Node: int);
    fn linked(A) :- link(A, _);
    source(A) :- link(A, _);
    link(1, 2); link(2, 3); place("it's", [4, 5]);
"#;

fn prepare(text: &str) -> Result<Prepared, String> {
    let host = Host {
        sources: &[(
            "library",
            "view sys_target(Node: int); sys_target(B) :- link(_, B);",
        )],
        functions: &[],
    };
    prepare_query(&program(PROGRAM), text, &host).map_err(|errors| errors.render())
}

fn answer(text: &str) -> String {
    let Prepared {
        program,
        rule,
        columns,
    } = prepare(text).unwrap_or_else(|why| panic!("{why}"));
    let (functions, sources) = (program.functions.clone(), program.sources.clone());
    let query = CompiledQuery {
        columns,
        rule,
        functions,
        sources,
    };
    let mut node = oracle::Node::new(program, Options::new(Value::addr("me"))).unwrap();
    node.start(true, Time::default()).unwrap();
    let rows: Vec<String> = node.query(&query).unwrap().iter().map(show).collect();
    format!("{}: {}", query.columns.join(" "), rows.join("; "))
}

#[test]
fn helpers_are_views_of_one_query() {
    let closure = "r(A, B) :- link(A, B); r(A, C) :- r(A, B), link(B, C);";
    assert_eq!(answer(closure), "A B: 1, 2; 1, 3; 2, 3");
    assert_eq!(answer(&format!("{closure} ? r(X, 3);")), "X B: 1, 3; 2, 3");
    for (text, expected) in [
        ("n(0); n(X + 1) :- n(X), X < 2; ? n(N);", "N: 0; 1; 2"),
        ("v(1); v('a'); ? v(V);", r#"V: 1; "a""#),
        ("t(N: count<*>, A) :- link(A); ? t(A: 2);", "N A: 1, 2"),
        ("p(P) :- place(_, P); ? r(P.Y) :- p(P);", "P.Y: 5"),
        (
            "const TOP = abs(-3); fn twice(X) = 2 * X; ? Y := twice(TOP);",
            "Y: 6",
        ),
        (
            "view d(N: int, D: min<int>); d(1, 0); d(B, D + 1) :- d(A, D), link(A, B); ? d(3);",
            "N D: 3, 2",
        ),
    ] {
        assert_eq!(answer(text), expected, "{text}");
    }
}

#[test]
fn aggregates_can_be_parts_of_expressions() {
    for (text, expected) in [
        (
            "? r(Mean: sum<B> * 10 / count<*>) :- link(_, B);",
            "Mean: 25",
        ),
        ("? r(A, N: A + count<*>) :- link(A, _);", "A N: 1, 2; 2, 3"),
        ("h(N: max<A> - min<A>) :- link(A, _); ? h(N);", "N: 1"),
        ("? count<*> { link(9, _) };", "count<*> { link(9, _) }: 0"),
        ("? r(A) :- link(A, _), count<*> { link(_, A) } > 0;", "A: 2"),
        (
            "? N := count<*> { link(_, _) } * sum<A> { link(A, _) };",
            "N: 6",
        ),
    ] {
        assert_eq!(answer(text), expected, "{text}");
    }
}

#[test]
fn a_helper_hides_a_name_from_the_query_only() {
    assert_eq!(answer("link(9); ? link(A);"), "A: 9");
    assert_eq!(answer("linked(9); ? linked(A);"), "A: 9");
    assert_eq!(
        answer("link(9); ? source(A), linked(A), sys_target(A);"),
        "A: 2"
    );
}

#[test]
fn a_query_by_released_names_keeps_its_result_columns() {
    for (text, expected) in [
        ("? edge(1);", "Tail To: 1, 2"),
        ("? link(1);", "From To: 1, 2"),
        ("? edge(From: 1);", "From To: 1, 2"),
        ("? r(B) :- link(Tail: 1, To: B), edge(From: 1);", "B: 2"),
        ("? place(N);", r#"Name Where: "it's", [4, 5]"#),
        ("? place(At: P);", r#"Name At: "it's", [4, 5]"#),
        ("edge(9); ? edge(A), link(2, B);", "A B: 9, 3"),
        ("link(9); ? link(A), edge(2, B);", "A B: 9, 3"),
        (
            "fn link(A) = A + 1; ? edge(2, B), C := link(B);",
            "B C: 3, 4",
        ),
    ] {
        assert_eq!(answer(text), expected, "{text}");
    }
    for (text, expected) in [
        ("? edge#insert(Tail: A);", ["Tail", "To"]),
        ("? link#insert(A);", ["From", "To"]),
        ("? place#delete(N);", ["Name", "Where"]),
    ] {
        assert_eq!(prepare(text).unwrap().columns, expected, "{text}");
    }
    let program = program(PROGRAM);
    let link = program.find("link").unwrap();
    assert_eq!(program.find("edge"), Some(link));
    assert_eq!(program.stored_name(link), "edge");
}

#[test]
fn an_alias_needs_a_free_name_and_an_existing_target() {
    for (text, expected) in [
        ("alias old = missing;", "unknown relation missing"),
        ("alias Old = link.Missing;", "link has no column Missing"),
        ("alias place = source;", "place is declared twice"),
        ("alias From = link.To;", "two columns named From"),
        ("alias arc = link;", "at most one alias"),
    ] {
        let error = check(&format!("{PROGRAM} {text}")).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn common_spellings_are_accepted() {
    for (text, expected) in [
        ("?- source(N).", "Node: 1; 2"),
        (
            "end(B) :- link(_, B), not link(B). ?-end(B), B > 2.",
            "B: 3",
        ),
        ("?-1 < A, link(A, 2)", "A: 1"),
        (r"? r(P.X) :- place('it\'s', P).", "P.X: 4"),
        (
            "? L := [2B, 1kb, 1.5K, 1MB, 1MiB, 30d / 1h, 1w / 1d]",
            "L: [2, 1024, 1536, 1048576, 1048576, 720, 7]",
        ),
    ] {
        assert_eq!(answer(text), expected, "{text}");
    }
    assert_eq!(
        prepare("? link#delete(A);").unwrap().columns,
        ["From", "To"]
    );
}

#[test]
fn invalid_helpers_have_diagnostics() {
    for (text, expected) in [
        ("a(X) :- link(X), not a(X); ? a(X);", "OLG0601"),
        (
            "a(N) :- place(N); ? a(N), N > 1;",
            "cannot apply `>` to string and int",
        ),
        ("a(1); a(1, 2); ? a(X);", "OLG0203"),
        ("a(X) :- ping(X); ? a(X);", "move the event to the query"),
        ("link(A) :- link(A, 2); ? link(A);", "another name"),
        ("delete link(A) :- link(A); ? link(A);", "read-only"),
        ("table t(A: int); ? t(A);", "read-only"),
        ("sys_target(1); ? link(A);", "reserved"),
        ("view v(A: int);", "must be a query"),
        ("a(X) :- link(X); ? a#insert(A);", "helper of this query"),
        ("SELECT * FROM link;", "not SQL"),
        ("? link(A) and A > 1;", "a comma means"),
        ("? link(A), !source(A);", "not source(..)"),
        ("? X := 9000PB;", "does not fit"),
    ] {
        let error = prepare(text).expect_err(text);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn oversized_queries_are_refused() {
    let doubling: String = (0..60)
        .map(|n| format!("const C{} = [C{n}, C{n}];", n + 1))
        .collect();
    for text in [
        " ".repeat(1 << 20),
        "a(1);".repeat(5000),
        "a(X) :- link(X);".repeat(300),
        "link(X),".repeat(300) + "true",
        "a(range(0, 100000));".repeat(1000),
        format!("const C0 = 1; {doubling} ? X := C60;"),
        format!(
            "fn f() = '{}'; ? X := [{}1];",
            "x".repeat(100_000),
            "f(),".repeat(1000)
        ),
    ] {
        let error = prepare(&text).unwrap_err();
        assert!(error.contains("OLG0011") && error.len() < 10_000, "{error}");
    }
}

const PIECES: &[&str] = &[
    "a(X)",
    "a(1, 'é')",
    "link(X, Y)",
    "a#insert(X)",
    "a(count<X>)",
    "view a(X: int)",
    "const AB = 1",
    "fn a(X)",
    ":-",
    ":-",
    ";",
    ";",
    ".",
    ",",
    "?",
    "?-",
    "not",
    "'",
    "1MB",
];

proptest! {
    #[test]
    fn a_refused_query_has_a_diagnostic(pieces in prop::collection::vec(prop::sample::select(PIECES), 0..9)) {
        let outcome = prepare(&pieces.join(" "));
        prop_assert!(outcome.err().is_none_or(|error| error.starts_with("error[")));
    }
}
