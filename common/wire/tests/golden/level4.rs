//! The messages of rule level 4.

use super::*;

pub(crate) fn messages(book: &mut Book) {
    let (ino, needed) = (Ino(7), 4096);
    book.op("reserve_space", Op::ReserveSpace { ino, needed });
    book.op("adopt_inode", Op::AdoptInode { ino });
    book.read("effective_quota", ReadOp::EffectiveQuota { ino });
    book.read("next_sequence", ReadOp::NextSequence);
    book.read("last_loss", ReadOp::LastLoss { ino });
    book.answer("reserved", Answer::Reserved(8192));
    damage(book);
}

fn damage(book: &mut Book) {
    let (block, generation, length) = (BlockId(9), Generation(2), 5000);
    let replica = ReplicaInfo {
        block,
        generation,
        length,
    };
    let fence = boomfs_wire::ConditionalFence {
        block,
        generation: Generation(3),
        committed: generation,
        length,
        checksum: Some(1 << 40),
        verify: true,
    };
    let orders = [
        (
            "order_hash",
            Order::Hash {
                replicas: vec![replica],
            },
        ),
        (
            "order_fence_if_hash_equal",
            Order::FenceIfHashEqual {
                blocks: vec![fence],
            },
        ),
    ];
    for (name, order) in orders {
        book.add(name, &FromNameNode::Order { ballot: 3, order });
    }
    book.add(
        "replica_hash",
        &ToNameNode::ReplicaHash {
            replica,
            hash: 1 << 40,
        },
    );
    let ranges = vec![(4096, 904)];
    book.add(
        "damage",
        &ToNameNode::Damage {
            block,
            length,
            ranges,
        },
    );
    let read = ToDataNode::ReadUnverified {
        cluster: ClusterId(1),
        block,
        generation,
        offset: 4096,
        length,
        grant: None,
    };
    book.add("read_unverified", &read);
    let (checksums, block_size) = (vec![7], 1 << 20);
    book.add(
        "unverified",
        &FromDataNode::Unverified {
            checksums,
            block_size,
        },
    );
}
