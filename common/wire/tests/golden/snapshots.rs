//! The messages of snapshots and clones.

use super::*;

pub(crate) fn messages(book: &mut Book) {
    let (dir, ino, name) = (Ino(1), Ino(2), || b"a".to_vec());
    let create = Op::CreateSnapshot {
        dir,
        name: name(),
        if_allowed: true,
    };
    book.op("create_snapshot", create);
    book.op("delete_snapshot", Op::DeleteSnapshot { dir, name: name() });
    let rename = Op::RenameSnapshot {
        dir,
        name: name(),
        new_name: b"b".to_vec(),
    };
    book.op("rename_snapshot", rename);
    book.op("allow_snapshots", Op::AllowSnapshots { dir, allowed: true });
    let schedule = Op::ScheduleSnapshots {
        dir,
        name: name(),
        interval_ns: 3,
        keep: 4,
    };
    book.op("schedule_snapshots", schedule);
    let unshare = Op::UnshareBlock {
        ino,
        original: BlockId(5),
        exclude: vec![NodeId(6)],
        local: true,
    };
    book.op("unshare_block", unshare);
    book.op(
        "replace_block",
        Op::ReplaceBlock {
            ino,
            block: BlockId(7),
            length: 8,
        },
    );
    book.op(
        "clone_blocks",
        Op::CloneBlocks {
            ino,
            source: Ino(9),
            contents: 10,
            first: 11,
        },
    );
    book.op("hold_snapshot", Op::HoldSnapshot { ino });
    let blocks = vec![(BlockId(12), Generation(14), Generation(13), 15)];
    let order = Order::Fence { blocks };
    book.add("order_fence", &FromNameNode::Order { ballot: 16, order });
}
