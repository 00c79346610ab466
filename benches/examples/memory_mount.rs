//! An in-memory FUSE filesystem, as a baseline for the overhead of FUSE itself.
//!
//! `cargo run --release -p boomfs-benches --example memory_mount -- DIR` runs until DIR is unmounted.

use anyhow::{Context, Result};
use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

const TTL: Duration = Duration::from_secs(1);
const FIRST: Generation = Generation(0);

/// A file or directory.
struct Node {
    attr: FileAttr,
    /// Names in a directory.
    names: BTreeMap<OsString, u64>,
    bytes: Vec<u8>,
}

struct Tree {
    nodes: BTreeMap<u64, Node>,
    last: u64,
}

struct Memory(Mutex<Tree>);

impl Tree {
    fn new_node(&mut self, kind: FileType, mode: Mode) -> FileAttr {
        self.last += 1;
        let now = SystemTime::UNIX_EPOCH;
        let attr = FileAttr {
            ino: INodeNo(self.last),
            size: 0,
            blocks: 0,
            atime: now,
            mtime: now,
            ctime: now,
            crtime: now,
            kind,
            perm: mode.bits(),
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        let node = Node {
            attr,
            names: BTreeMap::new(),
            bytes: Vec::new(),
        };
        self.nodes.insert(self.last, node);
        attr
    }

    fn node(&mut self, ino: INodeNo) -> Result<&mut Node, Errno> {
        self.nodes.get_mut(&ino.0).ok_or(Errno::ENOENT)
    }

    fn find(&mut self, parent: INodeNo, name: &OsStr) -> Result<FileAttr, Errno> {
        let ino = self.node(parent)?.names.get(name).copied();
        Ok(self.node(INodeNo(ino.ok_or(Errno::ENOENT)?))?.attr)
    }

    fn make(
        &mut self,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
    ) -> Result<FileAttr, Errno> {
        if self.node(parent)?.names.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        let attr = self.new_node(kind, mode);
        let names = &mut self.node(parent)?.names;
        names.insert(name.to_owned(), attr.ino.0);
        Ok(attr)
    }

    fn remove(&mut self, parent: INodeNo, name: &OsStr) -> Result<(), Errno> {
        let ino = self.find(parent, name)?.ino;
        if !self.node(ino)?.names.is_empty() {
            return Err(Errno::ENOTEMPTY);
        }
        self.node(parent)?.names.remove(name);
        self.nodes.remove(&ino.0);
        Ok(())
    }

    /// Calls `add` for each entry after `offset`, until it reports that the reply is full.
    fn list(
        &mut self,
        ino: INodeNo,
        offset: u64,
        mut add: impl FnMut(u64, &OsStr, &FileAttr) -> bool,
    ) -> Result<(), Errno> {
        // Inode numbers serve as offsets: they increase with creation, and renames are rare.
        let mut names: Vec<(u64, OsString)> = self
            .node(ino)?
            .names
            .iter()
            .map(|(n, i)| (*i, n.clone()))
            .collect();
        names.sort_unstable();
        let from = names.partition_point(|(ino, _)| *ino <= offset);
        for (ino, name) in names.iter().skip(from) {
            let attr = self.node(INodeNo(*ino))?.attr;
            if add(*ino, name, &attr) {
                break;
            }
        }
        Ok(())
    }
}

impl Memory {
    fn tree(&self) -> MutexGuard<'_, Tree> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Replies with the result or the error.
macro_rules! reply {
    ($reply:ident, $outcome:expr, $value:pat => $done:expr) => {
        match $outcome {
            Ok($value) => $done,
            Err(error) => $reply.error(error),
        }
    };
}

impl Filesystem for Memory {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let wanted = [
            InitFlags::FUSE_PARALLEL_DIROPS,
            InitFlags::FUSE_DO_READDIRPLUS,
            InitFlags::FUSE_READDIRPLUS_AUTO,
        ];
        for flag in wanted {
            // All of these are optional on older kernels.
            let _ = config.add_capabilities(flag);
        }
        let _ = config.set_max_write(1 << 20);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply!(reply, self.tree().find(parent, name), attr => reply.entry(&TTL, &attr, FIRST));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply!(reply, self.tree().node(ino), node => reply.attr(&TTL, &node.attr));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        change: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        reply!(reply, self.tree().node(ino), node => {
            if let Some(mode) = change.mode {
                node.attr.perm = mode.bits();
            }
            if let Some(size) = change.size {
                node.bytes.resize(usize::try_from(size).unwrap_or(0), 0);
                node.attr.size = size;
            }
            reply.attr(&TTL, &node.attr);
        });
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = self.tree().make(parent, name, FileType::Directory, mode);
        reply!(reply, made, attr => reply.entry(&TTL, &attr, FIRST));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let made = self.tree().make(parent, name, FileType::RegularFile, mode);
        reply!(reply, made, attr => {
            reply.created(&TTL, &attr, FIRST, FileHandle(0), FopenFlags::empty());
        });
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply!(reply, self.tree().remove(parent, name), () => reply.ok());
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply!(reply, self.tree().remove(parent, name), () => reply.ok());
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        to: INodeNo,
        new: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mut tree = self.tree();
        let moved = tree.find(parent, name).and_then(|attr| {
            if tree.find(to, new).is_ok() {
                tree.remove(to, new)?;
            }
            tree.node(parent)?.names.remove(name);
            tree.node(to)?.names.insert(new.to_owned(), attr.ino.0);
            Ok(())
        });
        reply!(reply, moved, () => reply.ok());
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::empty());
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        reply!(reply, self.tree().node(ino), node => {
            let from = usize::try_from(offset).unwrap_or(usize::MAX);
            let wanted = node.bytes.get(from..).unwrap_or_default();
            let end = wanted.len().min(size as usize);
            reply.data(wanted.get(..end).unwrap_or_default());
        });
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        reply!(reply, self.tree().node(ino), node => {
            let from = usize::try_from(offset).unwrap_or(0);
            let end = from + data.len();
            if node.bytes.len() < end {
                node.bytes.resize(end, 0);
                node.attr.size = end as u64;
            }
            if let Some(place) = node.bytes.get_mut(from..end) {
                place.copy_from_slice(data);
            }
            reply.written(u32::try_from(data.len()).unwrap_or(u32::MAX));
        });
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let listed = self.tree().list(ino, offset, |at, name, attr| {
            reply.add(attr.ino, at, attr.kind, name)
        });
        reply!(reply, listed, () => reply.ok());
    }

    fn readdirplus(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let listed = self.tree().list(ino, offset, |at, name, attr| {
            reply.add(at, name, &TTL, attr, FIRST)
        });
        reply!(reply, listed, () => reply.ok());
    }
}

fn main() -> Result<()> {
    let place = std::env::args_os()
        .nth(1)
        .context("usage: memory_mount MOUNTPOINT")?;
    let mut tree = Tree {
        nodes: BTreeMap::new(),
        last: 0,
    };
    tree.new_node(FileType::Directory, Mode::from_bits_truncate(0o755));
    let mut config = Config::default();
    config.n_threads = Some(2);
    config.clone_fd = true;
    fuser::mount(Memory(Mutex::new(tree)), place, &config)?;
    Ok(())
}
