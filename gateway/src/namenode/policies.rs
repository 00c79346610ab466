//! Storage policies. They are stored and inherited as in HDFS, and `rules/blocks/classes.olg` places blocks by them.

use super::call::Call;
use crate::exception::{Exception, Result, class};
use crate::proto::namenode::{DISK, PathAndText, Policies, StoragePolicy, StorageTypes, Text};
use boomfs_client::{Caller, Name, Op, Xattr};

const ATTRIBUTE: &str = "trusted.hdfs.storage_policy";
const SSD: i32 = 2;
const ARCHIVE: i32 = 3;
const RAM_DISK: i32 = 4;
/// The names of the storage types, from 1.
pub const TYPE_NAMES: [&str; 4] = ["DISK", "SSD", "ARCHIVE", "RAM_DISK"];

/// The ID, name and storage types of a policy.
type Policy = (u32, &'static str, &'static [i32]);
const DEFAULT: Policy = (7, "HOT", &[DISK]);
const POLICIES: [Policy; 6] = [
    (2, "COLD", &[ARCHIVE]),
    (5, "WARM", &[DISK, ARCHIVE]),
    DEFAULT,
    (10, "ONE_SSD", &[SSD, DISK]),
    (12, "ALL_SSD", &[SSD]),
    (15, "LAZY_PERSIST", &[RAM_DISK, DISK]),
];

fn message(policies: &[Policy]) -> Policies {
    let policy = |&(id, name, types): &Policy| StoragePolicy {
        id,
        name: name.to_owned(),
        types: StorageTypes {
            types: types.to_vec(),
        },
    };
    Policies {
        policies: policies.iter().map(policy).collect(),
    }
}

fn named(name: &[u8]) -> Option<Policy> {
    POLICIES
        .into_iter()
        .find(|(_, known, _)| known.as_bytes().eq_ignore_ascii_case(name))
}

/// The policy that is set among the extended attributes of an inode.
pub(super) fn own(xattrs: &[(Name, Xattr)]) -> Option<Policy> {
    xattrs.iter().find_map(|(name, value)| match value {
        Xattr::Bytes(policy) if name == ATTRIBUTE.as_bytes() => named(policy),
        _ => None,
    })
}

pub async fn all(_: &Call<'_>, (): &()) -> Result<Policies> {
    Ok(message(&POLICIES))
}

pub async fn get(call: &Call<'_>, Text { text: path }: &Text) -> Result<Policies> {
    let (reader, root) = (&call.context.reader, &Caller::CHECKED);
    let (mut attr, mut at) = (call.resolve(path).await?, call.at(path).await?);
    loop {
        if attr.extended
            && let Some(policy) = own(&call.about(path, reader.xattrs(root, attr.ino).await)?)
        {
            return Ok(message(&[policy]));
        }
        if at.path.pop().is_none() {
            return Ok(message(&[DEFAULT]));
        }
        attr = call.about(path, reader.lookup(root, &at, true).await)?;
    }
}

async fn store(call: &Call<'_>, path: &str, policy: Option<Policy>) -> Result<()> {
    let ino = call.resolve(path).await?.ino;
    call.check_access(path, ino, 0o2).await?;
    let op = Op::SetXattr {
        ino,
        name: ATTRIBUTE.into(),
        value: policy.map(|(_, name, _)| Xattr::Bytes(name.into())),
        there: None,
    };
    call.step_as(&Caller::CHECKED, 0, path, op).await.map(drop)
}

pub async fn set(call: &Call<'_>, PathAndText { path, text: name }: &PathAndText) -> Result<()> {
    let unknown = || {
        let known = POLICIES.map(|(_, name, _)| name).join(", ");
        let why =
            format!("Cannot find a block policy with the name {name}; it must be one of {known}");
        Exception::new(class::ILLEGAL_ARGUMENT, why)
    };
    store(
        call,
        path,
        Some(named(name.as_bytes()).ok_or_else(unknown)?),
    )
    .await
}

pub async fn unset(call: &Call<'_>, path: &Text) -> Result<()> {
    store(call, &path.text, None).await
}

/// No replica ever has to move.
pub async fn satisfy(call: &Call<'_>, path: &Text) -> Result<()> {
    call.resolve(&path.text).await.map(drop)
}
