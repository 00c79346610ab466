//! T9. What one client, one DataNode or one file can cost everybody else is bounded.

use crate::datanodes::{cluster, pass};
use crate::driver::*;
use crate::helpers::*;
use overlog::{Row, Value};

const BLOCK: i64 = 65_536;

/// A file with a lease, under a name of its client's.
fn leased(c: &mut Driver, a: &mut Client, name: &str) -> i64 {
    let name = format!("{}.{name}", a.conn);
    c.attr(a, create_with(1, &name, true, true, 0)).ino
}

fn lease_files(c: &mut Driver, a: &mut Client, count: usize) -> Vec<i64> {
    let session = a.session;
    c.create_all(
        a,
        (0..count).map(|n| create_with(1, &format!("{session}.{n}"), true, true, 0)),
    )
}

fn add_blocks(c: &mut Driver, a: &mut Client, file: i64, count: i64) {
    for at in 0..count {
        c.ok(a, add_block(file, at * BLOCK));
    }
}

// Sessions.

/// Ends two sessions with this many files each, and returns the number of ticks.
fn ticks_to_end_two(c: &mut Driver, files: usize) -> u64 {
    let mut inputs = vec![];
    for name in ["a", "bb"] {
        let mut client = c.client(name);
        lease_files(c, &mut client, files);
        let close = cmd("close_session", 0, "", []);
        inputs.push(c.request(&client, client.seq + 1, client.ack, &close));
    }
    c.run(inputs);
    assert!(c.sessions().is_empty());
    assert!(c.rows("lease").is_empty());
    c.ticks
}

#[test]
fn one_large_session_expires_per_tick() {
    let mut c = Driver::new(1);
    assert_eq!(ticks_to_end_two(&mut c, limit("MUCH")), 1);
    assert_eq!(ticks_to_end_two(&mut c, limit("MUCH") + 1), 2);
}

#[test]
fn small_sessions_expire_together() {
    let (mut c, limit) = with_limit("MAX_ENDED", 6);
    for (name, more) in [("a", 0), ("bb", 2), ("ccc", 0), ("dddd", 1)] {
        let mut client = c.client(name);
        lease_files(&mut c, &mut client, limit / 2 + more);
    }
    let mut left = vec![];
    (c.wall, c.mono) = (c.wall + 11 * SECOND, c.mono + 11 * SECOND);
    for _ in 0..3 {
        c.fire();
        left.push(c.sessions().len());
    }
    assert_eq!(
        left,
        [1, 0, 0],
        "the two smallest and the largest expire first"
    );
}

#[test]
fn write_leases_are_limited_per_session() {
    let (mut c, limit) = with_limit("MAX_LEASES", 3);
    let (mut a, mut other) = (c.client("a"), c.client("bb"));
    let free = c.attr(&mut a, create(1, "free")).ino;
    let files = lease_files(&mut c, &mut a, limit);
    c.pass(1);
    let acquire = cmd("acquire", free, "", []);
    for more in [
        acquire.clone(),
        create_with(1, "more", true, true, 0),
        tmpfile(1, 0o600),
    ] {
        assert_eq!(c.err(&mut a, more), "EMFILE");
    }
    c.ok(&mut a, create(1, "more"));
    leased(&mut c, &mut other, "0");
    c.ok(&mut a, cmd("release", files[0], "", []));
    c.pass(1);
    c.ok(&mut a, acquire);
}

#[test]
fn session_without_renewals_expires_despite_handshakes() {
    let (mut c, a) = Driver::with_client(1);
    for _ in 0..4 {
        c.pass(3);
        c.hello("a", a.session, 0);
    }
    assert!(c.sessions().is_empty());
    // One that says what it has open may lose its connection as often as it likes.
    let a = c.client("a");
    for _ in 0..4 {
        c.pass(3);
        c.hello("a", a.session, 0);
        c.renew(&a, &[]);
    }
    assert_eq!(c.sessions(), [a.session]);
}

/// Opens a session with this certificate.
fn session_with(c: &mut Driver, conn: &str, certificate_id: i64) -> Client {
    c.arrival += 1;
    let row = vec![
        i(c.arrival),
        Value::addr(conn),
        i(0),
        i(certificate_id),
        s(conn),
        i(certificate_id),
    ];
    c.feed("hello_client", row);
    let session = *c.sessions().last().unwrap();
    c.sent.clear();
    Client {
        conn: conn.to_owned(),
        session,
        seq: 0,
        ack: 0,
    }
}

#[test]
fn session_cannot_hold_an_unlinked_file_it_could_not_have_open() {
    let mut c = Driver::new(1);
    // A user, and a guest that speaks for several.
    let limits = |of| list([of, i(0), b(false), b(false)]);
    let user = limits(list([i(7), i(7), none()]));
    let guest = limits(list([i(8), i(9)]));
    c.restart_with(|table, rows| {
        if table == "certificate" {
            for (number, part, limits) in [(70, "user", &user), (80, "guest", &guest)] {
                let row = [i(number), s(part), i(0), s("key"), limits.clone()];
                rows.push(Row::new(&row));
            }
        }
    });
    let mut a = c.client("a");
    let (user, guest) = (session_with(&mut c, "u", 70), session_with(&mut c, "g", 80));
    let files = [(0, 0o600), (0, 0o604), (7, 0o600), (8, 0o600)].map(|(uid, mode)| {
        let ino = c.attr(&mut a, create(1, "f")).ino;
        let set = Set {
            mode: Some(mode),
            uid: Some(uid),
            ..Set::default()
        };
        c.ok(&mut a, setattr(ino, "", set));
        c.ok(&mut a, unlink(1, "f"));
        ino
    });
    let mut held = vec![];
    for client in [&user, &guest] {
        c.renew(client, &files);
        held.push(c.column("open_orphan", 1));
        c.mono += 1;
        c.renew(client, &[]);
    }
    let [_, all, users, guests] = files;
    assert_eq!(held, [vec![all, users], vec![all, guests]]);
    c.renew(&a, &files);
    assert_eq!(c.column("open_orphan", 1), files);
}

#[test]
fn held_unlinked_files_are_limited_per_session() {
    let (mut c, limit) = with_limit("MOST_HELD", 2);
    let mut a = c.client("a");
    let files = c.create_all(&mut a, (0..=limit).map(|n| create(1, &n.to_string())));
    c.all_ok(&mut a, (0..=limit).map(|n| unlink(1, &n.to_string())));
    let renew = |c: &mut Driver, open: &[i64]| {
        for part in open.chunks(65_536) {
            c.renew_fragment(
                &a,
                list(part.iter().copied().map(i)),
                c.mono,
                part.last() == open.last(),
            );
        }
    };
    renew(&mut c, &files[..limit]);
    c.pass(1);
    renew(&mut c, &files);
    assert!(
        c.column("open_orphan", 1) == files[..limit],
        "it keeps those that it had"
    );
}

// Files.

#[test]
fn duplicate_datanodes_from_a_writer_count_once() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let f = leased(&mut c, &mut a, "f");
    let added = c.ok(&mut a, add_block(f, 0));
    let named = list((0..1_000).map(|_| i(nodes[0].1)));
    let reserve = cmd("reserve_generation", f, "", [added[1].clone(), named]);
    let reserved = c.ok(&mut a, reserve);
    assert_eq!(Block::from(reserved.as_slice()).nodes, [nodes[0].1]);
}

#[test]
fn commit_reads_a_bounded_number_of_blocks() {
    let mut c = Driver::new(1);
    c.datanode("d", 1);
    let mut a = c.client("a");
    let f = leased(&mut c, &mut a, "f");
    let blocks = limit("MAX_BEHIND") as i64 + 1;
    add_blocks(&mut c, &mut a, f, blocks);
    c.attr(&mut a, commit(f, blocks * BLOCK, &[]));
    assert_eq!(c.err(&mut a, commit(f, BLOCK, &[])), "EINVAL");
    assert_eq!(c.attr(&mut a, commit(f, 2 * BLOCK, &[])).size, 2 * BLOCK);
    assert_eq!(c.attr(&mut a, resize(f, 0)).size, 0);
}

#[test]
#[ignore = "runs in `.ci/long rules`"]
fn command_without_a_block_reads_no_blocks() {
    let mut c = Driver::new(1);
    c.datanode("d", 1);
    let mut a = c.client("a");
    let f = leased(&mut c, &mut a, "f");
    let add = |at: i64| add_block(f, at * BLOCK);
    let all: Vec<Command> = (0..1_000).map(add).collect();
    for some in all.chunks(100) {
        assert!(c.batch(&mut a, some).iter().all(Result::is_ok));
    }
    c.attr(&mut a, commit(f, 1_000 * BLOCK, &[]));
    c.restart_within(60_000, |_, _| ());
    c.hello("a", a.session, 0);
    // Nor do commands look at blocks that they do not reach.
    let empty = commit(f, 1_000 * BLOCK, &[]);
    for command in [empty, resize(f, 1_000 * BLOCK - 1)] {
        let all = vec![command; 100];
        assert!(c.batch(&mut a, &all).iter().all(Result::is_ok));
    }
}

#[test]
fn large_files_are_truncated_one_at_a_time() {
    let mut c = without_invariants();
    c.datanode("d", 1);
    let mut a = c.client("a");
    let files = ["f", "g", "h"].map(|name| leased(&mut c, &mut a, name));
    let large = limit("LARGE_CUT") as i64;
    for (file, blocks) in files.iter().zip([large, large, large - 1]) {
        add_blocks(&mut c, &mut a, *file, blocks);
    }
    let cuts = files.map(|file| resize(file, 0));
    let cut: Vec<String> = c
        .batch(&mut a, &cuts)
        .into_iter()
        .map(|answer| answer.err().unwrap_or_default())
        .collect();
    assert_eq!(cut, ["", "EAGAIN", ""]);
    c.ok(&mut a, cuts[1].clone());
}

#[test]
fn sessions_with_locks_of_the_same_files_end_one_after_the_other() {
    let mut c = Driver::new(1);
    let mut first = c.client("first");
    let files: Vec<i64> = (0..100)
        .map(|name| c.attr(&mut first, create(1, &name.to_string())).ino)
        .collect();
    let shared = list([list([i(0), i(9), b(false)])]);
    let lock = |file: &i64| cmd("set_locks", *file, "", [shared.clone(), b(false), b(false)]);
    let locks: Vec<Command> = files.iter().map(lock).collect();
    for letter in ('A'..='Z').chain('a'..='z') {
        let mut client = c.client(&letter.to_string());
        let locked = c.batch(&mut client, &locks);
        assert!(locked.iter().all(Result::is_ok), "{locked:?}");
    }
    c.restart_within(8_000, |_, _| ());
    c.pass(25);
    assert!(c.sessions().is_empty());
    assert!(c.rows("locks").is_empty());
}

#[test]
fn xattrs_are_limited_per_inode() {
    let mut c = without_invariants();
    let mut a = c.client("a");
    let [f, g] = ["f", "g"].map(|name| c.attr(&mut a, create(1, name)).ino);
    let set = |ino, name: &str| setxattr(ino, name, Some(s("1")), None);
    for n in 0..limit("MAX_XATTRS") {
        c.ok(&mut a, set(f, &format!("user.{n}")));
    }
    assert_eq!(c.err(&mut a, set(f, "user.c")), "ENOSPC");
    c.ok(&mut a, set(f, "user.1"));
    c.ok(&mut a, set(g, "user.c"));
    c.ok(&mut a, setxattr(f, "user.0", None, None));
    c.ok(&mut a, set(f, "user.c"));
}

#[test]
#[ignore = "runs in `.ci/long rules`"]
fn xattrs_are_read_only_when_their_command_runs() {
    let (mut c, mut a) = Driver::with_client(1);
    let f = c.attr(&mut a, create(1, "f")).ino;
    let set = |n: usize| setxattr(f, &format!("user.{n}"), Some(s("1")), None);
    let all: Vec<Command> = (0..1_000).map(set).collect();
    for some in all.chunks(100) {
        assert!(c.batch(&mut a, some).iter().all(Result::is_ok));
    }
    // Each of these commands waits for those before it.
    c.restart_within(90_000, |_, _| ());
    c.hello("a", a.session, 0);
    assert!(c.batch(&mut a, &all[..100]).iter().all(Result::is_ok));
}

#[test]
fn a_page_of_a_directory_reads_only_its_own_entries() {
    let (mut c, mut a) = Driver::with_client(1);
    let all = Vec::from_iter((0..3_000).map(|name| create(1, &name.to_string())));
    for some in all.chunks(100) {
        assert!(c.batch(&mut a, some).iter().all(Result::is_ok));
    }
    c.restart_within(2_000, |_, _| ());
    c.hello("a", a.session, 0);
    for (op, args) in [
        ("readdir", vec![i(0), i(10)]),
        ("list_names", vec![s(""), i(10), b(false)]),
        ("list_packed", vec![s(""), i(10)]),
    ] {
        let reply = c.read_request(op, 1, "", args).unwrap().unwrap();
        let page = reply.iter().find_map(Value::as_list).unwrap();
        assert_eq!(page.len(), 10, "{op}");
    }
}

#[test]
fn directory_rename_is_limited_in_depth() {
    let mut c = without_invariants();
    let mut a = c.client("a");
    let mut dirs = vec![1];
    let depth = limit("MAX_DEPTH");
    for _ in 0..depth {
        dirs.push(c.attr(&mut a, mkdir(*dirs.last().unwrap(), "d")).ino);
    }
    c.ok(&mut a, mkdir(1, "x"));
    c.ok(&mut a, create(1, "f"));
    assert_eq!(
        c.err(&mut a, rename(1, "x", dirs[depth], "x")),
        "ENAMETOOLONG"
    );
    c.ok(&mut a, rename(1, "f", dirs[depth], "f"));
    c.ok(&mut a, rename(1, "x", dirs[depth - 1], "x"));
    assert_eq!(
        c.err(&mut a, rename(1, "d", dirs[depth - 1], "y")),
        "EINVAL"
    );
}

// DataNodes.

/// One that does not delete what it is told to, and has any number of it.
#[test]
fn garbage_replicas_are_scanned_in_steps() {
    let (mut c, a, nodes) = cluster(1, 1);
    c.restart_within(50_000, |table, rows| {
        // Numbers that the log gave out.
        if table == "counter" {
            let ranges = rows[0].values()[1].clone();
            *rows = vec![Row::new(&[i(1_000_000), ranges])];
        }
    });
    c.datanode_at("d1", nodes[0].1, 1, "d1:1");
    c.hello("a", a.session, 0);
    for part in 0..120 {
        let first = 1_000 + 500 * part;
        let some: Vec<ReportedReplica> = (first..first + 500).map(|block| (block, 1, 9)).collect();
        c.received("d1", nodes[0].1, &some, &[]);
    }
    pass(&mut c, &a, &nodes, 1);
    c.taken();
    pass(&mut c, &a, &nodes, 1);
    let ordered = c.deletions();
    assert_eq!(ordered.len(), 256);
    assert_eq!(ordered[0], ("d1".to_owned(), 1_000, 1));
    // A status request does not count them either.
    let status = c.read_request("status", 0, "", vec![]).unwrap().unwrap();
    let node = status[1].as_list().unwrap()[0].as_list().unwrap();
    assert_eq!(node[5], i(60_000));
}
