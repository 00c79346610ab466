//! Interprets planned terms against arrangements, events and on-demand views.

use crate::engine::agg::{Acc, Arguments};
use crate::engine::events::{Columns, EventRows};
use crate::engine::index::{Scan, Snapshot};
use crate::engine::slots::Values;
use crate::engine::write_buffer::Point;
use crate::eval::{Slots, eval_into, test, undefined};
use crate::functions::Function;
use crate::ir::{Aggregate, RelId};
use crate::packed;
use crate::packed::Row;
use crate::plan::{Body, Col, EventPattern, IndexId, Indexes, Operand, Range, Source, Step};
use std::cell::{Cell, Ref};
use std::rc::Rc;

/// Stands for any value in the pattern of an on-demand view. No packed value starts with this byte.
pub(crate) const UNBOUND: u8 = packed::LIST_END;

/// Why a body stopped before its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Too many rows.
    Limit,
    /// A view that cannot be read, and why.
    View(String),
}

/// The data that bodies read. Tables and views do not change during a tick.
pub trait World {
    /// The batches of an arrangement.
    fn snapshot(&self, index: IndexId) -> Snapshot;
    fn indexes(&self) -> &Indexes;
    fn events(&self, rel: RelId) -> Option<Ref<'_, EventRows>>;
    /// The packed row of `sys_tick`.
    fn tick(&self) -> Ref<'_, [u8]>;
    fn functions(&self) -> &[Function];
    /// The rows of an on-demand view that match a pattern: for each column, a packed value or [`UNBOUND`].
    fn lazy(&self, rel: RelId, pattern: &[u8]) -> Result<Rc<Vec<Row>>, Stop>;
    /// The number of rows read so far.
    fn steps(&self) -> &Cell<u64>;
    /// The maximum number of rows to read.
    fn limit(&self) -> u64;
}

enum Iter {
    /// Boxed because scans are large and frames are moved often.
    Scan(Box<Scan>),
    Event {
        /// The hash index in which the rows have been looked up.
        by: Option<usize>,
        next: Option<usize>,
    },
    List {
        bytes: Vec<u8>,
        at: usize,
        count: i64,
    },
    Rows {
        rows: Rc<Vec<Row>>,
        at: usize,
    },
}

struct Frame {
    step: usize,
    iter: Iter,
    /// If an operand of the prefix is undefined, its position. The columns from there on are filtered instead of
    /// sought.
    loose: Option<usize>,
    /// The mark of `Values` when the loop started.
    mark: usize,
}

/// The rows that an atom reads.
enum Lookup {
    /// `None` without a row. Otherwise whether the row matches; it has then been bound.
    AtMostOne(Option<bool>),
    Loop(Frame),
}

/// An expression failed; the binding is dropped, and reported if the rest of the body holds.
struct Poison {
    frames: usize,
    message: String,
}

/// Slots and frames; reused from body to body.
#[derive(Default)]
pub(crate) struct Machine {
    slots: Values,
    frames: Vec<Frame>,
    #[expect(clippy::vec_box, reason = "the boxes are moved into frames")]
    spare: Vec<Box<Scan>>,
    poison: Option<Poison>,
    scratch: Vec<u8>,
    /// Errors of bindings for which the rest of the body held.
    pub errors: Vec<String>,
}

impl Machine {
    /// Allocates `slots` undefined variables.
    pub(crate) fn prepare(&mut self, slots: usize) {
        self.release(0);
        self.poison = None;
        self.slots.reset(slots);
    }

    pub(crate) fn slots(&self) -> &Values {
        &self.slots
    }

    pub(crate) fn set(&mut self, slot: usize, bytes: &[u8]) {
        self.slots.set(slot, bytes);
    }

    /// Discards previous bindings and binds a row of the driving event. Returns false if it does not match.
    pub(crate) fn bind_driver(&mut self, pattern: &EventPattern, row: Columns<'_>) -> bool {
        self.slots.release(0);
        bind_event(&mut self.slots, pattern, None, row)
    }

    /// Runs a body to its end and calls `emit` for each binding.
    pub(crate) fn run<W: World>(
        &mut self,
        world: &W,
        body: &Body,
        emit: &mut dyn FnMut(&mut Machine) -> Result<bool, Stop>,
    ) -> Result<(), Stop> {
        let (base, mark) = (self.frames.len(), self.slots.mark());
        let outcome = self.go(world, &body.steps, base, emit);
        self.release(base);
        self.slots.release(mark);
        outcome
    }

    /// The nested loops of some steps, whose frames are those above `base`.
    #[inline]
    fn go<W: World>(
        &mut self,
        world: &W,
        steps: &[Step],
        base: usize,
        emit: &mut dyn FnMut(&mut Machine) -> Result<bool, Stop>,
    ) -> Result<(), Stop> {
        let mut next = Some(0);
        while let Some(at) = next {
            let forward = match steps.get(at) {
                Some(step) => self.enter(world, step, at)?,
                None => {
                    if let Some(p) = &self.poison {
                        self.errors.push(p.message.clone());
                    } else if !emit(self)? {
                        return Ok(());
                    }
                    false
                }
            };
            next = match forward {
                true => Some(at + 1),
                false => self.backtrack(world, steps, base)?,
            };
        }
        Ok(())
    }

    /// Starts a step. Returns false if it has no match.
    fn enter<W: World>(&mut self, world: &W, step: &Step, at: usize) -> Result<bool, Stop> {
        match step {
            Step::Test(e) => Ok(match test(e, &self.slots, world.functions()) {
                Ok(holds) => holds,
                Err(error) => self.poisoned(undefined(e, &self.slots), error.0),
            }),
            Step::Assign { slot, expr, check } => Ok(self.assign(world, *slot, expr, *check)),
            Step::Each { source, cols } => {
                if matches!(source, Source::Tick) {
                    return Ok(self.slots.bind_stored(cols, &world.tick(), &[]));
                }
                match self.look_up(world, source, cols, at)? {
                    Lookup::AtMostOne(found) => {
                        // As much as a scan, which also steps past the row.
                        count(world, 1 + u64::from(found.is_some()))?;
                        Ok(found == Some(true))
                    }
                    Lookup::Loop(frame) => {
                        self.frames.push(frame);
                        self.advance_or_pop(world, step)
                    }
                }
            }
            Step::None { source, cols } => match self.look_up(world, source, cols, at)? {
                Lookup::AtMostOne(found) => {
                    count(world, 1 + u64::from(found == Some(false)))?;
                    Ok(found != Some(true))
                }
                Lookup::Loop(mut frame) => {
                    let found = step_frame(world, &mut frame, source, cols, &mut self.slots)?;
                    self.close(frame);
                    Ok(!found)
                }
            },
            Step::Unnest { list, pos, item } => {
                let mut bytes = Vec::new();
                match eval_into(list, &self.slots, world.functions(), &mut bytes) {
                    Ok(()) => {}
                    Err(error) => {
                        let known = undefined(list, &self.slots);
                        [pos, item].iter().for_each(|col| self.undefine(col));
                        return Ok(self.poisoned(known, error.0));
                    }
                }
                if !packed::is_list(&bytes) {
                    [pos, item].iter().for_each(|col| self.undefine(col));
                    return Ok(
                        self.poisoned(false, "the right side of `in` must be a list".to_string())
                    );
                }
                self.frames.push(Frame {
                    step: at,
                    iter: Iter::List {
                        bytes,
                        at: 1,
                        count: 0,
                    },
                    loose: None,
                    mark: self.slots.mark(),
                });
                self.advance_or_pop(world, step)
            }
            Step::Agg {
                result,
                agg,
                body,
                outer,
                in_order,
            } => {
                // Terms that depend on an undefined value are skipped.
                if self.poison.is_some() && outer.iter().any(|s| self.slots.slot(*s).is_empty()) {
                    self.undefine(result);
                    return Ok(true);
                }
                self.aggregate(world, result, agg, body, *in_order)
            }
        }
    }

    /// Records an error. Evaluation continues, because it is reported only if the rest of the body holds.
    fn poisoned(&mut self, known: bool, message: String) -> bool {
        if !known && self.poison.is_none() {
            self.poison = Some(Poison {
                frames: self.frames.len(),
                message,
            });
        }
        // Terms that depend on an undefined value are skipped.
        self.poison.is_some()
    }

    /// Marks the output of a failed term as undefined.
    fn undefine(&mut self, col: &Col) {
        if let Col::Bind(slot) = col {
            self.set(*slot, &[]);
        }
    }

    fn assign<W: World>(
        &mut self,
        world: &W,
        slot: usize,
        expr: &crate::ir::Expr,
        check: bool,
    ) -> bool {
        self.scratch.clear();
        match eval_into(expr, &self.slots, world.functions(), &mut self.scratch) {
            Err(error) => {
                if !check {
                    self.slots.set(slot, &[]);
                }
                let known = undefined(expr, &self.slots);
                self.poisoned(known, error.0)
            }
            Ok(()) if check => {
                let known = self.slots.slot(slot);
                known.is_empty() || known == self.scratch
            }
            Ok(()) => {
                self.slots.set(slot, &self.scratch);
                true
            }
        }
    }

    fn aggregate<W: World>(
        &mut self,
        world: &W,
        result: &Col,
        agg: &Aggregate,
        body: &Body,
        in_order: Option<usize>,
    ) -> Result<bool, Stop> {
        let (mut acc, mut args) = (Acc::new(agg), Arguments::default());
        let outer = self.poison.take();
        let mut last: Option<Vec<u8>> = None;
        let sorted = crate::plan::is_fully_sorted(agg, body);
        self.run(world, body, &mut |m| {
            if let Some(slot) = in_order {
                let here = m.slots.slot(slot);
                if sorted || last.as_deref() != Some(here) {
                    if last.is_some() && acc.full() {
                        return Ok(false);
                    }
                    last = Some(here.to_vec());
                }
            }
            // Only the binding of the nested body is dropped.
            match args.fill(std::iter::once(agg), &m.slots, world.functions()) {
                Ok(()) => args.iter().for_each(|(args, split)| acc.add(args, split)),
                Err(error) => m.errors.push(error.0),
            }
            Ok(true)
        })?;
        self.poison = outer;
        match acc.finish().map_err(|e| e.0) {
            Ok(Some(bytes)) => Ok(self.slots.store(result, &bytes)),
            Ok(None) => Ok(false),
            Err(message) => {
                self.undefine(result);
                Ok(self.poisoned(false, message))
            }
        }
    }

    /// Looks up a row by a unique key and binds it. The inner value is `None` without a row, and otherwise tells whether
    /// the other columns match. The result is `None` if the atom needs a scan.
    #[inline]
    fn point<W: World>(
        &mut self,
        world: &W,
        source: &Source,
        cols: &[Col],
    ) -> Option<Option<bool>> {
        let Source::Index {
            index,
            prefix,
            is_point: true,
            ..
        } = source
        else {
            return None;
        };
        let def = world.indexes().get(*index);
        let (mut identity, mut key) = (0, 0);
        self.scratch.clear();
        for (columns, operand) in (1..).zip(prefix) {
            let value = Some(self.slots.operand(operand)).filter(|value| !value.is_empty())?;
            self.scratch.extend_from_slice(value);
            if columns == def.unique_width {
                identity = self.scratch.len();
            }
            if columns == def.key_columns {
                key = self.scratch.len();
            }
        }
        let snapshot = world.snapshot(*index);
        let row = snapshot.point(&Point {
            prefix: &self.scratch,
            identity,
            key: Some(key),
        });
        let rest = row.and_then(|(_, val)| val.get(self.scratch.len() - key..));
        Some(rest.map(|rest| self.slots.bind_stored(cols, rest, &[])))
    }

    /// Starts to read an atom. Most have at most one row, which needs no loop.
    #[inline]
    fn look_up<W: World>(
        &mut self,
        world: &W,
        source: &Source,
        cols: &[Col],
        step: usize,
    ) -> Result<Lookup, Stop> {
        if let Some(found) = self.point(world, source, cols) {
            return Ok(Lookup::AtMostOne(found));
        }
        let (iter, loose) = match source {
            Source::Index {
                index,
                prefix,
                range,
                ..
            } => self.scan(world, *index, prefix, range),
            Source::Event { rel, by, pattern } => {
                let Some(rows) = world.events(*rel).filter(|rows| !rows.rows().is_empty()) else {
                    return Ok(Lookup::AtMostOne(None));
                };
                let (by, next) = self.first_event(&rows, by.as_ref());
                if next.is_none_or(|at| rows.after(by, at).is_none()) {
                    let bind = |at| bind_event(&mut self.slots, pattern, by, rows.columns(at));
                    return Ok(Lookup::AtMostOne(next.map(bind)));
                }
                (Iter::Event { by, next }, None)
            }
            Source::Lazy { rel, bound } => {
                self.scratch.clear();
                for operand in bound {
                    match operand.as_ref().map(|o| self.slots.operand(o)) {
                        None | Some([]) => self.scratch.push(UNBOUND),
                        Some(value) => self.scratch.extend_from_slice(value),
                    }
                }
                let rows = world.lazy(*rel, &self.scratch)?;
                (Iter::Rows { rows, at: 0 }, None)
            }
            Source::Tick => {
                let matches = self.slots.bind_stored(cols, &world.tick(), &[]);
                return Ok(Lookup::AtMostOne(Some(matches)));
            }
        };
        Ok(Lookup::Loop(Frame {
            step,
            iter,
            loose,
            mark: self.slots.mark(),
        }))
    }

    /// Starts a scan of an arrangement. Also returns [`Frame::loose`].
    fn scan<W: World>(
        &mut self,
        world: &W,
        index: IndexId,
        prefix: &[Operand],
        range: &Range,
    ) -> (Iter, Option<usize>) {
        let (mut scan, mut loose) = (self.spare.pop().unwrap_or_default(), None);
        let seek = scan.seek_mut();
        seek.prefix.clear();
        seek.columns = 0;
        for operand in prefix {
            let bytes = self.slots.operand(operand);
            if bytes.is_empty() {
                loose = Some(seek.columns);
                break;
            }
            seek.prefix.extend_from_slice(bytes);
            seek.columns += 1;
        }
        let bound = |b: &Option<(Operand, bool)>| {
            let (operand, excluded) = b.as_ref()?;
            let bytes = self.slots.operand(operand);
            (!bytes.is_empty() && loose.is_none()).then(|| (bytes.to_vec(), *excluded))
        };
        seek.low = bound(&range.low);
        seek.high = bound(&range.high);
        let key_columns = world.indexes().get(index).key_columns;
        scan.start(world.snapshot(index), key_columns);
        (Iter::Scan(scan), loose)
    }

    /// The hash index in which a key was looked up, and the first row. If the key is undefined, all rows are read.
    #[inline]
    fn first_event(
        &mut self,
        rows: &EventRows,
        by: Option<&(usize, Vec<Operand>)>,
    ) -> (Option<usize>, Option<usize>) {
        let Some((index, operands)) = by else {
            return (None, Some(0));
        };
        let key = match operands.as_slice() {
            [only] => self.slots.operand(only),
            _ => {
                self.scratch.clear();
                for operand in operands {
                    match self.slots.operand(operand) {
                        [] => return (None, Some(0)),
                        value => self.scratch.extend_from_slice(value),
                    }
                }
                &self.scratch
            }
        };
        match key {
            [] => (None, Some(0)),
            _ => (Some(*index), rows.first(*index, key)),
        }
    }

    fn close(&mut self, frame: Frame) {
        if let Iter::Scan(mut scan) = frame.iter {
            scan.finish();
            self.spare.push(scan);
        }
    }

    fn release(&mut self, base: usize) {
        while self.frames.len() > base {
            if let Some(frame) = self.frames.pop() {
                self.close(frame);
            }
        }
    }

    /// Moves the top frame to its next row, or removes it.
    fn advance_or_pop<W: World>(&mut self, world: &W, step: &Step) -> Result<bool, Stop> {
        let Some(frame) = self.frames.last_mut() else {
            return Ok(false);
        };
        let more = match step {
            Step::Each { source, cols } => step_frame(world, frame, source, cols, &mut self.slots)?,
            Step::Unnest { pos, item, .. } => step_list(frame, pos, item, &mut self.slots),
            _ => false,
        };
        if !more && let Some(frame) = self.frames.pop() {
            self.close(frame);
        }
        Ok(more)
    }

    /// Advances the innermost loop that has another row, and returns the step after it.
    fn backtrack<W: World>(
        &mut self,
        world: &W,
        steps: &[Step],
        base: usize,
    ) -> Result<Option<usize>, Stop> {
        while self.frames.len() > base {
            if self
                .poison
                .as_ref()
                .is_some_and(|p| self.frames.len() <= p.frames)
            {
                self.poison = None;
            }
            let Some(at) = self.frames.last().map(|f| f.step) else {
                return Ok(None);
            };
            let Some(step) = steps.get(at) else {
                return Ok(None);
            };
            if self.advance_or_pop(world, step)? {
                return Ok(Some(at + 1));
            }
        }
        self.poison = None;
        Ok(None)
    }
}

/// Binds an event's row if it matches. A lookup in a hash index has already checked the known columns.
#[inline]
fn bind_event(
    slots: &mut Values,
    pattern: &EventPattern,
    by: Option<usize>,
    row: Columns<'_>,
) -> bool {
    (by.is_some() || slots.check_event(pattern, row)) && slots.bind_event(pattern, row)
}

/// Charges rows to the work limit.
#[inline]
fn count<W: World>(world: &W, rows: u64) -> Result<(), Stop> {
    let steps = world.steps();
    steps.set(steps.get() + rows);
    match steps.get() > world.limit() {
        true => Err(Stop::Limit),
        false => Ok(()),
    }
}

/// Steps to the next row that matches, and binds it; false at the end.
fn step_frame<W: World>(
    world: &W,
    frame: &mut Frame,
    source: &Source,
    cols: &[Col],
    slots: &mut Values,
) -> Result<bool, Stop> {
    loop {
        count(world, 1)?;
        slots.release(frame.mark);
        let matched = match &mut frame.iter {
            Iter::Scan(scan) => {
                if !scan.advance() {
                    return Ok(false);
                }
                let prefix = scan.seek_mut().prefix.len();
                let (key, val) = scan.row();
                let (key, val) = match key.get(prefix..) {
                    Some(rest) => (rest, val),
                    None => (&[][..], val.get(prefix - key.len()..).unwrap_or_default()),
                };
                let cols = match (source, frame.loose) {
                    (Source::Index { all, .. }, Some(skip)) => all.get(skip..).unwrap_or_default(),
                    _ => cols,
                };
                slots.bind_stored(cols, key, val)
            }
            Iter::Event { by, next } => {
                let (Some(at), Source::Event { rel, pattern, .. }) = (*next, source) else {
                    return Ok(false);
                };
                let Some(rows) = world.events(*rel) else {
                    return Ok(false);
                };
                *next = rows.after(*by, at);
                bind_event(slots, pattern, *by, rows.columns(at))
            }
            Iter::Rows { rows, at } => {
                let Some(row) = rows.get(*at) else {
                    return Ok(false);
                };
                *at += 1;
                slots.bind_stored(cols, row.as_bytes(), &[])
            }
            Iter::List { .. } => return Ok(false),
        };
        if matched {
            return Ok(true);
        }
    }
}

/// Binds the next matching element. Returns whether there was one.
fn step_list(frame: &mut Frame, pos: &Col, item: &Col, slots: &mut Values) -> bool {
    let mark = frame.mark;
    let Iter::List { bytes, at, count } = &mut frame.iter else {
        return false;
    };
    loop {
        let rest = bytes.get(*at..).unwrap_or_default();
        let (element, _) = packed::split_first(rest);
        slots.release(mark);
        // The list terminator decodes as an empty value.
        if element.is_empty() {
            return false;
        }
        let here = *count;
        *at += element.len();
        *count += 1;
        let (number, length) = packed::int_bytes(here);
        if slots.store(pos, number.get(..length).unwrap_or_default()) && slots.store(item, element)
        {
            return true;
        }
    }
}
