//! Disk space accounting and the trash.
//!
//! Deleted replicas stay in the trash for ten minutes, as a safeguard against mistakes. They count as free space,
//! because the oldest are purged whenever space is needed. So do the bytes that a compaction of segments can free.
//!
//! A disk can have free bytes but no inodes or quota left. Small blocks then stay in the journal, and the DataNode
//! reports little free space, so that NameNodes place blocks elsewhere.

use super::checkpoint::ns;
use super::journal::{Record, STEP};
use super::layout::{CHUNK64, LinkName, Paths};
use super::segments::Pressure;
use crate::errno::{ENOSPC, Res, fail};
use crate::error::Error;
use crate::mutex::lock;
use boomfs_io::{Io, Space, is_full, is_shortage};
use boomfs_wire::{BlockId, DiskState, Generation};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Trash retention, on the monotonic clock. It starts over when the DataNode restarts.
pub(super) const KEPT: Duration = Duration::from_secs(600);
/// The trash is purged early to keep this fraction of the capacity free, up to [`MAX_READY`].
const READY_PART: u64 = 32;
const MAX_READY: u64 = 1 << 30;
/// Free space is measured again before this fraction of it is used, so this many DataNodes can share a disk.
const SHARERS: u64 = 8;
/// Inodes that replicas leave for journals and for a NameNode on the same disk.
const RESERVED_INODES: u64 = 32;
/// Below this many free inodes, the count is refreshed before each allocation.
const FEW_INODES: u64 = 4096;
/// Bytes of new replicas that a DataNode offers to hold in its journal while it cannot create files.
const JOURNAL_ALLOWANCE: u64 = 32 << 20;

/// A trash entry, ordered by deletion time. All fields are encoded in its file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TrashEntry {
    /// When it was deleted, ms since the epoch.
    ms: i64,
    block: BlockId,
    generation: Generation,
    /// The space that purging it frees.
    bytes: u64,
    /// It is not the replica, but one of its links.
    link: Option<LinkName>,
}

impl TrashEntry {
    fn name(&self) -> String {
        let TrashEntry {
            ms,
            block,
            generation,
            bytes,
            link,
        } = self;
        let suffix = link.map(|link| link.suffix()).unwrap_or_default();
        format!("{ms}.{:016x}.{}.{bytes}{suffix}", block.0, generation.0)
    }

    fn parse(name: &str) -> Option<TrashEntry> {
        let (name, link) = LinkName::split(name);
        let mut parts = name.split('.');
        let thrown = TrashEntry {
            ms: parts.next()?.parse().ok()?,
            block: BlockId(u64::from_str_radix(parts.next()?, 16).ok()?),
            generation: Generation(parts.next()?.parse().ok()?),
            bytes: parts.next()?.parse().ok()?,
            link,
        };
        parts.next().is_none().then_some(thrown)
    }
}

/// A trash entry that is exempt from purging, because its replica is being recovered.
pub(super) struct Withdrawn {
    pub path: PathBuf,
    entry: TrashEntry,
}

impl Withdrawn {
    pub(crate) fn block(&self) -> BlockId {
        self.entry.block
    }

    pub(crate) fn link(&self) -> Option<LinkName> {
        self.entry.link
    }
}

#[derive(Debug, Default)]
struct Level {
    /// The last measurement, minus later allocations.
    disk: Space,
    /// Bytes allocated since the last measurement.
    taken: u64,
    /// Bytes used by replicas.
    used: u64,
    /// Trash entries, with the start of their retention in monotonic ns.
    thrown: BTreeSet<(u64, TrashEntry)>,
    /// The total size of the trash.
    thrown_bytes: u64,
    /// Estimated free inodes; `None` if the filesystem has no limit.
    inodes: Option<u64>,
    /// The last checkpoint found the disk full.
    stalled: bool,
    /// While files cannot be created: the value of `used` when that began.
    exhausted_at: Option<u64>,
}

impl Level {
    fn has_inodes_beyond(&self, count: u64) -> bool {
        self.inodes.is_none_or(|free| free > count)
    }
}

pub(crate) struct DiskSpace {
    io: Io,
    root: PathBuf,
    trash: PathBuf,
    /// Maximum bytes for replicas; 0 means unlimited.
    limit: u64,
    /// Bytes kept free for the journal and other processes.
    reserve: u64,
    level: Mutex<Level>,
    /// Bytes of deleted replicas and garbage in segments.
    waste: Arc<AtomicU64>,
    /// Held while purging the trash.
    emptying: tokio::sync::Mutex<()>,
}

impl DiskSpace {
    /// Scans the trash and measures free space, without modifying anything.
    pub(crate) async fn open(
        io: &Io,
        names: &Paths,
        limit: u64,
        reserve: u64,
        waste: Arc<AtomicU64>,
    ) -> Result<DiskSpace, Error> {
        let trash = names.trash();
        let items = match io.read_dir(&trash).await {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            items => items.map_err(Error::io("cannot list the trash", &trash))?,
        };
        let now_ns = io.mono_ns();
        let thrown: BTreeSet<_> = items
            .iter()
            .filter_map(|item| Some((now_ns, TrashEntry::parse(&item.name)?)))
            .collect();
        let disk_space = DiskSpace {
            io: io.clone(),
            root: names.root().to_path_buf(),
            trash,
            limit,
            reserve,
            level: Mutex::new(Level {
                thrown_bytes: thrown.iter().map(|(_, thrown)| thrown.bytes).sum(),
                thrown,
                ..Level::default()
            }),
            waste,
            emptying: tokio::sync::Mutex::new(()),
        };
        let measured = disk_space.measure().await;
        measured.map_err(Error::io("cannot query free space", &disk_space.root))?;
        Ok(disk_space)
    }

    /// Measures free space again.
    pub(crate) async fn refresh(&self) {
        if let Err(e) = self.measure().await {
            tracing::warn!("{}: cannot query free space: {e}", self.root.display());
        }
    }

    async fn measure(&self) -> io::Result<()> {
        let space = self.io.space(&self.root).await?;
        let inodes = self.io.free_inodes(&self.root).await?;
        let mut level = lock(&self.level);
        (level.disk, level.inodes, level.taken) = (space, inodes, 0);
        Ok(())
    }

    /// Notes whether the last checkpoint found the disk full. An exceeded quota shows in no other way.
    pub(crate) fn set_stalled(&self, stalled: bool) {
        lock(&self.level).stalled = stalled;
    }

    /// The space to offer while files cannot be created; `None` if they can.
    fn allowance(&self, level: &mut Level) -> Option<u64> {
        let in_trash = level.thrown.len() as u64;
        let can_compact = self.waste.load(Ordering::Relaxed) > STEP;
        let lacks = match level.inodes {
            Some(free) if free.saturating_add(in_trash) <= RESERVED_INODES => "inodes",
            _ if level.stalled && in_trash == 0 && !can_compact => "space or quota",
            _ => {
                level.exhausted_at = None;
                return None;
            }
        };
        if level.exhausted_at.is_none() {
            tracing::warn!(
                "{}: the filesystem is out of {lacks}; remove files or enlarge it",
                self.root.display()
            );
        }
        let before = *level.exhausted_at.get_or_insert(level.used);
        Some(
            JOURNAL_ALLOWANCE
                .min(self.wanted(level))
                .saturating_sub(level.used.saturating_sub(before)),
        )
    }

    /// Whether an inode is free for a replica file, after emptying the trash if need be.
    pub(crate) async fn has_inode(&self) -> bool {
        if !lock(&self.level).has_inodes_beyond(FEW_INODES) {
            self.refresh().await;
            self.empty(|_, level, _| !level.has_inodes_beyond(RESERVED_INODES))
                .await;
        }
        lock(&self.level).has_inodes_beyond(RESERVED_INODES)
    }

    /// Takes an inode for a replica file.
    ///
    /// # Errors
    /// `StorageFull`.
    pub(crate) async fn take_inode(&self) -> io::Result<()> {
        if !self.has_inode().await {
            let why = "the DataNode's filesystem is out of inodes; remove files or enlarge it";
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        let mut level = lock(&self.level);
        level.inodes = level.inodes.map(|free| free.saturating_sub(1));
        Ok(())
    }

    /// Bytes that purging the trash and compacting the segments would free.
    fn reclaimable(&self, level: &Level) -> u64 {
        let waste = self.waste.load(Ordering::Relaxed);
        level.thrown_bytes.saturating_add(waste)
    }

    /// How urgently the segments must give space back.
    pub(crate) fn pressure(&self) -> Pressure {
        let level = lock(&self.level);
        match (level.stalled, self.ready(&level) < self.wanted(&level)) {
            (true, _) => Pressure::Full,
            (false, true) => Pressure::Low,
            (false, false) => Pressure::None,
        }
    }

    /// The time by which a replica must have been deleted for its retention to be over, in monotonic ns.
    pub(crate) fn expired_before(&self) -> Option<u64> {
        self.io.mono_ns().checked_sub(ns(KEPT))
    }

    /// Bytes available without purging the trash.
    fn ready(&self, level: &Level) -> u64 {
        let free = level.disk.free.saturating_sub(self.reserve);
        if self.limit == 0 {
            return free;
        }
        let taken = level.used.saturating_add(self.reclaimable(level));
        free.min(self.limit.saturating_sub(taken))
    }

    /// The headroom to maintain, so that writers need not wait for a purge.
    fn wanted(&self, level: &Level) -> u64 {
        (self.capacity(level) / READY_PART).min(MAX_READY)
    }

    fn capacity(&self, level: &Level) -> u64 {
        match self.limit {
            0 => level.disk.capacity,
            limit => level.disk.capacity.min(limit),
        }
    }

    /// Capacity and free space for replicas, bytes.
    pub(crate) fn report(&self) -> (u64, u64) {
        let mut level = lock(&self.level);
        let free = self.ready(&level).saturating_add(self.reclaimable(&level));
        let capacity = self.capacity(&level);
        let max = self.allowance(&mut level).unwrap_or(capacity);
        (capacity, free.min(max))
    }

    /// The disk's identity and usage, so that a disk shared by several DataNodes is counted once.
    pub(crate) fn disk(&self) -> DiskState {
        let level = lock(&self.level);
        DiskState {
            disk: level.disk.disk,
            capacity: level.disk.capacity,
            free: level.disk.free.saturating_sub(self.reserve),
            trash: self.reclaimable(&level),
            ..DiskState::default()
        }
    }

    /// Reserves bytes if they are available. A large share requires a fresh measurement (`asked`), because other
    /// processes also write to the disk.
    fn try_take(&self, bytes: u64, asked: bool) -> bool {
        let mut level = lock(&self.level);
        let ready = self.ready(&level);
        let taken = level.taken.saturating_add(bytes);
        if ready < bytes || (!asked && taken > ready / SHARERS) {
            return false;
        }
        level.taken = taken;
        level.used = level.used.saturating_add(bytes);
        level.disk.free = level.disk.free.saturating_sub(bytes);
        true
    }

    /// Reserves bytes, purging the trash if necessary.
    ///
    /// # Errors
    /// ENOSPC.
    pub(crate) async fn take(&self, bytes: u64, block: BlockId) -> Res<()> {
        if bytes == 0 || self.try_take(bytes, false) {
            return Ok(());
        }
        self.refresh().await;
        while !self.try_take(bytes, true) {
            if !self.make(bytes).await {
                let free = self.ready(&lock(&self.level));
                let why = format!(
                    "block {block}: no space left on this DataNode: {free} bytes free, {bytes} needed"
                );
                return Err(fail(ENOSPC, why));
            }
        }
        Ok(())
    }

    /// Bytes used by replicas.
    pub(crate) fn used(&self) -> u64 {
        lock(&self.level).used
    }

    /// Accounts for existing replicas.
    pub(crate) fn count(&self, bytes: u64) {
        let mut level = lock(&self.level);
        level.used = level.used.saturating_add(bytes);
    }

    /// Releases a reservation. Free disk space is updated by the next measurement.
    pub(crate) fn give(&self, bytes: u64) {
        let mut level = lock(&self.level);
        level.used = level.used.saturating_sub(bytes);
    }

    /// Replaces one charge with another.
    pub(crate) fn adjust(&self, charged: u64, actual: u64) {
        let mut level = lock(&self.level);
        level.used = level.used.saturating_add(actual).saturating_sub(charged);
    }

    /// Moves a deleted replica of `bytes` bytes to the trash.
    ///
    /// # Errors
    /// An I/O error other than a resource shortage.
    pub(crate) async fn throw(&self, from: &Path, record: &Record, bytes: u64) -> io::Result<()> {
        self.throw_as(from, record.block, record.generation, None, bytes)
            .await
    }

    /// Like [`DiskSpace::throw`], for a replica's link to a base.
    pub(crate) async fn throw_link(
        &self,
        from: &Path,
        block: BlockId,
        link: LinkName,
        bytes: u64,
    ) -> io::Result<()> {
        self.throw_as(from, block, Generation(0), Some(link), bytes)
            .await
    }

    async fn throw_as(
        &self,
        from: &Path,
        block: BlockId,
        generation: Generation,
        link: Option<LinkName>,
        bytes: u64,
    ) -> io::Result<()> {
        let thrown = TrashEntry {
            ms: self.io.now_ns() / 1_000_000,
            block,
            generation,
            link,
            bytes: bytes.max(CHUNK64),
        };
        let to = self.trash.join(thrown.name());
        let leave = || async {
            match self.io.rename(from, &to).await {
                // The replica existed only in the journal.
                Err(e) if e.kind() == io::ErrorKind::NotFound && !self.io.exists(from).await => {
                    Ok(false)
                }
                // The trash directory cannot grow.
                Err(e) if is_full(&e) => match self.io.remove_file(from).await {
                    Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
                    _ => Ok(false),
                },
                moved => moved.map(|()| true),
            }
        };
        let in_trash = self.io.retry_shortage("delete a replica", leave).await?;
        if !in_trash {
            self.give(bytes);
            return Ok(());
        }
        let mut level = lock(&self.level);
        level.used = level.used.saturating_sub(bytes);
        if level.thrown.insert((self.io.mono_ns(), thrown)) {
            level.thrown_bytes = level.thrown_bytes.saturating_add(thrown.bytes);
        }
        Ok(())
    }

    /// Takes the matching entries off the trash's books, the newest generation first. Their files stay where they are.
    /// A link counts as having the highest generation.
    pub(super) async fn withdraw(
        &self,
        matches: impl Fn(BlockId, Generation) -> bool,
    ) -> Vec<Withdrawn> {
        let _turn = self.emptying.lock().await;
        let mut level = lock(&self.level);
        let taken = level.thrown.extract_if(.., |(_, entry)| {
            matches(
                entry.block,
                entry
                    .link
                    .map_or(entry.generation, |_| Generation(u64::MAX)),
            )
        });
        let mut taken: Vec<TrashEntry> = taken.map(|(_, entry)| entry).collect();
        taken.sort_by_key(|entry| std::cmp::Reverse((entry.generation, entry.bytes)));
        let bytes = taken.iter().map(|entry| entry.bytes).sum();
        level.thrown_bytes = level.thrown_bytes.saturating_sub(bytes);
        let withdrawn = |entry: TrashEntry| Withdrawn {
            path: self.trash.join(entry.name()),
            entry,
        };
        taken.into_iter().map(withdrawn).collect()
    }

    /// Returns an entry to the trash. Its retention starts over.
    pub(super) fn put_back(&self, withdrawn: Withdrawn) {
        let mut level = lock(&self.level);
        level.thrown.insert((self.io.mono_ns(), withdrawn.entry));
        level.thrown_bytes = level.thrown_bytes.saturating_add(withdrawn.entry.bytes);
    }

    /// Purges the trash until `bytes` are available. Returns whether anything was removed.
    async fn make(&self, bytes: u64) -> bool {
        self.empty(|disk_space, level, _| disk_space.ready(level) < bytes)
            .await
    }

    /// Purges `bytes` after ENOSPC, regardless of the reported free space. Returns whether anything was removed.
    pub(crate) async fn reclaim(&self, bytes: u64) -> bool {
        let left = lock(&self.level).thrown_bytes.saturating_sub(bytes);
        self.empty(|_, level, _| level.thrown_bytes > left).await
    }

    /// Purges expired entries and restores the headroom. Runs every second.
    pub(crate) async fn tidy(&self) {
        let expired_before = self.expired_before();
        self.empty(|disk_space, level, since_ns| {
            Some(since_ns) <= expired_before
                || disk_space.ready(level) < disk_space.wanted(level)
                || level.stalled
                || !level.has_inodes_beyond(2 * RESERVED_INODES)
        })
        .await;
    }

    /// Purges the oldest entry for as long as `goes` is true.
    async fn empty(&self, goes: impl Fn(&DiskSpace, &Level, u64) -> bool) -> bool {
        let _turn = self.emptying.lock().await;
        let mut any = false;
        loop {
            let oldest = {
                let level = lock(&self.level);
                let oldest = level.thrown.first().copied();
                oldest.filter(|(since_ns, _)| goes(self, &level, *since_ns))
            };
            let Some((since_ns, oldest)) = oldest else {
                return any;
            };
            let removed = self.io.remove_file(&self.trash.join(oldest.name())).await;
            let gone = match removed {
                Err(e) if is_shortage(&e) => return any,
                Err(e) if e.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!("cannot remove {} from the trash: {e}", oldest.name());
                    false
                }
                // The file may have been removed externally.
                _ => true,
            };
            let mut level = lock(&self.level);
            // A failed removal is not retried until the next startup.
            level.thrown.remove(&(since_ns, oldest));
            level.thrown_bytes = level.thrown_bytes.saturating_sub(oldest.bytes);
            if gone {
                level.disk.free = level.disk.free.saturating_add(oldest.bytes);
                level.inodes = level.inodes.map(|free| free.saturating_add(1));
                any = true;
            }
        }
    }
}
