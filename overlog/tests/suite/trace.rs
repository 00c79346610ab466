//! Probes and firing counts.

use super::harness::{Host, program, show};
use overlog::node::Node;

const RULES: &str = r#"
    table item(Key: int, Name: string) keys(Key);
    item(1, "one"); item(2, "two"); item(3, "three");
    event remove(Key: int);
    event spin(N: int);
    removes: delete item(Key, _) :- remove(Key);
    spins: next spin(N) :- spin(N);"#;

fn traced(probe: &str) -> Host<Node> {
    let mut host = Host::<Node>::with(RULES, |options| options.max_rows = 10);
    let text = format!("{RULES} event fired(Rule: string); event seen(A: any, B: any); {probe}");
    host.node.trace(program(&text)).unwrap();
    host
}

#[test]
fn probes_see_the_state_before_the_tick_and_no_failed_run() {
    let mut host = traced("seen(Name, Rule) :- remove(Key), item(Key, Name), fired(Rule);");
    let endless = [("remove", row![3]), ("spin", row![0])];
    host.try_run(&endless).unwrap_err();
    host.run(&[("remove", row![1]), ("remove", row![2])]);
    host.try_run(&endless).unwrap_err();
    let [tick] = host.node.take_trace().try_into().unwrap();
    let rows: Vec<_> = tick.rows.iter().map(|(_, row)| show(row)).collect();
    assert_eq!(rows, [r#""one", "removes""#, r#""two", "removes""#]);
    let [(rule, count)] = tick.firings.try_into().unwrap();
    assert_eq!(
        (host.program.rules[rule.0 as usize].name.as_str(), count),
        ("removes", 2)
    );
}

#[test]
fn work_and_errors_of_probes_do_not_affect_the_run() {
    let mut host =
        traced("seen([A, B, C], 1 / (A - 1)) :- remove(_), item(A, _), item(B, _), item(C, _);");
    host.run(&[("remove", row![1])]);
    assert_eq!((host.rows("item").len(), host.failed().len()), (2, 0));
    let [tick] = host.node.take_trace().try_into().unwrap();
    assert_eq!((tick.rows.len(), tick.errors.len()), (18, 1));
}
