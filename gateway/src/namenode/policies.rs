//! Storage policies. They are stored and inherited as in HDFS, and `rules/blocks/classes.olg` places blocks by them.

use super::call::{Call, attr_of};
use super::paths::query_paths;
use crate::context::Context;
use crate::exception::{Exception, Result, class, found};
use crate::proto::namenode::{
    DISK, Datanode, PathAndText, Policies, StoragePolicy, StorageTypes, Text,
};
use crate::topology::node_of;
use boomfs_client::{At, Attr, Caller, Ino, Name, Op, Xattr};
use boomfs_io::Boxed;
use std::sync::Arc;

const ATTRIBUTE: &str = "trusted.hdfs.storage_policy";
const SSD: i32 = 2;
const ARCHIVE: i32 = 3;
const RAM_DISK: i32 = 4;
/// The names of the storage types, from 1.
pub(crate) const TYPE_NAMES: [&str; 4] = ["DISK", "SSD", "ARCHIVE", "RAM_DISK"];

/// The ID, name and storage types of a policy.
pub(super) type Policy = (u32, &'static str, &'static [i32]);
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

/// Whether a directory is the top of a partition, whose rules see no policy above it.
pub(super) fn starts_partition(context: &Context, dir: Ino) -> bool {
    context.reader.partition_of(dir) != dir.partition()
}

/// The ID of the policy that a directory has or inherits. A change elsewhere takes up to a second to be seen.
pub(super) fn of_directory<'a>(
    context: &'a Context,
    path: &'a [Name],
) -> Boxed<'a, Result<Option<u32>>> {
    let load = move || async move {
        let (reader, root) = (&context.reader, &Caller::CHECKED);
        let at = At {
            base: Ino::ROOT,
            path: path.to_vec(),
        };
        let set = async {
            let attr = reader.lookup(root, &at, true).await?;
            let own = match attr.extended {
                true => own(&reader.xattrs(root, attr.ino).await?),
                false => None,
            };
            Ok((own, starts_partition(context, attr.ino)))
        };
        match (found(set.await)?.unwrap_or_default(), path.split_last()) {
            ((Some((id, ..)), _), _) => Ok(Some(id)),
            ((None, false), Some((_, parent))) => of_directory(context, parent).await,
            _ => Ok(None),
        }
    };
    Box::pin(
        context
            .storage_policies
            .get(&context.io, path.to_vec(), load),
    )
}

/// The ID of the policy that the inode at a path inherits from the directories above it.
pub(super) async fn inherited(call: &Call<'_>, path: &str, ino: Ino) -> Result<Option<u32>> {
    match call.at(path).await?.path.split_last() {
        Some((_, parent)) if !starts_partition(call.context, ino) => {
            of_directory(call.context, parent).await
        }
        _ => Ok(None),
    }
}

/// A function that gives the storage type of a block's location. A read does not fail for the lack of it.
pub(super) async fn storage_types(context: &Context) -> impl Fn(&Datanode) -> i32 + use<> {
    let load = || async {
        let root = context.reader.select(0).await?;
        let rows = query_paths(&root, "? datanode_class(Node, Class);", u64::MAX).await?;
        let class =
            |(node, class): (u64, Vec<u8>)| (node, String::from_utf8_lossy(&class).into_owned());
        Ok(Arc::new(rows.into_iter().map(class).collect()))
    };
    let classes = context
        .storage_classes
        .get(&context.io, context.topology().datanodes(), load);
    let classes = classes.await.unwrap_or_default();
    move |location| match node_of(location)
        .and_then(|node| classes.get(&node))
        .map(String::as_str)
    {
        Some("ssd") => SSD,
        Some("archive") => ARCHIVE,
        _ => DISK,
    }
}

pub(crate) async fn all(_: &Call<'_>, (): &()) -> Result<Policies> {
    Ok(message(&POLICIES))
}

pub(crate) async fn get(call: &Call<'_>, Text { text: path }: &Text) -> Result<Policies> {
    let (reader, root) = (&call.context.reader, &Caller::CHECKED);
    let (mut attr, mut at) = (call.resolve(path).await?, call.at(path).await?);
    loop {
        if attr.extended
            && let Some(policy) = own(&call.about(path, reader.xattrs(root, attr.ino).await)?)
        {
            return Ok(message(&[policy]));
        }
        if starts_partition(call.context, attr.ino) || at.path.pop().is_none() {
            return Ok(message(&[DEFAULT]));
        }
        attr = call.about(path, reader.lookup(root, &at, true).await)?;
    }
}

async fn store(call: &Call<'_>, path: &str, policy: Option<Policy>) -> Result<()> {
    let ino = call.resolve(path).await?.ino;
    call.check_access(path, ino, 0o2).await?;
    write(call, 0, path, ino, policy).await.map(drop)
}

/// Sets or removes the policy of an inode, as one step of a call.
pub(super) async fn write(
    call: &Call<'_>,
    step: u32,
    path: &str,
    ino: Ino,
    policy: Option<Policy>,
) -> Result<Attr> {
    let op = Op::SetXattr {
        ino,
        name: ATTRIBUTE.into(),
        value: policy.map(|(_, name, _)| Xattr::Bytes(name.into())),
        there: None,
    };
    let answer = call.step_as(&Caller::CHECKED, step, path, op).await;
    call.context.storage_policies.clear();
    attr_of(answer?)
}

/// The policy that a client has named.
pub(super) fn parse(name: &str) -> Result<Policy> {
    named(name.as_bytes()).ok_or_else(|| {
        let known = POLICIES.map(|(_, name, _)| name).join(", ");
        let why =
            format!("Cannot find a block policy with the name {name}; it must be one of {known}");
        Exception::new(class::ILLEGAL_ARGUMENT, why)
    })
}

pub(crate) async fn set(
    call: &Call<'_>,
    PathAndText { path, text: name }: &PathAndText,
) -> Result<()> {
    store(call, path, Some(parse(name)?)).await
}

pub(crate) async fn unset(call: &Call<'_>, path: &Text) -> Result<()> {
    store(call, &path.text, None).await
}

/// No replica ever has to move.
pub(crate) async fn satisfy(call: &Call<'_>, path: &Text) -> Result<()> {
    call.resolve(&path.text).await.map(drop)
}
