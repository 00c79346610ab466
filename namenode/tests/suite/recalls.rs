//! Recall of write leases, and expiry of sessions that ignore a recall.

use crate::driver::*;

/// Two clients and a file that the first one writes.
fn leased() -> (Driver, Client, Client, i64) {
    let (mut c, mut a) = Driver::with_client(3);
    let b = c.client("bb");
    let f = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
    (c, a, b, f)
}

fn acquire(ino: i64) -> Command {
    cmd("acquire", ino, "", [])
}

/// Time passes, in which both clients renew their sessions.
fn pass(c: &mut Driver, clients: [&Client; 2], seconds: i64) {
    for _ in 0..seconds {
        c.pass(1);
        clients.iter().for_each(|client| c.renew(client, &[]));
    }
}

#[test]
fn conflicting_request_recalls_the_lease() {
    let (mut c, mut a, mut b, f) = leased();
    for command in [
        acquire(f),
        create_with(1, "f", false, true, 0),
        resize(f, 0),
    ] {
        assert_eq!(c.err(&mut b, command), "EAGAIN");
        assert_eq!(
            (c.count_sent("a", "recall"), c.count_sent("bb", "recall")),
            (1, 0)
        );
    }
    // Until it has been given back, and no longer.
    c.taken();
    pass(&mut c, [&a, &b], 3);
    assert_eq!(c.count_sent("a", "recall"), 3);
    c.ok(&mut a, cmd("release", f, "", []));
    c.taken();
    pass(&mut c, [&a, &b], 20);
    assert_eq!(c.count_sent("a", "recall"), 0);
    assert_eq!(c.attr(&mut b, acquire(f)).ino, f);
    assert_eq!(c.sessions(), [a.session, b.session]);
}

#[test]
fn caller_without_write_permission_recalls_no_lease() {
    let (mut c, _, mut b, f) = leased();
    for command in [
        resize(f, 0),
        create_with(1, "f", false, true, 0),
        cmd("release", f, "", []),
    ] {
        let _ = c.run_one(&mut b, command.by(7, 7, &[]));
        assert_eq!(c.count_sent("a", "recall"), 0);
    }
}

#[test]
fn session_that_ignores_a_recall_expires() {
    let (mut c, a, mut b, f) = leased();
    assert_eq!(c.err(&mut b, acquire(f)), "EAGAIN");
    pass(&mut c, [&a, &b], 10);
    assert_eq!(c.err(&mut b, acquire(f)), "EAGAIN");
    pass(&mut c, [&a, &b], 1);
    assert_eq!(c.sessions(), [b.session]);
    assert_eq!(c.attr(&mut b, acquire(f)).ino, f);
}

#[test]
fn session_that_reports_recall_progress_gets_a_minute() {
    let (mut c, a, mut b, f) = leased();
    assert_eq!(c.err(&mut b, acquire(f)), "EAGAIN");
    for _ in 0..12 {
        pass(&mut c, [&a, &b], 5);
        c.report_progress(&a, &[f]);
    }
    assert_eq!(c.sessions(), [a.session, b.session]);
    pass(&mut c, [&a, &b], 1);
    assert_eq!(c.sessions(), [b.session]);
}

#[test]
fn new_leader_restarts_recall_timeouts() {
    let (mut c, a, mut b, f) = leased();
    assert_eq!(c.err(&mut b, acquire(f)), "EAGAIN");
    pass(&mut c, [&a, &b], 9);
    c.feed("steps_down", vec![list([i(1), i(2)])]);
    c.feed("becomes_leader", vec![list([i(2), i(2)])]);
    pass(&mut c, [&a, &b], 9);
    assert_eq!(c.err(&mut b, acquire(f)), "EAGAIN");
    pass(&mut c, [&a, &b], 9);
    assert_eq!(c.sessions(), [a.session, b.session]);
    pass(&mut c, [&a, &b], 2);
    assert_eq!(c.sessions(), [b.session]);
}

/// T4. A DataNode accepts data from a client that received the block under a lease.
#[test]
fn retried_block_allocation_is_answered_while_the_file_is_written() {
    let mut c = Driver::new(1);
    c.datanode("d", 1);
    let a = c.client("a");
    let mut create = create_with(1, "f", true, true, 0);
    create.args.extend([i(0o644), b(true)]);
    let made = c.send(&a, 1, 0, &create).unwrap().unwrap();
    assert_eq!(made.len(), 3, "with its first block");
    let f = Attr::from(&made[1]).ino;
    let add = add_block(f, 65_536);
    let added = c.send(&a, 2, 0, &add).unwrap().unwrap();
    // The answers may have been lost with a leader.
    c.restart();
    c.hello("a", a.session, 0);
    assert_eq!(c.send(&a, 1, 0, &create), Some(Ok(made.clone())));
    assert_eq!(c.send(&a, 2, 0, &add), Some(Ok(added.clone())));
    let release = cmd("release", f, "", []);
    c.send(&a, 3, 0, &release).unwrap().unwrap();
    assert_eq!(c.send(&a, 1, 0, &create), Some(Ok(made[..2].to_vec())));
    assert_eq!(c.send(&a, 2, 0, &add), Some(Err("EIO".to_owned())));
    c.send(&a, 4, 0, &acquire(f)).unwrap().unwrap();
    assert_eq!(c.send(&a, 2, 0, &add), Some(Ok(added)));
}
