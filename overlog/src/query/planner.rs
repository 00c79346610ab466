//! Orders the terms of a clause by estimated cost: a branch-and-bound search that starts with the greedy order.

use super::access::{FILTER, Site, conditions};
use super::clause::{Clause, Vars, atom_vars, can_run, is_ready};
use super::context::{Context, with_stack};
use super::plan::{Estimate, Op, Plan, Step};
use crate::ir::{Arg, BinaryOp, Expr, HeadArg, Term, VarId};
use crate::plan::order::binds;
use crate::plan::{Col, columns};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Candidate steps after which the search for one plan stops backtracking.
const SEARCHED: u64 = 300;
/// Candidate steps, with those of the views that a clause reads, after which all choices are greedy.
const SEARCHED_IN_ALL: u64 = 3_000;
/// The assumed share of a case's rows that pass an anti-join. Those in inlined rules remove exceptions.
const NOT_EXCLUDED: f64 = 0.9;
/// The same for a comparison with a constant. If more pass, scanning their table first costs little extra.
const IN_RANGE: f64 = 0.05;
/// The same for the conditions that start a subquery. Its cost would otherwise decide the order of all other terms.
const PASSES_GUARD: f64 = 0.002;
/// The most plans that a query remembers.
const CACHED: usize = 4_096;

#[derive(Clone)]
struct Partial {
    steps: Vec<Rc<Step>>,
    left: Vec<usize>,
    bound: Vars,
    estimate: Estimate,
}

struct Search<'a> {
    context: &'a Context,
    clause: &'a Clause,
    tests: Vec<&'a Expr>,
    nested: BTreeMap<usize, Rc<Plan>>,
    candidates: u64,
}

impl Context {
    /// Plans a clause without some terms. Terms that depend on an omitted one are left out too.
    pub(super) fn plan(&self, clause: &Rc<Clause>, given: &Vars, omitted: &[usize]) -> Rc<Plan> {
        let key = (Rc::as_ptr(clause), given.clone(), omitted.to_vec());
        if let Some(plan) = self.plans.borrow().get(&key) {
            return Rc::clone(plan);
        }
        let outermost = self.searched.get().is_none();
        self.searched.set(self.searched.get().or(Some(0)));
        let left: Vec<_> = (0..clause.body.len())
            .filter(|at| !omitted.contains(at))
            .collect();
        let mut search = Search {
            context: self,
            clause,
            tests: conditions(left.iter().filter_map(|at| clause.body.get(*at))),
            nested: BTreeMap::new(),
            candidates: 0,
        };
        let start = Partial {
            steps: Vec::new(),
            left,
            bound: given.clone(),
            estimate: Estimate {
                cost: 0.0,
                rows: 1.0,
            },
        };
        let Partial {
            steps, estimate, ..
        } = search.complete(start);
        if outermost {
            self.searched.set(None);
        }
        let plan = Rc::new(Plan {
            clause: Rc::clone(clause),
            given: given.clone(),
            omitted: omitted.to_vec(),
            steps,
            estimate,
        });
        let mut plans = self.plans.borrow_mut();
        if plans.len() >= CACHED {
            plans.clear();
        }
        plans.insert(key, Rc::clone(&plan));
        plan
    }

    /// Whether planning may still spend time on alternatives.
    pub(super) fn may_search(&self) -> bool {
        self.searched.get() < Some(SEARCHED_IN_ALL)
    }
}

/// The variable that an equality binds, and its value.
fn equation(term: &Term, bound: &Vars) -> Option<(VarId, Expr)> {
    let solve = |side: &Expr, other: &Expr| match side {
        Expr::Var(v) if !bound.contains(v) && is_ready(other, bound) => Some((*v, other.clone())),
        _ => None,
    };
    match term {
        Term::Test(Expr::Binary(BinaryOp::Eq, a, b)) => solve(a, b).or_else(|| solve(b, a)),
        Term::Assign(v, e) => solve(e, &Expr::Var(*v)),
        _ => None,
    }
}

fn is_range(test: &Expr) -> bool {
    use BinaryOp::{Ge, Gt, Le, Lt};
    matches!(test, Expr::Binary(Lt | Le | Gt | Ge, a, b)
        if matches!((&**a, &**b), (Expr::Var(_), Expr::Const(_))))
}

impl Search<'_> {
    /// The cheapest complete plan that was found from a partial one.
    fn complete(&mut self, mut partial: Partial) -> Partial {
        // Conditions and then assignments run as soon as they can.
        while let Some(step) = self.local_step(&partial) {
            self.push(&mut partial, step);
        }
        let width = if self.context.may_search() {
            usize::MAX
        } else {
            4
        };
        let mut steps: Vec<_> = self
            .next_terms(&partial)
            .iter()
            .filter_map(|at| self.step(&partial, *at))
            .take(width)
            .collect();
        let greedy = |step: &Step| step.estimate.cost + 8.0 * step.estimate.rows;
        steps.sort_by(|a, b| greedy(a).total_cmp(&greedy(b)));
        let mut best: Option<Partial> = None;
        // Each first step gets a share of the search.
        let is_first = self.candidates == 0;
        self.candidates += steps.len() as u64;
        for step in steps {
            if is_first {
                self.candidates = 1;
            }
            let exhausted = self.candidates > SEARCHED || !self.context.may_search();
            if best.as_ref().is_some_and(|best| {
                exhausted || partial.estimate.cost + step.estimate.cost >= best.estimate.cost
            }) {
                continue;
            }
            let mut next = partial.clone();
            self.push(&mut next, step);
            let next = with_stack(|| self.complete(next));
            if best
                .as_ref()
                .is_none_or(|best| next.estimate.cost < best.estimate.cost)
            {
                best = Some(next);
            }
        }
        best.unwrap_or(partial)
    }

    /// The terms to try next. The estimate of a case falls with each of its many terms, and would make a cross product
    /// look cheap, so one is tried only if nothing else can run.
    fn next_terms(&self, partial: &Partial) -> Vec<usize> {
        let is_joined = |at: &usize| match self.clause.body.get(*at) {
            Some(Term::Atom(atom)) => {
                atom_vars(atom).any(|var| partial.bound.contains(&var))
                    || (self.context.existing(atom.rel)).is_some_and(|table| table.len() <= 1)
            }
            other => other.is_some_and(|term| can_run(term, &partial.bound)),
        };
        let left = partial.left.iter().copied();
        match Vec::from_iter(left.filter(|at| self.clause.is_case && is_joined(at))) {
            joined if joined.is_empty() => partial.left.clone(),
            joined => joined,
        }
    }

    fn local_step(&mut self, partial: &Partial) -> Option<Step> {
        let ready = partial.left.iter().filter_map(|at| {
            let term = self
                .clause
                .body
                .get(*at)
                .filter(|t| matches!(t, Term::Test(_) | Term::Assign(..)))?;
            let runs = can_run(term, &partial.bound) || equation(term, &partial.bound).is_some();
            runs.then_some((matches!(term, Term::Assign(..)), *at))
        });
        let (_, at) = ready.min()?;
        self.step(partial, at)
    }

    fn push(&self, partial: &mut Partial, step: Step) {
        if let Op::Assign(Col::Bind(slot), _) = step.op {
            partial.bound.insert(VarId(slot as u32));
        }
        self.clause
            .body
            .get(step.term)
            .into_iter()
            .for_each(|term| binds(term, &mut partial.bound));
        partial.left.retain(|at| *at != step.term);
        partial.estimate = Estimate {
            cost: partial.estimate.cost + step.estimate.cost,
            rows: step.estimate.rows.clamp(0.1, 1e30),
        };
        partial.steps.push(Rc::new(step));
    }

    /// The step for a term, if the term can run next.
    fn step(&mut self, partial: &Partial, at: usize) -> Option<Step> {
        let (bound, calls) = (&partial.bound, partial.estimate.rows);
        let written = self.clause.body.get(at)?;
        let solved = equation(written, bound).map(|(var, e)| Term::Assign(var, e));
        let term = Some(solved.as_ref().unwrap_or(written)).filter(|term| can_run(term, bound))?;
        self.context
            .searched
            .set(self.context.searched.get().map(|n| n + 1));
        self.context.meter.charge(20);
        let each = |cost: f64, rows: f64| Estimate {
            cost: calls * cost,
            rows: calls * rows,
        };
        let col = |var: &VarId| columns(&[Arg::Var(*var)], &mut bound.clone()).pop();
        let (op, estimate) = match term {
            Term::Atom(atom) => {
                let (access, estimate) = self.context.access(&Site {
                    atom,
                    bound,
                    tests: &self.tests,
                    calls,
                });
                (
                    Op::Read {
                        access,
                        negated: false,
                    },
                    estimate,
                )
            }
            Term::Not(atom) => {
                let (access, all) = self.context.access(&Site {
                    atom,
                    bound,
                    tests: &[],
                    calls,
                });
                // The first match ends the read.
                let estimate = Estimate {
                    cost: (all.cost - all.rows).max(calls),
                    rows: calls
                        * if self.clause.is_case {
                            NOT_EXCLUDED
                        } else {
                            FILTER
                        },
                };
                (
                    Op::Read {
                        access,
                        negated: true,
                    },
                    estimate,
                )
            }
            Term::Test(e @ Expr::Binary(BinaryOp::Ne, ..)) => (Op::Test(e.clone()), each(0.5, 0.9)),
            Term::Test(e) if self.clause.is_case && is_range(e) => {
                (Op::Test(e.clone()), each(0.5, IN_RANGE))
            }
            Term::Test(e) => (Op::Test(e.clone()), each(0.5, FILTER)),
            Term::Assign(var, e) => (
                Op::Assign(col(var)?, e.clone()),
                each(1.0, if bound.contains(var) { FILTER } else { 1.0 }),
            ),
            Term::Unnest { pos, item, list } => {
                let cols = columns(
                    &[pos.map_or(Arg::Any, Arg::Var), Arg::Var(*item)],
                    &mut bound.clone(),
                );
                (
                    Op::Unnest(list.clone(), cols),
                    each(8.0, if bound.contains(item) { FILTER } else { 8.0 }),
                )
            }
            Term::Agg {
                var,
                agg,
                body,
                outer,
            } => {
                let plan = self.nested.entry(at).or_insert_with(|| {
                    let nested = Clause {
                        head: vec![HeadArg::Agg(agg.clone())],
                        body: body.clone(),
                        names: Rc::clone(&self.clause.names),
                        strict: self
                            .clause
                            .strict
                            .filter(|terms| at < *terms)
                            .map(|_| body.len()),
                        rule: Rc::clone(&self.clause.rule),
                        is_case: false,
                    };
                    self.context
                        .plan(&Rc::new(nested), &outer.iter().copied().collect(), &[])
                });
                let is_guarded = matches!(plan.steps.first().map(|s| &s.op), Some(Op::Test(_)));
                let share = if self.clause.is_case && is_guarded {
                    PASSES_GUARD
                } else {
                    1.0
                };
                (
                    Op::Aggregate(col(var)?, Rc::clone(plan)),
                    each(share * (10.0 + plan.estimate.cost), 1.0),
                )
            }
        };
        Some(Step {
            op,
            term: at,
            bound: bound.clone(),
            estimate,
        })
    }
}
