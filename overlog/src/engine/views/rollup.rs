//! The dataflow of a rollup (`plan::rollup`). Ordinary joins find the matches of the body. One operator adds them up by
//! node, without storing them, and passes the totals up the forest.
//!
//! With the closure as a recursive view on differential's operators, `olg run` takes 2.8 times as long and 1.9 times
//! the memory to load a million files in 100,000 directories.

use super::batches::{for_each_net_match, keys, updates};
use super::body::{Bindings, Builder, Failed, Source};
use super::forest::{Changes, Emit, Forest};
use super::pattern::{Column, Pattern, Values, slot};
use super::variables::{head_vars, width};
use crate::engine::agg::{aggregates, int_total};
use crate::engine::spine::{Batch, Diff, RowArranged, Tick};
use crate::engine::statistics::count_state;
use crate::engine::tables::Rows;
use crate::eval::{self, Ev, Slots};
use crate::functions::EvalError;
use crate::ir::{Expr, HeadArg, RelId, Rule, VarId, expr_vars};
use crate::packed::{self, Row};
use crate::plan::rollup::{ParentTable, Rollup};
use differential_dataflow::AsCollection;
use hashbrown::HashMap;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;

/// A rollup defers the changes of at most this many nodes, which bounds the wait of the next reader.
const MAX_DEFERRED: usize = 4096;

/// Lets a lagging rollup collect changes until it is read. Its tables are flushed whenever their write buffers are full,
/// and a busy node would otherwise get a new row each time.
pub(crate) struct Deferral {
    /// The table of parents. Every reader of the view asks to catch up with it.
    pub(crate) table: RelId,
    pub(crate) is_allowed: Cell<bool>,
    /// The view lacks changes although its frontier has passed them.
    pub(crate) has_changes: Cell<bool>,
}

impl Deferral {
    pub(super) fn new(rollup: &Rollup<'_>) -> Rc<Deferral> {
        Rc::new(Deferral {
            table: rollup.parents.rel,
            is_allowed: Cell::new(false),
            has_changes: Cell::new(false),
        })
    }
}

type Updates = Vec<(Row, Tick, Diff)>;

/// The changes that have not been applied. Only the latest complete time is ever read, so all times are added up.
#[derive(Default)]
struct Waiting {
    changes: Changes,
    latest: Tick,
}

impl<'scope> Builder<'_, 'scope, Tick> {
    pub(super) fn rollup(
        &mut self,
        rollup: &Rollup<'_>,
        deferral: Rc<Deferral>,
    ) -> Result<Rows<'scope, Tick>, Failed> {
        let (rule, table) = (rollup.rule, rollup.parents);
        let mut wanted = head_vars(rule);
        wanted.insert(rollup.node);
        let unit = Bindings {
            source: Source::Unit,
            pattern: Pattern::default(),
        };
        let bindings = self.body(rule, rollup.terms.iter().copied(), unit, &wanted)?;
        let matches = self.source(rule, bindings.source)?.inner;
        let (parents, edge) = self.parents(rule, table)?;
        let sums = Vec::from_iter(aggregates(&rule.head.args).flat_map(|agg| agg.args.clone()));
        let mut arguments = BTreeSet::new();
        sums.iter().for_each(|sum| expr_vars(sum, &mut arguments));
        let summands = Summands {
            pattern: bindings.pattern,
            width: width(rule),
            node: rollup.node,
            sums,
            arguments,
        };
        let (head, report) = (rule.head.args.clone(), self.reporter(rule));
        let size = Rc::new(Cell::new((0, 0)));
        let gauge = Rc::clone(&size);
        count_state(move || gauge.get());
        let rows = matches.binary_frontier::<_, CapacityContainerBuilder<Updates>, _, _, _, _>(
            parents.stream,
            Pipeline,
            Pipeline,
            "Rollup",
            move |capability, _| {
                let mut held = Some(capability);
                let (mut forest, mut waiting) = (Forest::default(), Waiting::default());
                move |(matches, first), (parents, second), output| {
                    matches.for_each(|_, rows| summands.add(rows, &mut waiting));
                    parents.for_each(|_, spans| {
                        for batch in spans.drain(..).filter_map(|span| span.inner) {
                            add_parents(&batch, &edge, &mut waiting);
                        }
                    });
                    let earliest = [first, second].map(|input| input.frontier().first().copied());
                    let Some(frontier) = earliest.into_iter().flatten().min() else {
                        held = None;
                        return;
                    };
                    let is_complete = |time: Tick| time.max(waiting.latest) < frontier;
                    let Some(capability) = held.as_mut().filter(|held| is_complete(*held.time()))
                    else {
                        return;
                    };
                    let due = &mut waiting.changes;
                    if !deferral.is_allowed.get() || due.len() > MAX_DEFERRED {
                        let (mut session, time) = (output.session(&*capability), frontier - 1);
                        let emit: &mut Emit<'_> =
                            &mut |id, totals, diff| match row(&head, id, totals) {
                                Ok(Some(row)) => session.give((row, time, diff)),
                                Ok(None) => {}
                                Err(error) => report(error, diff),
                            };
                        forest.apply(std::mem::take(due), emit);
                        size.set(forest.size());
                    }
                    deferral.has_changes.set(due.len() > 0);
                    capability.downgrade(&frontier);
                }
            },
        );
        Ok(rows.as_collection())
    }

    /// The arrangement of the parent table, and a pattern that binds a node and its parent to the first two variables.
    fn parents(
        &mut self,
        rule: &Rule,
        table: ParentTable,
    ) -> Result<(RowArranged<'scope, Tick>, Pattern), Failed> {
        let id = self.indexes.of(table.rel).first().copied();
        let imported = id.and_then(|id| Some((self.imported(id)?, self.indexes.get(id))));
        let (arranged, def) = imported.ok_or_else(|| self.unreadable(rule, table.rel))?;
        let column = |at: &usize| match [table.node, table.parent].iter().position(|c| c == at) {
            Some(var) => Column::Var(VarId(var as u32)),
            None => Column::Any,
        };
        let pattern = Pattern {
            columns: def.order.iter().map(column).collect(),
            tests: Vec::new(),
        };
        Ok((arranged, pattern.trimmed()))
    }
}

/// Computes what a match adds to the totals of its node.
struct Summands {
    pattern: Pattern,
    width: usize,
    node: VarId,
    sums: Vec<Expr>,
    /// The variables of `sums`.
    arguments: BTreeSet<VarId>,
}

impl Summands {
    fn add(&self, updates: &mut Updates, waiting: &mut Waiting) {
        // Many matches are equal, or cancel because only a column that is not summed has changed.
        let mut distinct = HashMap::<&Row, Diff>::with_capacity(updates.len());
        for (row, time, diff) in updates.iter() {
            waiting.latest = waiting.latest.max(*time);
            *distinct.entry(row).or_default() += diff;
        }
        let mut values: Values<'_> = vec![&[]; self.width];
        let (mut last, mut amounts) = (Vec::new(), Vec::new());
        for (row, diff) in distinct.into_iter().filter(|(_, diff)| *diff != 0) {
            values.fill(&[]);
            if !self.pattern.bind(row.as_bytes(), &[], &mut values) {
                continue;
            }
            let Some(id) = packed::unpack_int(values.slot(slot(self.node))) else {
                continue;
            };
            // Matches of different nodes often have the same amounts, such as those of empty files.
            let arguments = self
                .arguments
                .iter()
                .map(|var| values.get(slot(*var)).copied());
            if !arguments.clone().eq(last.iter().copied()) || amounts.is_empty() {
                last.clear();
                last.extend(arguments);
                amounts.clear();
                amounts.push(1);
                amounts.extend(self.sums.iter().map(|sum| amount(sum, &values)));
                while amounts.pop_if(|last| *last == 0).is_some() {}
            }
            let totals = waiting.changes.own.entry(id).or_default();
            totals.resize(totals.len().max(amounts.len()), 0);
            for (total, amount) in totals.iter_mut().zip(&amounts) {
                *total += i128::from(*amount) * diff as i128;
            }
        }
        updates.clear();
    }
}

/// The planner has shown that every sum's argument is an int and cannot fail.
fn amount(sum: &Expr, values: &Values<'_>) -> i64 {
    match eval::eval(sum, values, &[]) {
        Ok(Ev::Int(n)) => n,
        Ok(Ev::Ref(bytes)) => packed::unpack_int(bytes).unwrap_or(0),
        _ => 0,
    }
}

fn add_parents(batch: &Batch<Tick>, edge: &Pattern, waiting: &mut Waiting) {
    let mut scratch = [vec![&[][..]; 2], vec![&[][..]; 2]];
    let mut add = |values: &Values<'_>, time: &Tick, diff| {
        let int = |var| packed::unpack_int(values.slot(var));
        if let Some(pair) = int(0).zip(int(1)) {
            waiting.latest = waiting.latest.max(*time);
            *waiting.changes.parents.entry(pair).or_default() += diff;
        }
    };
    for (at, key) in keys(batch) {
        for_each_net_match(edge, key, updates(batch, at), &mut scratch, &mut add);
    }
}

/// The view's row for a node. Like any empty group, a subtree without matches has none.
fn row(head: &[HeadArg], id: i64, totals: &[i128]) -> Result<Option<Row>, EvalError> {
    let Some((count, sums)) = totals.split_first().filter(|(count, _)| **count > 0) else {
        return Ok(None);
    };
    let (mut out, mut sums) = (Vec::with_capacity(4 * head.len()), sums.iter().copied());
    for arg in head {
        let total = match arg {
            HeadArg::Agg(agg) if agg.args.is_empty() => *count,
            HeadArg::Agg(_) => sums.next().unwrap_or(0),
            _ => id.into(),
        };
        match i64::try_from(total) {
            Ok(total) => packed::pack_int(total, &mut out),
            Err(_) => return int_total(false, 1, total).map(|_| None),
        }
    }
    Ok(Some(Row::from_bytes(out)))
}
