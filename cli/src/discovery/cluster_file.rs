//! The file in which `boomfs up` records the addresses of its nodes.

use anyhow::{Context, anyhow, bail};
use boomfs_io::Io;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Name of the cluster file.
pub(crate) const CLUSTER_FILE: &str = "cluster.json";
/// The newest format of the cluster file.
const FORMAT: u32 = 1;

/// The contents of `cluster.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFile {
    /// Format of this file.
    pub format: u32,
    /// `host:port` of each NameNode.
    pub namenodes: Vec<String>,
    /// `host:port` of each DataNode.
    pub datanodes: Vec<String>,
    /// The mount point, while `up` runs.
    pub mount: Option<PathBuf>,
    /// The process ID, while `up` runs.
    pub pid: Option<u32>,
    /// The cluster runs without authentication or encryption.
    #[serde(default)]
    pub insecure: bool,
}

impl ClusterFile {
    /// The contents in the current format, without a mount point or process ID.
    pub(crate) fn new(
        namenodes: Vec<String>,
        datanodes: Vec<String>,
        insecure: bool,
    ) -> ClusterFile {
        ClusterFile {
            format: FORMAT,
            namenodes,
            datanodes,
            mount: None,
            pid: None,
            insecure,
        }
    }

    /// Reads the cluster file of a data directory, if it has one.
    pub(crate) fn read(data: &Path) -> anyhow::Result<Option<ClusterFile>> {
        let path = data.join(CLUSTER_FILE);
        let text = match boomfs_io::text::read(&path) {
            Ok(text) => text,
            Err(why) if matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(why) if why.kind() == ErrorKind::InvalidData => {
                return Err(invalid_file(&path, &why));
            }
            Err(why) => return Err(why).with_context(|| format!("cannot read {}", path.display())),
        };
        let value: serde_json::Value =
            serde_json::from_str(&text).map_err(|why| invalid_file(&path, &why))?;
        let format = value
            .get("format")
            .and_then(serde_json::Value::as_u64)
            .unwrap_or(0);
        if format > u64::from(FORMAT) {
            bail!(
                "{} has format {format}, newer than {FORMAT}, the latest that this release supports; upgrade boomfs",
                path.display()
            );
        }
        serde_json::from_value(value)
            .map(Some)
            .map_err(|why| invalid_file(&path, &why))
    }

    /// Replaces the cluster file of a data directory atomically.
    pub(crate) async fn write(&self, io: &Io, data: &Path) -> anyhow::Result<()> {
        let path = data.join(CLUSTER_FILE);
        let mut text = serde_json::to_vec_pretty(self)?;
        // Padded to one sector, so that it can be overwritten in place when the disk is full.
        text.resize(text.len().max(511), b' ');
        text.push(b'\n');
        io.replace_small(&path, &text)
            .await
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Whether the process that wrote the file is known to have exited.
    pub(crate) fn has_ended(&self) -> bool {
        let Some(pid) = self.pid else { return true };
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        pid.is_none_or(|pid| test_kill_process(pid) == Err(rustix::io::Errno::SRCH))
    }
}

fn invalid_file(path: &Path, why: &dyn std::fmt::Display) -> anyhow::Error {
    anyhow!(
        "{} is not a valid cluster file: {why}; it holds only addresses, so you can delete it and `boomfs up` will recreate it",
        path.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cluster_file_is_read_as_written() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = ClusterFile::new(
            vec!["127.0.0.1:1".into()],
            vec!["127.0.0.1:2".into()],
            false,
        );
        (file.mount, file.pid) = (Some("/mnt/x".into()), Some(7));
        assert_eq!(ClusterFile::read(dir.path()).unwrap(), None);
        file.write(&Io::real(), dir.path()).await.unwrap();
        assert_eq!(ClusterFile::read(dir.path()).unwrap(), Some(file));
    }

    #[test]
    fn newer_and_invalid_cluster_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(CLUSTER_FILE);
        std::fs::write(&path, "{\"format\": 2}").unwrap();
        let text = ClusterFile::read(dir.path()).unwrap_err().to_string();
        assert!(text.contains("format 2, newer than 1"), "{text}");
        std::fs::write(&path, "{").unwrap();
        let text = ClusterFile::read(dir.path()).unwrap_err().to_string();
        assert!(text.contains("is not a valid cluster file"), "{text}");
    }
}
