//! Saves the conflicts in the journal: a list of what was not applied, and a sparse file with each file's writes.

use crate::blocks::datanodes::Blocks;
use crate::error::Error;
use crate::files::writer::buffer::Place;
use crate::files::writer::flush::Flush;
use crate::files::writer::shared::Writer;
use crate::journal::contents::Conflict;
use crate::journal::record::Change;
use crate::limits;
use crate::metadata::lost_found::{entry, is_temporary};
use boomfs_io::Open;
use boomfs_wire::{Caller, Ino, errno};
use bytes::Bytes;
use std::sync::Arc;

const LIST: &str = "operations.txt";

pub(crate) struct LostFound {
    blocks: Arc<Blocks>,
    saving: tokio::sync::Mutex<()>,
}

/// A file to save. The list has no offsets, because it is appended to.
struct Saved {
    name: String,
    writes: Vec<(Place, Bytes)>,
}

impl LostFound {
    pub(crate) fn new(blocks: Arc<Blocks>) -> LostFound {
        let saving = tokio::sync::Mutex::default();
        LostFound { blocks, saving }
    }

    pub(crate) async fn save_unless_busy(&self) {
        if self.saving.try_lock().is_ok() {
            self.save().await;
        }
    }

    /// Returns when all conflicts are saved, or after an error. The journal keeps the rest for the next call.
    pub(crate) async fn save(&self) {
        let _saving = self.saving.lock().await;
        let journal = &self.blocks.meta.journal;
        loop {
            // At most one file's data is in memory at a time.
            let batch = journal.read(|saved| {
                let is_together =
                    |one: &Conflict, next: &Conflict| one.owner == next.owner && one.file.is_none();
                saved
                    .conflicts
                    .chunk_by(is_together)
                    .next()
                    .map(<[_]>::to_vec)
            });
            let Some(batch) = batch else { return };
            if let Err(error) = Box::pin(self.save_batch(&batch)).await {
                return tracing::warn!("cannot save a conflict yet: {error}");
            }
            journal.record(Change::ConflictsSaved(batch.len()));
        }
    }

    async fn save_batch(&self, batch: &[Conflict]) -> Result<(), Error> {
        let Some(Conflict { owner, .. }) = batch.first() else {
            return Ok(());
        };
        let (meta, mut files, mut list) = (&self.blocks.meta, Vec::new(), String::new());
        for Conflict { text, file, .. } in batch {
            list += text;
            if let Some(file) = file {
                let name = format!("{}-{}", file.attr.ino, file.wrote_ns);
                list += &format!("; the writes are in {name}, at their offsets");
                let writes = meta.journal.writes_of(file).await?.into_iter();
                let writes = writes
                    .map(|(offset, data)| (Place::At(offset), data))
                    .collect();
                files.push(Saved { name, writes });
            }
            list += "\n";
        }
        let (name, writes) = (LIST.to_owned(), vec![(Place::End, list.into())]);
        files.push(Saved { name, writes });
        let saved = async {
            let (dir, path) = meta.conflict_directory(owner).await?;
            for file in &files {
                self.store(owner, dir, file).await?;
            }
            Ok::<_, Error>(path)
        };
        let path = match saved.await {
            Err(error) if !is_temporary(&error) => self.keep_locally(&files, &error).await?,
            path => path?,
        };
        tracing::error!(
            "{} conflicts of user {} are saved in {path}",
            batch.len(),
            owner.uid
        );
        Ok(())
    }

    async fn store(&self, owner: &Caller, dir: Ino, file: &Saved) -> Result<(), Error> {
        let at = entry(dir, file.name.clone());
        let (attr, epoch) = self.blocks.meta.open_conflict_file(owner, at).await?;
        let writer = Writer::new(&self.blocks, owner, &Arc::default(), &attr, epoch);
        let writer = Arc::new(writer.without_journal());
        let written = async {
            for (place, data) in &file.writes {
                writer.put(*place, data, || {}).await?;
                // No write-back knows this writer.
                if writer.state().buffered() >= limits::DIRTY_MIN {
                    writer.flush().await?;
                }
            }
            writer.flush_with(Flush::ToDisk).await
        };
        written.await.and(writer.finish().await)
    }

    /// For a certificate that may not write to the top directory. Returns the place.
    async fn keep_locally(&self, files: &[Saved], refusal: &Error) -> Result<String, Error> {
        let io = &self.blocks.meta.io;
        let dir = self
            .blocks
            .meta
            .journal
            .path()
            .ok_or_else(|| refusal.clone())?;
        let written = async {
            for Saved { name, writes } in files {
                let file = io.open(&dir.join(name), Open::write_create()).await?;
                for (place, data) in writes {
                    let offset = match place {
                        Place::At(offset) => *offset,
                        Place::End => file.len().await?,
                    };
                    file.write_at(offset, data.to_vec()).await?;
                }
                file.sync_data().await?;
            }
            io.sync_dir(&dir).await
        };
        let place = dir.display();
        let failed = |why| Error::data(errno::EIO, format!("write to {place}"), why);
        written.await.map_err(failed)?;
        Ok(format!("{place} on this machine, because of: {refusal}"))
    }
}
