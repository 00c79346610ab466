//! Requests that depend on paths (`Op::IfPaths`, `ReadOp::LookupVia`, `ReadOp::ReadDirVia`).

use super::replication::Group;
use super::*;
use crate::codec::errno;

fn path(base: Ino, names: &str) -> At {
    let path = names.split('/').map(Vec::from).collect();
    At { base, path }
}

fn mkdir(at: At, delegate: bool) -> Op {
    let (mode, ino) = (0o755.into(), Ino(0));
    Op::Mkdir {
        at,
        mode,
        ino,
        delegate,
    }
}

fn ino(answer: Result<Answer, Failure>) -> Ino {
    match answer {
        Ok(Answer::Attr(attr)) => attr.ino,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_command_runs_only_if_all_its_paths_lead_to_their_inodes() {
    let world = World::new(1);
    world.run(async {
        let group = Group::start(&world, 3).await;
        let mut raw = group.client(None).await;
        let from_root = |names| path(Ino::ROOT, names);
        let a = ino(raw.call(1, mkdir(from_root("a"), false)).await);
        let b = ino(raw.call(2, mkdir(from_root("a/b"), false)).await);
        let delegated = ino(raw.call(3, mkdir(from_root("delegated"), true)).await);
        let below = ino(raw.call(4, mkdir(from_root("delegated/c"), false)).await);
        let (at, target) = (from_root("link"), b"a".to_vec());
        raw.call(
            5,
            Op::Symlink {
                at,
                target,
                ino: Ino(0),
            },
        )
        .await
        .unwrap();
        let current = (from_root("a/b"), b);
        let cases = [
            (vec![], 0),
            (
                vec![
                    current.clone(),
                    (path(a, "b"), b),
                    (from_root("delegated"), delegated),
                ],
                0,
            ),
            (vec![current.clone(), (from_root("a/b"), a)], errno::ESTALE),
            (
                vec![(from_root("a/missing"), b), current.clone()],
                errno::ESTALE,
            ),
            (vec![(from_root("missing/b"), b)], errno::ESTALE),
            (vec![(path(Ino(999_999), "b"), b)], errno::ESTALE),
            (vec![(from_root("link/b"), b)], errno::ESTALE),
            (vec![(from_root("delegated/c"), below)], errno::ESTALE),
            (vec![current.clone(); MAX_EXPECTED_NAMES / 2], 0),
            (
                vec![current.clone(); MAX_EXPECTED_NAMES / 2 + 1],
                errno::EINVAL,
            ),
            (vec![(from_root("a/b"), Ino(u64::MAX))], errno::EINVAL),
        ];
        // Sent together, so that the conditions of one batch must not be mixed up.
        let mut expected = Vec::new();
        for (seq, (paths, errno)) in (6..).zip(cases) {
            let op = create(&seq.to_string()).if_paths(paths).unwrap();
            raw.command(seq, op).await;
            expected.push((seq, errno));
        }
        let mut got = Vec::new();
        while got.len() < expected.len() {
            let Some(FromNameNode::Answered { seq, result }) = raw.receive().await else {
                panic!("no reply after {got:?}")
            };
            got.push((seq, result.err().map_or(0, |failure| failure.errno)));
        }
        got.sort_unstable();
        assert_eq!(got, expected);
        for (seq, errno) in expected {
            assert_eq!(raw.exists(&seq.to_string()).await, errno == 0, "{seq}");
        }
    });
}

#[test]
fn a_retry_gets_its_first_reply_although_the_path_has_changed() {
    let world = World::new(2);
    world.run(async {
        let group = Group::start(&world, 1).await;
        let mut raw = group.client(None).await;
        let dir = ino(raw.call(1, mkdir(at("d"), false)).await);
        let remove = Op::Rmdir { at: at("d") };
        let remove = remove.if_paths(vec![(at("d"), dir)]).unwrap();
        raw.acked = 0;
        for _ in 0..2 {
            raw.command(2, remove.clone()).await;
            let (seq, result) = (2, Ok(Answer::Done));
            assert_eq!(
                raw.receive().await,
                Some(FromNameNode::Answered { seq, result })
            );
        }
        assert_eq!(raw.call(3, remove).await.unwrap_err().errno, errno::ESTALE);
    });
}

#[test]
fn conditions_that_cannot_be_checked_are_refused_and_the_session_continues() {
    let conditional = create("f").if_paths(Vec::new()).unwrap();
    with_server(3, async |_, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        let refused = raw.call(1, conditional.clone()).await.unwrap_err();
        assert_eq!(
            refused.errno,
            errno::EOPNOTSUPP,
            "the toy rules lack the event"
        );
        raw.create(2, "f").await.unwrap();
    });
    let world = World::new(3);
    world.run(async {
        let group = Group::start(&world, 1).await;
        let mut raw = group.client(None).await;
        let (paths, command) = (Vec::new(), vec![0xff]);
        let cases = [
            (Op::IfPaths { paths, command }, errno::EINVAL),
            (conditional.if_paths(Vec::new()).unwrap(), errno::EOPNOTSUPP),
            (conditional.once(vec![1]).unwrap(), errno::EOPNOTSUPP),
        ];
        for (seq, (op, errno)) in (1..).zip(cases) {
            assert_eq!(raw.call(seq, op).await.unwrap_err().errno, errno);
        }
        raw.create(4, "f").await.unwrap();
    });
}

/// Another leader may have changed the path, and could still commit what this one proposes.
#[test]
fn a_leader_without_a_lease_does_not_check_paths() {
    let world = World::new(4);
    world.run(async {
        let mut group = Group::start(&world, 3).await;
        let (leader, mut raw) = (group.leader().await, group.client(None).await);
        (1..=3)
            .filter(|n| *n != leader)
            .for_each(|n| group.crash(n));
        let metrics = group.servers[leader - 1].as_ref().unwrap().metrics();
        let conditional = create("g").if_paths(Vec::new()).unwrap();
        raw.io.sleep(Duration::from_millis(300)).await;
        for (seq, op, proposed) in [(1, create("f"), 1), (2, conditional, 0)] {
            let before = metrics.commands.load(Ordering::Relaxed);
            raw.command(seq, op).await;
            raw.io.sleep(Duration::from_millis(100)).await;
            assert_eq!(metrics.commands.load(Ordering::Relaxed) - before, proposed);
        }
    });
}

#[test]
fn a_read_request_confirms_the_path_of_its_directory() {
    let world = World::new(5);
    world.run(async {
        let group = Group::start(&world, 1).await;
        let mut raw = group.client(None).await;
        let from_root = |names| path(Ino::ROOT, names);
        let a = ino(raw.call(1, mkdir(from_root("a"), false)).await);
        let b = ino(raw.call(2, mkdir(from_root("a/b"), false)).await);
        let c = ino(raw.call(3, mkdir(from_root("a/b/c"), false)).await);
        ino(raw.call(4, mkdir(from_root("delegated"), true)).await);
        let below = ino(raw.call(5, mkdir(from_root("delegated/d"), false)).await);
        let cases = [
            (path(b, "c"), from_root("missing"), Ok(c)),
            (path(b, "x"), from_root("a/b"), Err(errno::ENOENT)),
            (path(b, "x"), path(a, "b"), Err(errno::ENOENT)),
            (path(b, "x"), from_root("a"), Err(errno::ESTALE)),
            (path(b, "x"), from_root("a/b/c"), Err(errno::ESTALE)),
            (path(b, "x"), from_root("missing/b"), Err(errno::ESTALE)),
            (
                path(below, "x"),
                from_root("delegated/d"),
                Err(errno::ESTALE),
            ),
        ];
        for (req, (at, via, expected)) in (1..).zip(cases) {
            let op = ReadOp::LookupVia { at, via };
            let found = match raw.read(req, op.clone()).await {
                Err(why) => Err(why.errno),
                found => Ok(ino(found)),
            };
            assert_eq!(found, expected, "{op:?}");
        }
        for (req, (via, expected)) in (10..).zip([("a/b", Ok(1)), ("a", Err(errno::ESTALE))]) {
            let (base, path) = (b, Vec::new());
            let (dir, limit, via) = (At { base, path }, 10, from_root(via));
            let listed = match raw.read(req, ReadOp::ReadDirVia { dir, limit, via }).await {
                Ok(Answer::Entries { entries, .. }) => Ok(entries.len()),
                other => Err(other.unwrap_err().errno),
            };
            assert_eq!(listed, expected);
        }
    });
}
