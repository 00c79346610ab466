//! Which sessions can be reclaimed, and by whom. `tests/simulation/outages.rs` tests what they get back.

use crate::driver::*;
use crate::restore::{by_leader, restore};

pub(crate) fn reclaim(c: &Driver, expired: &Client, answered: i64, sent: i64) -> Command {
    cmd(
        "reclaim_session",
        0,
        "",
        [expired.session, c.nonces[&expired.session], answered, sent].map(i),
    )
}

/// A client that has sent one command, which took a lease.
fn writer() -> (Driver, Client) {
    let (mut c, mut a) = Driver::with_client(3);
    c.ok(&mut a, create_with(1, "f", true, true, 0));
    (c, a)
}

#[test]
fn a_command_that_was_sent_before_the_reclaim_cannot_run_after_it() {
    let (mut c, a) = writer();
    c.pass(13);
    let temporary = &mut c.client("t");
    for (answered, sent) in [(2, 2), (1, i64::MAX)] {
        assert_eq!(c.err(temporary, reclaim(&c, &a, answered, sent)), "ENOENT");
    }
    let wrong_nonce = cmd("reclaim_session", 0, "", [a.session, 5, 1, 2].map(i));
    assert_eq!(c.err(temporary, wrong_nonce), "ENOENT");
    let reply = c.ok(temporary, reclaim(&c, &a, 1, 2));
    assert_eq!(reply[1], list([i(2), none(), none(), b(false)]));
    assert_eq!(c.column("lease", 1), [a.session]);
    assert_eq!(c.err(temporary, reclaim(&c, &a, 1, 2)), "ENOENT");
    assert_eq!(c.send(&a, 2, 1, &unlink(1, "f")), None);
    assert!(c.send(&a, 3, 2, &unlink(1, "f")).unwrap().is_ok());
}

#[test]
fn a_command_that_follows_the_expiry_in_its_batch_counts_as_not_run() {
    for preceding in [0, 1] {
        let (mut c, a) = writer();
        let mut entry = |seq| {
            let (_, request) = c.request(&a, seq, 1, &mkdir(1, &format!("d{seq}")));
            let mut values = request.values();
            values.remove(1);
            list(values)
        };
        let mut entries = vec![entry(2), entry(3)];
        let expire = [
            none(),
            s("expire"),
            i(a.session),
            none(),
            list([s("timeout")]),
        ];
        entries.insert(preceding, list(vec![i(0); 6].into_iter().chain(expire)));
        c.decide(list([i(c.wall), list(entries)]));
        let (temporary, last_run) = (&mut c.client("t"), 1 + preceding as i64);
        let reply = c.ok(temporary, reclaim(&c, &a, last_run, 3));
        assert_eq!(reply[1], list([i(last_run + 1), none(), none(), b(false)]));
        assert_eq!(c.lookup(1, "d2", false).is_ok(), preceding == 1);
        assert!(c.lookup(1, "d3", false).is_err());
    }
}

#[test]
fn the_lock_on_a_deleted_file_is_lost_only_if_another_client_has_taken_it() {
    for is_taken in [false, true] {
        let (mut c, mut a) = Driver::with_client(3);
        let file = c.attr(&mut a, create(1, "f")).ino;
        let ranges = || list([list([i(0), i(9), b(true)])]);
        let lock = || cmd("set_locks", file, "", [ranges(), b(false), b(false)]);
        c.ok(&mut a, lock());
        c.pass(13);
        let other = &mut c.client("other");
        if is_taken {
            c.ok(other, lock());
        }
        c.ok(other, unlink(1, "f"));
        by_leader(&mut c, "reap", file, none());
        assert!(c.attr_of(file).is_err());
        let reply = c.ok(other, reclaim(&c, &a, 2, 2));
        let lost = list(is_taken.then(|| i(file)));
        assert_eq!(reply[1], list([i(3), none(), lost, b(false)]));
        assert!(c.rows("locks").is_empty());
    }
}

#[test]
fn another_certificate_cannot_reclaim_a_session() {
    let mut c = Driver::new(3);
    c.arrival += 1;
    let hello = vec![
        i(c.arrival),
        overlog::Value::addr("z"),
        i(0),
        i(78),
        s("z"),
        i(7),
    ];
    c.feed("hello_client", hello);
    c.pass(13);
    let args = [c.column("expired_session", 0)[0], 78, 0, 0].map(i);
    let temporary = &mut c.client("t");
    assert_eq!(
        c.err(temporary, cmd("reclaim_session", 0, "", args)),
        "ENOENT"
    );
}

#[test]
fn only_a_timeout_is_recorded_and_only_for_a_day_or_until_a_restore() {
    let (mut c, a) = writer();
    by_leader(&mut c, "expire", a.session, none());
    assert!(c.sessions().is_empty() && c.rows("expired_session").is_empty());
    for is_restored in [false, true] {
        let (mut c, _) = writer();
        c.pass(13);
        assert_eq!(c.rows("expired_claim").len(), 1);
        if is_restored {
            restore(&mut c, 1);
        } else {
            (c.wall, c.mono) = (c.wall + 86_400 * SECOND, c.mono + 86_400 * SECOND);
            c.pass(2);
        }
        assert!(c.rows("expired_claim").is_empty() && c.rows("expired_session").is_empty());
    }
}

#[test]
fn a_number_can_be_adopted_only_after_its_session_has_ended() {
    let (mut c, mut a) = Driver::with_client(1);
    let first = c.ok(&mut a, cmd("reserve", 0, "", [i(4)]))[1]
        .as_int()
        .unwrap();
    let adopt = |ino| cmd("adopt_inode", ino, "", []);
    let mut other = c.client("other");
    assert_eq!(c.err(&mut other, adopt(first)), "EINVAL");
    by_leader(&mut c, "expire", a.session, none());
    for never_reserved in [1, 99, first + 4] {
        assert_eq!(c.err(&mut other, adopt(never_reserved)), "EINVAL");
    }
    let make = || cmd("mkdir", 1, "d", [i(0o755), i(first), b(false)]);
    assert_eq!(c.err(&mut other, make()), "EINVAL");
    c.ok(&mut other, adopt(first));
    assert_eq!(c.attr(&mut other, make()).ino, first);
    assert_eq!(c.err(&mut other, adopt(first)), "EINVAL");
}
