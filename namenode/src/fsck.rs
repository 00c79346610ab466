//! The checks of `boomfs fsck`, as queries. `queries/fsck.olg` has their rules.

use boomfs_wire::text::literal;

const RULES: &str = include_str!("queries/fsck.olg");
/// Starts a check in the rule file, and is followed by its name.
const HEADING: &str = "\n// Check ";

/// Starts the rules of a check that need relations which the previous release lacks.
const SINCE_THIS_RELEASE: &str = "// Since release 0.4.0.\n";

/// A query that returns a row if the NameNode has all relations that the checks use.
pub const IS_CURRENT_RELEASE: &str = "? r(Kind) :- sys_relation(\"unreadable_range\", Kind);";

/// One check.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    pub name: &'static str,
    rules: &'static str,
}

/// All checks. Each is a query of its own, so it sees one moment and has its own budget.
pub fn checks() -> impl Iterator<Item = Check> {
    RULES.split(HEADING).skip(1).filter_map(|text| {
        let (name, _) = text.split_once(':')?;
        let (_, rules) = text.split_once('\n')?;
        Some(Check { name, rules })
    })
}

impl Check {
    /// The check without the rules that a NameNode of the previous release cannot run.
    #[must_use]
    pub fn for_earlier_release(self) -> Check {
        let rules = self
            .rules
            .split(SINCE_THIS_RELEASE)
            .next()
            .unwrap_or_default();
        Check { rules, ..self }
    }

    /// The query for the tree at an absolute path. Its columns are a list of paths, the inode or 0, `error` or
    /// `warning`, the cause and the remedy. Findings without a path belong to the root.
    pub fn query(&self, path: &[u8]) -> String {
        let shared = RULES.split(HEADING).next().unwrap_or_default();
        let prefix = literal(&[path.strip_suffix(b"/").unwrap_or(path), b"/"].concat());
        let is_inside = |path| format!("starts_with({path} + \"/\", {prefix})");
        let (rules, inside, was_inside) = (self.rules, is_inside("Path"), is_inside("Original"));
        let required = if path == b"/" { "" } else { ", Paths != []" };
        let columns = "Ino, Severity, Cause, Remedy";
        format!(
            "{shared}{rules}
            damaged_paths(Ino, Cause, Remedy, set<Path>) :-
                snapshot_finding(Ino, Path, Original, Cause, Remedy), {inside} || {was_inside};
            located(Paths, Ino, \"error\", Cause, Remedy) :- damaged_paths(Ino, Cause, Remedy, Paths);
            located(Paths, {columns}) :-
                finding({columns}), Paths := list<Path> {{ fqpath(Path, Ino), {inside} }}{required};
            ? r(Paths, {columns}) :- located(Paths, {columns});"
        )
    }
}
