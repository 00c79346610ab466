//! Keeps the chunks of the change log in memory until they are written, and knows which slots are missing.

use super::chunk::{Chunk, Span};
use crate::store::StoreError;
use boomfs_io::Io;
use boomfs_wire::ClusterId;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Records expire by whole chunks, so a chunk takes at most this fraction of the size and age limits.
const LIMIT_PARTS: u64 = 16;
/// The size of a chunk, which a checkpoint writes again while it grows. Only a very large log has larger ones.
const CHUNK_BYTES: u64 = 1 << 20;
const MAX_CHUNKS: u64 = 1 << 18;
/// The chunks that the rules consider for expiry at a time.
const REPORTED_CHUNKS: usize = 1_024;

/// A row of `change_log_state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub is_enabled: bool,
    pub max_bytes: u64,
    pub keep_ns: u64,
    pub id: u64,
    pub start: u64,
    pub expired: u64,
}

#[derive(Debug, Default)]
struct Entry {
    span: Span,
    bytes: u64,
    /// Present while the chunk grows or differs from its file.
    rows: Option<Arc<Vec<u8>>>,
    /// What is on disk, which may be an earlier version.
    file: Option<Span>,
}

#[derive(Debug, Default)]
struct State {
    /// By first slot. A later one also ends later.
    chunks: BTreeMap<u64, Entry>,
    /// The first slot of the chunk that grows, and the time of its first record.
    open: Option<(u64, Option<i64>)>,
    /// Files to delete.
    obsolete: Vec<Span>,
    settings: Option<Settings>,
    applied: u64,
    /// Missing slots that no other NameNode has either.
    lost: Vec<RangeInclusive<u64>>,
}

/// Where the records of a slot are.
pub(crate) enum Place {
    Chunk(Span),
    /// The slot is not applied yet.
    Ahead,
    Missing {
        is_lost: bool,
    },
}

impl State {
    fn covering(&self, slot: u64) -> Option<&Entry> {
        let (_, entry) = self.chunks.range(..=slot).next_back()?;
        (entry.span.last >= slot).then_some(entry)
    }

    fn is_full(&self, entry: &Entry, began_ns: Option<i64>, now_ns: i64) -> bool {
        let (max_bytes, keep_ns) =
            (self.settings).map_or((u64::MAX >> 26, u64::MAX), |s| (s.max_bytes, s.keep_ns));
        let bytes = (max_bytes / LIMIT_PARTS).min(CHUNK_BYTES);
        entry.bytes >= bytes.max(max_bytes / MAX_CHUNKS)
            || began_ns.is_some_and(|ns| now_ns.abs_diff(ns) >= keep_ns / LIMIT_PARTS)
    }

    fn append(&mut self, slot: u64, time_ns: i64, rows: &[u8]) {
        // A replay can pass slots whose records are stored.
        if self.covering(slot).is_some() {
            return;
        }
        let grows = |(first, began_ns): &(u64, Option<i64>)| {
            self.chunks.get(first).is_some_and(|entry| {
                entry.span.last + 1 == slot
                    && (rows.is_empty() || !self.is_full(entry, *began_ns, time_ns))
            })
        };
        let (first, mut began_ns) = self.open.filter(grows).unwrap_or((slot, None));
        let entry = self.chunks.entry(first).or_default();
        let stored = entry.rows.get_or_insert_default();
        (entry.span.first, entry.span.last) = (first, slot);
        if !rows.is_empty() {
            Arc::make_mut(stored).extend_from_slice(rows);
            entry.bytes += rows.len() as u64;
            (entry.span.last_change, entry.span.time_ns) = (slot, time_ns);
            began_ns = began_ns.or(Some(time_ns));
        }
        self.open = Some((first, began_ns));
    }

    /// Drops the records up to a slot, as far as they fill whole chunks.
    fn expire(&mut self, slot: u64) {
        while let Some(oldest) = self.chunks.first_entry()
            && oldest.get().span.first <= slot
            && oldest.get().span.last_change <= slot
        {
            let Entry { span, file, .. } = oldest.remove();
            let was_open = self.open.take_if(|(first, _)| *first == span.first);
            if span.last <= slot || self.covering(slot + 1).is_some() {
                self.obsolete.extend(file);
                continue;
            }
            // Its later slots are known to have no records. The old file shows that until it is replaced.
            let span = Span {
                first: slot + 1,
                last: span.last,
                ..Span::default()
            };
            let rest = Entry {
                span,
                bytes: 0,
                rows: Some(Arc::default()),
                file,
            };
            self.chunks.insert(span.first, rest);
            self.open = was_open.map(|_| (span.first, None)).or(self.open);
        }
    }

    fn gaps(&self) -> Vec<RangeInclusive<u64>> {
        let Some(settings) = self.settings.filter(|settings| settings.is_enabled) else {
            return Vec::new();
        };
        let (mut gaps, mut next) = (Vec::new(), settings.expired + 1);
        for Entry { span, .. } in self.chunks.values() {
            gaps.push(next..=span.first.saturating_sub(1).min(self.applied));
            next = next.max(span.last + 1);
        }
        gaps.push(next..=self.applied);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }
}

/// A NameNode's copy of the change log.
#[derive(Debug)]
pub(crate) struct ChangeStore {
    io: Io,
    dir: PathBuf,
    pub cluster: ClusterId,
    state: Mutex<State>,
    writing: tokio::sync::Mutex<()>,
}

impl ChangeStore {
    /// Lists the files in a data directory whose state is that after the slot `applied`. It changes nothing.
    pub(crate) async fn open(
        io: &Io,
        data: &Path,
        cluster: ClusterId,
        applied: u64,
    ) -> Result<ChangeStore, StoreError> {
        let dir = data.join("log/changes");
        let mut files = Vec::new();
        if io.exists(&dir).await {
            let items = io.read_dir(&dir).await;
            let items = items.map_err(StoreError::io("read", &dir))?.into_iter();
            files.extend(items.filter_map(|item| Some((Span::parse(&item.name)?, item.len))));
        }
        files.sort_by_key(|(span, _)| (span.first, std::cmp::Reverse(span.last)));
        let mut state = State {
            applied,
            ..State::default()
        };
        for (span, bytes) in files {
            if state.covering(span.last).is_some() {
                state.obsolete.push(span);
                continue;
            }
            let entry = Entry {
                span,
                bytes,
                rows: None,
                file: Some(span),
            };
            state.chunks.insert(span.first, entry);
        }
        Ok(ChangeStore {
            io: io.clone(),
            dir,
            cluster,
            state: Mutex::new(state),
            writing: tokio::sync::Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes an applied slot, with its time and rows if it was recorded.
    pub(crate) fn apply(&self, slot: u64, recorded: Option<(i64, &[u8])>) {
        let mut state = self.state();
        state.applied = slot;
        if let Some((time_ns, rows)) = recorded {
            state.append(slot, time_ns, rows);
        }
    }

    pub(crate) fn configure(&self, settings: Settings) {
        let mut state = self.state();
        state.settings = Some(settings);
        state.expire(settings.expired);
    }

    /// `None` until the rules have reported them.
    pub(crate) fn settings(&self) -> Option<Settings> {
        self.state().settings
    }

    /// The rows of `stored_changes`.
    pub(crate) fn oldest(&self) -> Vec<[i64; 3]> {
        let state = self.state();
        let mut left: u64 = state.chunks.values().map(|entry| entry.bytes).sum();
        let mut files = Vec::new();
        for Entry { span, bytes, .. } in state.chunks.values().take(REPORTED_CHUNKS) {
            if span.last_change > 0 {
                files.push([
                    span.last_change.cast_signed(),
                    span.time_ns,
                    left.cast_signed(),
                ]);
            }
            left -= bytes;
        }
        files
    }

    pub(crate) fn locate(&self, slot: u64) -> Place {
        let state = self.state();
        match state.covering(slot) {
            _ if slot > state.applied => Place::Ahead,
            Some(entry) => Place::Chunk(entry.span),
            None => Place::Missing {
                is_lost: state.lost.iter().any(|gap| gap.contains(&slot)),
            },
        }
    }

    /// The ranges of slots that have neither expired nor been stored.
    pub(crate) fn gaps(&self) -> Vec<RangeInclusive<u64>> {
        self.state().gaps()
    }

    pub(crate) fn set_lost(&self, lost: Vec<RangeInclusive<u64>>) {
        self.state().lost = lost;
    }

    /// Stores the parts of another NameNode's chunk that are missing. Returns whether there were any.
    pub(crate) fn fill(&self, chunk: &Chunk) -> bool {
        let gaps = self.gaps().into_iter();
        let parts = Vec::from_iter(gaps.filter_map(|gap| chunk.within(*gap.start(), *gap.end())));
        let mut state = self.state();
        let has_any = !parts.is_empty();
        for Chunk { span, rows } in parts {
            let entry = Entry {
                span,
                bytes: rows.len() as u64,
                rows: Some(rows),
                file: None,
            };
            state.chunks.entry(span.first).or_insert(entry);
        }
        has_any
    }

    /// The first chunk with any of these slots. A damaged file is set aside, which leaves a gap.
    pub(crate) async fn read(&self, first: u64, last: u64) -> Result<Option<Chunk>, StoreError> {
        let span = {
            let state = self.state();
            let later = || state.chunks.range(first..).next().map(|(_, entry)| entry);
            let entry = state.covering(first).or_else(later);
            match entry.filter(|entry| entry.span.first <= last) {
                None => return Ok(None),
                Some(Entry {
                    span,
                    rows: Some(rows),
                    ..
                }) => {
                    let (span, rows) = (*span, Arc::clone(rows));
                    return Ok(Some(Chunk { span, rows }));
                }
                Some(entry) => entry.span,
            }
        };
        let path = self.dir.join(span.file_name());
        let why = match self.io.read_file(&path).await {
            Ok(file) => match Chunk::decode(&file, self.cluster) {
                Ok(chunk) if chunk.span == span => return Ok(Some(chunk)),
                Ok(_) => "it does not match its name".to_owned(),
                Err(bad) => bad.0,
            },
            Err(e) if boomfs_io::is_shortage(&e) => {
                return Err(StoreError::io("read", &path)(e));
            }
            Err(e) => e.to_string(),
        };
        let _writing = self.writing.lock().await;
        let is_kept = {
            let mut state = self.state();
            let is_kept = (state.chunks.get(&span.first)).is_some_and(|entry| entry.span == span);
            is_kept && state.chunks.remove(&span.first).is_some()
        };
        if is_kept {
            let aside = path.with_extension("damaged");
            // It may be gone altogether.
            let _ = self.io.rename(&path, &aside).await;
            tracing::error!(
                "cannot read {}: {why}; its records will be fetched from another NameNode; check the disk, then \
                 remove {}",
                path.display(),
                aside.display()
            );
        }
        Ok(None)
    }

    /// Writes the complete chunks, and with `all` also the one that grows. Then deletes the files that are obsolete.
    pub(crate) async fn write(&self, all: bool) -> Result<(), StoreError> {
        let _writing = self.writing.lock().await;
        for chunk in self.unwritten(all) {
            let path = self.dir.join(chunk.span.file_name());
            self.make_directory().await?;
            let file = chunk.encode(self.cluster).map_err(std::io::Error::other);
            let file = file.map_err(StoreError::io("encode", &path))?;
            let written = self.io.write_atomic(&path, &file).await;
            written.map_err(StoreError::io("write", &path))?;
            let state = &mut *self.state();
            let replaced = match state.chunks.get_mut(&chunk.span.first) {
                Some(entry) => entry.file.replace(chunk.span),
                None => Some(chunk.span),
            };
            state.obsolete.extend(replaced);
        }
        let obsolete = std::mem::take(&mut self.state().obsolete);
        for span in obsolete {
            let path = self.dir.join(span.file_name());
            // The next start finds it again.
            if let Err(e) = self.io.remove_file(&path).await {
                tracing::warn!("cannot remove {}: {e}", path.display());
            }
        }
        Ok(())
    }

    /// Also frees the memory of those that are written.
    fn unwritten(&self, all: bool) -> Vec<Chunk> {
        let state = &mut *self.state();
        let open = state.open.map(|(first, _)| first);
        let mut chunks = Vec::new();
        for entry in state.chunks.values_mut() {
            let (span, is_open) = (entry.span, open == Some(entry.span.first));
            if entry.file == Some(span) {
                entry.rows.take_if(|_| !is_open);
            } else if all || !is_open {
                chunks.extend(entry.rows.clone().map(|rows| Chunk { span, rows }));
            }
        }
        chunks
    }

    async fn make_directory(&self) -> Result<(), StoreError> {
        let (io, dir) = (&self.io, &self.dir);
        let made = async {
            if !io.exists(dir).await {
                io.create_dir_all(dir).await?;
            }
            io.sync_dir(dir.parent().unwrap_or(dir)).await
        };
        made.await.map_err(StoreError::io("create", dir))
    }

    /// Removes what an interrupted write has left.
    pub(crate) async fn remove_temporary_files(&self) {
        let _writing = self.writing.lock().await;
        for item in self.io.read_dir(&self.dir).await.unwrap_or_default() {
            if item.name.ends_with(".tmp") {
                // The next start tries again.
                let _ = self.io.remove_file(&self.dir.join(item.name)).await;
            }
        }
    }
}
