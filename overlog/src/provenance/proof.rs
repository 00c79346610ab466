//! Writes the proof of a row.

use super::body::{Body, Derivation, Goal};
use super::{Explainer, Line, text};
use crate::expr::Env;
use crate::ir::{HeadArg, Term};

impl<'a> Explainer<'a> {
    pub(super) async fn prove(&mut self, depth: i64, row: &Goal) -> Result<(), String> {
        let mut line = self.unexpanded(row);
        if line.kind != "derived" {
            self.push(depth, line);
        } else if self.shown.contains(row) {
            line.kind = "repeated";
            self.push(depth, line);
        } else if self.is_full(depth) {
            let mut rest = self.line("omitted", row);
            rest.text = "the proof of this row; query it separately".to_owned();
            self.push(depth, line);
            self.push(depth + 1, rest);
        } else {
            match self.derive(row).await? {
                Some(Derivation::Fact) => self.push(depth, self.line("fact", row)),
                Some(Derivation::Instance(body)) => {
                    self.push(depth, line.rule(self.program, body.rule));
                    Box::pin(self.prove_instance(depth + 1, &body, row)).await?;
                    self.shown.insert(row.clone());
                }
                None => {
                    self.push(depth, line);
                    let text =
                        "this row was derived from lattice values that have since been merged";
                    self.push(depth + 1, Line::new("unknown", text));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn prove_instance(
        &mut self,
        depth: i64,
        body: &Body<'a>,
        row: &Goal,
    ) -> Result<(), String> {
        if !body.rule.head.is_grouped() {
            return self.prove_terms(depth, body).await;
        }
        let columns = body.rule.head.args.iter().zip(&row.columns);
        let results = columns.filter_map(|column| match column {
            (HeadArg::Agg(agg), Some(value)) => Some((agg, value.clone())),
            _ => None,
        });
        let results: Vec<_> = results.collect();
        let unbound = Body::new(body.rule, &[]);
        let texts = results.iter().map(|(agg, value)| {
            format!(
                "{value} == {}",
                text::aggregate(self.program, &unbound, agg)
            )
        });
        self.push(depth, Line::new("aggregate", text::join(texts)));
        self.prove_aggregates(depth + 1, body.clone(), &results)
            .await
    }

    pub(super) async fn prove_terms(
        &mut self,
        depth: i64,
        solved: &Body<'a>,
    ) -> Result<(), String> {
        for term in solved.terms.iter() {
            if let Term::Atom(atom) = term {
                self.prove(depth, &solved.goal(atom)).await?;
                continue;
            }
            self.push_satisfied(depth, solved, term);
            if let Term::Agg {
                var,
                agg,
                body,
                outer,
            } = term
                && let Some(value) = solved.get(*var)
            {
                let inner = solved.nested(body, outer);
                self.prove_aggregates(depth + 1, inner, &[(agg, value)])
                    .await?;
            }
        }
        Ok(())
    }

    /// Adds the line for a term that holds, without its proof.
    pub(super) fn push_satisfied(&mut self, depth: i64, body: &Body<'a>, term: &Term) {
        let line = match term {
            Term::Atom(atom) => self.unexpanded(&body.goal(atom)),
            Term::Not(atom) => self.line("absent", &body.goal(atom)),
            Term::Assign(var, _) if text::is_generated(body.rule, *var) => return,
            Term::Agg { .. } => self.term_line("aggregate", body, term),
            _ => self.term_line("condition", body, term),
        };
        self.push(depth, line);
    }

    /// A term with values in place of variables, and as its detail the term with the variables.
    pub(super) fn term_line(&self, kind: &'static str, body: &Body<'a>, term: &Term) -> Line {
        let written = text::term(self.program, &Body::new(body.rule, &[]), term);
        Line::new(kind, text::term(self.program, body, term)).detail(written)
    }

    fn unexpanded(&self, row: &Goal) -> Line {
        let relation = self.program.relation(row.rel);
        if !relation.is_view() {
            // The key finds a wide row also after its other columns have changed.
            let mut key = row.clone();
            for (at, value) in key.columns.iter_mut().enumerate() {
                value.take_if(|_| {
                    relation.columns.len() > text::MAX_POSITIONAL && !relation.keys.contains(&at)
                });
            }
            Line {
                query: self.line("stored", &key).query,
                ..self.line("stored", row)
            }
        } else if self.program.rules_of(row.rel).next().is_none() {
            self.line("fact", row)
        } else {
            self.line("derived", row)
        }
    }
}
