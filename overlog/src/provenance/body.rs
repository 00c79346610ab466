//! Rule bodies with some variables bound, and the queries that bind the others.

use crate::expr::Env;
use crate::ir::{
    Action, Aggregate, Arg, Atom, BinaryOp, Expr, Head, HeadArg, RelId, Rule, Term, Type, Var,
    VarId,
};
use crate::visit::{atoms, substitute};
use crate::{Row, Value};
use std::rc::Rc;

/// A relation and the values of some of its columns. With all of them, it is one row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Goal {
    pub(super) rel: RelId,
    pub(super) columns: Vec<Option<Value>>,
}

impl Goal {
    pub(super) fn of(rel: RelId, row: &Row) -> Goal {
        let columns = row.values().into_iter().map(Some).collect();
        Goal { rel, columns }
    }
}

/// The body of a rule or of one of its aggregates.
#[derive(Clone)]
pub(super) struct Body<'a> {
    pub rule: &'a Rule,
    /// Wildcards of positive terms are variables here, so that a solution identifies the rows it used.
    pub terms: Rc<[Term]>,
    /// Conditions that the explanation added.
    pub constraints: Vec<Term>,
    pub(super) values: Vec<Option<Value>>,
}

impl Env for Body<'_> {
    fn get(&self, var: VarId) -> Option<Value> {
        Env::get(&self.values, var)
    }
}

impl<'a> Body<'a> {
    pub(crate) fn new(rule: &'a Rule, terms: &[Term]) -> Body<'a> {
        let (mut terms, mut values) = (terms.to_vec(), vec![None; rule.vars.len()]);
        let mut fresh = || {
            values.push(None);
            VarId(u32::try_from(values.len() - 1).unwrap_or(u32::MAX))
        };
        for term in &mut terms {
            match term {
                Term::Atom(atom) => {
                    let wildcards = atom.args.iter_mut().filter(|arg| matches!(arg, Arg::Any));
                    wildcards.for_each(|arg| *arg = Arg::Var(fresh()));
                }
                Term::Unnest {
                    pos: pos @ None, ..
                } => *pos = Some(fresh()),
                _ => {}
            }
        }
        Body {
            rule,
            terms: terms.into(),
            constraints: Vec::new(),
            values,
        }
    }

    /// The body of an aggregate, which shares the variables `outer` with this one.
    pub(crate) fn nested(&self, terms: &[Term], outer: &[VarId]) -> Body<'a> {
        let mut inner = Body::new(self.rule, terms);
        for var in outer {
            if let Some(value) = self.get(*var) {
                inner.bind(*var, &value);
            }
        }
        inner
    }

    /// The same bindings with only these terms.
    pub(crate) fn only(&self, terms: &[Term]) -> Body<'a> {
        Body {
            terms: terms.into(),
            constraints: Vec::new(),
            ..self.clone()
        }
    }

    pub(crate) fn has_values_of(&self, other: &Body<'_>) -> bool {
        self.values == other.values
    }

    /// Returns false if the variable has another value.
    pub(crate) fn bind(&mut self, var: VarId, value: &Value) -> bool {
        let slot = self.values.get_mut(var.0 as usize);
        slot.is_some_and(|slot| slot.get_or_insert_with(|| value.clone()) == value)
    }

    /// Requires an expression to have a value. Returns false if it evidently cannot.
    pub(crate) fn require(&mut self, expr: &Expr, value: &Value) -> bool {
        match (expr, value) {
            (Expr::Var(var), _) => self.bind(*var, value),
            (Expr::Const(constant), _) => constant.value() == value,
            (Expr::List(items), Value::List(values)) => {
                let mut pairs = items.iter().zip(values.iter());
                items.len() == values.len() && pairs.all(|(item, value)| self.require(item, value))
            }
            _ => {
                self.constraints
                    .push(equal(expr.clone(), constant(value.clone())));
                true
            }
        }
    }

    pub(crate) fn goal(&self, atom: &Atom) -> Goal {
        let columns = atom.args.iter().map(|arg| match arg {
            Arg::Var(var) => self.get(*var),
            Arg::Const(value) => Some(value.clone()),
            Arg::Any => None,
        });
        Goal {
            rel: atom.rel,
            columns: columns.collect(),
        }
    }

    /// The rows that the positive atoms match.
    pub(crate) fn premises(&self) -> impl Iterator<Item = Goal> {
        atoms(&self.terms).map(|atom| self.goal(atom))
    }

    /// A query with constants in place of the bound variables, so that the planner can use them for lookups.
    pub(crate) fn query(&self, head: &[HeadArg]) -> Rule {
        let mut vars = self.rule.vars.clone();
        let wildcard = Var {
            name: "_".to_owned(),
            ty: Type::Any,
        };
        vars.resize(self.values.len(), wildcard);
        let args = head.iter().map(|arg| match arg {
            HeadArg::Expr(expr) => HeadArg::Expr(self.expr(expr)),
            HeadArg::Agg(agg) => HeadArg::Agg(self.aggregate(agg)),
            other => other.clone(),
        });
        Rule {
            name: self.rule.name.clone(),
            head: Head::new(RelId(u32::MAX), Action::Derive, args.collect()),
            body: [
                self.substitute(&self.terms),
                self.substitute(&self.constraints),
            ]
            .concat(),
            vars,
            span: self.rule.span.clone(),
        }
    }

    fn substitute(&self, terms: &[Term]) -> Vec<Term> {
        let assigned = |var: &VarId| Some(Term::Assign(*var, constant(self.get(*var)?)));
        let mut out = Vec::new();
        for term in terms {
            let term = match term {
                Term::Atom(atom) => Term::Atom(self.atom(atom)),
                Term::Not(atom) => Term::Not(self.atom(atom)),
                Term::Test(expr) => Term::Test(self.expr(expr)),
                Term::Assign(var, expr) => match self.get(*var) {
                    Some(value) => equal(self.expr(expr), constant(value)),
                    None => Term::Assign(*var, self.expr(expr)),
                },
                Term::Unnest { pos, item, list } => {
                    out.extend(pos.iter().chain([item]).filter_map(assigned));
                    Term::Unnest {
                        pos: *pos,
                        item: *item,
                        list: self.expr(list),
                    }
                }
                Term::Agg {
                    var,
                    agg,
                    body,
                    outer,
                } => {
                    out.extend(assigned(var));
                    let inner = self.nested(&[], outer);
                    let unbound = outer.iter().filter(|var| self.get(**var).is_none());
                    Term::Agg {
                        var: *var,
                        agg: inner.aggregate(agg),
                        body: inner.substitute(body),
                        outer: unbound.copied().collect(),
                    }
                }
            };
            out.push(term);
        }
        out
    }

    fn atom(&self, atom: &Atom) -> Atom {
        let mut bound = atom.clone();
        for (arg, value) in bound.args.iter_mut().zip(self.goal(atom).columns) {
            if let Some(value) = value {
                *arg = Arg::Const(value);
            }
        }
        bound
    }

    fn aggregate(&self, agg: &Aggregate) -> Aggregate {
        let args = agg.args.iter().map(|arg| self.expr(arg)).collect();
        Aggregate { op: agg.op, args }
    }

    fn expr(&self, expr: &Expr) -> Expr {
        let mut expr = expr.clone();
        substitute(&mut expr, &|var| self.get(var).map(constant));
        expr
    }
}

fn constant(value: Value) -> Expr {
    Expr::Const(value.into())
}

pub(super) fn equal(a: Expr, b: Expr) -> Term {
    Term::Test(Expr::Binary(BinaryOp::Eq, Box::new(a), Box::new(b)))
}

#[derive(Clone)]
pub(super) enum Derivation<'a> {
    Fact,
    /// A solved body, or the group of a rule with aggregates in its head.
    Instance(Body<'a>),
}
