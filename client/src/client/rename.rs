//! Renames, and the flushes that must precede a new name.

use crate::client::layer::Client;
use crate::error::{Error, expect_attr};
use crate::files::tasks::flush_before;
use boomfs_wire::{At, Attr, Caller, Ino, Kind, Op};

impl Client {
    /// Renames an entry and returns its attributes. With `no_replace`, an existing target is EEXIST; with `exchange`,
    /// the entries are swapped. A file that replaces another is synced first, and the rename fails if the sync does.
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
        let attr = expect_attr("rename", self.command(caller, op).await?)?;
        Ok(self.patched(attr))
    }

    /// Like [`Client::rename`], and atomically creates a whiteout (a character device 0:0) under the old name.
    ///
    /// # Errors
    /// As [`Client::rename`]; EINVAL while the cluster is at rule level 0.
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
        let attr = expect_attr("rename", self.command(caller, op).await?)?;
        Ok(self.patched(attr))
    }

    /// Flushes a file that replaces another one or leaves a delegated directory.
    async fn flush_for_rename(
        &self,
        caller: &Caller,
        from: &At,
        to: &At,
        no_replace: bool,
        exchange: bool,
    ) -> Result<(), Error> {
        let replaces = !no_replace && !self.router.all().all(|layers| layers.files.is_quiet());
        let leaves = self.leaves_delegation(from.base, to.base);
        // The rename itself reports lookup errors.
        if (replaces || leaves)
            && let Ok(moved) = self.lookup(caller, from, false).await
        {
            if replaces {
                self.sync_before_rename(caller, &moved, to).await?;
            }
            if leaves {
                self.flush_closed(moved.ino, to.base).await?;
            }
        }
        if exchange
            && self.leaves_delegation(to.base, from.base)
            && let Ok(moved) = self.lookup(caller, to, false).await
        {
            self.flush_closed(moved.ino, from.base).await?;
        }
        Ok(())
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
            || layers.blocks.closed.lock().get(ino).is_some();
        if moved.kind != Kind::File || !concerned || self.lookup(caller, to, false).await.is_err() {
            return Ok(());
        }
        self.sync_file(caller, ino).await
    }

    /// Whether a rename moves an entry out of the delegated directories, where a background close may be pending.
    fn leaves_delegation(&self, from: Ino, to: Ino) -> bool {
        self.is_delegated(from) && !self.is_delegated(to)
    }

    /// Flushes a file before it gets a name in `dir`, because its background close may be pending. This is unnecessary
    /// if `dir` is delegated, since other clients cannot read there without a recall.
    pub(super) async fn flush_closed(&self, ino: Ino, dir: Ino) -> Result<(), Error> {
        let layers = self.router.known(ino);
        if !layers.files.closings.in_progress() || self.is_delegated(dir) {
            return Ok(());
        }
        match layers.files.table.writer(ino) {
            // The file may have been reopened and be written continuously.
            Some(writer) => flush_before(writer).await,
            None => Ok(()),
        }
    }
}
