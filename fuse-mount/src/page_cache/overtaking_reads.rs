//! Finds the cached pages that may lack a buffered write, because their read was answered before the write arrived.
//!
//! The kernel copies a write into its pages, unlocks them, and sends the request only later. If the pages are
//! invalidated meanwhile, a read fills new ones with the old contents. The inode lock admits one buffered write at a
//! time, so only the first write after such a read is affected, and it drops those pages before it is answered.
//!
//! Reads are recorded only after an invalidation. Otherwise a program that reads and writes a page would never find it
//! cached.

use std::ops::Range;
use std::time::{Duration, Instant};

/// The kernel does not report when it has applied a reply. It is assumed to do so within this time.
const REPLY_DELAY: Duration = Duration::from_secs(1);
/// Beyond this many, the recorded reads are merged into one.
const MAX_READS: usize = 64;

#[derive(Debug)]
struct Read {
    range: Range<u64>,
    /// 0 for several threads, or one outside the mount's PID namespace.
    thread: u32,
    arrived: Instant,
}

fn hull(one: Range<u64>, other: Range<u64>) -> Range<u64> {
    one.start.min(other.start)..one.end.max(other.end)
}

/// A buffered write.
pub(crate) struct Write {
    pub range: Range<u64>,
    pub thread: u32,
    /// When its handle was opened.
    pub opened: Instant,
}

/// The reads of an open file since its last buffered write.
#[derive(Debug, Default)]
pub(crate) struct OvertakingReads {
    /// Notifications in progress.
    invalidations: u32,
    /// The latest time at which another invalidation may take effect. `None` once a write has arrived after it.
    invalidated_until: Option<Instant>,
    reads: Vec<Read>,
}

impl OvertakingReads {
    /// Precedes a reply that may make the kernel drop pages.
    pub(crate) fn reply_invalidates(&mut self, now: Instant) {
        self.invalidated_until = Some(now + REPLY_DELAY);
    }

    pub(crate) fn begin_invalidation(&mut self) {
        self.invalidations += 1;
    }

    pub(crate) fn is_invalidating(&self) -> bool {
        self.invalidations > 0
    }

    /// Ends a notification that has dropped all pages that were read before it `began`.
    pub(crate) fn end_invalidation(&mut self, began: Instant, now: Instant) {
        self.invalidations = self.invalidations.saturating_sub(1);
        self.invalidated_until = self.invalidated_until.max(Some(now));
        self.reads.retain(|read| read.arrived >= began);
    }

    pub(crate) fn read(&mut self, mut range: Range<u64>, mut thread: u32, now: Instant) {
        if !self.is_invalidating() && self.invalidated_until.is_none() {
            return;
        }
        if self.reads.len() == MAX_READS {
            for read in self.reads.drain(..) {
                range = hull(range, read.range);
                thread = if thread == read.thread { thread } else { 0 };
            }
        }
        self.reads.push(Read {
            range,
            thread,
            arrived: now,
        });
    }

    /// The part of a write that a read may have overtaken. Later reads must wait for the write.
    pub(crate) fn write(&mut self, write: &Write, now: Instant) -> Option<Range<u64>> {
        self.invalidated_until.take_if(|until| *until < now);
        self.reads
            .drain(..)
            .filter(|read| read.arrived >= write.opened)
            .filter(|read| read.thread != write.thread || read.thread == 0)
            .map(|read| {
                read.range.start.max(write.range.start)..read.range.end.min(write.range.end)
            })
            .filter(|overlap| !overlap.is_empty())
            .reduce(hull)
    }
}

#[cfg(test)]
#[allow(
    clippy::disallowed_methods,
    reason = "an `Instant` has no other constructor"
)]
mod tests {
    use super::*;

    const WRITER: u32 = 1;
    const READER: u32 = 2;

    struct File {
        reads: OvertakingReads,
        opened: Instant,
        now: Instant,
    }

    impl File {
        fn new() -> File {
            let now = Instant::now();
            File {
                reads: OvertakingReads::default(),
                opened: now,
                now,
            }
        }

        fn tick(&mut self) -> Instant {
            self.now += Duration::from_micros(1);
            self.now
        }

        fn notify(&mut self) {
            let (began, ended) = (self.tick(), self.tick());
            self.reads.begin_invalidation();
            self.reads.end_invalidation(began, ended);
        }

        fn read(&mut self, range: Range<u64>, thread: u32) {
            let now = self.tick();
            self.reads.read(range, thread, now);
        }

        fn write(&mut self, range: Range<u64>, thread: u32) -> Option<Range<u64>> {
            let (opened, now) = (self.opened, self.tick());
            let write = Write {
                range,
                thread,
                opened,
            };
            self.reads.write(&write, now)
        }
    }

    #[test]
    fn only_the_first_write_after_a_notification_is_overtaken() {
        let mut file = File::new();
        for (is_notified, overtaken) in [(false, None), (true, Some(4096..5000)), (false, None)] {
            if is_notified {
                file.notify();
            }
            file.read(4096..8192, READER);
            assert_eq!(file.write(100..5000, WRITER), overtaken);
        }
    }

    #[test]
    fn an_invalidation_by_a_reply_may_take_effect_after_the_next_write() {
        let mut file = File::new();
        file.reads.reply_invalidates(file.now);
        for overtaken in [Some(0..10), Some(0..10), Some(0..10), None] {
            file.read(0..4096, READER);
            assert_eq!(file.write(0..10, WRITER), overtaken);
            file.now += REPLY_DELAY / 2;
        }
    }

    #[test]
    fn a_notification_in_progress_outlasts_writes() {
        let mut file = File::new();
        file.reads.begin_invalidation();
        file.now += 10 * REPLY_DELAY;
        assert_eq!(file.write(0..10, WRITER), None);
        file.read(0..4096, READER);
        assert_eq!(file.write(0..10, WRITER), Some(0..10));
    }

    #[test]
    fn reads_that_cannot_have_overtaken_a_write_are_ignored() {
        let mut file = File::new();
        file.notify();
        file.read(0..4096, READER);
        file.opened = file.tick();
        file.read(0..4096, WRITER);
        file.read(4096..8192, READER);
        assert_eq!(file.write(0..4096, WRITER), None);
        file.notify();
        file.read(0..4096, READER);
        file.notify();
        assert_eq!(file.write(0..4096, WRITER), None, "already dropped");
    }

    #[test]
    fn unknown_threads_and_merged_reads_count() {
        let mut file = File::new();
        file.notify();
        file.read(0..4096, 0);
        assert_eq!(file.write(0..10, 0), Some(0..10));
        file.notify();
        file.read(0..4096, READER);
        for page in 1..1000 {
            file.read(page * 4096..(page + 1) * 4096, WRITER);
        }
        assert!(file.reads.reads.len() <= MAX_READS);
        assert_eq!(file.write(0..10, WRITER), Some(0..10));
    }
}
