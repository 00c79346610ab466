//! Queries about snapshots. A query selects them with the facts `at_snapshot(Id)` and `compare_snapshots(From, To)`.

use super::past_shortcuts::Shortcuts;
use super::snapshot_names;
use overlog::ir::{Action, Fact, Program, RelId, RelKind, Relation, Rule};
use overlog::plan::graph::{reads_through, through};
use overlog::visit::visit_atoms;
use overlog::{Node, Prepared, Value, ViewHint};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) const SOURCES: [(&str, &str); 4] = [
    ("queries/snapshots.olg", include_str!("snapshots.olg")),
    (
        "queries/snapshot_space.olg",
        include_str!("snapshot_space.olg"),
    ),
    ("queries/past.olg", include_str!("past.olg")),
    ("queries/past_totals.olg", include_str!("past_totals.olg")),
];

/// The relations that have a counterpart `past_view_..`.
const NAMESPACE: [&str; 10] = [
    "inode",
    "dentry",
    "dirstat",
    "symlink",
    "xattr",
    "fileblock",
    "block",
    "block_file",
    "fqpath",
    "tree_totals",
];

/// The views with keys.
const BY_CASES: [&str; 6] = [
    "past_view_inode",
    "past_view_dentry",
    "past_view_fqpath",
    "viewed_dir_path",
    "viewed_inode",
    "scanned_inode",
];

/// The views on whose sizes a good join order depends.
const EVALUATED_FIRST: [&str; 11] = [
    "requested_snapshot",
    "unmoved_dir",
    "former_path",
    "moved_dir",
    "viewed_dir",
    "modified_dir",
    "large_snapshot",
    "small_snapshot",
    "outside_dir",
    "skipped_inode",
    "changed_tree",
];

/// Whether a query may need the views of [`SOURCES`]. Other queries do not compile them.
pub(crate) fn may_be_used_by(text: &str) -> bool {
    text.contains("snapshot") || text.contains("sys_")
}

/// Fails if a query selects snapshots. Outside a NameNode, it would silently describe the present.
pub(crate) fn refuse_selection(program: &Program) -> Result<(), String> {
    let mut facts = ["at_snapshot", "compare_snapshots"].into_iter();
    facts.find(|name| program.find(name).is_some()).map_or(Ok(()), |name| {
        Err(format!(
            "a query with {name} runs on the NameNodes of one partition; select it with --partition, and use no observer and no materialized view"
        ))
    })
}

/// Passes the query's facts of one relation to a view of [`SOURCES`]. Returns whether there were any.
fn pass_facts(
    node: &mut Node,
    program: &mut Program,
    name: &str,
    view: &str,
) -> Result<bool, String> {
    let (Some(from), Some(rel)) = (program.find(name), program.find(view)) else {
        return Ok(false);
    };
    let columns = program.relation(rel).columns.len();
    let facts = program.facts.iter().filter(|fact| fact.rel == from);
    let rows: Vec<Vec<Value>> = facts.map(|fact| fact.row.clone()).collect();
    let malformed = || {
        format!(
            "{name} must be one fact with the names or IDs of {columns} snapshot(s), the oldest first; see snapshot_info"
        )
    };
    let [given] = <[_; 1]>::try_from(rows).map_err(|_| malformed())?;
    let row = snapshot_names::resolve(node, &given)?;
    if row.len() != columns || !row.is_sorted() {
        return Err(malformed());
    }
    program.facts.push(Fact { rel, row });
    Ok(true)
}

/// Applies those facts.
///
/// # Errors
/// A fact is malformed or missing, or its snapshot does not exist.
pub(crate) fn select_snapshots(node: &mut Node, query: &mut Prepared) -> Result<(), String> {
    let Some(comparison) = query.program.find("requested_comparison") else {
        return Ok(());
    };
    let program = Arc::make_mut(&mut query.program);
    if !pass_facts(node, program, "compare_snapshots", "requested_comparison")?
        && reads_through(program, &query.rule.body).contains(&comparison)
    {
        return Err(
            "snapshot_diff needs the fact compare_snapshots(From, To) before the query".to_owned(),
        );
    }
    if pass_facts(node, program, "at_snapshot", "requested_snapshot")? {
        read_past(program, &mut query.rule);
        let hints = [
            (ViewHint::Cases, &BY_CASES[..]),
            (ViewHint::EvaluatedFirst, &EVALUATED_FIRST),
        ];
        for (hint, names) in hints {
            for view in Vec::from_iter(names.iter().filter_map(|name| program.find(name))) {
                hint.apply(program, view);
            }
        }
    }
    Ok(())
}

/// Redirects a query to the past namespace, through on-demand copies of the views that depend on the namespace.
fn read_past(program: &mut Program, query: &mut Rule) {
    let past = |name: &&str| {
        program
            .find(name)
            .zip(program.find(&format!("past_view_{name}")))
    };
    let mut replaced: BTreeMap<RelId, RelId> = NAMESPACE.iter().filter_map(past).collect();
    let namespace: BTreeSet<RelId> = replaced.keys().copied().collect();
    let source = |rel: &RelId| program.relation(*rel).span.source;
    let others = ["compared", "snapshot_space"].map(|name| program.find(name));
    let own = replaced
        .values()
        .copied()
        .chain(others.into_iter().flatten());
    let own_sources: BTreeSet<_> = own.map(|rel| source(&rel)).collect();
    let views: Vec<RelId> = reads_through(program, &query.body)
        .into_iter()
        .filter(|rel| program.relation(*rel).is_view() && !own_sources.contains(&source(rel)))
        .filter(|rel| !namespace.contains(rel))
        .filter(|rel| !through(program, BTreeSet::from([*rel])).is_disjoint(&namespace))
        .collect();
    for view in &views {
        let kind = RelKind::View {
            kept: false,
            invariant: false,
        };
        let copy = program.relation(*view).clone();
        replaced.insert(*view, program.add_relation(Relation { kind, ..copy }));
    }
    let past = |rel: RelId| replaced.get(&rel).copied().unwrap_or(rel);
    let shortcuts = Shortcuts::find(program, program.find("file").map(past));
    let redirect = |rule: &mut Rule| {
        visit_atoms(&mut rule.body, &mut |atom| atom.rel = past(atom.rel));
        shortcuts.iter().for_each(|shortcuts| shortcuts.apply(rule));
    };
    let mut rules = program.rules.clone();
    rules.retain(|rule| rule.head.action == Action::Derive && views.contains(&rule.head.rel));
    for rule in &mut rules {
        rule.head.rel = past(rule.head.rel);
        redirect(rule);
    }
    program.rules.extend(rules);
    let mut facts = program.facts.clone();
    facts.retain(|fact| views.contains(&fact.rel));
    facts.iter_mut().for_each(|fact| fact.rel = past(fact.rel));
    program.facts.extend(facts);
    redirect(query);
}
