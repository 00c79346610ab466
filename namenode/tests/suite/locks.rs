//! File locks: conflicts between sessions, cached locks and waiters.

use crate::driver::*;
use crate::helpers::*;
use overlog::Value;

const END: i64 = i64::MAX;

/// `set_locks`: [first, last, exclusive].
fn locks(file: i64, locks: &[(i64, i64, bool)], keep: bool, waits: bool) -> Command {
    let locks = locks
        .iter()
        .map(|(first, last, exclusive)| list([i(*first), i(*last), b(*exclusive)]));
    cmd("set_locks", file, "", [list(locks), b(keep), b(waits)])
}

/// Taken, kept, and what others have.
fn lock_reply(answer: &[Value]) -> (bool, bool, Value) {
    assert_eq!(answer[0], s("locks"));
    (
        answer[1] == b(true),
        answer[2] == b(true),
        answer[3].clone(),
    )
}

fn shared() -> (Driver, Client, Client, i64) {
    let (mut c, mut a) = Driver::with_client(3);
    let other = c.client("bb");
    let file = c.attr(&mut a, create(1, "f")).ino;
    (c, a, other, file)
}

#[test]
fn locks_conflict_across_sessions() {
    let (mut c, mut a, mut other, file) = shared();
    let mine = [(0, 9, true), (20, 29, false)];
    let answer = c.ok(&mut a, locks(file, &mine, false, false));
    assert_eq!(lock_reply(&answer), (true, false, list([])));
    let theirs = list([list([i(0), i(9), b(true)]), list([i(20), i(29), b(false)])]);
    for (first, last, exclusive, taken) in [
        (9, 9, false, false),
        (10, 19, true, true),
        (10, 20, true, false),
        (10, 25, false, true),
        (30, END, true, true),
        (0, END, false, false),
    ] {
        let wish = [(first, last, exclusive)];
        let answer = c.ok(&mut other, locks(file, &wish, true, false));
        assert_eq!(
            lock_reply(&answer),
            (taken, false, theirs.clone()),
            "{wish:?}"
        );
    }
    // All at once, or nothing: what it had before is still there.
    assert_eq!(c.column("locks", 1), [a.session, other.session]);
    c.ok(&mut other, locks(file, &[], false, false));
    assert_eq!(c.column("locks", 1), [a.session]);
    assert_eq!(
        c.err(&mut other, locks(file, &[(5, 4, true)], false, false)),
        "EINVAL"
    );
    assert_eq!(
        c.err(&mut other, locks(file, &[(-1, 4, true)], false, false)),
        "EINVAL"
    );
    assert_eq!(
        c.err(&mut other, locks(1, &[(0, 4, true)], false, false)),
        "EINVAL"
    );
    assert_eq!(
        c.err(&mut other, locks(999, &[(0, 4, true)], false, false)),
        "ENOENT"
    );
}

#[test]
fn cached_locks_are_recalled_from_their_holder() {
    let (mut c, mut a, mut other, file) = shared();
    let answer = c.ok(&mut a, locks(file, &[(0, 9, true)], true, false));
    assert_eq!(lock_reply(&answer), (true, true, list([])));
    assert_eq!(
        c.err(&mut other, locks(file, &[(50, 59, true)], true, false)),
        "EAGAIN"
    );
    assert_eq!(
        (c.count_sent("a", "recall"), c.count_sent("bb", "recall")),
        (1, 0)
    );
    c.ok(&mut a, locks(file, &[(0, 3, true)], false, false));
    let answer = c.ok(&mut other, locks(file, &[(50, 59, true)], true, false));
    assert!(lock_reply(&answer).0);
    for _ in 0..15 {
        c.pass(1);
        c.renew(&a, &[]);
        c.renew(&other, &[]);
    }
    assert_eq!(c.sessions(), [a.session, other.session], "nobody has hung");
    assert_eq!(c.rows("pending_recall"), [] as [Vec<Value>; 0]);
}

#[test]
fn lock_holder_that_ignores_a_recall_expires() {
    let (mut c, mut a, mut other, file) = shared();
    c.ok(&mut a, locks(file, &[], true, false));
    assert_eq!(
        c.err(&mut other, locks(file, &[(0, 1, true)], true, false)),
        "EAGAIN"
    );
    for _ in 0..12 {
        c.pass(1);
        c.renew(&a, &[]);
        c.renew(&other, &[]);
    }
    assert_eq!(c.sessions(), [other.session]);
    assert_eq!(c.rows("locks"), [] as [Vec<Value>; 0]);
}

#[test]
fn waiter_is_notified_of_an_unlock() {
    let (mut c, mut a, mut other, file) = shared();
    c.ok(&mut a, locks(file, &[(0, 9, true)], false, false));
    let wish = locks(file, &[(0, 0, true)], false, true);
    assert!(!lock_reply(&c.ok(&mut other, wish.clone())).0);
    assert_eq!(c.count_sent("a", "recall"), 1, "somebody waits");
    c.taken();
    c.ok(&mut a, locks(file, &[(1, 9, true)], false, false));
    assert_eq!(
        (
            c.count_sent("a", "unlocked"),
            c.count_sent("bb", "unlocked")
        ),
        (0, 1)
    );
    assert!(lock_reply(&c.ok(&mut other, wish)).0);
    // The end of a session unlocks, too.
    let wish = locks(file, &[(0, 5, true)], false, true);
    assert!(!lock_reply(&c.ok(&mut other, wish.clone())).0);
    c.taken();
    c.ok(&mut a, cmd("close_session", 0, "", []));
    assert_eq!(c.count_sent("bb", "unlocked"), 1);
    assert!(lock_reply(&c.ok(&mut other, wish)).0);
}

/// T9.
#[test]
fn cached_locks_are_limited_per_session() {
    let (mut c, limit) = with_limit("MAX_KEPT", 2);
    let mut a = c.client("a");
    let files = c.create_all(&mut a, (0..=limit).map(|n| create(1, &n.to_string())));
    let cache = |file: &i64| locks(*file, &[], true, false);
    let replies = c.all_ok(&mut a, files[..limit].iter().map(cache));
    assert!(replies.iter().all(|reply| lock_reply(reply).1));
    assert!(!lock_reply(&c.ok(&mut a, cache(&files[limit]))).1);
    assert!(c.column("locks", 0) == files[..limit]);
}

/// T9.
#[test]
fn lock_waits_are_limited_per_session() {
    let (mut c, limit) = (without_invariants(), limit("MAX_WAITS"));
    let (mut a, mut other) = (c.client("a"), c.client("bb"));
    let files = c.create_all(&mut a, (0..=limit).map(|n| create(1, &n.to_string())));
    let all = [(0, END, true)];
    c.all_ok(
        &mut a,
        files.iter().map(|file| locks(*file, &all, false, false)),
    );
    for file in &files {
        assert!(!lock_reply(&c.ok(&mut other, locks(*file, &all, false, true))).0);
    }
    assert_eq!(c.column("waits_for_locks", 0), files[..limit]);
}

/// T9.
#[test]
fn lock_ranges_are_limited_per_session_and_file() {
    let (mut c, mut a, _, file) = shared();
    let parts = |count| {
        (0..count)
            .map(|at| (2 * at, 2 * at, true))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        c.err(&mut a, locks(file, &parts(513), false, false)),
        "ENOLCK"
    );
    c.ok(&mut a, locks(file, &parts(512), false, false));
}

#[test]
fn locks_are_not_cached_while_other_sessions_hold_some() {
    let (mut c, mut a, mut other, file) = shared();
    let theirs: Vec<_> = (0..17)
        .map(|n| (1_000 + 2 * n, 1_000 + 2 * n, true))
        .collect();
    c.ok(&mut other, locks(file, &theirs, false, false));
    let mine = locks(file, &[(20, 29, true)], false, false);
    c.ok(&mut a, mine.clone());
    let again = c.send(&a, a.seq, a.ack, &mine).unwrap();
    assert_eq!(again.unwrap_err(), "EAGAIN");
    c.ok(&mut a, mine);
    assert_eq!(
        c.rows("reply_cache")
            .iter()
            .filter(|row| row[2] == s("EAGAIN"))
            .count(),
        1
    );
}

#[test]
fn lock_ranges_are_limited_across_sessions() {
    let (mut c, _, _, file) = shared();
    let parts = |count| {
        (0..count)
            .map(|n| (2 * n, 2 * n, false))
            .collect::<Vec<_>>()
    };
    for n in 0..8 {
        let mut client = c.client(&format!("c{n}"));
        c.ok(&mut client, locks(file, &parts(512), false, false));
    }
    let mut last = c.client("last");
    assert_eq!(
        c.err(&mut last, locks(file, &parts(1), false, false)),
        "ENOLCK"
    );
}

#[test]
fn lock_ranges_are_limited_per_session() {
    let (mut c, mut a, mut other, file) = shared();
    let parts = |count| {
        (0..count)
            .map(|n| (2 * n, 2 * n, false))
            .collect::<Vec<_>>()
    };
    for n in 0..128 {
        let more = c.attr(&mut a, create(1, &format!("f{n}"))).ino;
        c.ok(&mut a, locks(more, &parts(512), false, false));
    }
    assert_eq!(
        c.err(&mut a, locks(file, &parts(1), false, false)),
        "ENOLCK"
    );
    c.ok(&mut other, locks(file, &parts(1), false, false));
    // It may unlock, also some of them.
    let full = c.lookup(1, "f0", false).unwrap().ino;
    c.ok(&mut a, locks(full, &parts(500), false, false));
    c.ok(&mut a, locks(file, &parts(12), false, false));
}
