//! Finds derivations in which no row supports itself.
//!
//! Rows of lower strata are known to have such a derivation. Within a recursive stratum the search goes backwards from
//! the goal, breadth first, and accepts a derivation only after it has accepted one for each premise.

use super::Explainer;
use super::body::{Body, Derivation, Goal};
use crate::Value;
use crate::expr::Env;
use crate::ir::{Aggregate, Arg, Atom, Expr, HeadArg, Rule, Term};
use crate::plan::order::binds;
use crate::visit::atoms;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Instances tried per rule and row at first, and the factor by which that grows if all of them are circular.
const WIDTH: u64 = 16;

/// Candidate derivations, each filed under one premise that has no accepted derivation yet.
type Waiting<'a> = BTreeMap<Goal, Vec<(Goal, Derivation<'a>)>>;

impl<'a> Explainer<'a> {
    /// A derivation of a view's row. A row with lattice columns has none if it merges several derived rows, or rests on
    /// a row that a better one has replaced.
    pub(super) async fn derive(&mut self, row: &Goal) -> Result<Option<Derivation<'a>>, String> {
        let mut width = WIDTH;
        while !self.derivations.contains_key(row) && self.search(row, width).await? {
            width = width.saturating_mul(WIDTH);
        }
        Ok(self.derivations.get(row).cloned())
    }

    /// Returns whether `width` may have hidden some instances.
    async fn search(&mut self, target: &Goal, width: u64) -> Result<bool, String> {
        let mut queue = VecDeque::from([target.clone()]);
        let mut seen = BTreeSet::from([target.clone()]);
        let (mut waiting, mut truncated) = (Waiting::new(), false);
        while !self.derivations.contains_key(target)
            && let Some(row) = queue.pop_front()
        {
            let mut rules: Vec<_> = self.program.rules_of(row.rel).collect();
            if rules.is_empty() || self.is_fact(&row).await? {
                self.offer(row, Derivation::Fact, &mut waiting).await?;
                continue;
            }
            rules.sort_by_key(|rule| self.is_recursive(rule));
            let certain = rules.len() == 1 && !self.program.relation(row.rel).has_lattice();
            for rule in rules {
                if self.derivations.contains_key(&row) {
                    break;
                }
                let limit = if self.is_recursive(rule) { width } else { 1 };
                let instances = self.instances(rule, &row, limit, certain).await?;
                truncated |= instances.len() as u64 == width;
                for body in instances {
                    let open = self.open_premises(&body);
                    queue.extend(open.filter(|premise| seen.insert(premise.clone())));
                    self.offer(row.clone(), Derivation::Instance(body), &mut waiting)
                        .await?;
                }
            }
        }
        Ok(truncated)
    }

    /// Accepts a derivation if its premises are accepted, and then those that waited for its row.
    async fn offer(
        &mut self,
        row: Goal,
        derivation: Derivation<'a>,
        waiting: &mut Waiting<'a>,
    ) -> Result<(), String> {
        let mut candidates = VecDeque::from([(row, derivation)]);
        while let Some((row, derivation)) = candidates.pop_front() {
            self.database.spend(10).await?;
            let open = match &derivation {
                Derivation::Instance(body) => self.open_premises(body).next(),
                Derivation::Fact => None,
            };
            if let Some(premise) = open {
                waiting.entry(premise).or_default().push((row, derivation));
            } else {
                candidates.extend(waiting.remove(&row).unwrap_or_default());
                self.derivations.entry(row).or_insert(derivation);
            }
        }
        Ok(())
    }

    fn open_premises(&self, body: &Body<'a>) -> impl Iterator<Item = Goal> {
        let stratum = self.strata.of.get(&body.rule.head.rel);
        body.premises().filter(move |premise| {
            self.strata.of.get(&premise.rel) == stratum && !self.derivations.contains_key(premise)
        })
    }

    fn is_recursive(&self, rule: &Rule) -> bool {
        let stratum = self.strata.of.get(&rule.head.rel);
        atoms(&rule.body).any(|atom| self.strata.of.get(&atom.rel) == stratum)
    }

    async fn is_fact(&self, row: &Goal) -> Result<bool, String> {
        let mut facts = self.program.facts.iter();
        self.database.spend(facts.len() as u64 / 16).await?;
        Ok(facts
            .any(|fact| fact.rel == row.rel && fact.row.iter().eq(row.columns.iter().flatten())))
    }

    /// Up to `limit` instances of a rule that derive a row. `certain` means that the rule is known to derive it, which
    /// saves computing its aggregates again.
    pub(super) async fn instances(
        &self,
        rule: &'a Rule,
        row: &Goal,
        limit: u64,
        certain: bool,
    ) -> Result<Vec<Body<'a>>, String> {
        let mut body = Body::new(rule, &rule.body);
        for column in rule.head.args.iter().zip(&row.columns) {
            if let (HeadArg::Expr(expr), Some(value)) = column
                && !body.require(expr, value)
            {
                return Ok(Vec::new());
            }
        }
        if !rule.head.is_grouped() {
            return self.solve(&body, limit).await;
        }
        if !certain {
            let derived = self.rows(&body.query(&rule.head.args), 1).await?;
            if !derived.iter().any(|other| Goal::of(row.rel, other) == *row) {
                return Ok(Vec::new());
            }
        }
        Ok(vec![body])
    }

    /// Up to `limit` ways to bind the remaining variables so that all terms hold.
    pub(super) async fn solve(&self, body: &Body<'a>, limit: u64) -> Result<Vec<Body<'a>>, String> {
        let mut free = BTreeSet::new();
        body.terms.iter().for_each(|term| binds(term, &mut free));
        free.retain(|var| body.get(*var).is_none());
        let head: Vec<_> = free
            .iter()
            .map(|var| HeadArg::Expr(Expr::Var(*var)))
            .collect();
        let mut solutions = Vec::new();
        for row in self.rows(&body.query(&head), limit).await? {
            self.database.spend(body.values.len() as u64).await?;
            let mut solution = body.clone();
            solution.constraints = Vec::new();
            for (var, value) in free.iter().zip(row.values()) {
                solution.bind(*var, &value);
            }
            solutions.push(solution);
        }
        Ok(solutions)
    }

    /// An aggregate over all solutions, or `None` if there are none.
    pub(super) async fn reduce(
        &self,
        body: &Body<'a>,
        agg: Aggregate,
    ) -> Result<Option<Value>, String> {
        let rows = self.rows(&body.query(&[HeadArg::Agg(agg)]), 1).await?;
        Ok(rows.first().and_then(|row| row.values().pop()))
    }

    /// A row that matches the goal.
    pub(super) async fn find(&self, goal: &Goal) -> Result<Option<Goal>, String> {
        let rule = &self.query.rule;
        let args = goal.columns.iter().cloned();
        let atom = Atom {
            rel: goal.rel,
            args: args
                .map(|value| value.map_or(Arg::Any, Arg::Const))
                .collect(),
            span: rule.span.clone(),
        };
        let found = self.solve(&Body::new(rule, &[Term::Atom(atom)]), 1).await?;
        Ok(found.first().and_then(|body| body.premises().next()))
    }
}
