//! Delegations of new directories: recall, return, and the timestamps of delegated commands.

use crate::driver::*;

fn delegated_mkdir(base: i64, names: &str) -> Command {
    cmd("mkdir", base, names, [i(0o755), i(0), b(true)])
}

/// Two clients, and a directory that is delegated to the first.
fn delegated() -> (Driver, Client, Client, i64) {
    let (mut c, mut a) = Driver::with_client(3);
    let other = c.client("bb");
    let d = c.attr(&mut a, mkdir(1, "plain")).ino;
    assert_eq!(c.column("delegation", 0), [] as [i64; 0], "{d} is plain");
    let d = c.ok(&mut a, delegated_mkdir(1, "d"));
    let d = Attr::from(&d[1]).ino;
    assert_eq!(c.column("delegation", 0), [d]);
    (c, a, other, d)
}

#[test]
fn lookup_by_another_session_recalls_the_delegation() {
    let (mut c, mut a, mut other, d) = delegated();
    c.ok(&mut a, create(d, "f"));
    let set = Set {
        mode: Some(0o700),
        ..Set::default()
    };
    for command in [
        create(d, "g"),
        mkdir(1, "d/g"),
        unlink(1, "d/f"),
        unlink(1, "d/none"),
        rmdir(1, "d"),
        rename(1, "d", 1, "e"),
        rename(1, "plain", 1, "d"),
        setattr(d, "", set.clone()),
        setxattr(d, "user.a", Some(s("1")), None),
        setattr(1, "d", set),
    ] {
        let text = format!("{command:?}");
        assert_eq!(c.err(&mut other, command), "EAGAIN", "{text}");
        assert_eq!(
            (c.count_sent("a", "recall"), c.count_sent("bb", "recall")),
            (1, 0)
        );
    }
    for (op, base, names, args) in [
        ("lookup", d, "f", vec![b(false)]),
        ("lookup", 1, "d/none", vec![b(false)]),
        ("lookup", 1, "d", vec![b(false)]),
        ("lookup", d, "", vec![b(false)]),
        ("readdir", d, "", vec![i(0), i(9)]),
        ("call_back", 0, "", vec![]),
    ] {
        c.taken();
        let answer = c.read_request(op, base, names, args);
        assert_eq!(answer, Some(Err("EAGAIN".to_owned())), "{op} {names}");
        assert_eq!(c.count_sent("a", "recall"), 1, "{op} {names}");
    }
    // Other directories are not affected.
    c.ok(&mut other, create(1, "plain/f"));
    c.ok(&mut a, create(d, "g"));
    c.ok(&mut a, cmd("return_loans", 0, "", []));
    assert_eq!(c.read_request("call_back", 0, "", vec![]), Some(Ok(vec![])));
    c.ok(&mut other, unlink(1, "d/g"));
    c.ok(&mut other, unlink(d, "f"));
    c.ok(&mut other, rmdir(1, "d"));
}

#[test]
fn caller_without_search_permission_causes_no_recall() {
    let (mut c, mut a, mut other, d) = delegated();
    let closed = c.attr(&mut a, mkdir_mode(1, "closed", 0o700)).ino;
    let within = c.ok(&mut a, delegated_mkdir(closed, "d"));
    let within = Attr::from(&within[1]).ino;
    for command in [
        create(1, "closed/d/f"),
        unlink(closed, "d"),
        rmdir(1, "closed/d"),
        rename(1, "closed/d", 1, "e"),
        // One of two ways is enough.
        rename(1, "closed/d/f", 1, "d/f"),
    ] {
        let text = format!("{command:?}");
        let outsider = command.by(7, 7, &[]);
        assert_eq!(c.err(&mut other, outsider), "EACCES", "{text}");
        assert_eq!(c.count_sent("a", "recall"), 0, "{text}");
    }
    for names in ["closed/d", "closed/d/f", "closed/none/f"] {
        let answer = c.read_by(7, 7, &[], "lookup", 1, names, vec![b(false)]);
        assert_eq!(answer, Some(Err("EACCES".to_owned())), "{names}");
        assert_eq!(c.count_sent("a", "recall"), 0, "{names}");
    }
    // The holder may just have granted the caller access to the delegated directory.
    for dir in [d, within] {
        c.ok(&mut a, chmod(dir, 0o700));
        c.ok(&mut a, mkdir(dir, "x"));
        let outsider = create(dir, "x/f").by(7, 7, &[]);
        assert_eq!(c.err(&mut other, outsider), "EAGAIN");
        assert_eq!(c.count_sent("a", "recall"), 1);
    }
}

#[test]
fn return_covers_only_earlier_delegations() {
    let (mut c, mut a, _, _) = delegated();
    let batch = [
        delegated_mkdir(1, "x"),
        cmd("return_loans", 0, "", []),
        delegated_mkdir(1, "y"),
        rmdir(1, "x"),
        delegated_mkdir(1, "z"),
        rmdir(1, "z"),
    ];
    assert!(c.batch(&mut a, &batch).iter().all(Result::is_ok));
    let y = c.rows("dentry");
    let y = y.iter().find(|row| row[1] == s("y")).unwrap();
    assert_eq!(c.rows("delegation"), [vec![y[2].clone(), i(a.session)]]);
}

#[test]
fn silent_holder_loses_its_delegations() {
    let (mut c, a, mut other, d) = delegated();
    assert_eq!(c.err(&mut other, create(d, "f")), "EAGAIN");
    for _ in 0..12 {
        c.pass(1);
        c.renew(&other, &[]);
    }
    assert_eq!(c.sessions(), [other.session], "not {}", a.session);
    c.ok(&mut other, create(d, "f"));
}

#[test]
fn holder_that_renews_but_ignores_a_recall_expires() {
    let (mut c, a, mut other, d) = delegated();
    assert_eq!(c.err(&mut other, create(d, "f")), "EAGAIN");
    for _ in 0..12 {
        c.pass(1);
        c.renew(&a, &[]);
        c.renew(&other, &[]);
    }
    assert_eq!(c.sessions(), [other.session]);
}

#[test]
fn delegated_command_keeps_its_client_timestamp() {
    let (mut c, mut a, _, d) = delegated();
    let now = c.rows("clock")[0][1].as_int().unwrap();
    let (first, second) = (now + 10, now + 20);
    let future = now + 1_000 * SECOND;
    let batch = [
        applied_at(second, create(d, "late")),
        applied_at(first, create(d, "early")),
        applied_at(future, create(d, "future")),
    ];
    (c.wall, c.mono) = (c.wall + SECOND, c.mono + SECOND);
    let answers = c.batch(&mut a, &batch);
    let times: Vec<i64> = answers
        .into_iter()
        .map(|answer| Attr::from(&answer.unwrap()[1]).ctime)
        .collect();
    let stamp = c.rows("clock")[0][1].as_int().unwrap();
    assert_eq!(times, [second, first, stamp], "none is of the future");
    let shown = c.rows("dirstat");
    let shown = shown.iter().find(|row| row[0] == i(d)).unwrap();
    assert_eq!(shown[4..], [i(stamp), i(stamp)], "the last one counts");
    let more = [
        applied_at(second, create(d, "x")),
        applied_at(first, unlink(d, "late")),
    ];
    assert!(c.batch(&mut a, &more).iter().all(Result::is_ok));
    // The unlink waits for the create of its file, so it runs after the later create.
    (c.wall, c.mono) = (c.wall + SECOND, c.mono + SECOND);
    let overtaken = [
        applied_at(stamp + 1, create(d, "y")),
        applied_at(stamp + 2, unlink(d, "y")),
        applied_at(stamp + 3, create(d, "z")),
    ];
    assert!(c.batch(&mut a, &overtaken).iter().all(Result::is_ok));
    let shown = c.rows("dirstat");
    assert_eq!(
        shown.iter().find(|row| row[0] == i(d)).unwrap()[4..],
        [i(stamp + 3), i(stamp + 3)]
    );
}

/// S31.
#[test]
fn a_query_recalls_only_from_a_mount_that_cannot_flush() {
    for can_flush in [true, false] {
        let (mut c, mut a, _, _) = delegated();
        let (conn, session) = (overlog::Value::addr("a"), i(a.session));
        let ack = |flush| vec![conn.clone(), session.clone(), i(flush)];
        if can_flush {
            c.feed("flush_ack", ack(0));
        }
        c.feed(
            "renew",
            vec![conn.clone(), session.clone(), none(), i(1), b(true)],
        );
        for (query, relation) in [(1, "datanode"), (2, "dentry"), (3, "inode")] {
            c.feed("query_reads", vec![i(query), list([s(relation)])]);
        }
        assert_eq!(c.column("flush_wait", 0), [2, 3]);
        assert_eq!(c.count_sent("a", "recall"), usize::from(!can_flush));
        if can_flush {
            // The first query needed no flush.
            c.feed("flush_ack", ack(1));
            assert_eq!(c.column("flush_wait", 0), [3]);
        }
        c.ok(&mut a, cmd("return_loans", 0, "", []));
        assert!(c.rows("flush_wait").is_empty());
    }
}

#[test]
fn a_delegated_command_keeps_a_time_that_is_slightly_ahead() {
    let (mut c, mut a, mut other, d) = delegated();
    c.pass(1);
    let now = c.attr(&mut other, create(1, "before")).ctime;
    // Each command advances the clock by a millisecond.
    let ahead = now + 1_400_000;
    assert_eq!(
        c.attr(&mut a, applied_at(ahead, create(d, "f"))).mtime,
        ahead
    );
    let far = c.attr(&mut a, applied_at(now + SECOND, create(d, "g")));
    assert_eq!(far.mtime, now + 2_000_000);
}
