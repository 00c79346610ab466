//! Dataflow operators for the aggregates and heads of kept views.

use super::binding::pack_all;
use super::body::{Bindings, Builder, Failed, Pairs, Source};
use super::operators::{self, distinct};
use super::pattern::Pattern;
use super::sink::Sink;
use super::totals;
use super::variables::{Vars, has_one_row};
use crate::engine::agg::{Acc, aggregates, finish, group_key, head_columns};
use crate::engine::spine::{Diff, RowArranged};
use crate::engine::tables::{Rows, arrange_pairs, check_row};
use crate::functions::EvalError;
use crate::ir::{Aggregate, Expr, Rule, Term, VarId};
use crate::packed::{self, Row};
use crate::plan::order::expr_vars;
use differential_dataflow::AsCollection;
use differential_dataflow::lattice::Lattice;
use std::rc::Rc;
use timely::dataflow::operators::vec::Filter;
use timely::progress::Timestamp;

impl<'scope, T: Timestamp + Lattice> Builder<'_, 'scope, T> {
    /// Evaluates a nested aggregate once per distinct binding of the outer variables, which are the key of the result.
    /// Empty groups get the aggregate's default value, if it has one.
    pub(super) fn aggregate(
        &mut self,
        rule: &Rule,
        agg: &Aggregate,
        body: &[Term],
        outer: &[VarId],
        b: &Bindings<'scope, T>,
    ) -> Result<RowArranged<'scope, T>, Failed> {
        let key = Pattern::of_vars(outer.iter().copied());
        let mut wanted: Vars = key.vars();
        let groups = match &b.source {
            Source::Atom(atom) if has_one_row(self.program, atom, &wanted) => b.clone(),
            _ => {
                let keys = self.project(rule, b.clone(), key.clone(), Pattern::default())?;
                Bindings::new(distinct(keys.map(|(key, _)| key)), key.clone())
            }
        };
        let markers = match finish(vec![Acc::new(agg)]) {
            Ok(Some(_)) => Some(self.project(rule, groups.clone(), key, Pattern::default())?),
            _ => None,
        };
        agg.args.iter().for_each(|e| expr_vars(e, &mut wanted));
        let inner = self.body(rule, body, groups, &wanted)?;
        let group = outer.iter().map(|v| Expr::Var(*v)).collect();
        self.reduced(rule, body, inner, group, vec![agg.clone()], markers)
    }

    /// Aggregates a body's bindings by group. A failed group is present but has an empty value.
    ///
    /// `markers` has one empty contribution for each group, so that a group without bindings also gets a value.
    fn reduced(
        &mut self,
        rule: &Rule,
        body: &[Term],
        b: Bindings<'scope, T>,
        group: Vec<Expr>,
        aggs: Vec<Aggregate>,
        markers: Option<Pairs<'scope, T>>,
    ) -> Result<RowArranged<'scope, T>, Failed> {
        let additive = totals::additive(self.program, body, &group, &aggs);
        let values = match additive {
            true => totals::summands(&aggs),
            false => aggs.iter().flat_map(|a| a.args.iter().cloned()).collect(),
        };
        let mut contributions = self.project_exprs(rule, b, group, values)?;
        let has_markers = markers.is_some();
        if let Some(markers) = markers {
            contributions = contributions.concat(markers);
        }
        Ok(match additive {
            true => totals::reduce(rule, contributions, &aggs, has_markers, &self.sink),
            false => reduce(rule, contributions, aggs, &self.sink),
        })
    }

    /// Evaluates two lists of expressions for each binding.
    fn project_exprs(
        &mut self,
        rule: &Rule,
        b: Bindings<'scope, T>,
        first: Vec<Expr>,
        second: Vec<Expr>,
    ) -> Result<Pairs<'scope, T>, Failed> {
        let functions = self.program.functions.clone();
        self.pairs(
            rule,
            b,
            Box::new(move |values| {
                let first = pack_all(&first, values, &functions)?;
                Ok((first, pack_all(&second, values, &functions)?))
            }),
        )
    }

    pub(super) fn head(
        &mut self,
        rule: &Rule,
        b: Bindings<'scope, T>,
    ) -> Result<Rows<'scope, T>, Failed> {
        let head = rule.head.args.clone();
        let group = group_key(&head).cloned().collect();
        let aggs = Vec::from_iter(aggregates(&head).cloned());
        if aggs.is_empty() {
            let rows = self.project_exprs(rule, b, group, Vec::new())?;
            return Ok(self.fitting(rule, rows.map(|(row, _)| row)));
        }
        let row = move |group: &[u8], results: &[u8]| {
            let mut out = Vec::new();
            for value in head_columns(&head, group, results) {
                out.extend_from_slice(value?);
            }
            Some(Row::from_bytes(out))
        };
        let reduced = self.reduced(rule, &rule.body, b, group, aggs, None)?;
        let rows = reduced.flat_map_ref(move |group, results| row(group, results));
        Ok(self.fitting(rule, rows))
    }

    /// Drops and reports rows that do not match the column types.
    fn fitting(&self, rule: &Rule, rows: Rows<'scope, T>) -> Rows<'scope, T> {
        let relation = self.program.relation(rule.head.rel).clone();
        let report = self.reporter(rule);
        rows.inner
            .filter(move |(row, _, diff)| {
                let outcome = check_row(&relation, row.as_bytes());
                outcome.map_err(|why| report(EvalError(why), *diff)).is_ok()
            })
            .as_collection()
    }
}

/// Recomputes a group's aggregates from all its inputs whenever one changes.
fn reduce<'scope, T: Timestamp + Lattice>(
    rule: &Rule,
    pairs: Pairs<'scope, T>,
    aggs: Vec<Aggregate>,
    sink: &Sink,
) -> RowArranged<'scope, T> {
    let errors = Rc::clone(&sink.errors);
    let name = rule.name.clone();
    operators::reduce(
        "Aggregate",
        arrange_pairs(pairs),
        Box::new(move |vals| {
            let mut accs: Vec<Acc> = aggs.iter().map(Acc::new).collect();
            contribute(&mut accs, &aggs, vals);
            finish(accs).unwrap_or_else(|error| {
                errors.borrow_mut().push((name.clone(), error.0));
                Some(Row::default())
            })
        }),
    )
}

fn contribute(accs: &mut [Acc], aggs: &[Aggregate], vals: &[(&[u8], Diff)]) {
    let is_marker = |val: &[u8]| val.is_empty();
    for (val, times) in vals.iter().filter(|(val, _)| !is_marker(val)) {
        for _ in 0..*times {
            let mut rest = *val;
            for (acc, agg) in accs.iter_mut().zip(aggs) {
                let first = packed::skip(rest);
                let both = agg.args.iter().fold(0, |end, _| {
                    end + packed::skip(rest.get(end..).unwrap_or_default())
                });
                let (args, behind) = rest.split_at(both.min(rest.len()));
                acc.add(args, first);
                rest = behind;
            }
        }
    }
}
