//! ACLs. HDFS has the POSIX model, and its calls edit an ACL as setfacl(1) does.

use super::call::{Call, MODE_BITS};
use crate::exception::{Exception, Result, class};
use crate::proto::namenode::{AclEntry, AclReply, AclStatus, ChangeAcl, Permission, Text};
use boomfs_client::{Acl, Attr, Kind, Op, Xattr};
use std::collections::BTreeMap;

/// [`AclEntry::kind`].
const USER: i32 = 0;
const GROUP: i32 = 1;
const MASK: i32 = 2;
const OTHER: i32 = 3;
/// The attribute of each [`AclEntry::scope`].
const SCOPES: [&[u8]; 2] = [Xattr::ACCESS, Xattr::DEFAULT];

/// The kind of an entry and, if it is named, its UID or GID.
type Key = (i32, Option<u32>);
/// The entries of one scope, in the order of getfacl(1).
type Entries = BTreeMap<Key, u32>;
const REQUIRED: [Key; 3] = [(USER, None), (GROUP, None), (OTHER, None)];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Replaces the scopes that have entries in the request.
    Set,
    Modify,
    RemoveEntries,
    RemoveDefault,
    /// Leaves only the entries that the mode expresses.
    RemoveAll,
}

fn entries(acl: &Acl) -> Entries {
    let group_class = acl.mode >> 3 & 7;
    let mut entries = Entries::from_iter(REQUIRED.into_iter().zip([
        acl.mode >> 6 & 7,
        group_class,
        acl.mode & 7,
    ]));
    if acl.masked {
        entries.extend([((GROUP, None), acl.group), ((MASK, None), group_class)]);
    }
    entries.extend(
        acl.users
            .iter()
            .map(|(uid, bits)| ((USER, Some(*uid)), *bits)),
    );
    entries.extend(
        acl.groups
            .iter()
            .map(|(gid, bits)| ((GROUP, Some(*gid)), *bits)),
    );
    entries
}

/// The inverse of [`entries`]. `None` for no entries.
fn acl(entries: &Entries) -> Option<Acl> {
    let [user, group, other] = REQUIRED.map(|key| entries.get(&key).copied());
    let mask = entries.get(&(MASK, None)).copied();
    let named = |kind| {
        entries
            .iter()
            .filter_map(|((is, id), bits)| Some((id.filter(|_| *is == kind)?, *bits)))
            .collect()
    };
    Some(Acl {
        mode: user? << 6 | mask.or(group)? << 3 | other?,
        group: group?,
        masked: mask.is_some(),
        users: named(USER),
        groups: named(GROUP),
    })
}

/// The access entries and the default entries of an inode.
async fn load(call: &Call<'_>, path: &str, attr: &Attr) -> Result<[Entries; 2]> {
    let mut scopes = [
        entries(&Acl {
            mode: attr.mode,
            ..Acl::default()
        }),
        Entries::new(),
    ];
    if attr.extended {
        for (name, value) in call.about(
            path,
            call.context.reader.xattrs(call.caller(), attr.ino).await,
        )? {
            let scope = scopes
                .iter_mut()
                .zip(SCOPES)
                .find(|(_, scope)| *scope == name);
            if let (Some((scope, _)), Xattr::Acl(acl)) = (scope, value) {
                *scope = entries(&acl);
            }
        }
    }
    Ok(scopes)
}

pub(crate) async fn status(call: &Call<'_>, Text { text: path }: &Text) -> Result<AclReply> {
    let (attr, accounts) = (call.resolve(path).await?, &call.context.accounts);
    let [mut access, default] = load(call, path, &attr).await?;
    // The permission shows the other access entries.
    let is_extended = access.len() > REQUIRED.len();
    access.retain(|(kind, id), _| is_extended && (id.is_some() || *kind == GROUP));
    let mut entries = Vec::new();
    for (scope, of_scope) in (0..).zip([access, default]) {
        for ((kind, id), bits) in of_scope {
            let name = match id {
                Some(uid) if kind == USER => Some(accounts.user_name(uid).await?),
                Some(gid) => Some(accounts.group_name(gid).await?),
                None => None,
            };
            entries.push(AclEntry {
                kind,
                scope,
                bits,
                name,
            });
        }
    }
    entries.sort_by_cached_key(|entry| (entry.scope, entry.kind, entry.name.clone()));
    let status = AclStatus {
        owner: accounts.user_name(attr.uid).await?,
        group: accounts.group_name(attr.gid).await?,
        sticky: attr.mode & 0o1000 != 0,
        entries,
        permission: Permission {
            bits: attr.mode & MODE_BITS,
        },
    };
    Ok(AclReply { status })
}

fn invalid(why: &str) -> Exception {
    Exception::new(class::ACL, format!("Invalid ACL: {why}."))
}

async fn requested(call: &Call<'_>, request: &ChangeAcl) -> Result<[Entries; 2]> {
    let mut scopes = [Entries::new(), Entries::new()];
    for entry in &request.entries {
        let id = match (
            entry.kind,
            entry.name.as_deref().filter(|name| !name.is_empty()),
        ) {
            (USER, Some(name)) => Some(call.context.accounts.uid(name).await?),
            (GROUP, Some(name)) => Some(call.context.accounts.gid(name).await?),
            (USER..=OTHER, None) => None,
            _ => return Err(invalid("only user and group entries may have a name")),
        };
        let scope = usize::try_from(entry.scope)
            .ok()
            .and_then(|scope| scopes.get_mut(scope));
        let scope = scope.ok_or_else(|| invalid("unknown scope"))?;
        if scope.insert((entry.kind, id), entry.bits & 7).is_some() {
            return Err(invalid("multiple entries with same scope, type and name"));
        }
    }
    Ok(scopes)
}

/// Applies the `given` entries to one scope. A default ACL takes its missing entries from `access`.
fn edit(
    change: Change,
    old: &Entries,
    given: &Entries,
    access: Option<&Entries>,
) -> Result<Entries> {
    let mut new = old.clone();
    match change {
        Change::RemoveAll | Change::RemoveDefault if access.is_some() => new.clear(),
        Change::RemoveAll => new.retain(|key, _| REQUIRED.contains(key)),
        _ if given.is_empty() => return Ok(new),
        Change::Set => new.clone_from(given),
        Change::Modify => new.extend(given),
        Change::RemoveEntries | Change::RemoveDefault => {
            new.retain(|key, _| !given.contains_key(key))
        }
    }
    if new.is_empty() && access.is_some() {
        return Ok(new);
    }
    for key in REQUIRED {
        let bits = new
            .get(&key)
            .or(access.and_then(|access| access.get(&key)))
            .copied();
        new.insert(
            key,
            bits.ok_or_else(|| invalid("the user, group and other entries are required"))?,
        );
    }
    let (mask, needs_mask) = ((MASK, None), new.keys().any(|(_, id)| id.is_some()));
    if !given.contains_key(&mask) && (needs_mask || new.contains_key(&mask)) {
        let group_class = new
            .iter()
            .filter(|((kind, id), _)| id.is_some() || *kind == GROUP);
        new.insert(mask, group_class.fold(0, |union, (_, bits)| union | bits));
    } else if needs_mask && !new.contains_key(&mask) {
        return Err(invalid("mask is required and cannot be deleted"));
    }
    Ok(new)
}

pub(crate) async fn change(call: &Call<'_>, request: &ChangeAcl, change: Change) -> Result<()> {
    let path = &request.path;
    let Some(attr) = call.resolve_changed(path).await? else {
        return Ok(());
    };
    let [access, default] = load(call, path, &attr).await?;
    let [given_access, given_default] = requested(call, request).await?;
    let new_access = edit(change, &access, &given_access, None)?;
    let new_default = edit(change, &default, &given_default, Some(&new_access))?;
    if attr.kind != Kind::Dir && !new_default.is_empty() {
        return Err(invalid(&format!(
            "only directories may have a default ACL. Path: {path}"
        )));
    }
    // The access ACL is written even if it is unchanged, so that the NameNode checks the caller.
    let changed = [
        Some(new_access),
        Some(new_default).filter(|new| *new != default),
    ];
    for ((step, name), entries) in (0..).zip(SCOPES).zip(changed) {
        if let Some(entries) = entries {
            let value = acl(&entries).map(Xattr::Acl);
            call.step(
                step,
                path,
                Op::SetXattr {
                    ino: attr.ino,
                    name: name.to_vec(),
                    value,
                    there: None,
                },
            )
            .await?;
        }
    }
    Ok(())
}
