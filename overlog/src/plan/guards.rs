//! Guards skip event rules that cannot match, such as a rule on `command(Op: "mkdir")` in a tick without a mkdir. If a
//! column has few distinct values, conditions on it are tested once per value instead of once per row.

use crate::eval::{self, Slots};
use crate::functions::Function;
use crate::ir::{Arg, Atom, BinaryOp, Expr, Program, RelId, Rule, Term, VarId};
use crate::packed;
use crate::plan::fold::folded;
use crate::visit::{atoms, vars_of};
use std::collections::{BTreeMap, BTreeSet};

/// A condition on one column that some row of an event must meet for a rule to fire.
#[derive(Clone, Debug)]
pub struct Guard {
    pub rel: RelId,
    /// An index into the event's tracked columns.
    pub at: usize,
    wanted: Wanted,
}

#[derive(Clone, Debug)]
enum Wanted {
    /// This packed value.
    Value(Vec<u8>),
    /// Conditions on one variable.
    Tests(VarId, Vec<Expr>),
}

/// The only packed values for which a condition on one variable can hold, if it lists them. Such a condition never fails
/// with an error.
fn values_of(test: &Expr, functions: &[Function]) -> Option<BTreeSet<Vec<u8>>> {
    let is_contains = |at: usize| functions.get(at).is_some_and(|f| f.name == "contains");
    match test {
        Expr::Binary(BinaryOp::Or, a, b) => {
            Some(&values_of(a, functions)? | &values_of(b, functions)?)
        }
        Expr::Binary(BinaryOp::Eq, a, b) => match (&**a, &**b) {
            (Expr::Var(_), Expr::Const(value)) => Some([value.packed().to_vec()].into()),
            _ => None,
        },
        Expr::Call(id, args) if is_contains(id.0 as usize) => match args.as_slice() {
            [Expr::Const(list), Expr::Var(_)] if packed::is_list(list.packed()) => {
                Some(packed::list_items(list.packed()).map(Vec::from).collect())
            }
            _ => None,
        },
        _ => None,
    }
}

/// One variable's value.
struct SingleSlot<'a>(VarId, &'a [u8]);

impl Slots for SingleSlot<'_> {
    fn slot(&self, at: usize) -> &[u8] {
        if at == self.0.0 as usize { self.1 } else { &[] }
    }
}

impl Guard {
    /// All packed values that the guard admits, or more. `None` if they cannot be listed.
    pub(crate) fn values(&self, functions: &[Function]) -> Option<BTreeSet<Vec<u8>>> {
        match &self.wanted {
            Wanted::Value(value) => Some([value.clone()].into()),
            Wanted::Tests(_, tests) => {
                let sets = tests.iter().filter_map(|test| values_of(test, functions));
                sets.reduce(|all, values| &all & &values)
            }
        }
    }

    /// Whether a row with this value could match. An evaluation error counts as a match, so that the rule reports it.
    pub fn admits(&self, value: &[u8], functions: &[Function]) -> bool {
        match &self.wanted {
            Wanted::Value(wanted) => wanted == value,
            Wanted::Tests(var, tests) => tests
                .iter()
                .all(|t| eval::test(t, &SingleSlot(*var, value), functions).unwrap_or(true)),
        }
    }
}

/// The guards of a rule's positive events. Adds their columns to `noted`.
pub fn of(
    rule: &Rule,
    events: &[(usize, &Atom)],
    noted: &mut BTreeMap<RelId, Vec<usize>>,
) -> Vec<Guard> {
    let mut guards = Vec::new();
    for (_, atom) in events {
        for (column, arg) in atom.args.iter().enumerate() {
            let Some(wanted) = wanted(rule, arg) else {
                continue;
            };
            let list = noted.entry(atom.rel).or_default();
            let at = list.iter().position(|c| *c == column).unwrap_or(list.len());
            if at == list.len() {
                list.push(column);
            }
            guards.push(Guard {
                rel: atom.rel,
                at,
                wanted,
            });
        }
    }
    guards
}

/// The tables that must have rows for a rule to fire. Those of features that are not in use are empty.
pub(crate) fn tables(program: &Program, rule: &Rule) -> Vec<RelId> {
    let read = atoms(&rule.body).map(|atom| atom.rel);
    let tables = read.filter(|rel| program.relation(*rel).is_table());
    Vec::from_iter(BTreeSet::from_iter(tables))
}

fn wanted(rule: &Rule, arg: &Arg) -> Option<Wanted> {
    match arg {
        Arg::Any => None,
        Arg::Const(value) => {
            let mut bytes = Vec::new();
            packed::pack(value, &mut bytes);
            Some(Wanted::Value(bytes))
        }
        Arg::Var(var) => {
            let tests: Vec<Expr> = rule
                .body
                .iter()
                .filter_map(|term| match term {
                    Term::Test(test) if vars_of(test) == [*var].into() => Some(folded(test)),
                    _ => None,
                })
                .collect();
            (!tests.is_empty()).then_some(Wanted::Tests(*var, tests))
        }
    }
}
