//! The plan of a clause: its steps and their access methods.

use super::clause::{Clause, Vars};
use crate::ir::{Expr, RelId};
use crate::plan::{Col, Operand};
use std::collections::BTreeMap;
use std::rc::Rc;

/// A limit of a range, and whether it is excluded.
pub(super) type Limit = Option<(Expr, bool)>;

/// A seek in one column order.
#[derive(Clone)]
pub(super) struct Route {
    pub order: Vec<usize>,
    pub prefix: Vec<Operand>,
    /// Limits of the column after the prefix. The conditions that they come from are still tested.
    pub low: Limit,
    pub high: Limit,
    /// What to do with the columns after the prefix.
    pub cols: Vec<Col>,
}

impl Route {
    /// Whether the prefix has all columns.
    pub(crate) fn is_whole_row(&self) -> bool {
        self.prefix.len() == self.order.len()
    }
}

/// A read of a stored or derived relation.
#[derive(Clone)]
pub(super) struct Lookup {
    pub rel: RelId,
    pub arrangement: usize,
    /// The prefix identifies one row of an arrangement.
    pub unique: bool,
    pub route: Route,
    /// The route through a temporary index, which is built if `route` reads too many rows in vain.
    pub indexed: Option<Route>,
    /// The columns and values for which a view is evaluated.
    pub demand: (Vec<usize>, Vec<Operand>),
}

/// What is known when the view of paths is read.
#[derive(Clone)]
pub(super) enum PathKey {
    Path(Operand),
    Node(Operand),
    Prefix(Option<Expr>),
}

#[derive(Clone)]
pub(super) enum Access {
    Lookup(Box<Lookup>),
    Paths(PathKey, Vec<Col>),
}

/// A total cost and a number of rows.
#[derive(Clone, Copy, Default)]
pub(super) struct Estimate {
    pub cost: f64,
    pub rows: f64,
}

pub(super) enum Op {
    Read {
        access: Access,
        negated: bool,
    },
    Test(Expr),
    Assign(Col, Expr),
    /// With what to do with the position and the element.
    Unnest(Expr, Vec<Col>),
    /// With the plan of the nested body, whose clause has the aggregate as its head.
    Aggregate(Col, Rc<Plan>),
}

pub(super) struct Step {
    pub op: Op,
    /// The position of its term in the clause.
    pub term: usize,
    /// The variables that are bound before it.
    pub bound: Vars,
    /// Its own cost, and the bindings after it.
    pub estimate: Estimate,
}

/// Nested loops that enumerate the bindings of a clause.
pub(super) struct Plan {
    pub clause: Rc<Clause>,
    /// The variables that are bound at the start.
    pub given: Vars,
    /// The terms that are left out.
    pub omitted: Vec<usize>,
    pub steps: Vec<Rc<Step>>,
    pub estimate: Estimate,
}

/// Plans by the address of their clause, which they keep alive.
pub(super) type Plans = BTreeMap<(*const Clause, Vars, Vec<usize>), Rc<Plan>>;
