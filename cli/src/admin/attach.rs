//! Gives a directory to a new group of NameNodes, or attaches a detached partition again.

use super::members;
use super::partitions::{self, POLL};
use super::queries::status_rows;
use crate::options::RemotePath;
use anyhow::{Context, bail, ensure};
use boomfs_client::{
    Answer, Caller, Client, ClusterId, Config, Ino, Kind, Partition, ReadOp, Status, errno,
};
use boomfs_io::Io;
use std::time::Duration;

/// How long a partition may take to start serving.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
/// The top directory of an attached group, and the group's rule level.
const TOP: &str = "? own(Top, Level) :- junction(Parent, 0), dentry(Parent, _, Top, _), notin junction(Top, _), \
                   rule_level(Level);";
/// The rule level from which a partition can adopt other ancestors.
const REATTACH_LEVEL: u32 = 2;
/// How long to wait for all DataNodes to register and report their blocks.
pub(crate) const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Hands `path` to the group of the NameNode at `addr`, and waits until it serves files. It can be repeated. `owner`
/// creates missing directories.
pub(crate) async fn attach(
    io: &Io,
    client: &Client,
    [owner, admin]: [&Caller; 2],
    path: &RemotePath,
    addr: &str,
) -> anyhow::Result<Partition> {
    let candidate = Candidate::fetch(io, addr).await?;
    let Candidate { group, root, .. } = candidate;
    let partitions = client.partitions().await?;
    ensure!(
        group != root,
        "{addr} is a NameNode of a root partition; start a new one on an empty data directory with --partition-of"
    );
    ensure!(
        partitions.first().is_some_and(|own| own.cluster == root),
        "{addr} was created for another cluster ({:016x})",
        root.0
    );
    let listed = partitions.iter().find(|known| known.cluster == group);
    match (listed, &candidate.served) {
        (Some(known), _) if !leads_to(client, owner, path, known).await => {
            bail!(
                "{addr} already serves the partition {}",
                partitions::name(known)
            )
        }
        (Some(known), Some(own)) if (known.number, known.root) != (own.number, own.root) => bail!(
            "{addr} was added as a new partition although it had files; run `boomfs partition remove {} --force`, and \
             add it again",
            partitions::name(known)
        ),
        (Some(_), _) => {}
        (None, Some(own)) => {
            ensure!(
                candidate.level >= REATTACH_LEVEL,
                "{addr} needs rule level {REATTACH_LEVEL} to be attached again; upgrade its NameNodes, and run `boomfs \
                 upgrade finish --namenodes {addr} --partition {}`",
                own.number
            );
            let dir = empty_directory(client, owner, path).await?;
            client.reattach_partition(admin, dir, own, addr).await?;
        }
        (None, None) => {
            let dir = empty_directory(client, owner, path).await?;
            client.add_partition(admin, dir, group, addr).await?;
        }
    }
    let late = || {
        format!(
            "{addr} has not taken it over yet; check that it runs and that its --partition-of names the current \
             NameNodes of the root partition, or undo this with `boomfs partition remove {path} --force`"
        )
    };
    let attached = io.timeout(ATTACH_TIMEOUT, await_current(io, client, group));
    let partition = attached.await.with_context(late)??;
    await_datanodes(io, client, partition.number).await?;
    Ok(partition)
}

/// Whether a path names the top directory of a partition, possibly through symbolic links.
async fn leads_to(client: &Client, caller: &Caller, path: &RemotePath, to: &Partition) -> bool {
    to.path == path.bytes()
        || (client.lookup(caller, &path.at(), false).await).is_ok_and(|attr| attr.ino == to.root)
}

/// Waits until a group has copied the shared state.
async fn await_current(io: &Io, client: &Client, group: ClusterId) -> anyhow::Result<Partition> {
    loop {
        let mut all = client.partitions().await?.into_iter();
        let found = all.find(|known| known.cluster == group);
        let partition = found.context("it was removed meanwhile")?;
        if partition.current {
            return Ok(partition);
        }
        io.sleep(POLL).await;
    }
}

/// What a group of NameNodes says about itself.
pub(crate) struct Candidate {
    /// Its ID.
    pub group: ClusterId,
    /// The ID of its root partition.
    root: ClusterId,
    /// The partition whose files it has, unless it is new or a root partition.
    pub served: Option<Partition>,
    /// The rule level of that partition.
    level: u32,
}

impl Candidate {
    /// Asks the group of the NameNode at `addr`.
    pub(crate) async fn fetch(io: &Io, addr: &str) -> anyhow::Result<Candidate> {
        let config = Config {
            deadline: members::IDENTIFY_TIMEOUT,
            ..Config::new(vec![addr.to_owned()], "partition")
        };
        let ask = async {
            let client = Client::observer(io.clone(), config).await?;
            let candidate = Candidate::read(&client).await;
            client.close().await?;
            candidate
        };
        ask.await.with_context(|| {
            format!(
                "cannot reach NameNode {addr}, which must already be running with --partition-of"
            )
        })
    }

    async fn read(client: &Client) -> anyhow::Result<Candidate> {
        let group = client.cluster();
        let answer = client.read(&Caller::CHECKED, ReadOp::Partitions).await?;
        let Answer::Partitions { own, partitions } = answer else {
            bail!("it sent an unexpected reply; check that it runs this release");
        };
        let mut candidate = Candidate {
            group,
            root: group,
            served: None,
            level: 0,
        };
        if own == Some(0) {
            return Ok(candidate);
        }
        candidate.root = partitions.first().map_or(group, |root| root.cluster);
        if let Some(number) = own {
            let top = status_rows(client, TOP).await?.pop();
            let (top, level) = top.context("it has no top directory; run `boomfs fsck` on it")?;
            let listed = partitions.into_iter().find(|known| known.number == number);
            candidate.level = level;
            candidate.served = Some(Partition {
                number,
                cluster: group,
                root: Ino(top),
                ..listed.unwrap_or_default()
            });
        }
        Ok(candidate)
    }
}

/// Creates a directory and its ancestors if they are missing, and checks that it can become a partition.
pub(crate) async fn empty_directory(
    client: &Client,
    owner: &Caller,
    path: &RemotePath,
) -> anyhow::Result<Ino> {
    let partitions = client.partitions().await?;
    if let Some(outer) = partitions
        .iter()
        .rfind(|known| known.number != 0 && known.contains(&path.bytes()))
    {
        bail!(
            "it belongs to the partition {} already, and partitions do not nest; if that partition is lost, restore it or \
             run `boomfs partition remove`",
            partitions::name(outer)
        );
    }
    for step in path.steps() {
        match client.lookup(owner, &step.at(), true).await {
            Err(why) if why.errno() == errno::ENOENT => {
                client.mkdir(owner, &step.at(), 0o755).await
            }
            found => found,
        }
        .with_context(|| step.to_string())?;
    }
    let attr = client.lookup(owner, &path.at(), false).await?;
    ensure!(attr.kind == Kind::Dir, "it is not a directory");
    ensure!(
        attr.ino != Ino::ROOT,
        "the root directory belongs to the root partition"
    );
    ensure!(
        attr.size == 0,
        "the directory is not empty; add the partition at a new directory, and move the files there"
    );
    Ok(attr.ino)
}

/// Waits briefly until a partition has as many live DataNodes as the root partition, so that its first blocks get all
/// their replicas.
pub(crate) async fn await_datanodes(io: &Io, client: &Client, number: u32) -> anyhow::Result<()> {
    let live = |status: Status| status.nodes.iter().filter(|node| node.live).count();
    let wanted = live(client.select(0).await?.status().await?);
    let partition = client.select(number).await?;
    let assembled = async {
        while live(partition.status().await?) < wanted {
            io.sleep(POLL).await;
        }
        anyhow::Ok(())
    };
    io.timeout(REGISTRATION_TIMEOUT, assembled).await.unwrap_or_else(|_| {
        tracing::warn!("not all DataNodes serve partition {number}; those of an earlier release must be upgraded");
        Ok(())
    })
}
