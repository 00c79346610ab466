//! The built-in rules.

use crate::mutant::{Mutant, active_mutant, next_level};
use crate::store::record::supported_level;
use overlog::api::RunError;
use overlog::ast::{Item, Rule};
use overlog::check::{CompileOptions, Sources, compile};
use overlog::diag::Diagnostics;
use overlog::ir::Program;
use overlog::node::Planned;
use std::borrow::Cow;
use std::sync::Arc;

pub use boomfs_rules::FILES;

/// A rule file's text in this release, or in the next one if a test simulates it.
fn released(name: &str, text: &'static str) -> Cow<'static, str> {
    let Some(more) = next_level() else {
        return text.into();
    };
    if name == "namenode.olg" {
        // First, so that the events of the two releases have different numbers.
        return format!("{more}\n{text}").into();
    }
    let declaration = |level| format!("fn supported_level() = {level};");
    let level = supported_level();
    text.replace(&declaration(level - 1), &declaration(level))
        .into()
}

/// A rule file's text, with the active mutant applied.
fn changed(text: Cow<'static, str>) -> Cow<'static, str> {
    match active_mutant() {
        Some(Mutant::Rule(from, to)) if text.contains(from) => text.replace(from, to).into(),
        Some(Mutant::Rules(all)) => all
            .iter()
            .fold(text, |text, (from, to)| text.replace(from, to).into()),
        _ => text,
    }
}

/// Whether a rule mutant is active.
pub(crate) fn are_changed() -> bool {
    matches!(active_mutant(), Some(Mutant::Rule(..) | Mutant::Rules(_)))
}

/// The rule files as sources of the language.
pub fn sources() -> Sources {
    let mut sources = Sources::new();
    for (name, text) in FILES {
        sources.add(*name, changed(released(name, text)));
    }
    sources
}

/// The rule files without their rules, which take most of the time to check, and the items that remain.
pub(crate) fn definitions() -> (Sources, Vec<Item>) {
    let (mut sources, mut items) = (Sources::new(), Vec::new());
    for (name, text) in FILES {
        let (mut kept, mut from) = (String::new(), 0);
        for item in overlog::parser::parse(0, text).items {
            match item {
                Item::Rule(Rule { span, .. }) | Item::Invariant { span, .. } => {
                    kept += text.get(from..span.range.start).unwrap_or_default();
                    from = span.range.end;
                }
                item => items.push(item),
            }
        }
        sources.add(*name, kept + text.get(from..).unwrap_or_default());
    }
    (sources, items)
}

/// The text of all rule files in a fixed order.
pub fn text() -> String {
    let file =
        |(name, text): &(&str, &'static str)| [name, "\n", &released(name, text), "\n"].concat();
    FILES.iter().map(file).collect()
}

/// Plans the program. Event rules run as compiled code unless a mutant changed them.
///
/// # Errors
/// A rule cannot be planned.
pub fn planned(program: Program) -> Result<Planned, RunError> {
    Planned::new(Arc::new(program)).map(with_generated_code)
}

/// Attaches the generated code if the program is the NameNode's.
pub fn with_generated_code(planned: Planned) -> Planned {
    planned.compiled(&boomfs_rules::RULES)
}

/// The checked program that a NameNode runs.
///
/// # Errors
/// A rule file does not compile.
pub fn program() -> Result<Program, Diagnostics> {
    compile("namenode.olg", &sources(), &[], CompileOptions::default()).map(|(program, _)| program)
}

#[cfg(test)]
mod tests {
    use super::program;
    use overlog::ir::{Action, RelId, RelKind, Term};
    use std::collections::BTreeSet;

    fn reads(body: &[Term], all: &mut BTreeSet<RelId>) {
        for term in body {
            match term {
                Term::Atom(atom) | Term::Not(atom) => {
                    all.insert(atom.rel);
                }
                Term::Agg { body, .. } => reads(body, all),
                Term::Test(_) | Term::Assign(..) | Term::Unnest { .. } => {}
            }
        }
    }

    #[test]
    fn rule_files_are_formatted() {
        for (name, text) in super::FILES {
            let laid_out = overlog::format::format(text).unwrap();
            assert!(laid_out == *text, "boomfs olg fmt namenode/rules/{name}");
        }
    }

    #[test]
    fn compiled_rules_match_rule_files() {
        assert!(super::planned(program().unwrap()).unwrap().is_compiled());
    }

    /// Otherwise NameNodes before rule level 3 could disagree on whether a slot exceeds the row limit.
    #[test]
    fn recursion_among_events_is_linear() {
        let program = program().unwrap();
        assert!(overlog::plan::graph::has_only_linear_event_recursion(
            &program
        ));
    }

    /// Only such a view may come to no rest, and what rules read of it would not be known: deletions could not be
    /// ordered, nor dead nodes be found.
    #[test]
    fn no_kept_view_depends_on_itself() {
        let program = program().unwrap();
        let kept = (0..).map(RelId).zip(&program.relations);
        let kept = kept.filter(|(_, r)| matches!(r.kind, RelKind::View { kept: true, .. }));
        let kept: Vec<_> = kept.collect();
        assert!(kept.len() > 5, "{}", kept.len());
        for (view, relation) in kept {
            let (mut all, mut left) = (BTreeSet::new(), BTreeSet::from([view]));
            while let Some(rel) = left.pop_first() {
                let derives = program
                    .rules
                    .iter()
                    .filter(|r| r.head.action == Action::Derive);
                let mut read = BTreeSet::new();
                derives
                    .filter(|r| r.head.rel == rel)
                    .for_each(|r| reads(&r.body, &mut read));
                left.extend(read.difference(&all));
                all.extend(read);
            }
            assert!(!all.contains(&view), "{} depends on itself", relation.name);
        }
    }
}
