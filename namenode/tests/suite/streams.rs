//! HDFS leases (streams), the retry cache, and the other commands of gateways.

use crate::driver::*;
use crate::helpers::*;
use overlog::Value;

/// A cluster with one DataNode, and the sessions of two gateways.
fn cluster() -> (Driver, Client, Client) {
    let mut c = Driver::new(1);
    c.datanode("dn", 1);
    let (g1, g2) = (c.client("g1"), c.client("g2"));
    (c, g1, g2)
}

fn epoch(answer: &[Value]) -> i64 {
    answer[2].as_int().unwrap()
}

/// Advances the clocks without firing timers, so that sessions do not expire.
fn skip(c: &mut Driver, seconds: i64) {
    c.wall += seconds * SECOND;
    c.mono += seconds * SECOND;
}

#[test]
fn a_fenced_gateway_cannot_commit_or_take_the_lease_again() {
    let (mut c, mut g1, mut g2) = cluster();
    let file = c.attr(&mut g1, create_stream(1, "f", "job", false)).ino;
    c.ok(&mut g1, stream_lease(file, file));
    c.ok(&mut g1, commit(file, 10, &[]));
    assert_eq!(
        c.err(&mut g2, by_holder("fence_stream", file, "other")),
        "ENOLCK"
    );
    let second = epoch(&c.ok(&mut g2, by_holder("fence_stream", file, "job")));
    assert_eq!(c.err(&mut g1, commit(file, 20, &[])), "EIO");
    assert_eq!(c.err(&mut g1, stream_lease(file, file)), "ENOLCK");
    assert_eq!(c.attr(&mut g2, stream_lease(file, second)).size, 10);
    assert_eq!(
        c.err(&mut g2, close_stream(file, "job", Some(20))),
        "ENOLCK"
    );
    c.ok(&mut g2, close_stream(file, "job", Some(10)));
    assert_eq!(c.err(&mut g2, commit(file, 20, &[])), "EIO");
    assert_eq!(c.err(&mut g2, stream_lease(file, second)), "ENOLCK");
    c.ok(&mut g1, close_stream(file, "job", Some(10)));
}

#[test]
fn a_stream_excludes_other_writers_until_its_renewals_stop() {
    let (mut c, mut gateway, mut mount) = cluster();
    let file = c
        .attr(&mut gateway, create_stream(1, "f", "job", false))
        .ino;
    let writers = [
        cmd("acquire", file, "", []),
        create_with(1, "f", false, true, 0),
        resize(file, 0),
        by_holder("open_stream", file, "other"),
    ];
    skip(&mut c, 50);
    c.ok(&mut gateway, by_holder("renew_streams", 0, "job"));
    skip(&mut c, 50);
    // The same name under another user is another holder.
    c.ok(
        &mut gateway,
        by_holder("renew_streams", 0, "job").by(7, 7, &[]),
    );
    for writer in &writers {
        assert_eq!(c.err(&mut mount, writer.clone()), "EBUSY", "{writer:?}");
    }
    skip(&mut c, 11);
    c.ok(&mut mount, writers[0].clone());
    assert_eq!(c.rows("stream").len(), 0);
    assert_eq!(c.err(&mut gateway, stream_lease(file, file)), "ENOLCK");
    assert_eq!(c.err(&mut gateway, writers[3].clone()), "EAGAIN");
}

#[test]
fn an_abandoned_stream_ends_after_an_hour_or_by_recovery() {
    let (mut c, mut gateway, _) = cluster();
    let [old, other] = ["old", "other"].map(|name| {
        c.attr(&mut gateway, create_stream(1, name, name, false))
            .ino
    });
    c.ok(&mut gateway, chmod(other, 0o644));
    let recover = cmd("recover_stream", other, "", []);
    assert_eq!(c.err(&mut gateway, recover.clone().by(7, 7, &[])), "EACCES");
    c.ok(&mut gateway, recover);
    skip(&mut c, 3590);
    c.pass(1);
    assert_eq!(c.column("stream", 0), [old]);
    c.pass(12);
    assert_eq!(c.rows("stream").len(), 0);
}

#[test]
fn an_overwrite_replaces_the_inode_and_stops_its_writer() {
    let (mut c, mut g1, mut g2) = cluster();
    let old = c.attr(&mut g1, create_stream(1, "f", "first", false)).ino;
    assert_eq!(
        c.err(&mut g2, create_stream(1, "f", "second", false)),
        "EEXIST"
    );
    let new = c.attr(&mut g2, create_stream(1, "f", "second", true)).ino;
    assert_eq!(c.lookup(1, "f", false).unwrap().ino, new);
    assert_eq!(c.column("orphan", 0), [old]);
    let next_block = c.read_request("stream", old, "", vec![list([s("first")])]);
    assert_eq!(next_block, Some(Err("ENOENT".to_owned())));
    assert_eq!(c.err(&mut g1, close_stream(old, "first", None)), "ENOENT");
    c.ok(&mut g1, mkdir(1, "d"));
    assert_eq!(
        c.err(&mut g1, create_stream(1, "d", "first", true)),
        "EEXIST"
    );
}

#[test]
fn a_call_that_is_retried_through_another_gateway_runs_once() {
    let (mut c, mut g1, mut g2) = cluster();
    let delete = once("call", unlink(1, "x"));
    assert_eq!(
        c.batch(&mut g1, std::slice::from_ref(&delete)),
        [Err("ENOENT".to_owned())]
    );
    assert_eq!(
        c.read_request("outcome", 0, "", vec![s("call")]),
        Some(Err("ENOENT".to_owned()))
    );
    c.ok(&mut g1, create(1, "x"));
    let first = c.batch(&mut g1, std::slice::from_ref(&delete)).remove(0);
    assert!(first.is_ok());
    let again = c.attr(&mut g2, create(1, "x")).ino;
    c.restart();
    c.hello("g2", g2.session, 0);
    assert_eq!(
        c.batch(&mut g2, &[delete.clone(), delete]),
        [first.clone(), first.clone()]
    );
    assert_eq!(c.lookup(1, "x", false).unwrap().ino, again);
    assert_eq!(
        c.read_request("outcome", 0, "", vec![s("call")]),
        Some(first)
    );
    assert_eq!(
        c.read_as(7, "outcome", 0, "", vec![s("call")]),
        Some(Err("ENOENT".to_owned()))
    );
    assert_eq!(c.err(&mut g2, once("other", add_block(again, 0))), "EINVAL");
    skip(&mut c, 590);
    c.pass(1);
    assert_eq!(c.rows("retry_cache").len(), 1);
    c.pass(12);
    assert_eq!(c.rows("retry_cache").len(), 0);
}

#[test]
fn names_are_listed_in_byte_order_at_every_page_size() {
    let (mut c, mut gateway, _) = cluster();
    let mut names = ["b", "a.txt", "a", "B", "\u{e9}", "a-", "10", "9"];
    for name in names {
        c.ok(&mut gateway, create(1, name));
    }
    names.sort_unstable();
    for limit in 1..=9 {
        let mut listed = vec![s("")];
        loop {
            let args = vec![listed[listed.len() - 1].clone(), i(limit), b(false)];
            let page = c.read_request("list_names", 1, "", args).unwrap().unwrap();
            listed.extend(
                page[1]
                    .as_list()
                    .unwrap()
                    .iter()
                    .map(|entry| entry.as_list().unwrap()[0].clone()),
            );
            if page[2] == b(true) {
                break;
            }
        }
        assert_eq!(listed[1..], names.map(s), "pages of {limit}");
    }
}

#[test]
fn a_new_replication_factor_applies_to_existing_blocks() {
    let (mut c, mut client, _) = cluster();
    let file = c.attr(&mut client, create_with(1, "f", true, true, 0)).ino;
    c.ok(&mut client, add_block(file, 0));
    let set = |ino, want| cmd("set_replication", ino, "", [i(want)]);
    assert_eq!(c.attr(&mut client, set(file, 5)).replication, 5);
    assert_eq!(c.column("block", 5), [5]);
    for (command, errno) in [
        (set(file, 0), "EINVAL"),
        (set(file, 17), "EINVAL"),
        (set(1, 2), "EISDIR"),
        (set(file, 2).by(7, 7, &[]), "EACCES"),
    ] {
        assert_eq!(c.err(&mut client, command), errno);
    }
}

#[test]
fn a_gateways_blocks_have_a_replica_on_its_host() {
    let mut c = Driver::new(2);
    let nodes: Vec<_> = (1..=6)
        .map(|n| c.datanode(&format!("host{n}"), n))
        .collect();
    let mut gateway = c.client("g");
    c.ok(
        &mut gateway,
        cmd(
            "register_gateway",
            0,
            "",
            [s("g:9000"), s("host4"), b(false)],
        ),
    );
    let file = c.attr(&mut gateway, create_with(1, "f", true, true, 0)).ino;
    for n in 0..20 {
        let added = c.ok(&mut gateway, add_block(file, n * 65_536));
        assert!(Block::from(added.as_slice()).nodes.contains(&nodes[3]));
    }
    let listed =
        |c: &mut Driver| c.read_request("gateways", 0, "", vec![]).unwrap().unwrap()[1].clone();
    assert_eq!(
        listed(&mut c),
        list([list([s("g:9000"), s("host4"), b(false)])])
    );
    c.feed("conn_closed", vec![Value::addr("g")]);
    assert_eq!(listed(&mut c), none());
}
