//! The directories that a restore writes, and the checks that they are the right ones.

use super::dir_kind::DirKind;
use super::swap::{CONTENTS, IDENTITY, Swap};
use crate::credentials::{ADMIN_FILE, Issuer};
use crate::data_dir::{self, DataDir};
use crate::discovery::ClusterFile;
use crate::host::Owner;
use crate::log::note;
use crate::output;
use anyhow::{Context, bail, ensure};
use boomfs_client::ClusterId;
use boomfs_io::keyring::{self, AUTHORITY};
use boomfs_io::{Io, LockGuard};
use boomfs_namenode::server::recovery::Metadata;
use boomfs_namenode::store;
use boomfs_namenode::store::backup::{REPLACED, STAGE};
use boomfs_wire::role;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The most NameNodes of a `boomfs up`.
const MAX_NAMENODES: usize = 7;

/// The directories of a restore.
pub(crate) struct Target {
    up: Option<DataDir>,
    /// N for the subdirectory `partition-N` of `up`.
    partition: Option<usize>,
    swap: Swap,
    locks: BTreeMap<PathBuf, LockGuard>,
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

/// The number of NameNodes that a partition of a `boomfs up` has or had; 0 if nothing is left of them.
fn group_size(group: &Path) -> anyhow::Result<usize> {
    let listed = ClusterFile::read(group)?.map_or(0, |file| file.namenodes.len());
    let is_present = |number: &usize| group.join(data_dir::namenode_name(*number)).is_dir();
    Ok(listed.max((2..=MAX_NAMENODES).rfind(is_present).unwrap_or(0)))
}

/// The cluster of each NameNode in a partition of a `boomfs up`.
async fn clusters_in(io: &Io, group: &Path) -> Vec<(ClusterId, PathBuf)> {
    let names = (1..=MAX_NAMENODES).map(data_dir::namenode_name);
    clusters_of(io, names.map(|name| group.join(name))).await
}

/// Skips unreadable identities, which may be the reason for the restore.
async fn clusters_of(io: &Io, dirs: impl Iterator<Item = PathBuf>) -> Vec<(ClusterId, PathBuf)> {
    let mut found = Vec::new();
    for dir in dirs {
        found.extend(
            store::DataDir::cluster_of(io, &dir)
                .await
                .map(|id| (id, dir)),
        );
    }
    found
}

/// Fails if a node belongs to another cluster. Returns whether there is any.
fn all_belong_to(cluster: ClusterId, found: &[(ClusterId, PathBuf)]) -> anyhow::Result<bool> {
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

impl Target {
    /// Finds the directories, and undoes an interrupted restore in them. That of a `boomfs up` is locked.
    pub(crate) async fn open(io: &Io, data: &Path) -> anyhow::Result<Target> {
        let (up, partition, first, others) = match DirKind::of(data)? {
            DirKind::NameNode(first) => (None, None, first, Vec::new()),
            DirKind::Up(path, partition) => {
                let up = DataDir::open(io, &path).await?;
                Owner::of_directory(&up.path).give(&up.path.join("lock"))?;
                let group = partition.map_or(up.path.clone(), |number| up.partition(number));
                ensure!(
                    !group.join(IDENTITY).exists(),
                    "{0} holds the files of one NameNode, which `boomfs up` cannot start; move them to {0}/namenode",
                    group.display()
                );
                let size = match group_size(&group)? {
                    0 => group_size(&up.path)?,
                    size => size,
                };
                let dir = |number| group.join(data_dir::namenode_name(number));
                (Some(up), partition, dir(1), (2..=size).map(dir).collect())
            }
        };
        let owner = Owner::of_directory(&first);
        let mut target = Target {
            up,
            partition,
            swap: Swap {
                first,
                others,
                owner,
            },
            locks: BTreeMap::new(),
        };
        if target.swap.stage().exists() {
            target.hold(io, &target.swap.first.clone()).await?;
            if target.swap.roll_back()? {
                note!("boomfs: moved back the files that an interrupted restore had set aside");
            }
            target.swap.owner = Owner::of_directory(&target.swap.first);
            target.locks.clear();
        }
        Ok(target)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.up.is_some()
    }

    /// The directory of the new NameNode.
    pub(crate) fn first(&self) -> &Path {
        &self.swap.first
    }

    /// The value of `--data` for later commands.
    pub(crate) fn data(&self) -> &Path {
        self.up.as_ref().map_or(self.first(), |up| &up.path)
    }

    /// A copy of the CA in these directories.
    pub(crate) fn authority(&self) -> Option<PathBuf> {
        let root = self.up.as_ref().map(|up| up.namenode(1));
        let dirs = self.swap.directories().chain(&root);
        dirs.map(|dir| dir.join(AUTHORITY))
            .find(|path| path.exists())
    }

    /// Fails if the directories belong to another cluster or partition. Returns whether they identify this cluster.
    pub(crate) async fn check(&self, io: &Io, metadata: &Metadata) -> anyhow::Result<bool> {
        let own = clusters_of(io, self.swap.directories().cloned()).await;
        let is_known = all_belong_to(metadata.cluster, &own)?;
        let Some(up) = &self.up else {
            return Ok(is_known);
        };
        if !is_known {
            self.check_partition(io, up, metadata).await?;
        }
        let mut shared = match self.partition {
            Some(_) => clusters_in(io, &up.path).await,
            None => Vec::new(),
        };
        for dir in (1..=up.datanodes).map(|number| up.datanode(number)) {
            let cluster = boomfs_datanode::cluster_of(io, &dir).await?;
            shared.extend(cluster.map(|id| (id, dir)));
        }
        let root = metadata.partition.as_ref().map(|own| own.root);
        Ok(all_belong_to(root.unwrap_or(metadata.cluster), &shared)? || is_known)
    }

    /// Checks that a lost partition returns to its own place in a `boomfs up`.
    async fn check_partition(
        &self,
        io: &Io,
        up: &DataDir,
        metadata: &Metadata,
    ) -> anyhow::Result<()> {
        let wrong = |what: &str, right: &Path| {
            anyhow::anyhow!(
                "the metadata is that of {what}; nothing was changed; restore it with --data {}",
                right.display()
            )
        };
        let Some(own) = &metadata.partition else {
            return match self.partition {
                Some(_) => Err(wrong("the root partition", &up.path)),
                None => Ok(()),
            };
        };
        let what = format!("partition {} ({})", own.number, output::plain(&own.path));
        // Another group may have the directory with this number.
        let (usual, mut is_taken) = (own.number as usize, false);
        for number in up.partitions()? {
            let found = clusters_in(io, &up.partition(number)).await;
            if found.iter().any(|(id, _)| *id == metadata.cluster) {
                return Err(wrong(&what, &up.partition(number)));
            }
            is_taken |= number == usual && !found.is_empty();
        }
        match self.partition {
            Some(number) if number == usual || is_taken => Ok(()),
            _ => Err(wrong(&what, &up.partition(usual))),
        }
    }

    /// Locks a NameNode's directory, unless this has been done.
    async fn hold(&mut self, io: &Io, dir: &Path) -> anyhow::Result<()> {
        if self.locks.contains_key(dir) {
            return Ok(());
        }
        let (shown, path) = (dir.display(), dir.join("lock"));
        let lock = match io.lock(&path).await {
            Err(why) if why.kind() == ErrorKind::WouldBlock => {
                bail!("data directory {shown} is in use by a NameNode or a restore; stop it first")
            }
            lock => lock.with_context(|| format!("cannot lock {shown}"))?,
        };
        self.locks.insert(dir.to_owned(), lock);
        self.swap.owner.give(&path)
    }

    /// Checks the contents of the NameNodes' directories, and locks those that have any.
    pub(crate) async fn lock(&mut self, io: &Io, replace: bool) -> anyhow::Result<()> {
        for dir in Vec::from_iter(self.swap.directories().cloned()) {
            let (shown, names) = (dir.display(), entries(&dir)?);
            if names.is_empty() {
                continue;
            }
            let other = names.iter().find(|name| !CONTENTS.contains(&name.as_str()));
            if let Some(name) = other.filter(|_| !dir.join("checkpoints").is_dir()) {
                bail!(
                    "{shown} is not a NameNode data directory: it holds {name}; use an empty directory"
                );
            }
            self.hold(io, &dir).await?;
            ensure!(
                replace,
                "{shown} holds a NameNode, which may be newer than the backup; use `boomfs recover` to keep its metadata, or --replace to set it aside"
            );
        }
        Ok(())
    }

    /// Builds the new NameNode and moves it into place. `key` is the CA as PEM. Returns where the previous files of its
    /// directory are, if it had any.
    pub(crate) async fn install(
        &mut self,
        io: &Io,
        metadata: Metadata,
        key: Option<String>,
    ) -> anyhow::Result<Option<PathBuf>> {
        let (first, stage, owner) = (self.swap.first.clone(), self.swap.stage(), self.swap.owner);
        // The stage keeps `boomfs up` from taking the new directory for that of a new partition.
        owner.create_dir_all(&stage)?;
        self.hold(io, &first).await?;
        if let Err(why) = build(&stage, metadata, key).await {
            let _ = self.swap.remove_stage();
            return Err(why);
        }
        if let (Some(up), None) = (&self.up, self.partition)
            && let Some(admin) = keyring::read(&stage.join(ADMIN_FILE))?
        {
            keyring::write(&up.path.join(ADMIN_FILE), admin.to_pem())?;
            owner.give(&up.path.join(ADMIN_FILE))?;
        }
        let time = output::time(io.now_ns()).replace([' ', ':'], "-");
        let swapped = self.swap.run(&time);
        swapped.context("the restore is incomplete; repeat the command")
    }
}

/// Writes a complete data directory with new certificates for the NameNode and an administrator.
async fn build(dir: &Path, metadata: Metadata, key: Option<String>) -> anyhow::Result<()> {
    if let Some(key) = &key {
        keyring::write(&dir.join(AUTHORITY), key)?;
    }
    let issuer = Issuer::open(dir, key.is_none())?;
    // Formatting accepts no other certificate in the directory, so this one is issued in a subdirectory.
    let aside = dir.join(REPLACED).join(ADMIN_FILE);
    let admin = issuer.client_io(&aside)?.number();
    let own = issuer.member(dir, role::NAMENODE)?;
    metadata.write(&own, dir, admin.unwrap_or(0)).await?;
    if admin.is_some() {
        fs::rename(&aside, dir.join(ADMIN_FILE))
            .with_context(|| format!("cannot move {}", aside.display()))?;
    }
    Ok(())
}
