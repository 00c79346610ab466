//! Reads of tables as one call each. They are generic only over the types of the leading columns, which have few
//! combinations.

use super::tables::{Range, TableRows, Tables};
use super::values::{B, Key, Pack};
use std::mem::ManuallyDrop;

/// The values of leading columns, nested as `(first, (second, ()))`.
pub trait Columns: Copy {
    const COUNT: usize;

    /// Appends them to a key. `widths` counts the columns up to the end of the arrangement's key and of the unique prefix.
    fn append(self, key: &mut Key, widths: (usize, usize));
}

impl Columns for () {
    const COUNT: usize = 0;

    #[inline]
    fn append(self, key: &mut Key, widths: (usize, usize)) {
        if widths.0 == 0 {
            key.key();
        }
        if widths.1 == 0 {
            key.identity();
        }
    }
}

impl<First: Pack, Rest: Columns> Columns for (First, Rest) {
    const COUNT: usize = 1 + Rest::COUNT;

    #[inline]
    fn append(self, key: &mut Key, widths: (usize, usize)) {
        ().append(key, widths);
        self.1.append(
            key.with(self.0),
            (widths.0.wrapping_sub(1), widths.1.wrapping_sub(1)),
        );
    }
}

/// The columns that follow `prefix` bytes, up to the end of the key or of the value, and the whole value.
#[inline]
fn after<'t>(prefix: usize, (key, value): (B<'t>, B<'t>)) -> (B<'t>, B<'t>) {
    let rest = match prefix.checked_sub(key.len()) {
        None => key.get(prefix..),
        Some(in_value) => value.get(in_value..),
    };
    (rest.unwrap_or_default(), value)
}

impl<'s> Tables<'s> {
    /// Looks up a row by a unique prefix, and returns the columns after it and the row's value.
    #[inline(never)]
    pub fn find(
        &self,
        index: usize,
        widths: (usize, usize),
        prefix: impl Columns,
    ) -> Option<(B<'s>, B<'s>)> {
        let mut key = Key::default();
        prefix.append(&mut key, widths);
        Some(after(key.bytes().len(), self.point(index, &key)?))
    }

    /// Like [`Tables::find`] for all rows with a prefix whose next column is in a range.
    #[inline(never)]
    pub fn find_all<C: Columns>(
        &self,
        index: usize,
        key_columns: usize,
        prefix: C,
        range: &(Range<'_>, Range<'_>),
    ) -> Scan<'_, 's> {
        let mut key = Key::default();
        prefix.append(&mut key, (0, 0));
        let rows = self.scan(index, key_columns, (&key, C::COUNT), *range);
        Scan {
            rows: ManuallyDrop::new(Some(rows)),
            prefix: key.bytes().len(),
        }
    }
}

/// The result of [`Tables::find_all`].
pub struct Scan<'t, 's> {
    /// Dropped by hand, so that each exit from a loop needs only one call.
    rows: ManuallyDrop<Option<TableRows<'t, 's>>>,
    prefix: usize,
}

impl<'t> Iterator for Scan<'t, '_> {
    type Item = (B<'t>, B<'t>);

    fn next(&mut self) -> Option<Self::Item> {
        Some(after(self.prefix, self.rows.as_mut()?.next()?))
    }
}

impl Drop for Scan<'_, '_> {
    #[inline(never)]
    fn drop(&mut self) {
        *self.rows = None;
    }
}
