//! Renames, and the flushes that must precede a new name.

use crate::client::layer::Client;
use crate::error::{Error, expect_attr};
use crate::files::tasks::flush_before;
use boomfs_wire::{At, Attr, Caller, Ino, Kind, Op};

impl Client {
    /// Moves a name; answers what was moved. `no_replace`: EEXIST where the new name exists; `exchange`: swap both.
    /// Bytes of the moved file that this client wrote a moment ago are brought to disk first when it replaces a name.
    ///
    /// # Errors
    /// As [`Client::command`], and what [`FileWriter::flush`](crate::FileWriter::flush) gives.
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
        let replaces = !self.files.is_quiet() && !no_replace;
        let leaves = self.leaves_delegation(from.base, to.base);
        // Whatever is wrong with either name is for the rename to say.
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

    /// Who replaces a file expects either the old or the new contents after a crash.
    async fn sync_before_rename(
        &self,
        caller: &Caller,
        moved: &Attr,
        to: &At,
    ) -> Result<(), Error> {
        let ino = moved.ino;
        let concerned =
            self.files.table.writer(ino).is_some() || self.blocks.closed.lock().get(ino).is_some();
        if moved.kind != Kind::File || !concerned || self.lookup(caller, to, false).await.is_err() {
            return Ok(());
        }
        self.sync_file(caller, ino).await
    }

    /// Whether what is moved so leaves the lent directories. A file may have been closed there before its bytes had left.
    fn leaves_delegation(&self, from: Ino, to: Ino) -> bool {
        self.meta.is_delegated(from) && !self.meta.is_delegated(to)
    }

    /// Brings the bytes of a file that is about to get a name in this directory, for it may have been closed before they
    /// had left. Where the directory is lent they can wait: nobody else reads there yet.
    pub(super) async fn flush_closed(&self, ino: Ino, dir: Ino) -> Result<(), Error> {
        if !self.files.closings.in_progress() || self.meta.is_delegated(dir) {
            return Ok(());
        }
        match self.files.table.writer(ino) {
            // Somebody may have opened it again, and write without pause.
            Some(writer) => flush_before(writer).await,
            None => Ok(()),
        }
    }
}
