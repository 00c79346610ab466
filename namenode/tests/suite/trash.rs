//! The trash: what it records, who may restore it, and when entries go.

use crate::driver::*;
use overlog::Value;

const HOUR: i64 = 3_600_000_000_000;

fn enable(keep: i64) -> Command {
    cmd("set_trash", 0, "", [b(true), i(keep), i(5)])
}

fn cluster() -> (Real, Client) {
    let mut c = Real::new(1);
    let mut a = c.client("a");
    c.ok(&mut a, enable(HOUR));
    (c, a)
}

fn names(c: &mut Real) -> Vec<Value> {
    let mut names: Vec<_> = c
        .rows("trashed")
        .into_iter()
        .map(|row| row[4].clone())
        .collect();
    names.sort();
    names
}

/// Restores the entry that was called `name`.
fn undelete(c: &mut Real, name: &str, base: i64, to: &str) -> Command {
    let rows = c.rows("trashed");
    let row = rows.iter().find(|row| row[4] == s(name)).unwrap();
    cmd("undelete", base, to, [row[0].clone(), row[1].clone()])
}

/// Creates a file of one block.
fn written(c: &mut Real, a: &mut Client, dir: i64, name: &str, length: i64) -> i64 {
    let ino = c.attr(a, create_with(dir, name, true, true, 0)).ino;
    let block = c.ok(a, cmd("add_block", ino, "", [i(0), none()]))[1]
        .as_int()
        .unwrap();
    c.ok(a, last_commit(ino, length, &[(block, 1, length)]));
    ino
}

/// Lets time pass with a live session.
fn wait(c: &mut Real, a: &Client, seconds: i64) {
    for _ in 0..seconds {
        c.renew(a, &[]);
        c.pass(1);
    }
}

#[test]
fn every_kind_of_removal_is_recorded_and_expires() {
    let (mut c, mut a) = cluster();
    let a = &mut a;
    c.ok(a, enable(HOUR / 120));
    let tree = c.attr(a, mkdir(1, "tree")).ino;
    c.ok(a, create(tree, "swept"));
    c.ok(a, mkdir(1, "empty"));
    let files =
        ["unlinked", "replaced", "overwritten", "kept"].map(|name| c.attr(a, create(1, name)).ino);
    c.ok(a, link(files[3], 1, "link"));
    for removal in [
        unlink(1, "unlinked"),
        unlink(1, "link"),
        rename(1, "kept", 1, "replaced"),
        create_stream(1, "overwritten", "job", true),
        rmdir(1, "empty"),
        remove_tree(1, "tree"),
    ] {
        c.ok(a, removal);
    }
    wait(&mut c, a, 25);
    let expected = [
        "empty",
        "link",
        "overwritten",
        "replaced",
        "swept",
        "tree",
        "unlinked",
    ];
    assert_eq!(names(&mut c), expected.map(s));
    assert_eq!(c.rows("orphan").len(), 4);
    wait(&mut c, a, 10);
    assert_eq!((names(&mut c).len(), c.rows("orphan").len()), (0, 0));
    assert_eq!(c.look(files[3]).unwrap().nlink, 1);
}

#[test]
fn a_restored_directory_has_its_attributes_and_quota() {
    let (mut c, mut a) = cluster();
    let a = &mut a;
    c.datanode("d", 1);
    let dir = c.attr(a, mkdir_mode(1, "d", 0o1750)).ino;
    c.ok(a, cmd("set_quota", dir, "", [i(2), i(1500)]));
    c.ok(a, setxattr(dir, "user.a", Some(s("b")), None));
    let file = written(&mut c, a, dir, "f", 1000);
    c.ok(a, unlink(dir, "f"));
    written(&mut c, a, dir, "g", 1000);
    c.ok(a, unlink(dir, "g"));
    let before = c.look(dir).unwrap();
    c.ok(a, rmdir(1, "d"));

    let restore = undelete(&mut c, "d", 1, "e");
    let after = c.attr(a, restore.clone());
    assert_eq!((after.mode, after.mtime), (before.mode, before.mtime));
    assert_eq!(c.rows("xattr"), [vec![i(after.ino), s("user.a"), s("b")]]);
    assert_eq!(c.err(a, restore), "EEXIST");
    let restore = undelete(&mut c, "f", after.ino, "f");
    assert_eq!(c.attr(a, restore).ino, file);
    assert_eq!(c.rows("quota"), [[after.ino, 2, 1500, 2, 1000].map(i)]);
    let restore = undelete(&mut c, "g", after.ino, "g");
    assert_eq!(c.err(a, restore.clone()), "EDQUOT");
    c.ok(a, cmd("set_quota", after.ino, "", [i(9), i(1500)]));
    assert_eq!(c.err(a, restore.clone()), "EDQUOT");
    c.ok(a, cmd("empty_trash", 0, "", []));
    assert_eq!(c.err(a, restore), "ENOENT");
    wait(&mut c, a, 20);
    assert_eq!(c.rows("usage"), [[i(3), i(1)]]);
}

#[test]
fn a_restore_needs_the_permissions_of_a_rename() {
    let (mut c, mut a) = cluster();
    let a = &mut a;
    let open = c.attr(a, mkdir_mode(1, "open", 0o777)).ino;
    let sticky = c.attr(a, mkdir_mode(1, "sticky", 0o1777)).ino;
    let home = c.attr(a, mkdir_mode(open, "home", 0o700).by(7, 7, &[])).ino;
    for (dir, name) in [(home, "private"), (sticky, "shared")] {
        c.ok(a, create(dir, name).by(7, 7, &[]));
        c.ok(a, unlink(dir, name));
    }
    let private = undelete(&mut c, "private", open, "p");
    let shared = undelete(&mut c, "shared", open, "s");
    assert_eq!(c.err(a, private.clone().by(8, 8, &[])), "EACCES");
    c.ok(a, rmdir(open, "home"));
    assert_eq!(c.err(a, private.clone().by(8, 8, &[])), "EACCES");
    assert_eq!(c.err(a, shared.clone().by(8, 8, &[])), "EPERM");
    let into_root = undelete(&mut c, "private", 1, "p");
    assert_eq!(c.err(a, into_root.by(7, 7, &[])), "EACCES");
    for restore in [private, shared] {
        assert_eq!(c.attr(a, restore.by(7, 7, &[])).uid, 7);
    }
}

#[test]
fn the_oldest_entries_go_first_when_space_is_short() {
    let (mut c, mut a) = cluster();
    let a = &mut a;
    let node = c.datanode("d", 1);
    wait(&mut c, a, 1);
    for name in ["0", "1", "2", "3", "4"] {
        written(&mut c, a, 1, name, 1000);
        c.ok(a, unlink(1, name));
    }
    let mut report = |free| {
        for _ in 0..4 {
            c.feed(
                "heartbeat",
                vec![Value::addr("d"), i(node), i(100_000), i(free)],
            );
            wait(&mut c, a, 1);
        }
        names(&mut c)
    };
    assert_eq!(report(5000).len(), 5);
    assert_eq!(report(3500), ["2", "3", "4"].map(s));
}
