//! What the rules do with the files that an expiry policy has selected. The system tests evaluate policies.

use crate::driver::*;
use crate::read_times::report;
use crate::restore::{AGE, restore};
use overlog::Value;

fn set_trash(enabled: bool) -> Command {
    cmd("set_trash", 0, "", [b(enabled), i(3_600 * SECOND), i(5)])
}

fn install() -> Command {
    let args = [s("p"), s("text"), i(100), i(3_600 * SECOND)];
    cmd("set_expiry_policy", 0, "", args)
}

/// A cluster whose policy starts a run within a second.
fn running() -> (Driver, Client) {
    let (mut c, mut a) = Driver::with_client(1);
    assert_eq!(c.err(&mut a, install()), "EINVAL", "without the trash");
    c.ok(&mut a, set_trash(true));
    c.ok(&mut a, install());
    (c, a)
}

fn select(c: &mut Driver, a: &mut Client, path: &str) -> (i64, Value) {
    let file = c.attr(a, create(1, path));
    let row = [s(&format!("/{path}")), i(file.ino), i(file.ctime), i(0)];
    (file.ino, list(row))
}

/// The run selects these files, and the client then lists those that it has open.
fn deliver(c: &mut Driver, a: &Client, files: Vec<Value>, open: &[i64]) {
    c.pass(1);
    let version = c.column("policy", 1)[0];
    c.feed("policy_step", vec![s("p"), i(version), list(files)]);
    c.pass(1);
    assert_eq!(counts(c), [0, 0]);
    c.renew(a, open);
    c.pass(1);
}

/// The files that the run has moved and skipped.
fn counts(c: &mut Driver) -> [i64; 2] {
    [3, 4].map(|at| c.column("expiry_policy", at)[0])
}

#[test]
fn only_a_file_that_is_as_it_was_selected_goes_to_the_trash() {
    let (mut c, mut a) = running();
    c.ok(&mut a, mkdir(1, "d"));
    let names = ["same", "changed", "read", "open", "replaced", "d/moved"];
    let (inos, files): (Vec<_>, Vec<_>) = names
        .iter()
        .map(|name| select(&mut c, &mut a, name))
        .unzip();
    c.ok(&mut a, chmod(inos[1], 0o600));
    report(&mut c, inos[2], None).unwrap();
    c.ok(&mut a, cmd("acquire", inos[3], "", []));
    c.ok(&mut a, rename(1, "replaced", 1, "elsewhere"));
    c.ok(&mut a, create(1, "replaced"));
    c.ok(&mut a, rename(1, "d", 1, "e"));
    deliver(&mut c, &a, files, &[]);
    assert_eq!(c.column("trashed", 0), [inos[0]]);
    assert_eq!(c.column("dentry", 2).len(), names.len() + 1);
    assert_eq!(counts(&mut c), [1, 5]);
}

#[test]
fn a_selected_file_stays_once_the_trash_is_disabled() {
    let (mut c, mut a) = running();
    let (_, file) = select(&mut c, &mut a, "f");
    c.pass(1);
    c.ok(&mut a, set_trash(false));
    deliver(&mut c, &a, vec![file], &[]);
    assert_eq!(counts(&mut c), [0, 1]);
    assert!(c.lookup(1, "f", false).is_ok());
}

#[test]
fn a_file_in_a_delegated_directory_expires_after_the_recall() {
    let (mut c, mut a) = running();
    c.ok(&mut a, cmd("mkdir", 1, "d", [i(0o755), i(0), b(true)]));
    let (ino, file) = select(&mut c, &mut a, "d/f");
    deliver(&mut c, &a, vec![file], &[]);
    assert_eq!(
        (counts(&mut c), c.count_sent(&a.conn, "recall")),
        ([0, 0], 1)
    );
    c.ok(&mut a, cmd("return_loans", 0, "", []));
    c.pass(1);
    assert_eq!(
        (counts(&mut c), c.column("trashed", 0)),
        ([1, 0], vec![ino])
    );
}

#[test]
fn a_new_leader_waits_for_the_next_run() {
    let (mut c, _) = running();
    c.pass(1);
    let started = c.column("expiry_policy", 2);
    assert!(started[0] > 0);
    c.restart();
    c.pass(3);
    assert_eq!(c.column("expiry_policy", 2), started);
    assert_eq!(c.rows("expiry_running"), Vec::<Vec<Value>>::new());
}

#[test]
fn a_file_that_is_open_or_newer_than_the_run_stays() {
    let (mut c, mut a) = running();
    let [(open, held), (closed, idle)] =
        ["open", "closed"].map(|name| select(&mut c, &mut a, name));
    c.pass(2);
    let (_, new) = select(&mut c, &mut a, "new");
    deliver(&mut c, &a, vec![held, idle, new], &[open]);
    assert_eq!(
        (counts(&mut c), c.column("trashed", 0)),
        ([1, 2], vec![closed])
    );
}

#[test]
fn a_file_that_was_opened_or_read_as_it_expired_is_put_back() {
    let (mut c, mut a) = running();
    let names = ["opened", "read", "unused"];
    let (inos, files): (Vec<_>, Vec<_>) = names
        .iter()
        .map(|name| select(&mut c, &mut a, name))
        .unzip();
    deliver(&mut c, &a, files, &[]);
    assert_eq!(c.column("trashed", 0), inos);
    c.renew(&a, &inos[..1]);
    report(&mut c, inos[1], None).unwrap();
    assert_eq!(c.column("trashed", 0), inos[2..]);
    assert_eq!(c.lookup(1, "opened", false).unwrap().ino, inos[0]);
}

#[test]
fn no_run_starts_during_the_review_of_a_restore() {
    let (mut c, _) = running();
    restore(&mut c, AGE);
    c.pass(3);
    assert_eq!(c.column("expiry_policy", 2), [0]);
    let mut admin = c.client("b");
    c.ok(&mut admin, cmd("finish_restore", 0, "", [b(true)]));
    c.pass(2);
    assert_ne!(c.column("expiry_policy", 2), [0]);
}

#[test]
fn the_last_use_covers_arrival_changes_reads_and_the_start_of_recording() {
    let (mut c, mut a) = Driver::with_client(1);
    let top = c.attr(&mut a, mkdir(1, "d")).ino;
    let dir = c.attr(&mut a, mkdir(top, "e")).ino;
    let file = c.attr(&mut a, create(dir, "f")).ino;
    let age_s = |c: &mut Driver| {
        let rows = c.rows("use_time");
        let row = rows.iter().find(|row| row[0] == i(file)).unwrap();
        (c.wall - row[1].as_int().unwrap() + SECOND / 2) / SECOND
    };
    let changes = [
        utimes(file, Some(Some(1)), Some(Some(1))),
        rename(1, "d", 1, "moved"),
    ];
    for change in changes {
        c.pass(2);
        c.ok(&mut a, mkdir(dir, &c.wall.to_string()));
        assert_eq!(age_s(&mut c), 2, "other entries do not count");
        c.ok(&mut a, change);
        assert_eq!(age_s(&mut c), 0);
    }
    restore(&mut c, AGE);
    c.pass(3);
    let mut admin = c.client("b");
    c.ok(&mut admin, cmd("finish_restore", 0, "", [b(true)]));
    assert_eq!(age_s(&mut c), 0);
    report(&mut c, file, None).unwrap();
    assert!(age_s(&mut c) < 0, "a read counts until the end of its day");
}

#[test]
fn no_file_has_a_last_use_before_level_4() {
    let mut c = Driver::at_level(3).configured(1);
    assert_eq!(
        c.column("use_time", 1),
        [crate::helpers::limit("MAX_SIZE") as i64]
    );
}
