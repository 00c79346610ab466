//! The values that a lookup knows, and what it does with the columns that it reads.

use crate::ir::{Arg, Atom, VarId};
use crate::packed;
use crate::visit::is_known;
use std::collections::BTreeSet;

/// A value that is known when a step runs.
#[derive(Clone, Debug)]
pub enum Operand {
    /// A variable's slot.
    Slot(usize),
    Const(Vec<u8>),
}

/// How a step treats one column.
#[derive(Clone, Debug)]
pub enum Col {
    /// Ignore the value.
    Skip,
    /// Store the value in a slot.
    Bind(usize),
    /// Require the value to equal an operand.
    Check(Operand),
}

/// The [`Col`]s of an event atom, grouped by kind. Any column of an event's row can be read directly, so a row is
/// checked before anything is copied, and ignored columns cost nothing.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "engine"), allow(dead_code))]
pub struct EventPattern {
    /// The columns that must equal a constant or a variable of an earlier term.
    pub(crate) checks: Vec<(usize, Operand)>,
    /// The columns to store, in ascending order, each with its slot.
    pub(crate) binds: Vec<(usize, usize)>,
    /// The pairs of columns that have the same new variable.
    pub(crate) repeats: Vec<(usize, usize)>,
}

impl EventPattern {
    pub(super) fn new(cols: &[Col]) -> EventPattern {
        let mut pattern = EventPattern::default();
        for (column, col) in cols.iter().enumerate() {
            match col {
                Col::Skip => {}
                Col::Bind(slot) => pattern.binds.push((column, *slot)),
                Col::Check(operand) => match pattern.column_of(operand) {
                    Some(first) => pattern.repeats.push((first, column)),
                    None => pattern.checks.push((column, operand.clone())),
                },
            }
        }
        pattern
    }

    /// The column that binds an operand.
    fn column_of(&self, operand: &Operand) -> Option<usize> {
        let is_it = |slot: &usize| matches!(operand, Operand::Slot(wanted) if wanted == slot);
        let found = self.binds.iter().find(|(_, slot)| is_it(slot));
        found.map(|(column, _)| *column)
    }
}

/// Bounds on the column after a prefix. The flag marks a bound as exclusive.
#[derive(Clone, Debug, Default)]
pub struct Range {
    pub low: Option<(Operand, bool)>,
    pub high: Option<(Operand, bool)>,
}

pub(super) fn bind(var: VarId, bound: &mut BTreeSet<VarId>) -> Col {
    let slot = var.0 as usize;
    if bound.insert(var) {
        Col::Bind(slot)
    } else {
        Col::Check(Operand::Slot(slot))
    }
}

/// Columns of an atom whose value is known.
pub(crate) fn bound_columns(atom: &Atom, bound: &BTreeSet<VarId>) -> BTreeSet<usize> {
    atom.args
        .iter()
        .enumerate()
        .filter(|(_, arg)| is_known(arg, bound))
        .map(|(c, _)| c)
        .collect()
}

/// The operand for an argument; `None` for a wildcard.
pub fn operand(arg: &Arg) -> Option<Operand> {
    match arg {
        Arg::Var(v) => Some(Operand::Slot(v.0 as usize)),
        Arg::Const(v) => {
            let mut bytes = Vec::new();
            packed::pack(v, &mut bytes);
            Some(Operand::Const(bytes))
        }
        Arg::Any => None,
    }
}

/// Decides how to treat each column, and adds new variables to `bound`.
pub fn columns(args: &[Arg], bound: &mut BTreeSet<VarId>) -> Vec<Col> {
    args.iter()
        .map(|a| match a {
            Arg::Any => Col::Skip,
            Arg::Var(v) => bind(*v, bound),
            Arg::Const(_) => operand(a).map_or(Col::Skip, Col::Check),
        })
        .collect()
}
