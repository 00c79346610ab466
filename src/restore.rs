//! `boomfs restore` and `boomfs recover`: build a new first NameNode from a backup or from a surviving NameNode.

mod place;
pub mod review;
mod swap;
mod target;

use crate::failure::usage;
use crate::owner::Owner;
use crate::{cli, output};
use anyhow::{Context, bail, ensure};
use boomfs_io::Io;
use boomfs_io::keyring::{self, AUTHORITY, CERTIFICATE};
use boomfs_io::trust::Authority;
use boomfs_namenode::server::recovery::Metadata;
use boomfs_namenode::store::Folder;
use boomfs_namenode::store::backup::{Backup, Header};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use target::Target;

/// Arguments of `boomfs restore`.
#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    review: Option<review::Command>,
    #[command(flatten)]
    restore: Option<Restore>,
}

#[derive(clap::Args, Debug)]
struct Restore {
    /// A file that `boomfs backup` wrote
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Data directory for the new NameNode, or that of a stopped `boomfs up` (DIR/partition-N for partition N)
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Replace the NameNode that the directory holds. Its files move to a subdirectory
    #[arg(long)]
    replace: bool,
    /// Address under which the new NameNode is listed [default: that of the first NameNode in the backup]
    #[arg(long, value_name = "ADDR", value_parser = cli::namenode)]
    advertise: Option<String>,
    /// A copy of authority.pem, for a backup that was taken with --no-key
    #[arg(long, value_name = "FILE")]
    authority: Option<PathBuf>,
    /// Refuse a backup of any other cluster; `boomfs status` and `boomfs backup` print the ID
    #[arg(long, value_name = "ID", value_parser = |id: &str| u64::from_str_radix(id, 16))]
    cluster: Option<u64>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Arguments of `boomfs recover`.
#[derive(clap::Args, Debug)]
pub struct Recover {
    /// Data directory of the stopped survivor. The other NameNodes of the cluster can never rejoin with their data
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Address under which the NameNode is listed [default: as before]
    #[arg(long, value_name = "ADDR", value_parser = cli::namenode)]
    advertise: Option<String>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Restores a backup, or reviews a restore.
pub async fn run(args: Args) -> anyhow::Result<()> {
    match (args.review, args.restore) {
        (Some(command), _) => review::run(command).await,
        (None, Some(args)) => restore(args).await,
        (None, None) => Err(usage("FILE and --data DIR are required")),
    }
}

async fn restore(args: Restore) -> anyhow::Result<()> {
    let io = Io::real();
    let backup = Backup::open(&io, &args.file).await?;
    let mut target = Target::open(&io, &args.data).await?;
    let metadata = Metadata::of_backup(&io, &backup).await?;
    let is_known = target.check(&io, &metadata).await?;
    check_cluster(&args, &backup.header, is_known)?;
    let key = key(&args, &backup.header, target.authority())?;
    target.lock(&io, args.replace).await?;
    install(&io, &mut target, metadata, key, args.advertise, args.json).await
}

/// Makes a surviving NameNode the only member of its cluster.
pub async fn recover(args: Recover) -> anyhow::Result<()> {
    let io = Io::real();
    let shown = args.data.display();
    ensure!(
        !place::is_up(&args.data),
        "{shown} belongs to a `boomfs up`; name the directory of the survivor in it, such as {shown}/namenode-2"
    );
    let accessible = args.data.metadata();
    accessible.with_context(|| format!("cannot access data directory {shown}"))?;
    let mut target = Target::open(&io, &args.data).await?;
    ensure!(
        Folder::is_made(&io, &args.data).await || !Folder::is_made(&io, target.first()).await,
        "{shown} holds no NameNode; if it has been recovered already, its metadata is now in {}",
        target.first().display()
    );
    let metadata = Metadata::of_survivor(&io, &args.data).await;
    // Loading creates the lock file if it is missing.
    Owner::of_directory(&args.data).give(&args.data.join("lock"))?;
    let metadata = metadata?;
    target.check(&io, &metadata).await?;
    let has_key = [AUTHORITY, CERTIFICATE]
        .iter()
        .any(|name| args.data.join(name).exists());
    let key = has_key.then(|| read_key(&args.data.join(AUTHORITY)));
    let key = key.transpose()?.map(|authority| authority.to_pem());
    target.lock(&io, true).await?;
    install(&io, &mut target, metadata, key, args.advertise, args.json).await
}

/// Refuses a backup of another cluster. If the data directory does not say which is meant, the user's certificates do.
fn check_cluster(args: &Restore, header: &Header, is_known: bool) -> anyhow::Result<()> {
    let (shown, cluster) = (args.file.display(), header.cluster.0);
    if let Some(wanted) = args.cluster {
        ensure!(
            wanted == cluster,
            "{shown} is a backup of cluster {cluster:016x}, not of {wanted:016x}; nothing was changed"
        );
    } else if !is_known && let Some(authority) = header.authority {
        let own = keyring::read_all(&keyring::folder())?;
        ensure!(
            own.is_empty() || own.iter().any(|own| own.authority() == authority),
            "{shown} is a backup of cluster {cluster:016x}, but your certificates belong to another cluster; nothing was changed; to restore it anyway, pass --cluster {cluster:016x}"
        );
    }
    Ok(())
}

fn read_key(path: &Path) -> anyhow::Result<Authority> {
    let authority = std::fs::read(path).and_then(|text| Authority::from_pem(&text));
    authority.with_context(|| format!("cannot read {}", path.display()))
}

/// The CA as PEM: from the backup, from `--authority` or from the data directory. `None` in an insecure cluster.
fn key(args: &Restore, header: &Header, own: Option<PathBuf>) -> anyhow::Result<Option<String>> {
    let shown = args.file.display();
    let Some(fingerprint) = header.authority else {
        return Ok(None);
    };
    if header.key.is_some() {
        if args.file.metadata()?.permissions().mode() & 0o077 != 0 {
            tracing::warn!(
                "{shown} contains the private key of the CA, and other users have access to it; run `chmod 600` on it"
            );
        }
        return Ok(header.key.clone());
    }
    let Some(path) = args.authority.clone().or(own) else {
        bail!(
            "{shown} was taken with --no-key; pass --authority with a copy of the cluster's {AUTHORITY}"
        );
    };
    let authority = read_key(&path)?;
    ensure!(
        authority.fingerprint() == fingerprint,
        "{} is not the CA of the cluster in {shown}; nothing was changed",
        path.display()
    );
    Ok(Some(authority.to_pem()))
}

async fn install(
    io: &Io,
    target: &mut Target,
    mut metadata: Metadata,
    key: Option<String>,
    advertise: Option<String>,
    as_json: bool,
) -> anyhow::Result<()> {
    metadata.addr = advertise.unwrap_or(metadata.addr);
    let (cluster, slot) = (format!("{:016x}", metadata.cluster.0), metadata.slot);
    let (time, addr) = (output::time(metadata.time_ns), metadata.addr.clone());
    let insecure = if key.is_none() { " --insecure" } else { "" };
    let partition = metadata.partition.take();
    let replaced = target.install(io, metadata, key).await?;
    let data = target.data().display().to_string();
    if as_json {
        return output::json(&json!({
            "cluster": cluster, "slot": slot, "time": time, "data": data, "addr": addr,
            "partition": partition.map_or_else(|| "/".to_owned(), |own| own.path),
            "replaced": replaced.map(|dir| dir.display().to_string()),
        }));
    }
    let (what, root) = match &partition {
        Some(own) => (
            format!("partition {} ({cluster})", output::plain(&own.path)),
            " --partition-of ROOT_NAMENODES",
        ),
        None => (format!("cluster {cluster}"), ""),
    };
    output::line(&format!("restored {what} as of {time} UTC (slot {slot})"))?;
    if let Some(dir) = replaced {
        output::line(&format!("the previous files are in {}", dir.display()))?;
    }
    let (start, find) = match target.is_up() {
        true => (
            format!("up --mount DIR --data {data}"),
            format!("--data {data}"),
        ),
        false => (
            format!("namenode --data {data} --listen {addr}{root}"),
            format!("--data {data} --namenodes {addr}"),
        ),
    };
    output::line(&format!("start it with: boomfs {start}{insecure}"))?;
    output::line(&format!(
        "then review it with: boomfs restore status {find}{insecure}"
    ))
}
