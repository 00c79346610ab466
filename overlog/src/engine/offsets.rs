//! Compact lists of ascending offsets for the batches of an arrangement.

use differential_dataflow::trace::implementations::BatchContainer;

/// Ascending offsets. Leading zeros take no memory, and offsets below 4 GiB take four bytes.
///
/// Differential dataflow has a similar type, but its accessor is not inlined, and reading one row calls it five times.
#[derive(Default)]
pub struct OffsetList {
    zeros: usize,
    narrow: Vec<u32>,
    wide: Vec<usize>,
}

impl OffsetList {
    pub fn with_capacity(capacity: usize) -> OffsetList {
        OffsetList {
            narrow: Vec::with_capacity(capacity),
            ..OffsetList::default()
        }
    }

    #[inline]
    pub fn push(&mut self, offset: usize) {
        match u32::try_from(offset) {
            Ok(0) if self.len() == self.zeros => self.zeros += 1,
            Ok(narrow) if self.wide.is_empty() => self.narrow.push(narrow),
            _ => self.wide.push(offset),
        }
    }

    #[inline]
    pub fn index(&self, index: usize) -> usize {
        let Some(at) = index.checked_sub(self.zeros) else {
            return 0;
        };
        match self.narrow.as_slice().get(at) {
            Some(offset) => *offset as usize,
            None => self
                .wide
                .as_slice()
                .get(at - self.narrow.len())
                .map_or(0, |offset| *offset),
        }
    }

    /// The memory in use.
    pub fn size(&self) -> usize {
        size_of_val(self.narrow.as_slice()) + size_of_val(self.wide.as_slice())
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.zeros + self.narrow.len() + self.wide.len()
    }
}

/// The offsets of a batch's values or updates. They usually count 0, 1, 2 (one value per key), or then repeat (equal
/// updates). Only offsets after these two runs are stored.
pub struct Offsets {
    climbs: usize,
    stays: usize,
    rest: OffsetList,
}

impl BatchContainer for Offsets {
    type Owned = usize;
    type ReadItem<'a> = usize;

    fn into_owned(item: usize) -> usize {
        item
    }

    #[inline]
    fn push_ref(&mut self, item: usize) {
        if self.rest.len() == 0 {
            if self.stays == 0 && item == self.climbs {
                self.climbs += 1;
                return;
            }
            if item + 1 == self.climbs {
                self.stays += 1;
                return;
            }
        }
        self.rest.push(item);
    }

    fn push_own(&mut self, item: &usize) {
        self.push_ref(*item);
    }

    fn clear(&mut self) {
        *self = Self::with_capacity(0);
    }

    fn with_capacity(_size: usize) -> Self {
        Offsets {
            climbs: 0,
            stays: 0,
            rest: OffsetList::with_capacity(0),
        }
    }

    fn merge_capacity(_a: &Self, _b: &Self) -> Self {
        Self::with_capacity(0)
    }

    fn reborrow<'b, 'a: 'b>(item: usize) -> usize {
        item
    }

    #[inline]
    fn index(&self, index: usize) -> usize {
        if index < self.climbs {
            index
        } else if index < self.climbs + self.stays {
            self.climbs - 1
        } else {
            self.rest.index(index - self.climbs - self.stays)
        }
    }

    fn len(&self) -> usize {
        self.climbs + self.stays + self.rest.len()
    }
}

#[cfg(test)]
mod tests {
    use super::OffsetList;

    #[test]
    fn offsets_of_every_width_are_read_back() {
        let offsets = [0, 0, 7, 7, u32::MAX as usize, 1 << 32, 1 << 40];
        let mut list = OffsetList::default();
        offsets.iter().for_each(|offset| list.push(*offset));
        let read: Vec<_> = (0..list.len()).map(|at| list.index(at)).collect();
        assert_eq!(read, offsets);
    }
}
