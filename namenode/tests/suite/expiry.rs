//! What the rules do with the files that an expiry policy has selected. The system tests evaluate policies.

use crate::driver::*;
use crate::read_times::report;
use overlog::Value;

fn set_trash(enabled: bool) -> Command {
    cmd("set_trash", 0, "", [b(enabled), i(3_600 * SECOND), i(5)])
}

fn install() -> Command {
    let args = [s("p"), s("text"), i(100), i(3_600 * SECOND)];
    cmd("set_expiry_policy", 0, "", args)
}

/// A cluster in which a run of the policy has started.
fn running() -> (Driver, Client) {
    let (mut c, mut a) = Driver::with_client(1);
    assert_eq!(c.err(&mut a, install()), "EINVAL", "without the trash");
    c.ok(&mut a, set_trash(true));
    c.ok(&mut a, install());
    c.pass(1);
    (c, a)
}

fn select(c: &mut Driver, a: &mut Client, path: &str) -> (i64, Value) {
    let file = c.attr(a, create(1, path));
    let row = [s(&format!("/{path}")), i(file.ino), i(file.ctime), i(0)];
    (file.ino, list(row))
}

fn deliver(c: &mut Driver, files: Vec<Value>) {
    let version = c.column("policy", 1)[0];
    c.feed("policy_step", vec![s("p"), i(version), list(files)]);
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
    deliver(&mut c, files);
    assert_eq!(c.column("trashed", 0), [inos[0]]);
    assert_eq!(c.column("dentry", 2).len(), names.len() + 1);
    assert_eq!(counts(&mut c), [1, 5]);
}

#[test]
fn a_selected_file_stays_once_the_trash_is_disabled() {
    let (mut c, mut a) = running();
    let (_, file) = select(&mut c, &mut a, "f");
    c.ok(&mut a, set_trash(false));
    deliver(&mut c, vec![file]);
    assert_eq!(counts(&mut c), [0, 1]);
    assert!(c.lookup(1, "f", false).is_ok());
}

#[test]
fn a_file_in_a_delegated_directory_expires_after_the_recall() {
    let (mut c, mut a) = running();
    c.ok(&mut a, cmd("mkdir", 1, "d", [i(0o755), i(0), b(true)]));
    let (ino, file) = select(&mut c, &mut a, "d/f");
    deliver(&mut c, vec![file]);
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
    let started = c.column("expiry_policy", 2);
    assert!(started[0] > 0);
    c.restart();
    c.pass(3);
    assert_eq!(c.column("expiry_policy", 2), started);
    assert_eq!(c.rows("expiry_running"), Vec::<Vec<Value>>::new());
}
