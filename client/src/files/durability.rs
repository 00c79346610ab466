//! Drops committed writes from the journal once a replica has them on disk, and has them stored again if none has.

use crate::blocks::sync::sync_blocks;
use crate::blocks::verify::Fate;
use crate::error::Error;
use crate::files::handle::FileWriter;
use crate::files::open_files::Files;
use crate::files::writer::flush::Flush;
use crate::journal::record::{Change, Position};
use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{Caller, Ino, LocatedBlock};
use futures_util::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Checks a partition's files for as long as they exist.
pub(crate) struct Durability {
    files: Weak<Files>,
    /// When each file is checked next, monotonic ns.
    due_ns: tokio::sync::Mutex<BTreeMap<Ino, u64>>,
}

impl Durability {
    pub(crate) fn start(files: &Arc<Files>) -> Arc<Durability> {
        let (journal, io) = (files.meta.journal.clone(), files.meta.io.clone());
        let durability = Arc::new(Durability {
            files: Arc::downgrade(files),
            due_ns: tokio::sync::Mutex::default(),
        });
        let own = Arc::clone(&durability);
        // Only a journal on disk keeps committed writes.
        if journal.path().is_some() {
            boomfs_io::spawn(async move {
                while own.files.strong_count() > 0 {
                    io.sleep(limits::RECLAIM_INTERVAL).await;
                    let rest = limits::MAINTENANCE_INTERVAL - limits::RECLAIM_INTERVAL;
                    let _ = io.timeout(rest, journal.wait_until_filling()).await;
                    own.check(journal.is_filling()).await;
                }
            });
        }
        durability
    }

    /// Runs a round of checks. With `is_urgent`, all files are synced now.
    pub(crate) async fn check(&self, is_urgent: bool) {
        let mut due_ns = self.due_ns.lock().await;
        if let Some(files) = self.files.upgrade() {
            files.check_files(&mut due_ns, is_urgent).await;
        }
    }
}

impl Files {
    async fn check_files(self: &Arc<Self>, schedule: &mut BTreeMap<Ino, u64>, is_urgent: bool) {
        let (journal, now_ns) = (&self.meta.journal, self.meta.io.mono_ns());
        let files: BTreeMap<Ino, Position> = journal.read(|saved| {
            saved
                .unsynced
                .iter()
                .map(|(ino, file)| (*ino, file.last))
                .collect()
        });
        schedule.retain(|ino, _| files.contains_key(ino));
        let is_doubted = |ino| {
            journal.read(|saved| {
                saved
                    .unsynced
                    .get(&ino)
                    .is_some_and(|kept| kept.must_locate)
            })
        };
        // By then, the sync of closed files has usually confirmed them.
        let next_ns = now_ns + nanos(limits::UNSYNCED_AGE + limits::MAINTENANCE_INTERVAL);
        let mut due = Vec::new();
        for (ino, last) in files {
            let blocks = self.unsynced_blocks(ino);
            let due_ns = schedule.entry(ino).or_insert(next_ns);
            if blocks.is_empty() && !is_doubted(ino) {
                journal.note(Change::Synced(ino, last));
            } else if is_urgent || *due_ns <= now_ns {
                *due_ns = next_ns;
                due.push((ino, last, blocks));
            }
        }
        let blocks = due.iter().flat_map(|(_, _, blocks)| blocks);
        let status = sync_blocks(&self.blocks.pool, blocks, self.meta.deadline()).await;
        let is_on_disk =
            |at: &LocatedBlock| status.get(&at.block).is_some_and(|one| one.on_disk > 0);
        let mut checking = Vec::new();
        for (ino, last, blocks) in due {
            if !blocks.iter().all(is_on_disk) {
                journal.note_failed_sync(ino);
            }
            checking.push(self.check_file(ino, last, is_doubted(ino)));
        }
        let checked = stream::iter(checking).buffer_unordered(limits::PARALLEL_FLUSHES);
        checked.count().await;
        journal.flush();
    }

    fn unsynced_blocks(&self, ino: Ino) -> Vec<LocatedBlock> {
        let mut blocks = self
            .blocks
            .closed
            .lock()
            .get(ino)
            .cloned()
            .unwrap_or_default();
        if let Some((_, writer)) = self.table.writer(ino) {
            blocks.extend(writer.state().unsynced.clone());
        }
        blocks.into_values().collect()
    }

    /// Drops a file's writes up to `last` from the journal if they are durable. Returns `None` if they stay.
    async fn check_file(
        self: &Arc<Self>,
        ino: Ino,
        last: Position,
        is_doubted: bool,
    ) -> Option<()> {
        let journal = &self.meta.journal;
        // Only the writer can tell whether a replica has discarded an overwrite.
        if let Some((slot, writer)) = self.table.writer(ino)
            && (writer.state().may_diverge() || is_doubted && journal.has_open_overwrites(ino))
        {
            slot.flush_with(&writer.opens, Flush::ToDisk).await.ok()?;
        }
        if is_doubted {
            let file = journal.read(|saved| saved.unsynced.get(&ino).cloned())?;
            match self.blocks.fate_of(&file).await.ok()? {
                Fate::Durable => {}
                Fate::Unknown => return None,
                Fate::Lost => {
                    let caller = file.caller.unwrap_or(Caller::CHECKED);
                    if let Err(error) = Box::pin(self.store_again(&caller, ino)).await {
                        tracing::warn!(%ino, "cannot store the data that the DataNodes have lost: {error}");
                    }
                    return None;
                }
            }
        }
        journal.note(Change::Synced(ino, last));
        Some(())
    }

    async fn store_again(self: &Arc<Self>, caller: &Caller, ino: Ino) -> Result<(), Error> {
        let handle = FileWriter::open(self, caller, ino, None).await?;
        if let Some((_, writer)) = self.table.writer(ino) {
            writer.state().must_restart = true;
        }
        handle.fsync().await.and(handle.close().await)
    }
}
