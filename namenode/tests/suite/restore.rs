//! What a restore changes, and how the restored state is reconciled with DataNodes that are ahead of it.

use crate::datanodes::{Nodes, cluster, pass};
use crate::driver::*;
use crate::helpers::*;
use crate::snapshots::create_snapshot;
use overlog::Value;

/// The time of the restore, in microseconds since 2026.
pub(crate) const AGE: i64 = 31_000_000_000_000;
/// The certificate that the restore issues.
const ADMIN: i64 = 4242;

pub(crate) fn by_leader(c: &mut Driver, op: &str, base: i64, args: Value) {
    let entry = [vec![i(0); 6], vec![none(), s(op), i(base), none(), args]].concat();
    c.decide(list([i(c.wall), list([list(entry)])]));
}

/// Takes the present state for a backup and restores it. Returns the first ID that a lost history would assign.
pub(crate) fn restore(c: &mut Driver, age: i64) -> i64 {
    let next = c.column("counter", 0)[0];
    by_leader(
        c,
        "restore_metadata",
        0,
        list([i(age), i(age), s("nn:1"), i(ADMIN)]),
    );
    for session in c.sessions() {
        by_leader(c, "expire", session, none());
    }
    c.restart();
    next
}

/// A closed file with one block of 100 bytes; its inode and block.
fn file(c: &mut Driver, a: &mut Client, name: &str) -> (i64, i64) {
    let ino = c.attr(a, create_with(1, name, true, true, 0)).ino;
    let block = c.add_block(a, ino, 0).block;
    c.attr(a, last_commit(ino, 100, &[(block, 1, 100)]));
    (ino, block)
}

fn returns(c: &mut Driver, (conn, node): &(String, i64), has: &[ReportedReplica]) {
    c.register(
        conn,
        *node,
        conn[1..].parse().unwrap(),
        &format!("{conn}:1"),
    );
    c.report(conn, *node, (true, true), has);
}

pub(crate) fn lists(c: &mut Driver, (conn, node): &(String, i64), revoked: &[i64]) {
    let revoked = list(revoked.iter().copied().map(i));
    c.feed(
        "reports_revoked",
        vec![Value::addr(conn), i(*node), revoked],
    );
}

/// The errno with which a certificate is refused, for a session and for an observer alike.
fn refusal(c: &mut Driver, certificate_id: i64) -> Option<String> {
    c.sent.clear();
    c.feed("hello_observer", vec![Value::addr("o"), i(certificate_id)]);
    c.feed(
        "hello_client",
        vec![
            i(0),
            Value::addr("s"),
            i(0),
            i(certificate_id),
            s("s"),
            i(certificate_id),
        ],
    );
    let refusal = c.refusals("o");
    assert_eq!(refusal, c.refusals("s"));
    let welcomes = c.count_sent("o", "welcome_client") + c.count_sent("s", "welcome_client");
    assert_eq!(welcomes, if refusal.is_empty() { 2 } else { 0 });
    refusal.into_iter().next()
}

pub(crate) fn finish(force: bool) -> Command {
    cmd("finish_restore", 0, "", [b(force)])
}

/// Fencing would cut the replicas to the length in the backup, and a later backup may need the rest.
#[test]
fn a_file_that_was_open_is_fenced_only_after_the_review() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (ino, block) = file(&mut c, &mut a, "f");
    c.attr(&mut a, cmd("acquire", ino, "", []));
    restore(&mut c, AGE);
    returns(&mut c, &nodes[0], &[(block, 1, 500)]);
    lists(&mut c, &nodes[0], &[]);
    c.pass(2);
    let mut a = c.client("later");
    pass(&mut c, &a, &nodes, 5);
    assert_eq!(c.column("unfenced_file", 0), [ino]);
    assert_eq!(c.column("block_fence", 1), [0; 0]);
    c.ok(&mut a, finish(false));
    pass(&mut c, &a, &nodes, 5);
    assert_eq!(c.column("block_fence", 1), [block]);
}

#[test]
fn a_snapshot_during_the_review_fences_the_newest_replicas_at_their_whole_length() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let (ino, block) = file(&mut c, &mut a, "f");
    c.attr(&mut a, cmd("acquire", ino, "", []));
    restore(&mut c, AGE);
    returns(&mut c, &nodes[0], &[(block, 1, 900)]);
    c.pass(2);
    let mut a = c.client("later");
    let mut fence_orders = |c: &mut Driver, live: &[(String, i64)]| {
        c.sent.clear();
        assert_eq!(c.err(&mut a, create_snapshot(1, "s")), "EAGAIN");
        pass(c, &a, live, 2);
        let mut orders = Vec::new();
        for (event, row) in c.taken() {
            if event == "order_hash_fence" {
                let fence = row[1].as_list().unwrap()[0].as_list().unwrap().to_vec();
                orders.push((row[0].clone(), fence[2].clone(), fence[3].clone()));
            }
        }
        orders.sort();
        orders.dedup();
        orders
    };
    // The other DataNodes may have a newer generation.
    assert_eq!(fence_orders(&mut c, &nodes[..1]), []);
    assert_eq!(c.column("block_fence", 1), [block]);
    returns(&mut c, &nodes[1], &[(block, 3, 400)]);
    returns(&mut c, &nodes[2], &[(block, 3, 500)]);
    let expected = ["d2", "d3"].map(|conn| (Value::addr(conn), i(3), i(500)));
    assert_eq!(fence_orders(&mut c, &nodes), expected);
}

#[test]
fn no_id_or_generation_is_assigned_again() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (ino, block) = file(&mut c, &mut a, "f");
    let mut used = [0; 4];
    for age in [AGE, AGE + 1_000_000] {
        restore(&mut c, age);
        returns(&mut c, &nodes[0], &[(block, 1, 100)]);
        let a = &mut c.client("a");
        let (_, new) = file(&mut c, a, &age.to_string());
        let range = c.ok(a, cmd("reserve", 0, "", [i(16)]))[1].as_int().unwrap();
        c.ok(a, cmd("acquire", ino, "", []));
        let reserve = cmd("reserve_generation", ino, "", [i(block), none()]);
        if age > AGE {
            // The restore has interrupted the last round's writer.
            assert_eq!(c.err(a, reserve.clone()), "EAGAIN");
            crate::datanodes::report_equal_hashes(&mut c, &nodes);
        }
        let reserved = c.ok(a, reserve);
        let now = [
            a.session,
            new,
            range,
            Block::from(reserved.as_slice()).generation,
        ];
        // The lost history may have used almost a million of each in the second between the restores.
        assert!(
            now.iter()
                .zip(used)
                .all(|(now, used)| *now > used + 990_000 && *now < 1 << 53),
            "{now:?}"
        );
        used = now;
    }
    // A clock that went back would repeat them.
    let counter = c.column("counter", 0)[0];
    restore(&mut c, AGE);
    assert!((counter..counter + 9).contains(&c.column("counter", 0)[0]));
    assert_eq!(c.column("namenode", 1), [AGE + 1_000_000]);
}

#[test]
fn newer_blocks_and_missing_blocks_wait_for_the_finish() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (gone, _) = file(&mut c, &mut a, "gone");
    let next = restore(&mut c, AGE);
    let has = [(next - 1, 1, 5), (next, 1, 7)];
    returns(&mut c, &nodes[0], &has);
    let a = &mut c.client("a");
    for _ in 0..40 {
        pass(&mut c, a, &nodes, 1);
        c.report("d1", nodes[0].1, (true, true), &has);
    }
    assert_eq!(c.deletions(), []);
    assert_eq!(c.rows("newer_block"), [[i(next), i(7)]]);
    assert_eq!(c.column("missing", 1), [gone]);

    assert_eq!(c.err(a, finish(false)), "EBUSY");
    lists(&mut c, &nodes[0], &[]);
    c.ok(a, finish(false));
    assert_eq!(c.err(a, finish(true)), "ENOENT");
    for _ in 0..35 {
        pass(&mut c, a, &nodes, 1);
        c.report("d1", nodes[0].1, (true, true), &has);
    }
    for block in [next - 1, next] {
        assert!(c.deletions().contains(&("d1".to_owned(), block, 1)));
    }
    assert_eq!(c.column("lost", 1), [gone]);
}

#[test]
fn a_drain_during_the_review_copies_whole_replicas_and_waits_for_newer_blocks() {
    let (mut c, mut a, nodes) = cluster(1, 2);
    let (_, block) = file(&mut c, &mut a, "appended");
    let newer = restore(&mut c, AGE);
    returns(&mut c, &nodes[0], &[(block, 1, 500), (newer, 1, 7)]);
    returns(&mut c, &nodes[1], &[]);
    let a = &mut c.client("a");
    c.ok(a, cmd("drain_datanode", 0, "", [i(nodes[0].1)]));
    pass(&mut c, a, &nodes, 3);
    assert_eq!(c.copies(), [("d1".into(), block, 1, 500, nodes[1].1)]);
    // A shorter copy does not replace the replica, although that is being drained.
    c.received("d2", nodes[1].1, &[(block, 1, 100)], &[]);
    pass(&mut c, a, &nodes, 2);
    assert_eq!(c.deletions(), [("d2".into(), block, 1)]);
    c.received("d2", nodes[1].1, &[], &[block]);
    c.received("d2", nodes[1].1, &[(block, 1, 500)], &[]);
    c.sent.clear();
    pass(&mut c, a, &nodes, 1);
    assert_eq!(c.deletions(), [("d1".into(), block, 1)]);
    c.received("d1", nodes[0].1, &[], &[block]);
    pass(&mut c, a, &nodes, 2);
    assert_eq!(c.rows("drain_status")[0][2..5], [s("blocked"), i(1), i(1)]);
}

#[test]
fn a_rewritten_block_adopts_its_newest_generation() {
    let (mut c, mut a, nodes): (_, _, Nodes) = cluster(1, 2);
    let (ino, block) = file(&mut c, &mut a, "rewritten");
    let open = c.attr(&mut a, create_with(1, "open", true, true, 0)).ino;
    restore(&mut c, AGE);
    returns(&mut c, &nodes[0], &[(block, 1, 100)]);
    // As an excess or short replica, this one would be deleted.
    returns(&mut c, &nodes[1], &[(block, 3, 60)]);
    lists(&mut c, &nodes[1], &[]);
    assert_eq!(c.rows("restore_witness").len(), 0);
    let a = &c.client("a");
    pass(&mut c, a, &nodes, 3);
    assert_eq!(c.deletions(), []);
    assert_eq!(
        (c.column("block", 2), c.column("newer_generation", 0)),
        (vec![3], vec![])
    );
    let changes = [[i(ino), s("rewritten")], [i(open), s("open")]];
    assert_eq!(c.rows("changed_since_backup"), changes);
}

#[test]
fn revocations_come_back_from_the_datanodes() {
    let (mut c, mut a, nodes) = cluster(1, 3);
    c.ok(
        &mut a,
        cmd(
            "make_token",
            0,
            "",
            [s("digest"), s("mount"), i(3600 * SECOND), none()],
        ),
    );
    restore(&mut c, AGE);
    assert_eq!(c.rows("token").len(), 0);
    assert_eq!(refusal(&mut c, 700).as_deref(), Some("EAGAIN"));
    assert_eq!(refusal(&mut c, ADMIN), None);
    for node in &nodes {
        returns(&mut c, node, &[]);
    }
    c.pass(1);
    assert_eq!(c.count_sent("d1", "revocation_list"), 1);
    // The first DataNode was down during the revocations.
    lists(&mut c, &nodes[0], &[]);
    assert_eq!(refusal(&mut c, 700).as_deref(), Some("EAGAIN"));
    // The third DataNode, whose nonce is 3, was removed. Nobody can revoke what the restore issued.
    lists(&mut c, &nodes[1], &[3, 700, ADMIN, AGE]);
    assert_eq!(refusal(&mut c, 700).as_deref(), Some("EACCES"));
    assert_eq!((refusal(&mut c, 800), refusal(&mut c, ADMIN)), (None, None));
    assert!(!c.column("revoked", 0).contains(&AGE));
    assert_eq!(c.column("datanode", 0), [nodes[0].1, nodes[1].1]);
}

#[test]
fn a_datanode_that_joined_after_the_backup_returns_unless_it_was_removed() {
    let (mut c, _, nodes) = cluster(1, 1);
    let next = restore(&mut c, AGE);
    returns(&mut c, &nodes[0], &[]);
    lists(&mut c, &nodes[0], &[90]);
    for (conn, node, nonce, errno) in [
        ("d80", next + 5, 80, "EAGAIN"),
        ("d90", next + 6, 90, "ENODEV"),
    ] {
        c.send_hello(conn, node, nonce);
        assert_eq!(c.refusals(conn), [errno]);
    }
    assert_eq!(c.register("d80", next + 5, 80, "d80:1"), next + 5);
    assert_eq!(c.column("datanode", 1), [1, 80]);
}

#[test]
fn the_trash_does_not_expire_until_the_finish() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    c.ok(&mut a, cmd("set_trash", 0, "", [b(true), i(SECOND), i(5)]));
    let (ino, block) = file(&mut c, &mut a, "undeleted after the backup");
    c.ok(&mut a, unlink(1, "undeleted after the backup"));
    restore(&mut c, AGE);
    returns(&mut c, &nodes[0], &[(block, 1, 100)]);
    let a = &mut c.client("a");
    pass(&mut c, a, &nodes, 4);
    assert_eq!(c.column("trashed", 0), [ino]);
    c.ok(a, finish(true));
    pass(&mut c, a, &nodes, 2);
    assert_eq!(c.rows("trashed").len(), 0);
}
