//! The messages that a NameNode sends.

use super::*;

pub(super) fn from_name_node(book: &mut Book) {
    book.add(
        "welcome",
        &FromNameNode::Welcome {
            cluster: ClusterId(0xc0ffee),
            session: SessionId(3),
            node: NodeId(0),
            ballot: 6,
            block_size: 64 << 20,
            replication: 3,
        },
    );
    book.add("refused", &FromNameNode::Refused { failure: failure() });
    book.add(
        "not_leader",
        &FromNameNode::NotLeader {
            leader: Some("nn2:8020".to_owned()),
        },
    );
    book.add("leads", &FromNameNode::Leads { ballot: 65_537 });
    book.add(
        "state",
        &FromNameNode::State {
            slot: 40,
            table: "inode".to_owned(),
            columns: 15,
            count: 1,
            rows: Blob(vec![4, 5]),
            end: Some((1, 9)),
        },
    );
    book.answer("name_node", Answer::NameNode(NodeId(4)));
    book.answer(
        "identity",
        Answer::Identity(Identity {
            cluster: ClusterId(0xc0ffee),
            node: NodeId(2),
            nonce: 77,
            leads: true,
            slot: 40,
        }),
    );
    book.answer("done", Answer::Done);
    let kinds = [
        Kind::File,
        Kind::Dir,
        Kind::Symlink,
        Kind::Fifo,
        Kind::Socket,
        Kind::CharDevice,
        Kind::BlockDevice,
    ];
    for kind in kinds {
        book.answer(&format!("attr.{kind:?}"), Answer::Attr(attr(kind)));
    }
    book.answer(
        "inodes",
        Answer::Inodes {
            first: Ino(100),
            count: 1024,
        },
    );
    book.answer("block", Answer::Block(located()));
    book.answer("undelegated", Answer::Undelegated(attr(Kind::Dir)));
    book.answer("made", Answer::Made(attr(Kind::File), located()));
    book.answer(
        "blocks",
        Answer::Blocks {
            size: 5,
            block_size: 64 << 20,
            blocks: vec![located()],
            lost: vec![(2, 1)],
        },
    );
    let entry = Entry {
        cookie: 4,
        name: b"\xff\xfe".to_vec(),
        attr: attr(Kind::File),
    };
    book.answer(
        "entries",
        Answer::Entries {
            parent: Ino(1),
            entries: vec![entry],
            end: true,
        },
    );
    book.answer("target", Answer::Target(b"../t".to_vec()));
    let space = StatFs {
        capacity: 300,
        free: 200,
        inodes: 4,
        blocks: 3,
        replication: 3,
        block_size: 64 << 20,
        returning: 2,
    };
    book.answer("stat_fs", Answer::StatFs(space.clone()));
    let live = NodeStatus {
        node: NodeId(1),
        addr: "dn1:7000".to_owned(),
        site: site(),
        live: true,
        capacity: 100,
        free: 50,
        blocks: 3,
        scrubbed_ns: 9,
        scrub_percent: 20,
        bad: 1,
    };
    book.answer(
        "status",
        Answer::Status(Status {
            nodes: vec![live],
            space,
            under_replicated: 2,
            missing: 1,
            lost: 6,
            sessions: 5,
            starting: true,
            applied_slot: 77,
            namenodes: vec![NameNodeStatus {
                node: NodeId(2),
                addr: "nn2:8020".to_owned(),
                votes: true,
                slot: 39,
                live: true,
            }],
            ballot: Some((4, NodeId(2))),
        }),
    );
    book.add(
        "answered.failure",
        &FromNameNode::Answered {
            seq: 7,
            result: Err(failure()),
        },
    );
    book.add(
        "read_answered",
        &FromNameNode::ReadAnswered {
            req: 9,
            result: Ok(Answer::Done),
        },
    );
    book.add("renewed", &FromNameNode::Renewed);
    book.add(
        "recall",
        &FromNameNode::Recall {
            ino: Ino(17),
            locks: false,
        },
    );
    book.add("unlocked", &FromNameNode::Unlocked { ino: Ino(17) });
    book.add(
        "admitted",
        &FromNameNode::Admitted {
            certificate: "C".to_owned(),
            authority: Some("A".to_owned()),
        },
    );
    let keys = vec![(5, [7; 32])];
    let keys = BlockTokenKeys { keys, life_ns: 9 };
    book.add("grant_keys", &FromNameNode::GrantKeys(keys));
    let numbers = vec![3, 1 << 60];
    book.add("revoked", &FromNameNode::Revoked { numbers });
    book.add(
        "rows",
        &FromNameNode::Rows {
            req: 9,
            columns: vec!["Ino".to_owned()],
            run: 12,
            added: vec!["[1]".to_owned()],
            removed: vec![],
            end: true,
            failure: Some(failure()),
        },
    );
    let copy = Order::Copy {
        block: BlockId(11),
        generation: Generation(2),
        length: 99,
        target: node(3),
        grant: Some(grant()),
    };
    book.add(
        "order.copy",
        &FromNameNode::Order {
            ballot: 6,
            order: copy,
        },
    );
    let delete = Order::Delete {
        blocks: vec![(BlockId(11), Generation(2))],
    };
    book.add(
        "order.delete",
        &FromNameNode::Order {
            ballot: 6,
            order: delete,
        },
    );
}
