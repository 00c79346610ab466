//! Tables: an arrangement for each column order that rules use, which the dataflows of views import.

use crate::engine::compaction::Backlog;
use crate::engine::load::Loader;
use crate::engine::spine::{
    BatchCapacity, Diff, RowArranged, RowBatcher, RowSpine, RowTrace, Tick, Update, append_batch,
    build_batch,
};
use crate::engine::statistics::{count_pending, count_trace, has_budget};
use crate::engine::write_buffer::Recent;
use crate::ir::{RelId, Relation, Type};
use crate::packed::{self, Row};
use crate::plan::{IndexDef, IndexId, Indexes};
use differential_dataflow::batcher::merge::MergeBatcher;
use differential_dataflow::difference::Semigroup;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::operators::arrange::TraceWriter;
use differential_dataflow::operators::arrange::arrangement::arrange_core;
use differential_dataflow::trace::Trace;
use differential_dataflow::{AsCollection, ExchangeData, VecCollection};
use std::collections::BTreeMap;
use std::rc::Rc;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Exchange;
use timely::dataflow::operators::generic::OperatorInfo;
use timely::dataflow::operators::vec::Map;
use timely::progress::Timestamp;

/// A relation, a row, and whether the row was inserted (true) or deleted (false).
pub type Delta = (RelId, Row, bool);

/// Rows with times and multiplicities inside a dataflow.
pub type Rows<'scope, T> = VecCollection<'scope, T, Row, Diff>;

/// Up to this many columns of a row are reordered without an allocation.
const FEW_COLUMNS: usize = 8;

/// An arrangement whose batches are written directly to its trace. An arrange operator would produce the same batches,
/// but would add progress tracking for every table in every tick.
struct Arrangement {
    id: IndexId,
    /// The column order, unless it is the declaration order.
    order: Option<Vec<usize>>,
    key_columns: usize,
    /// The number of leading columns that identify a row.
    identity: usize,
    /// Whether batches get a hash index. Secondary indexes are only scanned, unless a join or a declaration has
    /// set their key.
    hashed: bool,
    writer: TraceWriter<RowSpine<Tick>>,
    backlog: Backlog,
}

/// Writes a table's arrangements. Building a batch would dominate a small tick, so changes are buffered until there are
/// many or a view needs them.
pub(crate) struct TableWriter {
    arrangements: Vec<Arrangement>,
    now: Tick,
}

impl TableWriter {
    /// Creates an empty table and the traces of its arrangements.
    pub(crate) fn new(
        rel: RelId,
        indexes: &Indexes,
    ) -> (TableWriter, BTreeMap<IndexId, RowTrace<Tick>>) {
        let mut traces = BTreeMap::new();
        let mut arrangements = Vec::new();
        for id in indexes.of(rel) {
            let def = indexes.get(*id);
            let primary = arrangements.is_empty();
            let info = || OperatorInfo::new(id.0, id.0, Rc::from([id.0]));
            let (mut spine, backlog) = (RowSpine::new(info(), None, None), Backlog::default());
            spine.set_exert_logic(backlog.policy());
            let (trace, writer) = RowTrace::new(spine, info(), None);
            traces.insert(*id, trace);
            arrangements.push(Arrangement {
                id: *id,
                order: (!primary || !is_identity(&def.order)).then(|| def.order.clone()),
                hashed: primary || def.key_columns < def.order.len(),
                key_columns: def.key_columns,
                identity: def.unique_width,
                writer,
                backlog,
            });
        }
        let flow = TableWriter {
            arrangements,
            now: 0,
        };
        (flow, traces)
    }

    /// Buffers changes for each arrangement. Returns the size of the largest buffer.
    pub(crate) fn keep(&self, changes: &[Delta], recent: &mut [Rc<Recent>]) -> usize {
        let mut most = 0;
        for arrangement in &self.arrangements {
            if let Some(recent) = recent.get_mut(arrangement.id.0) {
                let recent = Rc::make_mut(recent);
                for (_, row, inserted) in changes {
                    let diff = if *inserted { 1 } else { -1 };
                    recent.add(diff, |out| arrangement.write(row.as_bytes(), out));
                }
                most = most.max(recent.rows());
            }
        }
        most
    }

    /// Flushes buffered changes at time `now - 1` and advances the traces to `now`.
    pub(crate) fn advance(&mut self, now: Tick, recent: &mut [Rc<Recent>]) {
        if self.now >= now {
            return;
        }
        for arrangement in &mut self.arrangements {
            if let Some(recent) = recent.get_mut(arrangement.id.0) {
                arrangement.advance(recent, self.now, now);
                Rc::make_mut(recent).clear();
            }
        }
        self.now = now;
    }

    /// Does one step of merging, and returns the arrangement that needed it.
    pub(crate) fn merge_step(&mut self) -> Option<IndexId> {
        let mut arrangements = self.arrangements.iter_mut();
        let arrangement = arrangements.find(|a| a.backlog.has_work())?;
        arrangement.writer.exert();
        Some(arrangement.id)
    }

    /// Inserts rows at time `now - 1` and advances the traces to `now`. The write buffers must be empty.
    pub(crate) fn load(&mut self, loader: &Loader, now: Tick) {
        for arrangement in &mut self.arrangements {
            let write = |row: &[u8], out: &mut Vec<u8>| arrangement.write(row, out).0;
            let key_length = |row: &[u8]| end_of(row, arrangement.key_columns);
            let key_length = arrangement.order.is_none().then_some(key_length);
            let batch = loader
                .rows
                .batch(write, key_length, arrangement.hashed, now - 1);
            append_batch(&mut arrangement.writer, batch, self.now, now);
        }
        self.now = now;
    }
}

impl Arrangement {
    /// Appends a row in the arrangement's column order. Returns the lengths of its key and its unique prefix.
    fn write(&self, row: &[u8], out: &mut Vec<u8>) -> (usize, usize) {
        let Some(order) = &self.order else {
            out.extend_from_slice(row);
            let val = end_of(row, self.key_columns);
            let identity = match self.identity {
                same if same == self.key_columns => val,
                other => end_of(row, other),
            };
            return (val, identity);
        };
        let needed = order.iter().max().map_or(0, |last| last + 1);
        let (mut few, many, start) = ([&[][..]; FEW_COLUMNS], needed > FEW_COLUMNS, out.len());
        let all = many.then(|| columns_of(row));
        let mut rest = row;
        for column in few.iter_mut().take(needed) {
            (*column, rest) = packed::split_first(rest);
        }
        let columns = all.as_deref().unwrap_or(&few);
        let (mut val, mut identity) = (0, 0);
        for (at, column) in order.iter().enumerate() {
            out.extend_from_slice(columns.get(*column).copied().unwrap_or_default());
            if at + 1 == self.key_columns {
                val = out.len() - start;
            }
            if at + 1 == self.identity {
                identity = out.len() - start;
            }
        }
        (val, identity)
    }

    /// Writes the buffered changes as a batch at time `to - 1`.
    fn advance(&mut self, recent: &Recent, from: Tick, to: Tick) {
        let capacity = BatchCapacity {
            rows: recent.rows(),
            hashed: self.hashed,
            ..BatchCapacity::default()
        };
        let batch = build_batch(recent.in_order(), capacity, to - 1);
        append_batch(&mut self.writer, batch, from, to);
    }
}

/// Arranges rows in an index's column order.
pub(crate) fn arrange_by<'scope, T: Timestamp + Lattice>(
    rows: Rows<'scope, T>,
    def: &IndexDef,
) -> RowArranged<'scope, T> {
    let order = def.order.clone();
    let key_columns = def.key_columns;
    arrange_pairs(
        rows.inner
            .map(move |(row, time, diff)| (permute(&row, &order, key_columns), time, diff))
            .as_collection(),
    )
}

/// The hash that assigns a key to a worker. It is the same in every process.
pub(crate) fn route(key: &[u8]) -> u64 {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    key.iter().fold(0, mix) >> 32
}

/// Arranges pairs of key and value. With several workers, each gets a share of the keys.
pub(crate) fn arrange_pairs<'scope, T: Timestamp + Lattice, R: Semigroup + ExchangeData>(
    mut pairs: VecCollection<'scope, T, (Row, Row), R>,
) -> RowArranged<'scope, T, R> {
    if pairs.inner.scope().peers() > 1 {
        // Otherwise all contributions to a total would travel to one worker.
        let updates = pairs.consolidate_stream().inner;
        let exchanged = updates.exchange(|((key, _), ..)| route(key.as_bytes()));
        pairs = exchanged.as_collection();
    }
    if has_budget() {
        pairs = count_pending(pairs.consolidate_stream().inner).as_collection();
    }
    let arranged = arrange_core::<_, Vec<Update<T, R>>, RowBatcher<T, R>, RowSpine<T, R>>(
        pairs.inner,
        Pipeline,
        "Arrange",
        MergeBatcher::new,
    );
    count_trace(&arranged.trace);
    arranged
}

/// Splits a row into the key and value of a column order.
pub(crate) fn permute(row: &Row, order: &[usize], key_columns: usize) -> (Row, Row) {
    let bytes = row.as_bytes();
    if is_identity(order) {
        let (key, val) = bytes.split_at(end_of(bytes, key_columns));
        return (Row::from_bytes(key.to_vec()), Row::from_bytes(val.to_vec()));
    }
    let columns = columns_of(bytes);
    let (head, tail) = order.split_at(key_columns.min(order.len()));
    (gather(&columns, head), gather(&columns, tail))
}

/// The key of [`permute`] alone.
pub fn key_of(row: &Row, order: &[usize], key_columns: usize) -> Row {
    let bytes = row.as_bytes();
    let key = order.get(..key_columns).unwrap_or(order);
    if is_identity(key) {
        let (key, _) = bytes.split_at(end_of(bytes, key_columns));
        return Row::from_bytes(key.to_vec());
    }
    gather(&columns_of(bytes), key)
}

fn is_identity(order: &[usize]) -> bool {
    order.iter().enumerate().all(|(i, c)| i == *c)
}

/// The byte length of a row's first `columns` columns.
pub(crate) fn end_of(bytes: &[u8], columns: usize) -> usize {
    let mut end = 0;
    for _ in 0..columns {
        end += packed::skip(bytes.get(end..).unwrap_or_default());
    }
    end.min(bytes.len())
}

fn gather(columns: &[&[u8]], order: &[usize]) -> Row {
    let length = order
        .iter()
        .filter_map(|c| columns.get(*c))
        .map(|c| c.len())
        .sum();
    let mut out = Vec::with_capacity(length);
    order
        .iter()
        .filter_map(|c| columns.get(*c))
        .for_each(|c| out.extend_from_slice(c));
    Row::from_bytes(out)
}

/// The packed values of a row.
pub(crate) fn columns_of(bytes: &[u8]) -> Vec<&[u8]> {
    let mut columns = Vec::with_capacity(16);
    let mut rest = bytes;
    while !rest.is_empty() {
        let (value, after) = packed::split_first(rest);
        if value.is_empty() {
            break;
        }
        columns.push(value);
        rest = after;
    }
    columns
}

/// Puts a row of an arrangement back into the relation's own column order.
pub(crate) fn restore_order(key: &[u8], val: &[u8], order: &[usize]) -> Row {
    let mut out = Vec::with_capacity(key.len() + val.len());
    if is_identity(order) {
        out.extend_from_slice(key);
        out.extend_from_slice(val);
        return Row::from_bytes(out);
    }
    let mut columns = Vec::with_capacity(order.len());
    columns.extend(packed::ListItems(key).chain(packed::ListItems(val)));
    for column in 0..order.len() {
        if let Some(value) = order
            .iter()
            .position(|c| *c == column)
            .and_then(|at| columns.get(at))
        {
            out.extend_from_slice(value);
        }
    }
    Row::from_bytes(out)
}

/// Checks a packed value against its column's type. Values of type `any` can be checked only at run time.
///
/// # Errors
/// The value has the wrong type.
#[inline]
pub(crate) fn check_column(relation: &Relation, column: usize, value: &[u8]) -> Result<(), String> {
    let Some(declared) = relation.columns.get(column) else {
        return Ok(());
    };
    if declared.ty == Type::Any || packed::type_of(value) == Some(declared.ty) {
        return Ok(());
    }
    Err(type_mismatch(relation, declared, value))
}

#[cold]
fn type_mismatch(relation: &Relation, declared: &crate::ir::Column, value: &[u8]) -> String {
    let value = packed::unpack(value, 0)
        .map(|(v, _)| v.to_string())
        .unwrap_or_default();
    let (name, ty) = (&declared.name, declared.ty.name());
    format!(
        "{}: column {name} expects {ty}, found {value}",
        relation.name
    )
}

/// Applies [`check_column`] to a whole row.
///
/// # Errors
/// A value has the wrong type.
pub(crate) fn check_row(relation: &Relation, row: &[u8]) -> Result<(), String> {
    let mut rest = row;
    for column in 0..relation.columns.len() {
        let (value, after) = packed::split_first(rest);
        check_column(relation, column, value)?;
        rest = after;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
