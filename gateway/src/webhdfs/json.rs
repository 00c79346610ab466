//! The JSON forms of results.

use super::parameters::ACL_KINDS;
use crate::namenode::policies::TYPE_NAMES;
use crate::namenode::status::{HAS_ACL, SNAPSHOT_ENABLED};
use crate::namenode::xattr::NAMESPACES;
use crate::proto::namenode::{
    AclEntry, AclStatus, Datanode, FileStatus, LocatedBlock, LocatedBlocks, StoragePolicy, Xattr,
    kind,
};
use crate::rpc::digest;
use boomfs_io::address;
use serde_json::{Value, json};

pub(crate) fn exception(class: &str, message: &str) -> Value {
    let name = class.rsplit(['.', '$']).next();
    json!({"RemoteException": {"exception": name, "javaClassName": class, "message": message}})
}

fn octal(bits: u32) -> String {
    format!("{:o}", bits & !HAS_ACL.1)
}

pub(crate) fn status(status: &FileStatus) -> Value {
    let kind = match status.kind {
        kind::DIRECTORY => "DIRECTORY",
        kind::SYMLINK => "SYMLINK",
        _ => "FILE",
    };
    let mut object = json!({
        "accessTime": status.accessed_ms,
        "blockSize": status.block_size,
        "childrenNum": status.children,
        "fileId": status.file_id,
        "group": status.group,
        "length": status.length,
        "modificationTime": status.modified_ms,
        "owner": status.owner,
        "pathSuffix": String::from_utf8_lossy(&status.name),
        "permission": octal(status.permission.bits),
        "replication": status.replication,
        "storagePolicy": status.storage_policy.unwrap_or(0),
        "type": kind,
    });
    if let Value::Object(fields) = &mut object {
        let target = status.symlink.as_deref().map(String::from_utf8_lossy);
        fields.extend(target.map(|target| ("symlink".to_owned(), target.into())));
        for (flag, name) in [(HAS_ACL.0, "aclBit"), (SNAPSHOT_ENABLED, "snapshotEnabled")] {
            fields.extend((status.flags & flag != 0).then(|| (name.to_owned(), true.into())));
        }
    }
    object
}

fn name_of(names: &[&'static str], number: i32) -> &'static str {
    usize::try_from(number)
        .ok()
        .and_then(|at| names.get(at).copied())
        .unwrap_or_default()
}

pub(crate) fn acl(status: &AclStatus) -> Value {
    let entry = |entry: &AclEntry| {
        let letters = [(4, 'r'), (2, 'w'), (1, 'x')]
            .map(|(bit, letter)| if entry.bits & bit == 0 { '-' } else { letter });
        let (scope, kind) = (
            name_of(&["", "default:"], entry.scope),
            name_of(&ACL_KINDS, entry.kind),
        );
        format!(
            "{scope}{kind}:{}:{}",
            entry.name(),
            String::from_iter(letters)
        )
    };
    json!({
        "entries": Vec::from_iter(status.entries.iter().map(entry)),
        "group": status.group,
        "owner": status.owner,
        "permission": octal(status.permission.bits),
        "stickyBit": status.sticky,
    })
}

pub(crate) fn xattr_name(xattr: &Xattr) -> String {
    format!("{}{}", name_of(&NAMESPACES, xattr.namespace), xattr.name)
}

/// A value that is not UTF-8 is given in Base64 instead of as text.
pub(crate) fn xattr(xattr: &Xattr, encoding: &str) -> Value {
    let value = match (encoding, str::from_utf8(xattr.value())) {
        ("HEX", _) => format!("0x{}", digest::hex(xattr.value())),
        ("BASE64", _) | (_, Err(_)) => format!("0s{}", digest::encode(xattr.value())),
        (_, Ok(text)) => format!("\"{text}\""),
    };
    json!({"name": xattr_name(xattr), "value": value})
}

pub(crate) fn policy(policy: &StoragePolicy) -> Value {
    let types = policy
        .types
        .types
        .iter()
        .map(|kind| name_of(&TYPE_NAMES, kind - 1));
    json!({
        "id": policy.id,
        "name": policy.name,
        "storageTypes": Vec::from_iter(types),
        "creationFallbacks": [],
        "replicationFallbacks": [],
        "copyOnCreateFile": false,
    })
}

fn each(block: &LocatedBlock, value: impl Fn(&Datanode) -> Value) -> Value {
    block.nodes.iter().map(value).collect()
}

fn storage_types(block: &LocatedBlock) -> Value {
    (block.storage_types.iter())
        .map(|kind| name_of(&TYPE_NAMES, kind - 1))
        .collect()
}

/// The form of a directory in `GETTRASHROOTS`.
pub(crate) fn trash_root(path: &str, status: &FileStatus) -> Value {
    json!({
        "path": path,
        "length": status.length,
        "isdir": status.kind == kind::DIRECTORY,
        "block_replication": status.replication,
        "blocksize": status.block_size,
        "modification_time": status.modified_ms,
        "access_time": status.accessed_ms,
        "permission": octal(status.permission.bits),
        "owner": status.owner,
        "group": status.group,
    })
}

pub(crate) fn block_location(block: &LocatedBlock) -> Value {
    let addr = |node: &Datanode| address::join(&node.id.ip, &node.id.port.to_string());
    json!({
        "cachedHosts": [],
        "corrupt": block.corrupt,
        "hosts": each(block, |node| json!(node.id.host)),
        "length": block.block.length,
        "names": each(block, |node| json!(addr(node))),
        "offset": block.offset,
        "storageTypes": storage_types(block),
        "topologyPaths": each(block, |node| json!(format!("{}/{}", node.rack(), addr(node)))),
    })
}

/// The form that Java clients before 3.4 ask for. They use no block token.
pub(crate) fn located_blocks(blocks: &LocatedBlocks) -> Value {
    let node = |node: &Datanode| {
        let id = &node.id;
        json!({
            "ipAddr": id.ip,
            "hostName": id.host,
            "storageID": id.uuid,
            "xferPort": id.port,
            "infoPort": id.info_port,
            "ipcPort": id.ipc_port,
            "networkLocation": node.rack,
        })
    };
    let located = |located: &LocatedBlock| {
        let block = &located.block;
        json!({
            "block": {
                "blockPoolId": block.pool,
                "blockId": block.id,
                "generationStamp": block.generation,
                "numBytes": block.length,
            },
            "blockToken": {"urlString": "AAAAAA"},
            "cachedLocations": [],
            "isCorrupt": located.corrupt,
            "locations": each(located, node),
            "startOffset": located.offset,
            "storageTypes": storage_types(located),
        })
    };
    json!({
        "fileLength": blocks.length,
        "isLastBlockComplete": blocks.last_is_complete,
        "isUnderConstruction": blocks.under_construction,
        "lastLocatedBlock": blocks.last.as_ref().map(located),
        "locatedBlocks": Vec::from_iter(blocks.blocks.iter().map(located)),
    })
}
