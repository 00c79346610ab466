//! `boomfs backup`: writes the metadata of a running cluster to a file.

use crate::cli::Find;
use crate::{cluster, keys, output};
use anyhow::{Context, ensure};
use boomfs_client::{BackupStream, Config, errno};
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
    /// The file to write. It is readable only by its owner, and appears once it is complete and verified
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

/// Downloads, verifies and stores a backup.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let shown = args.file.display();
    let unwritable = || format!("cannot write {shown}");
    let path = std::path::absolute(&args.file).with_context(unwritable)?;
    match path.symlink_metadata() {
        Ok(there) if !there.is_file() => {
            anyhow::bail!("{shown} is not a regular file; choose another name")
        }
        there => ensure!(
            there.is_err() || args.force,
            "{shown} exists; choose another name, or use --force to replace it"
        ),
    }
    let dir = path.parent().unwrap_or(Path::new("/"));

    // A query about files waits until mounts have committed what they completed under a delegation.
    let client = cluster::observe(&args.find, "backup", false).await?;
    let flushed = client.query("? usage(Inodes, Blocks);", 1).await;
    client.close().await?;
    flushed?;

    let io = keys::client_io(&args.find).await?;
    let config = cluster::config(&args.find, "backup")?;
    let mut restarts = 0..RESTARTS;
    let file = loop {
        // Created with mode 0600.
        let mut file =
            NamedTempFile::with_prefix_in(".boomfs-backup-", dir).with_context(unwritable)?;
        match download(&io, &config, &args, file.as_file_mut()).await {
            Ok(()) => break file,
            Err(why) if is_interrupted(&why) && restarts.next().is_some() => {
                tracing::warn!("{why:#}; starting over");
            }
            Err(why) => return Err(why),
        }
    };
    let backup = Backup::open(&io, file.path()).await?;
    let stored = match args.force {
        true => file.persist(&path),
        false => file.persist_noclobber(&path),
    };
    let bytes = stored.with_context(unwritable)?.metadata()?.len();
    io.sync_dir(dir).await.with_context(unwritable)?;
    report(&args, &backup, bytes)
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

fn report(args: &Args, backup: &Backup, bytes: u64) -> anyhow::Result<()> {
    let header = &backup.header;
    let (cluster, time) = (
        format!("{:016x}", header.cluster.0),
        output::time(header.taken_ns),
    );
    if args.json {
        return output::json(&json!({
            "file": args.file.display().to_string(), "cluster": cluster, "slot": header.slot, "time": time,
            "rows": backup.rows, "bytes": bytes, "key": header.key.is_some(),
        }));
    }
    output::line(&format!(
        "wrote {}: cluster {cluster} as of {time} UTC, {} rows, {}",
        args.file.display(),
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
