//! The containers that travel between the operators of event rules.

use crate::engine::slots::{Place, Values};
use std::ops::Range;
use std::rc::Rc;
use timely::Accountable;

/// A value of more than this many bytes is stored once if consecutive bindings share it.
const LONG_VALUE: usize = 64;

/// Every batch in a channel holds a clone, so the count of references tells whether any operator has work left.
pub(super) type InFlight = Rc<()>;

/// New rows of an event. The rows stay in the event's index, which all rules share.
#[derive(Clone, Default)]
pub(super) struct EventBatch {
    pub(super) rows: Range<usize>,
    pub(super) _in_flight: Option<InFlight>,
}

impl Accountable for EventBatch {
    fn record_count(&self) -> i64 {
        self.rows.len() as i64
    }
}

/// Bindings of some of a rule's variables.
#[derive(Default)]
pub(super) struct Bindings {
    /// The packed values. An operator appends to this buffer and passes it on, so it copies only the values that it binds.
    pub(super) bytes: Vec<u8>,
    /// For each binding, the place of each variable.
    pub(super) places: Vec<Place>,
    /// The bindings in which an expression failed, in ascending order. The error is reported if the rest of the body holds.
    pub(super) errors: Vec<(usize, String)>,
    pub(super) len: usize,
    pub(super) in_flight: Option<InFlight>,
}

impl Accountable for Bindings {
    fn record_count(&self) -> i64 {
        self.len as i64
    }
}

impl Bindings {
    /// Adds a binding. The first `inherited` bytes of `values` are the input's buffer, which will precede `self.bytes`.
    #[inline]
    pub(super) fn push(
        &mut self,
        values: &Values,
        slots: &[usize],
        inherited: usize,
        error: Option<&str>,
    ) {
        for slot in slots {
            let place = match values.place_of(*slot) {
                place if place.1 <= inherited => place,
                place => self.store(values.at(place), slots.len(), inherited),
            };
            self.places.push(place);
        }
        self.errors.extend(error.map(|e| (self.len, e.to_owned())));
        self.len += 1;
    }

    /// Stores the next variable's value.
    #[inline]
    fn store(&mut self, value: &[u8], width: usize, inherited: usize) -> Place {
        // Without this, the elements of a list would each get a copy of the list.
        if value.len() > LONG_VALUE
            && let Some(previous) = self.places.iter().rev().nth(width - 1)
            && let Some(start) = previous.0.checked_sub(inherited)
            && self.bytes.get(start..previous.1 - inherited) == Some(value)
        {
            return *previous;
        }
        let start = inherited + self.bytes.len();
        self.bytes.extend_from_slice(value);
        (start, start + value.len())
    }

    /// The memory that an emptied batch would retain, in bytes.
    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity() + self.places.capacity() * size_of::<Place>()
    }

    /// Removes the contents and retains the allocations.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.places.clear();
        self.errors.clear();
        (self.len, self.in_flight) = (0, None);
    }
}
