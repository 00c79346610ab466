//! `blocks.index`: the headers of replica files, so that a start need not open them.
//!
//! **Invariant:** the last entry of a block equals the header of its file, unless a journal file mentions the block. A
//! checkpoint therefore updates the index before it removes a journal. A file without an entry is opened as usual.

use super::layout::{Header, Layout, Paths};
use super::segments::MAX_PACKED;
use boomfs_io::{Io, Open};
use boomfs_wire::frame::{decode_record, encode_record};
use boomfs_wire::{BlockId, Generation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

const KIND: u16 = 0x209;
const VERSION: u16 = 1;
const ENTRIES_PER_RECORD: usize = 16_384;
/// The file is rewritten when it has twice the entries that count, and this many more.
const SLACK: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    generation: Generation,
    block_size: u32,
    length: u32,
}

type Change = (BlockId, Option<Entry>);

impl Entry {
    /// Small replicas are left out, because they will be packed.
    fn of(header: &Header) -> Option<Entry> {
        let entry = Entry {
            generation: header.generation,
            block_size: header.block_size.try_into().ok()?,
            length: header.synced.try_into().ok()?,
        };
        (!header.bad && header.synced > MAX_PACKED).then_some(entry)
    }
}

#[derive(Default)]
pub(crate) struct FileIndex {
    entries: BTreeMap<BlockId, Entry>,
    /// The entries in the file, including superseded ones, and its length.
    written: usize,
    bytes: u64,
    /// The file may not match `entries`.
    is_outdated: bool,
}

impl FileIndex {
    /// Reads the index. A damaged one counts as empty, because the damaged part may supersede any entry.
    pub(crate) async fn load(io: &Io, names: &Paths) -> FileIndex {
        let path = names.file_index();
        if !io.exists(&path).await {
            return FileIndex::default();
        }
        let bytes = io.read_file(&path).await.ok();
        bytes.as_deref().and_then(parse).unwrap_or_else(|| {
            tracing::warn!("{} is damaged and will be rebuilt", path.display());
            FileIndex {
                is_outdated: true,
                ..FileIndex::default()
            }
        })
    }

    /// The header of a block's file, if the file has the length that goes with it.
    pub(crate) fn header(&self, block: BlockId, file_length: u64) -> Option<Header> {
        let entry = self.entries.get(&block)?;
        let (layout, synced) = (Layout::new(entry.block_size.into())?, entry.length.into());
        (layout.data_at() + synced == file_length).then_some(Header {
            block,
            generation: entry.generation,
            block_size: layout.block_size,
            synced,
            bad: false,
            lost_writes: false,
        })
    }

    /// The blocks with an entry.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = BlockId> {
        self.entries.keys().copied()
    }

    /// Records the headers of blocks durably. `None` means that a block's file must be opened. If the index cannot be
    /// written, it is removed.
    pub(crate) async fn update(
        &mut self,
        io: &Io,
        names: &Paths,
        headers: Vec<(BlockId, Option<Header>)>,
    ) -> io::Result<()> {
        let mut changes = Vec::new();
        for (block, header) in headers {
            let entry = header.as_ref().and_then(Entry::of);
            if self.set((block, entry)) != entry {
                changes.push((block, entry));
            }
        }
        if changes.is_empty() && !self.is_outdated {
            return Ok(());
        }
        let is_bloated = self.written + changes.len() > 2 * self.entries.len() + SLACK;
        let was_outdated = std::mem::replace(&mut self.is_outdated, true);
        let saved = match was_outdated || is_bloated || self.bytes == 0 {
            true => self.rewrite(io, names).await,
            false => self.append(io, names, &changes).await,
        };
        if let Err(e) = saved {
            let path = names.file_index();
            tracing::warn!("cannot write {}: {e}", path.display());
            match io.remove_file(&path).await {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => io.sync_dir(names.root()).await?,
            }
            (self.written, self.bytes) = (0, 0);
        }
        self.is_outdated = false;
        Ok(())
    }

    /// Returns the previous entry.
    fn set(&mut self, (block, entry): Change) -> Option<Entry> {
        match entry {
            Some(entry) => self.entries.insert(block, entry),
            None => self.entries.remove(&block),
        }
    }

    async fn rewrite(&mut self, io: &Io, names: &Paths) -> io::Result<()> {
        let all = Vec::from_iter(self.entries.iter().map(|(b, entry)| (*b, Some(*entry))));
        let bytes = encode(&all)?;
        io.write_atomic(&names.file_index(), &bytes).await?;
        (self.written, self.bytes) = (all.len(), bytes.len() as u64);
        Ok(())
    }

    async fn append(&mut self, io: &Io, names: &Paths, changes: &[Change]) -> io::Result<()> {
        let bytes = encode(changes)?;
        let end = self.bytes + bytes.len() as u64;
        let how = Open {
            write: true,
            ..Open::default()
        };
        let file = io.open(&names.file_index(), how).await?;
        file.write_at(self.bytes, bytes).await?;
        file.sync_data().await?;
        (self.written, self.bytes) = (self.written + changes.len(), end);
        Ok(())
    }
}

fn encode(changes: &[Change]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for some in changes.chunks(ENTRIES_PER_RECORD) {
        let record = encode_record(KIND, VERSION, &some).map_err(io::Error::other)?;
        let length = u32::try_from(record.len()).map_err(io::Error::other)?;
        bytes.extend(length.to_le_bytes());
        bytes.extend(record);
    }
    Ok(bytes)
}

fn parse(mut bytes: &[u8]) -> Option<FileIndex> {
    let mut index = FileIndex {
        bytes: bytes.len() as u64,
        ..FileIndex::default()
    };
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk()?;
        let record;
        (record, bytes) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        for change in decode_record::<Vec<Change>>(KIND, VERSION, record).ok()? {
            index.set(change);
            index.written += 1;
        }
    }
    Some(index)
}
