//! User and group lookup through NSS, which includes directory services such as LDAP.

use crate::errors::usage;
use anyhow::Context;
use boomfs_client::{Account, Caller};
use boomfs_gateway::LocalAccounts;
use boomfs_io::Boxed;
use boomfs_wire::NameOrId;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use std::ffi::CString;
use std::sync::Arc;

/// Resolves a user name or numeric UID.
pub(crate) fn uid(name: &str) -> anyhow::Result<u32> {
    id("user", name, || {
        Ok(User::from_name(name)?.map(|user| user.uid.as_raw()))
    })
}

/// Resolves a group name or numeric GID.
pub(crate) fn gid(name: &str) -> anyhow::Result<u32> {
    id("group", name, || {
        Ok(Group::from_name(name)?.map(|group| group.gid.as_raw()))
    })
}

fn id(
    kind: &str,
    name: &str,
    lookup: impl Fn() -> nix::Result<Option<u32>>,
) -> anyhow::Result<u32> {
    let found = match name.parse() {
        // chown(2) reserves this value for "unchanged".
        Ok(u32::MAX) => None,
        Ok(id) => Some(id),
        Err(_) => lookup().with_context(|| format!("cannot look up {kind} {name}"))?,
    };
    found.ok_or_else(|| usage(format!("no such {kind} on this machine: {name}")))
}

/// The UID and groups of an existing account, given by name or UID.
pub(crate) fn identity(name: &str) -> anyhow::Result<Caller> {
    let found = match (account(&NameOrId::Name(name.to_owned()))?, name.parse()) {
        (None, Ok(uid)) => account(&NameOrId::Id(uid))?,
        (found, _) => found,
    };
    Ok(found
        .with_context(|| format!("no such user on this machine: {name}"))?
        .identity)
}

/// Looks up a user and its groups.
pub(crate) fn account(by: &NameOrId) -> anyhow::Result<Option<Account>> {
    let (found, shown) = match by {
        NameOrId::Name(name) => (User::from_name(name), name.clone()),
        NameOrId::Id(uid) => (User::from_uid(Uid::from_raw(*uid)), uid.to_string()),
    };
    let Some(user) = found.with_context(|| format!("cannot look up user {shown}"))? else {
        return Ok(None);
    };
    let groups = getgrouplist(&CString::new(user.name.as_str())?, user.gid)
        .with_context(|| format!("cannot look up the groups of user {shown}"))?;
    let identity = Caller {
        uid: user.uid.as_raw(),
        gid: user.gid.as_raw(),
        groups: groups.into_iter().map(Gid::as_raw).collect(),
    };
    Ok(Some(Account {
        name: user.name,
        identity,
    }))
}

/// Looks up a group's name and GID.
pub(crate) fn group(by: &NameOrId) -> anyhow::Result<Option<(String, u32)>> {
    let (found, shown) = match by {
        NameOrId::Name(name) => (Group::from_name(name), name.clone()),
        NameOrId::Id(gid) => (Group::from_gid(Gid::from_raw(*gid)), gid.to_string()),
    };
    let found = found.with_context(|| format!("cannot look up group {shown}"))?;
    Ok(found.map(|group| (group.name, group.gid.as_raw())))
}

/// Looks names up for a gateway.
pub(crate) struct Local;

/// Runs a lookup on another thread, because a directory service may be slow.
async fn in_background<T: Send + 'static>(
    lookup: impl FnOnce() -> anyhow::Result<Option<T>> + Send + 'static,
) -> Option<T> {
    let found = tokio::task::spawn_blocking(lookup).await.ok()?;
    found
        .inspect_err(|error| tracing::warn!("{error:#}"))
        .ok()?
}

impl LocalAccounts for Local {
    fn account(&self, by: NameOrId) -> Boxed<'_, Option<Account>> {
        Box::pin(in_background(move || account(&by)))
    }

    fn group(&self, by: NameOrId) -> Boxed<'_, Option<(String, u32)>> {
        Box::pin(in_background(move || group(&by)))
    }
}

/// This machine's users and groups.
pub(crate) fn local_accounts() -> Arc<dyn LocalAccounts> {
    Arc::new(Local)
}
