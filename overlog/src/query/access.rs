//! Chooses how to read one atom, and estimates what that costs. Costs are in steps; scanning a row is one.

use super::clause::{Vars, atoms, is_known, is_ready};
use super::context::Context;
use super::plan::{Access, Estimate, Limit, Lookup, PathKey, Route};
use super::statistics::count;
use super::table::{Arrangement, Table};
use crate::engine::index::Seek;
use crate::ir::{Arg, Atom, BinaryOp, Expr, RelId, Term, VarId};
use crate::plan::{Col, Operand, columns, operand};

/// The assumed share of rows that pass a condition.
pub(super) const FILTER: f64 = 0.3;
/// The cost of a lookup.
const SEEK: f64 = 4.0;
/// The cost of adding a row to an index in memory.
pub(super) const INSERT: f64 = 8.0;
/// The cost of producing a path.
const PATH: f64 = 5.0;
/// The cost of starting the evaluation of a view.
const DEMAND: f64 = 40.0;

/// An atom at some point of a plan.
pub(super) struct Site<'a> {
    pub atom: &'a Atom,
    pub bound: &'a Vars,
    /// The conditions that its rows must meet.
    pub tests: &'a [&'a Expr],
    /// How often it is read.
    pub calls: f64,
}

impl Site<'_> {
    fn arg(&self, column: usize) -> &Arg {
        self.atom.args.get(column).unwrap_or(&Arg::Any)
    }

    fn known(&self, column: usize) -> Option<Operand> {
        Some(self.arg(column))
            .filter(|arg| is_known(arg, self.bound))
            .and_then(operand)
    }

    fn known_columns(&self) -> Vec<usize> {
        (0..self.atom.args.len())
            .filter(|c| is_known(self.arg(*c), self.bound))
            .collect()
    }

    /// The route that seeks up to `most` leading columns of an order.
    fn route(&self, order: &[usize], most: usize) -> Route {
        let prefix: Vec<_> = order
            .iter()
            .take(most)
            .map_while(|c| self.known(*c))
            .collect();
        let rest: Vec<_> = order
            .iter()
            .skip(prefix.len())
            .map(|c| self.arg(*c).clone())
            .collect();
        let (low, high) = match rest.first() {
            Some(Arg::Var(var)) if prefix.len() < most => self.range(*var),
            _ => (None, None),
        };
        let mut cols = columns(&rest, &mut self.bound.clone());
        while cols.pop_if(|col| matches!(col, Col::Skip)).is_some() {}
        Route {
            order: order.to_vec(),
            prefix,
            low,
            high,
            cols,
        }
    }

    fn range(&self, var: VarId) -> (Limit, Limit) {
        use BinaryOp::{Ge, Gt, Le, Lt};
        let (mut low, mut high) = (None, None);
        for test in self.tests {
            let Expr::Binary(op @ (Lt | Le | Gt | Ge), a, b) = test else {
                continue;
            };
            let (less, greater) = if matches!(op, Lt | Le) {
                (a, b)
            } else {
                (b, a)
            };
            for (side, other, limit) in [(greater, less, &mut low), (less, greater, &mut high)] {
                if matches!(**side, Expr::Var(v) if v == var) && is_ready(other, self.bound) {
                    limit.get_or_insert_with(|| (Expr::clone(other), matches!(op, Lt | Gt)));
                }
            }
        }
        (low, high)
    }
}

/// The conditions among some terms, with conjunctions split.
pub(super) fn conditions<'t>(terms: impl Iterator<Item = &'t Term>) -> Vec<&'t Expr> {
    let tests = terms.filter_map(|term| match term {
        Term::Test(e) => Some(e),
        _ => None,
    });
    let (mut left, mut all): (Vec<_>, _) = (tests.collect(), Vec::new());
    while let Some(test) = left.pop() {
        match test {
            Expr::Binary(BinaryOp::And, a, b) => left.extend([&**a, &**b]),
            other => all.push(other),
        }
    }
    all
}

fn constant(operand: &Operand) -> Option<&[u8]> {
    match operand {
        Operand::Const(bytes) => Some(bytes),
        Operand::Slot(_) => None,
    }
}

impl Context {
    /// The cheapest way to read an atom, with the cost and the rows of all calls.
    pub(super) fn access(&self, site: &Site<'_>) -> (Access, Estimate) {
        let rel = site.atom.rel;
        if let Some(paths) = self.paths.as_ref().filter(|paths| paths.rel == rel) {
            return self.path_access(site, paths.entries.len() as f64);
        }
        let stored = self
            .existing(rel)
            .and_then(|table| self.stored_access(site, &table));
        let (mut lookup, estimate) = stored.unwrap_or_else(|| self.derived_access(site));
        let mut order = site.known_columns();
        if !lookup.unique && lookup.route.prefix.len() < order.len() {
            let key = self.catalog.key(rel, site.atom.args.len());
            let needed = |c: &usize| key.contains(c) || !matches!(site.arg(*c), Arg::Any);
            order.extend(
                (0..site.atom.args.len())
                    .filter(|c| site.known(*c).is_none())
                    .filter(needed),
            );
            lookup.indexed = Some(site.route(&order, usize::MAX));
        }
        (Access::Lookup(Box::new(lookup)), estimate)
    }

    fn path_access(&self, site: &Site<'_>, entries: f64) -> (Access, Estimate) {
        let prefix = site
            .tests
            .iter()
            .find_map(|test| match (test, site.arg(0)) {
                (Expr::Call(f, args), Arg::Var(path)) => match args.as_slice() {
                    [Expr::Var(v), prefix] if v == path && is_ready(prefix, site.bound) => {
                        (self.catalog.functions.get(f.0 as usize)?.name == "starts_with")
                            .then(|| prefix.clone())
                    }
                    _ => None,
                },
                _ => None,
            });
        let (key, rows) = match (site.known(0), site.known(1), prefix) {
            (Some(path), node, _) => (
                PathKey::Path(path),
                if node.is_some() { FILTER } else { 1.0 },
            ),
            (None, Some(node), _) => (PathKey::Node(node), 1.0),
            // The size of a subtree is not stored.
            (None, None, Some(prefix)) => (PathKey::Prefix(Some(prefix)), 1.0 + entries.sqrt()),
            (None, None, None) => (PathKey::Prefix(None), 1.0 + entries),
        };
        let estimate = Estimate {
            cost: site.calls * (SEEK + PATH * rows),
            rows: site.calls * rows,
        };
        (
            Access::Paths(key, columns(&site.atom.args, &mut site.bound.clone())),
            estimate,
        )
    }

    fn stored_access(&self, site: &Site<'_>, table: &Table) -> Option<(Lookup, Estimate)> {
        let rel = site.atom.rel;
        let is_table = self
            .catalog
            .program
            .relations
            .get(rel.0 as usize)?
            .is_table();
        let (mut best, mut rows) = (None::<(f64, f64, Lookup)>, f64::MAX);
        let arrangements = table.arrangements.iter().enumerate();
        for (at, arrangement) in arrangements.filter(|(_, a)| a.def.covers(site.atom)) {
            let most = if is_table {
                arrangement.def.unique_width
            } else {
                usize::MAX
            };
            let route = site.route(&arrangement.def.order, most);
            let unique = route.prefix.len() == most;
            let scanned = if unique {
                1.0
            } else {
                self.scanned(arrangement, &route)
            };
            let checked = route.order.iter().skip(route.prefix.len());
            let shares = checked.filter_map(|c| {
                Some(
                    self.statistics
                        .selectivity(rel, table, *c, constant(&site.known(*c)?)),
                )
            });
            rows = rows.min(scanned * shares.product::<f64>());
            // Rows in key order make the following lookups sequential, so another order has to be much narrower.
            let score =
                (scanned + 1.0 / (1 + route.prefix.len()) as f64) * if at == 0 { 1.0 } else { 2.0 };
            if unique || best.as_ref().is_none_or(|(least, ..)| score < *least) {
                let lookup = Lookup {
                    rel,
                    arrangement: at,
                    unique,
                    route,
                    indexed: None,
                    demand: Default::default(),
                };
                best = Some((score, scanned, lookup));
            }
            if unique {
                break;
            }
        }
        let (_, scanned, lookup) = best?;
        let rows = site.calls * rows.max(0.01);
        let reading = (site.calls * scanned).min(2.0 * INSERT * table.len() as f64 + rows);
        Some((
            lookup,
            Estimate {
                cost: site.calls * SEEK + reading,
                rows,
            },
        ))
    }

    /// The rows that one seek reads.
    fn scanned(&self, arrangement: &Arrangement, route: &Route) -> f64 {
        let columns = route.prefix.len();
        let prefix: Option<Vec<_>> = route.prefix.iter().map(constant).collect();
        let mut share = 1.0;
        let [low, high] = [&route.low, &route.high].map(|limit| match limit.as_ref()? {
            (Expr::Const(c), excluded) if prefix.is_some() => {
                Some((c.packed().to_vec(), *excluded))
            }
            _ => {
                share *= FILTER;
                None
            }
        });
        share
            * match prefix {
                Some(prefix) => count(
                    arrangement,
                    Seek {
                        prefix: prefix.concat(),
                        columns,
                        low,
                        high,
                    },
                ),
                None => self.statistics.fanout(arrangement, columns),
            }
    }

    fn derived_access(&self, site: &Site<'_>) -> (Lookup, Estimate) {
        let (rel, width, known) = (site.atom.rel, site.atom.args.len(), site.known_columns());
        let demandable = self
            .catalog
            .view(rel)
            .map(|view| view.demandable.clone())
            .unwrap_or_default();
        let demand: (Vec<_>, Vec<_>) = demandable
            .into_iter()
            .filter_map(|c| Some((c, site.known(c)?)))
            .unzip();
        let whole = match self.existing(rel) {
            Some(table) => Estimate {
                cost: 0.0,
                rows: table.len() as f64,
            },
            None => self.view_estimate(rel, &[]),
        };
        let mut part = if demand.0.is_empty() {
            whole
        } else {
            self.view_estimate(rel, &demand.0)
        };
        if known.len() > demand.0.len() {
            part.rows = part.rows.cbrt();
        }
        if self
            .catalog
            .key(rel, width)
            .iter()
            .all(|c| known.contains(c))
        {
            part.rows = part.rows.min(1.0);
        }
        let rows = site.calls * part.rows.min(whole.rows).max(FILTER);
        let cost =
            whole.cost.min(site.calls.max(1.0) * (DEMAND + part.cost)) + site.calls * SEEK + rows;
        let route = site.route(&Vec::from_iter(0..width), usize::MAX);
        (
            Lookup {
                rel,
                arrangement: 0,
                unique: false,
                route,
                indexed: None,
                demand,
            },
            Estimate { cost, rows },
        )
    }

    /// The cost and size of a view for one value of each of some columns.
    pub(super) fn view_estimate(&self, rel: RelId, given: &[usize]) -> Estimate {
        let key = (rel, given.to_vec());
        if let Some(estimate) = self.estimates.borrow().get(&key) {
            return *estimate;
        }
        let Some(view) = self.catalog.view(rel).filter(|_| self.may_search()) else {
            return Estimate {
                cost: 1e3,
                rows: 1e2,
            };
        };
        let mut total = Estimate {
            cost: 0.0,
            rows: view.facts.len() as f64,
        };
        for clause in &view.clauses {
            if atoms(&clause.body).any(|atom| view.component.contains(&atom.rel)) {
                continue;
            }
            let bound = given.iter().filter_map(|c| clause.head_var(*c)).collect();
            let body = self.plan(clause, &bound, &[]).estimate;
            total.cost += body.cost + body.rows;
            total.rows += match clause.is_grouped() {
                true if clause.plain().all(|e| is_ready(e, &bound)) => 1.0,
                true => body.rows.sqrt(),
                false => body.rows,
            };
        }
        // Recursion is assumed to derive a few rows from each initial one.
        total.rows *= if view.recursive { 8.0 } else { 1.0 };
        total.cost += INSERT * total.rows;
        self.estimates.borrow_mut().insert(key, total);
        total
    }
}
