//! The bytes of every message, as they are on the wire. They change only with
//! `PROTOCOL_VERSION`: a difference here is a release that cannot talk to the one before.
//!
//! `UPDATE_GOLDEN=1 cargo test -p boomfs-wire --test golden` writes them anew.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods
)] // A test may fail.

use boomfs_wire::*;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::{Debug, Write};

/// Name and bytes of each message, in hex.
const GOLDEN: &str = include_str!("golden.txt");

#[path = "golden/gateways.rs"]
mod gateways;
#[path = "golden/gateways_level2.rs"]
mod gateways_level2;
#[path = "golden/health.rs"]
mod health;
#[path = "golden/level1.rs"]
mod level1;
#[path = "golden/level3.rs"]
mod level3;
#[path = "golden/level4.rs"]
mod level4;
#[path = "golden/members.rs"]
mod members;
#[path = "golden/observers.rs"]
mod observers;
#[path = "golden/partitions.rs"]
mod partitions;
#[path = "golden/queries.rs"]
mod queries;
#[path = "golden/replication.rs"]
mod replication;
#[path = "golden/replies.rs"]
mod replies;
#[path = "golden/snapshots.rs"]
mod snapshots;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, b| {
        write!(text, "{b:02x}").unwrap();
        text
    })
}

fn site() -> Site {
    Site {
        host: "dn1".to_owned(),
        rack: "r2".to_owned(),
    }
}

/// Messages with their names and bytes.
#[derive(Default)]
struct Book {
    lines: Vec<(String, String)>,
}

impl Book {
    /// Encodes a message, and checks that it comes back.
    fn add<M: Serialize + DeserializeOwned + Message + PartialEq + Debug>(
        &mut self,
        name: &str,
        message: &M,
    ) {
        let bytes = encode_message(message, 0).unwrap();
        let mut reader = &bytes[..];
        let back = finish(read_message::<M, _>(&mut reader))
            .unwrap()
            .unwrap()
            .0;
        assert_eq!(&back, message, "{name}");
        assert!(
            self.lines.iter().all(|(other, _)| other != name),
            "{name} twice"
        );
        self.lines.push((name.to_owned(), hex(&bytes)));
    }

    fn op(&mut self, name: &str, op: Op) {
        let caller = Caller {
            uid: 1000,
            gid: 100,
            groups: vec![4, 24],
        };
        self.add(
            &format!("command.{name}"),
            &ToNameNode::Command {
                seq: 7,
                ack: 5,
                caller,
                op,
                at_ns: None,
            },
        );
    }

    fn read(&mut self, name: &str, op: ReadOp) {
        self.add(
            &format!("read.{name}"),
            &ToNameNode::Read {
                req: 9,
                caller: Caller::default(),
                op,
            },
        );
    }

    fn answer(&mut self, name: &str, answer: Answer) {
        self.add(
            &format!("answer.{name}"),
            &FromNameNode::Answered {
                seq: 7,
                result: Ok(answer),
            },
        );
    }
}

/// Runs a future that never waits.
fn finish<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
        .block_on(future)
}

fn at(name: &str) -> At {
    At {
        base: Ino(1),
        path: vec![b"dir".to_vec(), name.as_bytes().to_vec()],
    }
}

fn attr(kind: Kind) -> Attr {
    Attr {
        ino: Ino(17),
        kind,
        mode: 0o644,
        uid: 1000,
        gid: 100,
        size: 5,
        allocated: 4096,
        nlink: 1,
        rdev: 0,
        atime_ns: -1,
        mtime_ns: 2,
        ctime_ns: 3,
        crtime_ns: 4,
        block_size: 64 << 20,
        replication: 3,
        contents: 5,
        extended: true,
    }
}

fn acl() -> Acl {
    Acl {
        mode: 0o750,
        group: 4,
        masked: true,
        users: vec![(7, 6)],
        groups: vec![(8, 4)],
    }
}

fn node(n: u64) -> NodeAddr {
    NodeAddr {
        node: NodeId(n),
        addr: format!("dn{n}:7000"),
    }
}

fn failure() -> Failure {
    Failure {
        errno: 2,
        message: "no such file".to_owned(),
    }
}

fn grant() -> BlockToken {
    BlockToken {
        holder: 0x1234,
        period: 5,
        generation: Generation(3),
        writes: true,
        seals: vec![(NodeId(7), [9; 16])],
    }
}

fn located() -> LocatedBlock {
    LocatedBlock {
        block: BlockId(11),
        offset: 64 << 20,
        generation: Generation(2),
        length: 99,
        nodes: vec![node(1), node(2)],
        grant: Some(grant()),
    }
}

fn commands(book: &mut Book) {
    let (ino, block, generation) = (Ino(17), BlockId(11), Generation(2));
    book.op("close_session", Op::CloseSession);
    book.op("reserve_inodes", Op::ReserveInodes { count: 1024 });
    book.op(
        "mkdir",
        Op::Mkdir {
            at: at("d"),
            mode: Mode {
                bits: 0o777,
                umask: 0o22,
            },
            ino: Ino(0),
            delegate: true,
        },
    );
    book.add(
        "command.dated",
        &ToNameNode::Command {
            seq: 7,
            ack: 5,
            caller: Caller::default(),
            op: Op::Rmdir { at: at("d") },
            at_ns: Some(1_700_000_000_000_000_000),
        },
    );
    book.op("return_loans", Op::ReturnLoans);
    let (dir, files, bytes) = (Ino(44), 1000, 1 << 30);
    book.op("set_quota", Op::SetQuota { dir, files, bytes });
    let lock = FileLock {
        first: 10,
        last: i64::MAX as u64,
        exclusive: true,
    };
    book.op(
        "set_locks",
        Op::SetLocks {
            ino: Ino(17),
            locks: vec![lock],
            keep: true,
            waits: false,
        },
    );
    book.op(
        "create",
        Op::Create {
            at: at("f"),
            kind: Kind::File,
            mode: 0o644.into(),
            rdev: 0,
            exclusive: true,
            lease: false,
            block_size: 0,
            replication: 3,
            ino,
            block: true,
        },
    );
    book.op(
        "symlink",
        Op::Symlink {
            at: at("l"),
            target: b"../t".to_vec(),
            ino: Ino(0),
        },
    );
    book.op("link", Op::Link { ino, at: at("h") });
    book.op("unlink", Op::Unlink { at: at("f") });
    book.op("rmdir", Op::Rmdir { at: at("d") });
    book.op("remove_tree", Op::RemoveTree { at: at("d") });
    book.op(
        "rename",
        Op::Rename {
            from: at("a"),
            to: at("b"),
            no_replace: true,
            exchange: false,
        },
    );
    book.op(
        "set_attr",
        Op::SetAttr {
            at: At {
                base: ino,
                path: vec![],
            },
            mode: Some(0o600),
            uid: None,
            gid: Some(5),
            size: Some(0),
            atime: Some(SetTime::Now),
            mtime: Some(SetTime::At(-9)),
        },
    );
    book.op(
        "set_xattr",
        Op::SetXattr {
            ino,
            name: b"user.a".to_vec(),
            value: Some(Xattr::Bytes(vec![1, 2])),
            there: Some(false),
        },
    );
    book.op(
        "set_access_list",
        Op::SetXattr {
            ino,
            name: Xattr::ACCESS.to_vec(),
            value: Some(Xattr::Acl(acl())),
            there: None,
        },
    );
    book.op("acquire_lease", Op::AcquireLease { ino });
    book.op("release_lease", Op::ReleaseLease { ino });
    book.op(
        "add_block",
        Op::AddBlock {
            ino,
            offset: 64 << 20,
            exclude: vec![NodeId(3)],
        },
    );
    let nodes = vec![NodeId(4)];
    book.op(
        "reserve_generation",
        Op::ReserveGeneration { ino, block, nodes },
    );
    book.op("renew_generation", Op::RenewGeneration { ino, block });
    let members = vec![NodeId(1), NodeId(2)];
    book.op(
        "commit_generation",
        Op::CommitGeneration {
            ino,
            block,
            generation,
            members,
        },
    );
    book.op(
        "commit",
        Op::Commit {
            ino,
            size: 5,
            blocks: vec![(block, generation, 5)],
            mtime: None,
            release: true,
        },
    );
    let mode = Mode {
        bits: 0o666,
        umask: 0o22,
    };
    book.op("tmp_file", Op::TmpFile { dir: ino, mode });
    let (from, to) = (4096, 8192);
    book.op("punch", Op::Punch { ino, from, to });
    book.op(
        "copy_block",
        Op::CopyBlock {
            ino,
            offset: 64 << 20,
            original: block,
        },
    );
}

fn to_name_node(book: &mut Book) {
    let cluster = Some(ClusterId(0xc0ffee));
    let client = Peer::Client {
        session: Some(SessionId(3)),
        nonce: 8,
        name: "host:mount".to_owned(),
    };
    book.add(
        "hello.client",
        &ToNameNode::Hello {
            cluster: None,
            peer: client,
        },
    );
    book.add(
        "hello.observer",
        &ToNameNode::Hello {
            cluster,
            peer: Peer::Observer { stale: false },
        },
    );
    let addr = "dn1:7000".to_owned();
    let data_node = Peer::DataNode {
        node: NodeId(1),
        nonce: 8,
        incarnation: 2,
        addr,
        site: site(),
        capacity: 100,
        free: 50,
    };
    book.add(
        "hello.data_node",
        &ToNameNode::Hello {
            cluster,
            peer: data_node,
        },
    );
    book.add(
        "hello.stale_observer",
        &ToNameNode::Hello {
            cluster,
            peer: Peer::Observer { stale: true },
        },
    );
    book.add(
        "hello.name_node",
        &ToNameNode::Hello {
            cluster,
            peer: Peer::NameNode {
                nonce: 77,
                addr: "nn2:8020".to_owned(),
                rules: 0xfeed,
                to: 78,
            },
        },
    );
    book.add(
        "hello.enrolling",
        &ToNameNode::Hello {
            cluster: None,
            peer: Peer::Enrolling {
                token: vec![1, 2],
                role: role::DATANODE.to_owned(),
                number: 79,
                key: vec![3],
            },
        },
    );
    book.add(
        "tell",
        &ToNameNode::Tell {
            rows: vec![PeerRow {
                event: 5,
                row: Blob(vec![1, 2, 3]),
            }],
            more: true,
        },
    );
    book.add("fetch_state", &ToNameNode::FetchState { slot: 40 });
    book.read("identify", ReadOp::Identify);
    book.read("call_back", ReadOp::CallBack);
    book.op(
        "add_name_node",
        Op::AddNameNode {
            addr: "nn4:8020".to_owned(),
            nonce: 79,
            replaces: NodeId(3),
        },
    );
    book.op("remove_name_node", Op::RemoveNameNode { node: NodeId(3) });
    book.op("transfer", Op::Transfer { node: NodeId(2) });
    book.op(
        "remove_data_node",
        Op::RemoveDataNode {
            node: NodeId(17),
            force: true,
        },
    );
    commands(book);
    book.read(
        "lookup",
        ReadOp::Lookup {
            at: at("f"),
            follow: true,
        },
    );
    book.read(
        "read_dir",
        ReadOp::ReadDir {
            ino: Ino(1),
            after: 4,
            limit: 100,
        },
    );
    book.read("xattrs", ReadOp::Xattrs { ino: Ino(17) });
    book.read("read_link", ReadOp::ReadLink { ino: Ino(17) });
    book.read("stat_fs", ReadOp::StatFs);
    let (name, via) = (at("f"), at("d"));
    book.read("lookup_via", ReadOp::LookupVia { at: name, via });
    let (base, path) = (Ino(17), Vec::new());
    let (dir, limit, via) = (At { base, path }, 100, at("d"));
    book.read("read_dir_via", ReadOp::ReadDirVia { dir, limit, via });
    book.read("cluster_time", ReadOp::ClusterTime);
    book.answer("time", Answer::Time(17));
    book.read(
        "locate",
        ReadOp::Locate {
            ino: Ino(17),
            offset: 1,
            length: 2,
        },
    );
    book.read("status", ReadOp::Status);
    book.add(
        "bringing",
        &ToNameNode::Bringing {
            inodes: vec![Ino(17)],
        },
    );
    book.add(
        "renew",
        &ToNameNode::Renew {
            open: vec![Ino(17)],
            number: 3,
            ends: true,
        },
    );
    let text = "? f(X) :- inode(X);".to_owned();
    book.add(
        "query",
        &ToNameNode::Query {
            req: 9,
            text,
            limit: 10,
            watch: true,
        },
    );
    book.add("cancel", &ToNameNode::Cancel { req: 9 });
    book.add(
        "heartbeat",
        &ToNameNode::Heartbeat {
            capacity: 100,
            free: 50,
        },
    );
    book.add(
        "disk",
        &ToNameNode::Disk(DiskState {
            disk: 77,
            capacity: 100,
            free: 50,
            trash: 10,
            scrubbed_ns: 9,
            scrub_percent: 20,
            bad: 1,
        }),
    );
    let replica = ReplicaInfo {
        block: BlockId(11),
        generation: Generation(2),
        length: 99,
    };
    book.add(
        "report",
        &ToNameNode::Report {
            replicas: vec![replica],
            first: true,
            last: false,
        },
    );
    book.add(
        "received",
        &ToNameNode::Received {
            replicas: vec![replica],
            gone: vec![BlockId(12)],
        },
    );
}

fn data_node(book: &mut Book) {
    let (cluster, block, generation) = (ClusterId(0xc0ffee), BlockId(11), Generation(2));
    book.add(
        "open_pipeline",
        &ToDataNode::OpenPipeline {
            cluster,
            block,
            generation,
            existing: Some((Generation(1), 99)),
            block_size: 64 << 20,
            node: NodeId(1),
            rest: vec![node(2)],
            copy: false,
            grant: Some(grant()),
        },
    );
    book.add(
        "store",
        &ToDataNode::Store {
            cluster,
            node: NodeId(1),
            rest: vec![node(2)],
            blocks: vec![NewBlock {
                block,
                generation,
                block_size: 64 << 20,
                length: 3,
                checksums: vec![7],
                grant: Some(grant()),
            }],
            sync: true,
        },
    );
    book.add(
        "packet",
        &ToDataNode::Packet {
            parts: vec![PacketRange {
                offset: 4096,
                length: 5000,
                checksums: vec![1, 0xffff_ffff],
            }],
            sync: true,
        },
    );
    book.add(
        "copy",
        &ToDataNode::Copy {
            from: block,
            generation,
            offset: 4096,
            length: 2,
            checksums: vec![7],
            grant: Some(grant()),
        },
    );
    book.add("close_pipeline", &ToDataNode::ClosePipeline);
    book.add(
        "read_block",
        &ToDataNode::Read {
            cluster,
            block,
            generation,
            offset: 1,
            length: 2,
            grant: Some(grant()),
        },
    );
    book.add(
        "suspect",
        &ToDataNode::Suspect {
            block,
            grant: Some(grant()),
        },
    );
    let length = 4096;
    let replicas = vec![ReplicaInfo {
        block,
        generation,
        length,
    }];
    book.add("sync", &ToDataNode::Sync { cluster, replicas });
    book.add(
        "seek",
        &ToDataNode::Seek {
            cluster,
            block,
            generation,
            what: Seek::Hole,
            offset: 1,
            grant: Some(grant()),
        },
    );
    let failed = vec![(NodeId(2), failure())];
    book.add(
        "opened",
        &FromDataNode::Opened {
            members: vec![NodeId(1)],
            failed: failed.clone(),
        },
    );
    book.add("written", &FromDataNode::Written { failed });
    book.add(
        "data",
        &FromDataNode::Data {
            start: 4096,
            checksums: vec![5],
            length: 99,
        },
    );
    book.add("failed", &FromDataNode::Failed(failure()));
    let failed = vec![(block, failure())];
    book.add("synced", &FromDataNode::Synced { failed });
    let failed = vec![(block, NodeId(2), failure())];
    book.add("stored", &FromDataNode::Stored { failed });
    book.add("found", &FromDataNode::Found { offset: 3 });
}

#[test]
fn bytes_of_every_message() {
    let mut book = Book::default();
    to_name_node(&mut book);
    replies::from_name_node(&mut book);
    data_node(&mut book);
    level1::messages(&mut book);
    replication::messages(&mut book);
    partitions::messages(&mut book);
    queries::messages(&mut book);
    gateways::messages(&mut book);
    members::messages(&mut book);
    observers::messages(&mut book);
    gateways_level2::messages(&mut book);
    snapshots::messages(&mut book);
    health::messages(&mut book);
    level3::messages(&mut book);
    level4::messages(&mut book);
    let text = book
        .lines
        .iter()
        .fold(String::new(), |text, (name, bytes)| {
            text + name + " " + bytes + "\n"
        });
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden.txt"),
            &text,
        )
        .unwrap();
        return;
    }
    for (is, was) in text.lines().zip(GOLDEN.lines()) {
        assert_eq!(is, was);
    }
    assert_eq!(text.lines().count(), GOLDEN.lines().count());
}

#[test]
fn a_frame_byte_by_byte() {
    let bytes = encode_message(&ToNameNode::Cancel { req: 0x0102_0304 }, 3).unwrap();
    let parts = [
        "424f4d46", // BOMF
        "0100",     // to a NameNode
        "0800",     // version 8
        "0c000000", // header of 12 bytes
        "03000000", // body of 3 bytes
        "e07bb453", // CRC-32C
        "05000000", // the sixth variant
        "0403020100000000",
    ];
    assert_eq!(hex(&bytes), parts.concat());
}

#[test]
fn a_record_byte_by_byte() {
    let bytes = encode_record(0x0101, 2, &(1u8, "ab".to_owned())).unwrap();
    let parts = [
        "424f4d46",
        "0101",
        "0200",
        "0b000000",
        "00000000",
        "00d13681",
        "01",
        "0200000000000000",
        "6162",
    ];
    assert_eq!(hex(&bytes), parts.concat());
}
