//! Compaction: copies the records of a segment that are not dead to the newest one, and removes the segment.

use super::append::{Appender, NewRecord};
use super::catalog::Pressure;
use super::files::Segments;
use super::format::FILE_HEADER;
use crate::store::layout::CHUNK64;
use boomfs_io::{is_full, is_shortage};
use std::io;

/// The delay after a compaction that failed for lack of a resource, and for any other reason.
const SHORTAGE_DELAY_NS: u64 = 1_000_000_000;
const FAILURE_DELAY_NS: u64 = 600_000_000_000;

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

impl Segments {
    /// Compacts one segment, if that is worthwhile under this pressure. Returns whether space was freed.
    pub(crate) async fn compact(&self, pressure: Pressure) -> bool {
        let mut appender = self.appender().await;
        let now_ns = self.io.mono_ns();
        let Some(number) = self.change(|catalog| catalog.choose_victim(pressure, now_ns)) else {
            return false;
        };
        let punched = appender.update(number, |s| s.punched);
        let Err(e) = appender.compact(number).await else {
            return true;
        };
        let path = self.names.segment(number);
        tracing::warn!("cannot compact {}: {e}", path.display());
        let delay_ns = match is_shortage(&e) {
            true => SHORTAGE_DELAY_NS,
            false => FAILURE_DELAY_NS,
        };
        appender.update(number, |segment| {
            segment.retry_ns = now_ns + delay_ns;
            segment.punched > punched
        })
    }

    /// Makes all earlier changes of state durable. Until then, only the journal shows which records are outdated.
    pub(crate) async fn save_states(&self) -> io::Result<()> {
        let mut appender = self.appender().await;
        let unsaved = self.catalog().unsaved();
        for number in unsaved {
            if !appender.update(number, |s| s.must_go) {
                match appender.save_marks(number).await {
                    Ok(()) => continue,
                    Err(e) if is_shortage(&e) => return Err(e),
                    Err(e) => tracing::error!(
                        "cannot write to {}: {e}; moving its replicas to another segment",
                        self.names.segment(number).display()
                    ),
                }
            }
            appender.compact(number).await?;
        }
        Ok(())
    }

    /// Writes the indexes that were missing or damaged at startup.
    pub(crate) async fn rebuild_indexes(&self, numbers: &[u32]) {
        let appender = self.appender().await;
        for number in numbers {
            appender.save_index(*number).await;
        }
    }
}

impl Appender<'_> {
    async fn compact(&mut self, number: u32) -> io::Result<()> {
        let mut records = self.read_records(number).await?;
        let mut copies = self.put_outside(Some(number), &records).await;
        if copies.as_ref().is_err_and(is_full) {
            // On a full disk, the trash is not worth copying.
            self.update(number, |segment| segment.purge_while(|_| true));
            records = self.read_records(number).await?;
            self.punch_garbage(number, &records).await?;
            copies = self.put_outside(Some(number), &records).await;
        }
        let offsets = records.iter().map(|record| record.entry.offset);
        let copies = offsets.zip(copies?).collect();
        self.segments.change(|c| c.relocate(number, &copies));
        self.remove(number).await?;
        self.save_indexes().await;
        Ok(())
    }

    /// Reads records as they are: a corrupt one stays detectably corrupt. An unreadable one is an error, unless the
    /// segment must go; the segment is then quarantined.
    async fn read_records(&self, number: u32) -> io::Result<Vec<NewRecord>> {
        let contents = self.segments.catalog().contents(number);
        let mut whole = Vec::new();
        if let Some((at, length)) = contents.last().map(|(_, last)| last.body()) {
            let end = usize::try_from(at).map_err(io::Error::other)? + length;
            let read = async { self.segments.file(number).await?.read_at(0, end).await };
            // An unreadable sector may hold only garbage.
            whole = read.await.unwrap_or_default();
        }
        let mut records = Vec::with_capacity(contents.len());
        for (block, entry) in contents {
            let (at, length) = entry.body();
            let at = usize::try_from(at).map_err(io::Error::other)?;
            let body = match whole.get(at..at + length) {
                Some(body) => Ok(body.to_vec()),
                None => self.segments.read_body(&entry).await,
            };
            match body {
                Ok(body) => records.push(NewRecord { block, entry, body }),
                Err(e) if is_shortage(&e) || !self.update(number, |s| s.must_go) => return Err(e),
                Err(e) => {
                    tracing::error!("block {block}: cannot read the packed replica: {e}");
                    self.update(number, |s| s.is_damaged = true);
                }
            }
        }
        Ok(records)
    }

    /// Frees the pages that hold only garbage, which may make room for the copies on a full disk. Marks that the index
    /// does not cover are kept.
    async fn punch_garbage(&self, number: u32, records: &[NewRecord]) -> io::Result<()> {
        let indexed = self.update(number, |s| if s.is_damaged { 0 } else { s.indexed });
        let indexed = u64::from(indexed);
        let kept = records
            .iter()
            .map(|r| (r.entry.offset.into(), r.entry.size()));
        let (mut holes, mut from) = (Vec::new(), u64::from(FILE_HEADER));
        for (offset, size) in kept.chain([(indexed, 0)]) {
            let end = indexed.min(offset);
            holes.push(from.next_multiple_of(CHUNK64)..end - end % CHUNK64);
            from = offset + size;
        }
        holes.retain(|hole| !hole.is_empty());
        let bytes = holes.iter().map(|hole| hole.end - hole.start).sum();
        self.segments.file(number).await?.punch(holes).await?;
        self.update(number, |s| s.punched = bytes);
        Ok(())
    }

    async fn remove(&self, number: u32) -> io::Result<()> {
        let (io, names) = (&self.segments.io, &self.segments.names);
        let path = names.segment(number);
        if self.update(number, |s| s.is_damaged) {
            // Named like a replica of block 0, so that it expires like one.
            let name = format!("{:016x}.{number}.{}", 0, io.now_ns());
            io.create_dir_all(&names.quarantine()).await?;
            unless_missing(io.rename(&path, &names.quarantine().join(name)).await)?;
            io.sync_dir(&names.quarantine()).await?;
        } else {
            unless_missing(io.remove_file(&path).await)?;
        }
        unless_missing(io.remove_file(&names.segment_index(number)).await)?;
        unless_missing(io.sync_dir(&names.segments()).await)?;
        self.segments.forget(number);
        Ok(())
    }
}
