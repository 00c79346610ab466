//! What the `--data` of a restore names: the directory of one NameNode, or a part of a `boomfs up`.

use crate::data_dir;
use crate::discovery::CLUSTER_FILE;
use anyhow::bail;
use std::path::{Path, PathBuf};

/// Where a restore writes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DirKind {
    /// The directory of a NameNode that runs in its own process.
    NameNode(PathBuf),
    /// The data directory of a `boomfs up`: its root partition, or its subdirectory `partition-N`.
    Up(PathBuf, Option<usize>),
}

/// Whether a directory holds the NameNodes of a `boomfs up` or of one of its partitions.
pub(crate) fn is_up(data: &Path) -> bool {
    [CLUSTER_FILE, "datanode-1"]
        .iter()
        .any(|name| data.join(name).exists())
}

/// Separately started nodes may have the same names, but leave no lock beside their directories.
fn is_used_by_up(dir: &Path) -> bool {
    dir.join(CLUSTER_FILE).exists() || is_up(dir) && dir.join("lock").is_file()
}

fn name(path: &Path) -> &str {
    let name = path.file_name().and_then(|name| name.to_str());
    name.unwrap_or_default()
}

impl DirKind {
    /// The directory may be missing. That of one NameNode of a `boomfs up` stands for all NameNodes of its partition.
    pub(crate) fn of(data: &Path) -> anyhow::Result<DirKind> {
        let given = std::path::absolute(data)?;
        let resolved = given.canonicalize().unwrap_or_else(|_| given.clone());
        match DirKind::in_up(&resolved)? {
            Some(kind) => Ok(kind),
            None => Ok(DirKind::in_up(&given)?.unwrap_or(DirKind::NameNode(given))),
        }
    }

    fn in_up(data: &Path) -> anyhow::Result<Option<DirKind>> {
        let is_namenode = name(data) == "namenode" || name(data).starts_with("namenode-");
        let group = data.parent().filter(|_| is_namenode && !is_up(data));
        let group = group.unwrap_or(data);
        if let Some(up) = group.parent().filter(|parent| is_used_by_up(parent)) {
            let Some(number) = data_dir::partition_number(name(group)) else {
                bail!(
                    "{} is inside the data directory of a `boomfs up`; use {up} for the root partition, or {up}/partition-N for partition N",
                    data.display(),
                    up = up.display()
                );
            };
            return Ok(Some(DirKind::Up(up.to_owned(), Some(number))));
        }
        let is_root = is_up(data) || is_used_by_up(group);
        Ok(is_root.then(|| DirKind::Up(group.to_owned(), None)))
    }
}
