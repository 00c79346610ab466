//! Requests that list directories.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::calls::caller::Requester;
use crate::calls::requests::Ticket;
use crate::convert::{file_attr, file_type};
use crate::directories::dirs::{
    DirVersion, LARGEST_LISTING, LARGEST_PAGE, OpenDir, Page, Position, offset_after,
};
use crate::kernel_permissions::Difference;
use crate::page_cache::inode_update::InodeUpdate;
use crate::state::{State, failed_inode};
use boomfs_client::{At, Attr, Caller, Entry, Error, Ino, Kind, errno};
use fuser::{Errno, FileAttr, FileType};
use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum fetches of a page that concurrent changes on this mount keep invalidating.
const TRIES: usize = 4;
/// A page that `opendir` has read serves the first `readdir` if that follows within this time.
const PRELOAD_AGE: Duration = Duration::from_millis(20);

/// The rows from one offset to the end of a page.
pub(crate) struct Rows {
    /// `.` and `..`, as far as they remain.
    dots: Vec<(&'static str, u64, Attr)>,
    entries: Arc<[Entry]>,
    rest: Range<usize>,
    /// When the attributes were requested.
    pub fetched: Instant,
}

pub(crate) struct Row<'a> {
    pub name: &'a OsStr,
    /// The offset of the next row.
    pub offset: u64,
    pub attr: &'a Attr,
    /// `.` or `..`: the kernel takes no reference to its inode.
    dot: bool,
}

impl Rows {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Row<'_>> {
        let dots = self.dots.iter().map(|(name, offset, attr)| Row {
            name: OsStr::new(name),
            offset: *offset,
            attr,
            dot: true,
        });
        let entries = self.entries.get(self.rest.clone()).unwrap_or_default();
        dots.chain(entries.iter().map(|entry| Row {
            name: OsStr::from_bytes(&entry.name),
            offset: offset_after(entry.cookie),
            attr: &entry.attr,
            dot: false,
        }))
    }
}

impl Row<'_> {
    pub(crate) fn file_type(&self) -> FileType {
        file_type(self.attr.kind)
    }
}

/// The kernel reads only the inode number and type of `.` and `..`.
fn bare_dir(ino: Ino) -> Attr {
    Attr {
        ino,
        kind: Kind::Dir,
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
    }
}

/// The `.` and `..` rows that remain at `position`.
fn dots(ino: Ino, parent: Ino, position: Position) -> Vec<(&'static str, u64, Attr)> {
    let parent = if parent == Ino::default() {
        ino
    } else {
        parent
    };
    let mut rows = vec![(".", 1, bare_dir(ino)), ("..", 2, bare_dir(parent))];
    match position {
        Position::Start => {}
        Position::Parent => drop(rows.remove(0)),
        Position::After(_) => rows.clear(),
    }
    rows
}

impl State {
    /// Returns a handle. If the caller is about to list the directory, the first page is read with the check
    /// of its name, so that the check adds no round trip.
    pub(crate) async fn opendir(
        &self,
        ticket: &Ticket,
        requester: &Requester,
        ino: Ino,
        will_list: bool,
    ) -> Result<u64, Errno> {
        let dir = OpenDir::new(ino);
        let waits = self.check_is_remote(ino);
        // The combined request checks no permissions.
        let searcher = self.searcher(requester, ino);
        if will_list && waits && requester.uid == 0 && self.preload_checked(&dir).await {
            self.dirs.insert(ticket.number(), dir);
            return Ok(ticket.number());
        }
        let preload = async {
            if will_list && waits && self.list(&dir, 0, false).await.is_ok() {
                dir.page.lock().await.preloaded = Some(Instant::now());
            }
        };
        let (checked, ()) = tokio::join!(self.check_names(ticket, searcher.as_ref(), ino), preload);
        if let Some(attr) = checked? {
            self.check_directory_permissions(ticket, &attr).await?;
        }
        self.dirs.insert(ticket.number(), dir);
        Ok(ticket.number())
    }

    /// Reads the first page with one request that also confirms the directory's cached path, if that is possible.
    async fn preload_checked(&self, dir: &OpenDir) -> bool {
        let paths = self.cached_paths(dir.ino);
        let [(via, _)] = paths.expected.as_slice() else {
            return false;
        };
        if !self.sends_conditions() || self.client.is_delegated(via.base) {
            return false;
        }
        let mut page = dir.page.lock().await;
        match self.fetch(dir.ino, &mut page, 0, true, Some(via)).await {
            Ok(true) => page.preloaded = Some(Instant::now()),
            Err(error) if error.errno() == errno::EOPNOTSUPP => self.pause_conditions(),
            Ok(false) | Err(_) => {}
        }
        page.preloaded.is_some()
    }

    /// Returns the rows from `offset`, or none at the end. With `attributes`, they reflect this mount's last change.
    pub(crate) async fn list(
        &self,
        dir: &OpenDir,
        offset: u64,
        attributes: bool,
    ) -> Result<Rows, Errno> {
        let position = Position::from_offset(offset);
        let cookie = position.cookie();
        let mut page = dir.page.lock().await;
        let is_preloaded = page
            .preloaded
            .take()
            .is_some_and(|at| at.elapsed() < PRELOAD_AGE)
            && page
                .fetched
                .is_some_and(|fetched| fetched.changes == self.now().changes);
        let start_over = position == Position::Start;
        let mut rest = page
            .after(cookie, attributes, self.now())
            .filter(|_| !start_over || is_preloaded);
        let mut tries = 0;
        let rest = loop {
            if let Some(rest) = rest {
                break rest;
            }
            match self
                .fetch(dir.ino, &mut page, cookie, start_over, None)
                .await
            {
                // A directory that was removed while open is empty.
                Err(error) if error.errno() == errno::ENOENT => {
                    page.fill(cookie, dir.ino, Vec::new(), true, self.now())
                }
                Err(error) => return Err(failed_inode("readdir", &error)),
                Ok(_) => {}
            }
            tries += 1;
            // The last attempt ignores concurrent changes, to guarantee progress.
            let is_current = page
                .fetched
                .is_some_and(|fetched| fetched.changes == self.now().changes);
            rest = (is_current || !attributes || tries == TRIES).then(|| page.all());
        };
        Ok(Rows {
            dots: dots(dir.ino, page.parent, position),
            entries: page.entries.clone(),
            rest,
            fetched: page.fetched.map_or_else(Instant::now, |fetched| fetched.at),
        })
    }

    /// Fills the page. Fails or returns false if `via` may not lead to the directory, or it has other permissions.
    async fn fetch(
        &self,
        dir: Ino,
        page: &mut Page,
        cookie: u64,
        from_start: bool,
        mut via: Option<&At>,
    ) -> Result<bool, Error> {
        let (client, caller, now) = (&self.client, &Caller::CHECKED, self.now());
        let mut version = None;
        if from_start && self.listings.is_repeated(dir, now.at, self.ttl) {
            let is_opening = via.is_some();
            let attr = match via.take() {
                Some(via) => client.lookup(caller, via, false).await?,
                None => client.getattr(caller, dir).await?,
            };
            let difference = || self.inodes.permissions(dir).difference(&attr);
            if attr.ino != dir || is_opening && difference() != Difference::None {
                return Ok(false);
            }
            version = Some(DirVersion::of(&attr));
            if let Some((known, listing)) = self.listings.get(dir, self.now(), self.ttl)
                && Some(known) == version
            {
                *page = listing;
                return Ok(true);
            }
        }
        let limit = page.next_limit(from_start);
        let (parent, mut entries, mut end) = match via {
            Some(via) => client.readdir_via(caller, dir, limit, via.clone()).await?,
            None => client.readdir(caller, dir, cookie, limit).await?,
        };
        if from_start || page.stop.is_none() {
            page.stop = Some(match end {
                true => entries
                    .last()
                    .map_or(cookie, |last| last.cookie)
                    .saturating_add(1),
                false => client.next_cookie(caller, dir).await?,
            });
        }
        while version.is_some()
            && !end
            && entries.len() < LARGEST_LISTING
            && let Some(last) = entries.last()
        {
            let more;
            (_, more, end) = client
                .readdir(caller, dir, last.cookie, LARGEST_PAGE)
                .await?;
            entries.extend(more);
        }
        if !client.is_delegated(dir) {
            self.prefetched().keep(dir, &entries, now);
        }
        self.scans().listed(&entries);
        page.fill(cookie, parent, entries, end, now);
        if let Some(version) = version.filter(|_| end) {
            self.listings.remember(dir, version, page);
        }
        Ok(true)
    }

    /// Reads a page of a directory after a lookup in it, if more lookups are likely to follow.
    pub(super) async fn read_ahead(&self, dir: Ino) {
        let now = self.now();
        let Some((cookie, limit)) = self.prefetched().record_miss(dir, now.at, self.ttl) else {
            return;
        };
        // With a restricted certificate, a directory can be searchable but not readable.
        if let Ok((_, entries, end)) = self
            .client
            .readdir(&Caller::CHECKED, dir, cookie, limit)
            .await
        {
            self.prefetched().advance(dir, cookie, &entries, end, now);
            self.scans().listed(&entries);
        }
    }

    /// Returns a row's attributes and how long the kernel may cache them. Increments its lookup count, except for `.`
    /// and `..`.
    pub(crate) async fn present_row(
        &self,
        dir: Ino,
        row: &Row<'_>,
        fetched: Instant,
    ) -> (FileAttr, Duration) {
        if row.dot {
            return (file_attr(row.attr), Duration::ZERO);
        }
        let _update = InodeUpdate::begin(&self.inodes, row.attr.ino).await;
        // The kernel must not keep attributes that are older than those it had.
        let is_outdated = self.inodes.has_newer(row.attr.ino, fetched);
        let is_unsafe = is_outdated
            && (self.inodes.is_superseded(row.attr) || self.would_expose_padding(row.attr));
        let (attr, ttl) = match is_unsafe {
            true => (self.present_ignored(row.attr.clone()), Duration::ZERO),
            false => self.present_fetched(row.attr.clone(), fetched),
        };
        self.record_entry(dir, row.name.as_bytes(), &attr, fetched);
        let ttl = if is_outdated {
            Duration::ZERO
        } else {
            self.entry_ttl(&attr, ttl)
        };
        (attr, ttl)
    }

    /// Makes the kernel ignore a row's attributes. An older size would end a concurrent read early.
    fn present_ignored(&self, mut attr: Attr) -> FileAttr {
        self.notify.forget_attributes(attr.ino);
        self.inodes.count_lookup(attr.ino);
        self.apply_uncommitted(&mut attr);
        file_attr(&attr)
    }

    /// Undoes the lookup count of a row that did not fit in the reply.
    pub(crate) fn take_back_row(&self, row: &Row<'_>) {
        if !row.dot {
            self.forget(row.attr.ino, 1);
        }
    }
}
