//! The NameNodes of `boomfs up`: those of the root partition, and a group for each further partition.

use crate::admin::attach::{self, Candidate};
use crate::admin::detached::{self, State};
use crate::admin::{ADMIN, members};
use crate::credentials::{self, Issuer};
use crate::data_dir::{self, DataDir};
use crate::discovery::ClusterFile;
use crate::host;
use crate::options::{QueryFlags, RemotePath};
use anyhow::Context;
use boomfs_client::{Client, NodeId};
use boomfs_io::Io;
use boomfs_io::keyring::CERTIFICATE;
use boomfs_namenode::server::partition::{bootstrap, set_root_addresses};
use boomfs_namenode::{BootstrapSettings, Config, Server, ServerError, store};
use boomfs_wire::role;
use std::path::{Path, PathBuf};

/// Partition numbers are below this.
const MAX_PARTITIONS: usize = 1000;

/// The running NameNodes of a further partition.
pub(crate) struct Group {
    dir: DataDir,
    pub namenodes: Vec<Server>,
}

/// What a group of NameNodes is for.
#[derive(Clone, Copy)]
pub(crate) enum Role<'a> {
    /// The root partition, with the settings of a new cluster.
    Root(BootstrapSettings),
    /// A further partition, with the addresses of the root partition.
    Partition(&'a [String]),
}

pub(crate) fn addresses(namenodes: &[Server]) -> Vec<String> {
    namenodes
        .iter()
        .map(|server| server.addr().to_owned())
        .collect()
}

/// Makes each NameNode a voting member of its group, unless it is one.
pub(crate) async fn add_members(
    io: &Io,
    client: &Client,
    namenodes: &[Server],
) -> anyhow::Result<()> {
    for namenode in namenodes {
        members::add(
            io,
            client,
            &ADMIN,
            namenode.addr(),
            namenode.nonce(),
            NodeId(0),
        )
        .await?;
    }
    Ok(())
}

/// Starts groups of NameNodes with the options of `boomfs up`.
pub(crate) struct Starter<'a> {
    pub namenodes: Option<u32>,
    pub partitions: &'a [RemotePath],
    pub queries: QueryFlags,
    pub insecure: bool,
    pub issuer: &'a Issuer,
}

impl Starter<'_> {
    /// Starts the NameNodes in `dir`, and formats the first if it is new. Returns the credentials of the last.
    pub(crate) async fn namenodes(
        &self,
        dir: &DataDir,
        role: Role<'_>,
        running: &mut Vec<Server>,
    ) -> anyhow::Result<Io> {
        let there = dir.namenodes.max(1);
        let asked = self.namenodes.map_or(there, |n| n as usize);
        if asked < there {
            tracing::warn!(
                "starting {asked} of the {there} NameNodes in {}",
                dir.path.display()
            );
        }
        let mut io = Io::real();
        for number in 1..=asked {
            let mut config = Config::new(dir.namenode(number), "");
            let is_new = number == 1 && !store::DataDir::is_made(&io, &config.data).await;
            if is_new {
                // No certificate is written into a directory that will be refused.
                store::DataDir::check_new(&io, &config.data).await?;
            }
            io = self.issuer.member(&config.data, role::NAMENODE)?;
            data_dir::restrict_to_owner(&config.data, &data_dir::NAMENODE_PRIVATE);
            match (role, is_new) {
                (Role::Root(founding), true) => {
                    boomfs_namenode::format(&io, &config.data, founding).await?;
                }
                (Role::Root(_), false) => {}
                (Role::Partition(root), true) => {
                    dir.check_new()?;
                    bootstrap(&io, &config.data, root).await?;
                }
                (Role::Partition(root), false) => {
                    set_root_addresses(&io, &config.data, root).await?
                }
            }
            // Later NameNodes join the earlier ones, or announce their current address to them.
            config.join = addresses(running);
            let own = vec![config.data.join(CERTIFICATE)];
            let start = |listen| {
                let config = Config {
                    listen,
                    ..config.clone()
                };
                Server::start_with_options(io.clone(), config, self.queries.options())
            };
            let namenode =
                data_dir::start_on_previous_or_any(dir.namenode_address(number), start, |why| {
                    matches!(why, ServerError::Listen(_))
                })
                .await;
            let namenode = namenode.with_context(|| format!("NameNode {number}"))?;
            credentials::spawn_renewal(
                &io,
                own,
                credentials::fixed_addresses(vec![namenode.addr().to_owned()]),
            );
            running.push(namenode);
        }
        Ok(io)
    }

    async fn group(
        &self,
        io: &Io,
        path: &Path,
        root: &[String],
        groups: &mut Vec<Group>,
    ) -> anyhow::Result<()> {
        let dir = DataDir::open(io, path).await?;
        let Group { dir, namenodes } = groups.push_mut(Group {
            dir,
            namenodes: Vec::new(),
        });
        let started = self.namenodes(dir, Role::Partition(root), namenodes).await;
        started.with_context(|| dir.path.display().to_string())?;
        let file = ClusterFile::new(addresses(namenodes), Vec::new(), self.insecure);
        file.write(io, &dir.path).await
    }

    /// Starts the further partitions in the data directory.
    pub(crate) async fn stored_groups(
        &self,
        io: &Io,
        dir: &DataDir,
        root: &[String],
        groups: &mut Vec<Group>,
    ) -> anyhow::Result<()> {
        for number in dir.partitions()? {
            self.group(io, &dir.partition(number), root, groups).await?;
        }
        Ok(())
    }

    /// Adds the partitions of `--partition`, and waits until all partitions serve. `io` has an administrator's
    /// certificate.
    pub(crate) async fn partitions(
        &self,
        io: &Io,
        dir: &DataDir,
        client: &Client,
        root: &[String],
        groups: &mut Vec<Group>,
    ) -> anyhow::Result<()> {
        let owner = host::caller()?;
        for path in self.partitions {
            let known = client.partitions().await?;
            if known
                .iter()
                .any(|known| known.number != 0 && known.path == path.bytes())
            {
                continue;
            }
            let add = async {
                attach::empty_directory(client, &owner, path).await?;
                let addr = loop {
                    match unlisted_group(io, client, groups, path).await? {
                        Some(addr) => break addr,
                        None => {
                            let new = new_group_dir(client, dir).await?;
                            self.group(io, &new, root, groups).await?;
                        }
                    }
                };
                attach::attach(io, client, [&owner, &ADMIN], path, &addr).await
            };
            add.await
                .with_context(|| format!("cannot add the partition {path}"))?;
        }
        for known in client.partitions().await? {
            let serves = |group: &&Group| {
                group
                    .namenodes
                    .iter()
                    .any(|server| server.cluster() == known.cluster)
            };
            if let Some(group) = groups.iter().find(serves) {
                add_members(io, &client.select(known.number).await?, &group.namenodes).await?;
                attach::await_datanodes(io, client, known.number).await?;
            }
        }
        warn_of_unlisted(client, groups).await
    }
}

/// A NameNode of the group that is to serve `path`: the latest that served it before and still has its blocks, or else
/// one that an interrupted start left without a directory.
async fn unlisted_group(
    io: &Io,
    client: &Client,
    groups: &[Group],
    path: &RemotePath,
) -> anyhow::Result<Option<String>> {
    let (listed, detached) = (
        client.partitions().await?,
        detached::detached(client).await?,
    );
    let mut spare = None;
    for server in groups
        .iter()
        .rev()
        .filter_map(|group| group.namenodes.first())
    {
        let former = detached.iter().find(|one| one.cluster == server.cluster());
        if listed.iter().any(|known| known.cluster == server.cluster())
            || former.is_some_and(|one| one.state == State::Discarded)
        {
            continue;
        }
        let addr = server.addr().to_owned();
        match Candidate::fetch(io, &addr).await?.served {
            Some(own) if own.path == path.bytes() => return Ok(Some(addr)),
            None if former.is_none() => spare = Some(addr),
            _ => {}
        }
    }
    Ok(spare)
}

/// The directory for a new group, named after the number that its partition will get.
async fn new_group_dir(client: &Client, dir: &DataDir) -> anyhow::Result<PathBuf> {
    let next = detached::next_number(client).await?;
    let numbers = next.into_iter().flat_map(|next| next..MAX_PARTITIONS);
    let mut paths = numbers.map(|number| dir.partition(number));
    let unused = paths.find(|path| !path.exists());
    unused.context("all partition numbers have been used")
}

/// Names the groups that run although they serve no part of the tree.
async fn warn_of_unlisted(client: &Client, groups: &[Group]) -> anyhow::Result<()> {
    let listed = client.partitions().await?;
    for Group { dir, namenodes } in groups {
        if let Some(server) = namenodes.first()
            && listed.iter().all(|known| known.cluster != server.cluster())
        {
            tracing::warn!(
                "the partition in {} is not part of the tree; attach it with `boomfs partition add PATH {}`, or delete \
                 that directory if its files are no longer needed",
                dir.path.display(),
                server.addr()
            );
        }
    }
    Ok(())
}
