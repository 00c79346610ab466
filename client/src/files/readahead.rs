//! Decides which ranges of a file are fetched ahead of a reader. No I/O.
//!
//! The kernel's own readahead arrives as concurrent reads in any order. Recent requests are therefore remembered, and a
//! new one covers only the gaps between them, so that no byte crosses the network twice.

use crate::limits::{self, WINDOW};
use crate::retry::nanos;
use std::collections::BTreeMap;
use std::ops::Range;

/// Sequential reads may arrive out of order by so many reads, or by one window.
const REORDERING: u64 = 4;
/// Requests that are remembered.
const REQUESTS: usize = 24;

/// A range that was requested from the DataNodes.
struct Request<W> {
    end: u64,
    asked_ns: u64,
    /// `None` if the bytes were passed to the reader and not kept.
    window: Option<W>,
    unread: u64,
}

/// A part of a read.
pub(crate) struct Part<W> {
    pub wanted: Range<u64>,
    /// The window that has it, with its offset. Without one, the caller fetches the part.
    pub window: Option<(u64, W)>,
}

/// `W` is the handle of a window, in flight or complete.
pub(crate) struct Readahead<W> {
    /// The layout version that the requests belong to.
    version: u64,
    /// Disjoint, by offset.
    requests: BTreeMap<u64, Request<W>>,
    /// The expected offset of the next sequential read.
    next: u64,
    /// The number of consecutive sequential reads.
    run: u64,
    /// How many windows the link delivers well before they expire.
    affordable: u64,
    /// A task calls [`Readahead::expire`] until no window is left.
    pub is_watched: bool,
}

impl<W: Clone> Readahead<W> {
    pub(crate) fn new() -> Self {
        Readahead {
            version: 0,
            requests: BTreeMap::new(),
            next: 0,
            run: 0,
            affordable: 2,
            is_watched: false,
        }
    }

    pub(crate) fn windows(&self) -> impl Iterator<Item = &W> {
        self.requests
            .values()
            .filter_map(|request| request.window.as_ref())
    }

    /// Drops the windows of other versions of the file.
    pub(crate) fn set_version(&mut self, version: u64) {
        if std::mem::replace(&mut self.version, version) != version {
            self.requests.clear();
        }
    }

    /// Drops windows that are too old to be served.
    pub(crate) fn expire(&mut self, now_ns: u64) {
        let oldest_ns = now_ns.saturating_sub(nanos(limits::LAYOUT_AGE));
        self.requests
            .retain(|_, request| request.asked_ns >= oldest_ns);
    }

    /// Estimates the link from a fetch, during which `bytes` were in flight.
    pub(crate) fn record_fetch(&mut self, bytes: u64, took_ns: u64) {
        let estimate =
            bytes.saturating_mul(nanos(limits::LAYOUT_AGE) / 2) / took_ns.max(1) / WINDOW;
        self.affordable = match took_ns < nanos(limits::QUICK_FETCH) {
            true => estimate.max(self.affordable),
            false => estimate,
        };
    }

    /// Records a read, starts the windows that are due, and returns the parts of the read in order. `in_flight` bytes
    /// are still being fetched for this reader.
    pub(crate) fn read(
        &mut self,
        range: Range<u64>,
        now_ns: u64,
        mut in_flight: u64,
        is_low_on_memory: bool,
        mut start_window: impl FnMut(Range<u64>) -> Option<W>,
    ) -> Vec<Part<W>> {
        self.expire(now_ns);
        // A second pass needs the bytes of the first again.
        if self
            .covering(range.start)
            .is_some_and(|(_, request)| request.window.is_none())
        {
            self.requests.retain(|_, request| request.window.is_some());
        }
        let horizon = match self.follow(&range) {
            true => self.horizon(range.end, is_low_on_memory),
            false => 0,
        };
        let mut at = range.start;
        // The reader reaches a window only after its earlier reads, which the kernel may have queued for seconds.
        while at < horizon && in_flight.max(at - range.start).div_ceil(WINDOW) < self.affordable {
            if let Some((_, request)) = self.covering(at) {
                at = request.end;
                continue;
            }
            let gap = self.gap(at..(at + 1).next_multiple_of(WINDOW).min(horizon));
            let Some(window) = start_window(gap.clone()) else {
                break;
            };
            (at, in_flight) = (gap.end, in_flight + (gap.end - gap.start));
            self.remember(gap, now_ns, Some(window));
        }
        let parts = self.split(range.clone(), now_ns);
        while self.requests.len() > REQUESTS
            && let Some(&farthest) = self
                .requests
                .keys()
                .max_by_key(|start| start.abs_diff(range.start))
        {
            self.requests.remove(&farthest);
        }
        parts
    }

    /// Continues or ends the sequential run, and frees the windows that it has passed. Returns whether the run has
    /// advanced. A read behind it may be late, or the reader may be moving backwards.
    fn follow(&mut self, range: &Range<u64>) -> bool {
        let tolerance = (REORDERING * (range.end - range.start).min(WINDOW)).max(WINDOW);
        let is_behind = range.end <= self.next;
        let is_new_pass =
            self.next == 0 || is_behind && (range.start == 0 || self.requests.is_empty());
        if is_new_pass || range.start.abs_diff(self.next) > tolerance {
            (self.run, self.next) = (0, range.end);
            return false;
        }
        (self.run, self.next) = (self.run + u64::from(!is_behind), self.next.max(range.end));
        self.requests.retain(|_, request| {
            let behind = range.start.saturating_sub(request.end);
            request
                .window
                .take_if(|_| request.unread == 0 && behind >= WINDOW);
            behind < 2 * REORDERING * WINDOW
        });
        !is_behind
    }

    /// Where readahead ends after a read up to `end`. It grows with the run, so short runs waste little.
    fn horizon(&self, end: u64, is_low_on_memory: bool) -> u64 {
        let windows = match self.run {
            0 | 1 => return 0,
            2 => 0,
            _ if is_low_on_memory => 1,
            run => (run / 2 + 1).min(limits::WINDOWS_AHEAD),
        };
        (end.div_ceil(WINDOW) + windows)
            .saturating_mul(WINDOW)
            .min(limits::FILE_SIZE)
    }

    fn split(&mut self, mut range: Range<u64>, now_ns: u64) -> Vec<Part<W>> {
        let mut parts = Vec::new();
        while !range.is_empty() {
            let part = if let Some((start, request)) = self.covering(range.start) {
                let wanted = range.start..range.end.min(request.end);
                request.unread = request.unread.saturating_sub(wanted.end - wanted.start);
                let window = request.window.clone().map(|window| (start, window));
                Part { wanted, window }
            } else {
                let wanted = self.gap(range.clone());
                self.remember(wanted.clone(), now_ns, None);
                Part {
                    wanted,
                    window: None,
                }
            };
            range.start = part.wanted.end;
            match parts.last_mut() {
                Some(Part {
                    wanted,
                    window: None,
                }) if part.window.is_none() => wanted.end = range.start,
                _ => parts.push(part),
            }
        }
        parts
    }

    fn covering(&mut self, offset: u64) -> Option<(u64, &mut Request<W>)> {
        let (start, request) = self.requests.range_mut(..=offset).next_back()?;
        (offset < request.end).then_some((*start, request))
    }

    /// The part of a range before the next request.
    fn gap(&self, range: Range<u64>) -> Range<u64> {
        let next = self.requests.range(range.clone()).next();
        range.start..next.map_or(range.end, |(start, _)| *start)
    }

    fn remember(&mut self, Range { start, end }: Range<u64>, asked_ns: u64, window: Option<W>) {
        self.requests.insert(
            start,
            Request {
                end,
                asked_ns,
                window,
                unread: end - start,
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Checks that the parts make up each read, and returns all requests to the DataNodes.
    fn requests(reads: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
        let (mut ahead, mut requests) = (Readahead::new(), Vec::new());
        ahead.record_fetch(WINDOW, 1);
        for read in reads {
            let parts = ahead.read(read.clone(), 0, 0, false, |window| {
                requests.push(window.clone());
                Some(window)
            });
            let mut at = read.start;
            for Part { wanted, window } in parts {
                assert_eq!(std::mem::replace(&mut at, wanted.end), wanted.start);
                match window {
                    Some((start, window)) => {
                        assert!(start == window.start && start <= wanted.start && at <= window.end);
                    }
                    None => requests.push(wanted),
                }
            }
            assert_eq!(at, read.end);
        }
        requests
    }

    proptest! {
        #[test]
        fn reordered_sequential_reads_fetch_no_byte_twice(
            first in 0..WINDOW,
            len in prop_oneof![Just(WINDOW), 1..WINDOW],
            delays in prop::collection::vec(0..6u64, 64),
        ) {
            let mut order: Vec<_> = (0..).zip(delays).collect();
            order.sort_by_key(|(n, delay)| n + delay);
            let mut requests = requests(order.iter().map(|(n, _)| first + n * len..first + (n + 1) * len));
            requests.sort_by_key(|request| request.start);
            prop_assert!(requests.is_sorted_by(|a, b| a.end <= b.start), "{requests:?}");
        }

        #[test]
        fn any_reads_are_served_within_the_maximum_file_size(
            reads in prop::collection::vec((0..8 * WINDOW, 0..2 * WINDOW), 64),
        ) {
            let max = limits::FILE_SIZE;
            let requests = requests(reads.iter().map(|(back, len)| max - back - len..max - back));
            prop_assert!(requests.iter().all(|request| !request.is_empty() && request.end <= max));
        }
    }

    #[test]
    fn no_window_starts_behind_more_reads_than_the_link_delivers_in_time() {
        for (in_flight, expects_windows) in [(0, true), (8 * WINDOW, false)] {
            let mut ahead = Readahead::new();
            ahead.record_fetch(2 * WINDOW, 1_000_000_000);
            for n in 0..8 {
                ahead.read(n * WINDOW..(n + 1) * WINDOW, 0, in_flight, false, Some);
            }
            assert_eq!(ahead.windows().next().is_some(), expects_windows);
        }
    }

    /// SQLite checks the pages of a table from the last to the first.
    #[test]
    fn descending_reads_do_not_fetch_the_same_windows_over_and_over() {
        let size = 16 * WINDOW;
        for stride in [4096, 3 * 4096, 16 * 4096] {
            let reads = (0..size / stride)
                .rev()
                .map(|n| n * stride..n * stride + 4096);
            let fetched: u64 = requests(reads).iter().map(|one| one.end - one.start).sum();
            assert!(fetched < 3 * size, "{fetched} bytes with stride {stride}");
        }
    }

    #[test]
    fn a_second_pass_is_read_ahead_too() {
        let pass = (0..1024).map(|page| page * 4096..(page + 1) * 4096);
        assert!(requests(pass.clone().chain(pass)).len() < 20);
    }

    #[test]
    fn scattered_reads_fetch_only_their_own_bytes() {
        let reads: Vec<_> = (0..100)
            .map(|n| n * 37 % 100 * WINDOW)
            .map(|at| at..at + 4096)
            .collect();
        assert_eq!(requests(reads.clone()), reads);
    }
}
