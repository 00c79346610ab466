//! `boomfs backup`: writes the metadata of a running cluster to a file.

mod files;

use crate::admin::{detached, partitions, queries};
use crate::errors::Tally;
use crate::options::ClusterOptions;
use crate::{connection, credentials, output};
use anyhow::{Context, ensure};
use boomfs_client::{BackupStream, Client, Config, Partition, errno};
use boomfs_io::Io;
use boomfs_namenode::store::backup::Backup;
use serde_json::json;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

/// How often a download starts over after the leader has changed.
const RESTARTS: usize = 2;
/// The file is synced after this many bytes. One large sync would stall the log of a NameNode on the same disk.
const SYNC_BYTES: usize = 4 << 20;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// The file to write. It is readable only by its owner, and appears once it is complete and verified. Partition
    /// N of a partitioned cluster goes to FILE.N; with --partition, only if FILE is the backup of the root partition
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace FILE if it exists, unless it is the backup of another cluster or partition
    #[arg(short, long)]
    force: bool,
    /// Leave out the private key of the CA; a restore then needs a copy of authority.pem
    #[arg(long)]
    no_key: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

/// Backs up each partition, even if another one fails.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    // With --partition, the name depends on the cluster.
    if args.cluster.partition.is_none() {
        files::check_free(&args.file, args.force)?;
    }
    let client = connection::observe(&args.cluster, "backup", false).await?;
    let outcome = back_up_all(&client, &args).await;
    if outcome.is_ok() {
        detached::mention(&client).await;
    }
    connection::close(&client, outcome).await
}

async fn back_up_all(client: &Client, args: &Args) -> anyhow::Result<()> {
    let (io, scope) = (Io::real(), client.scope().await?);
    let all = client.partitions().await?;
    let root = all.first().map_or(client.cluster(), |root| root.cluster);
    let mut names = Vec::new();
    for (partition, _) in &scope {
        let name = files::name(&io, &args.file, partition, root, scope.len() == 1).await?;
        files::check(&io, &name, partition, args.force).await?;
        names.push(name);
    }
    let mut tally = Tally::default();
    for ((partition, own), name) in scope.iter().zip(&names) {
        let done = back_up(own, args, name, partition).await;
        if scope.len() == 1 {
            return done;
        }
        tally.take(done.with_context(|| format!("partition {}", partitions::name(partition))));
    }
    tally.end()
}

/// Downloads, verifies and stores the backup of one partition.
async fn back_up(
    client: &Client,
    args: &Args,
    target: &Path,
    partition: &Partition,
) -> anyhow::Result<()> {
    let unwritable = || format!("cannot write {}", target.display());
    let path = std::path::absolute(target).with_context(unwritable)?;
    let dir = path.parent().unwrap_or(Path::new("/"));
    queries::flush_mounts(client).await?;
    let io = credentials::client_io(&args.cluster).await?;
    let mut restarts = 0..RESTARTS;
    let file = loop {
        let config = Config {
            namenodes: client.namenodes(),
            ..connection::config(&args.cluster, "backup")?
        };
        let mut file = files::temporary(dir).with_context(unwritable)?;
        match download(&io, &config, args, file.as_file_mut()).await {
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
    // Another backup may have taken the name meanwhile.
    files::check(&io, target, partition, args.force).await?;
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
        _ => format!("partition {} ({cluster})", partitions::name(partition)),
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
