//! Accounting of a query's work and memory, and the points at which it yields.

use super::api::Limits;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

/// Large collections that have been dropped. Freeing one at once would stall the node.
#[derive(Clone, Default)]
pub(crate) struct Garbage(Rc<RefCell<Vec<DeferredDrop>>>);

/// Frees one entry for each item.
type DeferredDrop = Box<dyn Iterator<Item = ()>>;

impl Garbage {
    /// Frees up to `entries` entries. Returns whether more may be left.
    pub(crate) fn reclaim(&self, entries: usize) -> bool {
        // Dropping an entry can add garbage, so the list is not borrowed meanwhile.
        let last = self.0.borrow_mut().pop();
        if let Some(mut remains) = last
            && remains.nth(entries).is_some()
        {
            self.0.borrow_mut().push(remains);
        }
        !self.0.borrow().is_empty()
    }
}

/// The counters of one query. Evaluation only yields; the caller of the coroutine enforces the limits.
pub(super) struct Meter {
    pub limits: Cell<Limits>,
    steps: Cell<u64>,
    /// The step count at the start of a subscription's current update.
    start: Cell<u64>,
    /// The step count at which the slice ends.
    until: Cell<u64>,
    bytes: Cell<usize>,
    overflowed: Cell<bool>,
    /// Weak, because discarded entries refer to their meter.
    garbage: std::rc::Weak<RefCell<Vec<DeferredDrop>>>,
}

impl Meter {
    pub(crate) fn new(limits: Limits, garbage: &Garbage) -> Rc<Meter> {
        Rc::new(Meter {
            limits: Cell::new(limits),
            steps: Cell::new(0),
            start: Cell::new(0),
            until: Cell::new(0),
            bytes: Cell::new(0),
            overflowed: Cell::new(false),
            garbage: Rc::downgrade(&garbage.0),
        })
    }

    pub(crate) fn steps(&self) -> u64 {
        self.steps.get()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn begin_slice(&self, steps: u64) {
        let last = self.start.get().saturating_add(self.limits.get().steps);
        let until = self.steps().saturating_add(steps).min(last);
        self.until.set(until.saturating_add(1));
    }

    pub(crate) fn end_slice(&self) {
        self.until.set(0);
    }

    /// Starts the step budget anew.
    pub(crate) fn begin_update(&self) {
        self.start.set(self.steps());
    }

    #[inline]
    pub(crate) fn charge(&self, steps: usize) {
        self.steps.set(self.steps().saturating_add(steps as u64));
    }

    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.steps() >= self.until.get()
    }

    /// Charges steps, and yields if the slice is used up.
    #[inline]
    pub(crate) fn tick(&self, steps: usize) -> impl Future<Output = ()> {
        self.charge(steps);
        poll_fn(|_| match self.is_due() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        })
    }

    pub(crate) fn grow(&self, bytes: usize) {
        self.bytes.set(self.bytes() + bytes);
        if self.bytes() > self.limits.get().bytes {
            self.overflowed.set(true);
            self.end_slice();
        }
    }

    pub(crate) fn shrink(&self, bytes: usize) {
        self.bytes.set(self.bytes().saturating_sub(bytes));
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.overflowed.get()
    }

    /// Leaves a collection's entries to be freed in slices.
    pub(crate) fn discard(&self, entries: impl Iterator + 'static) {
        if let Some(garbage) = self.garbage.upgrade() {
            garbage.borrow_mut().push(Box::new(entries.map(drop)));
        }
    }

    /// Fails if a limit has been exceeded.
    pub(crate) fn check(&self) -> Result<(), String> {
        let Limits { steps, bytes } = self.limits.get();
        if self.has_overflowed() {
            return Err(format!(
                "the query exceeded its memory budget of {} MiB; add a filter or a limit",
                bytes >> 20
            ));
        }
        if self.steps() - self.start.get() > steps {
            return Err(format!(
                "the query exceeded its work budget of {steps} steps; add a filter, and check that its terms share \
                 variables and that its recursion ends"
            ));
        }
        Ok(())
    }
}

/// Memory that counts against a meter until it is dropped.
pub(super) struct Reservation {
    pub meter: Rc<Meter>,
    bytes: usize,
}

impl Reservation {
    pub(crate) fn new(meter: &Rc<Meter>) -> Reservation {
        Reservation {
            meter: Rc::clone(meter),
            bytes: 0,
        }
    }

    pub(crate) fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.meter.grow(bytes);
    }

    pub(crate) fn shrink(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.meter.shrink(bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.meter.shrink(self.bytes);
    }
}
