//! The data directory of `boomfs up`, its cluster file, and how other commands connect to a cluster.
//!
//! ```text
//! lock            held while `up` runs
//! cluster.json    node addresses, mount point and process ID
//! namenode/       data directory of the first NameNode
//! datanode-1/ ..  data directories of the DataNodes
//! partition-1/ .. the NameNodes and cluster file of each further partition, in the same layout
//! ```
#![allow(clippy::disallowed_types, reason = "probes ports on the real machine")]

use crate::cli::Find;
use crate::failure::Unreachable;
use crate::keys;
use anyhow::{Context, anyhow, bail};
use boomfs_client::{Caller, Client, Config};
use boomfs_io::{Io, LockGuard};
use rustix::process::{Pid, getegid, geteuid, getgroups, test_kill_process};
use serde::{Deserialize, Serialize};
use std::fs::Permissions;
use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Name of the cluster file.
pub const FILE: &str = "cluster.json";
/// The newest format of the cluster file.
const FORMAT: u32 = 1;
/// Subdirectories of a NameNode's data directory that contain users' file names.
pub const WITH_NAMES: [&str; 3] = ["checkpoints", "local", "log"];
/// Subdirectories of a DataNode's data directory that contain users' file data.
pub const WITH_BYTES: [&str; 4] = ["blocks", "copy", "quarantine", "trash"];
/// Timeout of a connection probe.
const PROBE: Duration = Duration::from_secs(1);

/// The contents of `cluster.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFile {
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
    /// Creates the contents in the current format.
    pub fn new(
        namenodes: Vec<String>,
        datanodes: Vec<String>,
        mount: Option<PathBuf>,
        pid: Option<u32>,
    ) -> ClusterFile {
        ClusterFile {
            format: FORMAT,
            namenodes,
            datanodes,
            mount,
            pid,
            insecure: false,
        }
    }

    /// Reads the cluster file of a data directory, if it has one.
    pub fn read(data: &Path) -> anyhow::Result<Option<ClusterFile>> {
        let path = data.join(FILE);
        let text = match boomfs_io::text::read(&path) {
            Ok(text) => text,
            Err(why) if matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(why) if why.kind() == ErrorKind::InvalidData => return Err(broken(&path, &why)),
            Err(why) => return Err(why).with_context(|| format!("cannot read {}", path.display())),
        };
        let value: serde_json::Value =
            serde_json::from_str(&text).map_err(|why| broken(&path, &why))?;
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
            .map_err(|why| broken(&path, &why))
    }

    /// Replaces the cluster file of a data directory atomically.
    pub async fn write(&self, io: &Io, data: &Path) -> anyhow::Result<()> {
        let path = data.join(FILE);
        let mut text = serde_json::to_vec_pretty(self)?;
        // Padded to one sector, so that it can be overwritten in place when the disk is full.
        text.resize(text.len().max(511), b' ');
        text.push(b'\n');
        io.replace_small(&path, &text)
            .await
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Whether the process that wrote the file is known to have exited.
    fn has_ended(&self) -> bool {
        let Some(pid) = self.pid else { return true };
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        pid.is_none_or(|pid| test_kill_process(pid) == Err(rustix::io::Errno::SRCH))
    }
}

fn broken(path: &Path, why: &dyn std::fmt::Display) -> anyhow::Error {
    anyhow!(
        "{} is not a valid cluster file: {why}; it holds only addresses, so you can delete it and `boomfs up` will recreate it",
        path.display()
    )
}

/// The locked data directory of `boomfs up`.
pub struct DataDir {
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
    pub async fn open(io: &Io, path: &Path) -> anyhow::Result<DataDir> {
        let shown = path.display();
        refuse_foreign(path)?;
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
                let who = pid.map_or_else(
                    || "another boomfs up".to_owned(),
                    |pid| format!("another boomfs up (process {pid})"),
                );
                bail!(
                    "data directory {shown} is in use by {who}; stop that process or choose another directory with --data"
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
    pub fn check_new(&self) -> anyhow::Result<()> {
        let shown = self.path.display();
        let unreadable = || format!("cannot read data directory {shown}");
        for part in std::fs::read_dir(&self.path).with_context(unreadable)? {
            let part = part.with_context(unreadable)?;
            let name = part.file_name();
            let name = name.to_string_lossy();
            let is_part = ["namenode-", "datanode-", "partition-"]
                .iter()
                .any(|kind| name.starts_with(kind));
            let used = is_part
                && std::fs::read_dir(part.path())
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
    pub fn namenode(&self, number: usize) -> PathBuf {
        self.path.join(namenode_name(number))
    }

    /// The data directory of a DataNode, numbered from 1.
    pub fn datanode(&self, number: usize) -> PathBuf {
        self.path.join(datanode_name(number))
    }

    /// The directory of a further partition's NameNodes, numbered from 1.
    pub fn partition(&self, number: usize) -> PathBuf {
        self.path.join(format!("partition-{number}"))
    }

    /// The numbers of the existing directories of further partitions, in order. A lost one leaves a gap.
    pub fn partitions(&self) -> anyhow::Result<Vec<usize>> {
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
    pub fn namenode_address(&self, number: usize) -> Option<String> {
        self.file.as_ref()?.namenodes.get(number - 1).cloned()
    }

    /// The address that a DataNode, numbered from 1, had in the previous run.
    pub fn datanode_address(&self, number: usize) -> Option<String> {
        self.file.as_ref()?.datanodes.get(number - 1).cloned()
    }
}

/// Restricts these subdirectories of an initialized data directory to their owner. The data directory itself keeps its
/// mode, because it may be the root of a shared disk.
pub fn restrict_to_owner(data: &Path, folders: &[&str]) {
    if !data.join("identity").exists() {
        return;
    }
    for folder in folders.iter().map(|name| data.join(name)) {
        let closed = std::fs::set_permissions(&folder, Permissions::from_mode(0o700));
        if let Err(why) = closed
            && why.kind() != ErrorKind::NotFound
        {
            tracing::warn!(
                "cannot set mode 0700 on {}: {why}; other users may be able to read it",
                folder.display()
            );
        }
    }
}

/// N for the name `partition-N`.
pub fn partition_number(name: &str) -> Option<usize> {
    let number = name.strip_prefix("partition-")?.parse().ok();
    number.filter(|number| *number > 0 && name == format!("partition-{number}"))
}

/// The name of a NameNode's directory. The first has no number: most clusters have one.
pub fn namenode_name(number: usize) -> String {
    match number {
        1 => "namenode".to_owned(),
        _ => format!("namenode-{number}"),
    }
}

fn datanode_name(number: usize) -> String {
    format!("datanode-{number}")
}

/// Rejects a directory that contains files not created by `boomfs up`.
fn refuse_foreign(path: &Path) -> anyhow::Result<()> {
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
            FILE,
            "cluster.json.tmp",
            "namenode",
            "lost+found",
            keys::CLIENT,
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
pub async fn start_on_previous_or_any<T, E, F: Future<Output = Result<T, E>>>(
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

/// The NameNode addresses from the options or from the cluster file of a running `boomfs up`.
pub fn find(find: &Find) -> anyhow::Result<Vec<String>> {
    if !find.namenodes.is_empty() {
        return Ok(find.namenodes.clone());
    }
    let data = find.data.display();
    let Some(file) = ClusterFile::read(&find.data)? else {
        return Err(Unreachable(format!(
            "no cluster found: {data} has no {FILE}; start a cluster with `boomfs up --mount DIR`, or select one with --data DIR, --namenodes HOST:PORT, BOOMFS_NAMENODES or a configuration file"
        ))
        .into());
    };
    if file.has_ended() && !file.namenodes.iter().any(|addr| answers(addr)) {
        return Err(Unreachable(format!(
            "the cluster in {data} is not running; start it with: boomfs up --mount DIR --data {data}"
        ))
        .into());
    }
    Ok(file.namenodes)
}

/// Fails with [`Unreachable`] unless a NameNode accepts connections.
pub fn reach(find: &Find) -> anyhow::Result<()> {
    let all = self::find(find)?;
    if all.iter().any(|addr| answers(addr)) {
        return Ok(());
    }
    let who = all.join(", ");
    Err(Unreachable(format!(
        "no NameNode is reachable at {who}; check the address and that the NameNode is running"
    ))
    .into())
}

fn answers(addr: &str) -> bool {
    let Ok(mut addrs) = addr.to_socket_addrs() else {
        return false;
    };
    addrs.any(|addr| TcpStream::connect_timeout(&addr, PROBE).is_ok())
}

/// Whether the options or the cluster file select insecure mode.
pub fn is_insecure(find: &Find) -> anyhow::Result<bool> {
    if find.entry.insecure || !find.namenodes.is_empty() {
        return Ok(find.entry.insecure);
    }
    Ok(ClusterFile::read(&find.data)?.is_some_and(|file| file.insecure))
}

/// Connects with a session, for commands that modify the filesystem.
pub async fn connect(find: &Find, purpose: &str) -> anyhow::Result<Client> {
    let io = keys::client_io(find).await?;
    let client = connect_as(io.clone(), find, purpose, false).await?;
    keys::renew_old(&io, find).await;
    Ok(client)
}

/// Connects with a session and the credentials in `io`. With `clear_data`, block data is not encrypted.
pub async fn connect_as(
    io: Io,
    find: &Find,
    purpose: &str,
    clear_data: bool,
) -> anyhow::Result<Client> {
    let config = Config {
        clear_data,
        ..config(find, purpose)?
    };
    let unreachable = explain(&config);
    let client = Client::connect(io, config).await.map_err(unreachable)?;
    crate::partition::select(client, find).await
}

/// Connects without a session, for read requests. With `stale`, any NameNode may answer.
pub async fn observe(find: &Find, purpose: &str, stale: bool) -> anyhow::Result<Client> {
    let config = Config {
        stale,
        ..config(find, purpose)?
    };
    let unreachable = explain(&config);
    let io = keys::client_io(find).await?;
    let client = Client::observer(io.clone(), config).await;
    let client = client.map_err(unreachable)?;
    // Only the leader issues certificates, and stale reads must work without a leader.
    if !stale {
        keys::renew_old(&io, find).await;
    }
    crate::partition::select(client, find).await
}

/// The client settings that the options select.
pub fn config(find: &Find, purpose: &str) -> anyhow::Result<Config> {
    Ok(Config {
        deadline: find.timeout,
        ..Config::new(self::find(find)?, session_name(purpose))
    })
}

/// Adds a remedy to the error of a connection attempt.
pub fn explain(config: &Config) -> impl FnOnce(boomfs_client::Error) -> anyhow::Error + use<> {
    let who = config.namenodes.join(", ");
    move |error| {
        match error {
        boomfs_client::Error::TimedOut {
            who: why, within, ..
        } => Unreachable(format!(
            "no NameNode at {who} served the request within {} s: {why}; check that a majority of the NameNodes is running",
            within.as_secs_f64()
        ))
        .into(),
        error => error.into(),
    }
    }
}

/// The display name of a session: host, process ID and purpose.
pub fn session_name(purpose: &str) -> String {
    let mut name = format!("{}:{}:{purpose}", host_name(), std::process::id());
    // NameNodes reject longer names.
    name.truncate(name.floor_char_boundary(255));
    name
}

/// The name of this machine.
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

/// The user and groups of this process.
pub fn caller() -> anyhow::Result<Caller> {
    let groups = getgroups().context("cannot read the groups of this process")?;
    Ok(Caller {
        uid: geteuid().as_raw(),
        gid: getegid().as_raw(),
        groups: groups
            .into_iter()
            .map(rustix::process::Gid::as_raw)
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
    }

    #[test]
    fn a_cluster_file_is_read_as_written() {
        let folder = tempfile::tempdir().unwrap();
        let file = ClusterFile::new(
            vec!["127.0.0.1:1".into()],
            vec!["127.0.0.1:2".into()],
            Some("/mnt/x".into()),
            Some(7),
        );
        assert_eq!(ClusterFile::read(folder.path()).unwrap(), None);
        runtime()
            .block_on(file.write(&Io::real(), folder.path()))
            .unwrap();
        assert_eq!(ClusterFile::read(folder.path()).unwrap(), Some(file));
    }

    #[test]
    fn newer_and_broken_cluster_files_are_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        std::fs::write(&path, "{\"format\": 2}").unwrap();
        let text = ClusterFile::read(folder.path()).unwrap_err().to_string();
        assert!(text.contains("format 2, newer than 1"), "{text}");
        std::fs::write(&path, "{").unwrap();
        let text = ClusterFile::read(folder.path()).unwrap_err().to_string();
        assert!(text.contains("is not a valid cluster file"), "{text}");
    }

    #[test]
    fn a_folder_with_other_things_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("thesis.tex"), "x").unwrap();
        let error = runtime()
            .block_on(DataDir::open(&Io::real(), folder.path()))
            .err()
            .unwrap();
        assert!(error.to_string().contains("it holds thesis.tex"), "{error}");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_folder_is_used_by_one_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        runtime().block_on(async {
            let first = DataDir::open(&Io::real(), &data).await.unwrap();
            let error = DataDir::open(&Io::real(), &data).await.err().unwrap();
            assert!(
                error.to_string().contains("is in use by another boomfs up"),
                "{error}"
            );
            drop(first);
            DataDir::open(&Io::real(), &data).await.unwrap();
        });
    }
}
