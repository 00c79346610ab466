//! Write leases.

use super::*;

#[test]
fn one_session_writes_at_a_time() {
    let (mut c, mut a, _) = cluster();
    let mut b = c.client("bb");
    let f = c.attr(&mut a, create(1, "f")).ino;
    assert_eq!(
        c.err(&mut a, add(f, 0, &[])),
        "EIO",
        "nothing is written without a lease"
    );
    assert_eq!(c.attr(&mut a, acquire(f)).ino, f);
    assert_eq!(c.attr(&mut a, acquire(f)).ino, f, "it has it already");
    assert_eq!(c.err(&mut b, acquire(f)), "EAGAIN");
    for command in [
        add(f, 0, &[]),
        reserve(f, 1),
        adopt(f, 1, 2, &[1]),
        commit(f, 0, &[]),
    ] {
        assert_eq!(c.err(&mut b, command), "EIO");
    }
    assert_eq!(c.err(&mut b, resize(f, 0)), "EAGAIN", "cutting is writing");
    c.ok(&mut b, chmod(f, 0o600));
    assert_eq!(
        c.ok(&mut b, release(f)),
        vec![],
        "what is not held is not given back"
    );
    assert_eq!(c.rows("lease"), [vec![i(f), i(a.session)]]);
    c.ok(&mut a, release(f));
    c.ok(&mut b, resize(f, 10));
    c.ok(&mut b, acquire(f));
    assert_eq!(c.err(&mut a, commit(f, 20, &[])), "EIO");
}

#[test]
fn final_commit_releases_the_lease() {
    let (mut c, mut a, _) = cluster();
    let mut b = c.client("bb");
    let f = file(&mut c, &mut a);
    let last = |size| last_commit(f, size, &[]);
    assert_eq!(c.err(&mut a, last(-1)), "EINVAL");
    assert_eq!(c.err(&mut b, acquire(f)), "EAGAIN");
    assert_eq!(c.attr(&mut a, last(5)).size, 5);
    assert!(c.rows("lease").is_empty());
    assert!(
        c.rows("pending_recall").is_empty(),
        "nobody is called back for it"
    );
    assert_eq!(c.err(&mut a, last(6)), "EIO");
    assert_eq!(c.attr(&mut b, acquire(f)).size, 5);
}

#[test]
fn the_lease_ends_with_its_session_and_the_next_writer_goes_on() {
    let (mut c, mut a, nodes) = cluster();
    let mut b = c.client("bb");
    let f = file(&mut c, &mut a);
    let block = written(&mut c, &mut a, f, 0, 100).block;
    // The session expires after 10 s. The writer then waits 15 s for a fence that no DataNode answers.
    for _ in 0..9 {
        assert_eq!(c.err(&mut b, acquire(f)), "EAGAIN");
        c.pass(3);
        c.renew(&b, &[]);
        nodes
            .iter()
            .zip(["d1", "d2", "d3"])
            .for_each(|(node, conn)| c.beat(conn, *node));
    }
    assert_eq!(c.attr(&mut b, acquire(f)).size, 100);
    // Without the fence, the replicas may differ.
    assert_eq!(c.err(&mut b, reserve(f, block)), "EAGAIN");
    let conns = ["d1", "d2", "d3"].map(String::from).into_iter();
    crate::datanodes::report_equal_hashes(&mut c, &Vec::from_iter(conns.zip(nodes.clone())));
    let reserved = added(&mut c, &mut b, reserve(f, block));
    assert_eq!(
        (reserved.generation, sorted(reserved.nodes)),
        (3, nodes.clone())
    );
    c.ok(&mut b, adopt(f, block, 3, &nodes));
    assert_eq!(c.attr(&mut b, commit(f, 150, &[(block, 3, 150)])).size, 150);
    // The first writer has a new session and knows nothing of it.
    let mut again = c.client("ccc");
    assert_eq!(c.err(&mut again, commit(f, 120, &[(block, 1, 120)])), "EIO");
    assert_eq!(c.attr_of(f).unwrap().size, 150);
}

#[test]
fn a_removed_file_is_still_written() {
    let (mut c, mut a, _) = cluster();
    let f = file(&mut c, &mut a);
    c.ok(&mut a, unlink(1, "f"));
    let block = added(&mut c, &mut a, add(f, 0, &[])).block;
    let attr = c.ok(&mut a, commit(f, 10, &[(block, 1, 10)]));
    assert_eq!(Attr::from(&attr[1]).size, 10);
}

#[test]
fn writer_resumes_a_block_that_is_not_reported_yet() {
    let (mut c, mut a, nodes) = cluster();
    let ino = file(&mut c, &mut a);
    let added = c.ok(&mut a, add(ino, 0, &[]));
    let block = Block::from(added.as_slice()).block;
    let wanted = [i(block), list([i(nodes[1])])];
    let reserved = c.ok(&mut a, cmd("reserve_generation", ino, "", wanted));
    assert_eq!(Block::from(reserved.as_slice()).nodes, [nodes[1]]);
}
