//! A log of the names that were given to the kernel, for the process that takes over the connection.
//!
//! It is a file in memory, which the supervisor keeps open. The first eight bytes have the offset of the oldest record
//! that is still needed, and the records before it are replaced by a hole.
//!
//! **Invariant:** a record is in the file before the kernel gets the reply that it describes.

use boomfs_client::{At, Ino};
use boomfs_wire::frame::{decode_record, encode_record, record_len};
use rustix::fs::{FallocateFlags, MemfdFlags};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// A successor of a later release reads the records, so their form must stay.
const KIND: u16 = 0x402;
const VERSION: u16 = 1;
const HEADER: u64 = 8;

/// A change of the kernel's directory entries.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NameChange {
    /// A name leads to this inode, or does not exist.
    Found(Ino, Vec<u8>, Option<Ino>),
    Removed(At),
    Renamed {
        from: At,
        to: At,
        exchange: bool,
    },
}

/// Makes the file for the log that all workers of a mount share.
///
/// # Errors
/// There are too many open files.
pub fn new_name_log() -> io::Result<OwnedFd> {
    Ok(rustix::fs::memfd_create("names", MemfdFlags::CLOEXEC)?)
}

/// Unlike an `Instant`, this means the same to every process.
fn uptime() -> Duration {
    let now = clock_gettime(ClockId::Monotonic);
    Duration::try_from(now).unwrap_or_default()
}

pub(crate) struct NameLog {
    file: File,
    /// How long a record is needed.
    lifetime: Duration,
    end: u64,
    pending: Vec<u8>,
    /// Earlier ends of the file with their times, oldest first.
    marks: VecDeque<(Duration, u64)>,
}

impl NameLog {
    /// Also returns the changes that earlier processes have recorded within `lifetime`, with their ages.
    pub(crate) fn open(
        file: OwnedFd,
        lifetime: Duration,
    ) -> io::Result<(NameLog, Vec<(Duration, NameChange)>)> {
        let (file, mut header) = (File::from(file), [0; HEADER as usize]);
        file.read_at(&mut header, 0)?;
        let mut end = u64::from_le_bytes(header).max(HEADER);
        let mut bytes = vec![0; file.metadata()?.len().saturating_sub(end) as usize];
        file.read_exact_at(&mut bytes, end)?;
        let (mut rest, mut changes, mut start) = (bytes.as_slice(), Vec::new(), end);
        let now = uptime();
        while let Ok(length) = record_len(VERSION, rest)
            && let Some(record) = rest.split_off(..length)
            && let Ok((at, change)) = decode_record(KIND, VERSION, record)
        {
            end += length as u64;
            match now.saturating_sub(at) {
                age if age < lifetime => changes.push((age, change)),
                _ => start = end,
            }
        }
        if end < file.metadata()?.len() {
            file.set_len(end)?;
        }
        let log = NameLog {
            file,
            lifetime,
            end,
            pending: Vec::new(),
            marks: VecDeque::new(),
        };
        log.discard_before(start)?;
        Ok((log, changes))
    }

    /// Adds a record for the next [`NameLog::flush`].
    pub(crate) fn push(&mut self, change: &NameChange) {
        let record = encode_record(KIND, VERSION, &(uptime(), change));
        self.pending.extend(record.unwrap_or_default());
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let written = self.file.write_all_at(&self.pending, self.end);
        let length = self.pending.len() as u64;
        self.pending.clear();
        written.map(|()| self.end += length)
    }

    /// Frees the records that are too old. It must be called regularly.
    pub(crate) fn trim(&mut self) -> io::Result<()> {
        let now = uptime();
        if self.marks.back().is_none_or(|(_, end)| *end != self.end) {
            self.marks.push_back((now, self.end));
        }
        let is_old = |(at, _): &mut (Duration, u64)| now.saturating_sub(*at) >= self.lifetime;
        let old = std::iter::from_fn(|| self.marks.pop_front_if(is_old)).last();
        old.map_or(Ok(()), |(_, start)| self.discard_before(start))
    }

    fn discard_before(&self, start: u64) -> io::Result<()> {
        if start > HEADER {
            self.file.write_all_at(&start.to_le_bytes(), 0)?;
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(&self.file, punch, HEADER, start - HEADER)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    fn found(number: u64) -> NameChange {
        NameChange::Found(Ino::ROOT, b"name".to_vec(), Some(Ino(number)))
    }

    fn reopen(file: &File, lifetime: Duration) -> (NameLog, Vec<NameChange>) {
        let (log, changes) = NameLog::open(file.try_clone().unwrap().into(), lifetime).unwrap();
        (log, changes.into_iter().map(|(_, one)| one).collect())
    }

    #[test]
    fn a_successor_continues_after_a_torn_record() {
        let file = File::from(new_name_log().unwrap());
        let (mut log, _) = reopen(&file, Duration::MAX);
        (2..4).for_each(|number| log.push(&found(number)));
        log.flush().unwrap();
        file.set_len(log.end - 1).unwrap();
        let (mut log, _) = reopen(&file, Duration::MAX);
        log.push(&found(4));
        log.flush().unwrap();
        assert_eq!(reopen(&file, Duration::MAX).1, [found(2), found(4)]);
    }

    #[test]
    fn old_records_take_no_memory() {
        let file = File::from(new_name_log().unwrap());
        let (mut log, _) = reopen(&file, Duration::ZERO);
        (0..200_000).for_each(|number| log.push(&found(number)));
        log.flush().unwrap();
        log.trim().unwrap();
        assert!(file.metadata().unwrap().blocks() * 512 < log.end / 2);
        assert_eq!(reopen(&file, Duration::MAX).1, []);
    }
}
