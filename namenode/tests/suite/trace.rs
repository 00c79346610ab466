//! The trace's probes name rules in strings, which the checker cannot verify.

const PROBES: &str = include_str!("../../src/trace/probes.olg");

#[test]
fn every_rule_that_changes_the_leader_has_a_reason() {
    let program = boomfs_namenode::rules::program().unwrap();
    for event in [
        "start_election",
        "resigned",
        "transfer_started",
        "elected",
        "leader_changed",
    ] {
        let rel = program.find(event).unwrap();
        for rule in program.rules.iter().filter(|rule| rule.head.rel == rel) {
            // The rules that derive `transfer_started` give the reason.
            let is_relay = rule.name == "leader_resigns_for_transfer";
            assert!(
                is_relay || PROBES.contains(&format!("{:?}", rule.name)),
                "add {} to probes.olg",
                rule.name
            );
        }
    }
}
