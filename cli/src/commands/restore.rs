//! `boomfs restore`: builds a new first NameNode from a backup.

mod review;

use crate::credentials::read_authority;
use crate::errors::usage;
use crate::options::parse;
use crate::recovery;
use crate::recovery::target::Target;
use anyhow::{bail, ensure};
use boomfs_io::Io;
use boomfs_io::keyring::{self, AUTHORITY};
use boomfs_namenode::server::recovery::Metadata;
use boomfs_namenode::store::backup::{Backup, Header};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Args {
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
    #[arg(long, value_name = "ADDR", value_parser = parse::namenode)]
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

/// Restores a backup, or reviews a restore.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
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
    recovery::install(&io, &mut target, metadata, key, args.advertise, args.json).await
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
        let own = keyring::read_all(&keyring::default_dir())?;
        ensure!(
            own.is_empty() || own.iter().any(|own| own.authority() == authority),
            "{shown} is a backup of cluster {cluster:016x}, but your certificates belong to another cluster; nothing was changed; to restore it anyway, pass --cluster {cluster:016x}"
        );
    }
    Ok(())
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
    let authority = read_authority(&path)?;
    ensure!(
        authority.fingerprint() == fingerprint,
        "{} is not the CA of the cluster in {shown}; nothing was changed",
        path.display()
    );
    Ok(Some(authority.to_pem()))
}
