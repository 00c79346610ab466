//! User and group lookup through NSS, which includes directory services such as LDAP.

use crate::failure::usage;
use anyhow::Context;
use boomfs_client::Caller;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use std::ffi::CString;

/// Resolves a user name or numeric UID.
pub fn uid(name: &str) -> anyhow::Result<u32> {
    id("user", name, || {
        Ok(User::from_name(name)?.map(|user| user.uid.as_raw()))
    })
}

/// Resolves a group name or numeric GID.
pub fn gid(name: &str) -> anyhow::Result<u32> {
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
pub fn identity(name: &str) -> anyhow::Result<Caller> {
    let found = match (User::from_name(name), name.parse()) {
        (Ok(None), Ok(uid)) => User::from_uid(Uid::from_raw(uid)),
        (found, _) => found,
    };
    let user = found
        .with_context(|| format!("cannot look up user {name}"))?
        .with_context(|| format!("no such user on this machine: {name}"))?;
    let groups = getgrouplist(&CString::new(user.name)?, user.gid)
        .with_context(|| format!("cannot look up the groups of user {name}"))?;
    Ok(Caller {
        uid: user.uid.as_raw(),
        gid: user.gid.as_raw(),
        groups: groups.into_iter().map(Gid::as_raw).collect(),
    })
}
