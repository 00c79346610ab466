//! Constants, functions, enumerations, records and list patterns.

use super::harness::Host;
use super::subject::Subject;
use overlog::{Limits, Node, Row, Selection, Status, Value, prepare_query};

on_all_engines!(
    columns_at_the_end_may_be_left_out,
    a_constant_is_its_value_everywhere,
    a_function_is_inlined_at_its_call_site,
    a_predicate_binds_unbound_arguments,
    a_negated_predicate_holds_if_it_has_no_solution,
    predicate_variables_are_local,
    an_event_in_a_predicate_triggers_the_rule,
    an_enumeration_value_is_a_string,
    order_returns_the_position_in_the_enumeration,
    a_pattern_destructures_a_list,
    a_value_of_another_shape_does_not_match_a_pattern,
    a_list_of_bound_variables_is_a_value,
    list_elements_are_destructured,
    a_pattern_under_notin,
    a_record_is_a_list_of_its_fields,
    a_record_is_destructured_by_field_name,
    a_query_can_use_the_programs_definitions,
);

fn list(items: Vec<Value>) -> Value {
    Value::list(items)
}

fn columns_at_the_end_may_be_left_out<S: Subject>() {
    let mut n = Host::<S>::new(
        "table t(A: int, B: int, C: int) keys(A, B); t(1, 1, 1); t(1, 2, 1); t(2, 1, 1);
         event e(A: int); event has(A: int); event none(A: int);
         has(A) :- e(A), t(A); none(A) :- e(A), notin t(A); delete t(A) :- e(A);",
    );
    n.run(&[("e", row![1]), ("e", row![3])]);
    assert_eq!(
        (n.seen("has"), n.seen("none")),
        (vec!["1".into()], vec!["3".into()])
    );
    assert_eq!(n.rows("t"), ["2, 1, 1"]);
}

fn a_constant_is_its_value_everywhere<S: Subject>() {
    let mut n = Host::<S>::new(
        "table t(A: int); t(MODE); t(SMALL); const MODE = SMALL * 0o10; const SMALL = 0o11;
         event e(A: int); event small(A: int); small(A) :- e(A), A < MODE, t(SMALL);",
    );
    assert_eq!(n.rows("t"), ["9", "72"]);
    n.run(&[("e", row![71]), ("e", row![72])]);
    assert_eq!(n.seen("small"), ["71"]);
}

fn a_function_is_inlined_at_its_call_site<S: Subject>() {
    let mut n = Host::<S>::new(
        "fn quarter(X) = half(half(X)); fn half(X) = X / 2; fn even(X) = X % 2 == 0;
         event e(X: int); event f(X: int, Y: int); event odd(X: int);
         f(X, quarter(X + 2)) :- e(X), even(half(X)); odd(X) :- e(X), notin even(X);",
    );
    n.run(&[("e", row![8]), ("e", row![10]), ("e", row![9])]);
    assert_eq!(n.seen("f"), ["8, 2", "9, 2"]);
    assert_eq!(n.seen("odd"), ["9"]);
}

const FAMILY: &str = "table parent(C: string, P: string); parent(\"ada\", \"byron\"); parent(\"byron\", \"jack\");
     fn grandparent(C, G) :- parent(C, P), parent(P, G); event e(X: string); event f(X: string, Y: string);";

fn a_predicate_binds_unbound_arguments<S: Subject>() {
    let mut n = Host::<S>::new(&format!(
        "{FAMILY} f(X, G) :- e(X), grandparent(X, G); f(C, X) :- e(X), grandparent(C, X); f(X, \"?\") :- e(X), grandparent(\"ada\", _);"
    ));
    n.run(&[("e", row!["ada"]), ("e", row!["jack"])]);
    assert_eq!(
        n.seen("f"),
        ["\"ada\", \"?\"", "\"ada\", \"jack\"", "\"jack\", \"?\""]
    );
}

fn a_negated_predicate_holds_if_it_has_no_solution<S: Subject>() {
    let mut n = Host::<S>::new(&format!(
        "{FAMILY} fn child(C) :- parent(C, _);
         f(X, \"no grandparent\") :- e(X), notin grandparent(X, G); f(X, \"no child\") :- e(X), notin child(X);"
    ));
    n.run(&[
        ("e", row!["ada"]),
        ("e", row!["byron"]),
        ("e", row!["jack"]),
    ]);
    assert_eq!(
        n.seen("f"),
        [
            "\"byron\", \"no grandparent\"",
            "\"jack\", \"no child\"",
            "\"jack\", \"no grandparent\""
        ]
    );
}

fn predicate_variables_are_local<S: Subject>() {
    let mut n = Host::<S>::new(&format!(
        "{FAMILY} f(P, G) :- e(P), grandparent(\"ada\", G), grandparent(X, G), X != P;"
    ));
    n.run(&[("e", row!["eve"])]);
    assert_eq!(n.seen("f"), ["\"eve\", \"jack\""]);
}

fn an_event_in_a_predicate_triggers_the_rule<S: Subject>() {
    let mut n = Host::<S>::new(
        "event e(A: int); event f(A: int); table t(A: int); fn comes(X) :- e(Y), X := Y + 1; t(X) :- comes(X); f(3) :- comes(3);",
    );
    n.run(&[("e", row![1]), ("e", row![2])]);
    assert_eq!(
        (n.rows("t"), n.seen("f")),
        (vec!["2".into(), "3".into()], vec!["3".into()])
    );
}

fn an_enumeration_value_is_a_string<S: Subject>() {
    let mut n = Host::<S>::new(
        "words kind = file | dir | symlink; table inode(Ino: int, Kind: kind) keys(Ino); inode(1, dir); inode(2, \"file\");
         event e(K: kind); event f(Ino: int, K: string); f(I, K) :- e(K), inode(I, K), K in [file, dir]; f(I, dir) :- e(_), inode(I, K), K != dir;",
    );
    n.run(&[("e", row!["dir"])]);
    assert_eq!(n.seen("f"), ["1, \"dir\"", "2, \"dir\""]);
}

fn order_returns_the_position_in_the_enumeration<S: Subject>() {
    let mut n = Host::<S>::new(
        "words errno = EPERM | ENOENT | EACCES | EEXIST | ENOTDIR; event fails(E: errno); event first(At: int, E: errno);
         event places(L: list); places(list<[order(E), E]>) :- fails(E);
         first(order(E), E) :- W := min<[order(X), X]> { fails(X) }, fails(E), [_, E] := W, order(ENOTDIR) == 4;",
    );
    let all = ["ENOTDIR", "EACCES", "EWHAT", "EEXIST", "ENOENT"];
    n.run(&all.map(|e| ("fails", row![e])));
    assert_eq!(n.seen("first"), ["1, \"ENOENT\""]);
    assert_eq!(
        n.seen("places"),
        ["[[1, \"ENOENT\"], [2, \"EACCES\"], [3, \"EEXIST\"], [4, \"ENOTDIR\"], [5, \"EWHAT\"]]"]
    );
}

fn a_pattern_destructures_a_list<S: Subject>() {
    let mut n = Host::<S>::new(
        "event e(L: list); event two(A: any, B: any); event more(A: any); event deep(A: any); event named(A: any);
         two(A, B) :- e([A, B]); more(A) :- e([A, _, ..]); deep(A) :- e([1, [A, A + 1]]); named(A) :- e(L), [_, A, 3] := L;",
    );
    let deep = list(row![2, 3]);
    n.run(&[
        ("e", vec![list(row![1])]),
        ("e", vec![list(row![1, 2])]),
        ("e", vec![list(row![1, 2, 3])]),
        ("e", vec![list(vec![Value::Int(1), deep])]),
    ]);
    assert_eq!(n.seen("two"), ["1, 2", "1, [2, 3]"]);
    assert_eq!(n.seen("more"), ["1"]);
    assert_eq!(n.seen("deep"), ["2"]);
    assert_eq!(n.seen("named"), ["2"]);
}

fn a_value_of_another_shape_does_not_match_a_pattern<S: Subject>() {
    let mut n = Host::<S>::new(
        "event e(X: any); event f(A: any); table t(X: any); t(X) :- e(X); view v(A: any) kept; view w(A: any) lazy;
         f(A) :- e([A, _]); v(A) :- t([A, _]); w(A) :- t([A, _]);",
    );
    n.run(&[
        ("e", row!["ab"]),
        ("e", row![2]),
        ("e", vec![list(vec![])]),
        ("e", vec![list(row![7, 8])]),
    ]);
    assert_eq!((n.seen("f"), n.failed()), (vec!["7".into()], vec![]));
    assert_eq!(
        (n.rows("v"), n.rows("w")),
        (vec!["7".into()], vec!["7".into()])
    );
}

fn a_list_of_bound_variables_is_a_value<S: Subject>() {
    let mut n = Host::<S>::new(
        "table at(Key: list, V: int) keys(Key); at([1, 2], 5); at([2, 1], 6); event e(A: int, B: int); event f(V: int);
         f(V) :- e(A, B), at([A, B], V);",
    );
    n.run(&[("e", row![1, 2]), ("e", row![1, 3])]);
    assert_eq!(n.seen("f"), ["5"]);
}

fn list_elements_are_destructured<S: Subject>() {
    let mut n = Host::<S>::new(
        "event e(L: list); event pair(A: any, B: any); event at(I: int, A: any);
         pair(A, B) :- e(L), [A, B] in L; at(I, A) :- e(L), I, [A, ..] in L;",
    );
    let (one, two) = (list(row![1]), list(row![2, 3]));
    n.run(&[("e", vec![list(vec![one, Value::Int(9), two])])]);
    assert_eq!(n.seen("pair"), ["2, 3"]);
    assert_eq!(n.seen("at"), ["0, 1", "2, 2"]);
}

fn a_pattern_under_notin<S: Subject>() {
    let mut n = Host::<S>::new(
        "table t(L: list); t([1, 2]); t([3]); event e(A: int); event none(A: int); none(A) :- e(A), notin t([A, _]);",
    );
    n.run(&[("e", row![1]), ("e", row![3])]);
    assert_eq!(n.seen("none"), ["3"]);
}

const RECORDS: &str = "record caller(Uid: int, Gid: int, Groups: list); words kind = file | dir;
     record attr(Kind: kind, Nlink: int, Owner: caller); event e(Who: caller); event f(A: attr); event g(A: any, B: any);";

fn a_record_is_a_list_of_its_fields<S: Subject>() {
    let mut n = Host::<S>::new(&format!(
        "{RECORDS} f(attr(Nlink: 1, Kind: dir, Owner: W)) :- e(W); g(W.Gid, A.Owner.Uid + A.Nlink) :- e(W), f(A);
         next g(A with {{ Nlink: A.Nlink + 1, Kind: file }}, 0) :- f(A);"
    ));
    n.run(&[("e", vec![list(vec![7.into(), 8.into(), list(vec![])])])]);
    assert_eq!(n.seen("f"), ["[\"dir\", 1, [7, 8, []]]"]);
    assert_eq!(n.seen("g"), ["8, 8", "[\"file\", 2, [7, 8, []]], 0"]);
}

fn a_record_is_destructured_by_field_name<S: Subject>() {
    let mut n = Host::<S>::new(&format!(
        "{RECORDS} g(U, Gs) :- e(caller(Uid: U, Groups: Gs)); g(0, 0) :- e(caller(Gid: 9)); g(1, L) :- e(W), caller(8, _, L) := W;"
    ));
    n.run(&[
        ("e", vec![list(vec![7.into(), 8.into(), list(vec![])])]),
        ("e", vec![list(vec![8.into(), 9.into(), list(row![1])])]),
    ]);
    assert_eq!(n.seen("g"), ["0, 0", "1, [1]", "7, []", "8, [1]"]);
}

fn a_query_can_use_the_programs_definitions<S: Subject>() {
    let mut n = Host::<S>::new(
        "words kind = file | dir; const ROOT = 1; table inode(Ino: int, Kind: kind, At: list) keys(Ino); inode(ROOT, dir, [1, 2]); inode(2, file, [3, 4]);
         fn is_file(I) :- inode(I, file);",
    );
    let mut ask = |query: &str| {
        let rows = n.node.query(query).unwrap();
        rows.iter().map(super::harness::show).collect::<Vec<_>>()
    };
    assert_eq!(ask("is_file(I)"), ["2"]);
    assert_eq!(ask("inode(ROOT)"), ["1, \"dir\", [1, 2]"]);
    assert_eq!(ask("inode(I, K, [A, _]), K != dir"), ["2, \"file\", 3"]);
    assert_eq!(ask("inode(At: [3, _])"), ["2, \"file\", [3, 4]"]);
}

/// The rows of a query, and the number of slices of 100 steps that it took.
fn in_slices(node: &mut Node, text: &str) -> Result<(Vec<Row>, i64), String> {
    let query = prepare_query(node.program(), text, &Default::default()).map_err(|d| d.render())?;
    let limits = Limits {
        steps: 1_000_000_000,
        bytes: 128 << 20,
    };
    let mut stream = node.select(&query, &Selection::default(), limits)?;
    let (mut rows, mut slices) = (Vec::new(), 0);
    loop {
        let page = node.advance(&mut stream, 100)?;
        rows.extend(page.added);
        slices += 1;
        if page.status == Status::Finished {
            return Ok((rows, slices));
        }
    }
}

#[test]
fn a_large_on_demand_view_is_evaluated_in_slices() {
    const NAMES: i64 = 3_000;
    let mut n = Host::<Node>::new(
        "table name(Dir: int, Name: string, Ino: int) keys(Dir, Name); event makes(Dir: int, Name: string, Ino: int);
         name(D, N, I) :- makes(D, N, I);
         view path(Path: string, Ino: int) lazy; path(\"\", 1); path(Above + \"/\" + N, I) :- name(D, N, I), path(Above, D);
         view long(Path: string, Ino: int) lazy; long(P, I) :- path(P, I), size(P) > 2;",
    );
    let made = (2..2 + NAMES).map(|i| {
        (
            "makes",
            vec![(i / 10).max(1).into(), Value::str(i.to_string()), i.into()],
        )
    });
    n.run(&made.collect::<Vec<_>>());
    let (rows, slices) = in_slices(&mut n.node, "long(P, I)").unwrap();
    assert_eq!(rows.len(), 2_992);
    // Each name is looked at in both views and in the answer.
    assert!(slices > 3 * NAMES / 100, "{slices}");
}

#[test]
fn a_query_without_tables_runs_in_slices() {
    let mut n = Host::<Node>::new("table t(A: int) keys(A);");
    for (text, least) in [
        (
            "? x(A) :- A in range(0, 300), B in range(0, 300), A + B < 0;",
            900,
        ),
        ("? x(A) :- A in range(0, 50), A in range(A + 1, 1000);", 50),
        (
            "? x(A) :- A in range(0, 50), size(sort(range(A, 10000))) < A;",
            50,
        ),
        (
            "? x(N) :- N := count<*> { A in range(0, 300), B in range(0, 300) }, N < 0;",
            900,
        ),
    ] {
        let (rows, slices) = in_slices(&mut n.node, text).unwrap();
        assert_eq!(rows, []);
        assert!(slices >= least, "{text}: {slices}");
    }
}

#[test]
fn a_query_stays_within_its_memory_budget() {
    let mut n = Host::<Node>::new("table t(A: any) keys(A);");
    let mut failure = |text: &str| in_slices(&mut n.node, text).unwrap_err();
    // Each is twice as long as the one before.
    let mut doubling = "? x(size(A40)) :- A0 := \"aaaaaaaa\"".to_owned();
    for n in 1..=40 {
        doubling += &format!(", A{n} := [A{0}, A{0}]", n - 1);
    }
    let why = failure(&(doubling + ";"));
    assert!(why.contains("bytes") || why.contains("MiB"), "{why}");
    let many = "notin t(range(0, 1000000)), ".repeat(100);
    let why = failure(&format!("? x(1) :- {many} 1 == 1;"));
    assert!(why.contains("MiB"), "{why}");
    let mut lists = "? x(1) :- A0 in range(0, 1000000)".to_owned();
    for n in 1..=100 {
        lists += &format!(", A{n} in range(0, 1000000)");
    }
    let why = failure(&(lists + ";"));
    assert!(why.contains("MiB"), "{why}");
}
