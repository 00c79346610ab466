//! The join of kept views: differential dataflow's join operator, with lookups instead of cursors.
//!
//! The operator joins each new batch with the other input's batches. Differential's default, `join_core`, merges cursors
//! over them. It is as fast in a NameNode and an observer, but cannot pause within a key. With it, a cross product of
//! 6,000 files takes an observer to 2.9 GiB before its budget of 64 MiB stops it, against 216 MiB here.

use super::batches::{for_each_net_match, updates, updates_of_values};
use super::pattern::{Pattern, Values};
use crate::engine::spine::{Batch, Diff, RowArranged};
use crate::engine::tables::Rows;
use crate::packed::Row;
use differential_dataflow::AsCollection;
use differential_dataflow::consolidation::consolidate_updates;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::operators::join::{Fresh, JoinTactic, join_with_tactic};
use differential_dataflow::trace::implementations::BatchContainer;
use std::rc::Rc;
use timely::progress::Timestamp;

/// The join pauses after the key with which its output reaches this many updates.
const CHUNK: usize = 1024;
/// It also pauses within a key that has more pairs than this, as in a cross product.
const KEY_PAIRS: usize = 1 << 16;

/// One side of a join. The pattern has the arrangement's column order.
pub(super) type Side<'scope, T> = (RowArranged<'scope, T>, Pattern);

type Updates<T> = Vec<(Row, T, Diff)>;

/// Joins two arrangements on their keys. `width` is the number of the rule's variables.
///
/// Changes of `first` are joined with the old rows of `second`, and then changes of `second` with the new rows of `first`.
pub(super) fn join<'scope, T: Timestamp + Lattice>(
    (first, first_pattern): Side<'scope, T>,
    (second, second_pattern): Side<'scope, T>,
    output: Pattern,
    width: usize,
) -> Rows<'scope, T> {
    let tactic = Lookups {
        patterns: [first_pattern, second_pattern].map(|pattern| Rc::new(pattern.trimmed())),
        output: Rc::new(output),
        width,
        is_anti: false,
    };
    join_with_tactic(first, second, "Join", tactic).as_collection()
}

/// The rows of `left` whose key is not in `present`, which has at most one row per key. They are all its rows, less
/// those of a join. A row with a partner cancels inside the operator, and is never built.
pub(super) fn antijoin<'scope, T: Timestamp + Lattice>(
    (left, pattern): Side<'scope, T>,
    present: RowArranged<'scope, T>,
    output: Pattern,
    width: usize,
) -> Rows<'scope, T> {
    let tactic = Lookups {
        patterns: [pattern.trimmed(), Pattern::default()].map(Rc::new),
        output: Rc::new(output),
        width,
        is_anti: true,
    };
    join_with_tactic(left, present, "Antijoin", tactic).as_collection()
}

struct Lookups {
    patterns: [Rc<Pattern>; 2],
    output: Rc<Pattern>,
    width: usize,
    is_anti: bool,
}

impl<T: Timestamp + Lattice> JoinTactic<T, Rc<Batch<T>>, Rc<Batch<T>>, Updates<T>> for Lookups {
    fn prep(
        &mut self,
        first: Vec<Rc<Batch<T>>>,
        second: Vec<Rc<Batch<T>>>,
        fresh: Fresh,
        earliest: T,
    ) -> Box<dyn Iterator<Item = Updates<T>>> {
        let [first_pattern, second_pattern] = self.patterns.clone();
        let keeps_all = self.is_anti && matches!(fresh, Fresh::Input0);
        let sign = if self.is_anti { -1 } else { 1 };
        let (changes, others, patterns) = match fresh {
            Fresh::Input0 => (first, second, [first_pattern, second_pattern]),
            Fresh::Input1 => (second, first, [second_pattern, first_pattern]),
        };
        let (output, width) = (Rc::clone(&self.output), self.width);
        Box::new(changes.into_iter().flat_map(move |changes| BatchJoin {
            changes,
            next_key: 0,
            next_val: 0,
            others: others.iter().map(|batch| (Rc::clone(batch), 0)).collect(),
            earliest: earliest.clone(),
            patterns: patterns.clone(),
            output: Rc::clone(&output),
            width,
            sign,
            keeps_all,
        }))
    }
}

/// The remaining work for one new batch.
struct BatchJoin<T: Timestamp + Lattice> {
    changes: Rc<Batch<T>>,
    next_key: usize,
    /// The values of `changes` before this position are done.
    next_val: usize,
    /// The other input's batches, each with the position from which the next key is sought.
    others: Vec<(Rc<Batch<T>>, usize)>,
    /// No change is earlier than this.
    earliest: T,
    /// The pattern of `changes`, and that of `others`.
    patterns: [Rc<Pattern>; 2],
    output: Rc<Pattern>,
    width: usize,
    /// The factor of each match.
    sign: Diff,
    /// Every change is also output once by itself, and the values of `others` are ignored.
    keeps_all: bool,
}

impl<T: Timestamp + Lattice> Iterator for BatchJoin<T> {
    type Item = Updates<T>;

    fn next(&mut self) -> Option<Updates<T>> {
        let keys = &self.changes.storage.keys;
        let [own_pattern, other_pattern] = &self.patterns;
        let (mut out, mut partners) = (Vec::new(), Vec::new());
        let mut both: Values<'_> = vec![&[]; self.width];
        let mut own = [both.clone(), both.clone()];
        let mut others = Vec::from_iter(self.others.iter_mut().map(|(b, from)| (&**b, from)));
        let has_partners = self.keeps_all || !others.is_empty();
        while self.next_key < keys.len() && has_partners && out.len() < CHUNK {
            let (at, key) = (self.next_key, keys.index(self.next_key));
            self.next_key += 1;
            partners.clear();
            if self.keeps_all {
                partners.push((&[][..], self.earliest.clone(), 1));
            }
            for (batch, from) in &mut others {
                let found = batch.storage.keys.seek(key, from);
                for (val, time, diff) in found.into_iter().flat_map(|at| updates(*batch, at)) {
                    let val = if self.keeps_all { &[] } else { val };
                    partners.push((val, time.join(&self.earliest), self.sign * diff));
                }
            }
            // Rows that have been retracted cancel.
            consolidate_updates(&mut partners);
            if partners.is_empty() {
                continue;
            }
            let (start, end) = self.changes.storage.vals.bounds(at);
            let start = start.max(self.next_val);
            self.next_val = end.min(start + (KEY_PAIRS / partners.len()).max(1));
            if self.next_val < end {
                self.next_key = at;
                // The same key is sought again.
                for (_, from) in &mut others {
                    **from = from.saturating_sub(1);
                }
            }
            let changes = updates_of_values(&self.changes, start..self.next_val);
            for_each_net_match(own_pattern, key, changes, &mut own, |own, time, diff| {
                for (other, since, count) in &partners {
                    both.clone_from(own);
                    if other_pattern.bind(key, other, &mut both) {
                        out.push((self.output.row(&both), time.join(since), diff * count));
                    }
                }
            });
        }
        let has_output = !out.is_empty();
        consolidate_updates(&mut out);
        has_output.then_some(out)
    }
}
