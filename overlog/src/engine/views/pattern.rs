//! Matches rows against the arguments of an atom, inside the operators of a dataflow.

use crate::eval::{self, Slots};
use crate::ir::{Arg, Expr, VarId};
use crate::packed::{self, Row};
use std::collections::BTreeSet;

/// The packed value of each variable of a rule. An unbound variable has an empty slice.
pub(super) type Values<'a> = Vec<&'a [u8]>;

#[derive(Clone, PartialEq)]
pub(super) enum Column {
    Any,
    Const(Vec<u8>),
    Var(VarId),
}

impl Column {
    pub(super) fn of(arg: &Arg) -> Column {
        match arg {
            Arg::Var(v) => Column::Var(*v),
            Arg::Const(c) => Column::Const(Row::new(std::slice::from_ref(c)).as_bytes().to_vec()),
            Arg::Any => Column::Any,
        }
    }
}

/// What the columns of a row mean, and which rows count.
#[derive(Clone, Default)]
pub(super) struct Pattern {
    pub(super) columns: Vec<Column>,
    /// Conditions that call no function and cannot fail.
    pub(super) tests: Vec<Expr>,
}

impl Pattern {
    pub(super) fn of_args(args: &[Arg]) -> Pattern {
        Pattern {
            columns: args.iter().map(Column::of).collect(),
            tests: Vec::new(),
        }
    }

    pub(super) fn of_vars(vars: impl IntoIterator<Item = VarId>) -> Pattern {
        Pattern {
            columns: vars.into_iter().map(Column::Var).collect(),
            tests: Vec::new(),
        }
    }

    /// The variables that a row binds.
    pub(super) fn vars(&self) -> BTreeSet<VarId> {
        let var = |column: &Column| match column {
            Column::Var(v) => Some(*v),
            _ => None,
        };
        self.columns.iter().filter_map(var).collect()
    }

    /// The pattern for rows whose columns are in this order.
    pub(super) fn permuted(&self, order: &[usize]) -> Pattern {
        let column = |at: &usize| self.columns.get(*at).cloned();
        Pattern {
            columns: order.iter().filter_map(column).collect(),
            tests: self.tests.clone(),
        }
    }

    /// The same pattern without trailing wildcards, whose columns [`Pattern::bind`] then need not skip.
    pub(super) fn trimmed(mut self) -> Pattern {
        while self.columns.pop_if(|last| *last == Column::Any).is_some() {}
        self
    }

    /// Binds the variables of a row that is split into a key and a value. Returns false if the row does not match, is
    /// too short, or contradicts an earlier value.
    pub(super) fn bind<'a>(&self, key: &'a [u8], val: &'a [u8], values: &mut Values<'a>) -> bool {
        let (mut rest, mut next) = (key, val);
        for column in &self.columns {
            if rest.is_empty() {
                rest = std::mem::take(&mut next);
            }
            let value;
            (value, rest) = packed::split_first(rest);
            let matches = match column {
                Column::Any => true,
                Column::Const(constant) => constant == value,
                Column::Var(v) => values.get_mut(slot(*v)).is_some_and(|bound| {
                    let is_new = bound.is_empty();
                    if is_new {
                        *bound = value;
                    }
                    is_new || *bound == value
                }),
            };
            if !matches || value.is_empty() {
                return false;
            }
        }
        let holds = |test| eval::test(test, values, &[]).unwrap_or(false);
        self.tests.iter().all(holds)
    }

    /// The row that has these values. It is the inverse of [`Pattern::bind`] for a pattern without wildcards.
    pub(super) fn row(&self, values: &Values<'_>) -> Row {
        let mut out = Vec::with_capacity(self.parts(values).map(<[u8]>::len).sum());
        self.write(values, &mut out);
        Row::from_bytes(out)
    }

    /// Appends [`Pattern::row`].
    #[inline]
    pub(super) fn write(&self, values: &Values<'_>, out: &mut Vec<u8>) {
        self.parts(values)
            .for_each(|part| out.extend_from_slice(part));
    }

    fn parts<'a>(&'a self, values: &'a Values<'_>) -> impl Iterator<Item = &'a [u8]> {
        self.columns.iter().map(|column| match column {
            Column::Any => &[][..],
            Column::Const(constant) => constant,
            Column::Var(v) => values.slot(slot(*v)),
        })
    }
}

pub(super) fn slot(v: VarId) -> usize {
    v.0 as usize
}
