//! The plans of the NameNode's rules.

use boomfs_namenode::rules;
use overlog::ir::{AggOp, RelId};
use overlog::plan::{Body, Schedule, Source, Step};

/// Relations with a row for each file, block or replica.
const LARGE: [&str; 11] = [
    "absent_replica",
    "block",
    "dentry",
    "fileblock",
    "inode",
    "past_block",
    "past_dentry",
    "past_inode",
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

/// Otherwise each page of a listing, or each step of a job, would read all the following ones.
#[test]
fn pages_of_large_tables_are_read_in_order() {
    let program = rules::program().unwrap();
    let (schedule, indexes) = Schedule::new(&program).unwrap();
    let large = LARGE.map(|name| program.find(name).unwrap());
    let is_large = |source: &&Source| matches!(source, Source::Index { index, is_point: false, .. } if large.contains(&indexes.get(*index).rel));
    let is_unordered = |step: &Step| match step {
        Step::Agg {
            agg,
            body,
            in_order: None,
            ..
        } => agg.op == AggOp::Least && sources(body).first().is_some_and(is_large),
        _ => false,
    };
    let unordered = schedule.plans.iter().filter(|plan| {
        let mut steps = plan.drivers.iter().flat_map(|driven| &driven.body.steps);
        steps.any(is_unordered)
    });
    let names = unordered.map(|plan| program.rules[plan.rule.0 as usize].name.as_str());
    assert_eq!(Vec::from_iter(names), [""; 0]);
}

#[test]
fn a_saved_inode_is_stored_once() {
    let program = rules::program().unwrap();
    let (_, indexes) = Schedule::new(&program).unwrap();
    let all = indexes.of(program.find("past_inode").unwrap()).iter();
    let orders = Vec::from_iter(all.map(|id| indexes.get(*id).order.as_slice()));
    assert_eq!(orders, [&[1, 0, 2][..], &[0, 1]]);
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

/// Every operator of a view costs time in each step, even if the view has no rows.
#[test]
fn views_that_count_replicas_are_evaluated_block_by_block() {
    let planned = overlog::node::Planned::new(rules::program().unwrap().into()).unwrap();
    let graph = planned.graph().unwrap();
    let by_key = (graph.dataflows.iter()).filter(|d| d.operators.iter().any(|o| o.name == "ByKey"));
    let mut names = Vec::from_iter(by_key.map(|dataflow| dataflow.name.as_str()));
    names.sort_unstable();
    let expected = [
        "duplicate_part",
        "has_spare_replica",
        "incomplete_stripe",
        "lacks_replicas",
        "missing_part",
        "unknown_replica",
    ];
    assert_eq!(names, expected);
}

/// One view that cannot lag has all views of its tables stepped in each tick that changes one. That doubles the time of
/// a create.
#[test]
fn views_of_files_and_blocks_may_lag() {
    let program = rules::program().unwrap();
    let late = overlog::plan::lag::late_views(&program);
    let kept = (0..)
        .map(RelId)
        .zip(&program.relations)
        .filter(|(rel, relation)| relation.is_kept() && !late.contains_key(rel));
    let names = kept.map(|(_, relation)| relation.name.as_str());
    let prompt = Vec::from_iter(names.filter(|name| !name.starts_with('$')));
    assert_eq!(prompt, ["locked_ranges", "member_address", "me", "voter"]);
}
