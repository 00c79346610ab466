//! The helper relations of a query: views that exist for that query only and need no declaration.

use super::expand::Expander;
use super::prepare::MAX_PARTS;
use super::{Checker, RelationInfo, head_totals};
use crate::ast::{Arg, Atom, DeclKind, ExprKind, Item, Modifier, Term};
use crate::definitions::Named;
use crate::diag::code;
use crate::ir::{Column, RelId, RelKind, Relation, Type};
use crate::parser::{Query, Script};
use std::collections::BTreeMap;

impl Checker<'_> {
    /// Declares and checks the helpers of a query.
    pub(super) fn helpers(&mut self, script: &mut Script) {
        complete_last_helper(script);
        head_totals::split_all(script);
        self.add_views(&script.helpers);
    }

    /// Declares and checks the views of a query or of the host.
    pub(super) fn add_views(&mut self, items: &[Item]) {
        items.iter().for_each(|item| self.admit(item));
        let mut rules = items.iter().filter(|item| matches!(item, Item::Rule(_)));
        if let Some(Item::Rule(rule)) = rules.nth(MAX_PARTS) {
            let message = format!("a query can have at most {MAX_PARTS} helper rules");
            self.error(code::TOO_DEEP, &rule.span, message);
        }
        if self.failed() {
            return;
        }
        let mut items = Expander::program(self, items.to_vec());
        self.declare_all(&items);
        // A query may reuse the name of one of the host's rules.
        self.rule_names.clear();
        self.name_rules(&items);
        // Rules come first, because their variables make better column names than the values of facts.
        let (rules, facts): (Vec<&Item>, Vec<&Item>) =
            items.iter().partition(|item| matches!(item, Item::Rule(_)));
        for head in rules.into_iter().chain(facts).filter_map(head_of) {
            self.infer_declaration(head);
        }
        self.check_base_cases(&items);
        if !self.failed() {
            self.check_clauses(&mut items);
            self.check_strata();
        }
    }

    /// Refuses a statement that a query cannot have, and frees the name of the relation that it defines.
    fn admit(&mut self, item: &Item) {
        let span = match item {
            Item::Const { .. } | Item::Function(_) => return,
            Item::Relation(decl) if decl.kind == DeclKind::View => {
                self.within_limits(decl.columns.len(), &[], &decl.span);
                return self.shadow(&decl.name.text);
            }
            Item::Rule(rule) if rule.modifier == Modifier::None => {
                return self.shadow(&rule.head.rel.text);
            }
            Item::Fact(atom) => return self.shadow(&atom.rel.text),
            Item::Relation(decl) => &decl.span,
            Item::Rule(rule) => &rule.span,
            Item::Include { span, .. } | Item::Invariant { span, .. } => span,
            Item::Watch { rel: name, .. }
            | Item::Alias { name, .. }
            | Item::Words { name, .. }
            | Item::Record { name, .. } => &name.span,
        };
        let hint = "queries are read-only; rules, facts, view, const and fn can precede a query";
        self.hinted(
            code::QUERY,
            span,
            "this statement is not allowed in a query",
            hint,
        );
    }

    fn shadow(&mut self, name: &str) {
        if let (Some(id), Some(additions)) = (self.names.remove(name), &mut self.additions) {
            additions.shadowed.insert(name.to_owned(), id);
            self.names.remove(&format!("{name}#insert"));
            self.names.remove(&format!("{name}#delete"));
        }
        if self.defs.functions.contains_key(name) {
            self.defs_mut().functions.remove(name);
        }
    }

    fn infer_declaration(&mut self, head: &Atom) {
        if self.names.contains_key(&head.rel.text)
            || self.has_enough_errors()
            || !self.may_declare(&head.rel)
            || !self.within_limits(head.args.len(), &[], &head.span)
        {
            return;
        }
        let names = self.answer_columns(&head.args);
        let column = |(at, (name, arg)): (usize, (String, &Arg))| {
            let is_constant = arg
                .expr()
                .is_some_and(|e| matches!(e.kind, ExprKind::Const(_)));
            match is_constant && arg.name.is_none() {
                true => Column::new(format!("c{at}"), Type::Any),
                false => Column::new(name, Type::Any),
            }
        };
        let columns = names
            .into_iter()
            .zip(&head.args)
            .enumerate()
            .map(column)
            .collect();
        let kind = RelKind::view(false);
        let relation = Relation::local(head.rel.text.clone(), kind, columns, head.rel.span.clone());
        self.add_relation(
            relation,
            RelationInfo {
                inferred: true,
                ..RelationInfo::default()
            },
        );
    }

    /// Reports `t(X) :- t(X), ..` where the author meant the program's `t` in the body.
    fn check_base_cases(&mut self, items: &[Item]) {
        let shadowed = self
            .additions
            .iter()
            .flat_map(|a| a.shadowed.keys().cloned());
        for name in shadowed.collect::<Vec<_>>() {
            let reads_itself =
                |term: &Term| matches!(term, Term::Atom(atom) if atom.rel.text == name);
            let mut clauses = items
                .iter()
                .filter(|item| head_of(item).is_some_and(|head| head.rel.text == name));
            if let Some(head) = clauses.clone().find_map(head_of)
                && clauses.all(
                    |item| matches!(item, Item::Rule(rule) if rule.body.iter().any(reads_itself)),
                )
            {
                let message = format!(
                    "the helper {name} hides the relation {name}, so its rules read only the helper"
                );
                self.hinted(
                    code::QUERY,
                    &head.rel.span,
                    message,
                    "give the helper another name",
                );
            }
        }
    }

    /// Checks rules and facts. An undeclared helper gets its column types after its last clause.
    fn check_clauses(&mut self, items: &mut [Item]) {
        let relation = |item: &Item| self.names.get(&head_of(item)?.rel.text).copied();
        let heads: Vec<Option<RelId>> = items.iter().map(relation).collect();
        let last: BTreeMap<Option<RelId>, usize> = heads.iter().copied().zip(0..).collect();
        for (at, (item, head)) in items.iter_mut().zip(heads).enumerate() {
            let Some(rel) = head.filter(|_| !self.has_enough_errors()) else {
                continue;
            };
            match item {
                Item::Rule(rule) if self.within_limits(0, &rule.body, &rule.span) => {
                    self.drop_labels(rel, &mut rule.head);
                    self.rule(rule);
                }
                Item::Fact(atom) => self.fact(atom),
                _ => {}
            }
            if last.get(&head) == Some(&at) && self.info(rel).inferred {
                self.assign_types(rel);
            }
        }
    }

    /// Lets a head mix labelled and plain arguments, as that of a query can, if each label is at its column.
    fn drop_labels(&self, rel: RelId, head: &mut Atom) {
        let mut pairs = head.args.iter().zip(&self.relation(rel).columns);
        if pairs.all(|(arg, column)| {
            arg.name
                .as_ref()
                .is_none_or(|name| name.text == column.name)
        }) {
            head.args.iter_mut().for_each(|arg| arg.name = None);
        }
    }

    /// Records the type of a value that a clause puts in a column.
    pub(super) fn note_type(&mut self, rel: RelId, at: usize, ty: Type, named: Option<Named>) {
        if let Some(additions) = &mut self.additions {
            let common = additions.types.entry((rel, at)).or_insert((ty, named));
            if *common != (ty, named) {
                *common = (if common.0 == ty { ty } else { Type::Any }, None);
            }
        }
    }

    fn assign_types(&mut self, rel: RelId) {
        let id = rel.0 as usize;
        let (Some(additions), Some(relation), Some(info)) = (
            &self.additions,
            self.program.relations.get_mut(id),
            self.infos.get_mut(id),
        ) else {
            return;
        };
        for (at, column) in relation.columns.iter_mut().enumerate() {
            let (ty, named) = additions
                .types
                .get(&(rel, at))
                .copied()
                .unwrap_or((Type::Any, None));
            column.ty = ty;
            info.named.push(named);
        }
    }
}

fn head_of(item: &Item) -> Option<&Atom> {
    match item {
        Item::Rule(rule) => Some(&rule.head),
        Item::Fact(atom) => Some(atom),
        _ => None,
    }
}

/// A final rule without `?` whose head is a helper belongs to that helper, and the result is the whole helper.
fn complete_last_helper(script: &mut Script) {
    if let Query::Rule(rule) = &script.query
        && !script.marked
        && script
            .helpers
            .iter()
            .filter_map(head_of)
            .any(|head| head.rel.text == rule.head.rel.text)
    {
        script.helpers.push(Item::Rule((**rule).clone()));
        script.span.range.start = script.span.range.end;
        script.query = Query::Atom(Atom {
            args: Vec::new(),
            ..rule.head.clone()
        });
    }
}
