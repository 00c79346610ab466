//! Explains why no row matches a goal.
//!
//! The terms of a rule are tried one by one, starting from the goal's values. The first failing term is the one that no
//! solution of the terms before it satisfies.

use super::body::{Body, Goal};
use super::invert::match_head;
use super::{Explainer, Line, text};
use crate::expr::{Env, eval};
use crate::ir::{BinaryOp, Expr, HeadArg, Rule, Term, VarId};
use crate::visit::{Vars, atom_vars, can_run};
use std::collections::BTreeSet;

impl<'a> Explainer<'a> {
    async fn explain_missing(&mut self, depth: i64, goal: &Goal) -> Result<(), String> {
        self.push(depth, self.line("missing", goal));
        let depth = depth + 1;
        if let Some(row) = self.row_with_key(goal).await? {
            self.push(depth, self.line("nearest", &row));
            return Ok(());
        }
        if self.program.rules_of(goal.rel).next().is_none() {
            return Ok(());
        }
        if self.is_full(depth) {
            let mut line = self.line("unknown", goal);
            line.text = "the search stopped here; query this row separately".to_owned();
            self.push(depth, line);
        } else if self.missing.insert(goal.clone()) {
            for rule in self.program.rules_of(goal.rel) {
                let head = text::head(self.program, rule);
                self.push(depth, Line::new("rule", head).rule(self.program, rule));
                self.explain_failure(depth + 1, rule, goal).await?;
            }
        } else {
            self.push(depth, Line::new("note", "its rules are shown above"));
        }
        Ok(())
    }

    /// The row that has the goal's key and differs in another column.
    async fn row_with_key(&self, goal: &Goal) -> Result<Option<Goal>, String> {
        let keys = &self.program.relation(goal.rel).keys;
        let mut relaxed = goal.clone();
        for (column, value) in relaxed.columns.iter_mut().enumerate() {
            value.take_if(|_| !keys.contains(&column));
        }
        if relaxed == *goal || !self.has_key(goal) {
            return Ok(None);
        }
        self.find(&relaxed).await
    }

    fn has_key(&self, goal: &Goal) -> bool {
        let mut keys = self.program.relation(goal.rel).keys.iter();
        keys.all(|key| matches!(goal.columns.as_slice().get(*key), Some(Some(_))))
    }

    /// Explains why one rule derives no row that matches the goal.
    pub(super) async fn explain_failure(
        &mut self,
        depth: i64,
        rule: &'a Rule,
        goal: &Goal,
    ) -> Result<(), String> {
        let mut body = Body::new(rule, &rule.body);
        for column in rule.head.args.iter().zip(&goal.columns) {
            if let (HeadArg::Expr(expr), Some(value)) = column
                && !match_head(self.program, &mut body, expr, value)
            {
                let text = format!("the head cannot match {value}");
                self.push(depth, Line::new("failed", text));
                return Ok(());
            }
        }
        if self.explain_body(depth, body.clone()).await? {
            return Ok(());
        }
        let derived = self.rows(&body.query(&rule.head.args), 1).await?;
        let relation = self.program.relations.get(goal.rel.0 as usize);
        let text = match derived.first().zip(relation) {
            Some((row, relation)) => {
                let row = text::goal(self.program, &Goal::of(goal.rel, row));
                let merged = if relation.has_lattice() {
                    " before lattice values are merged"
                } else {
                    ""
                };
                format!("the head is {row}{merged}")
            }
            None => "the head has an expression that cannot be evaluated".to_owned(),
        };
        self.push(depth, Line::new("failed", text));
        Ok(())
    }

    /// Writes the terms that hold, and then the first that fails. Returns whether one fails.
    pub(super) async fn explain_body(
        &mut self,
        depth: i64,
        mut start: Body<'a>,
    ) -> Result<bool, String> {
        let mut left = [&start.terms[..], &start.constraints[..]].concat();
        for term in &left {
            if let Term::Test(Expr::Binary(BinaryOp::Eq, a, b)) = term
                && let (Expr::Var(var), Expr::Const(c)) | (Expr::Const(c), Expr::Var(var)) =
                    (&**a, &**b)
            {
                start.bind(*var, c.value());
            }
        }
        let (mut held, mut nearest, mut failing) = (Vec::new(), start.clone(), None);
        while let Some(next) = self.next_term(&left, &nearest) {
            let term = left.remove(next);
            held.push(term.clone());
            let mut found = self.solve(&nearest.only(&[term]), 1).await?;
            if found.is_empty() && !nearest.has_values_of(&start) {
                found = self.solve(&start.only(&held), 1).await?;
            }
            let Some(solution) = found.pop() else {
                failing = held.pop();
                break;
            };
            nearest = solution;
        }
        if let Some((expr, greatest)) = failing
            .as_ref()
            .and_then(|term| self.threshold(term, &start))
        {
            let mut closest = start.only(&held);
            self.require_extreme(&mut closest, expr, greatest).await?;
            nearest = self.solve(&closest, 1).await?.pop().unwrap_or(nearest);
        }
        for term in &held {
            self.push_satisfied(depth, &nearest, term);
        }
        if let Some(term) = &failing {
            Box::pin(self.explain_term(depth, &nearest, term)).await?;
        }
        Ok(failing.is_some())
    }

    /// For a comparison with a fixed value: the other operand, and whether greater values come closer to passing.
    fn threshold<'t>(&self, term: &'t Term, start: &Body<'a>) -> Option<(&'t Expr, bool)> {
        let (low, high) = match term {
            Term::Test(Expr::Binary(BinaryOp::Lt | BinaryOp::Le, a, b)) => (a, b),
            Term::Test(Expr::Binary(BinaryOp::Gt | BinaryOp::Ge, a, b)) => (b, a),
            _ => return None,
        };
        match [low, high].map(|expr| eval(expr, start, &self.program.functions).is_ok()) {
            [true, false] => Some((high, true)),
            [false, true] => Some((low, false)),
            _ => None,
        }
    }

    /// Picks a term whose inputs are known, or else the atom that the known values restrict most. Ties go by source order.
    fn next_term(&self, terms: &[Term], body: &Body<'a>) -> Option<usize> {
        let vars = (0..).map(VarId).take(body.values.len());
        let known = Vars::from_iter(vars.filter(|var| body.get(*var).is_some()));
        let rank = |term: &Term| {
            let Term::Atom(atom) = term else {
                return can_run(term, &known).then_some(0);
            };
            let goal = body.goal(atom);
            let restrictions = [
                self.has_key(&goal),
                matches!(goal.columns.first(), Some(Some(_))),
                atom_vars(atom).any(|var| known.contains(&var)),
            ];
            Some(restrictions.iter().take_while(|holds| !**holds).count())
        };
        let ranks = terms
            .iter()
            .zip(0..)
            .filter_map(|(term, at)| Some((rank(term)?, at)));
        ranks.min().map(|(_, at)| at)
    }

    async fn explain_term(
        &mut self,
        depth: i64,
        nearest: &Body<'a>,
        term: &Term,
    ) -> Result<(), String> {
        let mut line = self.term_line("failed", nearest, term);
        match term {
            Term::Atom(atom) => {
                let mut seen = BTreeSet::new();
                // A goal cannot say that two unknown columns are equal.
                if atom_vars(atom).all(|var| nearest.get(var).is_some() || seen.insert(var)) {
                    return self.explain_missing(depth, &nearest.goal(atom)).await;
                }
                self.push(depth, line);
            }
            Term::Not(atom) => {
                line.kind = "blocked";
                self.push(depth, line);
                if let Some(row) = self.find(&nearest.goal(atom)).await? {
                    self.prove(depth + 1, &row).await?;
                }
            }
            Term::Test(expr) | Term::Assign(_, expr) | Term::Unnest { list: expr, .. } => {
                self.push(depth, line);
                if let Err(error) = eval(expr, nearest, &self.program.functions) {
                    self.push(depth + 1, Line::new("note", error.0));
                }
            }
            Term::Agg { body, outer, .. } => {
                self.push(depth, line);
                let unconstrained = nearest.nested(std::slice::from_ref(term), outer);
                if let Some(actual) = self.solve(&unconstrained, 1).await?.pop() {
                    self.prove_terms(depth + 1, &actual).await?;
                } else {
                    self.explain_body(depth + 1, nearest.nested(body, outer))
                        .await?;
                }
            }
        }
        Ok(())
    }
}
