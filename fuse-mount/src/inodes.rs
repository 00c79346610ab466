//! Tracks the inodes that the kernel references and the file versions in its caches.
//!
//! Close-to-open consistency relies on two values per inode. `told` is the version in the attributes last sent to the
//! kernel. `data` is the content version in the page cache, or `None` if unknown. An open keeps cached pages only if
//! `data` matches the NameNode's current version.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::convert::{file_attr, partial_file_attr};
use crate::hash::HashMap;
use crate::kernel_permissions::{Difference, KernelPermissions};
use crate::page_cache::kernel_size::KernelSize;
use crate::page_cache::overtaking_reads::OvertakingReads;
use boomfs_client::{Attr, Ino, Kind, LeasePeriod, WriteOutcome};
use fuser::{FileAttr, FileType};
use std::hash::BuildHasher;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// SQLite's WAL index. Each connection locks it, and maps it only later.
const SHARED_MEMORY_SUFFIX: &[u8] = b"-shm";
/// The kernel applies only one of several concurrent replies. A reply counts as concurrent with those of this period.
const REPLY_OVERLAP: Duration = Duration::from_secs(1);

/// The attributes that reveal a change to a file's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// [`Attr::contents`]. Only this field is reliable, because applications can set the times.
    pub contents: u64,
    /// Last change of contents, ns since the epoch.
    pub mtime_ns: i64,
    /// Length, bytes.
    pub size: u64,
}

impl Version {
    pub(crate) fn of(attr: &Attr) -> Version {
        Version {
            contents: attr.contents,
            mtime_ns: attr.mtime_ns,
            size: attr.size,
        }
    }
}

#[derive(Debug)]
struct Remembered {
    attr: Attr,
    /// The attributes have not changed since this time, or an earlier one.
    since: Instant,
}

#[derive(Debug, Default)]
struct Inode {
    /// The FUSE lookup count.
    lookups: u64,
    /// Open handles of this mount.
    opens: u64,
    told: Option<Version>,
    data: Option<u64>,
    /// The highest content version in any attributes, open or lock.
    newest: u64,
    /// The kernel has read or written since [`Inodes::record_reply`] last had its pages dropped.
    has_pages: bool,
    /// The kernel has read or written at some time.
    had_pages: bool,
    /// How often the kernel's caches were found to be stale. `told` and `data` change then, before the invalidation.
    outdated: u64,
    /// The value of `outdated` at the start of the last completed invalidation.
    invalidated: u64,
    /// The file has been read, or opened for reading, at some time.
    was_read: bool,
    /// When the kernel last read into its page cache.
    filled: Option<Instant>,
    permissions: KernelPermissions,
    size: KernelSize,
    /// Allocated on first use, and freed by the last close.
    overtaking: Option<Box<OvertakingReads>>,
    /// The last attributes of a directory or special file. The NameNode does not track opens of these, so they are
    /// needed for `fstat` after a removal.
    last: Option<Box<Remembered>>,
    /// The directory in which the kernel has its newest entry for the inode; 0 if unknown or a symbolic link.
    parent: Ino,
    /// The hash of that entry's name.
    name: u64,
    /// The kernel may also have an entry with an earlier name.
    has_other_entry: bool,
    /// When the inode was last seen without extended attributes.
    plain: Option<Instant>,
    /// When its attributes were last read from the NameNode, or it was last open.
    confirmed: Option<Instant>,
    /// When its attributes were last sent to the kernel, or it was last open.
    active: Option<Instant>,
    /// It is a regular file whose last attributes had one link.
    has_one_link: bool,
    /// This mount has removed its last name, and keeps it alive until the kernel forgets it.
    is_kept: bool,
    /// It has the name of a file that programs lock before they map it.
    is_shared_memory: bool,
    /// The inode may have set-id bits or file capabilities.
    privileged: bool,
    /// It was created as a temporary file in an overlayfs work directory and has no name yet.
    copy_up: bool,
    /// The thread that last removed its file capabilities.
    capability_remover: Option<u32>,
    /// The number of writes from mmap writeback.
    from_pages: u64,
    /// How many of those writes have been flushed to the replicas.
    pages_flushed: u64,
}

impl Inode {
    /// Returns since when the inode has had these attributes.
    fn remember(&mut self, attr: &Attr) -> Instant {
        let since = Instant::now();
        let last = self.last.get_or_insert_with(|| {
            Box::new(Remembered {
                attr: attr.clone(),
                since,
            })
        });
        if last.attr != *attr {
            (last.attr, last.since) = (attr.clone(), since);
        }
        last.since
    }

    /// Whether a program may be reading a cached last page whose padding these attributes would add to the file. New
    /// permissions take precedence, because the kernel ignores a reply that follows an invalidation.
    fn would_expose_padding(&self, attr: &Attr) -> bool {
        self.was_read
            && self.opens > 0
            && self.size.min() < attr.size
            && self.has_permissions_of(attr)
    }

    fn overtaking(&mut self) -> &mut OvertakingReads {
        self.overtaking.get_or_insert_default()
    }

    fn has_permissions_of(&self, attr: &Attr) -> bool {
        self.permissions.difference(attr) != Difference::Mode
    }

    fn record_size(&mut self, attr: &Attr, is_writer: bool) {
        let now = Instant::now();
        let active = self.active.replace(now);
        let idle_for = match self.opens {
            0 => active.map_or(Duration::MAX, |at| now - at),
            _ => Duration::ZERO,
        };
        if self.opens > 0 && !self.size.is_exactly(attr.size) {
            self.overtaking().reply_invalidates(now);
        }
        // A read in progress must notice the size that comes with new permissions.
        let has_precedence = self.opens > 0 && !self.has_permissions_of(attr);
        if is_writer || has_precedence || idle_for >= REPLY_OVERLAP {
            self.size.raised(attr.size, now);
        }
        self.size.offered(attr.size, idle_for, now);
    }

    /// Whether the page cache is known to be valid for this content version.
    fn holds(&self, contents: u64, turn: Option<LeasePeriod>) -> bool {
        self.data
            .is_some_and(|data| is_current(data, contents, turn))
    }

    /// Whether the kernel may hold pages that another mount has overwritten. Pages of an unknown version are no older
    /// than the attributes given last.
    fn is_stale(&self, contents: u64, turn: Option<LeasePeriod>) -> bool {
        let told = self.told.filter(|_| self.has_pages);
        let cached = self.data.or(told.map(|told| told.contents));
        cached.is_some_and(|cached| !is_current(cached, contents, turn))
    }
}

/// Whether two versions are equal, or differ only by this mount's writes under its current lease.
fn is_current(cached: u64, contents: u64, turn: Option<LeasePeriod>) -> bool {
    cached == contents || turn.is_some_and(|turn| turn.begun <= cached.min(contents))
}

/// Cache instructions for the kernel at open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenAdvice {
    /// The cached pages are current.
    pub keep_cache: bool,
    /// The cached attributes may be stale.
    pub forget_attributes: bool,
}

/// Boxed, because the spare capacity of a table with millions of inodes would otherwise double its memory.
type Table = HashMap<Ino, Box<Inode>>;

/// All inodes that the kernel knows or has open.
#[derive(Debug, Default)]
pub(crate) struct Inodes {
    table: Mutex<Table>,
    /// The inodes with `is_kept`, and those that have had it since [`Inodes::kept`] was last called.
    kept: Mutex<Vec<Ino>>,
}

impl Inodes {
    fn with<T>(&self, act: impl FnOnce(&mut Table) -> T) -> T {
        act(&mut self.table.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records attributes that are about to be sent to the kernel. `looked_up` increments the lookup count, and `turn`
    /// is this mount's current write lease. Returns true if the page cache must be invalidated.
    pub(crate) fn record_reply(
        &self,
        attr: &Attr,
        looked_up: bool,
        turn: Option<LeasePeriod>,
    ) -> bool {
        let (ino, version) = (attr.ino, Version::of(attr));
        self.with(|table| {
            if !looked_up && !table.contains_key(&ino) {
                return false;
            }
            let inode = table.entry(ino).or_default();
            inode.lookups = inode.lookups.saturating_add(u64::from(looked_up));
            let stale = inode.is_stale(version.contents, turn);
            inode.has_pages &= !stale;
            inode.outdated += u64::from(stale && inode.opens > 0);
            let is_quiet = inode.told == Some(version)
                && turn.is_none()
                && inode.invalidated == inode.outdated;
            inode.told = Some(version);
            inode.newest = inode.newest.max(version.contents);
            inode.record_size(attr, turn.is_some());
            inode.permissions.offered(attr, is_quiet, Instant::now());
            inode.has_one_link = attr.kind == Kind::File && attr.nlink == 1;
            inode.copy_up &= attr.nlink == 0;
            inode.confirmed = Some(Instant::now());
            inode.plain = inode.confirmed.filter(|_| !attr.extended);
            inode.privileged = attr.extended || attr.mode & 0o6000 != 0;
            if !matches!(attr.kind, Kind::File | Kind::Symlink) {
                inode.remember(attr);
            }
            // A reply may predate the last commit.
            let newest = |data: u64| data.max(version.contents);
            inode.data = inode.data.filter(|_| !stale).map(newest);
            stale && inode.opens > 0
        })
    }

    /// Records that an earlier process has opened a file, so that the kernel may have anything cached.
    pub(crate) fn inherit_open(&self, ino: Ino) {
        self.with(|table| {
            let inode = table.entry(ino).or_default();
            inode.lookups = inode.lookups.max(1);
            (inode.has_pages, inode.had_pages) = (true, true);
            (inode.was_read, inode.privileged) = (true, true);
        });
    }

    /// Records that an earlier process has kept a removed file alive.
    pub(crate) fn inherit_unlinked(&self, ino: Ino) {
        self.with(|table| {
            let inode = table.entry(ino).or_default();
            (inode.lookups, inode.has_one_link) = (1, true);
        });
        self.keep_unlinked(ino);
    }

    /// Counts a reference that the kernel takes without attributes.
    pub(crate) fn count_lookup(&self, ino: Ino) {
        self.with(|table| table.entry(ino).or_default().lookups += 1);
    }

    /// Records that the attributes given last were requested at this earlier time.
    pub(crate) fn backdate(&self, ino: Ino, at: Instant) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                inode.confirmed = Some(at);
                inode.plain = inode.plain.and(Some(at));
            }
        });
    }

    /// Records that the kernel is told of an entry in `parent`.
    pub(crate) fn placed(&self, attr: &FileAttr, parent: Ino, name: &[u8]) {
        let ino = Ino(attr.ino.0);
        if attr.kind != FileType::Symlink {
            self.moved(ino, None, parent, name);
        }
        if attr.kind != FileType::Directory && name.ends_with(SHARED_MEMORY_SUFFIX) {
            self.with(|table| table.entry(ino).or_default().is_shared_memory = true);
        }
    }

    /// Whether a file counts as mapped as soon as it is locked (S33).
    pub(crate) fn is_shared_memory(&self, ino: Ino) -> bool {
        self.with(|table| table.get(&ino).is_some_and(|inode| inode.is_shared_memory))
    }

    /// Records that the kernel moves an inode to `to`; with `from`, only if it has its entry there.
    pub(crate) fn moved(&self, ino: Ino, from: Option<Ino>, to: Ino, name: &[u8]) {
        self.with(|table| {
            let name = table.hasher().hash_one(name);
            let inode = table.get_mut(&ino);
            if let Some(inode) = inode.filter(|inode| from.is_none_or(|from| from == inode.parent))
            {
                let is_placed = from.is_none() && inode.parent != Ino::default();
                inode.has_other_entry |= is_placed && (inode.parent, inode.name) != (to, name);
                (inode.parent, inode.name) = (to, name);
            }
        });
    }

    /// The inode that the kernel was last told to have this name. A regular file's attributes are incomplete. Scans all
    /// inodes.
    pub(crate) fn known_entry(&self, parent: Ino, name: &[u8]) -> Option<FileAttr> {
        self.with(|table| {
            let entry = (parent, table.hasher().hash_one(name));
            let named = table
                .iter()
                .filter(|(_, inode)| (inode.parent, inode.name) == entry && !inode.is_kept);
            let (ino, inode) = named.max_by_key(|(_, inode)| inode.confirmed)?;
            Some(match &inode.last {
                Some(last) => file_attr(&last.attr),
                None => {
                    let told = inode.permissions.told?;
                    partial_file_attr(*ino, inode.told?.size, [told.mode, told.uid, told.gid])
                }
            })
        })
    }

    /// Since when a directory is known to have had these attributes, and therefore the same entries.
    pub(crate) fn unchanged_since(&self, attr: &Attr) -> Option<Instant> {
        self.with(|table| Some(table.get_mut(&attr.ino)?.remember(attr)))
    }

    /// Records that this mount has removed a name of a file. Returns true if it must keep the file alive until
    /// [`Inodes::forget`] returns true.
    pub(crate) fn keep_unlinked(&self, ino: Ino) -> bool {
        let is_new = self.with(|table| {
            let last_link = table
                .get_mut(&ino)
                .filter(|inode| inode.has_one_link && inode.lookups > 0);
            last_link.is_some_and(|inode| !std::mem::replace(&mut inode.is_kept, true))
        });
        if is_new {
            self.kept
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(ino);
        }
        is_new
    }

    /// The files that this mount keeps alive.
    pub(crate) fn kept(&self) -> Vec<Ino> {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.retain(|ino| self.is_kept(*ino));
        kept.clone()
    }

    /// Stops keeping a file that the kernel may reference only through an outdated name. Returns true if it was kept.
    pub(crate) fn release_renamed(&self, ino: Ino) -> bool {
        self.with(|table| {
            let renamed = table.get_mut(&ino).filter(|inode| inode.has_other_entry);
            renamed.is_some_and(|inode| std::mem::take(&mut inode.is_kept))
        })
    }

    pub(crate) fn is_kept(&self, ino: Ino) -> bool {
        self.with(|table| table.get(&ino).is_some_and(|inode| inode.is_kept))
    }

    /// Whether the kernel has its entry for a directory in another parent than this one.
    pub(crate) fn is_elsewhere(&self, dir: Ino, parent: Ino) -> bool {
        let known = self.with(|table| table.get(&dir).map(|inode| inode.parent));
        known.is_some_and(|known| known != Ino::default() && known != parent)
    }

    /// Whether the kernel references an inode, and was last given this name for it.
    pub(crate) fn has_entry(&self, ino: Ino, parent: Ino, name: &[u8]) -> bool {
        self.with(|table| {
            let entry = (parent, table.hasher().hash_one(name));
            table
                .get(&ino)
                .is_some_and(|inode| (inode.parent, inode.name) == entry)
        })
    }

    /// Whether the kernel holds a reference to an inode.
    pub(crate) fn is_known(&self, ino: Ino) -> bool {
        self.with(|table| table.contains_key(&ino))
    }

    /// Whether the kernel may know attributes that are newer than those requested at this time.
    pub(crate) fn has_newer(&self, ino: Ino, than: Instant) -> bool {
        self.with(|table| {
            table
                .get(&ino)
                .is_some_and(|inode| inode.opens > 0 || inode.confirmed > Some(than))
        })
    }

    /// A program has opened a file for reading.
    pub(crate) fn will_read(&self, ino: Ino) {
        self.with(|table| table.entry(ino).or_default().was_read = true);
    }

    /// Whether the kernel has read into the page cache of a file within this time.
    pub(crate) fn was_filled(&self, ino: Ino, within: Duration) -> bool {
        let filled = self.with(|table| table.get(&ino)?.filled);
        filled.is_some_and(|at| at.elapsed() < within)
    }

    /// The kernel reads a file; with `is_cached`, into its page cache.
    pub(crate) fn reading(&self, ino: Ino, is_cached: bool) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                (inode.has_pages, inode.had_pages) = (true, true);
                inode.was_read = true;
                inode.filled = is_cached.then(Instant::now).or(inode.filled);
            }
        });
    }

    pub(crate) fn would_expose_padding(&self, attr: &Attr) -> bool {
        self.with(|table| {
            table
                .get(&attr.ino)
                .is_some_and(|inode| inode.would_expose_padding(attr))
        })
    }

    /// Whether attributes have an earlier version of an open file, and no other permissions.
    pub(crate) fn is_superseded(&self, attr: &Attr) -> bool {
        self.with(|table| {
            let open = table.get(&attr.ino).filter(|inode| inode.opens > 0);
            open.is_some_and(|inode| attr.contents < inode.newest && inode.has_permissions_of(attr))
        })
    }

    /// Whether the kernel may have pages of a file.
    pub(crate) fn has_pages(&self, ino: Ino) -> bool {
        self.with(|table| table.get(&ino).is_some_and(|inode| inode.has_pages))
    }

    /// The version that the kernel was given last.
    pub(crate) fn last_reported(&self, ino: Ino) -> Option<Version> {
        self.with(|table| table.get(&ino)?.told)
    }

    /// The size in the attributes that the kernel was given last.
    pub(crate) fn last_reported_size(&self, ino: Ino) -> Option<u64> {
        Some(self.last_reported(ino)?.size)
    }

    /// Whether the inode was seen without extended attributes within `ttl`.
    pub(crate) fn is_plain(&self, ino: Ino, ttl: Duration) -> bool {
        let plain = self.with(|table| table.get(&ino)?.plain);
        plain.is_some_and(|since| since.elapsed() < ttl)
    }

    /// Records that the inode has no extended attributes.
    pub(crate) fn found_plain(&self, ino: Ino) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                inode.plain = Some(Instant::now());
            }
        });
    }

    /// Whether the file may have set-id bits or capabilities.
    pub(crate) fn may_be_privileged(&self, ino: Ino) -> bool {
        self.with(|table| table.get(&ino).is_none_or(|inode| inode.privileged))
    }

    /// Notes set-id bits or capabilities in attributes that are not passed to the kernel.
    pub(crate) fn note_privileges(&self, attr: &Attr) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&attr.ino) {
                inode.privileged |= attr.extended || attr.mode & 0o6000 != 0;
            }
        });
    }

    /// Marks a temporary file into which overlayfs copies a lower file.
    pub(crate) fn mark_copy_up(&self, ino: Ino) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                inode.copy_up = true;
            }
        });
    }

    pub(crate) fn is_copy_up(&self, ino: Ino) -> bool {
        self.with(|table| table.get(&ino).is_some_and(|inode| inode.copy_up))
    }

    /// Records which thread removed a file's capabilities, and returns the previous record.
    pub(crate) fn replace_capability_remover(&self, ino: Ino, thread: Option<u32>) -> Option<u32> {
        self.with(|table| std::mem::replace(&mut table.get_mut(&ino)?.capability_remover, thread))
    }

    pub(crate) fn permissions(&self, ino: Ino) -> KernelPermissions {
        self.with(|table| Some(table.get(&ino)?.permissions))
            .unwrap_or_default()
    }

    /// Records that the kernel's attributes were invalidated, so that it will fetch these permissions or later ones.
    pub(crate) fn permissions_invalidated(&self, attr: &Attr) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&attr.ino) {
                inode.permissions.offered(attr, false, Instant::now());
                inode.plain = inode.plain.filter(|_| !attr.extended);
            }
        });
    }

    /// Whether the kernel was last told that a directory has no permission bits.
    pub(crate) fn has_no_permissions(&self, dir: Ino) -> bool {
        self.with(|table| Some(table.get(&dir)?.last.as_ref()?.attr.mode & 0o777)) == Some(0)
    }

    /// Records that the file has no set-id bits or capabilities.
    pub(crate) fn found_unprivileged(&self, ino: Ino) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                inode.privileged = false;
            }
        });
    }

    /// Attributes for a removed directory or special file that the kernel still references.
    pub(crate) fn removed(&self, ino: Ino) -> Option<Attr> {
        let last = self.with(|table| Some(table.get(&ino)?.last.as_ref()?.attr.clone()))?;
        Some(Attr {
            nlink: 0,
            size: 0,
            ..last
        })
    }

    /// Returns true if this was the kernel's last reference to a file that the mount has kept alive.
    pub(crate) fn forget(&self, ino: Ino, lookups: u64) -> bool {
        self.with(|table| {
            let was_kept = table.get_mut(&ino).is_some_and(|inode| {
                inode.lookups = inode.lookups.saturating_sub(lookups);
                inode.lookups == 0 && std::mem::take(&mut inode.is_kept)
            });
            drop_unused(table, ino);
            was_kept
        })
    }

    /// Counts a new handle. Must be paired with [`Inodes::closed`].
    pub(crate) fn opening(&self, ino: Ino) {
        self.with(|table| table.entry(ino).or_default().opens += 1);
    }

    /// The number of handles, including opens in progress.
    pub(crate) fn opens(&self, ino: Ino) -> u64 {
        self.with(|table| table.get(&ino).map_or(0, |inode| inode.opens))
    }

    /// Whether any process may have a descriptor. Only those of regular files are counted.
    pub(crate) fn may_be_open(&self, ino: Ino) -> bool {
        self.with(|table| {
            let inode = table.get(&ino);
            inode.is_some_and(|inode| inode.opens > 0 || inode.last.is_some())
        })
    }

    /// Records the version found at open. `fresh` means that the open created or truncated the file, so no pages are
    /// cached. `turn` is this mount's current write lease.
    pub(crate) fn opened(
        &self,
        ino: Ino,
        version: Version,
        fresh: bool,
        turn: Option<LeasePeriod>,
    ) -> OpenAdvice {
        self.with(|table| {
            let inode = table.entry(ino).or_default();
            let advice = OpenAdvice {
                keep_cache: fresh || inode.holds(version.contents, turn),
                // An earlier process may have given them.
                forget_attributes: inode.told.map_or(!fresh, |told| {
                    told != version || inode.size.min() < version.size
                }),
            };
            if !advice.keep_cache {
                inode.overtaking().reply_invalidates(Instant::now());
            }
            inode.data = Some(version.contents);
            inode.told = Some(version);
            inode.newest = inode.newest.max(version.contents);
            inode.outdated +=
                u64::from(!advice.keep_cache && (inode.had_pages || advice.forget_attributes));
            advice
        })
    }

    pub(crate) fn closed(&self, ino: Ino) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                inode.opens = inode.opens.saturating_sub(1);
                if inode.opens == 0 {
                    inode.size.closed();
                    inode.overtaking.take_if(|reads| !reads.is_invalidating());
                    // Either an open has dropped the pages, or `data` makes the next one do so.
                    inode.invalidated = inode.outdated;
                }
                inode.confirmed = Some(Instant::now());
                inode.active = inode.confirmed;
            }
            drop_unused(table, ino);
        });
    }

    /// Records a write through the page cache. Returns true if the cache must be invalidated, because another mount
    /// changed the file before this one acquired the lease.
    pub(crate) fn wrote(&self, ino: Ino, wrote: &WriteOutcome) -> bool {
        let contents = wrote.turn.contents;
        self.with(|table| {
            let Some(inode) = table.get_mut(&ino) else {
                return false;
            };
            let stale = inode.is_stale(contents, Some(wrote.turn));
            (inode.has_pages, inode.had_pages) = (true, true);
            inode.data = inode.data.filter(|_| !stale).and(Some(contents));
            inode.told = Some(Version {
                contents,
                mtime_ns: wrote.mtime_ns,
                size: wrote.size,
            });
            stale
        })
    }

    /// Counts a write from mmap writeback.
    pub(crate) fn wrote_pages(&self, ino: Ino) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                inode.from_pages += 1;
            }
        });
    }

    /// The total number of mmap writes, if any are unflushed.
    pub(crate) fn unflushed_pages(&self, ino: Ino) -> Option<u64> {
        self.with(|table| {
            let inode = table.get(&ino)?;
            (inode.from_pages > inode.pages_flushed).then_some(inode.from_pages)
        })
    }

    /// Marks the first `count` mmap writes as flushed. More may have arrived during the flush.
    pub(crate) fn mark_pages_flushed(&self, ino: Ino, count: u64) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                inode.pages_flushed = inode.pages_flushed.max(count);
            }
        });
    }

    /// Advances the cached versions after this mount commits its writes.
    pub(crate) fn committed(&self, ino: Ino, turn: LeasePeriod) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                let LeasePeriod { begun, contents } = turn;
                let now = |known| match (begun..=contents).contains(&known) {
                    true => contents,
                    false => known,
                };
                inode.data = inode.data.map(now);
                inode.told = inode.told.map(|told| Version {
                    contents: now(told.contents),
                    ..told
                });
            }
        });
    }

    /// Records the version found after taking a file lock. Returns true if the kernel's caches may be stale.
    pub(crate) fn locked(&self, attr: &Attr, turn: Option<LeasePeriod>) -> bool {
        let version = Version::of(attr);
        self.with(|table| {
            let Some(inode) = table.get_mut(&attr.ino) else {
                return false;
            };
            let is_known = inode.told == Some(version) && inode.holds(version.contents, turn);
            (inode.told, inode.data) = (Some(version), Some(version.contents));
            inode.newest = inode.newest.max(version.contents);
            inode.outdated += u64::from(!is_known);
            inode.invalidated < inode.outdated
        })
    }

    /// Calls `act` with the current time and the table locked. `None` if the inode is unknown.
    pub(crate) fn with_size<T>(
        &self,
        ino: Ino,
        act: impl FnOnce(&mut KernelSize, Instant) -> T,
    ) -> Option<T> {
        self.with(|table| Some(act(&mut table.get_mut(&ino)?.size, Instant::now())))
    }

    /// Like [`Inodes::with_size`].
    pub(crate) fn with_overtaking<T>(
        &self,
        ino: Ino,
        act: impl FnOnce(&mut OvertakingReads, Instant) -> T,
    ) -> Option<T> {
        self.with(|table| Some(act(table.get_mut(&ino)?.overtaking(), Instant::now())))
    }

    /// The kernel's size of a file is now at least `end`.
    pub(crate) fn kernel_extended(&self, ino: Ino, end: u64) {
        self.with_size(ino, |size, now| size.raised(end, now));
    }

    /// A lower bound of the kernel's size of a file.
    pub(crate) fn kernel_size(&self, ino: Ino) -> u64 {
        self.with(|table| table.get(&ino).map_or(0, |inode| inode.size.min()))
    }

    /// Whether a file is longer than the kernel was last told.
    pub(crate) fn has_grown(&self, attr: &Attr) -> bool {
        self.with(|table| {
            table
                .get(&attr.ino)
                .is_some_and(|inode| inode.size.min() < attr.size)
        })
    }

    /// Whether the caches of an open file were found to be stale, and their invalidation is not known to be complete.
    pub(crate) fn awaits_invalidation(&self, ino: Ino) -> bool {
        self.with(|table| {
            table
                .get(&ino)
                .is_some_and(|inode| inode.invalidated < inode.outdated)
        })
    }

    /// Records that `send` invalidates the kernel's attributes and pages.
    pub(crate) fn invalidate(&self, ino: Ino, send: impl FnOnce()) {
        let outdated = self.with(|table| table.get(&ino).map_or(0, |inode| inode.outdated));
        send();
        self.with(|table| {
            // The inode may have been forgotten and looked up again.
            if let Some(inode) = table.get_mut(&ino) {
                inode.invalidated = outdated.clamp(inode.invalidated, inode.outdated);
            }
        });
    }

    /// Marks the version in the page cache as unknown.
    pub(crate) fn forget_version(&self, ino: Ino) {
        self.with(|table| {
            if let Some(inode) = table.get_mut(&ino) {
                inode.data = None;
            }
        });
    }

    #[cfg(test)]
    fn len(&self) -> usize {
        self.with(|table| table.len())
    }
}

fn drop_unused(table: &mut Table, ino: Ino) {
    if table
        .get(&ino)
        .is_some_and(|inode| inode.lookups == 0 && inode.opens == 0)
    {
        table.remove(&ino);
    }
}

#[cfg(test)]
mod tests;
