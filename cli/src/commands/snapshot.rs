//! `boomfs snapshot`: takes, deletes, restores and schedules snapshots.

mod report;
mod restore;

use crate::admin::snapshots::LISTING;
use crate::options::{ClusterOptions, RemotePath, parse};
use crate::{connection, errors, host, output};
use anyhow::Context;
use boomfs_client::{Caller, Client, Ino, Op};
use clap::Subcommand;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

const HOUR_NS: u64 = 3600 * 1_000_000_000;

#[derive(clap::Args, Debug)]
#[command(after_help = "A snapshot is read under DIR/.snapshot/NAME. See docs/using/SNAPSHOTS.md.")]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

/// The arguments of a subcommand, with the options that select the cluster.
#[derive(clap::Args, Debug)]
struct In<T: clap::Args> {
    #[command(flatten)]
    args: T,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Take a snapshot of a directory, and print its path
    Create(In<CreateArgs>),
    /// List snapshots and schedules, with the space that deleting each snapshot would free
    #[command(visible_alias = "ls")]
    List(In<report::ListArgs>),
    /// Delete snapshots; their space is freed in the background
    #[command(visible_alias = "rm")]
    Delete(In<DeleteArgs>),
    /// List what was created, deleted, modified and renamed since a snapshot
    Diff(In<report::DiffArgs>),
    /// Return a file or tree to a snapshot, and delete the entries that are newer
    Restore(In<restore::Args>),
    /// Take snapshots at intervals, and delete the oldest
    Schedule(In<ScheduleArgs>),
}

#[derive(clap::Args, Debug)]
struct CreateArgs {
    /// Directory in the cluster
    dir: RemotePath,
    /// Name of the snapshot [default: the time in UTC]
    name: Option<OsString>,
}

#[derive(clap::Args, Debug)]
struct DeleteArgs {
    /// Directory in the cluster
    dir: RemotePath,
    /// Names of its snapshots
    #[arg(value_name = "NAME", required = true)]
    names: Vec<OsString>,
}

#[derive(clap::Args, Debug)]
#[command(group(clap::ArgGroup::new("schedule").required(true).multiple(true)))]
struct ScheduleArgs {
    /// Directory in the cluster
    dir: RemotePath,
    /// Number of hourly snapshots to keep; 0 ends the schedule and keeps its snapshots
    #[arg(long, value_name = "N", group = "schedule")]
    hourly: Option<u32>,
    /// Number of daily snapshots to keep, which are taken at midnight UTC
    #[arg(long, value_name = "N", group = "schedule")]
    daily: Option<u32>,
    /// Another interval, such as 15m or 7d
    #[arg(long, value_name = "DURATION", group = "schedule", requires = "keep", value_parser = parse::duration_ns)]
    every: Option<u64>,
    /// Number of snapshots to keep for --every
    #[arg(long, value_name = "N", requires = "every")]
    keep: Option<u32>,
}

/// Runs a subcommand.
pub(crate) async fn run(Args { command }: Args) -> anyhow::Result<()> {
    let client = match &command {
        Command::List(In { cluster, .. }) | Command::Diff(In { cluster, .. }) => {
            connection::observe(cluster, "snapshot", false).await?
        }
        Command::Create(In { cluster, .. })
        | Command::Delete(In { cluster, .. })
        | Command::Restore(In { cluster, .. })
        | Command::Schedule(In { cluster, .. }) => connection::connect(cluster, "snapshot").await?,
    };
    let caller = &host::caller()?;
    let outcome = match &command {
        Command::Create(In { args, .. }) => {
            create(&client, caller, &args.dir, args.name.as_ref()).await
        }
        Command::List(In { args, .. }) => report::list(&client, args).await,
        Command::Delete(In { args, .. }) => delete(&client, caller, &args.dir, &args.names).await,
        Command::Diff(In { args, .. }) => report::diff(&client, args).await,
        Command::Restore(In { args, .. }) => restore::run(&client, caller, args).await,
        Command::Schedule(In { args, .. }) => schedule(&client, caller, args).await,
    };
    connection::close(&client, outcome).await
}

async fn directory(client: &Client, caller: &Caller, dir: &RemotePath) -> anyhow::Result<Ino> {
    let found = client.lookup(caller, &dir.at(), true).await;
    Ok(found.with_context(|| dir.to_string())?.ino)
}

async fn create(
    client: &Client,
    caller: &Caller,
    dir: &RemotePath,
    name: Option<&OsString>,
) -> anyhow::Result<()> {
    let ino = directory(client, caller, dir).await?;
    let name = name.map_or(&[][..], |name| name.as_bytes());
    let name = client.create_snapshot(caller, ino, name).await;
    let name = name.with_context(|| dir.to_string())?;
    let listing = dir.join(LISTING);
    let found = client.lookup(caller, &listing.at(), false).await;
    if !client.is_restricted() && found.is_ok_and(|attr| !attr.ino.is_in_snapshot()) {
        errors::warn(&anyhow::anyhow!(
            "{listing} is an existing file, which hides the snapshots; rename it to read them"
        ));
    }
    output::line(&listing.join(&name).to_string())
}

async fn delete(
    client: &Client,
    caller: &Caller,
    dir: &RemotePath,
    names: &[OsString],
) -> anyhow::Result<()> {
    let (ino, mut tally) = (
        directory(client, caller, dir).await?,
        errors::Tally::default(),
    );
    for name in names {
        let deleted = client.delete_snapshot(caller, ino, name.as_bytes()).await;
        tally.take(deleted.with_context(|| dir.to_string()));
    }
    tally.end()
}

async fn schedule(client: &Client, caller: &Caller, args: &ScheduleArgs) -> anyhow::Result<()> {
    let dir = directory(client, caller, &args.dir).await?;
    let every = args.every.unwrap_or(0);
    for (name, interval_ns, keep) in [
        ("hourly".to_owned(), HOUR_NS, args.hourly),
        ("daily".to_owned(), 24 * HOUR_NS, args.daily),
        (format!("every{}s", every / 1_000_000_000), every, args.keep),
    ] {
        let Some(keep) = keep else { continue };
        let op = Op::ScheduleSnapshots {
            dir,
            name: name.clone().into_bytes(),
            interval_ns,
            keep,
        };
        let set = client.command(caller, op).await;
        set.with_context(|| args.dir.to_string())?;
        output::line(&match keep {
            0 => format!("{}: {name}: ended", args.dir),
            _ => format!("{}: {name}: keeping {keep}", args.dir),
        })?;
    }
    Ok(())
}
