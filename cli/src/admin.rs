//! Operations on a connected cluster that several commands share.

pub(crate) mod attach;
pub(crate) mod detached;
pub(crate) mod jobs;
pub(crate) mod journals;
pub(crate) mod members;
pub(crate) mod partitions;
pub(crate) mod progress;
pub(crate) mod queries;
pub(crate) mod snapshots;
pub(crate) mod state;
pub(crate) mod storage;
pub(crate) mod trash_hints;
pub(crate) mod views;

use crate::host::users;
use boomfs_client::{Account, Answer, Caller, Client, Op, ReadOp};
use boomfs_wire::NameOrId;

/// The identity for setting up the cluster and its accounts. What counts is the admin certificate, not the local UID.
pub(crate) const ADMIN: Caller = Caller {
    uid: 0,
    gid: 0,
    groups: Vec::new(),
};

/// Adds a user of this machine, and the names of its groups unless the cluster has them already.
pub(crate) async fn import_account(
    client: &Client,
    Account { name, identity }: Account,
) -> anyhow::Result<()> {
    let gids = [&[identity.gid], identity.groups.as_slice()].concat();
    let identity = Some(identity);
    let add_user = Op::SetAccount { name, identity };
    client.command(&ADMIN, add_user).await?;
    for gid in gids {
        if let Some((name, _)) = users::group(&NameOrId::Id(gid))? {
            let (by, gid) = (NameOrId::Name(name.clone()), Some(gid));
            if client.read(&ADMIN, ReadOp::FindGroup { by }).await? == Answer::Group(None) {
                client.command(&ADMIN, Op::SetGroup { name, gid }).await?;
            }
        }
    }
    Ok(())
}
