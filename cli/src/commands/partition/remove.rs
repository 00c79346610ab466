//! `boomfs partition remove`. Only one step changes the tree, so the command can be interrupted and repeated.

use crate::admin::detached::{Detached, State, detached};
use crate::admin::members;
use crate::admin::partitions::{self, POLL};
use crate::admin::queries::status_rows;
use crate::errors::Unreachable;
use crate::log::note;
use crate::options::{ClusterOptions, RemotePath};
use crate::{credentials, host, output};
use anyhow::{Context, bail, ensure};
use boomfs_client::{Caller, Client, Config, Error, Partition};
use boomfs_io::Io;
use std::ffi::OsString;
use std::time::Duration;

/// How long to wait until a running partition has learned of its removal.
const CONFIRM: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Its path, number or ID, as `boomfs partition list` shows them
    #[arg(value_name = "PARTITION")]
    wanted: OsString,
    /// Remove it even if it has files or does not answer. `boomfs partition add` brings it back with its files
    #[arg(long)]
    force: bool,
    /// Also delete its blocks, now or after it was removed. This cannot be undone
    #[arg(long)]
    discard: bool,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

impl Args {
    fn names(&self, number: u32, id: &str, path: &[u8]) -> bool {
        match self.wanted.to_str() {
            Some(text) if text == id => true,
            Some(text) if let Ok(wanted) = text.parse::<u32>() => wanted == number,
            _ => RemotePath::from(self.wanted.as_os_str()).bytes() == path,
        }
    }
}

pub(super) async fn run(client: &Client, args: &Args) -> anyhow::Result<()> {
    let remove = async {
        let (caller, all) = (host::caller()?, client.partitions().await?);
        let is_named = |known: &&Partition| {
            args.names(
                known.number,
                &format!("{:016x}", known.cluster.0),
                &known.path,
            )
        };
        match all.iter().find(is_named) {
            Some(listed) => remove_listed(client, &caller, args, listed).await,
            None => remove_detached(client, &caller, args).await,
        }
    };
    let wanted = output::plain(&args.wanted.to_string_lossy());
    let number = remove
        .await
        .with_context(|| format!("cannot remove the partition {wanted}"))?;
    if args.discard {
        return output::line(&format!(
            "partition {number} is removed, and the DataNodes delete its blocks"
        ));
    }
    output::line(&format!("partition {number} is removed"))?;
    note!(
        "boomfs: any blocks of it stay on the DataNodes, but are no longer repaired or drained; attach it again with \
         `boomfs partition add`, or delete them with `boomfs partition remove {number} --discard`"
    );
    Ok(())
}

async fn remove_listed(
    client: &Client,
    caller: &Caller,
    args: &Args,
    partition: &Partition,
) -> anyhow::Result<u32> {
    ensure!(partition.number != 0, "it is the root partition");
    let io = credentials::client_io(&args.cluster).await?;
    let config = Config {
        deadline: args.cluster.timeout.min(members::IDENTIFY_TIMEOUT),
        ..Config::new(partition.namenodes.clone(), "partition")
    };
    if !args.force {
        seal(&io, config.clone(), caller, partition).await?;
    }
    client
        .remove_partition(caller, partition.number, partition.cluster, args.discard)
        .await?;
    // Until then, a mount may still write there.
    if partition.live || !args.force {
        let confirmed = io.timeout(CONFIRM, await_removal(&io, config)).await;
        if !matches!(confirmed, Ok(Ok(()))) {
            note!(
                "boomfs: the NameNodes of {} have not confirmed the removal; stop them if they still run",
                partitions::name(partition)
            );
        }
    }
    Ok(partition.number)
}

/// Checks that a partition is empty, and keeps it so until it is removed.
async fn seal(
    io: &Io,
    config: Config,
    caller: &Caller,
    partition: &Partition,
) -> anyhow::Result<()> {
    let unreachable = |why: &dyn std::fmt::Display| {
        Unreachable(format!(
            "it does not answer, so it may have files ({why}); start or restore its NameNodes, or use --force"
        ))
    };
    let own = Client::connect(io.clone(), config).await;
    let own = own.map_err(|why| unreachable(&why))?;
    let sealed = match own.cluster() == partition.cluster {
        true => own.seal_partition(caller).await.map_err(|why| match why {
            Error::TimedOut { .. } => unreachable(&why).into(),
            refusal => anyhow::Error::from(refusal),
        }),
        false => Err(unreachable(&"other NameNodes listen at its addresses").into()),
    };
    let closed = own.close().await;
    sealed?;
    Ok(closed?)
}

async fn await_removal(io: &Io, config: Config) -> anyhow::Result<()> {
    let own = Client::observer(io.clone(), config).await?;
    while status_rows::<(i64,)>(&own, "? own_removal(Since);")
        .await?
        .is_empty()
    {
        io.sleep(POLL).await;
    }
    Ok(own.close().await?)
}

/// Completes the removal of a partition that is not in the tree.
async fn remove_detached(client: &Client, caller: &Caller, args: &Args) -> anyhow::Result<u32> {
    let mut named = detached(client).await?;
    named.retain(|one| args.names(one.number, &one.id(), one.path.as_bytes()));
    let is_done = |one: &Detached| match one.state {
        State::Unknown => false,
        State::Removed => !args.discard,
        State::Discarded => true,
    };
    let one = match named.as_slice() {
        [] => {
            bail!("there is no such partition; see `boomfs partition list`, also with --detached")
        }
        [.., last] if named.iter().all(is_done) => return Ok(last.number),
        [one] => one,
        _ => bail!(
            "several detached partitions had this name; give the ID from `boomfs partition list --detached`"
        ),
    };
    ensure!(
        args.force || one.state != State::Unknown,
        "the root partition does not know it, so it may have files; attach it with `boomfs partition add`, or use --force"
    );
    client
        .remove_partition(caller, one.number, one.cluster, args.discard)
        .await?;
    Ok(one.number)
}
