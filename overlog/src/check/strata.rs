//! Checks stratification: no relation may depend on itself through negation or aggregation.
//!
//! Views and events are checked separately. `next`, messages and table changes take effect in a later tick, so they
//! cannot close a cycle.

use super::Checker;
use crate::diag::{Diagnostic, code};
use crate::functions::Function;
use crate::ir::{
    Action, Arg, BinaryOp, Expr, HeadArg, Lattice, RelId, RelKind, Rule, Term, UnaryOp, VarId,
};
use crate::plan::graph::{self, Strata};
use crate::visit::{atom_vars, atoms, term_vars, vars_of};
use std::collections::{BTreeMap, BTreeSet};

/// A rule's head depends on a relation.
struct Edge {
    rule: usize,
    head: RelId,
    body: RelId,
    /// Through `notin` or an aggregate.
    strict: bool,
}

impl Checker<'_> {
    pub(super) fn check_strata(&mut self) {
        self.check_layer(Action::Derive, code::VIEW_CYCLE);
        self.check_layer(Action::Emit, code::EVENT_CYCLE);
    }

    fn check_layer(&mut self, action: Action, code: &'static str) {
        let rules = self.program.rules.clone();
        let mut edges = Vec::new();
        for (at, rule) in rules
            .iter()
            .enumerate()
            .filter(|(_, r)| r.head.action == action)
        {
            self.edges(at, rule, &rule.body, rule.head.is_grouped(), &mut edges);
        }
        let components = components(&edges);
        let same = |e: &Edge| {
            components.contains_key(&e.head) && components.get(&e.head) == components.get(&e.body)
        };
        let mut reported = BTreeSet::new();
        for edge in edges.iter().filter(|e| e.strict && same(e)) {
            if !reported.insert(components.get(&edge.head)) {
                continue;
            }
            let Some(rule) = rules.get(edge.rule) else {
                continue;
            };
            let cycle = self.cycle(edge, &edges, &rules);
            let kind = if action == Action::Derive {
                "and cannot be stratified"
            } else {
                "within one tick"
            };
            let name = &self.relation(edge.head).name;
            let message =
                format!("{name} depends on itself through negation or aggregation {kind}");
            let help = if action == Action::Derive {
                "use a min<..> or max<..> column instead of an aggregate, or break the cycle with an event"
            } else {
                "break the cycle with `next`"
            };
            self.report(
                Diagnostic::error(code, &rule.span, message)
                    .hint(format!("the cycle is:\n{cycle}{help}")),
            );
        }
        let (mut endless, mut checked) = (BTreeSet::new(), BTreeSet::new());
        for edge in edges.iter().filter(|e| same(e)) {
            let Some(rule) = rules.get(edge.rule) else {
                continue;
            };
            let own = components.get(&edge.head);
            let recursive = |rel: RelId| components.get(&rel) == own;
            if self.relation(edge.body).has_lattice() && !edge.strict && checked.insert(edge.rule) {
                self.monotone(rule, &recursive);
            }
            if !self.query
                && endless.insert(edge.rule)
                && computes(rule, self.relation(edge.head).has_lattice(), &recursive)
            {
                let message = format!(
                    "recursive rule {} computes new values and may not terminate",
                    rule.name
                );
                let hint = "limit the value with a comparison, or declare its column as max<..> or min<..>";
                self.report(Diagnostic::warning(code::ENDLESS, &rule.span, message).hint(hint));
            }
        }
    }

    fn edges(&self, at: usize, rule: &Rule, body: &[Term], strict: bool, out: &mut Vec<Edge>) {
        let head = rule.head.rel;
        let counts = |rel: RelId| match self.relation(rel).kind {
            RelKind::View { .. } => rule.head.action == Action::Derive,
            RelKind::Event { .. } => rule.head.action == Action::Emit,
            _ => false,
        };
        for term in body {
            match term {
                Term::Atom(atom) if counts(atom.rel) => out.push(Edge {
                    rule: at,
                    head,
                    body: atom.rel,
                    strict,
                }),
                Term::Not(atom) if counts(atom.rel) => out.push(Edge {
                    rule: at,
                    head,
                    body: atom.rel,
                    strict: true,
                }),
                Term::Agg { body, .. } => self.edges(at, rule, body, true, out),
                _ => {}
            }
        }
    }

    /// Describes the cycle through a strict dependency, one rule per line.
    fn cycle(&self, strict: &Edge, edges: &[Edge], rules: &[Rule]) -> String {
        // Breadth-first search from the strict dependency back to the rule's head.
        let mut from: BTreeMap<RelId, &Edge> = BTreeMap::new();
        let mut todo = std::collections::VecDeque::from([strict.body]);
        while let Some(rel) = todo.pop_front() {
            for edge in edges.iter().filter(|e| e.head == rel) {
                if edge.body != strict.body && !from.contains_key(&edge.body) {
                    from.insert(edge.body, edge);
                    todo.push_back(edge.body);
                }
            }
        }
        let mut path = Vec::new();
        let mut at = strict.head;
        while at != strict.body {
            let Some(edge) = from.get(&at) else { break };
            path.push(*edge);
            at = edge.head;
        }
        path.push(strict);
        path.reverse();
        let line = |edge: &&Edge| {
            let rule = rules.get(edge.rule).map_or("", |r| r.name.as_str());
            let word = if edge.strict {
                "negates or aggregates"
            } else {
                "reads"
            };
            format!(
                "  {} {word} {} (rule {rule})\n",
                self.relation(edge.head).name,
                self.relation(edge.body).name
            )
        };
        path.iter().map(line).collect()
    }

    /// Checks that recursion through a lattice column is monotone: a better value may only add or improve rows.
    fn monotone(&mut self, rule: &Rule, recursive: &dyn Fn(RelId) -> bool) {
        let mut grows: BTreeMap<VarId, Lattice> = BTreeMap::new();
        let mut fixed: BTreeSet<VarId> = BTreeSet::new();
        let mut clash = false;
        for atom in atoms(&rule.body) {
            let relation = self.relation(atom.rel);
            for (arg, column) in atom.args.iter().zip(&relation.columns) {
                match (arg, column.lattice.filter(|_| recursive(atom.rel))) {
                    (Arg::Var(v), Some(lattice)) => clash |= grows.insert(*v, lattice).is_some(),
                    (Arg::Var(v), None) => {
                        fixed.insert(*v);
                    }
                    (Arg::Const(_), Some(_)) => clash = true,
                    _ => {}
                }
            }
        }
        clash |= grows.keys().any(|v| fixed.contains(v));
        let functions = &self.program.functions;
        // Repeat, so that growth propagates through assignments in any order.
        for _ in &rule.body {
            for term in &rule.body {
                if let Term::Assign(v, e) = term {
                    match growth(e, &grows, functions) {
                        Growth::Up(lattice) => {
                            clash |= fixed.contains(v);
                            grows.insert(*v, lattice);
                        }
                        Growth::Unknown => clash = true,
                        Growth::Fixed => {}
                    }
                }
            }
        }
        clash |= rule.body.iter().any(|term| self.breaks(term, &grows));
        let head = self.relation(rule.head.rel);
        for (arg, column) in rule.head.args.iter().zip(&head.columns) {
            let HeadArg::Expr(e) = arg else { continue };
            clash |= match growth(e, &grows, functions) {
                Growth::Fixed => false,
                Growth::Up(lattice) => column.lattice != Some(lattice),
                Growth::Unknown => true,
            };
        }
        if clash {
            let message = format!(
                "recursive rule {} uses a lattice column non-monotonically",
                rule.name
            );
            let hint = "improving the value must not remove results: for a min<..> column, \
                        C + 1 and C < 10 are allowed, but C > 10 is not";
            self.report(Diagnostic::error(code::NOT_MONOTONE, &rule.span, message).hint(hint));
        }
    }

    /// Whether a term could stop holding when a lattice value improves.
    fn breaks(&self, term: &Term, grows: &BTreeMap<VarId, Lattice>) -> bool {
        let touches = |e: &Expr| vars_of(e).iter().any(|v| grows.contains_key(v));
        match term {
            Term::Test(Expr::Binary(op, x, y)) if touches(x) != touches(y) => {
                let (e, up) = match (op, touches(x)) {
                    (BinaryOp::Lt | BinaryOp::Le, true) => (x, Lattice::Min),
                    (BinaryOp::Lt | BinaryOp::Le, false) => (y, Lattice::Max),
                    (BinaryOp::Gt | BinaryOp::Ge, true) => (x, Lattice::Max),
                    (BinaryOp::Gt | BinaryOp::Ge, false) => (y, Lattice::Min),
                    _ => return true,
                };
                growth(e, grows, &self.program.functions) != Growth::Up(up)
            }
            Term::Test(Expr::Var(v)) => grows.get(v).is_some_and(|l| *l != Lattice::Or),
            Term::Test(Expr::Unary(UnaryOp::Not, x)) => {
                touches(x) && !matches!(&**x, Expr::Var(v) if grows.get(v) == Some(&Lattice::And))
            }
            Term::Test(e) => touches(e),
            Term::Assign(..) | Term::Atom(_) => false,
            Term::Unnest { item, list, .. } => {
                // Each element of a growing set stays in it.
                grows.contains_key(item)
                    || touches(list)
                        && !matches!(list, Expr::Var(v) if grows.get(v) == Some(&Lattice::Set))
            }
            term => {
                let mut used = BTreeSet::new();
                term_vars(term, &mut used);
                used.iter().any(|v| grows.contains_key(v))
            }
        }
    }
}

#[derive(PartialEq)]
enum Growth {
    /// Independent of lattice values.
    Fixed,
    /// Monotone in this lattice.
    Up(Lattice),
    /// Not provably monotone.
    Unknown,
}

/// How an expression changes as lattice values improve.
fn growth(e: &Expr, grows: &BTreeMap<VarId, Lattice>, functions: &[Function]) -> Growth {
    if !vars_of(e).iter().any(|v| grows.contains_key(v)) {
        return Growth::Fixed;
    }
    let of = |e: &Expr| growth(e, grows, functions);
    let both = |x: &Expr, y: &Expr| match (of(x), of(y)) {
        (Growth::Up(a), Growth::Up(b)) if a == b => Growth::Up(a),
        (Growth::Up(a), Growth::Fixed) | (Growth::Fixed, Growth::Up(a)) => Growth::Up(a),
        _ => Growth::Unknown,
    };
    let ordered = |g: Growth| match g {
        Growth::Up(l @ (Lattice::Max | Lattice::Min)) => Growth::Up(l),
        _ => Growth::Unknown,
    };
    match e {
        Expr::Var(v) => grows.get(v).map_or(Growth::Fixed, |l| Growth::Up(*l)),
        Expr::Binary(BinaryOp::Add, x, y) => ordered(both(x, y)),
        Expr::Binary(BinaryOp::Sub, x, y) if of(y) == Growth::Fixed => ordered(of(x)),
        Expr::Binary(BinaryOp::And | BinaryOp::Or, x, y) => match both(x, y) {
            Growth::Up(l @ (Lattice::Or | Lattice::And)) => Growth::Up(l),
            _ => Growth::Unknown,
        },
        Expr::Call(id, args) => {
            let monotone = functions
                .get(id.0 as usize)
                .is_some_and(|f| f.name == "min" || f.name == "max");
            match args.as_slice() {
                [x, y] if monotone => ordered(both(x, y)),
                _ => Growth::Unknown,
            }
        }
        _ => Growth::Unknown,
    }
}

/// Whether a recursive rule computes new head values from recursive inputs without bounding them.
fn computes(rule: &Rule, lattice: bool, recursive: &dyn Fn(RelId) -> bool) -> bool {
    if lattice {
        return false;
    }
    let own = atoms(&rule.body).filter(|atom| recursive(atom.rel));
    let tainted: BTreeSet<VarId> = own.flat_map(atom_vars).collect();
    let mut computed: BTreeSet<VarId> = BTreeSet::new();
    for _ in &rule.body {
        for term in &rule.body {
            let Term::Assign(v, e) = term else { continue };
            let copy = matches!(e, Expr::Var(_));
            let from_recursion = vars_of(e)
                .iter()
                .any(|u| tainted.contains(u) && !copy || computed.contains(u));
            if from_recursion && !tainted.contains(v) {
                computed.insert(*v);
            }
        }
    }
    let is_derived = |v: &VarId| tainted.contains(v) || computed.contains(v);
    let uses_recursion = |e: &Expr| vars_of(e).iter().any(is_derived);
    let bounds = |term: &Term| matches!(term, Term::Test(e) if uses_recursion(e));
    // Assume that any test on such a value bounds it.
    if rule.body.iter().any(bounds) {
        return false;
    }
    rule.head.args.iter().any(|arg| match arg {
        HeadArg::Expr(Expr::Var(v)) => computed.contains(v),
        HeadArg::Expr(e) => uses_recursion(e),
        _ => false,
    })
}

/// The strongly connected component of each relation that lies on a cycle.
fn components(edges: &[Edge]) -> BTreeMap<RelId, usize> {
    let mut next: BTreeMap<RelId, BTreeSet<RelId>> = BTreeMap::new();
    for edge in edges {
        next.entry(edge.head).or_default().insert(edge.body);
    }
    let Strata {
        mut of, recursive, ..
    } = graph::components(&next);
    of.retain(|_, component| recursive.contains(component));
    of
}
