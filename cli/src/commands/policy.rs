//! `boomfs policy`: replication, storage and expiry policies, and the demand that they can act on.

mod expiry;
mod storage;

use crate::admin::progress::Print;
use crate::admin::queries::{each_row, errno_of};
use crate::admin::{jobs, partitions};
use crate::connection::with_session;
use crate::errors::usage;
use crate::log::note;
use crate::options::parse::{self, duration_ns};
use crate::options::{ClusterOptions, RemotePath};
use crate::{host, output};
use anyhow::{Context, bail};
use boomfs_client::{Client, Op, QueryRequest, errno};
use boomfs_namenode::policy::{Policy, defines};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};

/// The limit of `ops/replication/set_policy.olg`, in bytes.
const MAX_TEXT: usize = 32 << 10;
const DEFAULT_INTERVAL_NS: u64 = 5_000_000_000;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Check a policy against the cluster and install it, replacing one of the same name
    Add(Add),
    /// List the policies with the result of their last evaluation
    List {
        #[command(flatten)]
        common: Common,
    },
    /// Remove a policy; the files of a replication policy return to their own replication factor
    Remove {
        /// Policy name, as shown by `boomfs policy list`
        name: String,
        #[command(flatten)]
        common: Common,
    },
    /// Announce that a job will read a file or directory tree, so that a policy can add replicas first
    Announce(Announce),
}

#[derive(clap::Args, Debug)]
struct Common {
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(clap::Args, Debug)]
struct Add {
    /// Overlog rules that define replication(Ino, Replicas), see docs/operating/REPLICATION.md; erasure(Ino, Data,
    /// Parity), see docs/operating/ERASURE_CODING.md; storage_class(Ino, Class), see docs/operating/DISKS.md; or
    /// expire(Path), see docs/using/TRASH.md
    file: PathBuf,
    /// Policy name [default: the file's name without its extension]
    #[arg(long, value_parser = parse::name)]
    name: Option<String>,
    /// The fewest replicas that the policy can assign to a file
    #[arg(long, value_name = "N", default_value = "2", value_parser = clap::value_parser!(u32).range(1..=16))]
    min_replication: u32,
    /// The most files that an expiry policy moves to the trash in one run, in each partition
    #[arg(long, value_name = "N", default_value = "10000", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    max_files: u64,
    /// Time between evaluations, such as 30s or 1h [default: 5s, or 1h for an expiry policy]
    #[arg(long = "interval", value_name = "DURATION", value_parser = duration_ns)]
    interval_ns: Option<u64>,
    /// List the files that would expire or whose replication or storage would change, and install nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(clap::Args, Debug)]
struct Announce {
    /// File or directory in the filesystem
    path: RemotePath,
    /// Number of concurrent readers
    #[arg(long, value_name = "N", required_unless_present = "cancel", value_parser = clap::value_parser!(u32).range(1..))]
    readers: Option<u32>,
    /// Start of the job, such as 2030-01-31T02:00Z [default: now]
    #[arg(long, value_name = "TIME")]
    at: Option<Timestamp>,
    /// Time until the start of the job, such as 30m
    #[arg(long = "in", value_name = "DURATION", conflicts_with = "at", value_parser = duration_ns)]
    delay_ns: Option<u64>,
    /// Duration of the job
    #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = duration_ns)]
    duration_ns: u64,
    /// Withdraw all announcements for the path
    #[arg(long, conflicts_with_all = ["readers", "at", "delay_ns", "duration_ns"])]
    cancel: bool,
    #[command(flatten)]
    common: Common,
}

/// A row of [`Policy::effects`].
#[derive(Deserialize, Serialize)]
struct Effect {
    path: String,
    before: u64,
    after: u64,
    bytes: u64,
    ino: u64,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => write!(f, "(inode {}, removed)", self.ino)?,
            path => write!(f, "{}", output::plain(path))?,
        }
        write!(
            f,
            ": {} -> {} replicas of {}",
            self.before,
            self.after,
            output::size(self.bytes)
        )
    }
}

/// The sum of a policy's effects.
#[derive(Default, Serialize)]
struct Summary {
    name: String,
    installed: bool,
    files: u64,
    added_bytes: u64,
    freed_bytes: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.installed {
            "was installed and will"
        } else {
            "would"
        };
        let (added, freed) = (
            output::size(self.added_bytes),
            output::size(self.freed_bytes),
        );
        write!(
            f,
            "policy {} {verb} change {} file(s) now, adding {added} and freeing {freed}",
            self.name, self.files
        )
    }
}

pub(crate) async fn run(Args { command }: Args) -> anyhow::Result<()> {
    let (Command::Add(Add { common, .. })
    | Command::List { common }
    | Command::Remove { common, .. }
    | Command::Announce(Announce { common, .. })) = &command;
    with_session(&common.cluster, "policy", async |client| match &command {
        Command::Add(args) => {
            partitions::each(client, common.json, async |client| add(client, args).await).await
        }
        Command::List { .. } => {
            partitions::each(client, common.json, async |client| {
                list(client, common.json).await
            })
            .await
        }
        Command::Remove { name, .. } => {
            partitions::each(client, common.json, async |client| {
                remove(client, name, common.json).await
            })
            .await
        }
        Command::Announce(args) => announce(client, args).await,
    })
    .await
}

async fn add(client: &Client, args: &Add) -> anyhow::Result<()> {
    let file = args.file.display();
    let text = boomfs_io::text::read(&args.file)
        .with_context(|| format!("cannot read the policy {file}"))?;
    if text.trim().is_empty() || text.len() > MAX_TEXT {
        bail!(
            "{file}: a policy must define replication(Ino, Replicas) or expire(Path) in at most {MAX_TEXT} bytes"
        );
    }
    let stem = args.file.file_stem().unwrap_or_default().to_string_lossy();
    let name = parse::name(args.name.as_deref().unwrap_or(&stem));
    let name = name.map_err(|why| usage(format!("the policy name {why}; pass --name")))?;
    let (minimum, json) = (args.min_replication, args.common.json);
    if defines(&text, "expire") && !defines(&text, "replication") {
        let policy = expiry::Add {
            name: &name,
            text: &text,
            max_files: args.max_files,
            interval_ns: args.interval_ns,
            dry_run: args.dry_run,
            json,
        };
        let summary = policy.check(client).await;
        let summary = summary.map_err(|error| refusal(error, &args.file, &text))?;
        return policy.install(client, summary).await;
    }
    let policy = Policy {
        name: name.as_bytes(),
        text: &text,
        minimum,
    };
    let mut summary = Summary {
        name: name.clone(),
        ..Summary::default()
    };
    if policy.chooses_storage() {
        let checked = storage::check(client, policy, args.dry_run, json).await;
        summary.files = checked.map_err(|error| refusal(error, &args.file, &text))?;
    }
    let count = |effect: Effect| {
        summary.files += 1;
        summary.added_bytes += effect.after.saturating_sub(effect.before) * effect.bytes;
        summary.freed_bytes += effect.before.saturating_sub(effect.after) * effect.bytes;
        if args.dry_run {
            effect.print(json)
        } else {
            Ok(())
        }
    };
    let request = QueryRequest {
        flush: false,
        ..QueryRequest::new(policy.effects())
    };
    let counted = each_row(client, request, count).await;
    counted.map_err(|error| refusal(error, &args.file, &text))?;
    if !args.dry_run {
        let interval_ns = args.interval_ns.unwrap_or(DEFAULT_INTERVAL_NS);
        let op = Op::SetPolicy {
            name,
            text,
            minimum,
            interval_ns,
        };
        client.command(&host::caller()?, op).await?;
        summary.installed = true;
    }
    summary.print(json)
}

/// Explains the error of a policy's query, if the policy is at fault.
fn refusal(error: anyhow::Error, file: &Path, text: &str) -> anyhow::Error {
    if errno_of(&error) != Some(errno::EINVAL) {
        return error;
    }
    let why = explain(&error.to_string(), file, text);
    anyhow::anyhow!("{} was not installed: {why}", file.display())
}

/// Prints the diagnostics for the policy's own lines, and returns the cause. Those for later lines are in the rules that
/// follow it in the query, which the user has never seen.
fn explain(error: &str, file: &Path, text: &str) -> String {
    if !error.starts_with("error[") {
        return error.to_owned();
    }
    let line = |diagnostic: &str| {
        diagnostic
            .split_once("--> query:")?
            .1
            .split(':')
            .next()?
            .parse::<usize>()
            .ok()
    };
    let is_own =
        |diagnostic: &&str| line(diagnostic).is_none_or(|line| line <= text.lines().count());
    let own: Vec<&str> = error.trim_end().split("\n\n").filter(is_own).collect();
    if !own.is_empty() {
        note!("{}", own.join("\n\n").replace("--> query:", &format!("--> {}:", file.display())));
        "it has errors"
    } else if error.contains("OLG0010") {
        "its last rule must end with `;`, and it must not contain a query"
    } else {
        "it must define replication(Ino, Replicas) with two integer columns, erasure(Ino, Data, Parity) with three, storage_class(Ino, Class) with a string as the class, or expire(Path) with one string column, and no names that start with policy_"
    }
    .to_owned()
}

async fn list(client: &Client, json: bool) -> anyhow::Result<()> {
    let policies = jobs::policies(client).await?;
    if policies.is_empty() && !json {
        return output::line("no replication policy is installed, and no expiry policy");
    }
    policies.iter().try_for_each(|policy| policy.print(json))
}

async fn remove(client: &Client, name: &str, json: bool) -> anyhow::Result<()> {
    let policies = jobs::policies(client).await?;
    let expires = (policies.iter()).any(|policy| policy.name == name && policy.expiry.is_some());
    let op = Op::RemovePolicy {
        name: name.to_owned(),
    };
    client.command(&host::caller()?, op).await?;
    match json {
        true => output::json(&serde_json::json!({"name": name, "state": "removing"})),
        false if expires => output::line(&format!("policy {name} was removed")),
        false => output::line(&format!(
            "policy {name} was removed; its files are returning to their own replication"
        )),
    }
}

async fn announce(client: &Client, args: &Announce) -> anyhow::Result<()> {
    let (caller, path) = (host::caller()?, &args.path);
    let ino = client.lookup(&caller, &path.at(), true).await?.ino;
    let at_ns = u64::try_from(args.at.unwrap_or_else(Timestamp::now).as_nanosecond());
    let start_ns = at_ns.map_err(|_| usage("--at must be between 1970 and 2261"))?;
    let start_ns = start_ns.saturating_add(args.delay_ns.unwrap_or(0));
    let (readers, end_ns) = (
        args.readers.unwrap_or(0),
        start_ns.saturating_add(args.duration_ns),
    );
    let op = Op::AnnounceDemand {
        ino,
        readers,
        start_ns,
        end_ns,
    };
    let announced = client.command(&caller, op).await;
    announced.with_context(|| format!("cannot announce demand for {path}"))?;
    let [start, end] = [start_ns, end_ns].map(|ns| output::time(ns.cast_signed()));
    if args.common.json {
        output::json(&serde_json::json!({
            "path": path.to_string(), "readers": readers, "start_ns": start_ns, "end_ns": end_ns,
        }))
    } else if args.cancel {
        output::line(&format!("{path}: no demand is announced"))
    } else {
        output::line(&format!(
            "{path}: {readers} reader(s) from {start} to {end} UTC"
        ))
    }
}
