//! The messages of rule level 3.

use super::*;
use boomfs_wire::{BlockPosition, Reclaimed};

pub(crate) fn messages(book: &mut Book) {
    let op = Op::ReclaimSession {
        session: SessionId(1),
        nonce: 9,
        answered: 2,
        sent: 4,
    };
    book.op("reclaim_session", op);
    book.op("prepare_file", Op::PrepareFile { ino: Ino(7) });
    let at = At {
        base: Ino(4),
        path: vec![b"a".to_vec()],
    };
    book.op(
        "make_directories",
        Op::MakeDirectories {
            at,
            mode: Some(0o750.into()),
        },
    );
    book.read("snapshottable_dirs", ReadOp::SnapshottableDirs);
    book.answer("directories", Answer::Directories(vec![Ino(4)]));
    let reclaimed = Reclaimed {
        next: 3,
        lost_leases: vec![Ino(5)],
        lost_locks: vec![Ino(6)],
        lost_delegations: true,
    };
    book.answer("reclaimed", Answer::Reclaimed(reclaimed));
    let replicas = vec![ReplicaInfo {
        block: BlockId(12),
        generation: Generation(2),
        length: 100,
    }];
    let order = Order::Shorten { replicas };
    book.add("order_shorten", &FromNameNode::Order { ballot: 16, order });
    book.add(
        "release",
        &ToNameNode::Release {
            version: "0.3.0".to_owned(),
            level: 3,
        },
    );
    book.add("write_back", &FromNameNode::WriteBack { number: 3 });
    book.add("written_back", &ToNameNode::WrittenBack { number: 3 });
    let positions = vec![BlockPosition {
        block: BlockId(12),
        ino: Ino(5),
        offset: 4096,
    }];
    let order = Order::NotePositions {
        positions: positions.clone(),
    };
    book.add(
        "order_note_positions",
        &FromNameNode::Order { ballot: 16, order },
    );
    let order = Order::ReportPositions;
    book.add(
        "order_report_positions",
        &FromNameNode::Order { ballot: 16, order },
    );
    book.add("positions", &ToNameNode::Positions { positions });
    let (req, slot) = (7, 900);
    book.add("allow_referral", &ToNameNode::AllowReferral { req });
    let addr = "nn2:8020".to_owned();
    book.add(
        "query_referral",
        &FromNameNode::QueryReferral { req, addr, slot },
    );
    let (request, credit) = (boomfs_wire::QueryRequest::new("? up(N);"), 4096);
    book.add(
        "open_referred_query",
        &ToNameNode::OpenReferredQuery {
            req,
            request,
            credit,
            slot,
        },
    );
    let at = || At {
        base: Ino(4),
        path: vec![b"a".to_vec()],
    };
    let (ino, dir, source) = (Ino(5), Ino(6), Ino(7));
    book.op(
        "clone_inode",
        Op::CloneInode {
            at: at(),
            source,
            replace: true,
        },
    );
    book.op("clone_unnamed", Op::CloneUnnamed { dir, source });
    book.op("attach_directory", Op::AttachDirectory { at: at(), dir });
    book.op("restore_inode", Op::RestoreInode { ino, source });
    book.op(
        "concat",
        Op::Concat {
            ino,
            contents: 8,
            result: source,
            dir,
            parts: vec![(b"b".to_vec(), Ino(9), 10)],
        },
    );
    book.add(
        "clone",
        &ToDataNode::Clone {
            from: BlockId(12),
            generation: Generation(2),
            length: 100,
            grant: None,
        },
    );
    stripes(book);
}

fn stripes(book: &mut Book) {
    use boomfs_wire::{
        CodingState, CodingTask, ErasureCode, FromDataNode, FromNameNode, LocatedStripe, NodeId,
        Order, Stripe, ToNameNode,
    };
    let (block, generation, id) = (BlockId(12), Generation(2), BlockId(20));
    let (code, task) = (ErasureCode { data: 6, parity: 3 }, CodingTask::Rebuild);
    let stripe = Stripe {
        block,
        generation,
        length: 100,
        code,
        first: id,
        digest: 5,
    };
    let located = LocatedStripe {
        stripe,
        parts: Vec::new(),
    };
    book.op(
        "set_erasure_code",
        Op::SetErasureCode {
            ino: Ino(9),
            code: Some(code),
        },
    );
    book.add(
        "labels",
        &ToNameNode::Labels {
            class: Some("ssd".into()),
            is_own_host: true,
        },
    );
    book.add("locate_stripe", &ToNameNode::LocateStripe { block });
    book.add(
        "coding",
        &ToNameNode::Coding {
            id,
            task,
            state: CodingState::Done { digest: 5 },
        },
    );
    book.add(
        "stripes",
        &ToNameNode::Stripes {
            stripes: vec![stripe],
        },
    );
    book.add(
        "stripe",
        &FromNameNode::Stripe {
            block,
            located: Some(located.clone()),
        },
    );
    book.add(
        "order_code",
        &FromNameNode::Order {
            ballot: 3,
            order: Order::Code { id, task, located },
        },
    );
    book.op("request_fence", Op::RequestFence { ino: Ino(9) });
    let fence = boomfs_wire::ConditionalFence {
        block,
        generation: Generation(7),
        committed: generation,
        length: 5,
        checksum: Some(6),
        verify: true,
    };
    book.add(
        "order_fence_if_equal",
        &FromNameNode::Order {
            ballot: 3,
            order: Order::FenceIfEqual {
                blocks: vec![fence],
            },
        },
    );
    book.add(
        "replica_checksum",
        &ToNameNode::ReplicaChecksum {
            block,
            generation,
            checksum: 6,
        },
    );
    let cluster = boomfs_wire::ClusterId(1);
    book.add(
        "read_coded",
        &ToDataNode::ReadCoded {
            cluster,
            block,
            generation,
            offset: 4,
            length: 5,
            grant: None,
        },
    );
    book.add(
        "coded",
        &FromDataNode::Coded {
            part_bytes: 65536,
            holders: vec![vec![NodeId(3)], Vec::new()],
        },
    );
}
