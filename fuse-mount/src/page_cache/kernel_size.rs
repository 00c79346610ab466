//! Tracks the kernel's size of a file, so that reads return no zeros beyond its end (S12).
//!
//! The kernel pads a short reply to a page cache read with zeros, and lowers its size to hide them. It keeps the old
//! size if the inode was updated after it issued the request: by attributes, a write, a notification or another short
//! reply. It ignores attributes under the same condition, so the mount knows only bounds of the size.
//!
//! The mount cannot tell when a request was issued, so it refuses the first one. That is readahead, which the kernel
//! repeats page by page without reporting the error.
//!
//! **Invariant:** from a refusal until the kernel has applied the reply to the repeated read, updates and the short
//! reads of other threads wait.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Refusals remembered per file. A forgotten one causes another refusal.
const MAX_REFUSALS: usize = 256;
/// The longest wait for a step in the kernel whose completion is not reported.
pub(crate) const MAX_WAIT: Duration = Duration::from_millis(100);

/// A page cache read that has reached the end of the file.
pub(crate) struct ShortRead {
    pub requested: Range<u64>,
    /// The end of the reply.
    pub end: u64,
    pub thread: u32,
    pub arrived: Instant,
    /// This mount writes the file.
    pub is_writer: bool,
}

/// What to do with a short read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Answer,
    Wait,
    Refuse,
    /// Invalidate the attributes first, so that the kernel ignores those that it has not applied yet.
    InvalidateAndRefuse,
}

/// A reply that takes effect when its thread wakes up.
#[derive(Clone, Copy, Debug)]
struct Reply {
    thread: u32,
    sent: Instant,
}

fn pending(reply: Option<Reply>, now: Instant) -> Option<Reply> {
    reply.filter(|reply| now < reply.sent + MAX_WAIT)
}

#[derive(Debug)]
struct Refusal {
    range: Range<u64>,
    /// The inode has not been updated since.
    is_current: bool,
}

/// The recent short reads and updates of an open file.
#[derive(Debug, Default)]
struct Activity {
    /// Newest first.
    refusals: VecDeque<Refusal>,
    /// The last refusal, until the read is repeated.
    refused: Option<Reply>,
    /// The last short reply that lowers the size.
    accepted: Option<Reply>,
    /// The last reply to a change, which the kernel never ignores.
    changed: Option<Reply>,
    /// The largest size that the kernel may have until that reply takes effect.
    max_before_change: u64,
    /// For each update in progress, its start and the lowest end of a short reply since.
    updates: Vec<(Instant, u64)>,
    /// The end of the last update.
    updated: Option<Instant>,
}

impl Activity {
    fn outdate(&mut self, now: Instant) {
        (self.refused, self.updated) = (None, Some(now));
        for refusal in &mut self.refusals {
            refusal.is_current = false;
        }
    }

    fn is_repetition(&self, read: &ShortRead) -> bool {
        let Range { start, end } = read.requested;
        let mut current = self.refusals.iter().take_while(|r| r.is_current);
        current.any(|refusal| refusal.range.start <= start && end <= refusal.range.end)
    }

    /// The kernel reads some pages without readahead, and only once: a partly written page, and those of a mapping with
    /// `MADV_RANDOM`. Such a read is answered if the kernel probably knows the end.
    fn is_exempt(&self, read: &ShortRead, probable: u64) -> bool {
        let Range { start, end } = read.requested;
        let is_undisturbed = self.updates.is_empty() && self.updated < Some(read.arrived);
        let is_for_write = read.is_writer && start < read.end && self.refusals.is_empty();
        end - start <= page_size::get() as u64
            && (is_for_write || probable <= read.end && is_undisturbed)
    }

    /// Decides on a reply that may have to lower the kernel's size.
    fn lower(&mut self, read: &ShortRead, probable: u64, now: Instant) -> Verdict {
        let is_repetition = self.is_repetition(read);
        // An invalidation updates the inode first, and then waits for the pages of this read.
        let is_updating = self
            .updates
            .iter()
            .any(|(began, _)| now < *began + MAX_WAIT);
        let is_other = |reply: Reply| reply.thread != read.thread;
        if is_updating || !is_repetition && pending(self.refused, now).is_some_and(is_other) {
            return Verdict::Wait;
        }
        let reply = Some(Reply {
            thread: read.thread,
            sent: now,
        });
        if is_repetition || self.is_exempt(read, probable) {
            self.outdate(now);
            self.accepted = reply;
            return Verdict::Answer;
        }
        let is_invalidated = self.refusals.front().is_some_and(|last| last.is_current);
        self.refused = reply;
        self.refusals.push_front(Refusal {
            range: read.requested.clone(),
            is_current: true,
        });
        self.refusals.truncate(MAX_REFUSALS);
        match is_invalidated {
            true => Verdict::Refuse,
            false => Verdict::InvalidateAndRefuse,
        }
    }
}

/// Bounds of the kernel's size of a file.
#[derive(Debug, Default)]
pub(crate) struct KernelSize {
    /// Cached pages may have padding from here on.
    min: u64,
    max: u64,
    /// The size if the kernel has applied the last attributes.
    probable: u64,
    activity: Option<Box<Activity>>,
}

impl KernelSize {
    pub(crate) fn min(&self) -> u64 {
        self.min
    }

    pub(crate) fn is_exactly(&self, size: u64) -> bool {
        (self.min, self.max) == (size, size)
    }

    fn outdate(&mut self, now: Instant) {
        if let Some(activity) = &mut self.activity {
            activity.outdate(now);
        }
    }

    /// Records attributes. The kernel applies them for certain only if the file has been idle.
    pub(crate) fn offered(&mut self, size: u64, idle_for: Duration, now: Instant) {
        (self.min, self.probable) = (self.min.min(size), size);
        self.max = if idle_for < MAX_WAIT {
            self.max.max(size)
        } else {
            size
        };
        self.outdate(now);
    }

    /// The size may be `end` from now on.
    pub(crate) fn raising(&mut self, end: u64, now: Instant) {
        (self.max, self.probable) = (self.max.max(end), self.probable.max(end));
        self.outdate(now);
    }

    /// The size is now at least `end`.
    pub(crate) fn raised(&mut self, end: u64, now: Instant) {
        self.min = self.min.max(end);
        self.raising(end, now);
    }

    /// Records the reply to a change. `resized` is the new size after a truncation.
    pub(crate) fn changed(&mut self, resized: Option<u64>, thread: u32, now: Instant) {
        if let Some(activity) = &mut self.activity {
            activity.changed = Some(Reply { thread, sent: now });
            activity.max_before_change = self.max;
        }
        if let Some(size) = resized {
            (self.min, self.max, self.probable) = (size, size, size);
        }
    }

    pub(crate) fn short_read(&mut self, read: &ShortRead, now: Instant) -> Verdict {
        let activity = self.activity.get_or_insert_default();
        let change = pending(activity.changed, now)
            .filter(|by| by.thread != read.thread && read.end < activity.max_before_change);
        let verdict = match pending(activity.accepted, now).or(change) {
            Some(_) => Verdict::Wait,
            None if self.max <= read.end => Verdict::Answer,
            None => activity.lower(read, self.probable, now),
        };
        if verdict == Verdict::Answer {
            for size in [&mut self.min, &mut self.max, &mut self.probable] {
                *size = read.end.min(*size);
            }
            for (_, lowest) in &mut activity.updates {
                *lowest = read.end.min(*lowest);
            }
        }
        verdict
    }

    /// Records a synchronous request, which proves that the earlier replies to its thread have taken effect.
    pub(crate) fn resumed(&mut self, thread: u32) {
        if let Some(activity) = &mut self.activity {
            for reply in [
                &mut activity.refused,
                &mut activity.accepted,
                &mut activity.changed,
            ] {
                // Threads outside the mount's PID namespace all have the ID 0.
                reply.take_if(|reply| reply.thread == thread && thread != 0);
            }
        }
    }

    /// Begins an update, which `now` identifies. False if it must wait.
    pub(crate) fn begin_update(&mut self, now: Instant) -> bool {
        let activity = self.activity.get_or_insert_default();
        if pending(activity.accepted, now)
            .or(pending(activity.refused, now))
            .is_some()
        {
            return false;
        }
        activity.outdate(now);
        activity.updates.push((now, u64::MAX));
        true
    }

    /// Whether a reply has added padding below `size` during an update.
    pub(crate) fn was_padded(&self, began: Instant, size: u64) -> bool {
        let mut updates = self.activity.iter().flat_map(|activity| &activity.updates);
        updates.any(|(at, lowest)| *at == began && *lowest < size)
    }

    pub(crate) fn end_update(&mut self, began: Instant, now: Instant) {
        if let Some(activity) = &mut self.activity
            && let Some(index) = activity.updates.iter().position(|(at, _)| *at == began)
        {
            activity.updates.remove(index);
            activity.updated = Some(now);
        }
    }

    /// Frees memory after the last close.
    pub(crate) fn closed(&mut self) {
        self.activity
            .take_if(|activity| activity.updates.is_empty());
    }
}

#[cfg(test)]
#[allow(
    clippy::disallowed_methods,
    reason = "an `Instant` has no other constructor"
)]
mod tests {
    use super::Verdict::{Answer, InvalidateAndRefuse, Refuse, Wait};
    use super::*;

    /// A file of 100 bytes.
    struct File {
        size: KernelSize,
        now: Instant,
        is_writer: bool,
    }

    impl File {
        fn with_kernel_size(bytes: u64) -> File {
            let (mut size, now) = (KernelSize::default(), Instant::now());
            size.raised(bytes, now);
            File {
                size,
                now,
                is_writer: false,
            }
        }

        fn read(&mut self, thread: u32, pages: Range<u64>) -> Verdict {
            let page = page_size::get() as u64;
            self.now += Duration::from_micros(1);
            let read = ShortRead {
                requested: pages.start * page..pages.end * page,
                end: 100.max(pages.start * page),
                thread,
                arrived: self.now,
                is_writer: self.is_writer,
            };
            self.size.short_read(&read, self.now)
        }
    }

    #[test]
    fn a_known_end_is_reported_at_once_and_delays_nothing() {
        let mut file = File::with_kernel_size(100);
        assert_eq!(file.read(1, 0..1), Answer);
        assert_eq!(file.read(2, 1..2), Answer);
        assert!(file.size.begin_update(file.now));
    }

    #[test]
    fn updates_and_other_readers_wait_for_the_repeated_read() {
        let mut file = File::with_kernel_size(u64::MAX);
        assert_eq!(file.read(1, 4..8), InvalidateAndRefuse);
        assert_eq!(file.read(1, 8..16), Refuse);
        assert_eq!(file.read(2, 0..4), Wait);
        assert!(!file.size.begin_update(file.now));
        assert_eq!(file.read(1, 4..5), Answer);
        file.size.resumed(3);
        assert_eq!(file.read(2, 0..4), Wait);
        assert!(!file.size.begin_update(file.now));
        file.size.resumed(1);
        assert_eq!(file.read(3, 8..9), Answer, "beyond the lowered size");
        assert_eq!(file.read(2, 0..4), InvalidateAndRefuse);
        assert_eq!(file.read(2, 0..1), Answer);
        assert_eq!(file.size.min(), 100);
    }

    #[test]
    fn a_late_repetition_is_refused_after_an_update() {
        let mut file = File::with_kernel_size(101);
        assert_eq!(file.read(0, 0..1), InvalidateAndRefuse);
        file.size.resumed(0);
        assert!(!file.size.begin_update(file.now));
        file.now += MAX_WAIT;
        assert!(file.size.begin_update(file.now));
        file.size.end_update(file.now, file.now);
        assert_eq!(file.read(0, 0..1), InvalidateAndRefuse);
        assert_eq!(file.read(0, 0..1), Answer);
    }

    #[test]
    fn the_attributes_of_a_busy_file_may_have_been_ignored() {
        for (idle_for, pages, verdict) in [
            (Duration::ZERO, 0..4, InvalidateAndRefuse),
            (Duration::ZERO, 0..1, Answer),
            (MAX_WAIT, 0..4, Answer),
        ] {
            let mut file = File::with_kernel_size(u64::MAX);
            file.size.offered(100, idle_for, file.now);
            assert_eq!(file.read(1, pages), verdict);
        }
    }

    #[test]
    fn padding_during_an_invalidation_is_noticed() {
        let mut file = File::with_kernel_size(100);
        let began = file.now;
        assert!(file.size.begin_update(began));
        assert!(!file.size.was_padded(began, 101));
        assert_eq!(file.read(1, 0..1), Answer);
        assert!(file.size.was_padded(began, 101));
        assert!(!file.size.was_padded(began, 100));
    }

    #[test]
    fn other_readers_wait_for_a_local_truncation() {
        let mut file = File::with_kernel_size(u64::MAX);
        let began = file.now;
        assert!(file.size.begin_update(began));
        assert_eq!(file.read(2, 0..4), Wait);
        file.size.changed(Some(100), 1, file.now);
        file.size.end_update(began, file.now);
        assert_eq!(file.read(2, 0..4), Wait);
        assert_eq!(file.read(1, 0..1), Answer);
        file.size.resumed(1);
        assert_eq!(file.read(2, 0..4), Answer);
    }

    #[test]
    fn only_the_readahead_of_a_writer_is_refused() {
        for (pages, verdict) in [(0..1, Answer), (0..4, InvalidateAndRefuse)] {
            let mut file = File::with_kernel_size(u64::MAX);
            file.is_writer = true;
            assert_eq!(file.read(1, pages), verdict);
        }
    }
}
