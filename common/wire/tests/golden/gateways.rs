//! The messages of HDFS gateways.

use super::*;
use boomfs_wire::{Account, Credential, CredentialSecrets, GatewayInfo, NameOrId};

pub(crate) fn messages(book: &mut Book) {
    let (ino, text) = (Ino(5), || "c".to_owned());
    let identity = Caller {
        uid: 1,
        gid: 2,
        groups: vec![3],
    };
    let account = Account {
        name: text(),
        identity: identity.clone(),
    };
    book.op(
        "set_replication",
        Op::SetReplication {
            ino,
            replication: 2,
        },
    );
    book.op("once", Op::Unlink { at: at("a") }.once(vec![1]).unwrap());
    book.op(
        "create_stream",
        Op::CreateStream {
            at: at("a"),
            mode: 0o644.into(),
            client: text(),
            overwrite: true,
            block_size: 4096,
            replication: 2,
        },
    );
    book.op(
        "open_stream",
        Op::OpenStream {
            ino,
            client: text(),
        },
    );
    book.op(
        "fence_stream",
        Op::FenceStream {
            ino,
            client: text(),
        },
    );
    book.op(
        "acquire_stream_lease",
        Op::AcquireStreamLease { ino, epoch: 6 },
    );
    book.op(
        "close_stream",
        Op::CloseStream {
            ino,
            client: text(),
            size: Some(6),
        },
    );
    book.op("recover_stream", Op::RecoverStream { ino });
    book.op("renew_streams", Op::RenewStreams { client: text() });
    book.op(
        "register_gateway",
        Op::RegisterGateway {
            addr: "g:1".into(),
            host: text(),
            simple: true,
        },
    );
    book.op(
        "set_account",
        Op::SetAccount {
            name: text(),
            identity: Some(identity),
        },
    );
    book.op(
        "set_group",
        Op::SetGroup {
            name: text(),
            gid: Some(2),
        },
    );
    book.op(
        "issue_credential",
        Op::IssueCredential {
            account: text(),
            life_ns: 6,
        },
    );
    book.op("revoke_credential", Op::RevokeCredential { id: 6 });

    book.read(
        "list_names",
        ReadOp::ListNames {
            ino,
            after: vec![97],
            limit: 6,
            removing: true,
        },
    );
    book.read("access", ReadOp::Access { ino, mode: 4 });
    book.read("quota", ReadOp::Quota { ino });
    book.read(
        "stream",
        ReadOp::Stream {
            ino,
            client: Some(text()),
        },
    );
    book.read("outcome", ReadOp::Outcome { key: vec![1] });
    book.read("gateways", ReadOp::Gateways);
    book.read(
        "find_account",
        ReadOp::FindAccount {
            by: NameOrId::Name(text()),
        },
    );
    book.read(
        "find_group",
        ReadOp::FindGroup {
            by: NameOrId::Id(2),
        },
    );
    book.read("credential", ReadOp::Credential { id: 6 });

    book.answer(
        "names",
        Answer::Names {
            entries: vec![(vec![97], 6, attr(Kind::File))],
            end: true,
        },
    );
    book.answer("quota", Answer::Quota { files: 6, bytes: 7 });
    book.answer(
        "stream",
        Answer::Stream {
            attr: attr(Kind::File),
            epoch: 6,
        },
    );
    let gateways = vec![GatewayInfo {
        addr: "g:1".into(),
        host: text(),
        simple: true,
    }];
    book.answer(
        "gateways",
        Answer::Gateways {
            gateways,
            sites: vec![(NodeId(6), Site::default())],
        },
    );
    book.answer("account", Answer::Account(Some(account.clone())));
    book.answer("group", Answer::Group(Some((text(), 2))));
    let secrets = Some(CredentialSecrets {
        password: [1; 32],
        block_key: [2; 32],
    });
    book.answer(
        "credential",
        Answer::Credential(Credential {
            id: 6,
            account,
            until_ns: 7,
            secrets,
        }),
    );
}
