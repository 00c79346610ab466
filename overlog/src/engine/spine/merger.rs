//! Merges two batches in steps of bounded length.
//!
//! The merger of differential dataflow charges only for the updates that it keeps, and stops only between keys. After a
//! large deletion, one step would therefore cancel any number of rows. This one charges for every update that it reads.

use super::slab::Slab;
use crate::engine::offsets::Offsets;
use crate::engine::search::gallop;
use differential_dataflow::consolidation::consolidate;
use differential_dataflow::difference::Semigroup;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::trace::implementations::BatchContainer;
use differential_dataflow::trace::implementations::ord_neu::layers::{Upds, Vals};
use differential_dataflow::trace::implementations::ord_neu::val_batch::{
    OrdValBatch, OrdValStorage,
};
use std::cmp::Ordering;
use std::ops::Range;
use timely::progress::frontier::AntichainRef;
use timely::progress::{Antichain, Timestamp};

/// How a batch is laid out.
pub(crate) type Layout<T, R = isize> = (Slab<true>, Slab<false>, Vec<T>, Vec<R>, Offsets);

/// An immutable batch.
pub(crate) type Batch<T, R = isize> = OrdValBatch<Layout<T, R>>;

type Storage<T, R> = OrdValStorage<Layout<T, R>>;

/// A merge in progress.
pub(super) struct Merger<T: Timestamp + Lattice, R: Semigroup + Ord + 'static> {
    /// The current key of each source, and those of its values that are left while that key is being merged.
    keys: [usize; 2],
    vals: [Range<usize>; 2],
    /// Times advance to this frontier.
    since: Antichain<T>,
    /// The updates of the current value.
    pending: Vec<(T, R)>,
    result: Storage<T, R>,
    updates: usize,
}

impl<T: Timestamp + Lattice, R: Semigroup + Ord + 'static> Merger<T, R> {
    pub(super) fn new(sources: [&Batch<T, R>; 2], since: AntichainRef<'_, T>) -> Self {
        let [a, b] = sources.map(|batch| &batch.storage);
        Merger {
            keys: [0, 0],
            vals: [0..0, 0..0],
            since: since.to_owned(),
            pending: Vec::new(),
            result: OrdValStorage {
                keys: Slab::merge_capacity(&a.keys, &b.keys),
                vals: Vals::merge_capacity(&a.vals, &b.vals),
                upds: Upds::merge_capacity(&a.upds, &b.upds),
            },
            updates: 0,
        }
    }

    /// Reads about `fuel` updates, and subtracts them. The merge is complete if fuel is left.
    pub(super) fn step(&mut self, sources: [&Batch<T, R>; 2], fuel: &mut isize) {
        let [a, b] = sources.map(|batch| &batch.storage);
        while *fuel > 0 {
            let [first, second] = self.keys;
            let next = [a.keys.get(first), b.keys.get(second)];
            let Some(order) = compare(next) else { break };
            if self.vals.iter().all(Range::is_empty) {
                let copied = match order {
                    Ordering::Less => self.copy_keys(a, first, next[1], fuel),
                    Ordering::Greater => self.copy_keys(b, second, next[0], fuel),
                    Ordering::Equal => 0,
                };
                if copied > 0 {
                    self.pass_keys(order, copied);
                    continue;
                }
                let all = |source: &Storage<T, R>, key, has_key| match has_key {
                    true => source.vals.bounds(key).0..source.vals.bounds(key).1,
                    false => 0..0,
                };
                self.vals = [all(a, first, order.is_le()), all(b, second, order.is_ge())];
            }
            if self.merge_vals([a, b], fuel) {
                self.end_key(if order.is_le() { next[0] } else { next[1] });
                self.pass_keys(order, 1);
            }
        }
        self.result.keys.index_keys();
    }

    /// The merged batch, unless everything has cancelled, and the frontier to which its times have advanced.
    pub(super) fn finish(self) -> (Option<Batch<T, R>>, Antichain<T>) {
        let (storage, updates) = (self.result, self.updates);
        let batch = (updates > 0).then_some(Batch { storage, updates });
        (batch, self.since)
    }

    fn pass_keys(&mut self, order: Ordering, count: usize) {
        self.keys[0] += if order.is_le() { count } else { 0 };
        self.keys[1] += if order.is_ge() { count } else { 0 };
    }

    /// Copies keys from position `from` that are less than `limit`, if all values of the source have the same single
    /// update. That is the usual case for old batches and for new IDs. Returns their number.
    fn copy_keys(
        &mut self,
        source: &Storage<T, R>,
        from: usize,
        limit: Option<&[u8]>,
        fuel: &mut isize,
    ) -> usize {
        let ([time], [diff]) = (&source.upds.times[..], &source.upds.diffs[..]) else {
            return 0;
        };
        let start = source.vals.offs.index(from);
        let fits = |key: usize| {
            limit.is_none_or(|limit| source.keys.index(key) < limit)
                && source.vals.offs.index(key + 1) - start <= fuel.unsigned_abs()
        };
        let to = gallop(from, source.keys.len(), fits);
        if to == from {
            return 0;
        }
        let (end, base) = (source.vals.offs.index(to), self.result.vals.vals.len());
        self.result.keys.extend_from(&source.keys, from..to);
        self.result
            .vals
            .vals
            .extend_from(&source.vals.vals, start..end);
        for key in from + 1..=to {
            let offset = base + source.vals.offs.index(key) - start;
            self.result.vals.offs.push_ref(offset);
        }
        self.pending.push((self.advanced(time), diff.clone()));
        self.end_val();
        let upds = &mut self.result.upds;
        (start + 1..end).for_each(|_| upds.offs.push_ref(upds.times.len()));
        self.updates += end - start - 1;
        *fuel -= (end - start).cast_signed();
        to - from
    }

    /// Merges the values of the current key. Returns false if the fuel ran out first.
    fn merge_vals(&mut self, [a, b]: [&Storage<T, R>; 2], fuel: &mut isize) -> bool {
        loop {
            let [first, second] = self.vals.clone().map(|mut left| left.next());
            let next = [
                first.map(|at| a.vals.get_abs(at)),
                second.map(|at| b.vals.get_abs(at)),
            ];
            let Some(order) = compare(next) else {
                return true;
            };
            if *fuel <= 0 {
                return false;
            }
            if order.is_le() {
                self.read_updates(a, self.vals[0].start);
                self.vals[0].start += 1;
            }
            if order.is_ge() {
                self.read_updates(b, self.vals[1].start);
                self.vals[1].start += 1;
            }
            *fuel -= self.pending.len().cast_signed();
            if self.end_val() {
                let val = if order.is_le() { next[0] } else { next[1] };
                self.result.vals.vals.push_ref(val.unwrap_or_default());
            }
        }
    }

    fn advanced(&self, time: &T) -> T {
        let mut time = time.clone();
        time.advance_by(self.since.borrow());
        time
    }

    fn read_updates(&mut self, source: &Storage<T, R>, val: usize) {
        let (start, end) = source.upds.bounds(val);
        for (time, diff) in (start..end).map(|at| source.upds.get_abs(at)) {
            self.pending.push((self.advanced(time), diff.clone()));
        }
    }

    /// Stores the pending updates for a value. Returns false if they have cancelled.
    fn end_val(&mut self) -> bool {
        if self.pending.len() > 1 {
            consolidate(&mut self.pending);
        }
        let (upds, count) = (&mut self.result.upds, self.pending.len());
        // A value without updates of its own repeats the last stored one.
        if let [(time, diff)] = &self.pending[..]
            && (upds.times[..].last(), upds.diffs[..].last()) == (Some(time), Some(diff))
        {
            self.pending.clear();
        }
        for (time, diff) in self.pending.drain(..) {
            upds.times.push(time);
            upds.diffs.push(diff);
        }
        if count > 0 {
            upds.offs.push_ref(upds.times.len());
        }
        self.updates += count;
        count > 0
    }

    /// Stores a key, unless all its values have cancelled.
    fn end_key(&mut self, key: Option<&[u8]>) {
        let vals = &mut self.result.vals;
        if vals.offs.last() != Some(vals.vals.len()) {
            self.result.keys.push_ref(key.unwrap_or_default());
            vals.offs.push_ref(vals.vals.len());
        }
    }
}

/// Which source comes next. `None` if both have ended.
fn compare(next: [Option<&[u8]>; 2]) -> Option<Ordering> {
    match next {
        [Some(first), Some(second)] => Some(first.cmp(second)),
        [Some(_), None] => Some(Ordering::Less),
        [None, Some(_)] => Some(Ordering::Greater),
        [None, None] => None,
    }
}
