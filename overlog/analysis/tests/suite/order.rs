//! Points of order, in small programs and in the NameNode's rules.

use super::{file, source};
use overlog_analysis::files;
use overlog_analysis::order::{Analysis, Assumptions, Label, analyze};
use std::collections::{BTreeMap, BTreeSet};

const BASE: &str = "event m(@To: addr, K: int, V: int); event ask(@To: addr, K: int); event out(K: int); timer beat(1s);
table log(K: int, V: int); table cell(K: int, V: int) keys(K); table high(K: int, V: max<int>) keys(K);
table fixed(K: int); view v(K: int); view n(K: int, N: int);
log(K, V) :- m(_, K, V); high(K, V) :- m(_, K, V);";

fn analysis(rule: &str, assumptions: &Assumptions) -> Analysis {
    analyze(
        &files::compile(&[source("p.olg", &format!("{BASE}{rule}"))]).unwrap(),
        assumptions,
    )
    .unwrap()
}

#[test]
fn points_are_classified() {
    for (rule, expected) in [
        ("v(K) :- log(K, V), log(V, _), notin fixed(K);", ""),
        ("out(K) :- ask(_, K), fixed(K);", ""),
        ("out(K) :- beat(_), log(K, _);", ""),
        ("v(K) :- high(K, V), V > 3;", ""),
        (
            "v(K) :- fixed(K), N := count<V> { log(K, V) }, 2 * N > 3;",
            "",
        ),
        ("v(K) :- high(K, V), V < 3;", "aggregation m.K"),
        (
            "v(K) :- fixed(K), N := count<V> { log(K, V) }, N == 3;",
            "aggregation m.K",
        ),
        ("n(V, count<K>) :- log(K, V);", "aggregation m.V"),
        ("n(0, count<K>) :- log(K, _);", "aggregation"),
        ("v(K) :- fixed(K), notin log(K, _);", "negation m.K"),
        (
            "log(K + 1, 0) :- ask(_, K); v(K) :- fixed(K), notin log(K, _);",
            "negation",
        ),
        ("log(K, 0) :- ask(_, K), notin log(K, _);", "negation"),
        ("out(V) :- ask(_, K), log(K, V);", "join m.K"),
        ("cell(K, V) :- m(_, K, V);", "overwrite"),
        ("delete log(K, _) :- ask(_, K);", "deletion"),
        ("update cell(K: K, V += 1) :- ask(_, K);", "increment"),
        ("out(Now) :- ask(_, _), sys_tick(_, Now);", "clock"),
    ] {
        let show = |point: &overlog_analysis::order::Point| {
            point
                .seals
                .iter()
                .fold(point.kind.name().to_owned(), |text, (event, column)| {
                    format!("{text} {event}.{column}")
                })
        };
        let found: Vec<String> = analysis(rule, &Assumptions::default())
            .points
            .iter()
            .map(show)
            .collect();
        assert_eq!(found.join("; "), expected, "{rule}");
    }
}

#[test]
fn labels_follow_the_assumptions() {
    let rule = "out(K) :- ask(_, K), notin log(K, _); fixed(K) :- out(K);";
    let labels = |assumptions: &Assumptions| {
        let labels = analysis(rule, assumptions).labels;
        ["log", "out", "fixed"].map(|name| labels.get(name).copied())
    };
    let mut assumptions = Assumptions::default();
    assert_eq!(
        labels(&assumptions),
        [Label::Async, Label::Run, Label::Run].map(Some)
    );
    assumptions.replicated = true;
    assert_eq!(
        labels(&assumptions),
        [Label::Async, Label::Inst, Label::Diverge].map(Some)
    );
    assert!(
        analysis(rule, &assumptions)
            .graph()
            .contains(r#""log" -> "out" [style=solid, color=red, label="negation"]"#)
    );
    assumptions.seals = vec![("m".to_owned(), "V".to_owned())];
    assert!(!analysis(rule, &assumptions).is_confluent());
    assumptions.seals = vec![("m".to_owned(), "K".to_owned())];
    assert_eq!(labels(&assumptions), [Some(Label::Async); 3]);
    assumptions.ordered = vec!["m".to_owned(), "ask".to_owned()];
    assumptions.seals.clear();
    assert_eq!(labels(&assumptions), [None; 3]);
}

#[test]
fn dedalus_relations_are_tables_if_they_persist() {
    let kinds = |more: &str| {
        let text = format!(
            "m(B, X)@async :- go(A, B, X); log(A, X) :- m(A, X); log(A, X)@next :- log(A, X); {more}"
        );
        let program = files::compile_dedalus(&[source("p.ded", &text)]).unwrap();
        Vec::from_iter(
            analyze(&program, &Assumptions::default())
                .unwrap()
                .points
                .iter()
                .map(|point| point.kind.name()),
        )
    };
    assert_eq!(kinds("both(A) :- log(A, 1), log(A, 2);"), [""; 0]);
    assert_eq!(kinds("both(A) :- m(A, 1), log(A, 2);"), ["join"]);
    assert_eq!(
        kinds("only(A) :- log(A, 1), notin log(A, 2);"),
        ["negation"]
    );
}

const LIST: &str = "overlog/analysis/tests/points_of_order.txt";
const UNEXPLAINED: &str = "UNEXPLAINED";

/// The list has a paragraph for each file: `FILE: EXPLANATION`, then its rules on indented lines.
#[test]
fn the_points_of_order_of_the_namenode_are_explained() {
    let program = files::compile(&[file("namenode/rules/namenode.olg")]).unwrap();
    let analysis = analyze(&program, &Assumptions::default()).unwrap();
    for relation in program
        .relations
        .iter()
        .filter(|relation| format!("{:?}", relation.kind).contains("Replicated"))
    {
        assert_eq!(
            analysis.labels.get(&relation.name),
            None,
            "{} must depend only on the log",
            relation.name
        );
    }
    let mut found: BTreeMap<&str, BTreeMap<&str, BTreeSet<&str>>> = BTreeMap::new();
    for point in &analysis.points {
        let (_, name) = point.file.rsplit_once("namenode/rules/").unwrap();
        found
            .entry(name)
            .or_default()
            .entry(&point.rule)
            .or_default()
            .insert(point.kind.name());
    }
    let listed = file(LIST);
    let mut paragraphs = listed.text.split("\n\n");
    let mut expected = format!("{}\n", paragraphs.next().unwrap().trim_end());
    let explanations: BTreeMap<&str, &str> = paragraphs
        .filter_map(|text| text.split("\n  ").next()?.split_once(": "))
        .collect();
    for (name, rules) in found {
        expected += &format!(
            "\n{name}: {}\n",
            explanations.get(name).unwrap_or(&UNEXPLAINED)
        );
        for (rule, kinds) in rules {
            expected += &format!("  {rule}: {}\n", Vec::from_iter(kinds).join(", "));
        }
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&listed.name, &expected).unwrap();
    } else {
        let only = |these: &str, those: &str| {
            these
                .lines()
                .filter(|line| !those.lines().any(|other| other == *line))
                .collect::<Vec<_>>()
                .join("\n")
        };
        let (new, gone) = (only(&expected, &listed.text), only(&listed.text, &expected));
        assert!(
            expected == listed.text,
            "{LIST} is outdated; see its first lines.\nnew:\n{new}\ngone:\n{gone}"
        );
    }
    assert!(
        !expected.contains(&format!(": {UNEXPLAINED}")),
        "replace {UNEXPLAINED} in {LIST} by an explanation"
    );
}
