//! Delegations of existing directories: grants, coverage of files, and flushes for other clients' reads (S43).

use crate::driver::*;
use crate::helpers::ints;
use overlog::Value;

fn request(inodes: &[i64]) -> Command {
    request_with(inodes, 0)
}

fn request_with(inodes: &[i64], descendants: i64) -> Command {
    cmd(
        "delegate_existing",
        0,
        "",
        [list(inodes.iter().copied().map(i)), i(descendants)],
    )
}

fn acquire(file: i64) -> Command {
    cmd("acquire", file, "", [])
}

/// A holder called "reader", whose connection `ask` uses, or "holder"; another client; and its directory with one file.
fn existing(holder: &str) -> (Driver, Client, Client, i64, i64) {
    let mut c = Driver::new(3);
    let (holder, mut other) = (c.client(holder), c.client("other"));
    let dir = c.attr(&mut other, mkdir(1, "d")).ino;
    let file = c.attr(&mut other, create(dir, "f")).ino;
    (c, holder, other, dir, file)
}

fn acknowledge(c: &mut Driver, holder: &Client, flush: i64) {
    c.feed(
        "flush_ack",
        vec![Value::addr(&holder.conn), i(holder.session), i(flush)],
    );
}

#[test]
fn a_request_is_declined_without_a_recall() {
    let (mut c, mut holder, mut other, dir, file) = existing("holder");
    let [taken, extended, full] =
        ["taken", "extended", "full"].map(|name| c.attr(&mut other, mkdir(1, name)).ino);
    c.ok(&mut other, setxattr(extended, "user.a", Some(s("1")), None));
    c.ok(&mut other, cmd("set_quota", full, "", [i(10), i(0)]));
    c.ok(&mut other, request(&[taken]));
    let granted = c.ok(
        &mut holder,
        request(&[taken, extended, full, file, 999_999]),
    );
    assert_eq!(ints(&granted[1]), [dir]);
    assert_eq!(c.count_sent("other", "recall"), 0);
}

#[test]
fn descendants_are_delegated_within_the_budget() {
    let (mut c, mut holder, mut other, dir, _) = existing("holder");
    let below = ["a", "b", "b/c", "b/c/d"].map(|path| c.attr(&mut other, mkdir(dir, path)).ino);
    for budget in 0..=4 {
        let granted = c.ok(&mut holder, request_with(&[dir], budget as i64));
        assert_eq!(ints(&granted[1]), [&[dir], &below[..budget]].concat());
    }
}

#[test]
fn a_change_by_inode_number_recalls_the_directory() {
    let (mut c, mut holder, mut other, dir, file) = existing("holder");
    c.ok(&mut holder, request(&[dir]));
    let commands = [
        chmod(file, 0o600),
        acquire(file),
        link(file, 1, "second"),
        setxattr(file, "user.a", Some(s("1")), None),
        cmd("set_replication", file, "", [i(2)]),
        by_holder("open_stream", file, "hadoop"),
    ];
    for command in commands {
        let text = format!("{command:?}");
        assert_eq!(c.err(&mut other, command), "EAGAIN", "{text}");
        assert_eq!(c.count_sent("holder", "recall"), 1, "{text}");
    }
    c.ok(&mut holder, chmod(file, 0o600));
    c.ok(&mut holder, cmd("return_loans", 0, "", []));
    assert!(c.rows("covers_files").is_empty());
    c.ok(&mut other, chmod(file, 0o600));
}

#[test]
fn files_that_can_change_elsewhere_are_marked_and_their_writer_commits() {
    let (mut c, mut holder, mut other, dir, file) = existing("reader");
    let [linked, written] =
        ["linked", "written"].map(|name| c.attr(&mut other, create(dir, name)).ino);
    c.ok(&mut other, link(linked, 1, "second"));
    c.ok(&mut other, acquire(written));
    let read = |c: &mut Driver, name| {
        c.read_request("read_delegated", dir, "", vec![s(name), i(0), i(9)])
            .unwrap()
    };
    assert_eq!(read(&mut c, ""), Err("ENOLCK".to_owned()));
    c.ok(&mut holder, request(&[dir]));
    c.ok(&mut holder, acquire(file));
    let page = read(&mut c, "").unwrap();
    assert_eq!(page[2], list([list([i(1), s("d")])]));
    assert_eq!((page[4].as_list().unwrap().len(), &page[5]), (3, &b(true)));
    assert_eq!(ints(&page[6]), [linked, written]);
    assert_eq!(read(&mut c, "missing").unwrap()[4], none());
    c.ok(&mut other, chmod(written, 0o600));
    c.ok(&mut other, last_commit(written, 5, &[]));
    assert_eq!(ints(&read(&mut c, "written").unwrap()[6]), [] as [i64; 0]);
    assert_eq!(c.err(&mut other, acquire(written)), "EAGAIN");
}

#[test]
fn a_read_waits_for_a_flush_that_started_after_it() {
    let (mut c, mut holder, _, dir, file) = existing("holder");
    acknowledge(&mut c, &holder, 0);
    c.ok(&mut holder, request(&[dir]));
    assert_eq!(c.read_request("lookup", dir, "new", vec![b(false)]), None);
    let first = c.last_req();
    assert_eq!(c.read_request("lookup", file, "", vec![b(false)]), None);
    let second = c.last_req();
    let new = Attr::from(&c.ok(&mut holder, create(dir, "new"))[1]).ino;
    acknowledge(&mut c, &holder, 1);
    assert_eq!(Attr::from(&c.answered(first).unwrap().unwrap()[1]).ino, new);
    assert_eq!(c.answered(second), None);
    acknowledge(&mut c, &holder, 2);
    assert!(c.answered(second).unwrap().is_ok());
    assert_eq!(c.count_sent("holder", "recall"), 0);
    assert_eq!(c.column("delegation", 0), [dir]);
}

#[test]
fn frequent_reads_and_a_silent_holder_cause_a_recall() {
    for is_silent in [true, false] {
        let (mut c, mut holder, _, dir, _) = existing("holder");
        acknowledge(&mut c, &holder, 0);
        c.ok(&mut holder, request(&[dir]));
        for _ in 0..if is_silent { 1 } else { 33 } {
            assert_eq!(c.count_sent("holder", "recall"), 0);
            c.read_request("readdir", dir, "", vec![i(0), i(9)]);
        }
        let req = c.last_req();
        if is_silent {
            c.pass(1);
        }
        assert_eq!(c.answered(req), Some(Err("EAGAIN".to_owned())));
        assert_eq!(c.count_sent("holder", "recall"), 1);
    }
}

#[test]
fn a_sweep_recalls_the_root_before_it_creates_lost_and_found() {
    let (mut c, mut holder, mut other, _, _) = existing("holder");
    c.attr(&mut other, mkdir_mode(1, "open", 0o777));
    c.attr(&mut other, mkdir_mode(1, "open/top", 0o777));
    c.attr(&mut other, mkdir(1, "open/top/protected"));
    c.attr(&mut other, create(1, "open/top/protected/f"));
    c.ok(&mut other, remove_tree(1, "open/top").by(7, 7, &[]));
    c.ok(&mut holder, request(&[1]));
    let has_lost_and_found =
        |c: &mut Driver| c.rows("dentry").iter().any(|row| row[1] == s("lost+found"));
    c.pass(4);
    assert!(!has_lost_and_found(&mut c) && c.count_sent("holder", "recall") > 0);
    c.ok(&mut holder, cmd("return_loans", 0, "", []));
    c.pass(2);
    assert!(has_lost_and_found(&mut c));
}
