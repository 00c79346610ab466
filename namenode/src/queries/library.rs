//! Views that are written in terms of stable relations only. A query that names one gets its rules, as if they were its
//! own helpers. They therefore work across partitions, in snapshots and on observers without further code.

use overlog::Prepared;
use overlog::ir::{Program, RelId, Span};
use overlog::plan::graph::reads_through;

/// The name of a relation, and the name and text of its source.
const RELATIONS: [(&str, (&str, &str)); 4] = [
    (
        "change",
        ("library/change.olg", include_str!("library/change.olg")),
    ),
    (
        "entry",
        ("library/entry.olg", include_str!("library/entry.olg")),
    ),
    (
        "link_target",
        (
            "library/link_target.olg",
            include_str!("library/link_target.olg"),
        ),
    ),
    (
        "acl_entry",
        (
            "library/acl_entry.olg",
            include_str!("library/acl_entry.olg"),
        ),
    ),
];

/// The names of the relations.
pub fn names() -> impl Iterator<Item = &'static str> {
    RELATIONS.into_iter().map(|(name, _)| name)
}

/// Whether a text has this identifier.
pub fn mentions(text: &str, name: &str) -> bool {
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.any(|word| word == name)
}

/// Whether a query may read one of the relations.
pub(super) fn is_used_by(text: &str) -> bool {
    names().any(|name| mentions(text, name))
}

/// The sources of the selected relations.
pub(super) fn sources(is_needed: impl Fn(&str) -> bool) -> Vec<(&'static str, &'static str)> {
    let needed = RELATIONS.into_iter().filter(|(name, _)| is_needed(name));
    needed.map(|(_, source)| source).collect()
}

/// Whether a declaration or rule is in one of the sources.
pub fn contains(program: &Program, span: &Span) -> bool {
    let source = program.sources.get(span.source as usize);
    source.is_some_and(|source| source.name.starts_with("library/"))
}

/// Why a NameNode or an observer refuses a query that reads `change`. The client then runs it.
pub const CHANGES_NEED_CLIENT: &str = "the relation change can be read only by `boomfs query` and the console, and not in \
                                       a view, in a policy, with --observer or with --per-partition";

/// The relation `change`, if it is the library's.
pub fn changes(program: &Program) -> Option<RelId> {
    let rel = program.find("change")?;
    contains(program, &program.relation(rel).span).then_some(rel)
}

/// Whether a query reads the change log.
pub fn reads_changes(query: &Prepared) -> bool {
    let rel = changes(&query.program);
    rel.is_some_and(|rel| reads_through(&query.program, &query.rule.body).contains(&rel))
}
