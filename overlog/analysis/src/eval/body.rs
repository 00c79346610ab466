//! Evaluates one rule by nested loops. A binding whose expression fails is dropped, as in the engine.

use super::fold::{Match, aggregates};
use super::{Bit, Logic, Row, World};
use crate::script::fact;
use overlog::Value;
use overlog::expr::eval;
use overlog::ir::{Action, Aggregate, Arg, Atom, Expr, HeadArg, Program, Rule, Term, VarId};
use std::collections::BTreeMap;

/// An evaluated head. A wildcard has no value.
pub(super) type Cells = Vec<Option<Value>>;

struct Solver<'a> {
    program: &'a Program,
    world: &'a World,
    logic: &'a mut Logic,
    env: Vec<Option<Value>>,
    /// The bound variables, in order of binding.
    trail: Vec<VarId>,
    /// Whether derivations name the premises.
    verbose: bool,
}

type Visit<'v, 'a> = &'v mut dyn FnMut(&mut Solver<'a>, Bit);

impl<'a> Solver<'a> {
    fn eval(&self, e: &Expr) -> Option<Value> {
        eval(e, &self.env, &self.program.functions).ok()
    }

    fn unify(&mut self, var: VarId, value: &Value) -> bool {
        match self.env.get_mut(var.0 as usize) {
            Some(Some(known)) => known == value,
            Some(slot) => {
                *slot = Some(value.clone());
                self.trail.push(var);
                true
            }
            None => false,
        }
    }

    fn undo(&mut self, mark: usize) {
        for var in self.trail.drain(mark..) {
            if let Some(slot) = self.env.get_mut(var.0 as usize) {
                *slot = None;
            }
        }
    }

    fn fixed<'s>(&'s self, arg: &'s Arg) -> Option<&'s Value> {
        match arg {
            Arg::Const(value) => Some(value),
            Arg::Var(var) => self.env.get(var.0 as usize)?.as_ref(),
            Arg::Any => None,
        }
    }

    /// Visits each matching row with the atom's variables bound to it.
    fn scan(&mut self, atom: &Atom, visit: &mut dyn FnMut(&mut Solver<'a>, &Row, Bit)) {
        let mut rows = self.world.rows(atom.rel);
        if let Some(first) = atom.args.first().and_then(|arg| self.fixed(arg)) {
            let from = rows.partition_point(|(row, _)| row.first() < Some(first));
            let to = rows.partition_point(|(row, _)| row.first() <= Some(first));
            rows = rows.get(from..to).unwrap_or_default();
        }
        let mark = self.trail.len();
        for (row, bit) in rows {
            let matches = atom
                .args
                .iter()
                .zip(row.iter())
                .all(|(arg, value)| match arg {
                    Arg::Var(var) => self.unify(*var, value),
                    Arg::Const(constant) => constant == value,
                    Arg::Any => true,
                });
            if matches {
                visit(self, row, *bit);
            }
            self.undo(mark);
        }
    }

    /// The relation's name, if derivations show it.
    fn shown(&self, atom: &Atom) -> Option<&'a str> {
        let name = &self.program.relation(atom.rel).name;
        (self.verbose && !name.starts_with('$')).then_some(name)
    }

    /// Visits each binding of the terms, which are in evaluation order.
    fn solve(&mut self, terms: &[Term], bit: Bit, visit: Visit<'_, 'a>) {
        if !self.logic.proceeds() {
            return;
        }
        let untracked = self.logic.width() == 0 && !self.logic.value(bit);
        if bit == Bit::FALSE || untracked && self.logic.pin(bit) == Bit::FALSE {
            return;
        }
        let Some((term, rest)) = terms.split_first() else {
            return visit(self, bit);
        };
        let mark = self.trail.len();
        match term {
            Term::Test(e) => {
                if self.eval(e) == Some(Value::Bool(true)) {
                    self.solve(rest, bit, visit);
                }
            }
            Term::Assign(var, e) => {
                if self.eval(e).is_some_and(|value| self.unify(*var, &value)) {
                    self.solve(rest, bit, visit);
                }
            }
            Term::Atom(atom) => self.scan(atom, &mut |solver, row, mut exists| {
                if let Some(name) = solver.shown(atom).filter(|_| exists == Bit::TRUE) {
                    exists = solver.logic.step(exists, |_| fact(name, row).into());
                }
                let both = solver.logic.and(bit, exists);
                solver.solve(rest, both, visit);
            }),
            Term::Not(atom) => {
                let absent = self.absent(atom);
                let both = self.logic.and(bit, absent);
                self.solve(rest, both, visit);
            }
            Term::Unnest { pos, item, list } => {
                let list = self.eval(list);
                let items = list.as_ref().and_then(Value::as_list).unwrap_or_default();
                for (at, value) in (0..).map(Value::Int).zip(items) {
                    if self.unify(*item, value) && pos.is_none_or(|pos| self.unify(pos, &at)) {
                        self.solve(rest, bit, visit);
                    }
                    self.undo(mark);
                }
            }
            Term::Agg { var, agg, body, .. } => {
                let mut matches = Vec::new();
                self.solve(body, Bit::TRUE, &mut |solver, bit| {
                    matches.extend(solver.arguments(&[agg]).map(|args| (args, bit)));
                });
                for (values, when) in aggregates(&[agg.op], matches, false, self.logic) {
                    if values.first().is_some_and(|value| self.unify(*var, value)) {
                        let both = self.logic.and(bit, when);
                        self.solve(rest, both, visit);
                    }
                    self.undo(mark);
                }
            }
        }
        self.undo(mark);
    }

    /// The condition that no row matches.
    fn absent(&mut self, atom: &Atom) -> Bit {
        let mut absent = Bit::TRUE;
        self.scan(atom, &mut |solver, _, exists| {
            absent = solver.logic.unless(absent, exists);
        });
        let Some(name) = self.shown(atom) else {
            return absent;
        };
        let show = |arg| self.fixed(arg).map_or("_".to_owned(), Value::to_string);
        let args: Vec<String> = atom.args.iter().map(show).collect();
        self.logic.step(absent, |_| {
            format!("notin {name}({})", args.join(", ")).into()
        })
    }

    fn arguments(&self, aggs: &[&Aggregate]) -> Option<Match> {
        let of = |agg: &&Aggregate| agg.args.iter().map(|e| self.eval(e)).collect();
        aggs.iter().map(of).collect()
    }

    /// The head's cells, with none for aggregates.
    fn cells(&self, rule: &Rule) -> Option<Cells> {
        let cell = |arg: &HeadArg| match arg {
            HeadArg::Expr(e) | HeadArg::Add(e) => self.eval(e).map(Some),
            HeadArg::Any | HeadArg::Agg(_) => Some(None),
        };
        rule.head.args.iter().map(cell).collect()
    }
}

/// Evaluates the head for each binding of the body, or for each group if it has aggregates.
pub(super) fn heads(
    program: &Program,
    rule: &Rule,
    world: &World,
    logic: &mut Logic,
) -> Vec<(Cells, Bit)> {
    let is_empty =
        |term: &Term| matches!(term, Term::Atom(atom) if world.rows(atom.rel).is_empty());
    if rule.body.iter().any(is_empty) {
        return Vec::new();
    }
    let aggs = rule.head.args.iter().filter_map(|arg| match arg {
        HeadArg::Agg(agg) => Some(agg),
        _ => None,
    });
    let aggs: Vec<&Aggregate> = aggs.collect();
    let verbose = logic.explains() && !persists(rule);
    let mut solver = Solver {
        program,
        world,
        logic,
        env: vec![None; rule.vars.len()],
        trail: Vec::new(),
        verbose,
    };
    let mut found = Vec::new();
    let mut groups: BTreeMap<Cells, Vec<(Match, Bit)>> = BTreeMap::new();
    solver.solve(&rule.body, Bit::TRUE, &mut |solver, bit| match (
        solver.cells(rule),
        solver.arguments(&aggs),
    ) {
        (Some(cells), _) if aggs.is_empty() => found.push((cells, bit)),
        (Some(cells), Some(args)) => groups.entry(cells).or_default().push((args, bit)),
        _ => {}
    });
    for (group, matches) in groups {
        let ops: Vec<_> = aggs.iter().map(|agg| agg.op).collect();
        for (values, bit) in aggregates(&ops, matches, true, logic) {
            let mut values = values.into_iter();
            let cell = |(arg, cell): (&HeadArg, &Option<Value>)| match arg {
                HeadArg::Agg(_) => values.next(),
                _ => cell.clone(),
            };
            found.push((rule.head.args.iter().zip(&group).map(cell).collect(), bit));
        }
    }
    let relation = program.relation(rule.head.rel);
    found.retain(|(cells, _): &(Cells, Bit)| {
        let mut columns = cells.iter().zip(&relation.columns);
        columns.all(|(cell, column)| cell.as_ref().is_none_or(|value| column.ty.admits(value)))
    });
    if verbose && !relation.name.starts_with('$') {
        for (cells, bit) in &mut found {
            let show =
                |cell: &Option<Value>| cell.as_ref().map_or("_".to_owned(), Value::to_string);
            let cells: Vec<String> = cells
                .iter()
                .take(relation.columns.len())
                .map(show)
                .collect();
            let (name, cells) = (&relation.name, cells.join(", "));
            *bit = logic.step(*bit, |place| {
                format!("{name}({cells}) by {}{place}", rule.name).into()
            });
        }
    }
    found
}

/// The rows of a head that has no wildcards.
pub(super) fn rows(
    program: &Program,
    rule: &Rule,
    world: &World,
    logic: &mut Logic,
) -> impl Iterator<Item = (Row, Bit)> + use<> {
    let found = heads(program, rule, world, logic).into_iter();
    found.map(|(cells, bit)| (cells.into_iter().flatten().collect(), bit))
}

/// Whether the rule only carries rows into the next tick, as `p(X)@next :- p(X)` does. Derivations omit such steps.
pub(crate) fn persists(rule: &Rule) -> bool {
    let copies = |atom: &Atom| {
        let same = |pair| matches!(pair, (&HeadArg::Expr(Expr::Var(a)), &Arg::Var(b)) if a == b);
        atom.rel == rule.head.rel && rule.head.args.iter().zip(&atom.args).all(same)
    };
    let mut body = rule.body.iter();
    rule.head.action == Action::Next
        && body.any(|term| matches!(term, Term::Atom(atom) if copies(atom)))
}
