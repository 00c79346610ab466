//! Checks Dedalus clauses and lowers them to rules.

use super::parser::{Clause, Predicate, Term as Syntax, Time};
use crate::error::{Error, Result, count, located};
use overlog::Value;
use overlog::diag::code;
use overlog::ir::{
    Action, Aggregate, Arg, Atom, Column, Expr, Head, HeadArg, Program, RelId, RelKind, Relation,
    Rule, Source, Span, Term, Type, Var, VarId,
};

/// The relation with one row, the current round.
pub(crate) const TIME: &str = "$time";

pub(crate) struct Dedalus {
    pub(crate) program: Program,
    pub(crate) facts: Vec<(u32, RelId, Vec<Value>)>,
}

struct Lowering {
    out: Dedalus,
    /// The variables of the current rule that a positive predicate binds.
    vars: Vec<String>,
    /// The hidden relations for `name(..)@N` in bodies: the copy, the original and the round.
    snapshots: Vec<(RelId, RelId, u32)>,
}

pub(super) fn lower(sources: Vec<Source>, clauses: &[Clause]) -> Result<Dedalus> {
    let mut lowering = Lowering {
        out: Dedalus {
            program: Program {
                sources,
                ..Program::default()
            },
            facts: Vec::new(),
        },
        vars: Vec::new(),
        snapshots: Vec::new(),
    };
    let time = lowering.relation(TIME, 1, &Span::default())?;
    lowering.relation("crash", 3, &Span::default())?;
    for clause in clauses {
        lowering.vars.clear();
        match clause.predicates.is_empty() && clause.conditions.is_empty() {
            true => lowering.fact(&clause.head)?,
            false => lowering.rule(clause)?,
        }
    }
    for snapshot in std::mem::take(&mut lowering.snapshots) {
        lowering.snapshot(snapshot, time);
    }
    Ok(lowering.out)
}

impl Lowering {
    fn error(
        &self,
        code: &'static str,
        span: &Span,
        message: impl Into<String>,
        hint: &str,
    ) -> Error {
        located(&self.out.program.sources, (code, span), message, hint)
    }

    /// Finds a relation, or declares it at its first use.
    fn relation(&mut self, name: &str, arity: usize, span: &Span) -> Result<RelId> {
        let program = &mut self.out.program;
        if let Some(id) = program.find(name) {
            let known = program.relation(id).columns.len();
            if known == arity {
                return Ok(id);
            }
            let message = format!(
                "{name} has {} here and {known} elsewhere",
                count(arity, "column")
            );
            let hint = match name {
                "crash" => "the columns are crash(Observer, Node, Round)",
                _ => "give a relation the same number of arguments everywhere",
            };
            return Err(self.error(code::ARITY, span, message, hint));
        }
        let column = |at| Column {
            name: format!("c{at}"),
            ty: Type::Any,
            lattice: None,
        };
        program.relations.push(Relation {
            name: name.to_owned(),
            kind: RelKind::Event { timer_ns: None },
            columns: (0..arity).map(column).collect(),
            keys: (0..arity).collect(),
            location: None,
            eager: false,
            span: span.clone(),
        });
        Ok(RelId(program.relations.len() as u32 - 1))
    }

    fn fact(&mut self, fact: &Predicate) -> Result<()> {
        let rel = self.relation(&fact.name, fact.args.len(), &fact.span)?;
        let Time::At(round @ 1..) = fact.time else {
            let message = format!("the fact {} has no round", fact.name);
            let hint = "add the round in which it holds, such as @1; rounds start at 1";
            return Err(self.error(code::FACT_VARIABLE, &fact.span, message, hint));
        };
        let mut row = Vec::new();
        for arg in &fact.args {
            let value = overlog::expr::eval(&self.expr(arg)?, &overlog::expr::NoVars, &[]);
            let failed = |why: overlog::functions::EvalError| {
                self.error(
                    code::CONSTANT_FAILS,
                    &fact.span,
                    why.0,
                    "correct the expression",
                )
            };
            row.push(value.map_err(failed)?);
        }
        self.out.facts.push((round, rel, row));
        Ok(())
    }

    fn var(&self, name: &str) -> Option<VarId> {
        let at = self.vars.iter().position(|known| known == name)?;
        Some(VarId(at as u32))
    }

    fn fresh(&mut self) -> VarId {
        self.vars.push(format!("${}", self.vars.len()));
        VarId(self.vars.len() as u32 - 1)
    }

    fn expr(&self, term: &Syntax) -> Result<Expr> {
        Ok(match term {
            Syntax::Const(value) => Expr::Const(value.clone().into()),
            Syntax::Name(name, span) => Expr::Var(self.var(name).ok_or_else(|| {
                let hint =
                    "bind it in a predicate that is not negated, or quote it if it is a string";
                self.error(code::UNBOUND, span, format!("{name} is not bound"), hint)
            })?),
            Syntax::Binary(op, a, b) => {
                Expr::Binary(*op, Box::new(self.expr(a)?), Box::new(self.expr(b)?))
            }
            Syntax::Aggregate(_, _, span) => {
                let (message, hint) = (
                    "an aggregate is not allowed here",
                    "move it to the head of a rule",
                );
                return Err(self.error(code::MISPLACED_AGGREGATE, span, message, hint));
            }
        })
    }

    fn atom(&mut self, predicate: &Predicate, body: &mut Vec<Term>) -> Result<Atom> {
        let (name, arity, span) = (&predicate.name, predicate.args.len(), &predicate.span);
        let mut rel = self.relation(name, arity, span)?;
        match predicate.time {
            Time::Now => {}
            Time::At(round) => {
                let snapshot = (
                    self.relation(&format!("{name}@{round}"), arity, span)?,
                    rel,
                    round,
                );
                if !self.snapshots.contains(&snapshot) {
                    self.snapshots.push(snapshot);
                }
                rel = snapshot.0;
            }
            Time::Next | Time::Async => {
                let message = "@next and @async are not allowed in a body";
                return Err(self.error(code::BAD_NEXT, span, message, "move it to the head"));
            }
        }
        let mut args = Vec::new();
        for arg in &predicate.args {
            args.push(match arg {
                Syntax::Const(value) => Arg::Const(value.clone()),
                Syntax::Name(name, _) => self.var(name).map_or(Arg::Any, Arg::Var),
                _ => {
                    let var = self.fresh();
                    body.push(Term::Assign(var, self.expr(arg)?));
                    Arg::Var(var)
                }
            });
        }
        let span = span.clone();
        Ok(Atom { rel, args, span })
    }

    fn rule(&mut self, clause: &Clause) -> Result<()> {
        let (head, span) = (&clause.head, clause.head.span.clone());
        let rel = self.relation(&head.name, head.args.len(), &span)?;
        let positive = clause
            .predicates
            .iter()
            .filter(|predicate| !predicate.negated);
        for arg in positive.flat_map(|predicate| &predicate.args) {
            match arg {
                Syntax::Name(name, _) if name != "_" && self.var(name).is_none() => {
                    self.vars.push(name.clone())
                }
                _ => {}
            }
        }
        let mut body = Vec::new();
        for predicate in &clause.predicates {
            let atom = self.atom(predicate, &mut body)?;
            body.push(if predicate.negated {
                Term::Not(atom)
            } else {
                Term::Atom(atom)
            });
        }
        for condition in &clause.conditions {
            body.push(Term::Test(self.expr(condition)?));
        }
        let mut args = Vec::new();
        for arg in &head.args {
            args.push(match arg {
                Syntax::Aggregate(op, of, _) => {
                    let mut args = vec![self.expr(of)?];
                    args.retain(|_| *op != overlog::ir::AggOp::CountAll);
                    HeadArg::Agg(Aggregate { op: *op, args })
                }
                _ => HeadArg::Expr(self.expr(arg)?),
            });
        }
        let action = match head.time {
            Time::Now => Action::Emit,
            Time::Next => Action::Next,
            Time::Async => {
                args.push(HeadArg::Expr(self.sender(clause, &mut body)?));
                Action::Send
            }
            Time::At(_) => {
                let message = "the head of a rule cannot name a round";
                return Err(self.error(
                    code::BAD_NEXT,
                    &span,
                    message,
                    "use @next, @async or no suffix",
                ));
            }
        };
        let source = self.out.program.sources.get(span.source as usize);
        let name = source.map_or_else(String::new, |source| {
            let before = source.text.get(..span.range.start).unwrap_or_default();
            let file = source.name.rsplit('/').next().unwrap_or_default();
            format!("{file}:{}", before.matches('\n').count() + 1)
        });
        self.push(name, Head { rel, action, args }, body, span);
        Ok(())
    }

    /// The sender of an `@async` rule: the first column of its first predicate.
    fn sender(&mut self, clause: &Clause, body: &mut [Term]) -> Result<Expr> {
        let first = body.iter_mut().find_map(|term| match term {
            Term::Atom(atom) => Some(atom.args.first_mut()),
            _ => None,
        });
        match first.flatten().filter(|_| !clause.head.args.is_empty()) {
            Some(Arg::Var(var)) => Ok(Expr::Var(*var)),
            Some(Arg::Const(value)) => Ok(Expr::Const(value.clone().into())),
            Some(wildcard) => {
                let var = self.fresh();
                *wildcard = Arg::Var(var);
                Ok(Expr::Var(var))
            }
            None => Err(self.error(
                code::BAD_LOCATION,
                &clause.head.span,
                "an @async rule must have a sender and a receiver",
                "the first column of the head is the receiver, and that of the first predicate is the sender",
            )),
        }
    }

    fn push(&mut self, name: String, head: Head, body: Vec<Term>, span: Span) {
        let var = |name| Var {
            name,
            ty: Type::Any,
        };
        let vars = std::mem::take(&mut self.vars)
            .into_iter()
            .map(var)
            .collect();
        self.out.program.rules.push(Rule {
            name,
            head,
            body,
            vars,
            span,
        });
    }

    /// Defines the relation that holds the rows of a round from that round on, and its facts from the start.
    fn snapshot(&mut self, (copy, original, round): (RelId, RelId, u32), time: RelId) {
        let facts = self
            .out
            .facts
            .iter()
            .filter(|fact| (fact.0, fact.1) == (round, original));
        let facts: Vec<_> = facts.map(|(_, _, row)| (1, copy, row.clone())).collect();
        self.out.facts.extend(facts);
        let Relation {
            name,
            columns,
            span,
            ..
        } = self.out.program.relation(copy).clone();
        for (action, from) in [(Action::Emit, original), (Action::Next, copy)] {
            self.vars.clear();
            let vars: Vec<VarId> = columns.iter().map(|_| self.fresh()).collect();
            let atom = |rel, args| {
                Term::Atom(Atom {
                    rel,
                    args,
                    span: span.clone(),
                })
            };
            let mut body = vec![atom(from, vars.iter().copied().map(Arg::Var).collect())];
            if action == Action::Emit {
                body.push(atom(time, vec![Arg::Const(Value::Int(round.into()))]));
            }
            let args = vars
                .into_iter()
                .map(|var| HeadArg::Expr(Expr::Var(var)))
                .collect();
            self.push(
                name.clone(),
                Head {
                    rel: copy,
                    action,
                    args,
                },
                body,
                span.clone(),
            );
        }
    }
}
