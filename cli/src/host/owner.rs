//! Keeps a data directory usable by its owner, usually a service user, when root runs a command that writes into it.

use anyhow::Context;
use rustix::fs::{CWD, Dir, FileType, Mode, OFlags, fstat, openat};
use rustix::io::Errno;
use rustix::process::geteuid;
use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

/// The UID and GID for new files. `None` if they keep those of this process.
#[derive(Clone, Copy)]
pub(crate) struct Owner(Option<(u32, u32)>);

impl Owner {
    /// The owner of a file.
    pub(crate) fn of_file(path: &Path) -> Owner {
        let other = path.metadata().ok();
        let other = other.filter(|other| geteuid().is_root() && other.uid() != 0);
        Owner(other.map(|other| (other.uid(), other.gid())))
    }

    /// The owner of the node in a data directory, or else of the directory or its nearest existing ancestor.
    pub(crate) fn of_directory(data: &Path) -> Owner {
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let nearest = data.ancestors().find(|dir| dir.exists());
        let of_directory = nearest.and_then(|dir| Owner::of_file(dir).0);
        Owner(Owner::of_file(&data.join("identity")).0.or(of_directory))
    }

    /// Creates a directory and its missing ancestors for this owner, durably.
    pub(crate) fn create_dir_all(self, dir: &Path) -> anyhow::Result<()> {
        let dir = std::path::absolute(dir)?;
        let Some(top) = dir.ancestors().take_while(|dir| !dir.exists()).last() else {
            return Ok(());
        };
        let create = || {
            std::fs::create_dir_all(&dir)?;
            let new = dir.ancestors().take_while(|dir| dir.starts_with(top));
            new.filter_map(Path::parent)
                .try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
        };
        create().with_context(|| format!("cannot create {}", dir.display()))?;
        self.give(top)
    }

    /// Hands over the files of root at and below `path`, if it exists.
    pub(crate) fn give(self, path: &Path) -> anyhow::Result<()> {
        let Some((uid, gid)) = self.0 else {
            return Ok(());
        };
        give_tree(CWD, path.as_os_str(), uid, gid)
            .with_context(|| format!("cannot make UID {uid} the owner of {}", path.display()))
    }
}

/// The owner controls the directory, so this follows neither symbolic nor hard links out of it.
fn give_tree(parent: BorrowedFd<'_>, name: &OsStr, uid: u32, gid: u32) -> std::io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match openat(parent, name, flags, Mode::empty()) {
        Err(Errno::NOENT | Errno::LOOP) => return Ok(()),
        file => file?,
    };
    let stat = fstat(&file)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    if kind.is_dir() {
        for entry in Dir::read_from(&file)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." && name != "lost+found" {
                give_tree(file.as_fd(), name, uid, gid)?;
            }
        }
    }
    if stat.st_uid == 0 && (kind.is_dir() || kind.is_file() && stat.st_nlink == 1) {
        fchown(&file, Some(uid), Some(gid))?;
    }
    Ok(())
}
