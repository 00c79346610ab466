//! `boomfs fs cat`.

use super::copy::CHUNK;
use super::display;
use super::tree::Tree;
use crate::errors::Tally;
use crate::options::RemotePath;
use anyhow::{Context, bail};
use boomfs_client::Kind;
use bytes::Bytes;
use std::io::{ErrorKind, Write};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Files to print
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<RemotePath>,
}

/// Writes the files to stdout.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let mut tally = Tally::default();
    for path in &args.paths {
        if tally.take(print(tree, path).await) == Some(Stdout::Closed) {
            break;
        }
    }
    tally.end()
}

/// Whether stdout still has a reader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stdout {
    Open,
    Closed,
}

/// Prints a file.
pub(crate) async fn print(tree: &Tree, path: &RemotePath) -> anyhow::Result<Stdout> {
    let attr = tree.lookup(path, true).await?;
    if attr.kind != Kind::File {
        bail!(
            "{path}: not a regular file (type: {})",
            display::kind(attr.kind)
        );
    }
    let reader = tree
        .client
        .open_read(attr.ino)
        .await
        .with_context(|| path.to_string())?;
    tree.client.note_read(attr.ino, None);
    let mut offset = 0;
    loop {
        let bytes = reader
            .read_at(offset, CHUNK)
            .await
            .with_context(|| path.to_string())?;
        if bytes.is_empty() {
            return Ok(Stdout::Open);
        }
        offset += bytes.len() as u64;
        match tokio::task::spawn_blocking(move || write(&bytes)).await? {
            Err(why) if why.kind() == ErrorKind::BrokenPipe => return Ok(Stdout::Closed),
            written => written.context("cannot write to stdout")?,
        }
    }
}

fn write(bytes: &Bytes) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}
