//! Warnings that need the whole program.

use super::Checker;
use super::kept::reads;
use crate::diag::{Diagnostic, code};
use crate::ir::{Action, HeadArg, RelId, RelKind, Rule, TableClass, expr_vars};
use crate::lexer::leading_zeros;
use crate::visit::{atom_vars, atoms};
use std::collections::BTreeSet;

impl Checker<'_> {
    pub(super) fn warn(&mut self) {
        let rules = self.program.rules.clone();
        self.warn_never_read(&rules);
        for (id, source) in (0..).zip(&self.program.sources) {
            self.diags.extend(leading_zeros(id, &source.text));
        }
        for rule in rules.iter().filter(|r| r.head.action == Action::Send) {
            self.warn_promise(rule, &rules);
        }
    }

    fn warn_never_read(&mut self, rules: &[Rule]) {
        let mut read: BTreeSet<RelId> = rules.iter().flat_map(|r| reads(&r.body)).collect();
        read.extend(self.program.watches.iter().map(|w| w.rel));
        for relation in &self.program.relations {
            if let RelKind::Edge { of, .. } = relation.kind {
                read.insert(of);
            }
        }
        let mut unread = Vec::new();
        for (id, relation) in self.program.all_relations() {
            if relation.is_table() && !read.contains(&id) {
                let message = format!("no rule reads the table {}", relation.name);
                unread.push(Diagnostic::warning(
                    code::NEVER_READ,
                    &relation.span,
                    message,
                ));
            }
        }
        self.diags.extend(unread);
    }

    /// Warns if a message reports volatile state that the same event changes. The receiver may rely on that state after
    /// a crash has erased it.
    fn warn_promise(&mut self, rule: &Rule, rules: &[Rule]) {
        let events = |r: &Rule| -> BTreeSet<RelId> {
            let positive = atoms(&r.body).map(|atom| atom.rel);
            positive
                .filter(|rel| self.relation(*rel).is_event())
                .collect()
        };
        let own = events(rule);
        let mut sent = BTreeSet::new();
        for arg in &rule.head.args {
            if let HeadArg::Expr(e) = arg {
                expr_vars(e, &mut sent);
            }
        }
        for atom in atoms(&rule.body) {
            let table = self.relation(atom.rel);
            let volatile = table.kind == RelKind::Table(TableClass::Volatile);
            let told = atom_vars(atom).any(|v| sent.contains(&v));
            let changed = |r: &Rule| {
                r.head.rel == atom.rel
                    && matches!(r.head.action, Action::Insert | Action::Update)
                    && !events(r).is_disjoint(&own)
            };
            if volatile && told && rules.iter().any(changed) {
                let message = format!(
                    "rule {} sends data from the volatile table {}, which the same event changes",
                    rule.name, table.name
                );
                let hint =
                    "a restart loses this data; if the receiver relies on it, remove `volatile`";
                let diag =
                    Diagnostic::warning(code::VOLATILE_PROMISE, &rule.span, message).hint(hint);
                return self.report(diag);
            }
        }
    }
}
