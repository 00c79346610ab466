//! Constructors for the commands that tests send.

use super::*;

/// A command as a client sends it.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    pub uid: i64,
    pub gid: i64,
    pub groups: Vec<i64>,
    pub op: &'static str,
    pub base: i64,
    pub path: Value,
    pub args: Vec<Value>,
}

pub(crate) fn cmd(
    op: &'static str,
    base: i64,
    names: &str,
    args: impl IntoIterator<Item = Value>,
) -> Command {
    Command {
        uid: 0,
        gid: 0,
        groups: vec![],
        op,
        base,
        path: path(names),
        args: args.into_iter().collect(),
    }
}

impl Command {
    pub(crate) fn by(mut self, uid: i64, gid: i64, groups: &[i64]) -> Command {
        (self.uid, self.gid, self.groups) = (uid, gid, groups.to_vec());
        self
    }
}

pub(crate) fn mkdir(base: i64, names: &str) -> Command {
    cmd("mkdir", base, names, [i(0o755), i(0)])
}

pub(crate) fn mkdir_mode(base: i64, names: &str, mode: i64) -> Command {
    cmd("mkdir", base, names, [i(mode), i(0)])
}

pub(crate) fn create(base: i64, names: &str) -> Command {
    create_with(base, names, true, false, 0)
}

pub(crate) fn create_with(
    base: i64,
    names: &str,
    exclusive: bool,
    lease: bool,
    ino: i64,
) -> Command {
    cmd(
        "create",
        base,
        names,
        [
            s("file"),
            i(0o644),
            i(0),
            b(exclusive),
            b(lease),
            i(0),
            i(0),
            i(ino),
        ],
    )
}

pub(crate) fn node_of(kind: &str, base: i64, names: &str) -> Command {
    cmd(
        "create",
        base,
        names,
        [s(kind), i(0o644), i(7), b(true), b(false), i(0), i(0), i(0)],
    )
}

pub(crate) fn symlink(base: i64, names: &str, target: &str) -> Command {
    cmd("symlink", base, names, [s(target)])
}

/// Commits a length, and those of blocks with their generations.
pub(crate) fn commit(ino: i64, size: i64, blocks: &[(i64, i64, i64)]) -> Command {
    let blocks = list(
        blocks
            .iter()
            .map(|(block, generation, length)| list([i(*block), i(*generation), i(*length)])),
    );
    cmd("commit", ino, "", [i(size), blocks, list([s("now")])])
}

/// The same, and gives the lease back.
pub(crate) fn last_commit(ino: i64, size: i64, blocks: &[(i64, i64, i64)]) -> Command {
    let mut last = commit(ino, size, blocks);
    last.args.push(b(true));
    last
}

/// Gives an inode an extended attribute; `None` takes it away. `there`: whether it must be there already.
pub(crate) fn setxattr(ino: i64, name: &str, value: Option<Value>, there: Option<bool>) -> Command {
    let there = there.map(b);
    cmd("setxattr", ino, "", vec![s(name), list(value), list(there)])
}

/// A file without a name.
pub(crate) fn tmpfile(dir: i64, mode: i64) -> Command {
    cmd("tmpfile", dir, "", [i(mode), i(mode)])
}

/// Makes a hole.
pub(crate) fn punch(ino: i64, from: i64, to: i64) -> Command {
    cmd("punch", ino, "", [i(from), i(to)])
}

pub(crate) fn link(ino: i64, base: i64, names: &str) -> Command {
    cmd("link", base, names, [i(ino)])
}

pub(crate) fn unlink(base: i64, names: &str) -> Command {
    cmd("unlink", base, names, [])
}

/// A command that its client answered at this time.
pub(crate) fn applied_at(at: i64, c: Command) -> Command {
    let args = [i(at), s(c.op), list(c.args.clone())];
    Command {
        op: "dated",
        args: args.to_vec(),
        ..c
    }
}

pub(crate) fn rmdir(base: i64, names: &str) -> Command {
    cmd("rmdir", base, names, [])
}

fn rename_with(base: i64, from: &str, to_base: i64, to: &str, keep: bool, swap: bool) -> Command {
    let args = [i(to_base), path(to), b(keep), b(swap)];
    cmd("rename", base, from, args)
}

pub(crate) fn rename(base: i64, from: &str, to_base: i64, to: &str) -> Command {
    rename_with(base, from, to_base, to, false, false)
}

pub(crate) fn rename_noreplace(base: i64, from: &str, to_base: i64, to: &str) -> Command {
    rename_with(base, from, to_base, to, true, false)
}

pub(crate) fn exchange(base: i64, from: &str, to_base: i64, to: &str) -> Command {
    rename_with(base, from, to_base, to, false, true)
}

/// What `setattr` changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Set {
    pub mode: Option<i64>,
    pub uid: Option<i64>,
    pub gid: Option<i64>,
    pub size: Option<i64>,
    pub atime: Option<Option<i64>>,
    pub mtime: Option<Option<i64>>,
}

/// A time is `Some(None)` for now, `Some(Some(ns))` for a given one.
pub(crate) fn setattr(base: i64, names: &str, set: Set) -> Command {
    let option = |x: Option<i64>| x.map_or_else(none, some);
    let time = |x: Option<Option<i64>>| match x {
        None => none(),
        Some(None) => list([s("now")]),
        Some(Some(ns)) => list([s("at"), i(ns)]),
    };
    let args = [
        option(set.mode),
        option(set.uid),
        option(set.gid),
        option(set.size),
        time(set.atime),
        time(set.mtime),
    ];
    cmd("setattr", base, names, args)
}

/// A `setattr` of the inode itself, with the fields that `fill` sets.
fn change(ino: i64, fill: impl FnOnce(&mut Set)) -> Command {
    let mut set = Set::default();
    fill(&mut set);
    setattr(ino, "", set)
}

pub(crate) fn chmod(ino: i64, mode: i64) -> Command {
    change(ino, |set| set.mode = Some(mode))
}

pub(crate) fn resize(ino: i64, size: i64) -> Command {
    change(ino, |set| set.size = Some(size))
}

pub(crate) fn chown(ino: i64, uid: i64) -> Command {
    change(ino, |set| set.uid = Some(uid))
}

pub(crate) fn chgrp(ino: i64, gid: i64) -> Command {
    change(ino, |set| set.gid = Some(gid))
}

pub(crate) fn utimes(ino: i64, atime: Option<Option<i64>>, mtime: Option<Option<i64>>) -> Command {
    change(ino, |set| (set.atime, set.mtime) = (atime, mtime))
}

pub(crate) fn add_block(ino: i64, offset: i64) -> Command {
    cmd("add_block", ino, "", [i(offset), none()])
}

pub(crate) fn remove_tree(base: i64, names: &str) -> Command {
    cmd("remove_tree", base, names, [])
}

/// Wraps a command for the retry cache.
pub(crate) fn once(key: &str, c: Command) -> Command {
    let args = vec![list([s(key)]), s(c.op), list(c.args.clone())];
    Command {
        op: "once",
        args,
        ..c
    }
}

pub(crate) fn create_stream(base: i64, names: &str, client: &str, overwrite: bool) -> Command {
    let args = [list([i(0o666), i(0)]), s(client), b(overwrite), i(0), i(0)];
    cmd("create_stream", base, names, args)
}

/// `open_stream`, `fence_stream` or `renew_streams`.
pub(crate) fn by_holder(op: &'static str, ino: i64, client: &str) -> Command {
    cmd(op, ino, "", [s(client)])
}

pub(crate) fn close_stream(ino: i64, client: &str, size: Option<i64>) -> Command {
    cmd("close_stream", ino, "", [s(client), list(size.map(i))])
}

pub(crate) fn stream_lease(ino: i64, epoch: i64) -> Command {
    cmd("acquire_stream_lease", ino, "", [i(epoch)])
}
