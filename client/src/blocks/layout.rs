//! A short-lived cache of block locations, shared by all readers of a file.

use crate::describe::Subject;
use crate::error::{Error, unexpected};
use crate::limits;
use crate::metadata::dispatch::Metadata;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_wire::{Answer, Caller, Ino, LocatedBlock, ReadOp, errno};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The block locations of a range of a file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Locations {
    /// The file's length.
    pub size: u64,
    pub block_size: u64,
    /// The blocks by offset; holes are absent.
    pub blocks: BTreeMap<u64, LocatedBlock>,
    /// Offset and length of each range that no DataNode has.
    pub lost: Vec<(u64, u64)>,
}

impl Locations {
    /// Fails with EIO if some of a range is lost.
    pub(crate) fn require_not_lost(&self, ino: Ino, range: Range<u64>) -> Result<(), Error> {
        let overlaps = |(from, len): &&(u64, u64)| {
            *from < range.end && range.start < from.saturating_add(*len)
        };
        self.lost
            .iter()
            .find(overlaps)
            .map_or(Ok(()), |(from, len)| {
                let why = format!("{len} bytes at offset {from} were lost; see `boomfs fsck`");
                Err(Error::data(errno::EIO, Subject::ino("read", ino), why))
            })
    }

    /// Converts the reply to [`ReadOp::Locate`].
    pub(crate) fn of(ino: Ino, answer: Answer) -> Result<Locations, Error> {
        match answer {
            Answer::Blocks {
                size,
                block_size,
                blocks,
                lost,
            } if block_size > 0 => {
                let blocks = blocks.into_iter().map(|at| (at.offset, at)).collect();
                Ok(Locations {
                    size,
                    block_size,
                    blocks,
                    lost,
                })
            }
            other => Err(unexpected(Subject::ino("locate blocks", ino), &other)),
        }
    }
}

#[derive(Debug, Default)]
struct CachedRange {
    /// The byte range that `locations` covers.
    range: Range<u64>,
    asked_ns: u64,
    locations: Arc<Locations>,
}

/// The location cache of one file.
#[derive(Debug)]
pub(crate) struct Layout {
    pub ino: Ino,
    state: Mutex<(u64, CachedRange)>,
    /// The contents version in the attributes seen last.
    contents: Mutex<Option<u64>>,
}

impl Layout {
    pub(crate) fn new(ino: Ino) -> Layout {
        Layout {
            ino,
            state: Mutex::default(),
            contents: Mutex::default(),
        }
    }

    /// Grows when the file is known to have changed, which invalidates readahead.
    pub(crate) fn version(&self) -> u64 {
        self.state.lock().0
    }

    /// Invalidates locations and readahead.
    pub(crate) fn forget(&self) {
        let mut state = self.state.lock();
        state.0 += 1;
        state.1 = CachedRange::default();
    }

    /// Invalidates the cache unless the contents version is unchanged.
    pub(crate) fn observe(&self, contents: u64) {
        let mut seen = self.contents.lock();
        if seen.replace(contents) != Some(contents) {
            self.forget();
        }
    }

    /// Invalidates locations but keeps readahead.
    pub(crate) fn expire(&self) {
        self.state.lock().1 = CachedRange::default();
    }

    /// Locates a range. Uses the cache if it is fresh and the range is within the cached file length.
    pub(crate) async fn locations(
        &self,
        meta: &Metadata,
        range: Range<u64>,
    ) -> Result<Arc<Locations>, Error> {
        let now_ns = meta.io.mono_ns();
        let version = {
            let state = self.state.lock();
            let known = &state.1;
            let fresh = known.asked_ns != 0
                && now_ns.saturating_sub(known.asked_ns) < nanos(limits::LAYOUT_AGE);
            let inside = known.range.start <= range.start
                && range.end <= known.range.end.min(known.locations.size);
            if fresh && inside {
                return Ok(Arc::clone(&known.locations));
            }
            state.0
        };
        let asked = self.window(range);
        let op = ReadOp::Locate {
            ino: self.ino,
            offset: asked.start,
            length: asked.end - asked.start,
        };
        let answer = meta.read(&Caller::CHECKED, op).await?;
        let locations = Arc::new(Locations::of(self.ino, answer)?);
        let mut state = self.state.lock();
        // A reply that raced with a change must not be cached.
        if state.0 == version {
            state.1 = CachedRange {
                range: asked,
                asked_ns: now_ns.max(1),
                locations: Arc::clone(&locations),
            };
        }
        Ok(locations)
    }

    /// Widens a request to whole blocks and extends it for sequential readers.
    fn window(&self, range: Range<u64>) -> Range<u64> {
        let block_size = self.state.lock().1.locations.block_size.max(limits::WINDOW);
        let start = range.start - range.start % block_size;
        let end = range
            .end
            .max(start.saturating_add(block_size.saturating_mul(limits::LAYOUT_BLOCKS)));
        start..end.min(limits::FILE_SIZE)
    }
}

/// The end offset of a read, or EINVAL if it starts beyond the maximum file size.
pub(crate) fn read_end(ino: Ino, offset: u64, len: usize) -> Result<u64, Error> {
    if offset > limits::FILE_SIZE {
        let what = format!("read of inode {ino}");
        let why = "the offset exceeds the maximum file size of 2^63 - 1 bytes";
        return Err(Error::invalid(errno::EINVAL, what, why));
    }
    Ok(offset.saturating_add(len as u64).min(limits::FILE_SIZE))
}

/// The end offset of a write, or EFBIG if it exceeds the maximum number of blocks.
pub(crate) fn check_written(
    verb: &'static str,
    ino: Ino,
    block_size: u64,
    offset: u64,
    len: usize,
) -> Result<u64, Error> {
    let end = check_range(verb, ino, offset, len as u64)?;
    if end > block_size.saturating_mul(limits::FILE_BLOCKS) {
        let what = format!("{verb} of inode {ino}");
        let why = "the file would exceed 262,144 blocks; use a larger block size";
        return Err(Error::invalid(errno::EFBIG, what, why));
    }
    Ok(end)
}

/// The end offset of a range, or EFBIG if it exceeds the maximum file size.
pub(crate) fn check_range(
    verb: &'static str,
    ino: Ino,
    offset: u64,
    len: u64,
) -> Result<u64, Error> {
    match offset.checked_add(len) {
        Some(end) if end <= limits::FILE_SIZE => Ok(end),
        _ => {
            let what = format!("{verb} of inode {ino}");
            let why = "the offset exceeds the maximum file size of 2^63 - 1 bytes";
            Err(Error::invalid(errno::EFBIG, what, why))
        }
    }
}
