//! Drops committed writes from the journal once a replica has them on disk, and has them stored again if none has.

use crate::blocks::sync::sync_blocks;
use crate::blocks::verify::Fate;
use crate::error::Error;
use crate::files::handle::FileWriter;
use crate::files::layer::Files;
use crate::files::writer::flush::Flush;
use crate::journal::record::{Change, Position};
use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{Caller, Ino, LocatedBlock};
use futures_util::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

/// Checks a partition's files for as long as they exist.
pub struct Durability {
    files: Weak<Files>,
    checks: tokio::sync::Mutex<Checks>,
}

struct Checks {
    /// When each file is checked next, monotonic ns.
    due_ns: BTreeMap<Ino, u64>,
    /// The files whose blocks this process has not written, or that have failed a check. They must be located.
    doubted: BTreeSet<Ino>,
}

impl Durability {
    pub fn start(files: &Arc<Files>) -> Arc<Durability> {
        let (journal, io) = (files.meta.journal.clone(), files.meta.io.clone());
        let doubted = journal.read(|saved| {
            saved
                .unsynced
                .keys()
                .chain(saved.files.keys())
                .copied()
                .collect()
        });
        let due_ns = BTreeMap::new();
        let durability = Arc::new(Durability {
            files: Arc::downgrade(files),
            checks: Checks { due_ns, doubted }.into(),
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
    pub async fn check(&self, is_urgent: bool) {
        let mut checks = self.checks.lock().await;
        if let Some(files) = self.files.upgrade() {
            files.check_files(&mut checks, is_urgent).await;
        }
    }
}

impl Files {
    async fn check_files(self: &Arc<Self>, checks: &mut Checks, is_urgent: bool) {
        let (journal, now_ns) = (&self.meta.journal, self.meta.io.mono_ns());
        let files: BTreeMap<Ino, Position> = journal.read(|saved| {
            saved
                .unsynced
                .iter()
                .map(|(ino, file)| (*ino, file.last))
                .collect()
        });
        checks.due_ns.retain(|ino, _| files.contains_key(ino));
        journal.read(|saved| {
            checks
                .doubted
                .retain(|ino| files.contains_key(ino) || saved.files.contains_key(ino))
        });
        // By then, the sync of closed files has usually confirmed them.
        let next_ns = now_ns + nanos(limits::UNSYNCED_AGE + limits::MAINTENANCE_INTERVAL);
        let mut due = Vec::new();
        for (ino, last) in files {
            let blocks = self.unsynced_blocks(ino);
            let due_ns = checks.due_ns.entry(ino).or_insert(next_ns);
            if blocks.is_empty() && !checks.doubted.contains(&ino) {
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
                checks.doubted.insert(ino);
            }
            checking.push(self.check_file(ino, last, checks.doubted.contains(&ino)));
        }
        let checked = stream::iter(checking).buffer_unordered(limits::PARALLEL_FLUSHES);
        for ino in checked.collect::<Vec<_>>().await.into_iter().flatten() {
            checks.doubted.remove(&ino);
        }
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

    /// Returns the file if its writes up to `last` are durable.
    async fn check_file(
        self: &Arc<Self>,
        ino: Ino,
        last: Position,
        is_doubted: bool,
    ) -> Option<Ino> {
        let journal = &self.meta.journal;
        // Only the writer can tell whether a replica has discarded an overwrite.
        if let Some((slot, writer)) = self.table.writer(ino)
            && writer.state().may_diverge()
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
        Some(ino)
    }

    async fn store_again(self: &Arc<Self>, caller: &Caller, ino: Ino) -> Result<(), Error> {
        let handle = FileWriter::open(self, caller, ino, None).await?;
        if let Some((_, writer)) = self.table.writer(ino) {
            writer.state().must_restart = true;
        }
        handle.fsync().await.and(handle.close().await)
    }
}
