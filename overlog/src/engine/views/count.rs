//! The dataflow of a view that counts the rows of one table by some of their columns.
//!
//! A table's batches arrive in order, and each has all the changes of one time. One operator can therefore turn each
//! into a batch of the view at once. A general reduction would wait for the frontier in a second step, and arrange its
//! input.
//!
//! Every Paxos round steps `vote_count`. With three NameNodes, a chmod costs the leader 9% more CPU time with
//! differential's `count_total`, and 10% more with its `reduce`.

use super::batches::{Matches, Upper, for_each_match};
use super::body::{Bindings, Builder, Failed, Source, rules_of};
use super::pattern::Pattern;
use super::sink::Sink;
use super::variables::head_vars;
use crate::engine::spine::{
    Batch, BatchCapacity, Diff, RowSpine, RowTrace, Tick, append_batch, build_batch,
};
use crate::engine::statistics::{count_state, count_trace};
use crate::engine::tables::{check_row, end_of, permute};
use crate::ir::{AggOp, Expr, HeadArg, Program, RelId, Relation, Rule, Term, VarId};
use crate::packed::{self, Row};
use crate::plan::lag::is_infallible_test;
use crate::plan::{IndexDef, IndexId};
use differential_dataflow::consolidation::consolidate;
use differential_dataflow::operators::arrange::TraceWriter;
use differential_dataflow::trace::{ExertionLogic, Trace};
use hashbrown::HashMap;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::{Operator, OperatorInfo};

/// The only rule of a view that counts the rows of a table.
pub(super) struct TableCount<'a> {
    rule: &'a Rule,
    /// The other columns of the head.
    group: Vec<VarId>,
    /// The position of the count in the head.
    column: usize,
}

impl<'a> TableCount<'a> {
    pub(super) fn of(program: &'a Program, members: &'a [RelId]) -> Option<TableCount<'a>> {
        let [rule] = Vec::from_iter(rules_of(program, members))[..] else {
            return None;
        };
        let (Term::Atom(atom), tests) = rule.body.split_first()? else {
            return None;
        };
        let is_count =
            |arg: &HeadArg| matches!(arg, HeadArg::Agg(agg) if agg.op == AggOp::CountAll);
        let column = rule.head.args.iter().position(is_count)?;
        let group = Vec::from_iter(rule.head.args.iter().filter_map(|arg| match arg {
            HeadArg::Expr(Expr::Var(var)) => Some(*var),
            _ => None,
        }));
        let is_filter = |term: &Term| matches!(term, Term::Test(e) if is_infallible_test(rule, e));
        let is_valid = program.relation(atom.rel).is_table()
            && tests.iter().all(is_filter)
            && group.len() + 1 == rule.head.args.len()
            && !program.relation(rule.head.rel).has_lattice()
            && program.facts.iter().all(|fact| fact.rel != rule.head.rel);
        is_valid.then_some(TableCount {
            rule,
            group,
            column,
        })
    }
}

impl Builder<'_, '_, Tick> {
    /// Builds the operator, and returns the traces of the view with the time up to which they are complete.
    pub(super) fn count(
        &mut self,
        count: &TableCount<'_>,
    ) -> Result<(BTreeMap<IndexId, RowTrace<Tick>>, Upper), Failed> {
        let (rule, view) = (count.rule, count.rule.head.rel);
        let unit = Bindings {
            source: Source::Unit,
            pattern: Pattern::default(),
        };
        let bindings = self.body(rule, &rule.body, unit, &head_vars(rule))?;
        let matches = self.matches(rule, &bindings);
        let Matches {
            arranged,
            pattern,
            width,
        } = matches.ok_or_else(|| self.unreadable(rule, view))?;
        let mut counter = Counter {
            pattern,
            width,
            group: Pattern::of_vars(count.group.iter().copied()),
            column: count.column,
            counts: Rc::default(),
        };
        let counts = Rc::clone(&counter.counts);
        count_state(move || (counts.borrow().len(), counts.borrow().allocation_size()));
        let config = self.scope.worker().config();
        let policy = config.get::<ExertionLogic>("differential/default_exert_logic");
        let (mut traces, mut writers) = (BTreeMap::new(), Vec::new());
        for id in self.indexes.of(view) {
            let info = || OperatorInfo::new(id.0, id.0, Rc::from([id.0]));
            let mut spine = RowSpine::new(info(), None, None);
            if let Some(policy) = policy {
                spine.set_exert_logic(policy.clone());
            }
            let (trace, writer) = RowTrace::new(spine, info(), None);
            count_trace(&trace);
            traces.insert(*id, trace);
            writers.push((self.indexes.get(*id).clone(), writer));
        }
        let mut output = Output {
            view,
            relation: self.program.relation(view).clone(),
            rule: rule.name.clone(),
            writers,
            upper: Upper::default(),
            sink: self.sink.clone(),
        };
        let upper = Rc::clone(&output.upper);
        let stream = arranged.stream;
        stream.sink(Pipeline, "Count", move |(input, frontier)| {
            input.for_each(|_, spans| {
                for span in spans.drain(..) {
                    if let Some((batch, to)) = span.inner.as_ref().zip(span.upper().first()) {
                        output.write(counter.apply(batch), *to);
                    }
                }
            });
            // Empty batches are not sent.
            if let Some(to) = frontier.frontier().first() {
                output.write(Vec::new(), *to);
            }
            for (_, writer) in &mut output.writers {
                writer.exert();
            }
        });
        Ok((traces, upper))
    }
}

/// The number of matches in each group.
struct Counter {
    pattern: Pattern,
    width: usize,
    group: Pattern,
    column: usize,
    counts: Rc<RefCell<HashMap<Row, Diff>>>,
}

impl Counter {
    /// Counts a batch of the table, and returns the changes of the view.
    fn apply(&mut self, batch: &Batch<Tick>) -> Vec<(Row, Diff)> {
        let mut groups = Vec::new();
        for_each_match(batch, &self.pattern, self.width, |values, _, diff| {
            groups.push((self.group.row(values), diff));
        });
        consolidate(&mut groups);
        let mut counts = self.counts.borrow_mut();
        let mut changes = Vec::with_capacity(2 * groups.len());
        for (group, diff) in groups {
            let old = counts.remove(&group).unwrap_or(0);
            changes.extend(self.row(&group, old).map(|row| (row, -1)));
            changes.extend(self.row(&group, old + diff).map(|row| (row, 1)));
            counts.extend((old + diff != 0).then_some((group, old + diff)));
        }
        if counts.capacity() > 8 * counts.len().max(64) {
            counts.shrink_to_fit();
        }
        changes
    }

    /// The view's row for a group. An empty group has none.
    fn row(&self, group: &Row, count: Diff) -> Option<Row> {
        let (bytes, length) = packed::int_bytes(count as i64);
        let count = bytes.get(..length).filter(|_| count > 0)?;
        let group = group.as_bytes();
        let (before, after) = group.split_at(end_of(group, self.column));
        Some(Row::from_bytes([before, count, after].concat()))
    }
}

/// The arrangements of the view.
struct Output {
    view: RelId,
    relation: Relation,
    rule: String,
    writers: Vec<(IndexDef, TraceWriter<RowSpine<Tick>>)>,
    upper: Upper,
    sink: Sink,
}

impl Output {
    /// Writes changes at time `to - 1`. Drops and reports rows that do not match the column types.
    fn write(&mut self, mut changes: Vec<(Row, Diff)>, to: Tick) {
        let from = self.upper.get();
        if to <= from {
            return;
        }
        changes.retain(|(row, diff)| {
            let outcome = check_row(&self.relation, row.as_bytes());
            if let Err(message) = &outcome
                && *diff > 0
            {
                let error = (self.rule.clone(), message.clone());
                self.sink.errors.borrow_mut().push(error);
            }
            outcome.is_ok()
        });
        for (def, writer) in &mut self.writers {
            let split =
                |(row, diff): &(Row, Diff)| (permute(row, &def.order, def.key_columns), *diff);
            let mut pairs = Vec::from_iter(changes.iter().map(split));
            consolidate(&mut pairs);
            let capacity = BatchCapacity {
                rows: pairs.len(),
                ..BatchCapacity::default()
            };
            let sorted = pairs
                .iter()
                .map(|((k, v), diff)| (k.as_bytes(), v.as_bytes(), *diff));
            append_batch(writer, build_batch(sorted, capacity, to - 1), from, to);
        }
        let reported = changes
            .into_iter()
            .map(|(row, diff)| (self.view, row, diff));
        self.sink.changes.borrow_mut().extend(reported);
        self.upper.set(to);
    }
}
