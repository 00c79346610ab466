//! The trash: recorded removals, permission to restore, and expiry.

use crate::driver::*;
use boomfs_namenode::queries;
use overlog::query::{Limits, Selection, Status};
use overlog::{Row, Value};

const HOUR: i64 = 3_600_000_000_000;

fn enable(keep: i64) -> Command {
    cmd("set_trash", 0, "", [b(true), i(keep), i(5)])
}

fn cluster() -> (Driver, Client) {
    let (mut c, mut a) = Driver::with_client(1);
    c.ok(&mut a, enable(HOUR));
    (c, a)
}

fn names(c: &mut Driver) -> Vec<Value> {
    let mut names: Vec<_> = c
        .rows("trashed")
        .into_iter()
        .map(|row| row[4].clone())
        .collect();
    names.sort();
    names
}

/// Restores the entry that was called `name`.
fn undelete(c: &mut Driver, name: &str, base: i64, to: &str) -> Command {
    let rows = c.rows("trashed");
    let row = rows.iter().find(|row| row[4] == s(name)).unwrap();
    cmd("undelete", base, to, [row[0].clone(), row[1].clone()])
}

/// Creates a file of one block.
fn written(c: &mut Driver, a: &mut Client, dir: i64, name: &str, length: i64) -> i64 {
    let ino = c.attr(a, create_with(dir, name, true, true, 0)).ino;
    let block = c.ok(a, add_block(ino, 0))[1].as_int().unwrap();
    c.ok(a, last_commit(ino, length, &[(block, 1, length)]));
    ino
}

/// Lets time pass with a live session.
fn wait(c: &mut Driver, a: &Client, seconds: i64) {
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
    assert_eq!(c.attr_of(files[3]).unwrap().nlink, 1);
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
    let before = c.attr_of(dir).unwrap();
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

/// The paths that `boomfs trash ls` shows.
fn listed(c: &mut Driver) -> Vec<Value> {
    let text = "? paths(Path) :- trash_entry(Path);";
    let query = queries::prepare(&mut c.node, text, 0, &|_| None).unwrap();
    let limits = Limits {
        steps: 1_000_000,
        bytes: 16 << 20,
    };
    let mut stream = c
        .node
        .select(&query, &Selection::default(), limits)
        .unwrap();
    let mut paths = Vec::new();
    loop {
        let page = c.node.advance(&mut stream, 10_000).unwrap();
        paths.extend(page.added.iter().flat_map(Row::values));
        if page.status == Status::Finished {
            paths.sort();
            return paths;
        }
    }
}

fn disable(keep: i64) -> Command {
    cmd("set_trash", 0, "", [b(false), i(keep), i(5)])
}

#[test]
fn entries_outlive_directories_that_are_removed_without_the_trash() {
    let (mut c, mut a) = cluster();
    let a = &mut a;
    for dir in [
        "removed",
        "replaced",
        "other",
        "tree",
        "tree/in",
        "tree/in/deep",
        "tree/empty",
    ] {
        c.ok(a, mkdir_mode(1, dir, 0o777));
    }
    let paths = ["/removed/r", "/replaced/p", "/tree/in/deep/t"];
    for path in paths {
        c.ok(a, create(1, &path[1..]));
        c.ok(a, unlink(1, &path[1..]));
    }
    c.ok(a, create(1, "tree/in/unrecorded"));
    c.ok(a, disable(20 * SECOND));
    c.ok(a, rmdir(1, "removed"));
    c.ok(a, rename(1, "other", 1, "replaced"));
    c.ok(a, remove_tree(1, "tree"));
    assert_eq!(listed(&mut c), paths.map(s));
    wait(&mut c, a, 2);
    assert_eq!(c.rows("detached").len(), 0);
    assert_eq!(listed(&mut c), paths.map(s));

    // The saved mode of the directory permits this.
    let target = c.attr(a, mkdir_mode(1, "target", 0o777)).ino;
    let restore = undelete(&mut c, "t", target, "t").by(7, 7, &[]);
    c.ok(a, restore);
    wait(&mut c, a, 22);
    assert_eq!(c.rows("trashed_directory").len(), 0);
    assert_eq!(names(&mut c), []);
}

#[test]
fn at_level_1_an_entry_without_its_directory_is_listed_in_lost_and_found() {
    let mut c = Driver::at_level(1);
    let a = &mut c.client("a");
    c.ok(a, enable(HOUR));
    let dir = c.attr(a, mkdir(1, "d")).ino;
    c.ok(a, create(dir, "f"));
    c.ok(a, unlink(dir, "f"));
    c.ok(a, disable(HOUR));
    c.ok(a, rmdir(1, "d"));
    assert_eq!(listed(&mut c), [s(&format!("/lost+found/#{dir}/f"))]);
    let restore = undelete(&mut c, "f", 1, "f");
    c.ok(a, restore);
}

#[test]
fn a_directory_is_purged_after_the_entries_of_the_same_batch() {
    let (mut c, mut a) = cluster();
    let a = &mut a;
    let outer = c.attr(a, mkdir(1, "outer")).ino;
    let inner = c.attr(a, mkdir(outer, "inner")).ino;
    c.ok(a, create(inner, "f"));
    c.batch(
        a,
        &[unlink(inner, "f"), rmdir(outer, "inner"), rmdir(1, "outer")],
    );
    let all = ["/outer", "/outer/inner", "/outer/inner/f"].map(s);
    for (most, left) in [(2, 3), (1, 2), (1, 2), (1, 1), (1, 0)] {
        c.wall += SECOND;
        let args = list([i(most), i(c.wall + HOUR)]);
        let purge = [0; 6]
            .map(i)
            .into_iter()
            .chain([none(), s("purge_trash"), i(0), none(), args]);
        c.decide(list([i(c.wall), list([list(purge)])]));
        assert_eq!(listed(&mut c), all[..left]);
    }
}

/// A cluster whose trash has five files of 1,000 bytes, and two DataNodes of 100,000 bytes.
fn with_two_datanodes() -> (Driver, Client, [i64; 2]) {
    let (mut c, mut a) = cluster();
    let nodes = [c.datanode("d0", 1), c.datanode("d1", 2)];
    wait(&mut c, &a, 1);
    for name in ["0", "1", "2", "3", "4"] {
        written(&mut c, &mut a, 1, name, 1000);
        c.ok(&mut a, unlink(1, name));
    }
    (c, a, nodes)
}

/// Lets time pass while the first DataNodes report this free space. Returns the number of entries.
fn with_free(c: &mut Driver, a: &Client, nodes: &[i64], free: &[i64], seconds: i64) -> usize {
    for _ in 0..seconds {
        for (n, (node, free)) in nodes.iter().zip(free).enumerate() {
            let conn = Value::addr(format!("d{n}"));
            c.feed("heartbeat", vec![conn, i(*node), i(100_000), i(*free)]);
        }
        wait(c, a, 1);
    }
    names(c).len()
}

#[test]
fn an_absent_datanode_causes_no_eviction_until_a_writer_needs_space() {
    let (mut c, a, nodes) = with_two_datanodes();
    assert_eq!(with_free(&mut c, &a, &nodes, &[0, 100_000], 2), 5);
    assert_eq!(with_free(&mut c, &a, &nodes, &[0], 15), 5);
    assert_eq!(c.rows("up").len(), 1);
    // Safe mode ends without the report of the second DataNode.
    c.activate_leader();
    c.datanode_at("d0", nodes[0], 1, "d0:1");
    c.hello("a", a.session, 0);
    assert_eq!(with_free(&mut c, &a, &nodes, &[0], 35), 5);
    assert_eq!(c.rows("safe_mode_ended").len(), 1);
    c.read_request("reclaim_space", 0, "", vec![])
        .unwrap()
        .unwrap();
    assert_eq!(with_free(&mut c, &a, &nodes, &[0], 1), 0);
}

#[test]
fn a_datanode_that_stays_away_stops_delaying_eviction() {
    let (mut c, a, nodes) = with_two_datanodes();
    assert_eq!(with_free(&mut c, &a, &nodes, &[3500, 100_000], 1), 5);
    assert_eq!(with_free(&mut c, &a, &nodes, &[3500], 15), 5);
    c.mono += 600 * SECOND;
    assert_eq!(with_free(&mut c, &a, &nodes, &[3500], 1), 3);
}

#[test]
fn a_writer_on_a_full_datanode_gets_space_although_others_have_some() {
    let (mut c, a, nodes) = with_two_datanodes();
    let roomy = [2 << 20; 2];
    assert_eq!(with_free(&mut c, &a, &nodes, &roomy, 1), 5);
    c.read_request("reclaim_space", 0, "", vec![])
        .unwrap()
        .unwrap();
    assert_eq!(with_free(&mut c, &a, &nodes, &roomy, 3), 5);
    assert_eq!(with_free(&mut c, &a, &nodes, &[0, 50_000], 2), 5);
    c.read_request("reclaim_space", 0, "", vec![])
        .unwrap()
        .unwrap();
    assert_eq!(with_free(&mut c, &a, &nodes, &[0, 50_000], 1), 0);
}

#[test]
fn a_clock_that_jumps_forward_does_not_shorten_the_retention() {
    let (mut c, mut a) = cluster();
    let a = &mut a;
    c.ok(a, enable(20 * SECOND));
    wait(&mut c, a, 21);
    c.ok(a, create(1, "f"));
    c.ok(a, unlink(1, "f"));
    // A new leader accepts the clock at once.
    c.wall += 24 * HOUR;
    c.activate_leader();
    wait(&mut c, a, 15);
    assert_eq!(names(&mut c), [s("f")]);
    wait(&mut c, a, 8);
    assert_eq!(names(&mut c), []);

    // So does a NameNode that starts with such a clock.
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    for command in [enable(20 * SECOND), create(1, "f"), unlink(1, "f")] {
        c.ok(a, command);
    }
    c.wall += 24 * HOUR;
    c.activate_leader();
    wait(&mut c, a, 15);
    assert_eq!(names(&mut c), [s("f")]);
    wait(&mut c, a, 8);
    assert_eq!(names(&mut c), []);
}
