//! Directory offsets and buffered listings.
//!
//! The offset is 0 at the start, 1 after `.`, 2 after `..`, and 2 + c after the entry with NameNode cookie c. Cookies
//! are stable, so an entry that exists throughout a listing appears exactly once. Entries created after the listing
//! started are omitted, so it ends even if the reader keeps adding files.
//!
//! A directory that is listed repeatedly is kept, and revalidated with one request per listing. The kernel's directory
//! cache is not used, because `rewinddir` would not revalidate it.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::directories::prefetch::Fetched;
use crate::hash::HashMap;
use boomfs_client::{Attr, Entry, Ino};
use std::ops::Range;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// `.` and `..` come before the NameNode's entries.
const DOTS: u64 = 2;
/// Entries in the first read request. Each later request asks for four times as many.
const FIRST_PAGE: u32 = 256;
/// Maximum entries per read request.
pub(crate) const LARGEST_PAGE: u32 = 1024;
/// Maximum entries of all remembered listings together, and of one.
const REMEMBERED: usize = 65_536;
pub(crate) const LARGEST_LISTING: usize = 16_384;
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

/// Buffered entries. The kernel consumes 25 to 1,000 per request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    /// The entries follow this cookie.
    after: u64,
    pub entries: Arc<[Entry]>,
    /// This is the last page.
    end: bool,
    pub parent: Ino,
    pub fetched: Option<Fetched>,
    /// Entries to ask for next.
    limit: u32,
    /// Entries from this cookie on were created after the listing started. `None` before the first page.
    pub stop: Option<u64>,
    /// When `opendir` finished reading this page, until the first `readdir`.
    pub preloaded: Option<Instant>,
}

impl Page {
    /// The positions of the entries after `cookie`, or `None` if they must be fetched. With `attributes`, the page must
    /// be newer than the mount's last change. The end of the last page never expires, so a directory that fits in one
    /// page is listed as a snapshot.
    pub(crate) fn after(
        &self,
        cookie: u64,
        attributes: bool,
        now: Fetched,
    ) -> Option<Range<usize>> {
        let fetched = self.fetched.filter(|_| cookie >= self.after)?;
        let rest = self.entries.partition_point(|entry| entry.cookie <= cookie)..self.entries.len();
        if rest.is_empty() {
            return self.end.then_some(rest);
        }
        let changes = if attributes {
            now.changes
        } else {
            fetched.changes
        };
        fetched
            .is_valid(Fetched { changes, ..now }, PAGE_AGE)
            .then_some(rest)
    }

    /// All positions of a page that was just fetched, however long that took.
    pub(crate) fn all(&self) -> Range<usize> {
        0..self.entries.len()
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
        fetched: Fetched,
    ) {
        self.after = after;
        self.parent = parent;
        let count = entries.len();
        entries.retain(|entry| self.stop.is_none_or(|stop| entry.cookie < stop));
        self.end = end || entries.is_empty() || entries.len() < count;
        self.entries = entries.into();
        self.fetched = Some(fetched);
    }
}

/// The attributes of a directory that change with its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DirVersion(i64, i64, u64);

impl DirVersion {
    pub(crate) fn of(dir: &Attr) -> DirVersion {
        DirVersion(dir.ctime_ns, dir.mtime_ns, dir.size)
    }
}

/// The directories that were listed recently. One that is listed again is remembered whole, and later listings only
/// check its version. The kernel's own directory cache is not used, because `rewinddir` would not revalidate it (S18).
#[derive(Default)]
pub(crate) struct Listings(std::sync::Mutex<Recent>);

#[derive(Default)]
struct Recent {
    dirs: HashMap<Ino, (Instant, Option<(DirVersion, Page)>)>,
    /// Entries and directories added since the table was last emptied.
    added: usize,
}

impl Listings {
    fn with<T>(&self, added: usize, act: impl FnOnce(&mut Recent) -> T) -> T {
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.added += added;
        if recent.added > REMEMBERED {
            *recent = Recent {
                added,
                ..Recent::default()
            };
        }
        act(&mut recent)
    }

    /// Records the start of a listing. Returns whether the previous one started within `ttl`.
    pub(crate) fn is_repeated(&self, dir: Ino, now: Instant, ttl: Duration) -> bool {
        self.with(1, |recent| match recent.dirs.get_mut(&dir) {
            Some((last, _)) => now.saturating_duration_since(std::mem::replace(last, now)) < ttl,
            None => recent.dirs.insert(dir, (now, None)).is_some(),
        })
    }

    /// The remembered listing, if its attributes are still valid.
    pub(crate) fn get(&self, dir: Ino, now: Fetched, ttl: Duration) -> Option<(DirVersion, Page)> {
        let remembered = self.with(0, |recent| recent.dirs.get(&dir)?.1.clone());
        remembered.filter(|(_, page)| {
            page.fetched
                .is_some_and(|fetched| fetched.is_valid(now, ttl))
        })
    }

    /// Remembers a complete listing. The version must have been read first.
    pub(crate) fn remember(&self, dir: Ino, version: DirVersion, page: &Page) {
        let listing = (Instant::now(), Some((version, page.clone())));
        self.with(page.entries.len(), |recent| {
            recent.dirs.insert(dir, listing)
        });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use boomfs_client::Kind;

    pub(crate) fn entry(cookie: u64) -> Entry {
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
            name: cookie.to_string().into_bytes(),
            attr,
        }
    }

    #[test]
    fn offsets_reserve_dot_and_dot_dot() {
        assert_eq!(Position::from_offset(0), Position::Start);
        assert_eq!(Position::from_offset(1), Position::Parent);
        assert_eq!(Position::from_offset(2), Position::After(0));
        assert_eq!(Position::from_offset(offset_after(7)), Position::After(7));
        assert_eq!(Position::from_offset(1).cookie(), 0);
        assert_eq!(offset_after(u64::MAX), i64::MAX as u64);
    }

    #[test]
    fn page_serves_buffered_entries() {
        let now = Fetched {
            at: Instant::now(),
            changes: 5,
        };
        let changed = Fetched { changes: 6, ..now };
        let late = Fetched {
            at: now.at + PAGE_AGE * 2,
            ..changed
        };
        let mut page = Page::default();
        assert_eq!(page.after(0, false, now), None);
        page.fill(
            10,
            Ino(1),
            vec![entry(11), entry(15), entry(20)],
            false,
            now,
        );
        assert_eq!(page.after(10, true, now), Some(0..3));
        assert_eq!(page.after(11, true, now), Some(1..3));
        assert_eq!(page.after(13, false, changed), Some(1..3));
        assert_eq!(page.after(20, false, now), None, "more follow: ask");
        assert_eq!(page.after(9, false, now), None, "before it: ask");
        assert_eq!(page.after(10, true, changed), None, "changed since: ask");
        assert_eq!(page.after(10, false, late), None, "old: ask");
        page.fill(20, Ino(1), vec![entry(25)], true, now);
        assert_eq!(page.after(20, false, now), Some(0..1));
        assert_eq!(
            page.after(25, true, late),
            Some(1..1),
            "the end stays where it was"
        );
    }

    #[test]
    fn pages_grow() {
        let mut page = Page::default();
        assert_eq!(page.next_limit(true), 256);
        assert_eq!(page.next_limit(false), 1024);
        assert_eq!(page.next_limit(false), 1024);
        assert_eq!(page.next_limit(true), 256);
    }
}
