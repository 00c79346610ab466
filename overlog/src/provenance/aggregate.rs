//! Explains aggregates by some of their contributions.

use super::body::{Body, equal};
use super::{Explainer, Line, text};
use crate::Value;
use crate::ir::{AggOp, Aggregate, Expr};

/// Contributions shown for an aggregate that depends on all of them.
const SAMPLE: u64 = 3;

/// Elements of a `top` or `least` list whose contribution is shown.
const MAX_WITNESSES: usize = 10;

impl<'a> Explainer<'a> {
    /// Proves contributions to aggregates over one body, and counts the rest.
    pub(super) async fn prove_aggregates(
        &mut self,
        depth: i64,
        mut body: Body<'a>,
        results: &[(&Aggregate, Value)],
    ) -> Result<(), String> {
        // A solution contributes only if every argument has a value.
        for arg in results.iter().flat_map(|(agg, _)| &agg.args) {
            if !matches!(arg, Expr::Var(_) | Expr::Const(_)) {
                body.constraints.push(equal(arg.clone(), arg.clone()));
            }
        }
        let mut shown: Vec<Body<'a>> = Vec::new();
        for (agg, value) in results {
            for solution in self.contributions(&body, agg, value).await? {
                if shown.iter().any(|other| other.has_values_of(&solution)) {
                    continue;
                }
                self.push(depth, Line::new("contribution", text::bindings(&solution)));
                Box::pin(self.prove_terms(depth + 1, &solution)).await?;
                shown.push(solution);
            }
        }
        let op = AggOp::CountAll;
        let total = match results.iter().find(|(agg, _)| agg.op == op) {
            Some((_, count)) => Some(count.clone()),
            None => {
                self.reduce(
                    &body,
                    Aggregate {
                        op,
                        args: Vec::new(),
                    },
                )
                .await?
            }
        };
        let total = total.and_then(|total| total.as_int()).unwrap_or(0);
        let omitted = total.saturating_sub_unsigned(shown.len() as u64);
        if omitted > 0 {
            self.push(
                depth,
                Line::new("omitted", format!("{omitted} of {total} contributions")),
            );
        } else if total == 0 && !self.is_full(depth) {
            self.push(depth, Line::new("note", "no contributions"));
            self.explain_body(depth + 1, body).await?;
        }
        Ok(())
    }

    /// The solutions that determine an extreme value, or else a sample.
    async fn contributions(
        &self,
        body: &Body<'a>,
        agg: &Aggregate,
        value: &Value,
    ) -> Result<Vec<Body<'a>>, String> {
        let mut body = body.clone();
        let items = value.as_list().unwrap_or_default().iter();
        let (expr, values) = match (agg.op, agg.args.as_slice()) {
            (AggOp::Min | AggOp::Max | AggOp::Any, [expr]) => (expr, vec![value]),
            (AggOp::Top, [_, expr]) => (expr, items.rev().take(MAX_WITNESSES).collect()),
            (AggOp::Least, [_, expr]) => (expr, items.take(MAX_WITNESSES).collect()),
            (AggOp::ArgMin | AggOp::ArgMax, [key, expr]) => {
                self.require_extreme(&mut body, key, agg.op == AggOp::ArgMax)
                    .await?;
                (expr, vec![value])
            }
            _ => return self.solve(&body, SAMPLE).await,
        };
        let mut witnesses = Vec::new();
        for value in values {
            let mut witness = body.clone();
            if witness.require(expr, value) {
                witnesses.extend(self.solve(&witness, 1).await?);
            }
        }
        Ok(witnesses)
    }

    /// Restricts a body to the solutions in which an expression is greatest, or least.
    pub(super) async fn require_extreme(
        &self,
        body: &mut Body<'a>,
        expr: &Expr,
        greatest: bool,
    ) -> Result<(), String> {
        let op = if greatest { AggOp::Max } else { AggOp::Min };
        let args = vec![expr.clone()];
        if let Some(extreme) = self.reduce(body, Aggregate { op, args }).await? {
            body.require(expr, &extreme);
        }
        Ok(())
    }
}
