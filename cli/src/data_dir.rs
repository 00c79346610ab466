//! The data directory of `boomfs up`.
//!
//! ```text
//! lock            held while `up` runs
//! cluster.json    node addresses, mount point and process ID
//! namenode/       data directory of the first NameNode
//! datanode-1/ ..  data directories of the DataNodes
//! partition-1/ .. the NameNodes and cluster file of each further partition, in the same layout
//! ```

use crate::credentials;
use crate::discovery::{CLUSTER_FILE, ClusterFile};
use anyhow::{Context, bail};
use boomfs_io::{Io, LockGuard};
use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Subdirectories of a NameNode's data directory that contain users' file names.
pub(crate) const NAMENODE_PRIVATE: [&str; 3] = ["checkpoints", "local", "log"];
/// Subdirectories of a DataNode's data directory that contain users' file data.
pub(crate) const DATANODE_PRIVATE: [&str; 5] =
    ["blocks", "copy", "quarantine", "segments", "trash"];

/// The subdirectory for the journals of the mount.
pub(crate) const JOURNALS: &str = "journals";

/// The locked data directory of `boomfs up`.
pub(crate) struct DataDir {
    /// The canonical path.
    pub path: PathBuf,
    /// The cluster file of the previous run.
    pub file: Option<ClusterFile>,
    /// The number of NameNode subdirectories.
    pub namenodes: usize,
    /// The number of DataNode subdirectories.
    pub datanodes: usize,
    _lock: LockGuard,
}

impl DataDir {
    /// Creates the directory if needed and locks it. Fails if it is in use or contains unrelated files.
    pub(crate) async fn open(io: &Io, path: &Path) -> anyhow::Result<DataDir> {
        let shown = path.display();
        reject_unrelated_files(path)?;
        io.create_dir_all(path)
            .await
            .with_context(|| format!("cannot create data directory {shown}"))?;
        let path = path
            .canonicalize()
            .with_context(|| format!("cannot access data directory {shown}"))?;
        let lock = match io.lock(&path.join("lock")).await {
            Ok(lock) => lock,
            Err(why) if why.kind() == ErrorKind::WouldBlock => {
                let pid = ClusterFile::read(&path)
                    .ok()
                    .flatten()
                    .and_then(|file| file.pid);
                let holder = pid.map_or_else(
                    || "another boomfs up".to_owned(),
                    |pid| format!("another boomfs up (process {pid})"),
                );
                bail!(
                    "data directory {shown} is in use by {holder}; stop that process or choose another directory with --data"
                );
            }
            Err(why) => {
                return Err(why).with_context(|| format!("cannot lock data directory {shown}"));
            }
        };
        let file = ClusterFile::read(&path)?;
        let count = |name: fn(usize) -> String| {
            let there = (1..).take_while(|number| path.join(name(*number)).is_dir());
            there.count()
        };
        let (namenodes, datanodes) = (count(namenode_name), count(datanode_name));
        Ok(DataDir {
            path,
            file,
            namenodes,
            datanodes,
            _lock: lock,
        })
    }

    /// Checks that no node has data yet. Otherwise the first NameNode's directory is missing, not new.
    pub(crate) fn check_new(&self) -> anyhow::Result<()> {
        let shown = self.path.display();
        let unreadable = || format!("cannot read data directory {shown}");
        for entry in std::fs::read_dir(&self.path).with_context(unreadable)? {
            let entry = entry.with_context(unreadable)?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let is_node_dir = ["namenode-", "datanode-", "partition-"]
                .iter()
                .any(|kind| name.starts_with(kind));
            let used = is_node_dir
                && std::fs::read_dir(entry.path())
                    .with_context(unreadable)?
                    .next()
                    .is_some();
            if used {
                bail!(
                    "{shown} has no {first} directory, but {name} contains data; restore {first} or mount its disk, or choose another directory with --data to create a new cluster",
                    first = namenode_name(1)
                );
            }
        }
        Ok(())
    }

    /// The data directory of a NameNode, numbered from 1.
    pub(crate) fn namenode(&self, number: usize) -> PathBuf {
        self.path.join(namenode_name(number))
    }

    /// The data directory of a DataNode, numbered from 1.
    pub(crate) fn datanode(&self, number: usize) -> PathBuf {
        self.path.join(datanode_name(number))
    }

    /// The directory of a further partition's NameNodes, numbered from 1.
    pub(crate) fn partition(&self, number: usize) -> PathBuf {
        self.path.join(format!("partition-{number}"))
    }

    /// The numbers of the existing directories of further partitions, in order. A lost one leaves a gap.
    pub(crate) fn partitions(&self) -> anyhow::Result<Vec<usize>> {
        let unreadable = || format!("cannot read data directory {}", self.path.display());
        let mut numbers = Vec::new();
        for entry in std::fs::read_dir(&self.path).with_context(unreadable)? {
            let name = entry.with_context(unreadable)?.file_name();
            numbers.extend(partition_number(&name.to_string_lossy()));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// The address that a NameNode, numbered from 1, had in the previous run.
    pub(crate) fn namenode_address(&self, number: usize) -> Option<String> {
        self.file.as_ref()?.namenodes.get(number - 1).cloned()
    }

    /// The address that a DataNode, numbered from 1, had in the previous run.
    pub(crate) fn datanode_address(&self, number: usize) -> Option<String> {
        self.file.as_ref()?.datanodes.get(number - 1).cloned()
    }
}

/// Restricts these subdirectories of an initialized data directory to their owner. The data directory itself keeps its
/// mode, because it may be the root of a shared disk.
pub(crate) fn restrict_to_owner(data: &Path, subdirs: &[&str]) {
    if !data.join("identity").exists() {
        return;
    }
    for dir in subdirs.iter().map(|name| data.join(name)) {
        let closed = std::fs::set_permissions(&dir, Permissions::from_mode(0o700));
        if let Err(why) = closed
            && why.kind() != ErrorKind::NotFound
        {
            tracing::warn!(
                "cannot set mode 0700 on {}: {why}; other users may be able to read it",
                dir.display()
            );
        }
    }
}

/// N for the name `partition-N`.
pub(crate) fn partition_number(name: &str) -> Option<usize> {
    let number = name.strip_prefix("partition-")?.parse().ok();
    number.filter(|number| *number > 0 && name == format!("partition-{number}"))
}

/// The name of a NameNode's directory. The first has no number: most clusters have one.
pub(crate) fn namenode_name(number: usize) -> String {
    match number {
        1 => "namenode".to_owned(),
        _ => format!("namenode-{number}"),
    }
}

fn datanode_name(number: usize) -> String {
    format!("datanode-{number}")
}

/// Rejects a directory that contains files not created by `boomfs up`.
fn reject_unrelated_files(path: &Path) -> anyhow::Result<()> {
    let entries = match std::fs::read_dir(path) {
        Ok(entries) => entries,
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(()),
        Err(why) => {
            return Err(why)
                .with_context(|| format!("cannot access data directory {}", path.display()));
        }
    };
    for entry in entries {
        let name = entry
            .with_context(|| format!("cannot read data directory {}", path.display()))?
            .file_name();
        let shown = name.to_string_lossy();
        let ours = [
            "lock",
            CLUSTER_FILE,
            "cluster.json.tmp",
            "namenode",
            "lost+found",
            JOURNALS,
            credentials::ADMIN_FILE,
        ]
        .contains(&shown.as_ref())
            || shown.ends_with(".pem.tmp")
            || shown.starts_with("namenode-")
            || shown.starts_with("datanode-")
            || shown.starts_with("partition-")
            || (shown.starts_with("mount-") && shown.ends_with(".log"));
        if !ours {
            bail!(
                "{} is not a data directory of `boomfs up`: it holds {shown}; pass --data with an empty directory or one that `boomfs up` created",
                path.display()
            );
        }
    }
    Ok(())
}

/// Starts a node on its previous address, or on any loopback port if it cannot listen there. Probing the address
/// first would race with other processes.
pub(crate) async fn start_on_previous_or_any<T, E, F: Future<Output = Result<T, E>>>(
    previous: Option<String>,
    start: impl Fn(String) -> F,
    cannot_listen: fn(&E) -> bool,
) -> Result<T, E> {
    if let Some(previous) = previous {
        match start(previous).await {
            Err(why) if cannot_listen(&why) => {}
            result => return result,
        }
    }
    start("127.0.0.1:0".to_owned()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn directory_with_unrelated_files_is_rejected_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("thesis.tex"), "x").unwrap();
        let error = DataDir::open(&Io::real(), dir.path()).await.err().unwrap();
        assert!(error.to_string().contains("it holds thesis.tex"), "{error}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn data_directory_is_locked_while_open() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let first = DataDir::open(&Io::real(), &data).await.unwrap();
        let error = DataDir::open(&Io::real(), &data).await.err().unwrap();
        assert!(
            error.to_string().contains("is in use by another boomfs up"),
            "{error}"
        );
        drop(first);
        DataDir::open(&Io::real(), &data).await.unwrap();
    }
}
