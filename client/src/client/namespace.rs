//! Creating, listing and removing directory entries.

use crate::client::connect::Client;
use crate::describe::at_inode;
use crate::error::{Error, expect_attr, expect_done, unexpected};
use boomfs_wire::{Answer, At, Attr, Caller, Entry, Ino, Kind, Mode, Name, Op, ReadOp, StatFs};

/// The options of [`Client::create`].
#[derive(Clone, Debug)]
pub struct CreateFile {
    /// A regular file, FIFO, socket or device node.
    pub kind: Kind,
    /// Permission bits.
    pub mode: Mode,
    /// Device number.
    pub rdev: u64,
    /// Fail with EEXIST if the name exists.
    pub exclusive: bool,
    /// Also acquire the write lease, for use by [`Client::open_write`].
    pub lease: bool,
    /// Block size in bytes, or 0 for the cluster's default.
    pub block_size: u64,
    /// Replication factor, or 0 for the cluster's default.
    pub replication: u32,
}

impl CreateFile {
    /// A regular file with the cluster's defaults.
    pub fn file(mode: impl Into<Mode>) -> CreateFile {
        CreateFile {
            kind: Kind::File,
            mode: mode.into(),
            rdev: 0,
            exclusive: false,
            lease: false,
            block_size: 0,
            replication: 0,
        }
    }
}

impl Client {
    /// Creates a directory.
    pub async fn mkdir(
        &self,
        caller: &Caller,
        at: &At,
        mode: impl Into<Mode>,
    ) -> Result<Attr, Error> {
        let op = Op::Mkdir {
            at: at.clone(),
            mode: mode.into(),
            ino: Ino(0),
            delegate: false,
        };
        expect_attr("mkdir", self.command(caller, op).await?)
    }

    /// Creates a regular file, FIFO, socket or device node.
    pub async fn create(&self, caller: &Caller, at: &At, file: CreateFile) -> Result<Attr, Error> {
        let op = Op::Create {
            at: at.clone(),
            kind: file.kind,
            mode: file.mode,
            rdev: file.rdev,
            exclusive: file.exclusive,
            lease: file.lease,
            block_size: file.block_size,
            replication: file.replication,
            ino: Ino(0),
            block: false,
        };
        self.command_for_attr("create", caller, op).await
    }

    /// Creates an unnamed file (`O_TMPFILE`) and acquires its write lease for [`Client::open_write`]. The file is
    /// deleted after its last close unless [`Client::link`] gives it a name.
    pub async fn tmpfile(&self, caller: &Caller, dir: Ino, mode: Mode) -> Result<Attr, Error> {
        let op = Op::TmpFile { dir, mode };
        expect_attr("create unnamed file", self.command(caller, op).await?)
    }

    /// Creates a symbolic link.
    pub async fn symlink(&self, caller: &Caller, at: &At, target: &[u8]) -> Result<Attr, Error> {
        let op = Op::Symlink {
            at: at.clone(),
            target: target.to_vec(),
            ino: Ino(0),
        };
        expect_attr("symlink", self.command(caller, op).await?)
    }

    /// Creates a hard link. May flush the file first, and fails if the flush does.
    pub async fn link(&self, caller: &Caller, ino: Ino, at: &At) -> Result<Attr, Error> {
        self.prepare_name(ino, false).await?;
        let op = Op::Link {
            ino,
            at: at.clone(),
        };
        self.command_for_attr("link", caller, op).await
    }

    /// Removes a non-directory entry. Returns the inode's new attributes; `nlink` is 0 if that was its last link.
    pub async fn unlink(&self, caller: &Caller, at: &At) -> Result<Attr, Error> {
        let op = Op::Unlink { at: at.clone() };
        self.command_for_attr("unlink", caller, op).await
    }

    /// Removes an empty directory.
    pub async fn rmdir(&self, caller: &Caller, at: &At) -> Result<(), Error> {
        let op = Op::Rmdir { at: at.clone() };
        expect_done("rmdir", &self.command(caller, op).await?)
    }

    /// Lists up to `limit` entries after a cookie (0 for the start). Returns the parent directory, the entries, and
    /// whether the listing is complete.
    pub async fn readdir(
        &self,
        caller: &Caller,
        ino: Ino,
        after: u64,
        limit: u32,
    ) -> Result<(Ino, Vec<Entry>, bool), Error> {
        let op = ReadOp::ReadDir { ino, after, limit };
        self.entries(caller, op).await
    }

    /// The first page of a directory that the caller knows under the path `via`.
    ///
    /// # Errors
    /// ESTALE unless `via` is known to lead to the directory; EOPNOTSUPP from an earlier release.
    #[doc(hidden)]
    pub async fn readdir_via(
        &self,
        caller: &Caller,
        ino: Ino,
        limit: u32,
        via: At,
    ) -> Result<(Ino, Vec<Entry>, bool), Error> {
        if !self.can_be_outdated(&via, ino) {
            return self.readdir(caller, ino, 0, limit).await;
        }
        let dir = at_inode(ino);
        self.entries(caller, ReadOp::ReadDirVia { dir, limit, via })
            .await
    }

    async fn entries(&self, caller: &Caller, op: ReadOp) -> Result<(Ino, Vec<Entry>, bool), Error> {
        let started_ns = self.own.meta.io.mono_ns();
        match self.read(caller, op).await? {
            Answer::Entries {
                parent,
                mut entries,
                end,
            } => {
                for entry in &mut entries {
                    self.patch(&mut entry.attr, started_ns);
                }
                Ok((parent, entries, end))
            }
            other => Err(unexpected("read directory", &other)),
        }
    }

    /// The cookie at which a listing that starts now can stop: entries from there on are created later.
    #[doc(hidden)]
    pub async fn next_cookie(&self, caller: &Caller, ino: Ino) -> Result<u64, Error> {
        match self.read(caller, ReadOp::NextCookie { ino }).await? {
            Answer::Cookie(cookie) => Ok(cookie),
            other => Err(unexpected("read directory", &other)),
        }
    }

    /// Reads the target of a symbolic link.
    pub async fn readlink(&self, caller: &Caller, ino: Ino) -> Result<Name, Error> {
        match self.read(caller, ReadOp::ReadLink { ino }).await? {
            Answer::Target(target) => Ok(target),
            other => Err(unexpected("read link", &other)),
        }
    }

    /// The cluster's capacity, free space and object counts.
    pub async fn statfs(&self) -> Result<StatFs, Error> {
        self.own.meta.statfs(&Caller::CHECKED).await
    }
}
