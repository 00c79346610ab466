//! The oracle: what a read of each file may return, given the writes that were acknowledged.
//!
//! A file is an array of cells, and each write fills whole cells with its unique stamp. A change is recorded before it
//! is attempted, which allows the old and the new contents, and again when its `fsync` returns, which allows only the
//! new ones. An operation that fails or is interrupted therefore needs no further handling.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

/// The bytes of a cell. A cell lies within one chunk of a block, so a crash cannot tear it.
pub(crate) const CELL: usize = 512;

/// The contents of the cells `range` after the write `stamp`.
pub(crate) fn encode(stamp: u64, range: Range<usize>) -> Vec<u8> {
    let cell = |index: usize| [stamp.to_le_bytes(), (index as u64).to_le_bytes()].concat();
    let cells: Vec<_> = range.map(|index| cell(index).repeat(CELL / 16)).collect();
    cells.concat()
}

/// The acknowledged contents of a file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    /// The stamps that each synced cell may have. Nothing is promised about later cells.
    cells: Vec<Vec<u64>>,
    /// The most cells that the file may have.
    max_len: usize,
}

/// A read that returned no wrong data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Match {
    Complete,
    /// The file ends after this many bytes, before the end of its synced data.
    Short(usize),
}

impl Contents {
    /// The number of synced cells.
    pub(crate) fn synced(&self) -> usize {
        self.cells.len()
    }

    /// Whether every change was acknowledged or has been superseded.
    pub(crate) fn is_certain(&self) -> bool {
        self.max_len == self.cells.len() && self.cells.iter().all(|stamps| stamps.len() == 1)
    }

    /// The bytes to read for [`Contents::check`]. Unsynced data is left out, because it may be unreadable.
    pub(crate) fn read_len(&self) -> usize {
        self.cells.len() * CELL + usize::from(self.max_len == self.cells.len())
    }

    pub(crate) fn begin_write(&mut self, stamp: u64, range: Range<usize>) {
        self.max_len = self.max_len.max(range.end);
        for stamps in self.cells.iter_mut().take(range.end).skip(range.start) {
            stamps.push(stamp);
        }
    }

    /// `range` must start at or before the end of the synced cells.
    pub(crate) fn acknowledge_write(&mut self, stamp: u64, range: Range<usize>) {
        self.max_len = self.max_len.max(range.end);
        self.cells
            .resize(self.cells.len().max(range.end), Vec::new());
        for stamps in self.cells.iter_mut().take(range.end).skip(range.start) {
            *stamps = vec![stamp];
        }
    }

    pub(crate) fn begin_truncate(&mut self, len: usize) {
        self.cells.truncate(len);
    }

    pub(crate) fn acknowledge_truncate(&mut self, len: usize) {
        self.cells.truncate(len);
        self.max_len = len;
    }

    /// Also allows what any write between this state and `later` may have left. `stamps` includes those of the writes.
    pub(crate) fn allow_until(&mut self, later: &Contents, stamps: RangeInclusive<u64>) {
        self.max_len = self.max_len.max(later.max_len);
        for allowed in &mut self.cells {
            allowed.extend(stamps.clone());
        }
    }

    /// Also allows the contents of another file, which is about to replace these.
    pub(crate) fn begin_restore(&mut self, source: &Contents) {
        self.cells.truncate(source.cells.len());
        self.max_len = self.max_len.max(source.max_len);
        for (allowed, more) in self.cells.iter_mut().zip(&source.cells) {
            allowed.extend(more);
        }
    }

    /// The bytes to read for [`Contents::pin`].
    pub(crate) fn max_bytes(&self) -> usize {
        self.max_len * CELL
    }

    /// Allows only `data` from now on, synced or not. It must be the whole file.
    ///
    /// # Errors
    /// The data was not allowed before.
    pub(crate) fn pin(&mut self, data: &[u8]) -> Result<()> {
        let synced = data
            .get(..self.cells.len() * CELL)
            .context("the file is too short")?;
        self.check(synced)?;
        let stamp = |(index, cell): (usize, &[u8])| {
            let stamp = u64::from_le_bytes(*cell.first_chunk()?);
            (encode(stamp, index..index + 1) == cell).then(|| vec![stamp])
        };
        self.cells = data.chunks(CELL).enumerate().map_while(stamp).collect();
        self.max_len = data.len().div_ceil(CELL);
        Ok(())
    }

    /// Compares the result of reading [`Contents::read_len`] bytes.
    ///
    /// # Errors
    /// The data is wrong or outdated.
    pub(crate) fn check(&self, data: &[u8]) -> Result<Match> {
        let synced = self.cells.len() * CELL;
        ensure!(
            data.len() <= synced,
            "the file is longer than the {synced} bytes that were written"
        );
        for (index, (found, stamps)) in data.chunks(CELL).zip(&self.cells).enumerate() {
            let matches = |stamp: &u64| encode(*stamp, index..index + 1).starts_with(found);
            if !stamps.iter().any(matches) {
                let stamp = found.first_chunk().map_or(0, |s| u64::from_le_bytes(*s));
                let what = match stamp != 0 && matches(&stamp) {
                    true => format!("the outdated data of write {stamp}"),
                    false => "data that was never written there".to_owned(),
                };
                bail!(
                    "offset {} has {what}, instead of write {stamps:?}",
                    index * CELL
                );
            }
        }
        Ok(match data.len() == synced {
            true => Match::Complete,
            false => Match::Short(data.len()),
        })
    }
}

/// A file whose creation was acknowledged.
#[derive(Clone, Debug, Default)]
pub(crate) struct File {
    /// Its path, followed by the target of a rename that was not acknowledged.
    pub paths: Vec<String>,
    /// Its inode, followed by that of a replacement that was not acknowledged.
    pub inodes: Vec<u64>,
    pub contents: Contents,
    /// It was deleted, and must be in the trash.
    pub trashed: bool,
    /// A fault destroyed what may have been the last replica of one of its blocks.
    pub exposed: bool,
    /// A rename or truncation may still take effect, so the file is only read from now on.
    pub frozen: bool,
    /// The model's clock when a change last began or ended.
    pub changed: u64,
    /// The same for changes that free blocks.
    pub shrunk: u64,
    /// The operations on it, for error messages.
    pub history: Vec<String>,
}

impl File {
    pub(crate) fn path(&self) -> String {
        self.paths.first().cloned().unwrap_or_default()
    }
}

/// A snapshot whose creation was acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub dir: &'static str,
    /// The files that it must have, with their paths in it. The keys and inodes are those of the live files.
    pub files: BTreeMap<u64, File>,
}

/// All files, by the stamp of their first write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub files: BTreeMap<u64, File>,
    /// By the stamp in their names.
    pub snapshots: BTreeMap<u64, Snapshot>,
    /// For each directory, the last stamp at which a snapshot of it may have been taken.
    pub last_snapshot: BTreeMap<&'static str, u64>,
    /// The last stamp.
    pub clock: u64,
}

impl Model {
    /// A number that is higher than all earlier ones.
    pub(crate) fn stamp(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Whether a write to a file may put a copy in the place of a block.
    fn may_be_shared(&self, id: u64, file: &File) -> bool {
        let mut dirs = self.last_snapshot.iter();
        dirs.any(|(dir, last)| file.path().starts_with(dir) && id < *last)
    }

    /// Takes the state of the paths that match `taken` from another model.
    pub(crate) fn adopt(&mut self, mut other: Model, taken: impl Fn(&str) -> bool) {
        self.files.retain(|_, file| !taken(&file.path()));
        other.files.retain(|_, file| taken(&file.path()));
        self.files.extend(other.files);
        self.snapshots.retain(|_, snapshot| !taken(snapshot.dir));
        other.snapshots.retain(|_, snapshot| taken(snapshot.dir));
        self.snapshots.extend(other.snapshots);
    }

    /// The state after the metadata of the paths that match `restored` has gone back to the time of `backup`. A file
    /// then has its earlier name and length, and its latest data. Nothing is promised for a file or snapshot whose
    /// blocks may have been freed since, or for the restored trash.
    pub(crate) fn rolled_back(&self, backup: &Model, restored: impl Fn(&str) -> bool) -> Model {
        let mut snapshots = self.snapshots.clone();
        snapshots.retain(|stamp, one| !restored(one.dir) || backup.snapshots.contains_key(stamp));
        let after_restore = |(id, file): (&u64, &File)| {
            if !restored(&file.path()) {
                return Some((*id, file.clone()));
            }
            let old = backup.files.get(id).filter(|old| !old.trashed)?;
            let mut new = File {
                history: file.history.clone(),
                ..old.clone()
            };
            new.history.push("restored from a backup".to_owned());
            new.contents.cells.clone_from(&file.contents.cells);
            new.contents.cells.truncate(old.contents.synced());
            let freed = match self.may_be_shared(*id, file) {
                true => file.changed,
                false => file.shrunk,
            };
            (freed <= backup.clock).then_some((*id, new))
        };
        Model {
            files: self.files.iter().filter_map(after_restore).collect(),
            snapshots,
            last_snapshot: self.last_snapshot.clone(),
            clock: self.clock,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn synced(stamp: u64, len: usize) -> Contents {
        let mut contents = Contents::default();
        contents.acknowledge_write(stamp, 0..len);
        contents
    }

    #[test]
    fn old_data_is_allowed_only_until_the_fsync() {
        let mut contents = synced(1, 2);
        let (old, new) = (encode(1, 0..2), [encode(1, 0..1), encode(2, 1..2)].concat());
        contents.begin_write(2, 1..2);
        assert_eq!(contents.check(&old).unwrap(), Match::Complete);
        assert_eq!(contents.check(&new).unwrap(), Match::Complete);
        contents.acknowledge_write(2, 1..2);
        assert_eq!(contents.check(&new).unwrap(), Match::Complete);
        assert_eq!(
            contents.check(&old).unwrap_err().to_string(),
            "offset 512 has the outdated data of write 1, instead of write [2]"
        );
    }

    #[test]
    fn zeros_shifted_data_and_wrong_lengths_are_noticed() {
        let contents = synced(1, 2);
        assert!(contents.check(&[0; 2 * CELL]).is_err());
        assert!(contents.check(&encode(1, 1..3)).is_err());
        assert!(contents.check(&encode(1, 0..3)).is_err());
        let short = contents.check(&encode(1, 0..1)).unwrap();
        assert_eq!(short, Match::Short(CELL));
    }

    #[test]
    fn an_unsynced_tail_is_not_read() {
        let mut contents = synced(1, 2);
        assert_eq!(contents.read_len(), 2 * CELL + 1);
        contents.begin_write(2, 2..4);
        assert_eq!(contents.read_len(), 2 * CELL);
    }
}
