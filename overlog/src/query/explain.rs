//! Describes the plan of a query.

use super::api::Selection;
use super::clause::{Clause, Vars, atom_vars};
use super::context::Context;
use super::plan::{Access, Lookup, Op, PathKey, Plan, Route};
use crate::expr::symbol;
use crate::ir::{Arg, Atom, Expr, RelId, Term, UnaryOp, VarId};
use std::rc::Rc;

struct Explainer<'a> {
    context: &'a Context,
    lines: Vec<String>,
    /// The views that the plans read, with the columns that they are evaluated for.
    views: Vec<(RelId, Vec<usize>)>,
}

/// The most views whose plans are shown.
const VIEWS: usize = 32;

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

impl Context {
    pub(super) fn explain(&self, clause: &Rc<Clause>, selection: &Selection) -> Vec<String> {
        let mut out = Explainer {
            context: self,
            lines: Vec::new(),
            views: Vec::new(),
        };
        let result = match (selection.order.is_empty(), selection.limit) {
            (false, Some(limit)) => format!("keep the first {limit} rows in order"),
            (false, None) => "sort".to_owned(),
            (true, Some(limit)) => format!("stop after {limit} rows"),
            (true, None) if clause.is_grouped() || self.catalog.is_distinct(clause) => {
                "stream".to_owned()
            }
            (true, None) => "stream, removing duplicates".to_owned(),
        };
        out.lines.push(format!("Result: {result}"));
        out.bands(&self.selection_bands(clause, selection), &Vars::new());
        for at in 0..VIEWS {
            if let Some((rel, given)) = out.views.get(at).cloned() {
                out.view(rel, &given);
            }
        }
        if out.views.len() > VIEWS {
            out.lines.push("Further views are not shown.".to_owned());
        }
        out.lines
    }
}

impl Explainer<'_> {
    fn bands(&mut self, bands: &[Rc<Clause>], given: &Vars) {
        let bands: Vec<_> = bands
            .iter()
            .flat_map(|band| self.context.aggregate_bands(band))
            .collect();
        let cases = bands
            .first()
            .map_or(Vec::new(), |band| match given.is_empty() {
                true => self.context.cases(band),
                false => vec![Rc::clone(band)],
            });
        if let Some(first) = cases.first() {
            self.plan(&self.context.plan(first, given, &[]), 1);
        }
        if cases.len() > 1 {
            self.lines.push(format!(
                "  This is the first of {} cases, one for each combination of the views' rules",
                cases.len()
            ));
        }
        if bands.len() > 1 {
            self.lines.push(
                "  Top-k: the threshold comes from a sample, and is relaxed if too few rows pass"
                    .to_owned(),
            );
        }
    }

    fn view(&mut self, rel: RelId, given: &[usize]) {
        let Some(view) = self.context.catalog.view(rel) else {
            return;
        };
        let when = match given {
            [] => "evaluated once".to_owned(),
            _ => format!("evaluated for each {}", self.columns(rel, given)),
        };
        for (number, clause) in view.clauses.iter().enumerate() {
            self.lines
                .push(format!("View {}, rule {}: {when}", view.name, number + 1));
            let recursive = clause
                .body
                .iter()
                .enumerate()
                .find_map(|(at, term)| match term {
                    Term::Atom(atom) if view.component.contains(&atom.rel) => Some((at, atom)),
                    _ => None,
                });
            let Some((at, atom)) = recursive else {
                self.bands(
                    std::slice::from_ref(clause),
                    &given.iter().filter_map(|c| clause.head_var(*c)).collect(),
                );
                continue;
            };
            self.lines
                .push(format!("  For each new {}", self.atom(clause, atom)));
            self.plan(
                &self.context.plan(clause, &atom_vars(atom).collect(), &[at]),
                1,
            );
        }
    }

    fn plan(&mut self, plan: &Plan, depth: usize) {
        let (clause, indent) = (&*plan.clause, "  ".repeat(depth));
        for step in &plan.steps {
            let text = match (clause.body.get(step.term), &step.op) {
                (Some(Term::Atom(atom) | Term::Not(atom)), Op::Read { access, negated }) => {
                    let (verb, how) = self.access(clause, access);
                    format!(
                        "{} {}{how}",
                        if *negated { "Exclude" } else { verb },
                        self.atom(clause, atom)
                    )
                }
                (Some(Term::Test(e)), Op::Test(_)) => format!("Filter {}", self.expr(clause, e)),
                (Some(Term::Test(e)), _) => format!("Solve {}", self.expr(clause, e)),
                (Some(Term::Assign(v, e)), _) => {
                    format!("Compute {} := {}", name(clause, *v), self.expr(clause, e))
                }
                (Some(Term::Unnest { item, list, .. }), _) => format!(
                    "Unnest {} in {}",
                    name(clause, *item),
                    self.expr(clause, list)
                ),
                (Some(Term::Agg { var, .. }), _) => {
                    format!("Compute {} by a subquery", name(clause, *var))
                }
                _ => continue,
            };
            self.lines.push(format!(
                "{indent}{text}  (rows={:.0} cost={:.0})",
                step.estimate.rows.ceil(),
                step.estimate.cost.ceil()
            ));
            if let Op::Aggregate(_, nested) = &step.op {
                self.plan(nested, depth + 1);
            }
        }
        if clause.is_grouped() {
            let group = list(clause.plain().map(|e| self.expr(clause, e)));
            self.lines.push(format!(
                "{indent}Aggregate{}{group}",
                if group.is_empty() { "" } else { " by " }
            ));
        }
    }

    fn access(&mut self, clause: &Clause, access: &Access) -> (&'static str, String) {
        match access {
            Access::Paths(PathKey::Path(_), _) => ("Resolve", " from the root".to_owned()),
            Access::Paths(PathKey::Node(_), _) => ("Name", " by climbing to the root".to_owned()),
            Access::Paths(PathKey::Prefix(Some(e)), _) => {
                ("Walk", format!(" under {}", self.expr(clause, e)))
            }
            Access::Paths(PathKey::Prefix(None), _) => ("Walk", " over the whole tree".to_owned()),
            Access::Lookup(lookup) => self.lookup(lookup),
        }
    }

    fn lookup(&mut self, lookup: &Lookup) -> (&'static str, String) {
        let view = (lookup.rel, lookup.demand.0.clone());
        if self.context.catalog.view(lookup.rel).is_some() && !self.views.contains(&view) {
            self.views.push(view);
        }
        let sought = |route: &Route| {
            let width =
                route.prefix.len() + usize::from(route.low.is_some() || route.high.is_some());
            self.columns(lookup.rel, route.order.get(..width).unwrap_or_default())
        };
        let (verb, mut how) = match sought(&lookup.route) {
            none if none.is_empty() => ("Scan", none),
            columns => (
                if lookup.unique { "Look up" } else { "Seek" },
                format!(" by {columns}"),
            ),
        };
        how.extend(
            lookup
                .indexed
                .iter()
                .map(|route| format!(", indexing {} if repeated", sought(route))),
        );
        (verb, how)
    }

    fn columns(&self, rel: RelId, columns: &[usize]) -> String {
        let relation = self.context.catalog.program.relations.get(rel.0 as usize);
        list(
            columns
                .iter()
                .filter_map(|c| Some(relation?.columns.get(*c)?.name.clone())),
        )
    }

    fn atom(&self, clause: &Clause, atom: &Atom) -> String {
        let args = atom.args.iter().enumerate().filter_map(|(column, arg)| {
            let value = match arg {
                Arg::Var(v) => name(clause, *v).to_owned(),
                Arg::Const(value) => value.to_string(),
                Arg::Any => return None,
            };
            Some(format!("{}: {value}", self.columns(atom.rel, &[column])))
        });
        format!("{}({})", self.context.catalog.name(atom.rel), list(args))
    }

    fn expr(&self, clause: &Clause, e: &Expr) -> String {
        let all = |items: &[Expr]| list(items.iter().map(|e| self.expr(clause, e)));
        let operand = |e: &Expr| match e {
            Expr::Binary(..) | Expr::Cond(..) => format!("({})", self.expr(clause, e)),
            _ => self.expr(clause, e),
        };
        match e {
            Expr::Const(c) => c.value().to_string(),
            Expr::Var(v) => name(clause, *v).to_owned(),
            Expr::Unary(op, a) => format!(
                "{}{}",
                if *op == UnaryOp::Not { "!" } else { "-" },
                operand(a)
            ),
            Expr::Binary(op, a, b) => format!("{} {} {}", operand(a), symbol(*op), operand(b)),
            Expr::Cond(c, a, b) => format!("{} ? {} : {}", operand(c), operand(a), operand(b)),
            Expr::List(items) => format!("[{}]", all(items)),
            Expr::Index(a, b) => format!("{}[{}]", operand(a), self.expr(clause, b)),
            Expr::Call(f, args) => format!(
                "{}({})",
                self.context
                    .functions()
                    .get(f.0 as usize)
                    .map_or("", |f| &f.name),
                all(args)
            ),
        }
    }
}

fn name(clause: &Clause, var: VarId) -> &str {
    clause
        .names
        .get(var.0 as usize)
        .map_or("_", |name| name.trim_start_matches("$_"))
}
