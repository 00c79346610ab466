//! `boomfs backup`: writes the metadata of a running cluster to a file.

use crate::cli::Find;
use crate::failure::Tally;
use crate::{cluster, keys, output};
use anyhow::{Context, ensure};
use boomfs_client::{BackupStream, Client, Config, Partition, errno};
use boomfs_io::Io;
use boomfs_namenode::store::backup::Backup;
use serde_json::json;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// How often a download starts over after the leader has changed.
const RESTARTS: usize = 2;
/// The file is synced after this many bytes. One large sync would stall the log of a NameNode on the same disk.
const SYNC_BYTES: usize = 4 << 20;

/// Arguments of `boomfs backup`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The file to write. It is readable only by its owner, and appears once it is complete and verified. Partition
    /// N of a partitioned cluster goes to FILE.N
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace FILE if it exists
    #[arg(short, long)]
    force: bool,
    /// Leave out the private key of the CA; a restore then needs a copy of authority.pem
    #[arg(long)]
    no_key: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    find: Find,
}

/// Backs up each partition, even if another one fails.
pub async fn run(args: Args) -> anyhow::Result<()> {
    check_file(&args.file, args.force)?;
    let client = cluster::observe(&args.find, "backup", false).await?;
    let outcome = back_up_all(&client, &args).await;
    let closed = client.close().await;
    outcome?;
    Ok(closed?)
}

async fn back_up_all(client: &Client, args: &Args) -> anyhow::Result<()> {
    let scope = client.scope().await?;
    let file = |partition: &Partition| {
        let mut file = args.file.clone().into_os_string();
        if scope.len() > 1 && partition.number != 0 {
            file.push(format!(".{}", partition.number));
        }
        PathBuf::from(file)
    };
    scope
        .iter()
        .try_for_each(|(partition, _)| check_file(&file(partition), args.force))?;
    let (mut tally, usual) = (Tally::default(), cluster::config(&args.find, "backup")?);
    for (partition, own) in &scope {
        // The configured addresses may be the only ones that this machine can reach.
        let is_configured = partition.cluster == client.cluster() && args.find.partition.is_none();
        let namenodes = if is_configured {
            &usual.namenodes
        } else {
            &partition.namenodes
        };
        let config = Config {
            namenodes: namenodes.clone(),
            ..usual.clone()
        };
        let done = back_up(own, &config, args, &file(partition), partition).await;
        if scope.len() == 1 {
            return done;
        }
        tally
            .take(done.with_context(|| format!("partition {}", crate::partition::name(partition))));
    }
    tally.end()
}

fn check_file(file: &Path, force: bool) -> anyhow::Result<()> {
    let shown = file.display();
    let there = file.symlink_metadata();
    ensure!(
        there.as_ref().map_or(true, |there| there.is_file()),
        "{shown} is not a regular file; choose another name"
    );
    ensure!(
        there.is_err() || force,
        "{shown} exists; choose another name, or use --force to replace it"
    );
    Ok(())
}

/// Downloads, verifies and stores the backup of one partition.
async fn back_up(
    client: &Client,
    config: &Config,
    args: &Args,
    target: &Path,
    partition: &Partition,
) -> anyhow::Result<()> {
    let unwritable = || format!("cannot write {}", target.display());
    let path = std::path::absolute(target).with_context(unwritable)?;
    let dir = path.parent().unwrap_or(Path::new("/"));
    // A query about files waits until mounts have committed what they completed under a delegation.
    client.query("? usage(Inodes, Blocks);", 1).await?;
    let io = keys::client_io(&args.find).await?;
    let mut restarts = 0..RESTARTS;
    let file = loop {
        // Created with mode 0600.
        let mut file =
            NamedTempFile::with_prefix_in(".boomfs-backup-", dir).with_context(unwritable)?;
        match download(&io, config, args, file.as_file_mut()).await {
            Ok(()) => break file,
            Err(why) if is_interrupted(&why) && restarts.next().is_some() => {
                tracing::warn!("{why:#}; starting over");
            }
            Err(why) => return Err(why),
        }
    };
    let backup = Backup::open(&io, file.path()).await?;
    ensure!(
        backup.header.cluster == partition.cluster,
        "a NameNode of another partition answered; try again"
    );
    let stored = match args.force {
        true => file.persist(&path),
        false => file.persist_noclobber(&path),
    };
    let bytes = stored.with_context(unwritable)?.metadata()?.len();
    io.sync_dir(dir).await.with_context(unwritable)?;
    report(args, target, partition, &backup, bytes)
}

fn is_interrupted(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<boomfs_client::Error>();
    error.is_some_and(|error| error.errno() == errno::ECONNRESET)
}

async fn download(io: &Io, config: &Config, args: &Args, file: &mut File) -> anyhow::Result<()> {
    let unwritable = || format!("cannot write {}", args.file.display());
    let mut stream = BackupStream::open(io, config, !args.no_key).await?;
    let mut unsynced = 0;
    while let Some(bytes) = stream.next().await? {
        file.write_all(&bytes).with_context(unwritable)?;
        unsynced += bytes.len();
        if unsynced >= SYNC_BYTES {
            file.sync_data().with_context(unwritable)?;
            unsynced = 0;
        }
    }
    file.sync_all().with_context(unwritable)
}

fn report(
    args: &Args,
    file: &Path,
    partition: &Partition,
    backup: &Backup,
    bytes: u64,
) -> anyhow::Result<()> {
    let header = &backup.header;
    let (cluster, time) = (
        format!("{:016x}", header.cluster.0),
        output::time(header.taken_ns),
    );
    if args.json {
        return output::json(&json!({
            "file": file.display().to_string(), "cluster": cluster, "slot": header.slot, "time": time,
            "partition": partition.name(), "rows": backup.rows, "bytes": bytes, "key": header.key.is_some(),
        }));
    }
    let owner = match partition.number {
        0 => format!("cluster {cluster}"),
        _ => format!(
            "partition {} ({cluster})",
            crate::partition::name(partition)
        ),
    };
    output::line(&format!(
        "wrote {}: {owner} as of {time} UTC, {} rows, {}",
        file.display(),
        backup.rows,
        output::size(bytes)
    ))?;
    match header.key {
        Some(_) => output::line(
            "the file contains the private key of the CA; protect it like authority.pem",
        ),
        None => Ok(()),
    }
}
