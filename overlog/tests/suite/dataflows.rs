//! The statistics and the operator graphs of dataflows.

use super::harness::{Host, program};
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
fn an_assignment_that_cannot_overflow_needs_no_operators_for_errors() {
    let operators = |value: &str| {
        let view = format!("view v(X: int, Z: int) kept; v(X, Z) :- a(X, Y), Z := {value};");
        statistics(&mut Host::<Node>::new(&format!("{VIEWS} {view}")), "v").operators
    };
    assert_eq!(operators("Y % 64 + 1"), operators("Y > 0 ? 1 : 0"));
    assert!(operators("Y % 64 + 1") < operators("Y + 1"));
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
fn rules_with_the_same_inputs_share_an_operator() {
    let graph = Planned::new(program(RULES)).unwrap().graph();
    let expected = "rule events: 5 operators
  1 Input
  2 3 rules on start <- 1
  3 1 rule on unused <- 1
  4 Effects <- 1, 2, 3
  5 Tables <- 4

1 dataflow, 5 operators";
    assert_eq!(graph.unwrap().text(), expected);
}

#[test]
fn only_operators_with_input_run() {
    let mut n = Host::<Node>::with(RULES, |options| options.observe.clear());
    let now = Cell::new(0);
    n.node
        .set_clock(Rc::new(move || now.replace(now.get() + 7)));
    n.run(&[("start", row![1]), ("start", row![2])]);
    n.run(&[("start", row![1])]);
    let all = n.node.operator_statistics();
    let found = Vec::from_iter(
        all.iter()
            .map(|o| (o.steps, o.rows_in, o.rows_out, o.time_ns)),
    );
    // Input has also had `sys_start`.
    let idle = (0, 0, 0, 0);
    assert_eq!(found, [(3, 4, 3, 14), (2, 3, 0, 14), idle, idle, idle]);
}

/// This relies on the order in which timely schedules operators.
#[test]
fn a_region_runs_after_all_that_can_send_to_it() {
    // A chain with more inputs than there are regions, written backward.
    let link = |n: i64| {
        format!(
            "event in{n}(X: int); event e{n}(X: int); e{n}(X) :- in{n}(X); e{}(X) :- e{n}(X);",
            n + 1
        )
    };
    let chain: String = (0..30).rev().map(link).collect();
    let mut n = Host::<Node>::new(&format!(
        "event ask(X: int); event e30(X: int); table absent(X: int); absent(X) :- ask(X), notin e30(X); {chain}"
    ));
    assert_eq!(n.node.operator_statistics().len(), 13);
    for at in 0..30 {
        n.run(&[
            ("ask", row![at]),
            ("ask", row![-1]),
            (&format!("in{at}"), row![at]),
        ]);
        assert_eq!((n.last.ticks, n.rows("absent").len()), (1, 1));
    }
}

#[test]
fn a_rule_does_not_run_while_one_of_its_tables_is_empty() {
    let mut n = Host::<Node>::with(
        "table t(A: int); event put(A: int); event take(A: int); event ask(A: int); event found(A: int);
        puts: t(A) :- put(A); takes: delete t(A) :- take(A); finds: found(A) :- ask(A), t(A);",
        |options| options.max_rows = 10,
    );
    // The rule exceeds the limit if it runs.
    let mut runs_after = |changes: &[(&str, _)]| {
        n.run(changes);
        n.try_run(&Vec::from_iter((0..20).map(|a| ("ask", row![a]))))
            .is_err()
    };
    assert!(!runs_after(&[]));
    assert!(runs_after(&[("put", row![1]), ("put", row![2])]));
    // Neither a repeated insertion nor the deletion of a missing row changes the count.
    assert!(runs_after(&[
        ("put", row![1]),
        ("take", row![2]),
        ("take", row![3])
    ]));
    assert!(!runs_after(&[("take", row![1])]));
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
fn the_row_limit_stops_a_product_of_ranges() {
    let rules = "table size(N: int); size(50000); table seen(I: int, J: int); event go(X: int); event hit(I: int);
        hit(I) :- go(_), size(N), I in range(0, N), J in range(0, N), notin seen(I, J);";
    let mut n = Host::<Node>::with(rules, |options| options.max_rows = 1_000);
    let error = n.try_run(&[("go", row![1])]).unwrap_err();
    assert!(error.to_string().contains("1000 rows in a tick"), "{error}");
}
