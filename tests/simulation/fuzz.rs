//! Fuzzes frames, the files of DataNodes and NameNodes, rules and queries. Each target runs for `BOOMFS_FUZZ_SECONDS`
//! (1.2 s by default). A failing input is shrunk and printed.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)] // A test may fail.

use crate::cluster::Cluster;
use crate::model_client::{User, pattern};
use crate::mutated_input::{arrives, change, frames};
use crate::seeds::scaled;
use boomfs_client::{At, Caller, Client, Config, Ino, errno};
use boomfs_datanode::DataNode;
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_namenode::codec::{ConnId, input};
use boomfs_namenode::{Server, queries, rules};
use boomfs_wire::frame::{encode_message, read_message, write_message};
use boomfs_wire::*;
use overlog::api::{Options, check_input};
use overlog::node::Node;
use overlog::query::{Limits, Selection, Status, Stream, Tree};
use overlog::{CompileOptions, Row, Sources, Value, compile};
use proptest::collection::vec;
use proptest::prelude::any;
use proptest::test_runner::{Config as Cases, TestRunner};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A file of a simulated disk.
type Stored = (PathBuf, Vec<u8>);

/// Calls `test` with a source of random choices until the time budget is spent.
#[expect(clippy::disallowed_methods, reason = "the fuzzing budget is real time")]
fn fuzz_with(test: impl Fn(&mut dyn FnMut() -> u64)) {
    let budget = match std::env::var("BOOMFS_FUZZ_SECONDS") {
        Ok(text) => Duration::from_secs(text.parse().expect("BOOMFS_FUZZ_SECONDS")),
        Err(_) => Duration::from_millis(scaled(12_000).unwrap()),
    };
    let (begin, mut rounds) = (Instant::now(), 0);
    while begin.elapsed() < budget {
        let cases = Cases {
            cases: 16,
            failure_persistence: None,
            ..Cases::default()
        };
        rounds += 16;
        let tried = TestRunner::new(cases).run(&vec(any::<u64>(), 1..24), |numbers| {
            let mut rest = numbers.into_iter();
            test(&mut || rest.next().unwrap_or(0));
            Ok(())
        });
        tried.unwrap_or_else(|why| panic!("{why}"));
    }
    println!("{rounds} times");
}

fn pick<'a, T>(all: &'a [T], draw: &mut dyn FnMut() -> u64) -> &'a T {
    &all[usize::try_from(draw()).unwrap_or(0) % all.len()]
}

/// Decodes a frame as `M`. A message that decodes must survive a round trip.
fn reads<M>(runtime: &tokio::runtime::Runtime, frame: &[u8]) -> Option<M>
where
    M: serde::Serialize
        + serde::de::DeserializeOwned
        + boomfs_wire::frame::Message
        + Debug
        + PartialEq,
{
    runtime.block_on(async {
        let (message, _) = read_message::<M, _>(&mut &frame[..]).await.ok()??;
        let sent = encode_message(&message, 0).expect("what was read can be written");
        let again = read_message::<M, _>(&mut &sent[..]).await;
        let (again, _) = again.expect("it arrives").expect("it is there");
        assert_eq!(message, again);
        Some(message)
    })
}

#[test]
fn mutated_frames_are_decoded_or_rejected() {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.unwrap();
    let all = frames(&[""]);
    let program = rules::program().unwrap();
    let event = |name| program.find(name).unwrap();
    let (request, ask) = (event("request"), event("read_request"));
    let numbers = input::Numbers {
        arrival: 1,
        conn: ConnId(5),
        session: 9,
        seq: 1,
        ack: 0,
    };
    fuzz_with(|draw| {
        let mut frame = pick(&all, draw).clone();
        let is_whole = draw() % 8 > 0;
        change(&mut frame, &mut *draw);
        if is_whole {
            arrives(&mut frame);
        }
        reads::<FromNameNode>(&runtime, &frame);
        reads::<FromDataNode>(&runtime, &frame);
        reads::<ToDataNode>(&runtime, &frame);
        // The resulting row must match the schema of the rules.
        match reads::<ToNameNode>(&runtime, &frame) {
            Some(ToNameNode::Command {
                caller, op, at_ns, ..
            }) => {
                if let Ok(row) = input::request(numbers, &caller, &op, at_ns) {
                    check_input(&program, request, &row).expect("a row that fits");
                }
            }
            Some(ToNameNode::Read { caller, op, .. }) => {
                if let Ok(row) = input::ask(numbers.conn, 1, &caller, &op) {
                    check_input(&program, ask, &row).expect("a row that fits");
                }
            }
            _ => {}
        }
    });
}

/// Puts files on the disk of a node.
async fn put(io: &Io, files: &[Stored]) {
    for (path, bytes) in files {
        io.create_dir_all(path.parent().unwrap()).await.unwrap();
        io.write_atomic(path, bytes).await.unwrap();
    }
}

/// Copies the files and mutates one of them.
fn mutate_one(files: &[Stored], draw: &mut dyn FnMut() -> u64) -> Vec<Stored> {
    let mut files = files.to_vec();
    let at = usize::try_from(draw()).unwrap_or(0) % files.len();
    change(&mut files[at].1, draw);
    files
}

/// The disks of a NameNode and a DataNode after a short workload and a clean shutdown.
fn disks() -> (Vec<Stored>, Vec<Stored>) {
    let world = World::new(5);
    world.run(async {
        let cluster = Cluster::start(&world, 1).await.unwrap();
        let mut user = User::new(&world, &cluster).await.unwrap();
        for name in 0..8u8 {
            let name = format!("f{name}");
            user.create(&name).await.unwrap();
            user.write(&name, 0, pattern(1, 9_000)).await.unwrap();
        }
        user.client.close().await.unwrap();
        cluster.stop().await.unwrap();
    });
    (world.stored("nn"), world.stored("dn1"))
}

/// Reads a replica. Returns `None` if the DataNode does not serve it.
async fn block(io: &Io, addr: &str, cluster: ClusterId, replica: ReplicaInfo) -> Option<Vec<u8>> {
    let read = ToDataNode::Read {
        cluster,
        block: replica.block,
        generation: replica.generation,
        offset: 0,
        length: 9_000,
        grant: None,
    };
    let soon = Duration::from_secs(20);
    let mut stream = io.connect(addr, role::DATANODE, soon).await.ok()?;
    write_message(&mut stream, &read, &[]).await.ok()?;
    let answer = io.timeout(soon, read_message::<FromDataNode, _>(&mut stream));
    match answer.await.ok()?.ok()?? {
        (FromDataNode::Data { .. }, bytes) => Some(bytes.to_vec()),
        _ => None,
    }
}

#[test]
fn datanode_returns_correct_data_or_none() {
    let (_, files) = disks();
    let right = pattern(1, 9_000);
    fuzz_with(|draw| {
        let files = mutate_one(&files, draw);
        let world = World::new(1);
        world.run(async {
            let io = world.node("dn1");
            put(&io, &files).await;
            let config = boomfs_datanode::Config::new("/datanode", "dn1:9100", Vec::new());
            // Refusing to start on a corrupt disk is allowed.
            let Ok(node) = DataNode::start(io.clone(), config).await else {
                return;
            };
            let (cluster, _) = node.identity().await;
            for replica in node.replicas() {
                if let Some(bytes) = block(&io, &node.addr(), cluster, replica).await {
                    assert!(right.starts_with(&bytes), "block {}", replica.block);
                }
            }
            node.shutdown().await;
        });
    });
}

#[test]
fn namenode_recovers_a_past_state_or_refuses_to_start() {
    let (files, _) = disks();
    fuzz_with(|draw| {
        let files = mutate_one(&files, draw);
        let world = World::new(1);
        world.run(async {
            let io = world.node("nn");
            put(&io, &files).await;
            let config = boomfs_namenode::Config::new("/namenode", "nn:9000");
            let Ok(server) = Server::start_local(io.clone(), config).await else {
                return;
            };
            let config = Config::new(vec!["nn:9000".to_owned()], "look");
            let client = Client::connect(io.clone(), config).await.unwrap();
            let mut there = Vec::new();
            for name in 0..8u8 {
                let path = vec![format!("f{name}").into_bytes()];
                let base = Ino::ROOT;
                let at = At { base, path };
                match client.lookup(&Caller::default(), &at, false).await {
                    Ok(_) => there.push(true),
                    Err(why) if why.errno() == errno::ENOENT => there.push(false),
                    Err(why) => panic!("{why}"),
                }
            }
            assert!(there.is_sorted_by(|a, b| a >= b), "{there:?}");
            client.close().await.unwrap();
            server.shutdown().await.unwrap();
        });
    });
}

#[test]
fn mutated_rules_are_compiled_or_rejected() {
    fuzz_with(|draw| {
        let (name, text) = pick(rules::FILES, draw);
        let mut text = text.as_bytes().to_vec();
        change(&mut text, &mut *draw);
        let text = String::from_utf8_lossy(&text).into_owned();
        let mut sources = Sources::new();
        sources.add(*name, text.clone());
        if let Err(why) = compile(name, &sources, &[], CompileOptions::default()) {
            assert!(!why.render().is_empty());
        }
        // Formatting is idempotent.
        if let Ok(once) = overlog::format(&text) {
            assert_eq!(overlog::format(&once).ok(), Some(once));
        }
    });
}

const QUERIES: [&str; 13] = [
    "? named(D, N) :- dentry(D, N, _, _);",
    "? largest(top<10, [Size, Path]>) :- file(Path, _, Size);",
    "? per_directory(Path, count<N>) :- dentry(Dir, N), fqpath(Path, Dir);",
    "? of(U, sum<S>, max<S>) :- inode(Ino: I, Kind: file, Uid: U, Size: S), S > 0, notin orphan(I);",
    "? x(A + B * 2) :- A in [1, 2, 3], B := A % 2 == 0 ? -A : A, A != B;",
    "? all(list<[K, M]>) :- inode(_, K, M), band(M, 0o700) != 0;",
    "? deep(P) :- fqpath(P, _), size(split(P, \"/\")) > 2, starts_with(P, \"/\");",
    "? few(K) :- inode(_, K), C := count<I> { inode(I, K) }, C < 5;",
    "? text(join(sort([str(7), \"a\", lower(\"B\")]), \",\")) :- inode(1);",
    "? under(P, S) :- fqpath(P, I), starts_with(P, \"/n2/\"), inode(I, Size: S), S >= 2;",
    "below(D, I) :- dentry(D, _, I); below(D, J) :- below(D, I), dentry(I, _, J); ? r(D, count<I>) :- below(D, I);",
    "leaf(I) :- inode(I, K), notin dentry(I); ? r(D, argmax<S, N>) :- dentry(D, N, I), leaf(I), inode(I, Size: S);",
    "? r(D, L, T) :- dirstat(D), L := least<2, N> { dentry(D, N) }, T := sum<S> { dentry(D, _, I), inode(I, Size: S) };",
];

/// A query with mutated bytes, or with some words replaced by other words of the same kind, which more often compiles.
fn mutated_query(draw: &mut dyn FnMut() -> u64) -> String {
    let text = *pick(&QUERIES, draw);
    if draw().is_multiple_of(4) {
        let mut bytes = text.as_bytes().to_vec();
        change(&mut bytes, &mut *draw);
        return String::from_utf8_lossy(&bytes).into_owned();
    }
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let split = text.as_bytes().chunk_by(|a, b| is_word(a) && is_word(b));
    let mut tokens: Vec<&[u8]> = split.collect();
    let is_term = |token: &[u8]| is_word(&token[0]) && !token[0].is_ascii_lowercase();
    let places = Vec::from_iter((0..tokens.len()).filter(|at| is_term(tokens[*at])));
    let mut terms = Vec::from_iter(places.iter().map(|at| tokens[*at]));
    terms.extend(["_", "0", "1", "3"].map(str::as_bytes));
    for _ in 0..draw() % 3 {
        let at = *pick(&places, draw);
        tokens[at] = *pick(&terms, draw);
    }
    String::from_utf8_lossy(&tokens.concat()).into_owned()
}

/// Restores part of a tree in which the inodes below 8 are directories, and the parent of inode N is N / 2.
fn restore_tree(node: &mut Node, inodes: std::ops::Range<i64>) {
    let mut restore = |table: &str, mut values: Vec<Value>| {
        let rel = node.program().find(table).unwrap();
        values.resize(node.program().relation(rel).columns.len(), 0.into());
        node.restore(rel, vec![Row::new(&values)]).unwrap();
    };
    for ino in inodes {
        let kind = Value::str(if ino < 8 { "dir" } else { "file" });
        let attributes = [0o755, ino % 2, 0, ino % 5].map(Value::Int);
        restore("inode", [&[ino.into(), kind], &attributes[..]].concat());
        if ino < 8 {
            restore("dirstat", vec![ino.into(), (ino / 2).max(1).into()]);
        }
        if ino > 1 {
            let name = Value::str(format!("n{ino}"));
            restore("dentry", vec![(ino / 2).into(), name, ino.into()]);
        }
    }
}

/// Applies the pages of a stream to `rows` until it has no work.
fn apply_pages(
    node: &mut Node,
    stream: &mut Stream,
    rows: &mut BTreeSet<Row>,
) -> Result<(), String> {
    while node.has_work(stream) {
        let page = node.advance(stream, 100)?;
        assert!(page.removed.iter().all(|row| rows.remove(row)));
        assert!(page.added.into_iter().all(|row| rows.insert(row)));
        if page.status == Status::Finished {
            break;
        }
    }
    Ok(())
}

#[test]
fn queries_are_answered_or_refused() {
    let planned = rules::planned(rules::program().unwrap()).unwrap();
    let node_with = |inodes| {
        let mut node = Node::of(&planned, Options::new(Value::addr("me"))).unwrap();
        let [paths, entries, branches] =
            ["fqpath", "dentry", "dirstat"].map(|name| planned.program().find(name).unwrap());
        node.set_tree(Tree {
            paths,
            entries,
            branches,
            root: Value::Int(1),
        });
        restore_tree(&mut node, inodes);
        node
    };
    let whole = std::cell::RefCell::new(node_with(1..16));
    let limits = Limits {
        steps: 200_000,
        bytes: 4 << 20,
    };
    let compare = |text: &str| -> Result<(), String> {
        let node = &mut *whole.borrow_mut();
        let query = queries::prepare(node, text, 0, &|_| None)?;
        let (mut selected, mut followed) = (BTreeSet::new(), BTreeSet::new());
        let mut stream = node.select(&query, &Selection::default(), limits)?;
        apply_pages(node, &mut stream, &mut selected)?;
        // A subscription that starts on a part of the tree arrives at the same rows.
        let node = &mut node_with(1..6);
        let mut stream = node.follow(&query, true, limits)?;
        apply_pages(node, &mut stream, &mut followed)?;
        restore_tree(node, 6..16);
        apply_pages(node, &mut stream, &mut followed)?;
        assert_eq!(followed, selected, "{text}");
        Ok(())
    };
    for text in QUERIES {
        compare(text).unwrap_or_else(|why| panic!("{text}: {why}"));
    }
    fuzz_with(|draw| {
        if let Err(why) = compare(&mutated_query(draw)) {
            assert!(!why.is_empty());
        }
    });
}

/// The fuzzed files must be in the data directories that the nodes read.
#[test]
fn seed_disks_contain_the_files_to_mutate() {
    let (namenode, datanode) = disks();
    for (files, root) in [(namenode, "/namenode"), (datanode, "/datanode")] {
        assert!(files.len() > 2, "{files:?}");
        assert!(
            files
                .iter()
                .all(|(path, _)| path.starts_with(Path::new(root)))
        );
    }
}
