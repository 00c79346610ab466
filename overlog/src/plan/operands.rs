//! The values that a lookup knows, and what it does with the columns that it reads.

use crate::ir::{Arg, Atom, VarId};
use crate::packed;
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
pub fn bound_columns(atom: &Atom, bound: &BTreeSet<VarId>) -> BTreeSet<usize> {
    atom.args
        .iter()
        .enumerate()
        .filter(|(_, a)| match a {
            Arg::Var(v) => bound.contains(v),
            Arg::Const(_) => true,
            Arg::Any => false,
        })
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
