//! Executes a plan as nested loops. The runner is a coroutine that yields whenever its slice is used up.

use super::access::INSERT;
use super::collections::Map;
use super::context::{Context, MAX_BINDING, Scope, Task, boxed, too_large};
use super::groups::Groups;
use super::meter::Reservation;
use super::paths::{PathReader, text};
use super::plan::{Access, Limit, Lookup, Op, PathKey, Plan, Step};
use super::ranking::{Presorted, ranking};
use super::scan::{Consumed, Scan};
use super::table::{Index, Next, Reader, Table, Version, after};
use crate::engine::slots::Values;
use crate::eval::{Slots, eval_into, take_handled, test};
use crate::ir::Expr;
use crate::packed;
use crate::plan::{Col, Operand};
use std::rc::Rc;

/// Receives each binding, and returns whether to continue.
pub(super) type Sink<'a> = dyn FnMut(&Values) -> Result<bool, String> + 'a;

/// Where the bindings of a run go.
pub(super) enum Output<'a, 's> {
    Sink(&'a mut Sink<'s>),
    Groups(&'a mut Groups),
}

/// Starting a fused scan pays if it consumes this many rows. Otherwise the next `SCAN_PAUSE` rows are read one by one.
const SCAN_GAIN: usize = 4;
const SCAN_PAUSE: isize = 32;
/// A lookup may read this many rows in vain without counting towards a temporary index.
const TOLERATED: usize = 8;
/// The most results of a nested aggregate that are remembered.
const REMEMBERED: usize = 1 << 16;

#[derive(Default)]
struct Frame {
    /// The size of the slots when the step was entered.
    mark: usize,
    /// The relation that is read, and whether it is complete rather than evaluated for one demand.
    table: Option<(Rc<Table>, bool)>,
    temporary: Option<Rc<Index>>,
    /// Whether `reader` is on the temporary index.
    indexed: bool,
    reader: Reader,
    /// Rows rejected since the step was entered, or list elements returned.
    count: usize,
    scan: Option<Box<Scan>>,
    /// Rises with each row. A fused scan is tried while it is above 1.
    scan_credit: isize,
    paths: Option<Box<PathReader>>,
    /// A value or a list, and the offset of the list's next element.
    value: Vec<u8>,
    offset: usize,
    memory: Option<Reservation>,
    nested: Option<Box<Nested>>,
}

struct Nested {
    runner: Runner,
    /// Results by the values of the outer variables. A missing result is empty.
    results: Map<Vec<u8>>,
    /// The groups and the result of a body without matches, which is often the usual case.
    unmatched: Option<(Groups, Vec<u8>)>,
}

enum Entered {
    /// The step has no further rows; whether it holds.
    Decided(bool),
    Loop,
}

pub(super) struct Runner {
    pub plan: Rc<Plan>,
    scope: Scope,
    /// Terms before this position read the new version, the others the old one.
    split: usize,
    /// The caller sets the plan's given variables here.
    pub slots: Values,
    frames: Vec<Frame>,
    /// The steps that may have more rows.
    loops: Vec<usize>,
}

impl Runner {
    /// A runner on the new version.
    pub(crate) fn new(plan: Rc<Plan>, scope: &Scope) -> Runner {
        let mut slots = Values::default();
        slots.reset(plan.clause.names.len());
        Runner {
            frames: plan.steps.iter().map(|_| Frame::default()).collect(),
            plan,
            scope: scope.clone(),
            split: usize::MAX,
            slots,
            loops: Vec::new(),
        }
    }

    /// Reads the old version in the terms from a position on.
    pub(crate) fn old_from(self, split: usize) -> Runner {
        Runner { split, ..self }
    }

    /// Sets the given variables from a row. Returns false if the row does not match.
    pub(crate) fn bind(&mut self, cols: &[Col], row: &[u8]) -> bool {
        self.slots.release(0);
        self.slots.bind_stored(cols, row, &[])
    }

    fn inherit(&mut self, outer: &Values) {
        self.slots.release(0);
        for slot in self.plan.given.iter().map(|var| var.0 as usize) {
            self.slots.set(slot, outer.slot(slot));
        }
    }

    /// Passes all bindings to `sink`. Returns false if the sink stopped the run.
    pub(crate) async fn run(
        &mut self,
        context: &Context,
        sink: &mut Sink<'_>,
    ) -> Result<bool, String> {
        self.run_into(context, Output::Sink(sink)).await
    }

    pub(crate) async fn run_into(
        &mut self,
        context: &Context,
        mut output: Output<'_, '_>,
    ) -> Result<bool, String> {
        let (plan, meter) = (Rc::clone(&self.plan), &*context.meter);
        self.loops.clear();
        // The step to enter, or `None` to continue the innermost loop.
        let mut next = Some(0);
        loop {
            if meter.is_due() {
                meter.tick(0).await;
            }
            let Some(at) = next.or_else(|| self.loops.last().copied()) else {
                return Ok(true);
            };
            let (Some(step), Some(frame)) = (plan.steps.get(at), self.frames.get_mut(at)) else {
                match &mut output {
                    Output::Groups(groups) => groups.add_binding(context, &self.slots)?,
                    Output::Sink(sink) => {
                        if !sink(&self.slots)? {
                            return Ok(false);
                        }
                    }
                }
                meter.charge(1 + take_handled() / 16 + self.slots.mark() / 256);
                next = None;
                continue;
            };
            let negated = matches!(step.op, Op::Read { negated: true, .. });
            if next.is_none() {
                meter.charge(1);
                self.slots.release(frame.mark);
                let found = match &step.op {
                    Op::Read {
                        access: Access::Lookup(lookup),
                        ..
                    } => {
                        frame.scan_credit += 1;
                        let next = if frame.scan_credit > 1 && !negated {
                            frame.scan(context, (&plan, at), lookup, &self.slots, &mut output)
                        } else {
                            frame.reader.advance()
                        };
                        match next {
                            Next::Row => frame.bind_row(lookup, &mut self.slots),
                            other => other,
                        }
                    }
                    op => frame.advance(op, &mut self.slots),
                };
                if found == Next::End || (negated && found == Next::Row) {
                    self.loops.pop();
                }
                next = (found == if negated { Next::End } else { Next::Row }).then_some(at + 1);
                continue;
            }
            let version = if step.term < self.split {
                Version::New
            } else {
                Version::Old
            };
            frame.mark = self.slots.mark();
            let entered = match &step.op {
                Op::Read {
                    access: Access::Lookup(lookup),
                    ..
                } => {
                    if !frame.is_prepared() {
                        frame
                            .prepare(context, &self.scope, lookup, &self.slots)
                            .await?;
                    }
                    Ok(frame.open(context, lookup, version, &mut self.slots))
                }
                Op::Read {
                    access: Access::Paths(key, _),
                    ..
                } => Ok(frame.open_paths(context, key, version, &self.slots)),
                Op::Test(e) => test(e, &self.slots, context.functions())
                    .map(Entered::Decided)
                    .map_err(|e| e.0),
                Op::Assign(col, e) => frame
                    .evaluate(context, e, &self.slots)
                    .map(|()| Entered::Decided(self.slots.store(col, &frame.value))),
                Op::Unnest(list, _) => frame.open_list(context, list, &self.slots),
                Op::Aggregate(col, nested)
                    if let Some(value) = frame.guarded_result(context, nested, &self.slots) =>
                {
                    Ok(Entered::Decided(
                        !value.is_empty() && self.slots.store(col, value),
                    ))
                }
                Op::Aggregate(col, nested) => {
                    let result = frame.aggregate(context, nested, version, &self.slots).await;
                    result.map(|value| {
                        Entered::Decided(!value.is_empty() && self.slots.store(col, &value))
                    })
                }
            };
            meter.charge(1 + take_handled() / 16);
            if self.slots.mark() > MAX_BINDING {
                return Err(too_large());
            }
            next = match entered {
                Ok(Entered::Decided(holds)) => (holds != negated).then_some(at + 1),
                Ok(Entered::Loop) => {
                    self.loops.push(at);
                    None
                }
                Err(error) => {
                    let is_strict = context.is_strict(&plan.clause, step.term);
                    let matters = is_strict || context.warnings.wants(&plan.clause.rule);
                    if matters && self.rest_holds(context, at, step).await? {
                        if is_strict {
                            return Err(error);
                        }
                        context.warnings.add(&plan.clause.rule, &error);
                    }
                    None
                }
            };
        }
    }

    /// Whether the terms after a failed one hold, as far as they do not depend on it. Only then is the failure an
    /// error, so that the order of terms does not matter.
    fn rest_holds<'a>(&'a self, context: &'a Context, at: usize, failed: &Step) -> Task<'a, bool> {
        let done = self.plan.steps.iter().take(at + 1).map(|step| step.term);
        let omitted: Vec<_> = done.chain(self.plan.omitted.iter().copied()).collect();
        let mut rest = Runner::new(
            context.plan(&self.plan.clause, &failed.bound, &omitted),
            &self.scope,
        );
        rest.inherit(&self.slots);
        context.meter.charge(20);
        boxed(async move { Ok(!rest.run(context, &mut |_| Ok(false)).await?) })
    }
}

fn concat(operands: &[Operand], slots: &Values, out: &mut Vec<u8>) {
    out.clear();
    operands
        .iter()
        .for_each(|operand| out.extend_from_slice(slots.operand(operand)));
}

impl Frame {
    /// The temporary index, once the rows read in vain have cost about as much as building it.
    fn index_to_build(&self) -> Option<(&Table, &Index)> {
        let (index, (table, _)) = (self.temporary.as_ref()?, self.table.as_ref()?);
        (!index.built.get() && index.wasted.get() > INSERT as usize * table.len())
            .then_some((table, index))
    }

    fn is_prepared(&self) -> bool {
        matches!(self.table, Some((_, true))) && self.index_to_build().is_none()
    }

    /// Evaluates the relation as far as the lookup needs it.
    fn prepare<'a>(
        &'a mut self,
        context: &'a Context,
        scope: &'a Scope,
        lookup: &'a Lookup,
        slots: &'a Values,
    ) -> Task<'a, ()> {
        boxed(async move {
            concat(&lookup.demand.1, slots, &mut self.value);
            let (table, complete) = match scope.iter().find(|(rel, _)| *rel == lookup.rel) {
                Some((_, table)) => (Rc::clone(table), true),
                None => {
                    context
                        .demand(lookup.rel, &lookup.demand.0, &self.value)
                        .await?
                }
            };
            self.temporary = lookup
                .indexed
                .as_ref()
                .map(|route| table.temporary(&route.order));
            self.table = Some((table, complete));
            if let Some((table, index)) = self.index_to_build() {
                table.build(index).await;
            }
            Ok(())
        })
    }

    fn open(
        &mut self,
        context: &Context,
        lookup: &Lookup,
        version: Version,
        slots: &mut Values,
    ) -> Entered {
        let Some((table, _)) = &self.table else {
            return Entered::Decided(false);
        };
        context.meter.charge(2);
        let index = self.temporary.as_ref().filter(|index| index.built.get());
        let route = index.and(lookup.indexed.as_ref()).unwrap_or(&lookup.route);
        let seek = self.reader.cursor.seek_mut();
        concat(&route.prefix, slots, &mut seek.prefix);
        if let Some(arrangement) = table
            .arrangements
            .get(lookup.arrangement)
            .filter(|_| lookup.unique)
        {
            let matched = arrangement.point(version, &seek.prefix, |a, b| {
                slots.bind_stored(&route.cols, a, b)
            });
            return Entered::Decided(matched == Some(true));
        }
        if table.arrangements.is_empty() && lookup.route.is_whole_row() {
            return Entered::Decided(table.contains(&seek.prefix, version));
        }
        let limit = |limit: &Limit| {
            let ((e, excluded), mut value) = (limit.as_ref()?, Vec::new());
            eval_into(e, slots, context.functions(), &mut value).ok()?;
            Some((value, *excluded))
        };
        (seek.columns, seek.low, seek.high) =
            (route.prefix.len(), limit(&route.low), limit(&route.high));
        (self.offset, self.count, self.indexed) = (seek.prefix.len(), 0, index.is_some());
        match index {
            Some(index) => self.reader.open_index(index, version),
            None => self.reader.open(table, lookup.arrangement, version),
        }
        Entered::Loop
    }

    fn open_paths(
        &mut self,
        context: &Context,
        key: &PathKey,
        version: Version,
        slots: &Values,
    ) -> Entered {
        let Some(paths) = &context.paths else {
            return Entered::Decided(false);
        };
        // Without a usable prefix all paths are read, and the condition reports the failure.
        let has_prefix =
            matches!(key, PathKey::Prefix(Some(e)) if self.evaluate(context, e, slots).is_ok());
        let reader = self
            .paths
            .get_or_insert_with(|| Box::new(PathReader::new(paths, version)));
        match key {
            PathKey::Path(path) => reader.open_path(slots.operand(path)),
            PathKey::Node(node) => reader.open_node(slots.operand(node)),
            PathKey::Prefix(_) => {
                reader.open_prefix(text(&self.value).filter(|_| has_prefix).unwrap_or_default())
            }
        }
        Entered::Loop
    }

    fn evaluate(&mut self, context: &Context, e: &Expr, slots: &Values) -> Result<(), String> {
        self.value.clear();
        let before = self.value.capacity();
        let outcome = eval_into(e, slots, context.functions(), &mut self.value);
        if self.value.capacity() > before {
            let memory = self
                .memory
                .get_or_insert_with(|| Reservation::new(&context.meter));
            memory.grow(self.value.capacity() - before);
        }
        context.meter.charge(self.value.len() / 64);
        outcome.map_err(|e| e.0)
    }

    fn open_list(
        &mut self,
        context: &Context,
        list: &Expr,
        slots: &Values,
    ) -> Result<Entered, String> {
        self.evaluate(context, list, slots)?;
        (self.offset, self.count) = (1, 0);
        match packed::is_list(&self.value) {
            true => Ok(Entered::Loop),
            false => Err("the right side of `in` must be a list".to_owned()),
        }
    }

    /// The value of a nested aggregate without matches, if that is known and a condition on outer variables is false.
    fn guarded_result(&self, context: &Context, plan: &Plan, slots: &Values) -> Option<&[u8]> {
        let (_, result) = self.nested.as_ref()?.unmatched.as_ref()?;
        for step in &plan.steps {
            let Op::Test(e) = &step.op else { break };
            context.meter.charge(1);
            if !test(e, slots, context.functions()).ok()? {
                return Some(result);
            }
        }
        None
    }

    /// The value of a nested aggregate; empty if it has none.
    fn aggregate<'a>(
        &'a mut self,
        context: &'a Context,
        plan: &'a Rc<Plan>,
        version: Version,
        slots: &'a Values,
    ) -> Task<'a, Vec<u8>> {
        boxed(async move {
            let nested = self.nested.get_or_insert_with(|| {
                let split = if version == Version::Old {
                    0
                } else {
                    usize::MAX
                };
                let runner = Runner::new(Rc::clone(plan), &Scope::default()).old_from(split);
                Box::new(Nested {
                    runner,
                    results: Map::new(&context.meter),
                    unmatched: None,
                })
            });
            let key: Vec<u8> = plan
                .given
                .iter()
                .flat_map(|var| slots.slot(var.0 as usize))
                .copied()
                .collect();
            context.meter.charge(8);
            if let Some(result) = nested.results.get(key.as_slice()) {
                return Ok(result.clone());
            }
            let before = context.meter.steps();
            let (groups, known) = nested.unmatched.take().unzip();
            let mut groups =
                groups.unwrap_or_else(|| Groups::new(&plan.clause, &context.meter, false));
            nested.runner.inherit(slots);
            groups.load(context, &mut nested.runner).await?;
            let is_unmatched = groups.keys().next().is_none();
            let result = match known.filter(|_| is_unmatched) {
                Some(result) => result,
                None => groups.row(&[], true, false)?.unwrap_or_default(),
            };
            nested.unmatched = is_unmatched.then(|| (groups, result.clone()));
            if context.meter.steps() - before > 100
                && result.len() < 256
                && nested.results.len() < REMEMBERED
            {
                nested.results.insert(&key, result.clone());
            }
            Ok(result)
        })
    }

    /// Advances the lookup at a step of a plan with a fused scan.
    fn scan(
        &mut self,
        context: &Context,
        (plan, at): (&Plan, usize),
        lookup: &Lookup,
        slots: &Values,
        output: &mut Output<'_, '_>,
    ) -> Next {
        let groups = match output {
            Output::Groups(groups) => Some(&mut **groups),
            Output::Sink(_) => None,
        };
        self.scan.take_if(|scan| scan.is_outdated(context));
        let new = || Box::new(Scan::new(context, plan, at, &lookup.route.cols));
        let scan = self.scan.get_or_insert_with(new);
        let mut consumed = Consumed::default();
        let next = scan.run(context, &mut self.reader, slots, groups, &mut consumed);
        if consumed.rows < SCAN_GAIN {
            self.scan_credit = -SCAN_PAUSE;
        }
        self.count_mismatches(consumed.mismatched);
        next
    }

    /// Binds the reader's current row if it matches.
    #[inline]
    fn bind_row(&mut self, lookup: &Lookup, slots: &mut Values) -> Next {
        let indexed = lookup.indexed.as_ref().filter(|_| self.indexed);
        let (first, second) = after(self.reader.row(), self.offset);
        if slots.bind_stored(&indexed.unwrap_or(&lookup.route).cols, first, second) {
            return Next::Row;
        }
        self.count_mismatches(1);
        Next::Skip
    }

    fn count_mismatches(&mut self, rows: usize) {
        if let Some(index) = &self.temporary {
            self.count += rows;
            let wasted = rows.min(self.count.saturating_sub(TOLERATED));
            index.wasted.set(index.wasted.get() + wasted);
        }
    }

    /// Moves a loop over paths or a list on by one row, and binds the row if it matches.
    #[inline]
    fn advance(&mut self, op: &Op, slots: &mut Values) -> Next {
        let matched = match (op, &mut self.paths) {
            (
                Op::Read {
                    access: Access::Paths(_, cols),
                    ..
                },
                Some(reader),
            ) => match reader.advance() {
                Next::Row => slots.bind_stored(cols, &reader.row, &[]),
                other => return other,
            },
            (Op::Unnest(_, cols), _) => {
                let (element, _) =
                    packed::split_first(self.value.get(self.offset..).unwrap_or_default());
                if element.is_empty() {
                    return Next::End;
                }
                let (position, length) = packed::int_bytes(self.count as i64);
                (self.offset, self.count) = (self.offset + element.len(), self.count + 1);
                slots.bind_stored(cols, position.get(..length).unwrap_or_default(), element)
            }
            _ => return Next::End,
        };
        if matched { Next::Row } else { Next::Skip }
    }
}

impl Groups {
    /// Adds the bindings of a run.
    pub(crate) async fn load(
        &mut self,
        context: &Context,
        runner: &mut Runner,
    ) -> Result<(), String> {
        let presorted = ranking(&self.clause)
            .and_then(|(key, _, greatest)| Presorted::new(&runner.plan, key, greatest));
        let Some(mut order) = presorted else {
            return runner
                .run_into(context, Output::Groups(self))
                .await
                .map(drop);
        };
        runner
            .run(context, &mut |slots| {
                if order.is_boundary(slots) && self.close_ranking(true) {
                    return Ok(false);
                }
                self.add_binding(context, slots).map(|()| true)
            })
            .await
            .map(drop)
    }
}
