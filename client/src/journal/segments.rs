//! The journal's files. Each segment starts with a checkpoint of everything but the written data, so an earlier segment is
//! needed only while it has data that is not stored.

use crate::journal::contents::{Contents, Extent};
use crate::journal::record::{Change, Position, Record};
use crate::limits;
use boomfs_io::{File, Io, Open};
use boomfs_wire::frame::{FrameError, decode_record, encode_record, record_len};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

const CHECKPOINT: u16 = 0x400;
const RECORD: u16 = 0x401;
const VERSION: u16 = 1;
const SUFFIX: &str = ".journal";

/// Where a segment is. The value is the lowest bit of its number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Medium {
    Disk = 0,
    /// The spare directory, while the disk cannot be written.
    Memory = 1,
}

impl Medium {
    fn of(segment: u64) -> Medium {
        match segment.is_multiple_of(2) {
            true => Medium::Disk,
            false => Medium::Memory,
        }
    }
}

/// The directory of a journal.
#[derive(Clone)]
pub(crate) struct Directory {
    pub io: Io,
    pub path: PathBuf,
    pub spare: Option<PathBuf>,
}

impl Directory {
    /// The directory of a medium's segments, and the prefix of their names.
    fn place(&self, medium: Medium) -> Option<(&Path, String)> {
        Some(match medium {
            Medium::Disk => (&self.path, String::new()),
            Medium::Memory => (
                self.spare.as_ref()?,
                format!("{}-", self.path.file_name()?.display()),
            ),
        })
    }

    fn segment(&self, number: u64) -> io::Result<PathBuf> {
        let (dir, prefix) = (self.place(Medium::of(number))).ok_or(io::ErrorKind::NotFound)?;
        Ok(dir.join(format!("{prefix}{number:016x}{SUFFIX}")))
    }

    /// The numbers and lengths of the segments.
    async fn list(&self) -> io::Result<BTreeMap<u64, u64>> {
        let mut segments = BTreeMap::new();
        let places = [Medium::Disk, Medium::Memory].map(|medium| self.place(medium));
        for (dir, prefix) in places.into_iter().flatten() {
            let items = match self.io.read_dir(dir).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                items => items?,
            };
            segments.extend(items.iter().filter_map(|item| {
                let digits = item.name.strip_prefix(&prefix)?.strip_suffix(SUFFIX)?;
                Some((u64::from_str_radix(digits, 16).ok()?, item.len))
            }));
        }
        Ok(segments)
    }

    /// The data of writes, which must be in the order of their positions.
    pub(crate) async fn read(&self, extents: &[Extent]) -> io::Result<Vec<Bytes>> {
        let mut all = Vec::with_capacity(extents.len());
        let is_adjacent = |one: &Extent, next: &Extent| {
            one.position.segment == next.position.segment
                && one.data.is_none()
                && next.data.is_none()
        };
        for run in extents.chunk_by(is_adjacent) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else {
                continue;
            };
            if let Some(data) = &first.data {
                all.push(data.clone());
                continue;
            }
            let Position { segment, offset } = first.position;
            let start = |extent: &Extent| (extent.position.offset - offset) as usize;
            let length = start(last) + last.length as usize;
            let file = self.io.open(&self.segment(segment)?, Open::read()).await?;
            let span = Bytes::from(file.read_at(offset, length).await?);
            if span.len() < length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let part = |extent| span.slice(start(extent)..start(extent) + extent.length as usize);
            all.extend(run.iter().map(part));
        }
        Ok(all)
    }

    pub(crate) async fn sync(&self, segment: u64) -> io::Result<()> {
        let file = self.io.open(&self.segment(segment)?, Open::read()).await?;
        file.sync_data().await?;
        self.io.sync_dir(&self.path).await
    }

    /// Removes the segments, the newest last, because it shows that the others are obsolete.
    pub(crate) async fn clear(&self) -> io::Result<()> {
        for number in self.list().await?.into_keys() {
            match self.io.remove_file(&self.segment(number)?).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Reads the records of a segment up to the first that is torn.
struct Reader<'a> {
    segment: u64,
    bytes: &'a [u8],
    at: usize,
}

impl Reader<'_> {
    fn decode<T: DeserializeOwned>(&mut self, kind: u16) -> Result<T, FrameError> {
        let rest = self.bytes.get(self.at..).unwrap_or_default();
        let length = record_len(u16::MAX, rest)?;
        self.at += length;
        decode_record(kind, VERSION, rest.get(..length).unwrap_or(rest))
    }

    fn position(&self) -> Position {
        let (segment, offset) = (self.segment, self.at as u64);
        Position { segment, offset }
    }

    /// The checkpoint, or `None` if it is torn. A journal of a later release must not pass for an empty one.
    fn checkpoint(&mut self, path: &Path) -> io::Result<Option<Contents>> {
        match self.decode(CHECKPOINT) {
            Err(error @ FrameError::UnknownVersion { .. }) => {
                let path = path.display();
                Err(io::Error::other(format!("{path}: {error}")))
            }
            decoded => Ok(decoded.ok()),
        }
    }

    fn next(&mut self) -> Option<(Record, Position)> {
        let position = self.position();
        let record = self.decode(RECORD).ok()?;
        let Record::Partition(_, Change::Write(write)) = &record else {
            return Some((record, position));
        };
        let (position, end) = (self.position(), self.at + write.length as usize);
        let is_whole = crc32c::crc32c(self.bytes.get(self.at..end)?) == write.crc;
        self.at = end;
        is_whole.then_some((record, position))
    }
}

/// The writing side of a journal.
#[derive(Default)]
pub(crate) struct Segments {
    /// `None` if the journal is only in memory.
    pub directory: Option<Directory>,
    /// `None` after an error, until a new segment is started.
    active: Option<File>,
    /// Where the next record goes. It also advances while nothing is written.
    end: Position,
    /// The records before `end` that are not written yet.
    pending: Vec<u8>,
    /// The lengths of the earlier segments.
    earlier: BTreeMap<u64, u64>,
    /// The newest segment with a checkpoint, and the length of that.
    newest: u64,
    checkpoint_bytes: u64,
    /// The newest such segment that a reboot would leave.
    newest_on_disk: u64,
}

impl Segments {
    /// Reads a journal. Nothing is written before [`Segments::start`].
    pub(crate) async fn load(directory: Directory) -> io::Result<(Segments, Contents)> {
        let (io, earlier) = (&directory.io, directory.list().await?);
        let (mut contents, mut newest, mut intact) = (Contents::default(), 0, Vec::new());
        for &segment in earlier.keys().rev() {
            let path = directory.segment(segment)?;
            let (bytes, at) = (&io.read_file(&path).await?, 0);
            let mut reader = Reader { segment, bytes, at };
            let Some(checkpoint) = reader.checkpoint(&path)? else {
                continue;
            };
            (contents, newest) = (checkpoint, segment);
            for (&segment, _) in earlier.range(..segment) {
                let path = directory.segment(segment)?;
                let (bytes, at) = (&io.read_file(&path).await?, 0);
                let mut reader = Reader { segment, bytes, at };
                intact.extend(reader.checkpoint(&path)?.map(|_| segment));
                while let Some((record, position)) = reader.next() {
                    if let Record::Partition(number, Change::Write(write)) = record {
                        contents.index(number, &write, position);
                    }
                }
            }
            while let Some((record, position)) = reader.next() {
                contents.apply(record, position, None);
            }
            break;
        }
        let last = earlier.last_key_value().map_or(0, |(number, _)| *number);
        let is_on_disk = |segment: &u64| Medium::of(*segment) == Medium::Disk;
        let newest_on_disk = intact.into_iter().chain([newest]).rfind(is_on_disk);
        let segments = Segments {
            newest_on_disk: newest_on_disk.unwrap_or(0),
            end: Position {
                segment: last + 1,
                offset: 0,
            },
            directory: Some(directory),
            earlier,
            newest,
            ..Segments::default()
        };
        Ok((segments, contents))
    }

    /// Whether records reach a file.
    pub(crate) fn is_writable(&self) -> bool {
        self.active.is_some()
    }

    /// The number of the current segment.
    pub(crate) fn number(&self) -> u64 {
        self.end.segment
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.is_writable() && Medium::of(self.end.segment) == Medium::Disk
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.earlier.values().sum::<u64>() + self.end.offset
    }

    /// The bytes of the records after the checkpoint.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.end.offset.saturating_sub(self.checkpoint_bytes)
    }

    pub(crate) fn is_full(&self, capacity: u64) -> bool {
        let size = limits::JOURNAL_SEGMENT.min(capacity / 8);
        self.appended_bytes() >= size.max(4 * self.checkpoint_bytes)
    }

    /// Starts a segment.
    pub(crate) fn start(&mut self, contents: &Contents, medium: Medium) -> io::Result<()> {
        let Some(directory) = &self.directory else {
            return Ok(());
        };
        if self.active.take().is_some() {
            self.earlier.insert(self.end.segment, self.end.offset);
        }
        self.pending.clear();
        let next = self.end.segment + 1;
        let segment = next + u64::from(Medium::of(next) != medium);
        self.end = Position { segment, offset: 0 };
        let checkpoint = encode_record(CHECKPOINT, VERSION, contents).map_err(io::Error::other)?;
        let file = directory.io.create_now(&directory.segment(segment)?)?;
        self.active = Some(file);
        self.checkpoint_bytes = checkpoint.len() as u64;
        (self.end.offset, self.pending) = (self.checkpoint_bytes, checkpoint);
        self.write(&[])?;
        self.newest = segment;
        if medium == Medium::Disk {
            self.newest_on_disk = segment;
        }
        Ok(())
    }

    /// Adds a record for the next [`Segments::write`]. Returns its position, and that of what follows it.
    pub(crate) fn push(&mut self, record: &Record) -> (Position, Position) {
        let start = self.end;
        self.end.offset += 1;
        if self.is_writable() {
            match encode_record(RECORD, VERSION, record) {
                Ok(bytes) => {
                    self.pending.extend_from_slice(&bytes);
                    self.end.offset = start.offset + bytes.len() as u64;
                }
                Err(_) => self.stop(),
            }
        }
        (start, self.end)
    }

    /// Writes the pending records, followed by `data`.
    pub(crate) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        let Some(file) = self.active.as_ref().filter(|_| !self.pending.is_empty()) else {
            // Positions of records and of data must differ.
            self.end.offset += u64::from(!data.is_empty());
            return Ok(());
        };
        let offset = self.end.offset - self.pending.len() as u64;
        let written = file.write_now(offset, &[&self.pending, data]);
        self.pending.clear();
        self.end.offset += data.len() as u64;
        written.inspect_err(|_| self.stop())
    }

    /// Nothing may follow a torn record.
    fn stop(&mut self) {
        self.active = None;
        self.earlier.insert(self.end.segment, self.end.offset);
        self.end = Position {
            segment: self.end.segment + 1,
            offset: 0,
        };
    }

    /// Removes the segments that are no longer needed, in the background. Returns whether there were any.
    pub(crate) fn trim(&mut self, contents: &Contents) -> bool {
        let is_obsolete = |number: &u64, _: &mut u64| {
            ![self.newest, self.newest_on_disk].contains(number)
                && !contents.usage.segments.contains_key(number)
        };
        let obsolete = Vec::from_iter(self.earlier.extract_if(.., is_obsolete));
        let Some(directory) = self.directory.clone().filter(|_| !obsolete.is_empty()) else {
            return false;
        };
        boomfs_io::spawn(async move {
            for path in obsolete
                .into_iter()
                .flat_map(|(number, _)| directory.segment(number))
            {
                // One that stays is removed by the next process that loads the journal.
                let _ = directory.io.remove_file(&path).await;
            }
        });
        true
    }

    /// Stops writing for good.
    pub(crate) fn close(&mut self) -> Option<Directory> {
        self.active = None;
        self.directory.take()
    }
}
