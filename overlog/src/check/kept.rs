//! Decides which views are kept (materialized), and generates invariants for their keys.

use super::{Checker, RelationInfo};
use crate::diag::code;
use crate::ir::{
    Action, Arg, Atom, BinaryOp, Expr, Head, RelId, RelKind, Relation, Rule, Term, Var, VarId,
};
use crate::plan::rollup::Rollup;
use std::collections::BTreeSet;

impl Checker<'_> {
    /// Marks a view as kept if it is declared `kept`, or if an event rule, change event, invariant or kept view reads
    /// it. Of these readers, only event rules and rollups can use a `lazy` view.
    pub(super) fn keep_views(&mut self) {
        let mut kept: BTreeSet<RelId> = BTreeSet::new();
        for id in self.ids() {
            if self.relation(id).is_view() && self.info(id).kept {
                kept.insert(id);
            }
            if let RelKind::Edge { of, .. } = self.relation(id).kind {
                let name = self.relation(id).name.clone();
                self.keep(of, &mut kept, &format!("the change event {name}"), None);
            }
        }
        let mut view_rules = Vec::new();
        for rule in &self.program.rules {
            if rule.head.action == Action::Derive {
                view_rules.push(rule.clone());
                continue;
            }
            for rel in reads(&rule.body) {
                if self.relation(rel).is_view() && !self.info(rel).lazy {
                    kept.insert(rel);
                }
            }
        }
        loop {
            let before = kept.len();
            for rule in &view_rules {
                if kept.contains(&rule.head.rel) {
                    let mut read = reads(&rule.body);
                    if read.iter().any(|rel| self.info(*rel).lazy)
                        && let Some(rollup) = Rollup::of(&self.program, rule.head.rel)
                        && self.info(rollup.closure).lazy
                    {
                        read.retain(|rel| *rel != rollup.closure);
                    }
                    for rel in read {
                        self.keep(
                            rel,
                            &mut kept,
                            &format!("the kept view of rule {}", rule.name),
                            Some(rule),
                        );
                    }
                }
            }
            if kept.len() == before {
                break;
            }
        }
        for id in kept {
            if let Some(RelKind::View { kept, .. }) = self.relation_mut(id).map(|r| &mut r.kind) {
                *kept = true;
            }
        }
    }

    fn keep(&mut self, rel: RelId, kept: &mut BTreeSet<RelId>, reader: &str, rule: Option<&Rule>) {
        if !self.relation(rel).is_view() || !kept.insert(rel) || !self.info(rel).lazy {
            return;
        }
        let relation = self.relation(rel);
        let message = format!(
            "view {} is declared lazy, but {reader} requires it to be kept",
            relation.name
        );
        let span = rule.map_or_else(|| relation.span.clone(), |r| r.span.clone());
        self.hinted(
            code::LAZY_READ,
            &span,
            message,
            "remove `lazy` from the view's declaration",
        );
    }

    fn ids(&self) -> Vec<RelId> {
        self.program.all_relations().map(|(id, _)| id).collect()
    }

    /// Adds a uniqueness invariant for each kept view that declares a key.
    pub(super) fn key_invariants(&mut self) {
        for id in self.ids() {
            let relation = self.relation(id).clone();
            let kept = relation.kind == RelKind::view(true);
            let partial = relation.keys.len() < relation.columns.len();
            if kept && partial && self.info(id).keyed && !relation.has_lattice() {
                self.key_invariant(id, &relation);
            }
        }
    }

    fn key_invariant(&mut self, id: RelId, relation: &Relation) {
        let mut vars: Vec<Var> = Vec::new();
        let mut var = |name: String, ty| {
            vars.push(Var { name, ty });
            VarId(u32::try_from(vars.len() - 1).unwrap_or(u32::MAX))
        };
        let first: Vec<VarId> = relation
            .columns
            .iter()
            .map(|c| var(format!("_{}", c.name), c.ty))
            .collect();
        let mut second = Vec::new();
        for (at, (column, same)) in relation.columns.iter().zip(&first).enumerate() {
            let key = relation.keys.contains(&at);
            second.push(if key {
                *same
            } else {
                var(format!("_{}_2", column.name), column.ty)
            });
        }
        let atom = |ids: &[VarId]| {
            let args = ids.iter().map(|v| Arg::Var(*v)).collect();
            Term::Atom(Atom {
                rel: id,
                args,
                span: relation.span.clone(),
            })
        };
        let row = |ids: &[VarId]| Box::new(Expr::List(ids.iter().map(|v| Expr::Var(*v)).collect()));
        let body = vec![
            atom(&first),
            atom(&second),
            Term::Test(Expr::Binary(BinaryOp::Lt, row(&first), row(&second))),
        ];
        let name = format!("$keys_{}", relation.name);
        let kind = RelKind::View {
            kept: true,
            invariant: true,
        };
        let twice = relation.columns.iter().map(|c| crate::ir::Column {
            name: format!("{}_2", c.name),
            ..c.clone()
        });
        let columns: Vec<_> = relation.columns.iter().cloned().chain(twice).collect();
        let span = relation.span.clone();
        let invariant = Relation::local(name.clone(), kind, columns, span.clone());
        let rel = self.add_relation(invariant, RelationInfo::read_only().kept());
        let row = first.into_iter().chain(second).map(Expr::Var);
        let head = Head::of_exprs(rel, Action::Derive, row);
        self.push(name, head, body, vars, &span);
    }
}

/// All relations that a body reads, nested bodies included.
pub(super) fn reads(body: &[Term]) -> Vec<RelId> {
    let mut out = Vec::new();
    for term in body {
        match term {
            Term::Atom(atom) | Term::Not(atom) => out.push(atom.rel),
            Term::Agg { body, .. } => out.extend(reads(body)),
            _ => {}
        }
    }
    out
}
