//! Attributes that were read with a directory page, kept for the lookups that usually follow.
//!
//! `find -size`, `git status` and `rsync` look up many files of a directory, and each lookup would cost a round trip.
//! The kernel takes attributes only from the first part of a listing.
//!
//! **Invariant:** an entry is used only within the attribute timeout after its request was sent, and only if this mount
//! has made no change since that can affect it. The kernel gets the remaining time.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::hash::HashMap;
use boomfs_client::{At, Attr, Entry, Ino, Kind};
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

/// Maximum entries and directories kept.
const CAPACITY: usize = 65_536;
/// Maximum names and inodes whose changes are remembered. Beyond that, all entries are dropped.
const MAX_TOUCHED: usize = 16_384;
/// Pages are read ahead from this many lookups on, if they are at most `BURST_GAP` apart.
const BURST: u32 = 4;
const BURST_GAP: Duration = Duration::from_millis(50);
/// The worth of a round trip, in credit. A lookup that needs one earns 1, so useless pages add at most an eighth.
const ROUND_TRIP: i32 = 8;
/// This many entries of a page cost about as much as a round trip.
const ENTRIES_PER_TRIP: usize = 64;
const MAX_CREDIT: i32 = 1024;
/// Entries in the first page that is read ahead, and in later ones.
const FIRST_PAGE: u32 = 256;
const PAGE: u32 = 1024;

/// When a request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fetched {
    pub at: Instant,
    /// The mount's change counter.
    pub changes: u64,
}

impl Fetched {
    pub(crate) fn is_valid(&self, now: Fetched, ttl: Duration) -> bool {
        self.changes == now.changes && now.at.saturating_duration_since(self.at) < ttl
    }
}

/// Something that a change has affected.
#[derive(Clone, Copy, Hash)]
pub(crate) enum Touched<'a> {
    Name(Ino, &'a [u8]),
    Inode(Ino),
}

impl Touched<'_> {
    pub(crate) fn name(at: &At) -> Touched<'_> {
        Touched::Name(at.base, at.path.first().map_or(&[], Vec::as_slice))
    }
}

#[derive(Debug, Default)]
struct Dir {
    files: HashMap<Vec<u8>, (Attr, Fetched)>,
    /// The cookie at which reading ahead continues, and when the page before it was requested.
    cursor: Option<(u64, Instant)>,
    /// Nothing is read ahead until then, because a page is in flight or the whole directory is known.
    busy_until: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct Prefetched {
    dirs: HashMap<Ino, Dir>,
    /// Entries and directories added since the cache was last emptied.
    added: usize,
    /// The change counter after the last change that may have affected anything.
    valid_from: u64,
    /// The same for later changes, by the hash of what they touched. It also covers the pages that are in flight.
    touched: HashMap<u64, u64>,
    credit: i32,
    /// The number of lookups in the current burst, and the time of the last.
    burst: (u32, Option<Instant>),
}

impl Prefetched {
    /// Keeps the files of a page. Subdirectories are left out, because only a lookup recalls their delegations.
    pub(crate) fn keep(&mut self, dir: Ino, entries: &[Entry], fetched: Fetched) {
        let files = &mut self.directory(dir, entries.len()).files;
        let entries = entries.iter().filter(|entry| entry.attr.kind != Kind::Dir);
        files.extend(entries.map(|entry| (entry.name.clone(), (entry.attr.clone(), fetched))));
    }

    fn directory(&mut self, dir: Ino, entries: usize) -> &mut Dir {
        self.added += entries + 1;
        if self.added > CAPACITY {
            // The walk that is in progress keeps its position.
            self.dirs.retain(|ino, _| *ino == dir);
            self.dirs.values_mut().for_each(|dir| dir.files.clear());
            self.added = entries;
        }
        self.dirs.entry(dir).or_default()
    }

    /// Records the change with this number. Without a list of what it has touched, no entry remains valid.
    pub(crate) fn invalidate(&mut self, touched: Option<&[Touched<'_>]>, change: u64) {
        match touched.filter(|_| self.touched.len() < MAX_TOUCHED) {
            Some(touched) => {
                for one in touched {
                    self.touched
                        .insert(self.touched.hasher().hash_one(one), change);
                }
            }
            None => {
                self.valid_from = change;
                self.touched = HashMap::default();
            }
        }
    }

    /// The number of the last change that may have affected an entry.
    fn last_change(&self, dir: Ino, name: &[u8], attr: &Attr, now: Fetched) -> u64 {
        if attr.nlink > 1 {
            // A rename does not tell which file it has replaced.
            return now.changes;
        }
        let touched = [Touched::Name(dir, name), Touched::Inode(attr.ino)];
        let changes = touched
            .iter()
            .filter_map(|one| self.touched.get(&self.touched.hasher().hash_one(one)));
        changes.fold(self.valid_from, |last, change| last.max(*change))
    }

    /// Takes the attributes of a name, with the time at which they were requested.
    pub(crate) fn take(
        &mut self,
        dir: Ino,
        name: &[u8],
        now: Fetched,
        ttl: Duration,
    ) -> Option<(Attr, Instant)> {
        let (attr, fetched) = self.dirs.get_mut(&dir)?.files.remove(name)?;
        let changes = self.last_change(dir, name, &attr, now).max(fetched.changes);
        fetched.is_valid(Fetched { changes, ..now }, ttl).then(|| {
            self.credit = (self.credit + ROUND_TRIP).min(MAX_CREDIT);
            self.burst.1 = Some(now.at);
            (attr, fetched.at)
        })
    }

    /// Records that the attributes taken last saved no round trip after all.
    pub(crate) fn discarded(&mut self) {
        self.credit -= ROUND_TRIP;
    }

    /// Records that a file was looked up at the NameNode. Returns the cookie and size of a page to read ahead, which
    /// must be reported with [`Prefetched::advance`].
    pub(crate) fn record_miss(
        &mut self,
        dir: Ino,
        now: Instant,
        ttl: Duration,
    ) -> Option<(u64, u32)> {
        let within = |since: Instant, span| now.saturating_duration_since(since) < span;
        let continues = self.burst.1.is_some_and(|last| within(last, BURST_GAP));
        self.burst = (
            if continues {
                self.burst.0.saturating_add(1)
            } else {
                1
            },
            Some(now),
        );
        self.credit = (self.credit + 1).min(MAX_CREDIT);
        if self.burst.0 < BURST || self.credit < 0 || ttl.is_zero() {
            return None;
        }
        let dir = self.directory(dir, 0);
        if dir.busy_until.is_some_and(|until| now < until) {
            return None;
        }
        dir.busy_until = now.checked_add(ttl);
        Some(match dir.cursor.filter(|(_, at)| within(*at, ttl)) {
            Some((cookie, _)) => (cookie, PAGE),
            None => (0, FIRST_PAGE),
        })
    }

    /// Keeps a page that was read ahead after `cookie`.
    pub(crate) fn advance(
        &mut self,
        dir: Ino,
        cookie: u64,
        entries: &[Entry],
        end: bool,
        fetched: Fetched,
    ) {
        let trips = i32::try_from(1 + entries.len() / ENTRIES_PER_TRIP).unwrap_or(0);
        self.credit -= trips * ROUND_TRIP;
        self.keep(dir, entries, fetched);
        let dir = self.dirs.entry(dir).or_default();
        dir.cursor = entries
            .last()
            .filter(|_| !end)
            .map(|last| (last.cookie, fetched.at));
        dir.busy_until.take_if(|_| cookie > 0 || !end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directories::dirs::tests::entry;

    const DIR: Ino = Ino(1);
    const TTL: Duration = Duration::from_secs(1);

    /// Looks up files of a directory with this many entries. Returns the round trips and the entries read ahead.
    fn walk(entries: u64, order: impl Iterator<Item = u64>) -> (usize, usize) {
        let (mut cache, mut trips, mut read) = (Prefetched::default(), 0, 0);
        let mut now = Fetched {
            at: Instant::now(),
            changes: 0,
        };
        for cookie in order {
            now.at += Duration::from_micros(100);
            if cache.take(DIR, &entry(cookie).name, now, TTL).is_some() {
                continue;
            }
            trips += 1;
            if let Some((after, limit)) = cache.record_miss(DIR, now.at, TTL) {
                let page: Vec<Entry> = (after + 1..=entries)
                    .take(limit as usize)
                    .map(entry)
                    .collect();
                cache.advance(DIR, after, &page, page.len() < limit as usize, now);
                (trips, read) = (trips + 1, read + page.len());
            }
        }
        (trips, read)
    }

    #[test]
    fn a_walk_through_a_large_directory_reads_each_entry_once() {
        let (trips, read) = walk(200_000, 1..=200_000);
        assert!(trips < 500, "{trips}");
        assert_eq!(read, 200_000);
    }

    #[test]
    fn scattered_lookups_waste_little() {
        let (trips, read) = walk(10_000_000, (1..=10_000).map(|n| n * 7_919_777 % 10_000_000));
        assert!(trips + read / ENTRIES_PER_TRIP < 11_400, "{trips} {read}");
    }

    #[test]
    fn an_entry_ends_with_the_timeout_and_with_a_change_that_can_affect_it() {
        let (at, own, other) = (Instant::now(), entry(1), entry(2));
        let mut linked = own.clone();
        linked.attr.nlink = 2;
        let unrelated = [
            Touched::Name(DIR, &other.name),
            Touched::Name(Ino(7), &own.name),
            Touched::Inode(other.attr.ino),
        ];
        let cases: [(_, _, Option<&[Touched<'_>]>, _); 6] = [
            (&own, TTL / 2, Some(&unrelated), true),
            (&own, TTL, Some(&unrelated), false),
            (&linked, TTL / 2, Some(&unrelated), false),
            (&own, TTL / 2, Some(&[Touched::Name(DIR, &own.name)]), false),
            (&own, TTL / 2, Some(&[Touched::Inode(own.attr.ino)]), false),
            (&own, TTL / 2, None, false),
        ];
        for (number, (entry, age, touched, is_used)) in cases.into_iter().enumerate() {
            // The page arrives after the change, and was requested before or after it.
            for (changes, is_used) in [(0, is_used), (1, age < TTL)] {
                let mut cache = Prefetched::default();
                cache.invalidate(touched, 1);
                cache.keep(DIR, std::slice::from_ref(entry), Fetched { at, changes });
                let now = Fetched {
                    at: at + age,
                    changes: 1,
                };
                let taken = cache.take(DIR, &entry.name, now, TTL);
                assert_eq!(taken.is_some(), is_used, "case {number}, {changes}");
            }
        }
    }
}
