//! Loads the catalog at startup from each segment's index and the records after it. Nothing is modified.

use super::catalog::{Catalog, Segment};
use super::files::Segments;
use super::format::{Entry, FILE_HEADER, Index, State, VERSION, parse_file_header, scan};
use crate::error::Error;
use crate::store::layout::Paths;
use boomfs_io::{Io, Open};
use boomfs_wire::BlockId;
use std::collections::BTreeMap;
use std::io;

impl Segments {
    /// Also returns the segments that have no usable index. After a checkpoint that `was_interrupted`, the last marks
    /// may be in the page cache only, so the next checkpoint writes them again.
    pub(crate) async fn load(
        io: &Io,
        names: &Paths,
        was_interrupted: bool,
    ) -> Result<(Segments, Vec<u32>), Error> {
        let directory = names.segments();
        let mut items = match io.read_dir(&directory).await {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            items => items.map_err(Error::io("cannot list the segments", &directory))?,
        };
        items.sort_by(|a, b| a.name.cmp(&b.name));
        let (mut segments, mut replicas) = (BTreeMap::new(), Vec::new());
        let (mut next, mut unindexed) = (1, Vec::new());
        for item in items {
            let stem = item.name.split('.').next().unwrap_or_default();
            let Ok(number) = u32::from_str_radix(stem, 16) else {
                continue;
            };
            // An index that has outlived its segment must not be taken for that of a new one.
            next = number.saturating_add(1).max(next);
            if directory.join(&item.name) != names.segment(number) {
                continue;
            }
            let (mut segment, found) = load_segment(io, names, number, item.len).await?;
            if !was_interrupted {
                segment.marks.clear();
            }
            unindexed.extend((segment.indexed == 0 && !segment.must_go).then_some(number));
            segments.insert(number, segment);
            replicas.extend(found.into_iter().filter(|(_, e)| e.state != State::Dead));
        }
        let catalog = Catalog::new(segments, replicas, io.mono_ns());
        Ok((Segments::new(io, names, catalog, next), unindexed))
    }
}

async fn load_index(io: &Io, names: &Paths, number: u32) -> Option<Index> {
    let path = names.segment_index(number);
    let loaded = async {
        let index = Index::decode(&io.read_file(&path).await?)?;
        match index.replicas.iter().all(|(_, e)| e.segment == number) {
            true => Ok(index),
            false => Err(io::Error::other("it belongs to another segment")),
        }
    };
    let rebuild = |e: &io::Error| {
        tracing::warn!("{}: {e}; rebuilding the index", path.display());
    };
    loaded.await.inspect_err(rebuild).ok()
}

/// The returned segment's `marks` are those that its index does not cover.
async fn load_segment(
    io: &Io,
    names: &Paths,
    number: u32,
    len: u64,
) -> Result<(Segment, Vec<(BlockId, Entry)>), Error> {
    let path = names.segment(number);
    let index = load_index(io, names, number).await;
    let covered = index.as_ref().map_or(0, |index| index.covered);
    let mut bytes = Vec::new();
    if len > covered.into() {
        let read = async {
            let length = u32::try_from(len).map_err(io::Error::other)? - covered;
            let file = io.open(&path, Open::read()).await?;
            file.read_at(covered.into(), length as usize).await
        };
        let read = read.await;
        bytes = read.map_err(Error::io("cannot read the segment", &path))?;
    }
    let (index, tail) = match (index, parse_file_header(&bytes)) {
        (Some(index), _) => (index, bytes.as_slice()),
        (None, Some((version, _))) if version > VERSION => {
            let (found, known) = (version.into(), VERSION.into());
            return Err(Error::NewerFormat { path, found, known });
        }
        (None, Some((_, salt))) => {
            let empty = Index {
                salt,
                covered: FILE_HEADER,
                is_damaged: false,
                replicas: Vec::new(),
            };
            (empty, bytes.get(FILE_HEADER as usize..).unwrap_or_default())
        }
        (None, None) => {
            // Without records, its creation was interrupted.
            let mut segment = Segment::new(0, u32::try_from(len).unwrap_or(u32::MAX));
            (segment.must_go, segment.is_damaged) = (true, len > FILE_HEADER.into());
            if segment.is_damaged {
                tracing::error!("{}: the header is corrupt; quarantining it", path.display());
            }
            return Ok((segment, Vec::new()));
        }
    };
    let found = scan(number, index.salt, index.covered, tail);
    let mut segment = Segment::new(index.salt, found.end);
    // After the indexed part, a gap is what a crash left of the last append.
    segment.is_damaged = index.is_damaged || (covered == 0 && found.has_gaps);
    segment.indexed = covered;
    segment.marks.extend(found.marks);
    let mut replicas = index.replicas;
    replicas.extend(found.replicas);
    for (_, entry) in &mut replicas {
        entry.state = *segment.marks.get(&entry.offset).unwrap_or(&entry.state);
    }
    if len < covered.into() {
        tracing::error!(
            "{}: the file has {len} bytes, but {covered} were synced; the replicas beyond its end are marked bad",
            path.display()
        );
        (segment.must_go, segment.is_damaged) = (true, true);
        let is_cut = |entry: &Entry| u64::from(entry.offset) + entry.size() > len;
        for (_, entry) in replicas.iter_mut().filter(|(_, entry)| is_cut(entry)) {
            entry.state = match entry.state {
                State::Live | State::Bad => State::Bad,
                State::Trashed | State::Dead => State::Dead,
            };
        }
    }
    Ok((segment, replicas))
}
