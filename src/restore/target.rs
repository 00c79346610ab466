//! The data directory that a restore writes: that of one NameNode, or of a `boomfs up`.
//!
//! **Invariant:** nothing is deleted, and nothing is moved until the new NameNode is complete in a subdirectory.

use crate::cluster::{self, DataDir};
use crate::keys::{CLIENT, Issuer};
use crate::output;
use anyhow::{Context, bail, ensure};
use boomfs_client::ClusterId;
use boomfs_io::keyring::{self, AUTHORITY, CERTIFICATE};
use boomfs_io::{Io, LockGuard};
use boomfs_namenode::server::recovery::Metadata;
use boomfs_namenode::store::backup::REPLACED;
use boomfs_namenode::store::{Folder, PARTITION};
use boomfs_wire::part;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The subdirectory in which the new NameNode is built.
const STAGE: &str = "restore.tmp";
/// Its presence implies a complete data directory, so it is moved out first and in last.
const IDENTITY: &str = "identity";
/// The most NameNodes of a `boomfs up`.
const MAX_NAMENODES: usize = 7;
/// The other entries of a NameNode's data directory.
const CONTENTS: [&str; 9] = [
    PARTITION,
    "log",
    "checkpoints",
    "local",
    "http",
    "predates-certificates",
    AUTHORITY,
    CERTIFICATE,
    CLIENT,
];

/// The directories of a restore.
pub struct Target {
    up: Option<DataDir>,
    /// The directory of the new NameNode.
    first: PathBuf,
    /// The other NameNodes of a `boomfs up`. They are emptied, and join at its next start.
    others: Vec<PathBuf>,
    locks: Vec<LockGuard>,
}

fn is_up(data: &Path) -> bool {
    [cluster::FILE, "datanode-1"]
        .iter()
        .any(|name| data.join(name).exists())
}

/// The names in a directory, except for those that a restore leaves alone. A missing directory is empty.
fn entries(dir: &Path) -> anyhow::Result<Vec<String>> {
    let read = || -> std::io::Result<Vec<String>> {
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        fs::read_dir(dir)?.map(|entry| entry.map(name)).collect()
    };
    let mut names = match read() {
        Err(why) if why.kind() == ErrorKind::NotFound => Vec::new(),
        names => names.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    names.retain(|name| {
        !["lock", "lost+found", STAGE].contains(&name.as_str()) && !name.starts_with(REPLACED)
    });
    Ok(names)
}

fn move_entry(name: &str, from: &Path, to: &Path) -> anyhow::Result<()> {
    let (from, to) = (from.join(name), to.join(name));
    fs::rename(&from, &to)
        .with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
}

impl Target {
    /// Finds the directories. That of a `boomfs up` is locked.
    pub async fn open(io: &Io, data: &Path) -> anyhow::Result<Target> {
        let mut target = Target {
            up: None,
            first: std::path::absolute(data)?,
            others: Vec::new(),
            locks: Vec::new(),
        };
        if is_up(data) {
            let up = DataDir::open(io, data).await?;
            let listed = up.file.as_ref().map_or(0, |file| file.namenodes.len());
            let present = (1..=MAX_NAMENODES).rfind(|number| up.namenode(*number).is_dir());
            let last = listed.max(present.unwrap_or(0));
            target.first = up.namenode(1);
            target.others = (2..=last).map(|number| up.namenode(number)).collect();
            target.up = Some(up);
        }
        Ok(target)
    }

    /// The directory of a surviving NameNode, or the `boomfs up` that it belongs to.
    pub async fn of_survivor(io: &Io, data: &Path) -> anyhow::Result<Target> {
        let shown = data.display();
        ensure!(
            !is_up(data),
            "{shown} belongs to a `boomfs up`; name the directory of the survivor in it, such as {shown}/namenode-2"
        );
        let data = data
            .canonicalize()
            .with_context(|| format!("cannot access data directory {shown}"))?;
        Target::open(
            io,
            data.parent()
                .filter(|parent| is_up(parent))
                .unwrap_or(&data),
        )
        .await
    }

    pub fn is_up(&self) -> bool {
        self.up.is_some()
    }

    /// The directory of the new NameNode.
    pub fn first(&self) -> &Path {
        &self.first
    }

    /// The value of `--data` for later commands.
    pub fn data(&self) -> &Path {
        self.up.as_ref().map_or(&self.first, |up| &up.path)
    }

    fn namenodes(&self) -> Vec<PathBuf> {
        [std::slice::from_ref(&self.first), &self.others].concat()
    }

    /// Fails if a node here belongs to another cluster. Returns whether any belongs to this one.
    pub async fn check_cluster(&self, io: &Io, cluster: ClusterId) -> anyhow::Result<bool> {
        let mut found = Vec::new();
        for dir in self.namenodes() {
            // An unreadable identity may be the reason for the restore.
            found.extend(Folder::cluster_of(io, &dir).await.map(|id| (id, dir)));
        }
        if let Some(up) = &self.up {
            for dir in (1..=up.datanodes).map(|number| up.datanode(number)) {
                found.extend(
                    boomfs_datanode::cluster_of(io, &dir)
                        .await?
                        .map(|id| (id, dir)),
                );
            }
        }
        if let Some((other, dir)) = found.iter().find(|(id, _)| *id != cluster) {
            bail!(
                "{} belongs to cluster {:016x}, but the metadata is that of cluster {:016x}; nothing was changed",
                dir.display(),
                other.0,
                cluster.0
            );
        }
        Ok(!found.is_empty())
    }

    /// Checks the contents of the NameNodes' directories, and locks those that have any.
    pub async fn lock(&mut self, io: &Io, replace: bool) -> anyhow::Result<()> {
        for dir in self.namenodes() {
            let (shown, names) = (dir.display(), entries(&dir)?);
            if names.is_empty() {
                continue;
            }
            let other = names
                .iter()
                .find(|name| *name != IDENTITY && !CONTENTS.contains(&name.as_str()));
            if let Some(name) = other.filter(|_| !dir.join("checkpoints").is_dir()) {
                bail!(
                    "{shown} is not a NameNode data directory: it holds {name}; use an empty directory"
                );
            }
            match io.lock(&dir.join("lock")).await {
                Err(why) if why.kind() == ErrorKind::WouldBlock => {
                    bail!("data directory {shown} is in use by a NameNode; stop it first")
                }
                lock => self
                    .locks
                    .push(lock.with_context(|| format!("cannot lock {shown}"))?),
            }
            ensure!(
                replace,
                "{shown} holds a NameNode, which may be newer than the backup; use `boomfs recover` to keep its metadata, or --replace to set it aside"
            );
        }
        Ok(())
    }

    /// Builds the new NameNode and moves it into place. `key` is the CA as PEM. Returns where the previous files of its
    /// directory are, if it had any.
    pub async fn install(
        &self,
        io: &Io,
        metadata: Metadata,
        key: Option<String>,
    ) -> anyhow::Result<Option<PathBuf>> {
        let stage = self.first.join(STAGE);
        // An interrupted restore may have left it behind.
        let _ = fs::remove_dir_all(&stage);
        if let Err(why) = build(io, &stage, metadata, key).await {
            let _ = fs::remove_dir_all(&stage);
            return Err(why);
        }
        let name = REPLACED.to_owned() + &output::time(io.now_ns()).replace([' ', ':'], "-");
        for dir in &self.others {
            set_aside(io, dir, &name).await?;
        }
        let replaced = set_aside(io, &self.first, &name).await?;
        for name in entries(&stage)?.iter().filter(|name| *name != IDENTITY) {
            move_entry(name, &stage, &self.first)?;
        }
        io.sync_dir(&self.first).await?;
        move_entry(IDENTITY, &stage, &self.first)?;
        io.sync_dir(&self.first).await?;
        fs::remove_dir_all(&stage).with_context(|| format!("cannot remove {}", stage.display()))?;
        if let Some(up) = &self.up
            && let Some(admin) = keyring::read(&self.first.join(CLIENT))?
        {
            keyring::write(&up.path.join(CLIENT), admin.to_pem())?;
        }
        Ok(replaced)
    }
}

/// Writes a complete data directory with new certificates for the NameNode and an administrator.
async fn build(io: &Io, dir: &Path, metadata: Metadata, key: Option<String>) -> anyhow::Result<()> {
    io.create_dir_all(dir)
        .await
        .with_context(|| format!("cannot create {}", dir.display()))?;
    if let Some(key) = &key {
        keyring::write(&dir.join(AUTHORITY), key)?;
    }
    let issuer = Issuer::open(dir, key.is_none())?;
    // Formatting accepts no other certificate in the directory, so this one is issued in a subdirectory.
    let aside = dir.join(REPLACED);
    let admin = issuer.client_io(&aside.join(CLIENT))?.number();
    metadata
        .write(
            &issuer.member(dir, part::NAMENODE)?,
            dir,
            admin.unwrap_or(0),
        )
        .await?;
    match admin {
        Some(_) => move_entry(CLIENT, &aside, dir),
        None => Ok(()),
    }
}

/// Moves a NameNode's files to a new subdirectory, and returns it if there were any. Creates a missing directory.
async fn set_aside(io: &Io, dir: &Path, name: &str) -> anyhow::Result<Option<PathBuf>> {
    let mut aside = dir.join(name);
    while aside.exists() {
        aside.as_mut_os_string().push("+");
    }
    let names = [IDENTITY].into_iter().chain(CONTENTS);
    let names: Vec<_> = names.filter(|name| dir.join(name).exists()).collect();
    let needed = if names.is_empty() { dir } else { &aside };
    io.create_dir_all(needed)
        .await
        .with_context(|| format!("cannot create {}", needed.display()))?;
    for name in &names {
        move_entry(name, dir, &aside)?;
    }
    io.sync_dir(needed).await?;
    io.sync_dir(dir).await?;
    Ok((!names.is_empty()).then_some(aside))
}
