//! The batches of an arrangement, and when they are merged.
//!
//! The trace of differential dataflow advances every merge by eight times the size of each new batch. Many arrangements
//! change together, so their bursts of merging coincide. This one does about the same work for every inserted row, and
//! spends it on the smallest merge first.

use super::merger::{Batch, Merger};
use differential_dataflow::difference::Semigroup;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::logging::Logger;
use differential_dataflow::trace::{Description, ExertionLogic, Span, Trace, TraceReader};
use std::collections::VecDeque;
use std::rc::Rc;
use timely::PartialOrder;
use timely::dataflow::operators::generic::OperatorInfo;
use timely::progress::frontier::AntichainRef;
use timely::progress::{Antichain, Timestamp};
use timely::scheduling::Activator;

type RowSpan<T, R> = Span<T, Rc<Batch<T, R>>>;

/// A trace of batches.
pub struct RowSpine<T: Timestamp + Lattice, R: Semigroup + Ord + 'static = isize> {
    /// The spans that may be merged, oldest first. An empty one is absorbed by a neighbor, if it has one.
    entries: Vec<Entry<T, R>>,
    /// The newer spans, whose bounds a reader still needs.
    pending: VecDeque<RowSpan<T, R>>,
    logical: Antichain<T>,
    physical: Antichain<T>,
    idle_policy: Option<ExertionLogic>,
    /// A buffer for the argument of `idle_policy`.
    levels: Vec<(usize, usize, usize)>,
    activator: Option<Activator>,
}

struct Entry<T: Timestamp + Lattice, R: Semigroup + Ord + 'static> {
    span: RowSpan<T, R>,
    /// A merge with the next entry.
    merger: Option<Box<Merger<T, R>>>,
}

impl<T: Timestamp + Lattice, R: Semigroup + Ord + 'static> Entry<T, R> {
    fn rows(&self) -> usize {
        self.span.inner.as_ref().map_or(0, |batch| batch.updates)
    }
}

impl<T: Timestamp + Lattice, R: Semigroup + Ord + 'static> RowSpine<T, R> {
    /// Takes in the spans that no reader needs separately, and pays for their merges.
    fn admit(&mut self) {
        let mut rows = 0;
        while let Some(span) = (self.pending)
            .pop_front_if(|span| PartialOrder::less_equal(span.upper(), &self.physical))
        {
            rows += span.inner.as_ref().map_or(0, |batch| batch.updates);
            self.entries.push(Entry { span, merger: None });
            self.absorb_if_empty(self.entries.len() - 1);
            if self.entries.len() == 2 {
                self.absorb_if_empty(0);
            }
        }
        if rows == 0 {
            return;
        }
        // A row is merged once each time that its batch doubles. If merging falls behind, there are more entries.
        let total: usize = self.entries.iter().map(Entry::rows).sum();
        let merges = (total / rows).max(1).ilog2() as usize + 2;
        self.work(rows * merges.max(self.entries.len()), false);
        // This tells the policy what is left.
        self.idle_effort();
    }

    fn absorb_if_empty(&mut self, at: usize) {
        let is_empty = self.entries.get(at).is_some_and(|entry| entry.rows() == 0);
        let first = at.saturating_sub(1);
        if let (true, Some([older, newer])) = (is_empty, self.entries.get_mut(first..first + 2)) {
            let (lower, upper) = (older.span.lower().clone(), newer.span.upper().clone());
            let kept = if at == first { newer } else { older };
            kept.span.desc = Description::new(lower, upper, kept.span.desc.since().clone());
            self.entries.remove(at);
        }
    }

    /// The first entry of the smallest merge that is running or due. A batch is due unless it is clearly larger than
    /// all newer ones.
    fn next_merge(&self, all_are_due: bool) -> Option<usize> {
        let (mut best, mut largest_newer) = (None, 0);
        let is_merging = |at: usize| self.entries.get(at).is_some_and(|e| e.merger.is_some());
        for (at, pair) in self.entries.windows(2).enumerate().rev() {
            let [older, newer] = pair else { continue };
            largest_newer = newer.rows().max(largest_newer);
            let is_free = !is_merging(at + 1) && !is_merging(at.wrapping_sub(1));
            let is_due = all_are_due || 2 * older.rows() <= 3 * largest_newer;
            let size = older.rows() + newer.rows();
            if (is_merging(at) || is_free && is_due) && best.is_none_or(|(least, _)| size < least) {
                best = Some((size, at));
            }
        }
        best.map(|(_, at)| at)
    }

    /// Merges about this many rows, if so many are due.
    fn work(&mut self, rows: usize, all_are_due: bool) {
        let mut fuel = rows.cast_signed();
        while fuel > 0
            && let Some(at) = self.next_merge(all_are_due)
            && let Some([older, newer]) = self.entries.get_mut(at..at + 2)
            && let (Some(a), Some(b)) = (&older.span.inner, &newer.span.inner)
        {
            let start = || Box::new(Merger::new([a, b], self.logical.borrow()));
            let merger = older.merger.get_or_insert_with(start);
            merger.step([a, b], &mut fuel);
            if let Some(merger) = older.merger.take_if(|_| fuel > 0) {
                let (batch, since) = merger.finish();
                let (lower, upper) = (older.span.lower().clone(), newer.span.upper().clone());
                older.span = Span::new(Description::new(lower, upper, since), batch.map(Rc::new));
                self.entries.remove(at + 1);
                self.absorb_if_empty(at);
            }
        }
    }

    /// Asks the policy how many rows to merge although none were inserted.
    fn idle_effort(&mut self) -> Option<usize> {
        let level = |(at, entry): (usize, &Entry<T, R>)| {
            (at, 1 + usize::from(entry.merger.is_some()), entry.rows())
        };
        self.levels.clear();
        self.levels
            .extend(self.entries.iter().enumerate().map(level));
        self.idle_policy.as_ref()?(&self.levels)
    }
}

impl<T: Timestamp + Lattice, R: Semigroup + Ord + 'static> TraceReader for RowSpine<T, R> {
    type Time = T;
    type Batch = Rc<Batch<T, R>>;

    fn spans_through(&mut self, upper: AntichainRef<'_, T>) -> Option<Vec<RowSpan<T, R>>> {
        let is_before =
            |span: &&RowSpan<T, R>| PartialOrder::less_equal(&span.upper().borrow(), &upper);
        let merged = self.entries.iter().map(|entry| &entry.span);
        let spans = merged.chain(self.pending.iter().take_while(is_before));
        // Nothing precedes the first time, and an operator asks for that before it has read anything.
        if upper.less_equal(&T::minimum()) {
            return Some(Vec::new());
        }
        let is_valid = PartialOrder::less_equal(&self.physical.borrow(), &upper);
        is_valid.then(|| spans.filter(|span| span.has_updates()).cloned().collect())
    }

    fn set_logical_compaction(&mut self, frontier: AntichainRef<'_, T>) {
        self.logical = frontier.to_owned();
    }

    fn get_logical_compaction(&mut self) -> AntichainRef<'_, T> {
        self.logical.borrow()
    }

    fn set_physical_compaction(&mut self, frontier: AntichainRef<'_, T>) {
        self.physical = frontier.to_owned();
        self.admit();
    }

    fn get_physical_compaction(&mut self) -> AntichainRef<'_, T> {
        self.physical.borrow()
    }

    fn map_spans<F: FnMut(&RowSpan<T, R>)>(&self, each: F) {
        let merged = self.entries.iter().map(|entry| &entry.span);
        merged.chain(&self.pending).for_each(each);
    }
}

impl<T: Timestamp + Lattice, R: Semigroup + Ord + 'static> Trace for RowSpine<T, R> {
    fn new(_: OperatorInfo, _: Option<Logger>, activator: Option<Activator>) -> Self {
        RowSpine {
            entries: Vec::new(),
            pending: VecDeque::new(),
            logical: Antichain::from_elem(T::minimum()),
            physical: Antichain::from_elem(T::minimum()),
            idle_policy: None,
            levels: Vec::new(),
            activator,
        }
    }

    fn exert(&mut self) {
        if let Some(rows) = self.idle_effort() {
            self.work(rows, self.next_merge(false).is_none());
            self.activator.iter().for_each(Activator::activate);
        }
    }

    fn set_exert_logic(&mut self, policy: ExertionLogic) {
        self.idle_policy = Some(policy);
    }

    fn insert(&mut self, span: RowSpan<T, R>) {
        self.pending.push_back(span);
        self.admit();
    }

    fn close(&mut self) {
        let mut upper = Antichain::new();
        self.read_upper(&mut upper);
        if !upper.is_empty() {
            self.insert(Span::empty(upper, Antichain::new()));
        }
    }
}
