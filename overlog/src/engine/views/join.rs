//! The join of kept views: differential dataflow's join operator, with lookups instead of cursors.
//!
//! The operator joins each new batch with the other input's batches. Differential's default, `join_core`, merges cursors
//! over them. It is as fast in a NameNode and an observer, but cannot pause within a key. With it, a cross product of
//! 6,000 files takes an observer to 2.9 GiB before its budget of 64 MiB stops it, against 216 MiB here.

use super::batches::{for_each_net_match, updates, updates_of_values};
use super::binding::owned;
use super::pacing::Throttle;
use super::pattern::{Pattern, Values};
use crate::engine::spine::{Batch, Diff, RowArranged};
use crate::engine::tables::Rows;
use crate::packed::{EMPTY, Row};
use differential_dataflow::AsCollection;
use differential_dataflow::consolidation::consolidate_updates;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::operators::join::{Fresh, JoinTactic, join_with_tactic};
use differential_dataflow::trace::implementations::BatchContainer;
use std::rc::Rc;
use timely::container::{Accountable, CapacityContainerBuilder};
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;
use timely::progress::Timestamp;

/// The join pauses after the key with which its output reaches this many updates.
const CHUNK: usize = 1024;
/// It also pauses after about this many pairs, even within a key, as in a cross product.
const STEP_PAIRS: usize = 1 << 14;
/// Differential's operator ends its step when its output for one input has more records than this.
const STEP_RECORDS: usize = 1_000_000;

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
    throttle: Option<Throttle>,
) -> Rows<'scope, T> {
    let tactic = Lookups {
        patterns: [first_pattern, second_pattern].map(|pattern| Rc::new(pattern.trimmed())),
        output: Rc::new(output),
        width,
        is_anti: false,
    };
    tactic.render(first, second, "Join", throttle)
}

/// The rows of `left` whose key is not in `present`, which has at most one row per key. They are all its rows, less
/// those of a join. A row with a partner cancels inside the operator, and is never built. The changes of `present` go
/// first, so that this also holds if both rows are new.
pub(super) fn antijoin<'scope, T: Timestamp + Lattice>(
    (left, pattern): Side<'scope, T>,
    present: RowArranged<'scope, T>,
    output: Pattern,
    width: usize,
    throttle: Option<Throttle>,
) -> Rows<'scope, T> {
    let tactic = Lookups {
        patterns: [Pattern::default(), pattern.trimmed()].map(Rc::new),
        output: Rc::new(output),
        width,
        is_anti: true,
    };
    tactic.render(present, left, "Antijoin", throttle)
}

struct Lookups {
    patterns: [Rc<Pattern>; 2],
    output: Rc<Pattern>,
    width: usize,
    is_anti: bool,
}

/// Some output of a join, and the number of pairs that were examined for it.
struct Chunk<T> {
    updates: Updates<T>,
    pairs: usize,
}

impl<T> Default for Chunk<T> {
    fn default() -> Self {
        Chunk {
            updates: Vec::new(),
            pairs: 0,
        }
    }
}

/// The operator has no setting for the length of its steps, so a chunk counts as more records than it has.
impl<T> Accountable for Chunk<T> {
    fn record_count(&self) -> i64 {
        (self.pairs * (STEP_RECORDS / STEP_PAIRS + 1)) as i64
    }
}

impl<T: Timestamp + Lattice> JoinTactic<T, Rc<Batch<T>>, Rc<Batch<T>>, Updates<T>> for Lookups {
    fn prep(
        &mut self,
        first: Vec<Rc<Batch<T>>>,
        second: Vec<Rc<Batch<T>>>,
        fresh: Fresh,
        earliest: T,
    ) -> Box<dyn Iterator<Item = Updates<T>>> {
        let chunks = self.chunks(first, second, fresh, earliest);
        Box::new(chunks.map(|chunk| chunk.updates))
    }
}

struct Throttled(Lookups, Throttle);

impl<T: Timestamp + Lattice> JoinTactic<T, Rc<Batch<T>>, Rc<Batch<T>>, Chunk<T>> for Throttled {
    fn prep(
        &mut self,
        first: Vec<Rc<Batch<T>>>,
        second: Vec<Rc<Batch<T>>>,
        fresh: Fresh,
        earliest: T,
    ) -> Box<dyn Iterator<Item = Chunk<T>>> {
        let mut chunks = self.0.chunks(first, second, fresh, earliest);
        let throttle = self.1.clone();
        Box::new(std::iter::from_fn(move || match throttle.must_wait() {
            true => Some(Chunk {
                updates: Vec::new(),
                pairs: STEP_PAIRS,
            }),
            false => chunks.next(),
        }))
    }
}

impl Lookups {
    fn render<'scope, T: Timestamp + Lattice>(
        self,
        first: RowArranged<'scope, T>,
        second: RowArranged<'scope, T>,
        name: &str,
        throttle: Option<Throttle>,
    ) -> Rows<'scope, T> {
        let Some(throttle) = throttle else {
            return join_with_tactic(first, second, name, self).as_collection();
        };
        join_with_tactic(first, second, name, Throttled(self, throttle))
            .unary::<CapacityContainerBuilder<Updates<T>>, _, _, _>(Pipeline, "Unwrap", |_, _| {
                |input, output| {
                    input.for_each(|capability, chunk: &mut Chunk<T>| {
                        let mut session = output.session(&capability);
                        session.give_container(&mut chunk.updates);
                    });
                }
            })
            .as_collection()
    }

    fn chunks<T: Timestamp + Lattice>(
        &self,
        first: Vec<Rc<Batch<T>>>,
        second: Vec<Rc<Batch<T>>>,
        fresh: Fresh,
        earliest: T,
    ) -> impl Iterator<Item = Chunk<T>> + use<T> {
        let [first_pattern, second_pattern] = self.patterns.clone();
        let keeps_all = self.is_anti && matches!(fresh, Fresh::Input1);
        let sign = if self.is_anti { -1 } else { 1 };
        let (changes, others, patterns) = match fresh {
            Fresh::Input0 => (first, second, [first_pattern, second_pattern]),
            Fresh::Input1 => (second, first, [second_pattern, first_pattern]),
        };
        let (output, width) = (Rc::clone(&self.output), self.width);
        changes.into_iter().flat_map(move |changes| BatchJoin {
            changes,
            next_key: 0,
            next_val: 0,
            wide: None,
            others: others.iter().map(|batch| (Rc::clone(batch), 0)).collect(),
            earliest: earliest.clone(),
            patterns: patterns.clone(),
            output: Rc::clone(&output),
            width,
            sign,
            keeps_all,
        })
    }
}

/// The remaining work for one new batch.
struct BatchJoin<T: Timestamp + Lattice> {
    changes: Rc<Batch<T>>,
    next_key: usize,
    /// The values of `changes` before this position are done.
    next_val: usize,
    /// Set while the next key has more partners than one chunk can pair with a single value.
    wide: Option<WideKey<T>>,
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

/// The partners of a key, and how many of them the next value has been paired with.
struct WideKey<T> {
    partners: Vec<(Row, T, Diff)>,
    done: usize,
}

impl<T: Timestamp + Lattice> BatchJoin<T> {
    /// Pairs one value of the next key with some of its partners.
    fn continue_wide_key(&mut self, mut wide: WideKey<T>) -> Chunk<T> {
        let [own_pattern, other_pattern] = &self.patterns;
        let key = self.changes.storage.keys.index(self.next_key);
        let (start, end) = self.changes.storage.vals.bounds(self.next_key);
        let val = start.max(self.next_val);
        let partners = wide.partners.iter().skip(wide.done).take(STEP_PAIRS);
        let mut both: Values<'_> = vec![&[]; self.width];
        let (mut own, mut updates) = ([both.clone(), both.clone()], Vec::new());
        let changes = updates_of_values(&self.changes, val..val + 1);
        for_each_net_match(own_pattern, key, changes, &mut own, |own, time, diff| {
            for (other, since, count) in partners.clone() {
                both.clone_from(own);
                if other_pattern.bind(key, other.as_bytes(), &mut both) {
                    updates.push((self.output.row(&both), time.join(since), diff * count));
                }
            }
        });
        consolidate_updates(&mut updates);
        let pairs = partners.len();
        wide.done += pairs;
        if wide.done == wide.partners.len() {
            (wide.done, self.next_val) = (0, val + 1);
        }
        match self.next_val == end {
            true => self.next_key += 1,
            false => self.wide = Some(wide),
        }
        Chunk { updates, pairs }
    }
}

impl<T: Timestamp + Lattice> Iterator for BatchJoin<T> {
    type Item = Chunk<T>;

    fn next(&mut self) -> Option<Chunk<T>> {
        if let Some(wide) = self.wide.take() {
            return Some(self.continue_wide_key(wide));
        }
        let keys = &self.changes.storage.keys;
        let [own_pattern, other_pattern] = &self.patterns;
        let (mut out, mut partners, mut pairs) = (Vec::new(), Vec::new(), 0);
        let mut both: Values<'_> = vec![&[]; self.width];
        let mut own = [both.clone(), both.clone()];
        let mut others = Vec::from_iter(self.others.iter_mut().map(|(b, from)| (&**b, from)));
        let has_partners = self.keeps_all || !others.is_empty();
        while self.next_key < keys.len() && has_partners && out.len() < CHUNK && pairs < STEP_PAIRS
        {
            let (at, key) = (self.next_key, keys.index(self.next_key));
            self.next_key += 1;
            partners.clear();
            if self.keeps_all {
                partners.push((EMPTY, self.earliest.clone(), 1));
            }
            for (batch, from) in &mut others {
                let found = batch.storage.keys.seek(key, from);
                for (val, time, diff) in found.into_iter().flat_map(|at| updates(*batch, at)) {
                    let val = if self.keeps_all { EMPTY } else { val };
                    partners.push((val, time.join(&self.earliest), self.sign * diff));
                }
            }
            // Rows that have been retracted cancel.
            consolidate_updates(&mut partners);
            if partners.is_empty() {
                continue;
            }
            if partners.len() > STEP_PAIRS {
                let copy = |(val, time, diff)| (owned(val), time, diff);
                let partners = partners.into_iter().map(copy).collect();
                (self.next_key, self.wide) = (at, Some(WideKey { partners, done: 0 }));
                pairs += STEP_PAIRS;
                break;
            }
            let (start, end) = self.changes.storage.vals.bounds(at);
            let start = start.max(self.next_val);
            self.next_val = end.min(start + STEP_PAIRS / partners.len());
            if self.next_val < end {
                self.next_key = at;
                // The same key is sought again.
                for (_, from) in &mut others {
                    **from = from.saturating_sub(1);
                }
            }
            pairs += (self.next_val - start) * partners.len();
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
        consolidate_updates(&mut out);
        (pairs > 0).then_some(Chunk {
            updates: out,
            pairs,
        })
    }
}
