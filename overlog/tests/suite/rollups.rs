//! Rollups: kept views that sum over the subtrees of a forest.

use super::compare::{Input, agree, runs_or_restarts};
use super::harness::{Host, check, program};
use super::subject::Subject;
use overlog::Value;
use overlog::node::Node;
use overlog::plan::lag::late_views;
use overlog_oracle::Node as Oracle;
use proptest::prelude::*;

on_all_engines!(a_sum_beyond_64_bits_drops_only_its_group);

const FOREST: &str =
    "table node(Parent: int, Id: int) keys(Id); table item(Id: int, Node: int, Size: int) keys(Id);
    event put_node(A: int, B: int); event del_node(A: int, B: int);
    event put_item(A: int, B: int, C: int); event del_item(A: int, B: int, C: int);
    node(P, N) :- put_node(N, P); delete node(_, N) :- del_node(N);
    item(I, N, S) :- put_item(I, N, S); delete item(I) :- del_item(I);
    view below(Top: int, Node: int) lazy;
    below(N, N) :- node(_, N); below(Top, N) :- below(Top, P), node(P, N);";

const TOTAL: &str = "view total(Top: int, Items: int, Size: int) kept;
    add_up: total(Top, count<*>, sum<Size>) :- below(Top, N), item(_, N, Size);";

/// Two that lag, and a view of both.
const MORE: &str = "view small(Odd: int, Top: int, Rest: int) kept; view nodes(Top: int, Nodes: int) kept;
    small(sum<(S > 0 ? 0 : 1)>, Top, sum<S % 7 - 3>) :- item(I, N, S), below(Top, N), I != N, notin node(I, N);
    nodes(Top, count<*>) :- below(Top, N), node(_, N);
    view both(Top: int, Odd: int, Nodes: int) kept; both(T, O, N) :- small(O, T), nodes(T, N);";

/// Observes `total`, which cannot lag and makes the tables of the other rollups advance in every tick.
const OBSERVER: &str = "event grown(Top: int); grown(T) :- total#insert(T);";

/// Rules that read rollups, and another lagging view of one of their tables.
const READERS: &str = "event ask(What: int); event answer(A: int, B: int);
    view items(Node: int, Items: int) kept; items(N, count<*>) :- item(_, N, _);
    answer(T, O + N) :- ask(1), both(T, O, N); answer(T, R) :- ask(2), small(_, T, R);
    answer(N, I) :- ask(3), items(N, I);";

/// Few IDs, so that there are cycles and missing parents.
fn input() -> impl Strategy<Value = Input> {
    let node = prop::collection::vec(0..8_i64, 2);
    let item = (0..12_i64, 0..8_i64, -300..300_i64).prop_map(|(a, b, c)| vec![a, b, c]);
    prop_oneof![
        4 => (Just("put_node"), node.clone()),
        1 => (Just("del_node"), node),
        4 => (Just("put_item"), item.clone()),
        1 => (Just("del_item"), item),
    ]
}

fn runs() -> impl Strategy<Value = Vec<(Vec<Input>, u8)>> {
    prop::collection::vec((prop::collection::vec(input(), 0..6), 0..8_u8), 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn rollups_agree_with_the_oracle(runs in runs()) {
        let program = program(&format!("{FOREST} {TOTAL} {MORE} {OBSERVER}"));
        let steps = runs_or_restarts(&runs);
        agree::<Node, Oracle>(&program, &program, &steps).map_err(TestCaseError::fail)?;
    }

    #[test]
    fn a_lagging_rollup_is_current_when_it_is_read(
        runs in runs(),
        has_total: bool,
        recent_rows in prop::sample::select(&[1, 1_536]),
    ) {
        let total = if has_total { format!("{TOTAL} {OBSERVER}") } else { String::new() };
        let text = format!("{FOREST} {total} {MORE} {READERS}");
        let mut engine = Host::<Node>::with(&text, |options| options.recent_rows = recent_rows);
        let mut oracle = Host::<Oracle>::new(&text);
        for (inputs, choice) in runs {
            let values = |(name, row): Input| (name, row.into_iter().map(Value::Int).collect());
            let mut inputs: Vec<_> = inputs.into_iter().map(values).collect();
            inputs.push(("ask", row![i64::from(choice)]));
            engine.run(&inputs);
            oracle.run(&inputs);
            prop_assert_eq!(engine.seen("answer"), oracle.seen("answer"));
            if choice == 0 {
                prop_assert_eq!(engine.rows("small"), oracle.rows("small"));
                prop_assert_eq!(engine.rows("both"), oracle.rows("both"));
            }
        }
    }
}

#[test]
fn a_lagging_rollup_defers_a_bounded_number_of_nodes() {
    let text = format!("{FOREST} {}", TOTAL.replace("<Size>", "<Size % 1000>"));
    let mut n = Host::<Node>::with(&text, |options| options.recent_rows = 1);
    n.run(&[("put_node", row![0, 0])]);
    for id in 0..300 {
        n.run(&[("put_item", row![id, 0, 2])]);
    }
    assert_eq!(n.stored("total"), 0);
    assert_eq!(n.rows("total"), ["0, 300, 600"]);
    for id in 1..5_000 {
        n.run(&[("put_node", row![id, 0])]);
    }
    assert!(n.stored("total") > 4_000, "{}", n.stored("total"));
}

fn a_sum_beyond_64_bits_drops_only_its_group<S: Subject>() {
    let mut n = Host::<S>::new(&format!("{FOREST} {TOTAL}"));
    n.run(&[("put_node", row![1, 1]), ("put_node", row![2, 1])]);
    n.run(&[("put_item", row![1, 2, i64::MAX])]);
    n.run(&[("put_item", row![2, 1, 1])]);
    assert_eq!(n.failed(), ["add_up"]);
    assert_eq!(n.rows("total"), [format!("2, 1, {}", i64::MAX)]);
    n.run(&[("del_item", row![1, 0, 0])]);
    assert!(n.failed().is_empty());
    assert_eq!(n.rows("total"), ["1, 1, 1"]);
}

#[test]
fn depth_is_not_limited() {
    let mut n = Host::<Node>::unstarted(&format!("{FOREST} {TOTAL}"), |o| o.max_rounds = 2);
    let chain: Vec<_> = (1..=30_000).map(|id| row![id - 1, id]).collect();
    let items: Vec<_> = (1..=30_000).map(|id| row![id, id, 1]).collect();
    n.restore("node", &chain);
    n.restore("item", &items);
    n.start(false);
    assert_eq!(n.rows("total")[0], "1, 30000, 30000");
    n.run(&[("put_node", row![20_001, 1])]);
    assert_eq!(n.rows("total")[..2], ["1, 30000, 30000", "2, 19999, 19999"]);
}

#[test]
fn a_sum_lags_only_if_its_values_are_small() {
    let lags = |value: &str| {
        let program = program(&format!("{FOREST} {}", TOTAL.replace("<Size>", value)));
        late_views(&program).contains_key(&program.find("total").unwrap())
    };
    assert!(lags("<Size / 4294967296>") && lags("<Size % 4294967296>"));
    assert!(lags("<(Size > 0 ? Size % 1000 * 1000 : 0)>"));
    assert!(!lags("<Size>") && !lags("<Size / 1024>") && !lags("<Size % 4294967296 * 2>"));
}

#[test]
fn a_view_lags_only_if_its_assignments_cannot_fail() {
    let lags = |value: &str| {
        let view = "view scaled(Id: int, Value: int) kept;";
        let rule = format!("scaled(Id, Value) :- item(Id, Node, Size), Value := {value};");
        let program = program(&format!("{FOREST} {view} {rule}"));
        late_views(&program).contains_key(&program.find("scaled").unwrap())
    };
    assert!(lags("Size % 64 - Node % 64 + 1") && lags("Size > Node ? Size : Node"));
    assert!(!lags("Size - Node") && !lags("Size % Node"));
    assert!(!lags("Size > Node ? Size + 1 : Node") && !lags("Size + 1 > Node ? Size : Node"));
}

#[test]
fn other_kept_views_cannot_read_the_closure() {
    for (from, to) in [
        ("sum<Size>", "max<Size>"),
        ("sum<Size>", "sum<Size * Size>"),
        ("sum<Size>", "sum<Top>"),
        ("item(_, N, Size)", "item(_, N, Size), N != Top"),
        ("item(_, N, Size)", "item(_, N, Size), 1 / Size > 0"),
        ("item(_, N, Size)", "item(_, N, Size), below(N, 1)"),
        ("below(Top, N), item", "below(N, Top), item"),
        ("Id: int) keys(Id); table item", "Id: int); table item"),
        (":- node(_, N);", ":- node(0, N);"),
        ("node(P, N);", "node(P, N), N > P;"),
        ("node(P, N);", "node(N, P);"),
        ("add_up:", "total(0, 0, 0); add_up:"),
    ] {
        let text = format!("{FOREST} {TOTAL}");
        assert!(text.contains(from), "{from}");
        let error = check(&text.replace(from, to)).unwrap_err();
        assert!(error.contains("OLG0512"), "{to}: {error}");
    }
}
