//! Namespace operations.

use crate::convert::file_attr;
use crate::state::{State, failed, failed_inode};
use boomfs_client::{At, Caller, CreateFile, Ino, Kind, Mode};
use fuser::{Errno, FileAttr};
use rustix::io::Errno as Number;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

impl State {
    /// Returns the attributes and how long the kernel may cache them.
    pub(crate) async fn lookup(&self, thread: u32, at: At) -> Result<(FileAttr, Duration), Errno> {
        let result = self.find(at).await;
        let found = result.as_ref().ok().map(|(attr, _)| Ino(attr.ino.0));
        self.retries.looked_up(thread, found);
        result
    }

    async fn find(&self, at: At) -> Result<(FileAttr, Duration), Errno> {
        let attr = match at.path.first().map(Vec::as_slice) {
            Some(b".") => self.lookup_self(at.base).await?,
            Some(b"..") => self.lookup_parent(&at).await?,
            name => {
                let prefetched = name
                    .and_then(|name| self.prefetched().take(at.base, name, self.now(), self.ttl));
                if let Some((attr, fetched)) = prefetched
                    && !self.inodes.has_newer(attr.ino, fetched)
                {
                    return Ok(self.present_fetched(attr, fetched));
                }
                let found = self.client.lookup(&Caller::CHECKED, &at, false).await;
                let attr = found.map_err(|error| failed("lookup", &error))?;
                if attr.kind != Kind::Dir && !self.client.is_delegated(at.base) {
                    self.read_ahead(at.base).await;
                }
                attr
            }
        };
        Ok((self.present(attr, true), self.ttl))
    }

    /// Undoes the lookup count of an abandoned request.
    pub(crate) fn discard_entry(&self, attr: &FileAttr) {
        self.inodes.forget(Ino(attr.ino.0), 1);
    }

    pub(crate) async fn mkdir(
        &self,
        caller: Caller,
        at: At,
        mode: Mode,
    ) -> Result<FileAttr, Errno> {
        let made = self.client.mkdir(&caller, &at, mode).await;
        self.changed();
        Ok(self.present(made.map_err(|error| failed("mkdir", &error))?, true))
    }

    pub(crate) async fn mknod(
        &self,
        caller: Caller,
        at: At,
        kind: Kind,
        mode: Mode,
        rdev: u32,
    ) -> Result<FileAttr, Errno> {
        let what = CreateFile {
            kind,
            rdev: u64::from(rdev),
            exclusive: true,
            lease: false,
            ..CreateFile::file(mode)
        };
        let made = self.client.create(&caller, &at, what).await;
        self.changed();
        Ok(self.present(made.map_err(|error| failed("mknod", &error))?, true))
    }

    pub(crate) async fn symlink(
        &self,
        caller: Caller,
        at: At,
        target: Vec<u8>,
    ) -> Result<FileAttr, Errno> {
        let made = self.client.symlink(&caller, &at, &target).await;
        self.changed();
        Ok(self.present(made.map_err(|error| failed("symlink", &error))?, true))
    }

    pub(crate) async fn readlink(&self, ino: Ino) -> Result<OsString, Errno> {
        let target = self
            .client
            .readlink(&Caller::CHECKED, ino)
            .await
            .map_err(|error| failed_inode("readlink", &error))?;
        Ok(OsString::from_vec(target))
    }

    pub(crate) async fn link(&self, caller: Caller, ino: Ino, at: At) -> Result<FileAttr, Errno> {
        let made = self.client.link(&caller, ino, &at).await;
        self.changed();
        Ok(self.present(made.map_err(|error| failed("link", &error))?, true))
    }

    pub(crate) async fn unlink(&self, caller: Caller, at: At) -> Result<(), Errno> {
        let done = self.client.unlink(&caller, &at).await;
        self.changed();
        done.map(drop).map_err(|error| failed("unlink", &error))
    }

    pub(crate) async fn rmdir(&self, caller: Caller, at: At) -> Result<(), Errno> {
        let done = self.client.rmdir(&caller, &at).await;
        self.changed();
        done.map_err(|error| failed("rmdir", &error))
    }

    pub(crate) async fn rename(
        &self,
        caller: Caller,
        from: At,
        to: At,
        (no_replace, exchange): (bool, bool),
        whiteout: bool,
    ) -> Result<(), Errno> {
        let client = &self.client;
        let done = match (whiteout, exchange) {
            (true, true) => return Err(Errno::EINVAL),
            (true, false) => {
                client
                    .rename_whiteout(&caller, &from, &to, no_replace)
                    .await
            }
            (false, _) => {
                client
                    .rename(&caller, &from, &to, no_replace, exchange)
                    .await
            }
        };
        self.changed();
        done.map(drop).map_err(|error| failed("rename", &error))
    }

    /// Waits until metadata changes are durable in the NameNode's log and closed files are flushed.
    pub(crate) async fn fsync_names(&self) -> Result<(), Errno> {
        let settled = self.client.settle_closed().await;
        settled.map_err(|error| failed("fsync of a directory", &error))
    }

    pub(crate) async fn getattr(&self, ino: Ino) -> Result<FileAttr, Errno> {
        match self.client.getattr(&Caller::CHECKED, ino).await {
            Ok(attr) => Ok(self.present_revalidated(attr).await),
            Err(error) => match self.inodes.removed(ino) {
                // The removed inode is still open or is a working directory.
                Some(attr) if error.errno() == Number::NOENT.raw_os_error() => Ok(file_attr(&attr)),
                _ => Err(failed_inode("getattr", &error)),
            },
        }
    }
}
