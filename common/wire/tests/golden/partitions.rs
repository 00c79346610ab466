//! The messages of partitions.

use super::*;

pub(crate) fn messages(book: &mut Book) {
    let (cluster, namenodes) = (ClusterId(8), || vec!["h:1".to_owned()]);
    let at = || At {
        base: Ino(5),
        path: vec![b"n".to_vec()],
    };
    book.op(
        "add_partition",
        Op::AddPartition {
            dir: Ino(5),
            cluster,
            addr: "h:1".to_owned(),
        },
    );
    book.op(
        "reattach_partition",
        Op::ReattachPartition {
            dir: Ino(5),
            cluster,
            addr: "h:1".to_owned(),
            number: 2,
            top: Ino(6),
        },
    );
    book.op("seal_partition", Op::SealPartition);
    book.op(
        "remove_partition",
        Op::RemovePartition {
            number: 2,
            cluster,
            discard: true,
        },
    );
    book.add(
        "to_namenode.partitions",
        &ToNameNode::Partitions {
            partitions: vec![(2, cluster, true)],
        },
    );
    book.add(
        "from_namenode.discard_partition",
        &FromNameNode::DiscardPartition {
            ballot: 9,
            number: 2,
            cluster,
        },
    );
    book.add(
        "from_namenode.upgrade_format",
        &FromNameNode::UpgradeFormat { format: 2 },
    );
    book.read("partitions", ReadOp::Partitions);
    book.read("reclaim_space", ReadOp::ReclaimSpace);
    book.read(
        "resolve",
        ReadOp::Resolve {
            at: at(),
            follow: true,
        },
    );
    let health = Some((vec![NodeId(4)], 5));
    book.read(
        "sync_partition",
        ReadOp::SyncPartition {
            cluster,
            copied: 1,
            counter: 2,
            namenodes: namenodes(),
            inodes: 3,
            blocks: 4,
            health,
        },
    );
    let partitions = vec![Partition {
        number: 1,
        cluster,
        root: Ino(5),
        path: b"/a".to_vec(),
        namenodes: namenodes(),
        live: true,
        current: false,
    }];
    book.answer(
        "partitions",
        Answer::Partitions {
            own: Some(0),
            partitions,
        },
    );
    book.answer(
        "location",
        Answer::Location {
            partition: 1,
            at: at(),
        },
    );
    book.answer("shared_state", Answer::SharedState(Blob(vec![1, 2])));
    let partitions = vec![PartitionAddresses {
        number: 1,
        cluster,
        namenodes: namenodes(),
    }];
    book.add(
        "from_namenode.partitions",
        &FromNameNode::Partitions {
            version: 9,
            partitions,
        },
    );
}
