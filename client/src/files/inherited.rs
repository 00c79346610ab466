//! Takes over what an earlier process has left in the journal.
//!
//! Its operations are in the session's queue already. Each file with writes gets a writer that is closed in the background,
//! so calls are served at once, even during an outage. All other leases and the delegations are given back.

use crate::files::open_files::Files;
use crate::files::writer::shared::Writer;
use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{Caller, Ino};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Files {
    /// With `keeps_locks`, the processes that hold the locks are still running.
    pub(crate) async fn inherit(self: &Arc<Self>, keeps_locks: bool) {
        let meta = &self.meta;
        let until_ns = meta.io.mono_ns() + nanos(limits::UNSYNCED_AGE);
        self.blocks
            .inherited_until_ns
            .store(until_ns, Ordering::Relaxed);
        self.locks.inherit(!keeps_locks);
        let (files, closings) = (Arc::clone(self), Arc::clone(&self.closings));
        let pause = meta.pause_delegations(Ino::ROOT);
        let mut written = Vec::new();
        // A flush for another client must wait for all of them, also while they are being loaded.
        for (ino, file) in meta.journal.read(|saved| saved.files.clone()) {
            match file.has_writes() || meta.journal.has_open_overwrites(ino) {
                true => written.push((ino, file, closings.adopt(ino))),
                false => meta.release_inherited_lease(ino),
            }
        }
        for (ino, file, closing) in written {
            let caller = &file.caller.clone().unwrap_or(Caller::CHECKED);
            let (opens, epoch) = (Arc::default(), meta.session.epoch());
            let writer = Arc::new(Writer::new(&self.blocks, caller, &opens, &file.attr, epoch));
            writer.inherit(&file).await;
            let slot = self.table.slot(ino);
            slot.enter(&writer);
            boomfs_io::spawn(async move {
                if slot.retire(&writer).await.is_err() && writer.is_retrying() {
                    closing.failed();
                }
            });
        }
        boomfs_io::spawn(async move {
            closings.return_all().await;
            drop(pause);
            Arc::clone(&files.locks).maintain().await;
        });
    }
}
