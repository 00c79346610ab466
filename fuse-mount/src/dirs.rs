//! Directory offsets and buffered listings.
//!
//! The offset is 0 at the start, 1 after `.`, 2 after `..`, and 2 + c after the entry with NameNode cookie c. Cookies
//! are stable, so an entry that exists throughout a listing appears exactly once. Entries created after the listing
//! started are omitted, so it ends even if the reader keeps adding files.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use boomfs_client::{Entry, Ino};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// `.` and `..` come before the NameNode's entries.
const DOTS: u64 = 2;
/// Entries in the first read request. Each later request asks for four times as many.
const FIRST_PAGE: u32 = 128;
/// Maximum entries per read request.
const LARGEST_PAGE: u32 = 1024;
/// Rows prepared per reply; more would not fit in the kernel's usual buffer.
pub(crate) const ROWS: usize = 256;
/// How long buffered entries remain valid.
const PAGE_AGE: Duration = Duration::from_secs(1);

/// Where a listing resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// At `.`.
    Start,
    /// At `..`.
    Parent,
    /// After the entry with this cookie; 0: at the first.
    After(u64),
}

impl Position {
    pub(crate) fn from_offset(offset: u64) -> Position {
        match offset {
            0 => Position::Start,
            1 => Position::Parent,
            _ => Position::After(offset - DOTS),
        }
    }

    /// The cookie to resume from at the NameNode.
    pub(crate) fn cookie(self) -> u64 {
        match self {
            Position::Start | Position::Parent => 0,
            Position::After(cookie) => cookie,
        }
    }
}

/// The offset after an entry. The kernel treats offsets as signed.
pub(crate) fn offset_after(cookie: u64) -> u64 {
    cookie.saturating_add(DOTS).min(i64::MAX as u64)
}

/// An open directory handle.
pub(crate) struct OpenDir {
    pub ino: Ino,
    pub page: Mutex<Page>,
}

impl OpenDir {
    pub(crate) fn new(ino: Ino) -> OpenDir {
        OpenDir {
            ino,
            page: Mutex::new(Page::default()),
        }
    }
}

/// Prefetched entries. The kernel consumes only about 25 per request.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The entries follow this cookie.
    after: u64,
    entries: Vec<Entry>,
    /// This is the last page.
    end: bool,
    /// The directory's parent.
    pub parent: Ino,
    /// The mount's change counter before the fetch.
    changes: u64,
    fetched: Option<Instant>,
    /// Entries to ask for next.
    limit: u32,
    /// Entries from this cookie on were created after the listing started. `None` before the first page.
    pub stop: Option<u64>,
}

impl Page {
    /// The entries after `cookie`, or `None` if they must be fetched. Pass `changes` when attributes are needed: the
    /// page must then be newer than the mount's last change. The end of the last page never expires, so a directory
    /// that fits in one page is listed as a snapshot.
    pub(crate) fn after(
        &self,
        cookie: u64,
        changes: Option<u64>,
        now: Instant,
    ) -> Option<&[Entry]> {
        let age = now.saturating_duration_since(self.fetched?);
        if cookie < self.after {
            return None;
        }
        let from = self.entries.partition_point(|entry| entry.cookie <= cookie);
        let rest = self.entries.get(from..)?;
        if rest.is_empty() {
            return self.end.then_some(rest);
        }
        let changed = changes.is_some_and(|changes| changes != self.changes);
        (age <= PAGE_AGE && !changed).then_some(rest)
    }

    /// How many entries to ask for: few at first, since many listings are short or stop early.
    pub(crate) fn next_limit(&mut self, from_start: bool) -> u32 {
        let limit = if from_start {
            FIRST_PAGE
        } else {
            self.limit.clamp(FIRST_PAGE, LARGEST_PAGE)
        };
        self.limit = limit.saturating_mul(4).min(LARGEST_PAGE);
        limit
    }

    /// Stores a reply from the NameNode.
    pub(crate) fn fill(
        &mut self,
        after: u64,
        parent: Ino,
        mut entries: Vec<Entry>,
        end: bool,
        changes: u64,
        now: Instant,
    ) {
        self.after = after;
        self.parent = parent;
        let fetched = entries.len();
        entries.retain(|entry| self.stop.is_none_or(|stop| entry.cookie < stop));
        self.end = end || entries.is_empty() || entries.len() < fetched;
        self.entries = entries;
        self.changes = changes;
        self.fetched = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_client::{Attr, Kind};

    fn entry(cookie: u64) -> Entry {
        let attr = Attr {
            ino: Ino(cookie + 100),
            kind: Kind::File,
            mode: 0,
            uid: 0,
            gid: 0,
            size: 0,
            allocated: 0,
            nlink: 1,
            rdev: 0,
            atime_ns: 0,
            mtime_ns: 0,
            ctime_ns: 0,
            crtime_ns: 0,
            block_size: 0,
            replication: 0,
            contents: 0,
            extended: false,
        };
        Entry {
            cookie,
            name: b"x".to_vec(),
            attr,
        }
    }

    fn cookies(entries: Option<&[Entry]>) -> Option<Vec<u64>> {
        entries.map(|entries| entries.iter().map(|entry| entry.cookie).collect())
    }

    #[test]
    fn positions_leave_room_for_the_dots() {
        assert_eq!(Position::from_offset(0), Position::Start);
        assert_eq!(Position::from_offset(1), Position::Parent);
        assert_eq!(Position::from_offset(2), Position::After(0));
        assert_eq!(Position::from_offset(offset_after(7)), Position::After(7));
        assert_eq!(Position::from_offset(1).cookie(), 0);
        assert_eq!(offset_after(u64::MAX), i64::MAX as u64);
    }

    #[test]
    fn a_page_serves_what_it_has() {
        let now = Instant::now();
        let mut page = Page::default();
        assert_eq!(page.after(0, None, now), None);
        page.fill(
            10,
            Ino(1),
            vec![entry(11), entry(15), entry(20)],
            false,
            5,
            now,
        );
        assert_eq!(
            cookies(page.after(10, Some(5), now)),
            Some(vec![11, 15, 20])
        );
        assert_eq!(cookies(page.after(11, Some(5), now)), Some(vec![15, 20]));
        assert_eq!(cookies(page.after(13, None, now)), Some(vec![15, 20]));
        assert_eq!(cookies(page.after(20, None, now)), None, "more follow: ask");
        assert_eq!(cookies(page.after(9, None, now)), None, "before it: ask");
        assert_eq!(
            cookies(page.after(10, Some(6), now)),
            None,
            "changed since: ask"
        );
        assert_eq!(
            cookies(page.after(10, None, now + PAGE_AGE * 2)),
            None,
            "old: ask"
        );
        page.fill(20, Ino(1), vec![entry(25)], true, 5, now);
        assert_eq!(cookies(page.after(20, None, now)), Some(vec![25]));
        assert_eq!(
            cookies(page.after(25, Some(6), now + PAGE_AGE * 2)),
            Some(vec![]),
            "the end stays where it was"
        );
    }

    #[test]
    fn pages_grow() {
        let mut page = Page::default();
        assert_eq!(page.next_limit(true), 128);
        assert_eq!(page.next_limit(false), 512);
        assert_eq!(page.next_limit(false), 1024);
        assert_eq!(page.next_limit(false), 1024);
        assert_eq!(page.next_limit(true), 128);
    }
}
