//! `boomfs fs mkdir`.

use super::chmod;
use super::tree::{Tree, own_umask};
use crate::errors::Tally;
use crate::options::RemotePath;
use anyhow::{Context, bail};
use boomfs_client::{Kind, errno};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Directories to create
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<RemotePath>,
    /// Create missing parent directories, and accept existing directories
    #[arg(short, long)]
    parents: bool,
    /// Octal permissions, such as 0755 [default: 0777 minus the umask]
    #[arg(short, long, value_name = "MODE", value_parser = chmod::octal)]
    mode: Option<u32>,
}

/// Creates directories.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let default = 0o777 & !own_umask();
    let mut tally = Tally::default();
    for path in &args.paths {
        let mode = args.mode.unwrap_or(default);
        tally.take(if args.parents {
            with_parents(tree, path, mode, default).await
        } else {
            tree.client
                .mkdir(&tree.caller, &path.at(), mode)
                .await
                .map(|_| ())
                .with_context(|| path.to_string())
        });
    }
    tally.end()
}

async fn with_parents(
    tree: &Tree,
    path: &RemotePath,
    mode: u32,
    default: u32,
) -> anyhow::Result<()> {
    for step in path.steps() {
        let mode = if step == *path { mode } else { default | 0o300 };
        match tree.client.mkdir(&tree.caller, &step.at(), mode).await {
            Ok(_) => {}
            Err(why) if why.errno() == errno::EEXIST => {
                if tree.lookup(&step, true).await?.kind != Kind::Dir {
                    bail!("{step}: exists and is not a directory");
                }
            }
            // An existing directory is usable even if its parent is not writable.
            Err(why) => match tree.find(&step, true).await {
                Ok(Some(attr)) if attr.kind == Kind::Dir => {}
                _ => return Err(why).with_context(|| step.to_string()),
            },
        }
    }
    Ok(())
}
