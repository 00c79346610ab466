//! `boomfs recover`: restarts a cluster from one surviving NameNode, whose data directory may be damaged.

use crate::credentials::read_authority;
use crate::host::Owner;
use crate::options::parse;
use crate::recovery::target::Target;
use crate::recovery::{self, dir_kind};
use anyhow::{Context, ensure};
use boomfs_io::Io;
use boomfs_io::keyring::{AUTHORITY, CERTIFICATE};
use boomfs_namenode::server::recovery::Metadata;
use boomfs_namenode::store::DataDir;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Data directory of the stopped survivor. The other NameNodes of the cluster can never rejoin with their data
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Address under which the NameNode is listed [default: as before]
    #[arg(long, value_name = "ADDR", value_parser = parse::namenode)]
    advertise: Option<String>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Makes a surviving NameNode the only member of its cluster.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let io = Io::real();
    let shown = args.data.display();
    ensure!(
        !dir_kind::is_up(&args.data),
        "{shown} belongs to a `boomfs up`; name the directory of the survivor in it, such as {shown}/namenode-2"
    );
    let accessible = args.data.metadata();
    accessible.with_context(|| format!("cannot access data directory {shown}"))?;
    let mut target = Target::open(&io, &args.data).await?;
    ensure!(
        DataDir::is_made(&io, &args.data).await || !DataDir::is_made(&io, target.first()).await,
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
    let key = has_key.then(|| read_authority(&args.data.join(AUTHORITY)));
    let key = key.transpose()?.map(|authority| authority.to_pem());
    target.lock(&io, true).await?;
    recovery::install(&io, &mut target, metadata, key, args.advertise, args.json).await
}
