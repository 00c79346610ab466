//! Ranges of an arrangement that contain only deleted rows.
//!
//! A deleted row and its retraction stay in their batches until these merge. If a table is used as a queue, every scan
//! would pass all rows deleted so far, which takes quadratic time. Scans therefore record long runs of deleted rows,
//! and later scans jump over them.

use std::cell::RefCell;

/// A row's key and value.
type Pair<'r> = (&'r [u8], &'r [u8]);

/// An owned [`Pair`].
pub(crate) type Position = (Vec<u8>, Vec<u8>);

/// The number of gaps that an arrangement remembers. Every insertion is compared with each.
const REMEMBERED: usize = 4;

/// No row exists strictly between `from` and `to`.
#[derive(Clone)]
struct Gap {
    from: Position,
    to: Position,
}

fn pair((key, val): &Position) -> Pair<'_> {
    (key, val)
}

fn position((key, val): Pair<'_>) -> Position {
    (key.to_vec(), val.to_vec())
}

impl Gap {
    fn contains(&self, row: Pair<'_>) -> bool {
        pair(&self.from) <= row && row < pair(&self.to)
    }
}

/// The gaps that were recorded last. They hold for one version of an arrangement.
#[derive(Clone, Default)]
pub(crate) struct Gaps(RefCell<Vec<Gap>>);

impl Gaps {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// The position before which no row follows this one, if a gap shows it.
    pub(crate) fn end(&self, row: Pair<'_>) -> Option<Position> {
        let gaps = self.0.borrow();
        let gap = gaps.iter().find(|gap| gap.contains(row))?;
        Some(gap.to.clone())
    }

    /// Records a gap, which replaces those that start in it.
    pub(crate) fn record(&self, from: Pair<'_>, to: Pair<'_>) {
        let (from, to) = (position(from), position(to));
        let (new, mut gaps) = (Gap { from, to }, self.0.borrow_mut());
        gaps.retain(|old| !new.contains(pair(&old.from)));
        gaps.insert(0, new);
        gaps.truncate(REMEMBERED);
    }

    /// Splits the gaps at a new row.
    #[inline]
    pub(crate) fn insert(&mut self, row: Pair<'_>) {
        let (gaps, mut rest) = (self.0.get_mut(), None);
        for gap in gaps.iter_mut().filter(|gap| gap.contains(row)) {
            rest = Some(std::mem::replace(&mut gap.to, position(row)));
        }
        if let Some(to) = rest.filter(|_| gaps.len() < REMEMBERED) {
            let from = position(row);
            gaps.push(Gap { from, to });
        }
    }
}
