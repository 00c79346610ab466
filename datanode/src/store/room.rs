//! Room: what the disk has, what the configuration allows, and what deleted replicas still take of it.
//!
//! Deleted replicas stay in the trash for ten minutes, against mistakes. There they are in nobody's way: as soon as room
//! is short the oldest go for good. So their bytes count as free.
//!
//! A disk can have free bytes and still refuse files, for lack of inodes or quota. Small blocks then stay in the journal,
//! and the DataNode reports only the little space that this leaves, so that NameNodes place blocks elsewhere.

use super::journal::Record;
use super::layout::{CHUNK64, Names};
use super::shared::lock;
use crate::errno::{ENOSPC, Res, fail};
use crate::error::Error;
use boomfs_io::{Io, Space, is_full, is_shortage};
use boomfs_wire::{BlockId, DiskState, Generation};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

/// What is deleted stays in the trash for so long, if there is room: counted on a clock that does not jump, from when it
/// was first there in this life of the DataNode.
const KEPT: Duration = Duration::from_secs(600);
/// The trash goes early while less than this part of the capacity is free without it, or less than [`MOST_READY`].
const READY_PART: u64 = 32;
const MOST_READY: u64 = 1 << 30;
/// The disk is asked again before more than this part of what it had free is taken: as many DataNodes may share one.
const SHARERS: u64 = 8;
/// Inodes that replicas leave for journals and for a NameNode on the same disk.
const RESERVED_INODES: u64 = 32;
/// With fewer free inodes, the disk is asked before each one is taken.
const FEW_INODES: u64 = 4096;
/// Bytes of new replicas that a DataNode offers to hold in its journal while it cannot create files.
const JOURNAL_ALLOWANCE: u64 = 32 << 20;

/// A deleted replica, the oldest first. Its file's name says all of this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Thrown {
    /// When it was deleted, ms since the epoch.
    ms: i64,
    block: BlockId,
    generation: Generation,
    /// What its removal frees.
    bytes: u64,
}

impl Thrown {
    fn name(&self) -> String {
        let Thrown {
            ms,
            block,
            generation,
            bytes,
        } = self;
        format!("{ms}.{:016x}.{}.{bytes}", block.0, generation.0)
    }

    fn parse(name: &str) -> Option<Thrown> {
        let mut parts = name.split('.');
        let thrown = Thrown {
            ms: parts.next()?.parse().ok()?,
            block: BlockId(u64::from_str_radix(parts.next()?, 16).ok()?),
            generation: Generation(parts.next()?.parse().ok()?),
            bytes: parts.next()?.parse().ok()?,
        };
        parts.next().is_none().then_some(thrown)
    }
}

#[derive(Debug, Default)]
struct Level {
    /// The disk when last asked, less what was taken since.
    disk: Space,
    /// What was taken since.
    taken: u64,
    /// Bytes that replicas take.
    used: u64,
    /// What is in the trash, with since when, monotonic ns.
    thrown: BTreeSet<(u64, Thrown)>,
    /// Its bytes.
    thrown_bytes: u64,
    /// Free inodes when last asked, less those taken since; `None` if the filesystem has no limit.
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

/// See the module.
pub(crate) struct Room {
    io: Io,
    root: PathBuf,
    trash: PathBuf,
    /// Most bytes that replicas may take; 0 is no limit.
    limit: u64,
    /// Bytes that stay free on the disk for the journal and everyone else.
    reserve: u64,
    level: Mutex<Level>,
    /// Held by who empties the trash.
    emptying: tokio::sync::Mutex<()>,
}

impl Room {
    /// Finds out what there is. Nothing is changed.
    ///
    /// # Errors
    /// The trash cannot be listed.
    pub async fn open(io: &Io, names: &Names, limit: u64, reserve: u64) -> Result<Room, Error> {
        let trash = names.trash();
        let items = match io.read_dir(&trash).await {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            items => items.map_err(Error::io("cannot list the trash", &trash))?,
        };
        let now_ns = io.mono_ns();
        let thrown: BTreeSet<_> = items
            .iter()
            .filter_map(|item| Some((now_ns, Thrown::parse(&item.name)?)))
            .collect();
        let room = Room {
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
            emptying: tokio::sync::Mutex::new(()),
        };
        let measured = room.measure().await;
        measured.map_err(Error::io("cannot query free space", &room.root))?;
        Ok(room)
    }

    /// Asks the disk what is free.
    pub async fn refresh(&self) {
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
    pub fn set_stalled(&self, stalled: bool) {
        lock(&self.level).stalled = stalled;
    }

    /// The space to offer while files cannot be created; `None` if they can.
    fn allowance(&self, level: &mut Level) -> Option<u64> {
        let in_trash = level.thrown.len() as u64;
        let lacks = match level.inodes {
            Some(free) if free.saturating_add(in_trash) <= RESERVED_INODES => "inodes",
            _ if level.stalled && in_trash == 0 => "space or quota",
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
    pub async fn has_inode(&self) -> bool {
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
    pub async fn take_inode(&self) -> io::Result<()> {
        if !self.has_inode().await {
            let why = "the DataNode's filesystem is out of inodes; remove files or enlarge it";
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        let mut level = lock(&self.level);
        level.inodes = level.inodes.map(|free| free.saturating_sub(1));
        Ok(())
    }

    /// Bytes that can be taken as things are: the trash is in the way.
    fn ready(&self, level: &Level) -> u64 {
        let free = level.disk.free.saturating_sub(self.reserve);
        if self.limit == 0 {
            return free;
        }
        let taken = level.used.saturating_add(level.thrown_bytes);
        free.min(self.limit.saturating_sub(taken))
    }

    /// Bytes that should always be ready, so that nobody waits while the trash is emptied.
    fn wanted(&self, level: &Level) -> u64 {
        (self.capacity(level) / READY_PART).min(MOST_READY)
    }

    fn capacity(&self, level: &Level) -> u64 {
        match self.limit {
            0 => level.disk.capacity,
            limit => level.disk.capacity.min(limit),
        }
    }

    /// Capacity and free space for replicas, bytes.
    pub fn report(&self) -> (u64, u64) {
        let mut level = lock(&self.level);
        let free = self.ready(&level).saturating_add(level.thrown_bytes);
        let capacity = self.capacity(&level);
        let most = self.allowance(&mut level).unwrap_or(capacity);
        (capacity, free.min(most))
    }

    /// The disk, for whoever adds up what several DataNodes have.
    pub fn disk(&self) -> DiskState {
        let level = lock(&self.level);
        DiskState {
            disk: level.disk.disk,
            capacity: level.disk.capacity,
            free: level.disk.free.saturating_sub(self.reserve),
            trash: level.thrown_bytes,
            ..DiskState::default()
        }
    }

    /// Takes bytes, if they are ready. Where they are much of that, the disk has to be asked first: others write to it,
    /// too.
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

    /// Takes bytes, from the trash if need be.
    ///
    /// # Errors
    /// ENOSPC.
    pub async fn take(&self, bytes: u64, block: BlockId) -> Res<()> {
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

    /// Bytes that replicas take.
    pub fn used(&self) -> u64 {
        lock(&self.level).used
    }

    /// Counts bytes that are taken already.
    pub fn count(&self, bytes: u64) {
        let mut level = lock(&self.level);
        level.used = level.used.saturating_add(bytes);
    }

    /// Gives back bytes that were taken. What is free the disk says when it is asked again.
    pub fn give(&self, bytes: u64) {
        let mut level = lock(&self.level);
        level.used = level.used.saturating_sub(bytes);
    }

    /// Replaces one charge with another.
    pub fn adjust(&self, charged: u64, actual: u64) {
        let mut level = lock(&self.level);
        level.used = level.used.saturating_add(actual).saturating_sub(charged);
    }

    /// Moves the file of a deleted replica, which takes so many bytes, to the trash.
    ///
    /// # Errors
    /// Those of the disk.
    pub async fn throw(&self, from: &Path, record: &Record, bytes: u64) -> io::Result<()> {
        let thrown = Thrown {
            ms: self.io.now_ns() / 1_000_000,
            block: record.block,
            generation: record.generation,
            bytes: bytes.max(CHUNK64),
        };
        let to = self.trash.join(thrown.name());
        let leave = || async {
            match self.io.rename(from, &to).await {
                // It was in the journal alone.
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

    /// Empties the trash until so many bytes are ready, the oldest first. Answers whether anything went.
    async fn make(&self, bytes: u64) -> bool {
        self.empty(|room, level, _| room.ready(level) < bytes).await
    }

    /// Removes so many bytes from the trash after the disk refused a write, whatever it reports as free. Answers whether
    /// anything went.
    pub async fn reclaim(&self, bytes: u64) -> bool {
        let left = lock(&self.level).thrown_bytes.saturating_sub(bytes);
        self.empty(|_, level, _| level.thrown_bytes > left).await
    }

    /// Every second: removes what was in the trash for long enough, and what is in the way.
    pub async fn tidy(&self) {
        let now_ns = self.io.mono_ns();
        self.empty(|room, level, since_ns| {
            Duration::from_nanos(now_ns.saturating_sub(since_ns)) >= KEPT
                || room.ready(level) < room.wanted(level)
                || level.stalled
                || !level.has_inodes_beyond(2 * RESERVED_INODES)
        })
        .await;
    }

    /// Removes the oldest in the trash as long as it is to go.
    async fn empty(&self, goes: impl Fn(&Room, &Level, u64) -> bool) -> bool {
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
                // Somebody else may have removed it.
                _ => true,
            };
            let mut level = lock(&self.level);
            // One that cannot be removed is not tried again before the next start.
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
