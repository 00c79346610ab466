//! The messages that were added with rule level 1.

use super::*;

pub(crate) fn messages(book: &mut Book) {
    let (ino, block, generation) = (Ino(5), BlockId(6), Generation(2));
    book.op(
        "rename_whiteout",
        Op::RenameWhiteout {
            from: at("a"),
            to: at("b"),
            no_replace: true,
        },
    );
    book.op(
        "commit_sparse",
        Op::CommitSparse {
            ino,
            size: 9000,
            blocks: vec![(block, generation, 9000)],
            mtime: None,
            release: true,
            holes: vec![(block, 4096)],
        },
    );
    book.op("finish_upgrade", Op::FinishUpgrade);
    let peer = Peer::Member {
        nonce: 77,
        addr: "nn2:8020".to_owned(),
        to: 78,
        level: 1,
        events: vec![PeerEvent {
            number: 9,
            name: "vote".to_owned(),
            columns: 4,
        }],
    };
    let cluster = Some(ClusterId(1));
    book.add("hello.member", &ToNameNode::Hello { cluster, peer });
    book.read("next_cookie", ReadOp::NextCookie { ino });
    book.answer("cookie", Answer::Cookie(17));
    book.add(
        "count_holes",
        &ToDataNode::CountHoles {
            cluster: ClusterId(1),
            block,
            generation,
            length: 9000,
            grant: None,
        },
    );
    book.add("holes", &FromDataNode::Holes { bytes: 4096 });
    book.op("finish_restore", Op::FinishRestore { force: true });
    book.add("backup", &ToNameNode::Backup { key: true });
    let (numbers, bytes) = (vec![7, 8], Blob(vec![1, 2]));
    book.add("stored_revoked", &ToNameNode::Revoked { numbers });
    book.add("backup_part", &FromNameNode::Backup { bytes });
}
