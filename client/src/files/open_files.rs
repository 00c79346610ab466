//! The state of the file layer, and its background tasks.

use crate::blocks::datanodes::Blocks;
use crate::files::closing::BackgroundCloses;
use crate::files::locks::manager::{Locks, SharedLockState};
use crate::files::lost_found::LostFound;
use crate::files::prefetch::Prefetches;
use crate::files::read_reports::ReadReports;
use crate::files::table::FileTable;
use crate::files::tasks::{flush_many, force_close};
use crate::files::writeback::Writeback;
use crate::limits;
use crate::metadata::cache::Cache;
use crate::metadata::dispatch::Metadata;
use crate::metadata::recall::{Recall, next_recall};
use crate::retry::nanos;
use crate::session::submit::Session;
use boomfs_io::Io;
use boomfs_wire::Ino;
use std::sync::{Arc, Weak};

/// Every open file refers to this, so recalls and write-back continue until the last handle is dropped.
pub(crate) struct Files {
    pub meta: Arc<Metadata>,
    pub blocks: Arc<Blocks>,
    pub table: Arc<FileTable>,
    pub writeback: Arc<Writeback>,
    pub closings: Arc<BackgroundCloses>,
    pub locks: Arc<Locks>,
    pub reads: Arc<ReadReports>,
    pub(super) prefetches: Prefetches,
    pub lost_found: Arc<LostFound>,
}

impl Files {
    pub(crate) fn start(blocks: &Arc<Blocks>, shared: &Arc<SharedLockState>) -> Arc<Files> {
        let Blocks { meta, pool, .. } = &**blocks;
        let table = Arc::new(FileTable::new(Arc::clone(pool)));
        let closings = Arc::new(BackgroundCloses::new(Arc::clone(meta)));
        let files = Arc::new(Files {
            meta: Arc::clone(meta),
            blocks: Arc::clone(blocks),
            writeback: Arc::new(Writeback::new(
                Arc::clone(pool),
                Arc::clone(&table),
                meta.journal.clone(),
            )),
            lost_found: Arc::new(LostFound::new(Arc::clone(blocks))),
            closings: Arc::clone(&closings),
            locks: Arc::new(Locks::new(
                Arc::clone(blocks),
                Arc::clone(&table),
                closings,
                Arc::clone(shared),
            )),
            table,
            reads: Arc::new(ReadReports::new(Arc::clone(meta))),
            prefetches: Prefetches::new(Arc::clone(blocks)),
        });
        let (session, io) = (Arc::clone(&meta.session), meta.io.clone());
        boomfs_io::spawn(maintain(Arc::downgrade(&files), io.clone()));
        boomfs_io::spawn(serve_recalls(Arc::downgrade(&files), session, io));
        files
    }

    /// Whether no file has a writer or unsynced data.
    pub(crate) fn is_quiet(&self) -> bool {
        self.blocks.pool.budgets.writers() == 0 && self.blocks.closed.lock().is_empty()
    }

    /// Starts to read a small file that had this version and size. A writer has newer data than the replicas.
    pub(crate) fn prefetch(&self, ino: Ino, contents: u64, size: u64) {
        if self.table.writer(ino).is_none() {
            self.prefetches.start(ino, contents, size);
        }
    }

    /// Handles the recall of a delegation or write lease. A lease that is still being acquired is left alone, because
    /// the other client retries.
    async fn release(&self, ino: Ino) {
        if self.meta.is_delegated(ino) {
            return self.closings.return_delegations(ino).await;
        }
        let slot = self.table.slot(ino);
        if let Some(writer) = slot.current() {
            // While a writer exists, the holder of this lock is not waiting for another client.
            let _guard = slot.lease_lock.lock().await;
            let same = slot.current().filter(|now| Arc::ptr_eq(now, &writer));
            if let Some(writer) = same {
                // An error stays with the file's opens, or the NameNode repeats the recall.
                let _ = slot.end(&writer).await;
            }
        } else if let Ok(_guard) = slot.lease_lock.try_lock() {
            self.meta.release_spare_lease(ino).await;
        }
    }
}

/// Runs periodic write-back and cleanup until the client is dropped.
async fn maintain(files: Weak<Files>, io: Io) {
    loop {
        io.sleep(limits::MAINTENANCE_INTERVAL).await;
        let Some(files) = files.upgrade() else { return };
        for (_, writer) in files.table.writers() {
            writer.close_idle_pipelines();
        }
        files.writeback.schedule();
        files.meta.journal.maintain();
        if files.meta.journal.read(|saved| !saved.conflicts.is_empty()) {
            let lost_found = Arc::clone(&files.lost_found);
            boomfs_io::spawn(async move { lost_found.save_unless_busy().await });
        }
        files.blocks.prune();
        if files.blocks.pool.health.take_due() {
            boomfs_io::spawn(Arc::clone(&files.blocks).refresh_health());
        }
        files.table.prune();
        files.prefetches.prune();
        boomfs_io::spawn(Arc::clone(&files.locks).maintain());
        let now_ns = io.mono_ns();
        let again_ns = now_ns + nanos(limits::UNSYNCED_RETRY);
        let due = files.blocks.closed.lock().due(now_ns, again_ns);
        if !due.is_empty() {
            boomfs_io::spawn(Arc::clone(&files.blocks).forget_synced(due));
        }
        files.meta.journal.measure_room(&io).await;
    }
}

/// Handles recalls until the client is dropped.
async fn serve_recalls(files: Weak<Files>, session: Arc<Session<Cache>>, io: Io) {
    while let Some(recall) = next_recall(&session, &io).await {
        let Some(files) = files.upgrade() else { return };
        match recall {
            Recall::Locks { ino, are_wanted } => {
                files.locks.changed_elsewhere(ino);
                if are_wanted {
                    boomfs_io::spawn(async move {
                        files.meta.set_returning_locks(ino, true);
                        files.locks.recall(ino).await;
                        files.meta.set_returning_locks(ino, false);
                    });
                }
            }
            Recall::AllLeases => {
                let mut writers = files.table.writers();
                writers.retain(|(slot, writer)| {
                    slot.forget_lost();
                    !writer.has_ended()
                });
                boomfs_io::spawn(flush_many(writers, force_close));
            }
            Recall::Replay => {
                let meta = Arc::clone(&files.meta);
                boomfs_io::spawn(async move { meta.replay().await });
            }
            Recall::Flush => {
                boomfs_io::spawn(async move { files.closings.flush_for_reader().await });
            }
            Recall::MappedPages => {
                boomfs_io::spawn(async move {
                    files.locks.write_mapped_pages().await;
                    files.meta.written_back();
                });
            }
            Recall::Inode(ino) => {
                boomfs_io::spawn(async move {
                    files.release(ino).await;
                    files.meta.finish_recall(ino);
                });
            }
        }
    }
}
