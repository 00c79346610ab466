//! The values of a rule's variables while its body runs.

use crate::engine::events::Columns;
use crate::eval::Slots;
use crate::packed;
use crate::plan::{Col, EventPattern, Operand};

/// The longest range of an event's columns that is copied as one block, in bytes.
const MAX_BLOCK_COPY: usize = 1024;

/// Up to this many columns of a stored row are copied one by one.
const FEW_COLUMNS: usize = 3;

/// The longest stored row that is copied as one block, in bytes.
const MAX_ROW_COPY: usize = 256;

/// The start and end of a value in a buffer.
type Place = (usize, usize);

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
        self.at(self.places.get(at).copied().unwrap_or_default())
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

    #[inline]
    fn at(&self, (start, end): Place) -> &[u8] {
        self.bytes.get(start..end).unwrap_or_default()
    }

    /// Sets a variable to a value that is already in the buffer.
    #[inline]
    fn place(&mut self, slot: usize, place: Place) {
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

    /// Whether an event's row has the values that a pattern already knows.
    #[inline]
    pub(crate) fn check_event(&self, pattern: &EventPattern, row: Columns<'_>) -> bool {
        let mut checks = pattern.checks.iter();
        checks.all(|(column, operand)| self.fits(operand, row.get(*column)))
    }

    /// Binds the new variables of an event's row. Returns false if a repeated variable has different values.
    #[inline]
    pub(crate) fn bind_event(&mut self, pattern: &EventPattern, row: Columns<'_>) -> bool {
        let (Some((first, _)), Some((last, _))) = (pattern.binds.first(), pattern.binds.last())
        else {
            return true;
        };
        let (from, to) = (row.span(*first).0, row.span(*last).1);
        if to.saturating_sub(from) > MAX_BLOCK_COPY {
            for (column, slot) in &pattern.binds {
                self.set(*slot, row.get(*column));
            }
        } else {
            // One copy that includes unused columns is cheaper than a copy per column.
            let base = self.bytes.len();
            self.bytes.extend_from_slice(row.bytes(from, to));
            for (column, slot) in &pattern.binds {
                let (start, end) = row.span(*column);
                self.place(*slot, (base + start - from, base + end - from));
            }
        }
        let mut repeats = pattern.repeats.iter();
        repeats.all(|(first, other)| row.get(*first) == row.get(*other))
    }

    /// Binds and checks the columns of a row that is in two pieces.
    #[inline]
    pub(crate) fn bind_stored(&mut self, cols: &[Col], first: &[u8], second: &[u8]) -> bool {
        if cols.len() > FEW_COLUMNS && first.len() + second.len() <= MAX_ROW_COPY {
            return self.bind_block(cols, first, second);
        }
        let (mut rest, mut after) = (first, second);
        cols.iter().all(|col| {
            if rest.is_empty() {
                rest = std::mem::take(&mut after);
            }
            let value;
            (value, rest) = packed::split_first(rest);
            self.store(col, value)
        })
    }

    fn bind_block(&mut self, cols: &[Col], first: &[u8], second: &[u8]) -> bool {
        let mut end = self.bytes.len();
        self.bytes.extend_from_slice(first);
        self.bytes.extend_from_slice(second);
        cols.iter().all(|col| {
            let start = end;
            end += packed::skip(self.bytes.get(start..).unwrap_or_default());
            match col {
                Col::Skip => {}
                Col::Bind(slot) => self.place(*slot, (start, end)),
                Col::Check(operand) => return self.fits(operand, self.at((start, end))),
            }
            true
        })
    }
}
