//! `include "walk.olg" as p;` includes another copy of a source, with prefixed names.

use crate::ast::{Function, FunctionBody, Ident, Item, Term};
use std::collections::BTreeSet;

/// Whether all copies of a source share this definition.
pub(super) fn is_shared(item: &Item) -> bool {
    match item {
        Item::Const { .. } | Item::Words { .. } | Item::Record { .. } => true,
        Item::Function(function) => matches!(function.body, FunctionBody::Value(_)),
        _ => false,
    }
}

/// Prepends `prefix_` to the names of a source's relations, predicates, rules and invariants.
pub(super) fn add_prefix(prefix: &str, items: &mut [Item]) {
    let names = items.iter().filter(|item| !is_shared(item));
    let names = names.filter_map(|item| match item {
        Item::Relation(decl) => Some(decl.name.text.clone()),
        Item::Function(Function { name, .. }) | Item::Invariant { name, .. } => {
            Some(name.text.clone())
        }
        _ => None,
    });
    let names = Names {
        prefix,
        own: names.collect(),
    };
    items.iter_mut().for_each(|item| names.item(item));
}

struct Names<'p> {
    prefix: &'p str,
    own: BTreeSet<String>,
}

impl Names<'_> {
    fn put(&self, name: &mut Ident) {
        name.text = format!("{}_{}", self.prefix, name.text);
    }

    fn relation(&self, name: &mut Ident) {
        if self.own.contains(&name.text) {
            self.put(name);
        }
    }

    fn item(&self, item: &mut Item) {
        match item {
            Item::Relation(decl) => {
                self.put(&mut decl.name);
                if let Some(event) = &mut decl.replicated_by {
                    self.relation(event);
                }
            }
            Item::Watch { rel, .. } => self.relation(rel),
            Item::Alias { name, rel, column } => {
                if column.is_none() {
                    self.put(name);
                }
                self.relation(rel);
            }
            Item::Fact(atom) => self.relation(&mut atom.rel),
            Item::Rule(rule) => {
                if let Some(name) = &mut rule.name {
                    self.put(name);
                }
                self.relation(&mut rule.head.rel);
                self.terms(&mut rule.body);
            }
            Item::Invariant { name, body, .. } => {
                self.put(name);
                self.terms(body);
            }
            Item::Function(function) => {
                if let FunctionBody::Terms(terms) = &mut function.body {
                    self.put(&mut function.name);
                    self.terms(terms);
                }
            }
            Item::Include { .. }
            | Item::Const { .. }
            | Item::Words { .. }
            | Item::Record { .. } => {}
        }
    }

    fn terms(&self, terms: &mut [Term]) {
        for term in terms {
            match term {
                Term::Atom(atom) | Term::Not(atom) => self.relation(&mut atom.rel),
                Term::Agg { body, .. } => self.terms(body),
                Term::Test(_) | Term::Assign(..) | Term::Match(..) | Term::Unnest { .. } => {}
            }
        }
    }
}
