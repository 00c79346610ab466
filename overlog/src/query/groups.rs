//! Aggregation by group. Contributions can be retracted, so a subscription updates a group without reading it again.

use super::clause::Clause;
use super::collections::{Key, Least, Map, invert};
use super::context::Context;
use super::meter::{Meter, Reservation};
use super::ranking::rank;
use super::short_keys::{ShortKey, ShortKeys};
use crate::engine::agg::{Acc, int_total, percent};
use crate::engine::tables::end_of;
use crate::eval::Slots;
use crate::exact_sum::ExactSum;
use crate::functions::MAX_BYTES;
use crate::ir::{AggOp, Aggregate, Expr, HeadArg};
use crate::packed::{self, Row};
use crate::value::Value;
use crate::visit::vars_of;
use hashbrown::HashMap;
use std::cell::RefCell;
use std::rc::Rc;

/// Groups that are also found by hash. The bound keeps rehashing short.
const HASHED: usize = 1 << 14;

/// The most computed keys that are remembered, and the most bytes of one with its argument.
const COMPUTED_KEYS: (usize, usize) = (1_024, 128);

/// Runners-up that a subscription keeps for an ungrouped ranking, to replace retracted values.
const RUNNERS_UP: usize = 4_096;

/// The slot of the first expression, if it is a variable.
fn first_slot<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> Option<usize> {
    match exprs.into_iter().next()? {
        Expr::Var(var) => Some(var.0 as usize),
        _ => None,
    }
}

/// One aggregate of one group.
struct State {
    ints: i128,
    /// The number and the sum of finite floats.
    floats: Option<Box<(i64, ExactSum)>>,
    /// The arguments that are not in a total; inverted if the greatest are wanted.
    values: Least,
}

struct Group {
    contributions: i64,
    states: Vec<State>,
    memory: Reservation,
}

struct Column {
    agg: Aggregate,
    /// The number of values that the result needs, and the number that are kept.
    needed: usize,
    capacity: usize,
    inverted: bool,
}

/// The groups of a clause. A contribution is a group's key followed by the arguments of all aggregates.
pub(super) struct Groups {
    pub(super) clause: Rc<Clause>,
    key_columns: usize,
    /// Whether the key and the arguments of each aggregate are at most one variable, so nothing has to be evaluated.
    borrows_slots: bool,
    key_slot: Option<usize>,
    /// The variable from which the key is computed, as in `user_name(Uid)`, if nothing else has to be evaluated.
    argument_slot: Option<usize>,
    /// Keys by the value of that variable.
    computed_keys: HashMap<Key, Rc<[u8]>>,
    contribution: Vec<u8>,
    columns: Vec<Column>,
    all: Map<Rc<RefCell<Group>>>,
    hashed: HashMap<Key, Rc<RefCell<Group>>>,
    /// If the aggregates are only counts and totals of variables: the position and the variable of each total.
    totals: Option<Vec<(usize, usize)>>,
    /// For those, groups by the value of the only variable in the key. One without contributions has been removed.
    recent: ShortKeys<Rc<RefCell<Group>>>,
    scratch: Vec<u8>,
    meter: Rc<Meter>,
}

impl Groups {
    pub(crate) fn new(clause: &Rc<Clause>, meter: &Rc<Meter>, retractable: bool) -> Groups {
        let key_columns = clause.plain().count();
        let spare = match (retractable, key_columns) {
            (false, _) => 0,
            (true, 0) => RUNNERS_UP,
            (true, _) => usize::MAX,
        };
        let columns = clause.aggregates().map(|agg| {
            let (needed, inverted) = rank(agg).unwrap_or((usize::MAX, false));
            Column {
                agg: agg.clone(),
                needed,
                capacity: needed.saturating_add(spare),
                inverted,
            }
        });
        let is_plain = |agg: &Aggregate| matches!(agg.args[..], [] | [Expr::Var(_)]);
        let is_simple = key_columns <= 1 && clause.aggregates().all(is_plain);
        let arguments = Vec::from_iter(clause.plain().flat_map(vars_of));
        let is_total =
            |agg: &Aggregate| matches!(agg.op, AggOp::CountAll | AggOp::Sum | AggOp::Avg);
        let totals = (clause.aggregates().enumerate())
            .filter_map(|(at, agg)| Some((at, first_slot(&agg.args)?)));
        let has_only_totals =
            is_simple && arguments.len() == key_columns && clause.aggregates().all(is_total);
        Groups {
            totals: has_only_totals.then(|| totals.collect()),
            recent: ShortKeys::default(),
            clause: Rc::clone(clause),
            key_columns,
            borrows_slots: is_simple && clause.plain().all(|e| matches!(e, Expr::Var(_))),
            argument_slot: match arguments[..] {
                [var] if is_simple => Some(var.0 as usize),
                _ => None,
            },
            computed_keys: HashMap::new(),
            key_slot: first_slot(clause.plain()),
            contribution: Vec::new(),
            columns: columns.collect(),
            all: Map::new(meter),
            hashed: HashMap::new(),
            scratch: Vec::new(),
            meter: Rc::clone(meter),
        }
    }

    fn empty_group(&self) -> Rc<RefCell<Group>> {
        let state = |_| State {
            ints: 0,
            floats: None,
            values: Least::new(&self.meter),
        };
        let mut memory = Reservation::new(&self.meter);
        let size = |column: &Column| match column.agg.op {
            AggOp::CountAll | AggOp::Sum | AggOp::Avg => size_of::<State>(),
            // With the first node of its map.
            _ => size_of::<State>() + 224,
        };
        memory.grow(size_of::<Group>() + 24 + self.columns.iter().map(size).sum::<usize>());
        Rc::new(RefCell::new(Group {
            contributions: 0,
            states: self.columns.iter().map(state).collect(),
            memory,
        }))
    }

    #[inline]
    fn group(&mut self, key: &[u8]) -> Rc<RefCell<Group>> {
        let hashed = self.hashed.get(key).cloned();
        hashed.unwrap_or_else(|| self.unhashed_group(key))
    }

    fn unhashed_group(&mut self, key: &[u8]) -> Rc<RefCell<Group>> {
        self.meter.charge(6);
        let Some(group) = self.all.get(key).cloned() else {
            let group = self.empty_group();
            self.all.insert(key, Rc::clone(&group));
            return group;
        };
        if self.hashed.len() == HASHED {
            self.hashed.clear();
        }
        self.hashed.insert(key.into(), Rc::clone(&group));
        group
    }

    pub(crate) fn key_of<'c>(&self, contribution: &'c [u8]) -> &'c [u8] {
        contribution
            .split_at(end_of(contribution, self.key_columns))
            .0
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.all.keys()
    }

    /// Adds the contribution of a binding. An error leaves the groups unchanged.
    #[inline]
    pub(crate) fn add_binding(
        &mut self,
        context: &Context,
        slots: &impl Slots,
    ) -> Result<(), String> {
        if let Some(totals) = &self.totals
            && let Some(key) =
                ShortKey::new(self.argument_slot.map_or(&[][..], |at| slots.slot(at)))
            && let Some(group) = self.recent.get(key)
            && let group = &mut *group.borrow_mut()
            && group.contributions > 0
        {
            group.contributions += 1;
            for (at, slot) in totals {
                if let Some(state) = group.states.get_mut(*at) {
                    state.add_number(slots.slot(*slot), 1, &mut group.memory);
                }
            }
            return Ok(());
        }
        self.add_other_binding(context, slots)
    }

    #[inline(never)]
    fn add_other_binding(&mut self, context: &Context, slots: &impl Slots) -> Result<(), String> {
        let value = |slot: Option<usize>| slot.map_or(&[][..], |at| slots.slot(at));
        let argument = self.argument_slot.map(|at| slots.slot(at));
        let computed = argument.and_then(|argument| self.computed_keys.get(argument).cloned());
        if let Some(key) = computed
            .as_deref()
            .or(self.borrows_slots.then(|| value(self.key_slot)))
        {
            let group = self.accumulate(key, 1, |column| value(first_slot(&column.agg.args)));
            if self.totals.is_some()
                && let Some(short) = ShortKey::new(argument.unwrap_or_default())
            {
                self.recent.insert(short, group);
            }
            return Ok(());
        }
        let mut contribution = std::mem::take(&mut self.contribution);
        if context.head(&self.clause, slots, &mut contribution)? {
            let key = self.key_of(&contribution);
            if let Some(argument) = argument
                && self.computed_keys.len() < COMPUTED_KEYS.0
                && argument.len() + key.len() <= COMPUTED_KEYS.1
            {
                self.computed_keys.insert(argument.into(), key.into());
            }
            self.add(&contribution, 1);
        }
        self.contribution = contribution;
        Ok(())
    }

    pub(crate) fn add(&mut self, contribution: &[u8], diff: i64) {
        let (key, mut rest) = contribution.split_at(end_of(contribution, self.key_columns));
        self.accumulate(key, diff, |column| {
            let args;
            (args, rest) = rest.split_at(end_of(rest, column.agg.args.len()));
            args
        });
    }

    #[inline]
    fn accumulate<'a>(
        &mut self,
        key: &[u8],
        diff: i64,
        mut args_of: impl FnMut(&Column) -> &'a [u8],
    ) -> Rc<RefCell<Group>> {
        let group = self.group(key);
        let mut borrowed = group.borrow_mut();
        let Group {
            contributions,
            states,
            memory,
        } = &mut *borrowed;
        *contributions += diff;
        for (column, state) in self.columns.iter().zip(states) {
            let args = args_of(column);
            match column.agg.op {
                AggOp::CountAll => {}
                AggOp::Sum | AggOp::Avg => state.add_number(args, diff, memory),
                _ if column.inverted => {
                    args.clone_into(&mut self.scratch);
                    invert(&mut self.scratch);
                    state.values.add(&self.scratch, diff, column.capacity);
                }
                _ => state.values.add(args, diff, column.capacity),
            }
        }
        if *contributions == 0 {
            self.all.remove(key);
            self.hashed.remove(key);
        }
        drop(borrowed);
        group
    }

    /// If an ungrouped ranking has enough values, accepts that the worse ones are not read, and returns true.
    pub(crate) fn close_ranking(&mut self, with_runners_up: bool) -> bool {
        let (Some(group), [column]) = (self.all.values().next(), self.columns.as_slice()) else {
            return false;
        };
        let enough = if with_runners_up {
            column.capacity
        } else {
            column.needed
        };
        let group = &mut *group.borrow_mut();
        let Some(state) = group
            .states
            .first_mut()
            .filter(|state| state.values.keys.len() >= enough)
        else {
            return false;
        };
        state.values.truncate();
        // Contributions that were never counted can be retracted.
        group.contributions = i64::MAX / 2;
        true
    }

    /// Whether retractions have left a group enough values for its result.
    pub(crate) fn is_known(&self, key: &[u8]) -> bool {
        self.all.get(key).is_none_or(|group| {
            group
                .borrow()
                .states
                .iter()
                .zip(&self.columns)
                .all(|(state, column)| state.values.covers(column.needed))
        })
    }

    /// The row of a group. An empty group has none unless `even_empty`. With `marks_failure`, an aggregate that fails
    /// has the value `false`.
    pub(crate) fn row(
        &self,
        key: &[u8],
        even_empty: bool,
        marks_failure: bool,
    ) -> Result<Option<Vec<u8>>, String> {
        let Some(group) = self
            .all
            .get(key)
            .cloned()
            .or_else(|| even_empty.then(|| self.empty_group()))
        else {
            return Ok(None);
        };
        let group = group.borrow();
        let (mut row, mut key, mut states) =
            (Vec::new(), key, group.states.iter().zip(&self.columns));
        for arg in &self.clause.head {
            let Some((state, column)) = matches!(arg, HeadArg::Agg(_))
                .then(|| states.next())
                .flatten()
            else {
                let value;
                (value, key) = packed::split_first(key);
                row.extend_from_slice(value);
                continue;
            };
            match state.result(column, group.contributions, &self.meter) {
                Ok(Some(value)) => row.extend(value),
                Err(_) if marks_failure => row.push(packed::FALSE),
                other => return other,
            }
        }
        Ok(Some(row))
    }
}

impl State {
    #[inline]
    fn add_number(&mut self, value: &[u8], diff: i64, memory: &mut Reservation) {
        if let Some(int) = packed::unpack_int(value) {
            self.ints += i128::from(int) * i128::from(diff);
        } else {
            self.add_other_number(value, diff, memory);
        }
    }

    #[cold]
    fn add_other_number(&mut self, value: &[u8], diff: i64, memory: &mut Reservation) {
        if let Some((Value::Float(x), _)) = packed::unpack(value, 0)
            && x.is_finite()
        {
            let floats = self.floats.get_or_insert_with(|| {
                memory.grow(size_of::<ExactSum>());
                Box::default()
            });
            floats.0 += diff;
            (0..diff.abs()).for_each(|_| floats.1.add(x * diff.signum() as f64));
        } else {
            self.values.keys.add(value, diff);
        }
    }

    fn result(
        &self,
        column: &Column,
        contributions: i64,
        meter: &Meter,
    ) -> Result<Option<Vec<u8>>, String> {
        match column.agg.op {
            AggOp::CountAll => Ok(pack(Value::Int(contributions))),
            AggOp::Count => Ok(pack(Value::Int(self.values.keys.len() as i64))),
            AggOp::Sum | AggOp::Avg => self.total(column.agg.op == AggOp::Avg, contributions),
            AggOp::Percentile => {
                let rank = percent(&column.agg).percentile_rank(contributions as usize);
                meter.charge(self.values.keys.len());
                let mut seen = 0;
                let found = self.values.keys.iter().find(|(_, count)| {
                    seen += **count as usize;
                    rank.is_some_and(|rank| seen > rank)
                });
                Ok(found.map(|(args, _)| packed::split_first(args).1.to_vec()))
            }
            op => {
                let (mut acc, mut bytes) = (Acc::new(&column.agg), 0);
                let mut list = vec![packed::LIST];
                for (args, count) in self.values.keys.iter().take(column.needed) {
                    let times = if op == AggOp::List {
                        *count as usize
                    } else {
                        1
                    };
                    bytes += times * args.len();
                    if bytes > MAX_BYTES {
                        return Err(format!(
                            "an aggregate collects more than {} MiB in one list; return the values as rows",
                            MAX_BYTES >> 20
                        ));
                    }
                    meter.charge(times);
                    if matches!(op, AggOp::List | AggOp::Set) {
                        (0..times).for_each(|_| list.extend_from_slice(args));
                        continue;
                    }
                    let mut args = args.to_vec();
                    if column.inverted {
                        invert(&mut args);
                    }
                    acc.add(&args, packed::skip(&args));
                }
                list.push(packed::LIST_END);
                match op {
                    AggOp::List | AggOp::Set => Ok(Some(list)),
                    _ => acc.finish().map_err(|e| e.0),
                }
            }
        }
    }

    fn total(&self, mean: bool, contributions: i64) -> Result<Option<Vec<u8>>, String> {
        let mut floats = self.floats.as_ref().map_or(0, |floats| floats.0);
        let mut infinite = None;
        for (value, count) in self.values.keys.iter() {
            let Some((Value::Float(x), _)) = packed::unpack(value, 0) else {
                return Err("sum and avg take only numbers".to_owned());
            };
            floats += count;
            *infinite.get_or_insert(0.0) += x;
        }
        if floats == 0 {
            return int_total(mean, contributions, self.ints).map_err(|e| e.0);
        }
        if floats != contributions {
            return Err("sum and avg cannot mix ints and floats; convert with float()".to_owned());
        }
        let sum = infinite
            .or_else(|| Some(self.floats.as_ref()?.1.round()))
            .unwrap_or(0.0);
        Ok(pack(Value::float(if mean {
            sum / floats as f64
        } else {
            sum
        })))
    }
}

fn pack(value: Value) -> Option<Vec<u8>> {
    Some(Row::new(&[value]).as_bytes().to_vec())
}
