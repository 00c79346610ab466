//! The values of a rule's variables while its body runs.

use crate::engine::events::Columns;
use crate::eval::Slots;
use crate::plan::{Col, Operand};

/// The longest range of columns that is copied as one block, in bytes.
const MAX_BLOCK_COPY: usize = 1024;

/// The start and end of a value in a buffer.
pub(crate) type Place = (usize, usize);

/// Packed values in a buffer that is used as a stack.
#[derive(Default)]
pub struct Values {
    bytes: Vec<u8>,
    /// Each variable's byte range. An empty range means undefined.
    places: Vec<Place>,
}

impl Slots for Values {
    #[inline]
    fn slot(&self, at: usize) -> &[u8] {
        self.at(self.place_of(at))
    }
}

impl Values {
    /// Allocates `slots` undefined variables.
    pub fn reset(&mut self, slots: usize) {
        self.bytes.clear();
        self.places.clear();
        self.places.resize(slots, (0, 0));
    }

    /// A position for [`Values::release`].
    pub fn mark(&self) -> usize {
        self.bytes.len()
    }

    /// Discards the values set since `mark`. Those variables must be set again before they are read.
    pub fn release(&mut self, mark: usize) {
        self.bytes.truncate(mark);
    }

    /// Sets a variable. An empty value makes it undefined.
    #[inline]
    pub fn set(&mut self, slot: usize, value: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.place(slot, (start, self.bytes.len()));
    }

    /// Exchanges the buffer, so that variables can be placed in a batch of bindings without copying it.
    pub(crate) fn swap_bytes(&mut self, bytes: &mut Vec<u8>) {
        std::mem::swap(&mut self.bytes, bytes);
    }

    #[inline]
    pub(crate) fn at(&self, (start, end): Place) -> &[u8] {
        self.bytes.get(start..end).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn place_of(&self, slot: usize) -> Place {
        self.places.get(slot).copied().unwrap_or_default()
    }

    /// Sets a variable to a value that is already in the buffer.
    #[inline]
    pub(crate) fn place(&mut self, slot: usize, place: Place) {
        if let Some(p) = self.places.get_mut(slot) {
            *p = place;
        }
    }

    /// Binds or checks a value.
    #[inline]
    pub fn store(&mut self, col: &Col, value: &[u8]) -> bool {
        match col {
            Col::Skip => true,
            Col::Bind(slot) => {
                self.set(*slot, value);
                true
            }
            Col::Check(operand) => self.fits(operand, value),
        }
    }

    /// An undefined operand matches any value.
    #[inline]
    fn fits(&self, operand: &Operand, value: &[u8]) -> bool {
        let expected = self.operand(operand);
        expected.is_empty() || expected == value
    }

    #[inline]
    pub fn operand<'a>(&'a self, operand: &'a Operand) -> &'a [u8] {
        match operand {
            Operand::Slot(slot) => self.slot(*slot),
            Operand::Const(bytes) => bytes,
        }
    }

    /// Binds and checks the columns of an event's row.
    #[inline]
    pub fn bind(&mut self, cols: &[Col], row: Columns<'_>) -> bool {
        let binds = |col: &Col| matches!(col, Col::Bind(_));
        let (Some(first), Some(last)) = (cols.iter().position(binds), cols.iter().rposition(binds))
        else {
            let mut all = cols.iter().enumerate();
            return all.all(|(at, col)| self.store(col, row.get(at)));
        };
        let (from, to) = (row.span(first).0, row.span(last).1);
        if to.saturating_sub(from) > MAX_BLOCK_COPY {
            let mut all = cols.iter().enumerate();
            return all.all(|(at, col)| self.store(col, row.get(at)));
        }
        // One copy that includes unused columns is cheaper than a copy per column.
        let base = self.bytes.len();
        self.bytes.extend_from_slice(row.bytes(from, to));
        cols.iter().enumerate().all(|(at, col)| match col {
            Col::Skip => true,
            Col::Bind(slot) => {
                let (start, end) = row.span(at);
                self.place(*slot, (base + start - from, base + end - from));
                true
            }
            Col::Check(operand) => self.fits(operand, row.get(at)),
        })
    }
}
