//! The messages that gateways have gained with rule level 2.

use super::*;
use boomfs_wire::{Account, Blob, FileRange, Proxy};

pub(crate) fn messages(book: &mut Book) {
    let text = |text: &str| text.to_owned();
    let at = |name: &str| At {
        base: Ino(3),
        path: vec![name.into()],
    };
    let rename = Op::RenameAcrossQuotas {
        from: at("a"),
        to: at("b"),
        no_replace: true,
        files: 4,
        bytes: 5,
    };
    book.op("rename_across_quotas", rename);
    let allow = Op::SetProxyUser {
        name: text("p"),
        users: vec![text("u")],
        groups: vec![text("g")],
        networks: vec![text("10.0.0.0/8")],
    };
    book.op("set_proxy_user", allow);
    let issue = Op::IssueDelegationToken {
        parent: 6,
        account: text("u"),
        renewer: text("r"),
    };
    book.op("issue_delegation_token", issue);
    let (id, user) = (7, text("r"));
    book.op(
        "renew_delegation_token",
        Op::RenewDelegationToken {
            id,
            user: user.clone(),
        },
    );
    book.op(
        "cancel_delegation_token",
        Op::CancelDelegationToken { id, user },
    );
    let login = ReadOp::AuthorizeLogin {
        account: Account {
            name: text("u"),
            identity: Caller::default(),
        },
        proxy: Some(Proxy {
            name: text("p"),
            credential: 8,
            networks: vec![text("0.0.0.0/0")],
        }),
    };
    book.read("authorize_login", login);
    let pin = ReadOp::PinBlocks {
        ino: Ino(9),
        blocks: vec![BlockId(10)],
    };
    book.read("pin_blocks", pin);
    let version = Answer::Version {
        attr: attr(Kind::File),
        rewrites: 11,
        has_block: true,
        is_leased: false,
        now_ns: 12,
    };
    book.answer("version", version);
    let list = ReadOp::ListPacked {
        ino: Ino(12),
        after: b"a".to_vec(),
        limit: 13,
    };
    book.read("list_packed", list);
    book.op("set_hdfs_safe_mode", Op::SetHdfsSafeMode { on: true });
    book.read("hdfs_safe_mode", ReadOp::HdfsSafeMode);
    book.answer("packed_names", Answer::PackedNames(Blob(vec![0x40, 0])));
    let (ino, rewrites) = (Ino(14), 15);
    book.op("count_rewrite", Op::CountRewrite { ino, rewrites });
    let read = ToDataNode::ReadChunks {
        cluster: ClusterId(1),
        block: BlockId(2),
        generation: Generation(3),
        offset: 4,
        length: 5,
        short_circuit: true,
        grant: None,
    };
    book.add("read_chunks", &read);
    let chunks = FromDataNode::Chunks {
        start: 4096,
        checksums: vec![6],
        length: 4103,
        overwritten_ns_ago: Some(8),
        file: Some(FileRange {
            directory: text("/d"),
            offset: 8192,
            length: 7,
        }),
    };
    book.add("chunks", &chunks);
}
