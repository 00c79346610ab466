//! State shared by all requests of a mount.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::cached_names::dentries::{Dentries, Entry};
use crate::cached_names::lock_grants::LockGrants;
use crate::cached_names::lookup_errors::LookupErrors;
use crate::cached_names::retries::Retries;
use crate::cached_names::substitutes::Substitutes;
use crate::calls::counters::Counters;
use crate::calls::pending::Pending;
use crate::calls::requests::Requests;
use crate::convert;
use crate::directories::dirs::{Listings, OpenDir};
use crate::directories::prefetch::{Fetched, Prefetched, Touched};
use crate::directories::scans::Scans;
use crate::inodes::Inodes;
use crate::kernel::notify::Notify;
use crate::open_files::deferred::DeferredFlushes;
use crate::open_files::handles::{Handles, OpenFile, Releasing};
use crate::open_files::lock_cover::LockCover;
use crate::open_files::unreleased::Unreleased;
use crate::page_cache::clean_pages::CleanPages;
use crate::page_cache::fills::Fills;
use boomfs_client::{At, Attr, Client, Ino, Kind, LeasePeriod};
use fuser::{Errno, FileAttr};
use rustix::io::Errno as Number;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Mutex;

/// A mount's client, handles and record of the kernel's caches.
pub(crate) struct State {
    pub client: Client,
    pub runtime: Handle,
    /// How long the kernel may cache directory entries and attributes.
    pub ttl: Duration,
    /// Every write is on disk when it returns.
    pub sync: bool,
    /// Existing directories can be delegated.
    pub delegates_all: bool,
    /// Reads update `atime`.
    pub sets_atime: bool,
    pub inodes: Arc<Inodes>,
    pub dentries: Dentries,
    pub substitutes: Substitutes,
    pub files: Handles<OpenFile>,
    pub fills: Fills,
    pub clean_pages: CleanPages,
    pub releasing: Releasing,
    pub deferred: DeferredFlushes,
    pub dirs: Handles<OpenDir>,
    pub listings: Listings,
    prefetched: std::sync::Mutex<Prefetched>,
    scans: std::sync::Mutex<Scans>,
    /// When the NameNode last refused the conditions of a command although they held.
    conditions_refused: std::sync::Mutex<Option<Instant>>,
    pub lock_grants: LockGrants,
    pub lock_cover: LockCover,
    pub unreleased: Unreleased,
    pub requests: Arc<Requests>,
    /// The files that this mount is unlinking or replacing; the kernel allows one such call per file. An open that
    /// overlaps it may find that its name is gone, although the kernel's entry was current.
    pub removals: Pending<Option<Ino>>,
    pub retries: Retries,
    pub lookup_errors: LookupErrors,
    /// The parent of each directory at the last search for a file handle. These are hints, verified before use.
    pub parents: Mutex<HashMap<Ino, Ino>>,
    pub notify: Notify,
    pub running: Arc<Counters>,
    /// Held while closing all handles at unmount.
    pub closing: Mutex<()>,
    /// The open files are being closed, although programs may still use the detached mount.
    pub refuses_changes: AtomicBool,
    /// The kernel has forwarded a syncfs(2).
    pub receives_syncfs: AtomicBool,
    changes: AtomicU64,
    flushed: AtomicU64,
    ended: AtomicBool,
}

impl State {
    pub(crate) fn new(client: Client, runtime: Handle, ttl: Duration, sync: bool) -> State {
        let inodes = Arc::<Inodes>::default();
        // The kernel references the root without having looked it up.
        inodes.count_lookup(Ino::ROOT);
        let requests = Arc::new(Requests::new(client.io().1 == Duration::MAX));
        State {
            client,
            runtime,
            ttl,
            sync,
            delegates_all: false,
            sets_atime: false,
            inodes: inodes.clone(),
            dentries: Dentries::new(ttl),
            substitutes: Substitutes::default(),
            files: Handles::default(),
            fills: Fills::new(),
            clean_pages: CleanPages::default(),
            releasing: Releasing::default(),
            deferred: DeferredFlushes::default(),
            dirs: Handles::default(),
            listings: Listings::default(),
            prefetched: std::sync::Mutex::default(),
            scans: std::sync::Mutex::default(),
            conditions_refused: std::sync::Mutex::default(),
            lock_grants: LockGrants::default(),
            lock_cover: LockCover::new(),
            unreleased: Unreleased::default(),
            requests,
            removals: Pending::new(),
            retries: Retries::default(),
            lookup_errors: LookupErrors::default(),
            parents: Mutex::default(),
            notify: Notify::new(inodes),
            running: Arc::default(),
            closing: Mutex::default(),
            refuses_changes: AtomicBool::new(false),
            receives_syncfs: AtomicBool::new(false),
            changes: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            ended: AtomicBool::new(false),
        }
    }

    /// Whether the kernel has closed the FUSE connection.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
        self.requests.end();
    }

    /// How many writers have been closed successfully: the progress of an unmount.
    pub(crate) fn flushed(&self) -> u64 {
        self.flushed.load(Ordering::Relaxed)
    }

    pub(crate) fn count_flushed(&self) {
        self.flushed.fetch_add(1, Ordering::Relaxed);
    }

    /// The stamp of a request that is sent now.
    pub(crate) fn now(&self) -> Fetched {
        Fetched {
            at: Instant::now(),
            changes: self.changes.load(Ordering::SeqCst),
        }
    }

    pub(crate) fn prefetched(&self) -> MutexGuard<'_, Prefetched> {
        self.prefetched
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn scans(&self) -> MutexGuard<'_, Scans> {
        self.scans.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn conditions_refused(&self) -> MutexGuard<'_, Option<Instant>> {
        self.conditions_refused
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Invalidates the attributes in buffered and prefetched directory pages.
    pub(crate) fn changed(&self) {
        self.changed_only(None);
    }

    /// Like [`State::changed`]. If everything that the change has touched is known, other prefetched entries stay.
    pub(crate) fn changed_only(&self, touched: Option<&[Touched<'_>]>) {
        let mut prefetched = self.prefetched();
        let changes = self.changes.fetch_add(1, Ordering::SeqCst) + 1;
        prefetched.invalidate(touched, changes);
    }

    /// Applies uncommitted local writes to `attr`, since the kernel rereads the size right after a write. Returns this
    /// mount's write lease, if any.
    pub(crate) fn apply_uncommitted(&self, attr: &mut Attr) -> Option<LeasePeriod> {
        if attr.kind != Kind::File {
            return None;
        }
        let turn = self.client.lay_over(attr);
        // The lease ends before its release returns. A version from that last commit is not another mount's.
        if let Some(ended) = self.releasing.last_turn(attr.ino) {
            self.inodes.committed(attr.ino, ended);
        }
        turn
    }

    /// Prepares attributes for a reply. `looked_up` increments the lookup count, which must happen before the reply
    /// because FORGET can follow immediately.
    pub(crate) fn present(&self, mut attr: Attr, looked_up: bool) -> FileAttr {
        if self.outdates_pages(&mut attr, looked_up) {
            self.notify.drop_pages(attr.ino);
        }
        convert::file_attr(&attr)
    }

    /// As [`State::present`], for a name that this mount has just created.
    pub(crate) fn present_entry(&self, at: &At, attr: Attr, asked: Instant) -> FileAttr {
        let shown = self.present(attr, true);
        self.record_entry(at.base, name_of(at), &shown, asked);
        shown
    }

    /// Records a name that is given to the kernel. Returns the other inode that it led to before, if any.
    pub(crate) fn record_entry(
        &self,
        dir: Ino,
        name: &[u8],
        attr: &FileAttr,
        fetched: Instant,
    ) -> Option<Ino> {
        self.inodes.placed(attr, dir, name);
        self.dentries
            .record_reply(dir, name, Some(Entry::of(attr, fetched)))
    }

    /// How long the kernel may cache the name that was just recorded, if it may cache the attributes for `ttl`.
    pub(crate) fn entry_ttl(&self, attr: &FileAttr, ttl: Duration) -> Duration {
        match convert::is_checked_later(attr) && self.dentries.may_cache(Ino(attr.ino.0)) {
            true => ttl,
            false => Duration::ZERO,
        }
    }

    /// As [`State::present`], for a lookup of attributes that were requested earlier. Returns their remaining timeout.
    pub(crate) fn present_fetched(&self, attr: Attr, at: Instant) -> (FileAttr, Duration) {
        let shown = self.present(attr, true);
        self.inodes.backdate(Ino(shown.ino.0), at);
        (shown, self.ttl.saturating_sub(at.elapsed()))
    }

    /// As [`State::present`], for `getattr`: stale pages are gone before the caller sees the new attributes.
    pub(crate) async fn present_revalidated(&self, mut attr: Attr) -> FileAttr {
        if self.inodes.last_reported_size(attr.ino) != Some(attr.size) {
            // The kernel drops its pages when it learns a new size, and an invalidation now would make it ignore that
            // size.
            return self.present(attr, false);
        }
        // A single descriptor's own open has dropped the pages.
        if self.outdates_pages(&mut attr, false) || self.inodes.opens(attr.ino) > 1 {
            self.finish_invalidation(attr.ino).await;
        }
        convert::file_attr(&attr)
    }

    /// Drops stale pages, including those that a concurrent request has found and may not have dropped yet.
    pub(crate) async fn finish_invalidation(&self, ino: Ino) {
        if self.inodes.awaits_invalidation(ino) {
            self.client.forget_places(ino);
            self.notify.drop_pages_first(ino).await;
        }
    }

    /// Records attributes as given to the kernel. True if its pages must be dropped.
    fn outdates_pages(&self, attr: &mut Attr, looked_up: bool) -> bool {
        let turn = self.apply_uncommitted(attr);
        let stale = self.inodes.record_reply(attr, looked_up, turn);
        if stale {
            self.client.forget_places(attr.ino);
        }
        stale
    }
}

/// A name in a directory.
///
/// # Errors
/// ENAMETOOLONG: the kernel does not enforce `NAME_MAX`.
pub(crate) fn name_at(parent: Ino, name: &OsStr) -> Result<At, Errno> {
    if name.len() > convert::NAME_MAX {
        return Err(Errno::ENAMETOOLONG);
    }
    Ok(At {
        base: parent,
        path: vec![name.as_bytes().to_vec()],
    })
}

/// The name of such a place.
pub(crate) fn name_of(at: &At) -> &[u8] {
    at.path.first().map_or(&[], Vec::as_slice)
}

/// The inode itself.
pub(crate) fn inode_at(ino: Ino) -> At {
    At {
        base: ino,
        path: Vec::new(),
    }
}

pub(crate) fn failed(what: &'static str, error: &boomfs_client::Error) -> Errno {
    let number = error.errno();
    // Routine errors do not merit a warning.
    let usual = [
        Number::NOENT,
        Number::EXIST,
        Number::ACCESS,
        Number::PERM,
        Number::NOTDIR,
        Number::ISDIR,
        Number::NOTEMPTY,
        Number::INVAL,
        Number::NAMETOOLONG,
        Number::STALE,
        Number::XDEV,
        Number::LOOP,
        Number::MLINK,
        Number::NODATA,
        Number::OPNOTSUPP,
        Number::RANGE,
    ];
    if usual.iter().any(|usual| usual.raw_os_error() == number) {
        tracing::trace!(what, %error);
    } else {
        tracing::warn!(what, number, %error, "a FUSE request failed");
    }
    convert::errno(number)
}

/// Like [`failed`], for a request by inode number. ENOENT becomes ESTALE, so that the kernel repeats the lookup and
/// finds any replacement that another mount created.
pub(crate) fn failed_inode(what: &'static str, error: &boomfs_client::Error) -> Errno {
    if error.errno() == Number::NOENT.raw_os_error() {
        Errno::ESTALE
    } else {
        failed(what, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_have_255_bytes() {
        let longest = "x".repeat(255);
        assert_eq!(
            name_at(Ino(1), OsStr::new(&longest)).unwrap().path,
            [longest.as_bytes()]
        );
        assert_eq!(
            name_at(Ino(1), OsStr::new(&"x".repeat(256))),
            Err(Errno::ENAMETOOLONG)
        );
    }
}
