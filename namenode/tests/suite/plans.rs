//! The plans of the NameNode's rules.

use boomfs_namenode::rules;
use overlog::plan::{Body, Schedule, Source, Step};

/// Relations with a row for each file, block or replica.
const LARGE: [&str; 8] = [
    "absent_replica",
    "block",
    "dentry",
    "fileblock",
    "inode",
    "replica",
    "replicas",
    "valid",
];

/// The access paths of a body and its aggregates.
fn sources(body: &Body) -> Vec<&Source> {
    let steps = body.steps.iter().flat_map(|step| match step {
        Step::Each { source, .. } => vec![source],
        Step::Agg { body, .. } => sources(body),
        _ => Vec::new(),
    });
    steps.collect()
}

#[test]
fn no_event_rule_scans_all_files_or_blocks() {
    let program = rules::program().unwrap();
    let (schedule, indexes) = Schedule::new(&program).unwrap();
    let large = LARGE.map(|name| program.find(name).unwrap());
    let is_full_scan = |source: &Source| match source {
        Source::Index {
            index,
            prefix,
            range,
            ..
        } => prefix.is_empty() && range.low.is_none() && large.contains(&indexes.get(*index).rel),
        _ => false,
    };
    let scanning = schedule.plans.iter().filter(|plan| {
        let bodies = plan.drivers.iter().map(|driven| &driven.body);
        bodies.flat_map(sources).any(is_full_scan)
    });
    let names = scanning.map(|plan| program.rules[plan.rule.0 as usize].name.as_str());
    assert_eq!(Vec::from_iter(names), [""; 0]);
}

/// A rule that reads one of these tables by other columns adds an index, which costs memory for every file.
#[test]
fn the_large_tables_have_no_further_indexes() {
    let program = rules::program().unwrap();
    let (_, indexes) = Schedule::new(&program).unwrap();
    let count = |table| indexes.of(program.find(table).unwrap()).len();
    let tables = [
        "inode",
        "dentry",
        "dirstat",
        "fileblock",
        "block",
        "replica",
    ];
    assert_eq!(tables.map(count), [2, 3, 2, 2, 2, 2]);
}
