//! The messages that gateways have gained with rule level 2.

use super::*;
use boomfs_wire::{Account, Blob, Proxy};

pub fn messages(book: &mut Book) {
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
}
