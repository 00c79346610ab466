//! Explanations: examples, and random programs in which the oracle checks every step.

mod verify;

use super::compare::{Seen, Step, Stored};
use super::harness::{Host, prepare};
use super::properties::for_all_seeing;
use super::streams::drain;
use overlog::ir::Program;
use overlog::node::Node;
use overlog::query::Limits;
use overlog::{Row, Value, provenance};
use overlog_oracle as oracle;
use std::iter::Peekable;
use std::sync::Arc;
use verify::Verifier;

#[derive(Debug)]
struct Tree {
    kind: String,
    text: String,
    rule: String,
    source: String,
    detail: String,
    query: String,
    children: Vec<Tree>,
}

fn forest(rows: &mut Peekable<impl Iterator<Item = Vec<Value>>>, depth: i64) -> Vec<Tree> {
    let mut trees = Vec::new();
    while let Some(row) = rows.next_if(|row| row[0] == Value::Int(depth)) {
        let [kind, text, rule, source, detail, query] = std::array::from_fn(|at| {
            String::from_utf8(row[at + 1].as_bytes().unwrap().to_vec()).unwrap()
        });
        let children = forest(rows, depth + 1);
        trees.push(Tree {
            kind,
            text,
            rule,
            source,
            detail,
            query,
            children,
        });
    }
    trees
}

fn explain(node: &mut Node, query: &str) -> Vec<Tree> {
    let limits = Limits {
        steps: 100_000_000,
        bytes: 64 << 20,
    };
    let query = prepare(node.program(), query);
    let mut stream = provenance::why(node, &query, 20, limits).unwrap();
    let rows = drain(node, &mut stream).unwrap();
    let mut rows = rows.iter().map(Row::values).peekable();
    let trees = forest(&mut rows, 0);
    assert_eq!(rows.next(), None, "not in preorder");
    trees
}

fn flatten(trees: &[Tree]) -> Vec<&Tree> {
    trees
        .iter()
        .flat_map(|tree| [vec![tree], flatten(&tree.children)].concat())
        .collect()
}

/// The lines of the given kinds.
fn lines(program: &str, query: &str, kinds: &str) -> Vec<String> {
    let trees = explain(&mut Host::<Node>::new(program).node, query);
    let wanted = flatten(&trees)
        .into_iter()
        .filter(|tree| kinds.contains(&tree.kind));
    wanted
        .map(|tree| format!("{} {}", tree.kind, tree.text))
        .collect()
}

const GRAPH: &str = "table edge(A: int, B: int);
    edge(1, 2); edge(2, 1); edge(2, 3); edge(3, 3); edge(3, 9);
    view reach(A: int, B: int) kept;
    // Paths compose.
    step: reach(A, C) :- reach(A, B), reach(B, C);
    base: reach(A, B) :- edge(A, B);";

#[test]
fn a_proof_in_a_cyclic_graph_ends_in_stored_rows() {
    assert_eq!(
        lines(GRAPH, "reach(1, 3)", "stored repeated unknown"),
        ["stored edge(1, 2)", "stored edge(2, 3)"]
    );
    let trees = explain(&mut Host::<Node>::new(GRAPH).node, "reach(1, 3)");
    let step = &trees[0].children[0];
    assert_eq!(step.source, "test.olg:5");
    assert!(
        step.detail
            .starts_with("// Paths compose.\nstep: reach(A, C) :- "),
        "{step:?}"
    );
}

#[test]
fn the_search_widens_when_the_first_instances_are_circular() {
    let program = "view edge(A: int, B: int) kept; table hub(A: int); hub(0);
        edge(A, B) :- hub(A), B in range(1, 100);
        edge(B, A) :- hub(A), B in range(1, 100);
        view reached(A: int) kept; reached(70);
        reached(B) :- reached(A), edge(A, B);";
    assert_eq!(
        lines(program, "reached(0)", "fact unknown"),
        ["fact reached(70)"]
    );
}

#[test]
fn a_truncated_proof_continues_through_its_query() {
    let mut node = Host::<Node>::new(GRAPH).node;
    let query = "up(A) :- edge(A, 2); up(N + 1) :- up(N), N < 80; ? up(80);";
    let trees = explain(&mut node, query);
    let rest = flatten(&trees)
        .into_iter()
        .find(|tree| tree.kind == "omitted");
    let trees = explain(&mut node, &rest.unwrap().query);
    assert!(flatten(&trees).iter().any(|tree| tree.text == "edge(1, 2)"));
}

#[test]
fn extremes_are_explained_by_their_witnesses() {
    for aggregate in ["max<B>", "min<0 - B>", "argmax<B, A>", "top<1, [B, A]>"] {
        assert_eq!(
            lines(
                GRAPH,
                &format!("? r({aggregate}) :- edge(A, B);"),
                "stored omitted"
            ),
            ["stored edge(3, 9)", "omitted 4 of 5 contributions"]
        );
    }
}

#[test]
fn why_not_shows_the_nearest_value_and_the_blocking_row() {
    let kinds = "stored failed blocked";
    assert_eq!(
        lines(GRAPH, "edge(A, B), B > 10", kinds),
        ["stored edge(3, 9)", "failed 9 > 10"]
    );
    assert_eq!(
        lines(GRAPH, "edge(1, B), notin reach(B, 3)", kinds),
        [
            "stored edge(1, 2)",
            "blocked notin reach(2, 3)",
            "stored edge(2, 3)"
        ]
    );
}

#[test]
fn why_not_follows_a_concatenation_and_reports_truncation_as_unknown() {
    let program = r#"table child(Parent: int, Name: string, Id: int); child(0, "a", 1);
        view name(Text: string, Id: int) lazy; name("top", 0);
        name(Above + "::" + Name, Id) :- child(Parent, Name, Id), name(Above, Parent);"#;
    let last = |name: &str| {
        lines(
            program,
            &format!("name({name:?}, _)"),
            "missing failed unknown",
        )
        .pop()
        .unwrap()
    };
    assert_eq!(last("top::a::b::c"), r#"missing child(1, "b", _)"#);
    assert_eq!(last("other::a"), r#"failed the head cannot match "other""#);
    assert!(last(&format!("top{}", "::x".repeat(50))).starts_with("unknown"));
}

fn verify_program(program: Program, steps: &[Step]) -> Result<Seen, String> {
    let program = Arc::new(program);
    let mut engine = Stored::<Node>::new(&program);
    let mut oracle = Stored::<oracle::Node>::new(&program);
    for step in std::iter::once(None).chain(steps.iter().map(Some)) {
        assert_eq!(engine.step(step).is_ok(), oracle.step(step).is_ok());
    }
    let mut seen = Seen::new();
    for view in program
        .relations
        .iter()
        .filter(|r| r.is_view() && !r.name.starts_with('$'))
    {
        let mut queries = vec![format!(
            "{}({})",
            view.name,
            vec!["_"; view.columns.len()].join(", ")
        )];
        for column in &view.columns {
            for value in row![0, 2, "ab"]
                .iter()
                .filter(|value| column.ty.admits(value))
            {
                queries.push(format!("{}({}: {value})", view.name, column.name));
            }
        }
        for query in queries {
            let prepared = prepare(&program, &query);
            let Ok(rows) = oracle
                .node
                .query_rule(&prepared.rule, &prepared.program.functions)
            else {
                break;
            };
            let trees = explain(&mut engine.node, &query);
            let results = trees.iter().filter(|tree| tree.kind == "result");
            assert_eq!(results.count(), rows.len().min(20), "{query}");
            Verifier::new(&oracle.node, &mut seen).roots(&trees);
        }
    }
    Ok(seen)
}

#[test]
fn the_oracle_confirms_every_step() {
    let kinds = [
        "stored",
        "fact",
        "derived",
        "repeated",
        "absent",
        "condition",
        "aggregate",
        "omitted",
        "missing",
        "failed",
        "blocked",
        "nearest",
    ];
    for_all_seeing("the_oracle_confirms_every_step", &kinds, verify_program);
}
