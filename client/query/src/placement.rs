//! Which partitions have the rows of each relation.
//!
//! The client divides each rule into *fragments*: atoms that are joined on an inode, a block or a path, and therefore
//! have their rows in one partition. Fragments exclude placeholders. A directory entry at a boundary is a separate case
//! of the rule, restricted to those few directories. Each partition gets its fragments as one ordinary query or
//! subscription, whose rows become tables of an Overlog node in the client. That node runs the remaining rules with the
//! same executor.

use boomfs_namenode::queries::library;
use overlog::ir::{Program, RelId};
use overlog::plan::graph::reads;
use std::collections::BTreeSet;

/// The views that add up the partitions' totals.
pub const TOTALS: (&str, &str) = ("tree.olg", include_str!("tree.olg"));

/// Where the rows of a relation are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Every partition has all rows.
    Everywhere,
    /// The root partition has all rows.
    Root,
    /// Each row is in one partition.
    Spread(Spread),
    /// `du`, which is a join of other relations.
    PathTotals,
    /// `dir_usage`, which is a sum over partitions for the directories above one.
    DirectoryTotals,
    /// `usage`.
    FilesystemTotals,
}

/// The columns that tell the partition of a row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    /// Columns whose value, such as an inode or a path, belongs to the row's partition. Rows that agree in such a value
    /// are in the same partition.
    pub anchors: Vec<usize>,
    /// Rows are placeholders if the first anchor is in `mount_point`.
    pub has_placeholders: bool,
    /// A column with a directory that belongs to the same partition, unless it is a placeholder there.
    pub edge: Option<usize>,
}

/// The placement of a relation of the NameNode. `None`: it describes a partition rather than the tree.
pub fn of(name: &str) -> Option<Placement> {
    let spread = |anchors: &[usize], has_placeholders, edge| {
        let anchors = anchors.to_vec();
        Placement::Spread(Spread {
            anchors,
            has_placeholders,
            edge,
        })
    };
    Some(match name {
        "inode" | "attr" | "xattr" | "use_time" => spread(&[0], true, None),
        "fqpath" => spread(&[1, 0], true, None),
        "dentry" => spread(&[0], true, Some(2)),
        "dirstat" => spread(&[0], true, Some(1)),
        "subdirectory" => spread(&[1], true, Some(0)),
        "file" | "block" | "block_file" | "missing" | "lease" | "delegation" | "lost" => {
            spread(&[0, 1], false, None)
        }
        "fileblock" => spread(&[0, 2], false, None),
        "symlink" | "orphan" | "quota" | "replica" | "valid" | "replicas" | "under_replicated"
        | "spread" | "lost_bytes" | "read_rate" | "demand" | "session" | "stream" | "last_read" => {
            spread(&[0], false, None)
        }
        "policy_override" => spread(&[1], false, None),
        "erasure_code" | "pending_conversion" | "stripe" | "degraded_stripe" | "host_tolerance"
        | "critical_host" | "unreadable_range" => spread(&[0], false, None),
        "stripe_part" => spread(&[0, 1], false, None),
        "trash_entry" => spread(&[6], false, None),
        "du" => Placement::PathTotals,
        "dir_usage" => Placement::DirectoryTotals,
        "usage" => Placement::FilesystemTotals,
        "datanode" | "datanode_at" | "up" | "site" | "datanode_class" => Placement::Everywhere,
        "node"
        | "datanode_usage"
        | "account"
        | "account_group"
        | "credential"
        | "gateway"
        | "partition"
        | "partition_status"
        | "detached_partition"
        | "sys_user"
        | "sys_group"
        | "sys_relation"
        | "sys_column"
        | "sys_key"
        | "sys_rule"
        | "sys_depends"
        | "sys_stratum"
        | "sys_function"
        | "materialized_view"
        | "view_status"
        | "observer"
        | "datanode_throughput" => Placement::Root,
        _ => return None,
    })
}

/// Whether a relation is defined by the query, which is the last source, in [`TOTALS`] before it, or in the library.
pub fn is_helper(program: &Program, rel: RelId) -> bool {
    let relation = program.relation(rel);
    let is_own = relation.span.source as usize + 2 >= program.sources.len();
    relation.is_view() && (is_own || library::contains(program, &relation.span))
}

/// The NameNode's relations that a body reads, directly or through helpers.
pub fn inputs(program: &Program, body: &[overlog::ir::Term]) -> BTreeSet<RelId> {
    let (mut left, mut seen) = (BTreeSet::new(), BTreeSet::new());
    reads(body, &mut left);
    while let Some(rel) = left.pop_first() {
        if seen.insert(rel) && is_helper(program, rel) {
            let rules = program.rules.iter().filter(|rule| rule.head.rel == rel);
            rules.for_each(|rule| reads(&rule.body, &mut left));
        }
    }
    seen.retain(|rel| !is_helper(program, *rel));
    seen
}
