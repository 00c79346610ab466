//! Narrows atoms to the columns that their rules use, so that dataflows store only those and ignore changes of the others.

use crate::ir::{Arg, Atom, Column, Program, RelId, RelKind, Relation, TableClass, Type};
use crate::packed::{self, Row};
use crate::plan::graph::view_strata;
use crate::visit::{visit_atoms, visit_head, visit_terms};
use std::collections::BTreeMap;

/// Some columns of a relation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Projection {
    pub source: RelId,
    /// Ascending.
    columns: Vec<usize>,
    /// Rows can repeat. A constant last column then stands for the missing key, so that rules treat them as different.
    has_duplicates: bool,
}

impl Projection {
    pub(crate) fn apply(&self, mut row: &[u8]) -> Row {
        let (mut out, mut next) = (Vec::with_capacity(32), 0);
        for column in &self.columns {
            (next..*column).for_each(|_| row = packed::split_first(row).1);
            let value;
            ((value, row), next) = (packed::split_first(row), column + 1);
            out.extend_from_slice(value);
        }
        out.extend(self.has_duplicates.then_some(packed::FALSE));
        Row::from_bytes(out)
    }

    fn relation(&self, source: &Relation) -> Relation {
        let own = self.columns.iter().filter_map(|at| source.columns.get(*at));
        let mut columns = Vec::from_iter(own.map(|column| Column {
            lattice: None,
            ..column.clone()
        }));
        if self.has_duplicates {
            columns.push(Column::new("Key", Type::Bool));
        }
        let kind = RelKind::Table(TableClass::Volatile);
        let mut relation = Relation::local(source.name.clone(), kind, columns, source.span.clone());
        if source.is_table() && !self.has_duplicates {
            let is_key = |at: &usize| {
                self.columns
                    .get(*at)
                    .is_some_and(|c| source.keys.contains(c))
            };
            relation.keys.retain(is_key);
        }
        relation
    }
}

/// Makes every atom read a projection, unless it is part of a recursion or uses all of a view. Returns the new tables.
pub(crate) fn narrow(program: &mut Program) -> BTreeMap<RelId, Projection> {
    let (strata, mut rules) = (view_strata(program), std::mem::take(&mut program.rules));
    let mut tables = BTreeMap::new();
    for rule in &mut rules {
        let mut uses = vec![0; rule.vars.len()];
        let mut count = |var: &mut crate::ir::VarId| {
            uses.get_mut(var.0 as usize)
                .into_iter()
                .for_each(|n| *n += 1)
        };
        visit_head(&mut rule.head.args, &mut count);
        visit_terms(&mut rule.body, &mut count);
        let is_used = |arg: &Arg| match arg {
            Arg::Var(var) => uses.get(var.0 as usize) != Some(&1),
            Arg::Const(_) => true,
            Arg::Any => false,
        };
        let own = strata.of.get(&rule.head.rel);
        visit_atoms(&mut rule.body, &mut |Atom { rel, args, .. }| {
            let source = program.relation(*rel);
            let columns =
                Vec::from_iter((0..args.len()).filter(|at| args.get(*at).is_some_and(is_used)));
            let is_whole = columns.len() == args.len();
            if source.is_view() && (is_whole || strata.of.get(rel) == own) {
                return;
            }
            let has_key = source.is_table() && source.keys.iter().all(|key| columns.contains(key));
            let projection = Projection {
                source: *rel,
                columns,
                has_duplicates: !has_key && !is_whole,
            };
            args.retain(is_used);
            args.extend(projection.has_duplicates.then_some(Arg::Any));
            let table = projection.relation(source);
            *rel = *tables
                .entry(projection)
                .or_insert_with(|| program.add_relation(table));
        });
    }
    program.rules = rules;
    tables
        .into_iter()
        .map(|(projection, rel)| (rel, projection))
        .collect()
}
