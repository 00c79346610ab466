//! The end of a tick: deletions, then insertions, then updates of one table.

use super::body::Cells;
use super::fold::fold;
use super::{Bit, Logic, Rel, Row};
use overlog::Value;
use overlog::ir::{AggOp, HeadArg, Relation};
use overlog::semantics::{aggregate, merge};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Changes<'a> {
    pub(super) deletes: Vec<(Cells, Bit)>,
    pub(super) inserts: Vec<(Row, Bit)>,
    pub(super) updates: Vec<(Update<'a>, Bit)>,
}

/// An evaluated `update` head, and the head's arguments, which say what is an addition.
pub(super) type Update<'a> = (Cells, &'a [HeadArg]);

/// The rows and changes for one key.
#[derive(Default)]
struct Group<'a> {
    /// At most one of these exists in any execution.
    stored: Vec<(Row, Bit)>,
    inserts: Vec<(Row, Bit)>,
    updates: Vec<(Update<'a>, Bit)>,
}

/// The table's rows after the tick.
pub(super) fn apply(
    relation: &Relation,
    stored: &Rel,
    changes: Changes<'_>,
    logic: &mut Logic,
) -> Rel {
    let key = |row: &Row| -> Cells {
        relation
            .keys
            .iter()
            .map(|at| row.get(*at).cloned())
            .collect()
    };
    let mut groups: BTreeMap<Cells, Group<'_>> = BTreeMap::new();
    for (row, mut bit) in stored.iter().cloned() {
        for (pattern, deleted) in &changes.deletes {
            let mut cells = pattern.iter().zip(row.iter());
            if cells.all(|(cell, value)| cell.as_ref().is_none_or(|cell| cell == value)) {
                bit = logic.unless(bit, *deleted);
            }
        }
        if bit != Bit::FALSE {
            groups.entry(key(&row)).or_default().stored.push((row, bit));
        }
    }
    for (row, bit) in Rel::new(changes.inserts, logic).iter() {
        groups
            .entry(key(row))
            .or_default()
            .inserts
            .push((row.clone(), *bit));
    }
    for update in changes.updates {
        let key = relation
            .keys
            .iter()
            .map(|at| update.0.0.get(*at).cloned().flatten());
        groups
            .entry(key.collect())
            .or_default()
            .updates
            .push(update);
    }
    let mut rows = Vec::new();
    for group in groups.into_values() {
        let inserted = match relation.has_lattice() {
            _ if group.inserts.is_empty() => group.stored,
            true => merged(relation, group.stored, group.inserts, logic),
            false => replaced(group.stored, group.inserts, logic),
        };
        match group.updates.is_empty() {
            true => rows.extend(inserted),
            false => rows.extend(updated(relation, inserted, group.updates, logic)),
        }
    }
    Rel::new(rows, logic)
}

/// The greatest inserted row wins. `inserts` is sorted.
fn replaced(
    stored: Vec<(Row, Bit)>,
    inserts: Vec<(Row, Bit)>,
    logic: &mut Logic,
) -> Vec<(Row, Bit)> {
    let mut rows = stored;
    for (new, inserted) in inserts {
        for (_, bit) in rows.iter_mut().filter(|(row, _)| *row != new) {
            *bit = logic.unless(*bit, inserted);
        }
        rows.push((new, inserted));
    }
    rows.retain(|(_, bit)| *bit != Bit::FALSE);
    rows
}

fn merged(
    relation: &Relation,
    stored: Vec<(Row, Bit)>,
    inserts: Vec<(Row, Bit)>,
    logic: &mut Logic,
) -> Vec<(Row, Bit)> {
    let none = stored
        .iter()
        .fold(Bit::TRUE, |none, (_, bit)| logic.unless(none, *bit));
    let mut states: Vec<_> = stored
        .into_iter()
        .map(|(row, bit)| (Some(row), bit))
        .collect();
    states.extend((none != Bit::FALSE).then_some((None, none)));
    let states = fold(states, inserts, logic, |state: &mut Option<Row>, new| {
        let old = state.as_ref().unwrap_or(new);
        let columns = relation.columns.iter().zip(old.iter().zip(new.iter()));
        let row = columns
            .map(|(column, (a, b))| column.lattice.map_or_else(|| a.clone(), |l| merge(l, a, b)));
        *state = Some(row.collect());
    });
    states
        .into_iter()
        .filter_map(|(row, bit)| Some((row?, bit)))
        .collect()
}

/// A column while updates are collected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Column {
    value: Value,
    assigned: bool,
    added: Vec<Vec<Value>>,
}

fn updated(
    relation: &Relation,
    rows: Vec<(Row, Bit)>,
    updates: Vec<(Update<'_>, Bit)>,
    logic: &mut Logic,
) -> Vec<(Row, Bit)> {
    let column = |value: &Value| Column {
        value: value.clone(),
        assigned: false,
        added: Vec::new(),
    };
    let states = rows
        .iter()
        .map(|(row, bit)| (row.iter().map(column).collect(), *bit));
    let states = fold(
        states.collect(),
        updates,
        logic,
        |state: &mut Vec<Column>, (cells, args)| {
            let columns = state.iter_mut().zip(&relation.columns);
            for ((state, column), (cell, arg)) in columns.zip(cells.iter().zip(*args)) {
                let Some(value) = cell else { continue };
                if let HeadArg::Add(_) = arg {
                    state.added.push(vec![value.clone()]);
                    state.added.sort();
                    continue;
                }
                state.value = match column.lattice {
                    Some(lattice) => merge(lattice, &state.value, value),
                    None if state.assigned => value.max(&state.value).clone(),
                    None => value.clone(),
                };
                state.assigned = true;
            }
        },
    );
    let finish = |mut column: Column| {
        if column.added.is_empty() {
            return column.value;
        }
        column.added.push(vec![column.value.clone()]);
        aggregate(AggOp::Sum, &column.added)
            .ok()
            .flatten()
            .unwrap_or(column.value)
    };
    let rows = states.into_iter();
    rows.map(|(state, bit)| (state.into_iter().map(finish).collect(), bit))
        .collect()
}
