//! Dataflow operators for conditions, assignments and list elements, and for the errors that they can cause.

use super::binding::{owned, run_local};
use super::body::{Bindings, Builder, Failed};
use super::operators::distinct;
use super::pattern::{Pattern, Values, slot};
use super::variables::{error_var, width};
use crate::engine::tables::Rows;
use crate::eval::Slots;
use crate::functions::EvalError;
use crate::ir::{Rule, Term};
use crate::packed::Row;
use crate::plan::lag::term_cannot_fail;
use crate::plan::order;
use crate::value::Value;
use differential_dataflow::AsCollection;
use differential_dataflow::lattice::Lattice;
use timely::dataflow::operators::vec::{Filter, Map};
use timely::progress::Timestamp;

/// Computes rows from a binding, and adds the bytes of any intermediate values to the count.
type Expansion = Box<dyn Fn(&Values<'_>, &mut usize) -> Vec<Row>>;

impl<'scope, T: Timestamp + Lattice> Builder<'_, 'scope, T> {
    /// Applies a term that reads no relation. A binding for which it fails is dropped.
    pub(super) fn local(
        &mut self,
        rule: &Rule,
        term: &Term,
        later: &[&Term],
        b: Bindings<'scope, T>,
        output: Pattern,
    ) -> Result<Rows<'scope, T>, Failed> {
        let (functions, own) = (self.program.functions.clone(), term.clone());
        let results = move |values: &Values<'_>, work: &mut usize| {
            run_local(&own, values, &functions, &output, work).unwrap_or_default()
        };
        let rows = self.expand(rule, b.clone(), Box::new(results))?;
        if self.follows_error || term_cannot_fail(self.program, rule, term) {
            return Ok(rows);
        }
        // The view's frontier then also waits for the reports.
        Ok(rows.concat(self.report_errors(rule, term, later, b)?))
    }

    /// Reports the errors of a term for the bindings that satisfy the later terms. Returns an empty collection.
    fn report_errors(
        &mut self,
        rule: &Rule,
        term: &Term,
        later: &[&Term],
        b: Bindings<'scope, T>,
    ) -> Result<Rows<'scope, T>, Failed> {
        let (mut bound, message) = (b.pattern.vars(), error_var(rule));
        let with_message = Pattern::of_vars(bound.iter().copied().chain([message]));
        let (functions, term) = (self.program.functions.clone(), term.clone());
        let output = with_message.clone();
        let failure = move |values: &Values<'_>, work: &mut usize| {
            let error = run_local(&term, values, &functions, &Pattern::default(), work).err();
            Vec::from_iter(error.map(|error| {
                let text = Row::new(&[Value::str(&error.0)]);
                owned(&[output.row(values).as_bytes(), text.as_bytes()].concat())
            }))
        };
        let failed = self.expand(rule, b, Box::new(failure))?;

        // Terms that need the missing value are left out.
        let mut rest = later.to_vec();
        rest.retain(|term| {
            let is_ready = order::order_for_dataflow(self.program, &[term], &bound).is_ok();
            if is_ready {
                order::binds(term, &mut bound);
            }
            is_ready
        });
        let failed = Bindings::new(failed, with_message.clone());
        self.follows_error = true;
        let remaining = self.body(rule, rest, failed, &with_message.vars());
        self.follows_error = false;

        let message_first = move |values: &Values<'_>, _: &mut usize| {
            let binding = with_message.row(values);
            vec![owned(
                &[values.slot(slot(message)), binding.as_bytes()].concat(),
            )]
        };
        let errors = distinct(self.expand(rule, remaining?, Box::new(message_first))?);
        let report = self.reporter(rule);
        let nothing = errors.inner.filter(move |(row, _, diff)| {
            if let Some(text) = row.values().first().and_then(Value::as_bytes) {
                report(EvalError(String::from_utf8_lossy(text).into()), *diff);
            }
            false
        });
        Ok(nothing.as_collection())
    }

    fn expand(
        &mut self,
        rule: &Rule,
        b: Bindings<'scope, T>,
        logic: Expansion,
    ) -> Result<Rows<'scope, T>, Failed> {
        let width = width(rule);
        let rows = self.source(rule, b.source)?;
        let expand = move |row: &Row, work: &mut usize| {
            let mut values: Values<'_> = vec![&[]; width];
            match b.pattern.bind(row.as_bytes(), &[], &mut values) {
                true => logic(&values, work),
                false => Vec::new(),
            }
        };
        if let Some(throttle) = self.throttle() {
            return Ok(throttle.flat_map(rows, Box::new(expand)));
        }
        let results = rows.inner.flat_map(move |(row, time, diff)| {
            expand(&row, &mut 0)
                .into_iter()
                .map(move |row| (row, time.clone(), diff))
        });
        Ok(results.as_collection())
    }
}
