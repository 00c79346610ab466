//! Kept views with correlated aggregates, which are evaluated for each changed key.

use super::compare::{Input, agree, runs_or_restarts};
use super::harness::{Host, program};
use overlog::Value;
use overlog::node::Node;
use overlog_oracle::Node as Oracle;
use proptest::prelude::*;

const TABLES: &str = "table order(Id: int, Size: int, Want: int) keys(Id);
    table part(Id: int, Maker: int, Size: int) keys(Id, Maker); table urgent(Size: int) keys(Size);
    event put_order(A: int, B: int, C: int); event del_order(A: int, B: int, C: int);
    event put_part(A: int, B: int, C: int); event del_part(A: int, B: int, C: int);
    event put_urgent(A: int, B: int, C: int); event del_urgent(A: int, B: int, C: int);
    order(I, S, W) :- put_order(I, S, W); delete order(I) :- del_order(I);
    part(I, M, S) :- put_part(I, M, S); delete part(I, M) :- del_part(I, M);
    urgent(S) :- put_urgent(_, S); delete urgent(S) :- del_urgent(_, S);
    view rushed(Id: int) kept; rushed(I) :- urgent(S), order(I, S);";

/// They read tables and a view, with negation, nested aggregates, and aggregates of nothing.
const VIEWS: &str = "view short(Id: int, Have: int) kept;
    short(I, Have) :- order(I, Size, Want), Rush := count<*> { rushed(I) },
        Have := count<*> { part(I, _, S), Rush > 0 || S >= Size }, Have < Want;
    view best(Id: int, Maker: int, Sizes: list) kept;
    best(I, Maker, Sizes) :- order(I, Size), notin rushed(I), Maker := min<M> { part(I, M, S), S > Size },
        Sizes := set<[T, Size]> { part(I, _, T) };
    view ranks(Rank: int, Parts: int) kept;
    ranks(Rank, count<*>) :- part(I, _, Size),
        Rank := count<S> { part(I, M, S), S < Size, Later := count<*> { part(I, N), N > M }, Later > 0 };
    view shorts(Have: int, Orders: int) kept; shorts(Have, count<*>) :- short(_, Have);";

const READERS: &str = "event ask(What: int); event answer(A: int, B: int);
    answer(H, N) :- ask(1), shorts(H, N); answer(I, M) :- ask(2), best(I, M); answer(R, N) :- ask(3), ranks(R, N);";

fn runs() -> impl Strategy<Value = Vec<(Vec<Input>, u8)>> {
    let name = prop_oneof![
        3 => Just("put_order"), 1 => Just("del_order"),
        6 => Just("put_part"), 2 => Just("del_part"),
        1 => Just("put_urgent"), 1 => Just("del_urgent"),
    ];
    let input = (name, prop::collection::vec(0..4_i64, 3));
    prop::collection::vec((prop::collection::vec(input, 0..6), 0..8_u8), 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn correlated_aggregates_agree_with_the_oracle(runs in runs()) {
        let observer = "event late(Id: int); late(I) :- short#insert(I);";
        let program = program(&format!("{TABLES} {VIEWS} {observer}"));
        let steps = runs_or_restarts(&runs);
        agree::<Node, Oracle>(&program, &program, &steps).map_err(TestCaseError::fail)?;
    }

    #[test]
    fn lagging_correlated_aggregates_are_current_when_they_are_read(
        runs in runs(),
        recent_rows in prop::sample::select(&[1, 1_536]),
        unread in 0..20_usize,
    ) {
        let text = format!("{TABLES} {VIEWS} {READERS}");
        let mut engine = Host::<Node>::with(&text, |options| options.recent_rows = recent_rows);
        let mut oracle = Host::<Oracle>::new(&text);
        for (at, (inputs, choice)) in runs.into_iter().enumerate() {
            if at > unread / 2 {
                engine.node.backfill(usize::from(choice / 6));
            }
            let values = |(name, row): Input| (name, row.into_iter().map(Value::Int).collect());
            let mut inputs: Vec<_> = inputs.into_iter().map(values).collect();
            inputs.extend((at >= unread).then(|| ("ask", row![i64::from(choice)])));
            engine.run(&inputs);
            oracle.run(&inputs);
            prop_assert_eq!(engine.seen("answer"), oracle.seen("answer"));
        }
    }
}

#[test]
fn a_view_of_exceptions_stores_nothing_for_other_keys() {
    let mut n = Host::<Node>::with(&format!("{TABLES} {VIEWS}"), |options| {
        options.recent_rows = 1
    });
    for id in 0..100 {
        n.run(&[("put_order", row![id, 5, 1]), ("put_part", row![id, 1, 5])]);
    }
    n.run(&[("put_order", row![100, 5, 1])]);
    assert_eq!(n.rows("short"), ["100, 0"]);
    assert_eq!((n.stored("short"), n.stored("best")), (1, 0));
}

#[test]
fn a_view_that_was_never_read_is_filled_in_steps() {
    let mut n = Host::<Node>::with(&format!("{TABLES} {VIEWS}"), |options| {
        options.recent_rows = 1
    });
    for id in 0..100 {
        n.run(&[("put_order", row![id, 5, 1])]);
    }
    assert_eq!(n.stored("short"), 0);
    assert!(n.node.backfill(30));
    assert_eq!(n.stored("short"), 30);
    n.run(&[("put_part", row![29, 1, 5]), ("put_part", row![30, 1, 5])]);
    assert!(!n.node.backfill(70));
    assert_eq!(n.rows("short").len(), 98);
}
