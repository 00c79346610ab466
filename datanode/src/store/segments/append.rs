//! Appends to segments. Each append is synced before the next, so only the last one can be torn.

use super::catalog::Segment;
use super::files::Segments;
use super::format::{Entry, State, decode_body, encode_marks, encode_replica, file_header};
use boomfs_io::{File, Open};
use boomfs_wire::BlockId;
use std::collections::BTreeSet;
use std::io;

/// A segment takes replicas until it has this many bytes or replicas. A compaction needs that much memory and space.
const MAX_BYTES: u32 = 16 << 20;
const MAX_REPLICAS: usize = 32 << 10;

/// A replica to append. The location in `entry` is ignored.
pub(crate) struct NewRecord {
    pub block: BlockId,
    pub entry: Entry,
    pub body: Vec<u8>,
}

/// Exclusive write access to the segments. Its holder must not wait for a replica's locks: their holders may be waiting
/// for a compaction.
pub(crate) struct Appender<'a> {
    pub(super) segments: &'a Segments,
    next: tokio::sync::MutexGuard<'a, u32>,
    /// The segments that have received replicas.
    grown: BTreeSet<u32>,
}

impl Segments {
    pub(crate) async fn appender(&self) -> Appender<'_> {
        Appender {
            segments: self,
            next: self.writing.lock().await,
            grown: BTreeSet::new(),
        }
    }
}

impl Appender<'_> {
    pub(super) fn update<T: Default>(
        &self,
        number: u32,
        change: impl FnOnce(&mut Segment) -> T,
    ) -> T {
        let changed = self.segments.change(|c| c.update(number, change));
        changed.unwrap_or_default()
    }

    /// Writes and syncs replicas, and returns their entries. They are garbage until [`Appender::activate`].
    pub(crate) async fn put(&mut self, records: &[NewRecord]) -> io::Result<Vec<Entry>> {
        self.put_outside(None, records).await
    }

    pub(super) async fn put_outside(
        &mut self,
        excluded: Option<u32>,
        records: &[NewRecord],
    ) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::with_capacity(records.len());
        while let Some(rest @ [_, ..]) = records.get(entries.len()..) {
            let (segment, room) = self.segment_with_room(excluded).await?;
            let (salt, start) = self.update(segment, |s| (s.salt, s.len));
            let (mut bytes, mut added) = (Vec::new(), Vec::new());
            for record in rest.iter().take(room) {
                let offset = start + u32::try_from(bytes.len()).map_err(io::Error::other)?;
                if offset >= MAX_BYTES {
                    break;
                }
                let entry = Entry {
                    segment,
                    offset,
                    ..record.entry
                };
                encode_replica(&mut bytes, salt, record.block, &entry, &record.body);
                added.push(entry);
            }
            self.append(segment, bytes).await?;
            let dead = added.iter().map(|entry| (entry.offset, State::Dead));
            self.update(segment, |s| s.marks.extend(dead));
            self.grown.insert(segment);
            entries.append(&mut added);
        }
        Ok(entries)
    }

    pub(crate) fn activate(&self, block: BlockId, entry: Entry) {
        self.segments.change(|c| c.activate(block, entry));
    }

    /// The segment to append to, and the number of replicas that it can take.
    async fn segment_with_room(&mut self, excluded: Option<u32>) -> io::Result<(u32, usize)> {
        if let Some((number, segment, replicas)) = self.segments.catalog().newest()
            && excluded != Some(number)
            && !segment.must_go
            && segment.len < MAX_BYTES
            && replicas < MAX_REPLICAS
        {
            return Ok((number, MAX_REPLICAS - replicas));
        }
        let (io, names) = (&self.segments.io, &self.segments.names);
        let number = *self.next;
        let salt = u32::try_from(io.random_u64() >> 32).unwrap_or(0);
        let path = names.segment(number);
        io.create_dir_all(&names.segments()).await?;
        let file = io.open(&path, Open::create_new()).await?;
        *self.next += 1;
        let made = async {
            file.write_at(0, file_header(salt)).await?;
            file.sync_data().await?;
            io.sync_dir(&names.segments()).await?;
            io.sync_dir(names.root()).await
        };
        if let Err(e) = made.await {
            // Otherwise the next start finds it empty.
            let _ = io.remove_file(&path).await;
            return Err(e);
        }
        self.segments.change(|c| c.add_segment(number, salt));
        Ok((number, MAX_REPLICAS))
    }

    /// Appends and syncs records. After an error other than a shortage, the segment takes no more.
    async fn append(&self, number: u32, bytes: Vec<u8>) -> io::Result<()> {
        let appended = async {
            let file = self.segments.file(number).await?;
            self.undo_torn_append(number, &file).await?;
            let start = self.update(number, |s| s.len);
            let length = u32::try_from(bytes.len()).ok();
            let end = length.and_then(|length| start.checked_add(length));
            let end = end.ok_or(io::ErrorKind::InvalidData)?;
            let written = async {
                file.write_at(start.into(), bytes).await?;
                file.sync_data().await
            };
            if let Err(e) = written.await {
                self.update(number, |s| s.is_torn = true);
                // Frees the space now; the next append or checkpoint tries again.
                let _ = self.undo_torn_append(number, &file).await;
                return Err(e);
            }
            self.update(number, |s| s.len = end);
            Ok(())
        };
        appended.await.inspect_err(|e| {
            if !boomfs_io::is_shortage(e) {
                self.update(number, |s| s.must_go = true);
            }
        })
    }

    async fn undo_torn_append(&self, number: u32, file: &File) -> io::Result<()> {
        if let Some(len) = self.update(number, |s| s.is_torn.then_some(s.len)) {
            file.set_len(len.into()).await?;
            file.sync_data().await?;
            self.update(number, |s| s.is_torn = false);
        }
        Ok(())
    }

    /// Makes the states of a segment's records durable.
    pub(super) async fn save_marks(&self, number: u32) -> io::Result<()> {
        let (salt, at, marks) =
            self.update(number, |s| (s.salt, s.len, Vec::from_iter(s.marks.clone())));
        self.append(number, encode_marks(salt, at, &marks)).await?;
        self.update(number, |segment| {
            for (offset, state) in marks {
                if segment.marks.get(&offset) == Some(&state) {
                    segment.marks.remove(&offset);
                }
            }
        });
        Ok(())
    }

    /// Writes the indexes of the segments that have received replicas. Without one, a start scans the segment.
    pub(crate) async fn save_indexes(&mut self) {
        for number in std::mem::take(&mut self.grown) {
            self.save_index(number).await;
        }
    }

    pub(super) async fn save_index(&self, number: u32) {
        let Some(index) = self.segments.catalog().index(number) else {
            return;
        };
        let path = self.segments.names.segment_index(number);
        let saved = async { self.segments.io.write_atomic(&path, &index.encode()?).await };
        match saved.await {
            Ok(()) => self.update(number, |s| s.indexed = index.covered),
            Err(e) => tracing::warn!("cannot write {}: {e}", path.display()),
        }
    }

    /// The deleted replicas that `is_wanted` accepts, the newest first. They stay in place while the appender exists.
    pub(crate) fn trashed(
        &self,
        is_wanted: impl Fn(BlockId, &Entry) -> bool,
    ) -> Vec<(BlockId, Entry)> {
        let catalog = self.segments.catalog();
        let wanted = catalog.trash().filter(|(b, entry)| is_wanted(*b, entry));
        let mut wanted: Vec<_> = wanted.collect();
        wanted.sort_by_key(|(_, entry)| std::cmp::Reverse((entry.generation, entry.length)));
        wanted
    }

    /// The data and checksums of a deleted replica, which are not verified.
    pub(crate) async fn read(
        &self,
        block: BlockId,
        entry: &Entry,
    ) -> io::Result<(Vec<u8>, Vec<u32>)> {
        let body = self.segments.read_body(entry).await?;
        Ok(decode_body(block, entry, body))
    }
}
