//! Renames, and the flushes that must precede a new name.

use crate::client::connect::Client;
use crate::error::Error;
use crate::files::tasks::flush_before;
use crate::partitions::router::Layers;
use boomfs_wire::{At, Attr, Caller, Ino, Kind, Op};
use std::sync::Arc;

impl Client {
    /// Renames an entry and returns its attributes. With `no_replace`, an existing target is EEXIST; with `exchange`,
    /// the entries are swapped. A file that replaces another is synced first, and the rename fails if the sync does.
    /// The rename is committed after the data written to the file, and after that of all files closed earlier.
    pub async fn rename(
        &self,
        caller: &Caller,
        from: &At,
        to: &At,
        no_replace: bool,
        exchange: bool,
    ) -> Result<Attr, Error> {
        self.flush_for_rename(caller, from, to, no_replace, exchange)
            .await?;
        let op = Op::Rename {
            from: from.clone(),
            to: to.clone(),
            no_replace,
            exchange,
        };
        self.command_for_attr("rename", caller, op).await
    }

    /// Like [`Client::rename`], and atomically creates a whiteout (a character device 0:0) under the old name.
    ///
    /// # Errors
    /// As [`Client::rename`]; EINVAL while the cluster is at rule level 0.
    #[doc(hidden)]
    pub async fn rename_whiteout(
        &self,
        caller: &Caller,
        from: &At,
        to: &At,
        no_replace: bool,
    ) -> Result<Attr, Error> {
        self.flush_for_rename(caller, from, to, no_replace, false)
            .await?;
        let op = Op::RenameWhiteout {
            from: from.clone(),
            to: to.clone(),
            no_replace,
        };
        self.command_for_attr("rename", caller, op).await
    }

    /// Syncs a file that replaces another one, and prepares the moved entries for their new names.
    async fn flush_for_rename(
        &self,
        caller: &Caller,
        from: &At,
        to: &At,
        no_replace: bool,
        exchange: bool,
    ) -> Result<(), Error> {
        let has_work = |layers: &Layers| {
            let may_flush = match no_replace {
                true => layers.blocks.pool.budgets.writers() > 0,
                false => !layers.files.is_quiet() || layers.blocks.may_have_inherited(),
            };
            may_flush || layers.meta.has_incomplete_files()
        };
        if !self.router.all().any(|layers| has_work(&layers)) {
            return Ok(());
        }
        // The rename itself reports lookup errors.
        let Ok(moved) = self.lookup(caller, from, false).await else {
            return Ok(());
        };
        if !no_replace {
            self.sync_before_rename(caller, &moved, to).await?;
        }
        if exchange && let Ok(other) = self.lookup(caller, to, false).await {
            self.prepare_name(other.ino, other.kind == Kind::Dir)
                .await?;
        }
        self.prepare_name(moved.ino, moved.kind == Kind::Dir).await
    }

    /// Applications that replace a file expect either the old or the new contents after a crash.
    async fn sync_before_rename(
        &self,
        caller: &Caller,
        moved: &Attr,
        to: &At,
    ) -> Result<(), Error> {
        let (ino, layers) = (moved.ino, self.router.known(moved.ino));
        let concerned = layers.files.table.writer(ino).is_some()
            || layers.blocks.closed.lock().get(ino).is_some()
            || layers.blocks.may_have_inherited();
        if moved.kind != Kind::File || !concerned || self.lookup(caller, to, false).await.is_err() {
            return Ok(());
        }
        layers.blocks.closed.lock().note_replacement();
        self.sync_file(caller, ino).await?;
        self.sync_inherited(Some(ino)).await;
        Ok(())
    }

    /// Orders the data of a file that is still open before its new name, and fails if a closed file is incomplete. The
    /// command queue orders the data of closed files.
    pub(super) async fn prepare_name(&self, ino: Ino, is_directory: bool) -> Result<(), Error> {
        let layers = self.router.known(ino);
        let files = &layers.files;
        if let Some((slot, writer)) = files.table.writer(ino)
            && writer.is_current()
            && !writer.is_closing_in_background()
            && writer.state().has_unsent()
        {
            let closing = files.closings.start(&files.table, ino).await;
            let flush = {
                let occupied = (Arc::clone(&slot), writer);
                move || flush_before(occupied.clone())
            };
            match closing {
                None => flush().await?,
                Some(closing) => drop(boomfs_io::spawn(async move {
                    if slot.patiently(flush).await.is_err() {
                        closing.failed();
                    }
                })),
            }
        }
        layers.meta.check_complete(ino, is_directory)
    }
}
