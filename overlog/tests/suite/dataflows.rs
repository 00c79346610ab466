//! The statistics and the operator graphs of dataflows.

use super::harness::{Host, program};
use super::subject::{self, Variant};
use overlog::engine::graph::{Dataflow, Edge, Graph, Operator};
use overlog::node::{DataflowStatistics, Node, Planned};
use std::cell::Cell;
use std::rc::Rc;

const VIEWS: &str = "table a(X: int, Y: int); event put_a(X: int, Y: int); a(X, Y) :- put_a(X, Y);
    event clear(N: int); delete a(_, _) :- clear(_);
    table b(X: int, Y: int); event put_b(X: int, Y: int); b(X, Y) :- put_b(X, Y);
    view most(Y: int) kept; most(max<Y>) :- a(_, Y);
    view even(X: int) kept; view odd(X: int) kept;
    even(0); odd(Y) :- even(X), b(X, Y); even(Y) :- odd(X), b(X, Y);";

fn statistics(n: &mut Host<Node>, name: &str) -> DataflowStatistics {
    // Reading a view brings it up to date.
    n.rows("most");
    let mut all = n.node.dataflow_statistics().into_iter();
    all.find(|d| d.kind == "view" && d.name == name).unwrap()
}

#[test]
fn steps_and_time_count_toward_the_dataflow_that_ran() {
    let mut n = Host::<Node>::new(VIEWS);
    n.run(&[("put_a", row![1, 1])]);
    let [most, idle] = ["most", "even, odd"].map(|name| statistics(&mut n, name));
    assert!(most.steps > 0);
    assert_eq!(most.time_ns, 0);
    // Each reading of this clock takes 7 ns.
    let now = Cell::new(0);
    n.node
        .set_clock(Rc::new(move || now.replace(now.get() + 7)));
    n.run(&[("put_a", row![2, 2])]);
    let later = statistics(&mut n, "most");
    assert!(later.steps > most.steps);
    assert_eq!(later.time_ns, 7 * (later.steps - most.steps));
    assert_eq!(statistics(&mut n, "even, odd"), idle);
}

#[test]
fn sizes_include_internal_arrangements_and_shrink_with_them() {
    let mut n = Host::<Node>::new(VIEWS);
    assert_eq!(statistics(&mut n, "most").rows, 0);
    n.run(&Vec::from_iter((0..1_000).map(|x| ("put_a", row![x, x]))));
    // The view has one row, but its reduction keeps every input. The table's arrangement is not counted.
    let full = statistics(&mut n, "most");
    assert!((1_001..1_010).contains(&full.rows), "{full:?}");
    assert!((2_000..100_000).contains(&full.bytes), "{full:?}");
    n.run(&[("clear", row![0])]);
    n.rows("most");
    while n.node.compact() {}
    let empty = statistics(&mut n, "most");
    assert!(
        empty.rows < 10 && empty.bytes < full.bytes / 10,
        "{empty:?}"
    );
}

#[test]
fn the_graph_connects_the_operators_of_each_view() {
    fn leaves(operators: &[Operator]) -> Vec<&Operator> {
        let nested = operators.iter().flat_map(|o| leaves(&o.children));
        let own = operators.iter().filter(|o| o.children.is_empty());
        own.chain(nested).collect()
    }
    let graph = Planned::new(program(VIEWS)).unwrap().graph().unwrap();
    let mut n = Host::<Node>::new(VIEWS);
    for (name, import, scopes) in [("most", "Import a", 0), ("even, odd", "Import b", 1)] {
        let dataflow = graph.dataflows.iter().find(|d| d.name == name).unwrap();
        let operators = leaves(&dataflow.operators);
        assert_eq!(statistics(&mut n, name).operators, operators.len());
        let nested = dataflow.operators.iter().filter(|o| !o.children.is_empty());
        assert_eq!(nested.count(), scopes);
        // The table's changes reach the probe, also through the nested scope.
        let address = |name: &str| &operators.iter().find(|o| o.name == name).unwrap().address;
        let mut reached = vec![address(import)];
        let edges = || dataflow.edges.iter();
        while let Some(edge) =
            edges().find(|e| reached.contains(&&e.source) && !reached.contains(&&e.target))
        {
            reached.push(&edge.target);
        }
        assert!(reached.contains(&address("Probe")), "{}", graph.text());
    }
}

const RULES: &str = "table edge(From: int, To: int); table blocked(Node: int); edge(1, 2); edge(2, 3); edge(3, 4);
    blocked(4); event start(Node: int); event reached(Node: int); event total(Nodes: int); event unused(Node: int);
    begins: reached(N) :- start(N);
    follows: reached(To) :- reached(From), edge(From, To), notin blocked(To);
    counts: total(count<N>) :- reached(N);
    blocks: blocked(N) :- unused(From), edge(From, Via), notin blocked(Via), edge(Via, N), blocked(From);";

#[test]
fn event_rules_have_an_operator_for_each_join() {
    let graph = Planned::new(program(RULES)).unwrap().dataflow().graph();
    let expected = "rule begins on start: 1 operator
  1 FlatMap, emit reached

rule counts on reached: 1 operator
  1 Reduce, emit total

rule blocks on unused: 2 operators
  1 HalfJoin blocked, HalfJoin edge, AntiJoin blocked
  2 HalfJoin edge, insert blocked <- 1

rule recursion of reached: 2 operators
  1 Feedback reached <- 2
  2 HalfJoin edge, AntiJoin blocked, emit reached <- 1

4 dataflows, 6 operators";
    assert_eq!(graph.unwrap().text(), expected);
}

#[test]
fn only_rules_with_input_have_dataflows() {
    let mut n = Host::<Variant<subject::Dataflow>>::new(RULES);
    assert_eq!(n.node.0.dataflow_statistics(), []);
    n.run(&[("start", row![1])]);
    assert!(
        n.last
            .observed
            .contains(&(n.rel("total"), overlog::Row::new(&[3.into()])))
    );
    let all = n.node.0.dataflow_statistics();
    let found = Vec::from_iter(all.iter().map(|d| (d.name.as_str(), d.kind, d.operators)));
    let expected = [
        ("begins on start", "rule", 1),
        ("counts on reached", "rule", 1),
        ("recursion of reached", "rule", 2),
    ];
    assert_eq!(found, expected);
    assert!(all.iter().all(|d| d.steps > 0));
}

#[test]
fn a_rule_does_not_run_while_one_of_its_tables_is_empty() {
    let mut n = Host::<Variant<subject::Dataflow>>::new(
        "table t(A: int); event put(A: int); event take(A: int); event ask(A: int); event found(A: int);
        puts: t(A) :- put(A); takes: delete t(A) :- take(A); finds: found(A) :- ask(A), t(A);",
    );
    let mut ask_after = |changes: &[(&str, _)]| {
        n.run(changes);
        n.run(&[("ask", row![1])]);
        let all = n.node.0.dataflow_statistics();
        let steps = all
            .iter()
            .find(|d| d.name == "finds on ask")
            .map(|d| d.steps);
        let found = n
            .last
            .observed
            .iter()
            .any(|(rel, _)| *rel == n.rel("found"));
        (steps, found)
    };
    assert_eq!(ask_after(&[]), (None, false));
    assert_eq!(
        ask_after(&[("put", row![1]), ("put", row![2])]),
        (Some(1), true)
    );
    // Neither a repeated insertion nor the deletion of a missing row changes the count.
    assert_eq!(
        ask_after(&[("put", row![1]), ("take", row![2]), ("take", row![3])]),
        (Some(2), true)
    );
    assert_eq!(ask_after(&[("take", row![1])]), (Some(2), false));
}

#[test]
fn text_and_dot_show_scopes_and_escape_names() {
    let operator = |address: &[usize], name: &str, children| Operator {
        address: address.to_vec(),
        name: name.to_owned(),
        children,
    };
    let edge = |source: &[usize], target: &[usize]| Edge {
        source: source.to_vec(),
        target: target.to_vec(),
    };
    let dataflows = vec![Dataflow {
        name: "a \"b\"\n&c\\".to_owned(),
        kind: "rule",
        operators: vec![
            operator(&[1], "Empty", vec![]),
            operator(&[2], "Empty", vec![]),
            operator(
                &[3],
                "Inner",
                vec![operator(&[3, 1], "Concatenate", vec![])],
            ),
            operator(&[4], "Drop", vec![]),
        ],
        edges: vec![
            edge(&[2], &[3, 1]),
            edge(&[1], &[3, 1]),
            edge(&[3, 1], &[4]),
        ],
    }];
    let graph = Graph { dataflows };
    let text = r#"rule a "b"\n&c\: 4 operators
  1 Empty
  2 Empty
  3 Inner
    3.1 Concatenate <- 2, 1
  4 Drop <- 3.1

1 dataflow, 4 operators"#;
    assert_eq!(graph.text(), text);
    let dot = r#"digraph dataflows {
  node [shape=box];
  subgraph "cluster 0:" {
    label="rule a \"b\"\\n&amp;c\\";
    "0:1" [label="Empty"];
    "0:2" [label="Empty"];
    subgraph "cluster 0:3" {
      label="Inner";
      "0:3.1" [label="Concatenate"];
    }
    "0:4" [label="Drop"];
  }
  "0:2" -> "0:3.1";
  "0:1" -> "0:3.1";
  "0:3.1" -> "0:4";
}"#;
    assert_eq!(graph.dot(), dot);
}

#[test]
fn the_row_limit_bounds_the_bindings_between_operators() {
    let rules = "table size(N: int); size(50000); table seen(I: int, J: int); event go(X: int); event hit(I: int);
        hit(I) :- go(_), size(N), I in range(0, N), J in range(0, N), notin seen(I, J);";
    let mut n = Host::<Variant<subject::Dataflow>>::with(rules, |options| options.max_rows = 1_000);
    let error = n.try_run(&[("go", row![1])]).unwrap_err();
    assert!(error.to_string().contains("1000 rows in a tick"), "{error}");
}
