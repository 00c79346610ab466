//! Checks that replicated tables are a deterministic function of the log. Their rules may read only the log's event,
//! events derived from it, and replicated state.

use super::Checker;
use super::kept::reads;
use crate::diag::{Diagnostic, code};
use crate::ir::{Action, RelId, RelKind, Rule, TableClass};
use crate::plan::graph::log_events;
use crate::visit::atoms;
use std::collections::BTreeMap;

/// For each non-replicated relation, the reason to report.
type Reasons = BTreeMap<RelId, String>;

impl Checker<'_> {
    pub(super) fn check_replicated(&mut self) {
        let rules = self.program.rules.clone();
        for event in log_events(&self.program) {
            let impure = self.impure(event, &rules);
            for rule in &rules {
                let head = self.relation(rule.head.rel);
                let changes = matches!(
                    rule.head.action,
                    Action::Insert | Action::Delete | Action::Update
                );
                if changes
                    && head.kind == RelKind::Table(TableClass::Replicated { by: event })
                    && let Some(why) = self.why_impure(rule, &impure)
                {
                    let message = format!(
                        "table {} is replicated by {}, but {why}",
                        head.name,
                        self.relation(event).name
                    );
                    let hint = "pass the value in the replicated event, so that every replica makes the same change";
                    self.report(
                        Diagnostic::error(code::NOT_REPLICATED, &rule.span, message).hint(hint),
                    );
                }
            }
        }
    }

    /// The relations that are not a function of the log of this event, with the reason.
    fn impure(&self, event: RelId, rules: &[Rule]) -> Reasons {
        let mut impure = Reasons::new();
        for (id, relation) in self.program.all_relations() {
            let fired = |r: &&Rule| {
                r.head.rel == id && matches!(r.head.action, Action::Emit | Action::Next)
            };
            let why = match relation.kind {
                RelKind::Table(TableClass::Replicated { by }) if by == event => continue,
                RelKind::Table(TableClass::Replicated { by }) => {
                    format!(
                        "{} is replicated by {}",
                        relation.name,
                        self.relation(by).name
                    )
                }
                RelKind::Table(_) => format!("{} is a local table", relation.name),
                RelKind::Tick => "sys_tick differs between replicas".to_owned(),
                RelKind::Event { timer_ns: Some(_) } => {
                    format!("{} is a local timer", relation.name)
                }
                RelKind::Event { .. } if id == event => continue,
                RelKind::Event { .. } if relation.name.starts_with("sys_") => {
                    format!("{} is a local event", relation.name)
                }
                RelKind::Event { .. } if self.program.facts.iter().any(|f| f.rel == id) => {
                    format!("{} has facts, which occur at every startup", relation.name)
                }
                RelKind::Event { .. }
                    if rules
                        .iter()
                        .any(|r| r.head.rel == id && r.head.action == Action::Send) =>
                {
                    format!("{} is received as a message", relation.name)
                }
                // A rejected rule may be the one that derives the event.
                RelKind::Event { .. } if !rules.iter().any(|r| fired(&r)) && !self.failed() => {
                    format!("{} is not derived from the replicated event", relation.name)
                }
                RelKind::Event { .. } | RelKind::View { .. } | RelKind::Edge { .. } => continue,
            };
            impure.insert(id, why);
        }
        loop {
            let before = impure.len();
            for (id, relation) in self.program.all_relations() {
                if let RelKind::Edge { of, .. } = relation.kind
                    && let Some(why) = impure.get(&of).cloned()
                {
                    impure.entry(id).or_insert(why);
                }
            }
            for rule in rules {
                if rule.head.rel == event || impure.contains_key(&rule.head.rel) {
                    continue;
                }
                let derives = matches!(
                    rule.head.action,
                    Action::Emit | Action::Next | Action::Derive
                );
                if derives && let Some(why) = self.why_impure(rule, &impure) {
                    impure.insert(rule.head.rel, why);
                }
            }
            if impure.len() == before {
                return impure;
            }
        }
    }

    fn why_impure(&self, rule: &Rule, impure: &Reasons) -> Option<String> {
        let positive = atoms(&rule.body).map(|atom| atom.rel);
        // Report events first, because they are the more likely mistake.
        let events = positive.filter(|rel| self.relation(*rel).is_event());
        let found = events
            .chain(reads(&rule.body))
            .find_map(|rel| impure.get(&rel).map(|why| (rel, why)))?;
        let name = &self.relation(found.0).name;
        let why = if found.1.contains(name.as_str()) {
            found.1.clone()
        } else {
            format!("{name} is not replicated because {}", found.1)
        };
        Some(format!("rule {} reads {name}: {why}", rule.name))
    }
}
