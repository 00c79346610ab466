//! Keeps the kernel from returning zeros beyond the end of a file that another mount has truncated (S12).
//!
//! The kernel pads a short reply to a page cache read with zeros, and lowers its size of the file to hide them. It keeps
//! the old size if the inode was updated after it issued the request: by attributes, a write, an invalidation or another
//! short reply. The mount cannot tell when a request was issued, so it fails the first one. That is readahead, which the
//! kernel repeats page by page without reporting the error.
//!
//! **Invariant:** a reply lowers the kernel's size only if its pages were refused after the inode's last update, or if
//! the kernel may not repeat the request.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use boomfs_client::Ino;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Refusals remembered per file. A forgotten one causes another refusal.
const MAX_REFUSALS: usize = 256;
/// Time for a reader to wake up after a reply. The kernel lowers the size only then, and does not report it.
const WAKEUP: Duration = Duration::from_millis(100);

fn pending_until(sent: Instant) -> Option<Instant> {
    (sent.elapsed() < WAKEUP).then_some(sent + WAKEUP)
}

/// A page cache read that has reached the end of the file.
pub(crate) struct ShortRead {
    pub requested: Range<u64>,
    /// The end of the reply.
    pub end: u64,
    /// This mount writes the file. The kernel reads a partly written page without readahead, and only once.
    pub is_writer: bool,
}

impl ShortRead {
    fn is_one_page(&self) -> bool {
        self.requested.end - self.requested.start <= page_size::get() as u64
    }
}

#[derive(Debug)]
struct Refusal {
    range: Range<u64>,
    /// The inode has not been updated since.
    is_current: bool,
}

/// The unexpected short reads of a file.
#[derive(Debug, Default)]
struct History {
    /// Newest first.
    refusals: VecDeque<Refusal>,
    /// The time of the last reply that lowers the size.
    accepted: Option<Instant>,
    /// When the notifications in progress began. The kernel updates the inode first, and then waits for locked pages.
    notifications: Vec<Instant>,
}

impl History {
    fn refusal_of(&self, read: &ShortRead) -> Option<&Refusal> {
        let Range { start, end } = read.requested;
        let mut refusals = self.refusals.iter();
        refusals.find(|refusal| refusal.range.start <= start && end <= refusal.range.end)
    }

    /// Whether the kernel may take the file to be longer than the reply. It may have ignored the last attributes, but
    /// its readahead never passes its size. Older kernels do read a single page beyond it.
    fn is_unexpected(&self, read: &ShortRead, kernel_size: u64) -> bool {
        let has_empty_page = read.requested.end - read.end >= page_size::get() as u64;
        let was_read_ahead = || !read.is_one_page() || self.refusal_of(read).is_some();
        read.end < kernel_size || has_empty_page && was_read_ahead()
    }

    /// Accepts or refuses an unexpected short read.
    fn accept(&mut self, read: &ShortRead) -> bool {
        let Range { start, end } = read.requested;
        let is_partial_page = read.is_one_page() && start < read.end;
        let accept = match self.refusal_of(read) {
            Some(refusal) => refusal.is_current,
            None => read.is_writer && is_partial_page && self.refusals.is_empty(),
        };
        if accept {
            self.outdate();
            self.accepted = Some(Instant::now());
        } else {
            self.refusals.push_front(Refusal {
                range: start..end,
                is_current: true,
            });
            self.refusals.truncate(MAX_REFUSALS);
        }
        accept
    }

    fn outdate(&mut self) {
        for refusal in &mut self.refusals {
            refusal.is_current = false;
        }
    }

    /// Until when a reply or notification could overtake the last accepted reply.
    fn blocked_until(&self) -> Option<Instant> {
        self.accepted.and_then(pending_until)
    }
}

/// The open files that have had an unexpected short read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShortReads(Arc<Mutex<HashMap<Ino, History>>>);

impl ShortReads {
    fn lock(&self) -> MutexGuard<'_, HashMap<Ino, History>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the reply may be sent. If not, the request must fail.
    pub(crate) async fn accept(
        &self,
        ino: Ino,
        read: &ShortRead,
        kernel_size: impl Fn() -> u64,
    ) -> bool {
        loop {
            let until = {
                let (mut files, none) = (self.lock(), History::default());
                let history = files.get(&ino).unwrap_or(&none);
                match history.blocked_until() {
                    Some(until) => until,
                    None if history.is_unexpected(read, kernel_size()) => {
                        let notified = history.notifications.last().copied();
                        match notified.and_then(pending_until) {
                            Some(until) => until,
                            None => return files.entry(ino).or_default().accept(read),
                        }
                    }
                    None => return true,
                }
            };
            tokio::time::sleep_until(until).await;
        }
    }

    /// How long an invalidation must wait, so that it does not overtake an accepted reply.
    pub(crate) fn delay(&self, ino: Ino) -> Option<Duration> {
        Some(self.lock().get(&ino)?.blocked_until()? - Instant::now())
    }

    /// Sends a notification, which makes the kernel ignore the short reads in flight. Blocks the thread.
    pub(crate) fn notify<T>(&self, ino: Ino, send: impl FnOnce() -> T) -> T {
        let began = loop {
            let (mut files, now) = (self.lock(), Instant::now());
            let history = files.entry(ino).or_default();
            let Some(until) = history.blocked_until() else {
                history.outdate();
                history.notifications.push(now);
                break now;
            };
            drop(files);
            std::thread::sleep(until - now);
        };
        let sent = send();
        if let Entry::Occupied(mut entry) = self.lock().entry(ino) {
            let history = entry.get_mut();
            history.notifications.retain(|at| *at != began);
            if history.notifications.is_empty() && history.refusals.is_empty() {
                entry.remove();
            }
        }
        sent
    }

    /// Records that the kernel's inode is being updated.
    pub(crate) fn inode_updated(&self, ino: Ino) {
        if let Some(history) = self.lock().get_mut(&ino) {
            history.outdate();
        }
    }

    /// Forgets a file after its last close.
    pub(crate) fn forget(&self, ino: Ino) {
        self.lock().remove(&ino);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a read of a file of 100 bytes is answered.
    fn accepts(
        history: &mut History,
        pages: Range<u64>,
        kernel_size: u64,
        is_writer: bool,
    ) -> bool {
        let page = page_size::get() as u64;
        let read = ShortRead {
            requested: pages.start * page..pages.end * page,
            end: 100.max(pages.start * page),
            is_writer,
        };
        !history.is_unexpected(&read, kernel_size) || history.accept(&read)
    }

    #[test]
    fn an_unexpected_end_is_reported_to_the_repeated_read() {
        let history = &mut History::default();
        assert!(accepts(history, 0..1, 100, false), "the known end");
        assert!(accepts(history, 1..2, 100, false), "a page beyond it");
        assert!(!accepts(history, 0..1, 101, false));
        assert!(accepts(history, 0..1, 101, false));
    }

    #[test]
    fn an_update_or_another_short_reply_outdates_a_refusal() {
        let history = &mut History::default();
        assert!(!accepts(history, 0..4, u64::MAX, false));
        history.outdate();
        assert!(!accepts(history, 0..1, u64::MAX, false));
        assert!(!accepts(history, 4..8, u64::MAX, false));
        assert!(accepts(history, 4..5, u64::MAX, false));
        assert!(!accepts(history, 0..1, u64::MAX, false));
        assert!(accepts(history, 0..1, u64::MAX, false));
    }

    #[test]
    fn readahead_beyond_the_reported_size_is_unexpected() {
        let history = &mut History::default();
        assert!(!accepts(history, 4..8, 100, false));
        assert!(accepts(history, 4..5, 100, false));
    }

    #[test]
    fn only_the_readahead_of_a_writer_is_refused() {
        let history = &mut History::default();
        assert!(accepts(history, 0..1, u64::MAX, true));
        assert!(!accepts(history, 0..4, u64::MAX, true));
    }
}
