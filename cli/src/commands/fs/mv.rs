//! `boomfs fs mv`.

use super::tree::Tree;
use crate::errors::{Tally, usage};
use crate::options::RemotePath;
use anyhow::{Context, bail};
use boomfs_client::Kind;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Sources, then the destination: an existing directory or a new name
    #[arg(value_name = "PATH", required = true, num_args = 2..)]
    paths: Vec<RemotePath>,
    /// Fail if the destination exists
    #[arg(short, long)]
    no_clobber: bool,
    /// Take the last path as the new name, even if it is a directory
    #[arg(short = 'T', long)]
    no_target_directory: bool,
    /// Overwrite an existing destination (the default)
    #[arg(short, long, conflicts_with = "no_clobber")]
    force: bool,
}

/// Renames each source.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let _ = args.force;
    let Some((to, from)) = args.paths.split_last() else {
        return Err(usage("mv requires a source and a destination"));
    };
    let into = !args.no_target_directory
        && tree
            .find(to, true)
            .await?
            .is_some_and(|attr| attr.kind == Kind::Dir);
    if !into && from.len() > 1 {
        bail!(
            "{to}: not a directory; with several sources, the destination must be an existing directory"
        );
    }
    let mut tally = Tally::default();
    for from in from {
        let Some(name) = from.name() else {
            tally.take::<()>(Err(anyhow::anyhow!("/: the root cannot be moved")));
            continue;
        };
        let to = if into { to.join(name) } else { to.clone() };
        let moved = tree
            .client
            .rename(&tree.caller, &from.at(), &to.at(), args.no_clobber, false)
            .await;
        tally.take(moved.with_context(|| format!("{from} to {to}")));
    }
    tally.end()
}
