//! Compact lists of ascending offsets for the batches of an arrangement.

use differential_dataflow::trace::implementations::BatchContainer;

/// The number of offsets in a [`Run`].
const RUN: usize = 64;

/// Ascending offsets. They take two bytes each, and almost nothing where they are evenly spaced, as the ends of IDs are.
#[derive(Default)]
pub(crate) struct OffsetList {
    runs: Vec<Run>,
    narrow: Vec<u16>,
    wide: Vec<usize>,
    /// The offsets after the last run.
    tail: Vec<usize>,
}

/// Consecutive offsets.
enum Run {
    Even {
        first: usize,
        step: u32,
    },
    /// The distances from `first` are in this run of `narrow`.
    Narrow {
        first: usize,
        run: u32,
    },
    /// The offsets start at this position of `wide`.
    Wide(usize),
}

impl OffsetList {
    pub(crate) fn with_capacity(capacity: usize) -> OffsetList {
        OffsetList {
            runs: Vec::with_capacity(capacity / RUN),
            tail: Vec::with_capacity(capacity.min(RUN)),
            ..OffsetList::default()
        }
    }

    #[inline]
    pub(crate) fn push(&mut self, offset: usize) {
        self.tail.push(offset);
        if self.tail.len() == RUN {
            self.end_run();
        }
    }

    #[inline(never)]
    fn end_run(&mut self) {
        let &[first, second, .., last] = self.tail.as_slice() else {
            return;
        };
        let mut offsets = self.tail.iter().enumerate();
        let is_even = offsets.all(|(at, offset)| *offset == first + at * (second - first));
        let run = if let Some(step) = u32::try_from(second - first).ok().filter(|_| is_even) {
            Run::Even { first, step }
        } else if let Ok(run) = u32::try_from(self.narrow.len() / RUN)
            && u16::try_from(last - first).is_ok()
        {
            let distances = self.tail.iter().map(|offset| (offset - first) as u16);
            self.narrow.extend(distances);
            Run::Narrow { first, run }
        } else {
            self.wide.extend_from_slice(&self.tail);
            Run::Wide(self.wide.len() - RUN)
        };
        self.runs.push(run);
        self.tail.clear();
    }

    #[inline]
    pub(crate) fn index(&self, index: usize) -> usize {
        let at = index % RUN;
        match <[_]>::get(&self.runs, index / RUN) {
            Some(Run::Even { first, step }) => first + at * *step as usize,
            Some(Run::Narrow { first, run }) => {
                let distance = <[_]>::get(&self.narrow, *run as usize * RUN + at);
                first + distance.map_or(0, |distance| usize::from(*distance))
            }
            Some(Run::Wide(start)) => <[_]>::get(&self.wide, start + at).map_or(0, |o| *o),
            None => <[_]>::get(&self.tail, at).map_or(0, |offset| *offset),
        }
    }

    /// The previous offset, or 0, and this one.
    #[inline]
    pub(crate) fn bounds(&self, index: usize) -> (usize, usize) {
        let at = index % RUN;
        match <[_]>::get(&self.runs, index / RUN) {
            Some(Run::Even { first, step }) if at > 0 => {
                let end = first + at * *step as usize;
                (end - *step as usize, end)
            }
            Some(Run::Narrow { first, run }) if at > 0 => {
                let at = *run as usize * RUN + at;
                match <[_]>::get(&self.narrow, at - 1..=at) {
                    Some(&[start, end]) => (first + usize::from(start), first + usize::from(end)),
                    _ => (0, 0),
                }
            }
            _ => self.other_bounds(index),
        }
    }

    /// Separate, so that the usual cases are inlined.
    #[inline(never)]
    fn other_bounds(&self, index: usize) -> (usize, usize) {
        let start = index.checked_sub(1).map_or(0, |before| self.index(before));
        (start, self.index(index))
    }

    /// The memory in use.
    pub(crate) fn size(&self) -> usize {
        size_of_val(self.runs.as_slice())
            + size_of_val(self.narrow.as_slice())
            + size_of::<usize>() * (self.wide.len() + self.tail.len())
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        RUN * self.runs.len() + self.tail.len()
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
        let steps = [[0, 0], [7, 7], [1, 9], [1_000, 1_100], [1 << 33, 1 << 33]];
        let steps = steps.iter().flat_map(|pair| pair.repeat(75));
        let offsets = Vec::from_iter(steps.scan(0, |offset, step| {
            *offset += step;
            Some(*offset)
        }));
        let mut list = OffsetList::default();
        offsets.iter().for_each(|offset| list.push(*offset));
        let read: Vec<_> = (0..list.len()).map(|at| list.index(at)).collect();
        assert_eq!(read, offsets);
        assert!((1..list.len()).all(|at| list.bounds(at) == (offsets[at - 1], offsets[at])));
    }
}
