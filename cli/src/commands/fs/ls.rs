//! `boomfs fs ls`.

use super::display;
use super::tree::Tree;
use crate::errors::Tally;
use crate::options::RemotePath;
use crate::output;
use boomfs_client::{Attr, Kind};
use std::io::IsTerminal;

#[derive(clap::Args, Debug)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    /// Files and directories to list
    #[arg(value_name = "PATH", default_value = "/")]
    paths: Vec<RemotePath>,
    /// Also show mode, link count, owner, size and modification time (UTC)
    #[arg(short, long)]
    long: bool,
    /// List subdirectories recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// List directories themselves instead of their contents
    #[arg(short, long)]
    directory: bool,
    /// Show sizes with units, such as 1.5G
    #[arg(short = 'h', long)]
    human: bool,
    /// Accepted for compatibility with ls; hidden files are always listed
    #[arg(short, long)]
    all: bool,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    /// Print one JSON object per entry
    #[arg(long)]
    json: bool,
}

/// Lists each path.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let _ = args.all;
    let mut tally = Tally::default();
    let headed = args.paths.len() > 1 || args.recursive;
    for path in &args.paths {
        tally.take(list(tree, args, path, headed, &mut Tally::default()).await);
    }
    tally.end()
}

async fn list(
    tree: &Tree,
    args: &Args,
    path: &RemotePath,
    headed: bool,
    below: &mut Tally,
) -> anyhow::Result<()> {
    let attr = tree.lookup(path, !args.directory && !args.long).await?;
    // As in ls: a link to a directory is shown itself with -l.
    if attr.kind != Kind::Dir || args.directory {
        return one(tree, args, path, &path.bytes(), &attr).await;
    }
    let mut todo = vec![(path.clone(), attr.ino)];
    let mut first = true;
    while let Some((path, ino)) = todo.pop() {
        if headed && !args.json {
            output::line(&format!("{}{path}:", if first { "" } else { "\n" }))?;
        }
        first = false;
        let Some(entries) = below.take(tree.entries(ino).await) else {
            continue;
        };
        for entry in &entries {
            one(
                tree,
                args,
                &path.join(&entry.name),
                &entry.name,
                &entry.attr,
            )
            .await?;
        }
        if args.recursive {
            let directories = entries
                .iter()
                .rev()
                .filter(|entry| entry.attr.kind == Kind::Dir);
            todo.extend(directories.map(|entry| (path.join(&entry.name), entry.attr.ino)));
        }
    }
    std::mem::take(below).end()
}

async fn one(
    tree: &Tree,
    args: &Args,
    path: &RemotePath,
    name: &[u8],
    attr: &Attr,
) -> anyhow::Result<()> {
    let target = match attr.kind {
        Kind::Symlink if args.long || args.json => {
            Some(tree.client.readlink(&tree.caller, attr.ino).await?)
        }
        _ => None,
    };
    if args.json {
        return output::json(&display::json(&path.bytes(), attr, target.as_deref()));
    }
    let mut line = Vec::new();
    if args.long {
        let size = if args.human {
            output::short_size(attr.size)
        } else {
            attr.size.to_string()
        };
        let owner = format!("{}:{}", attr.uid, attr.gid);
        let (mode, time) = (
            display::mode(attr.kind, attr.mode),
            output::time(attr.mtime_ns),
        );
        line.extend(
            format!("{mode} {:>3} {owner:<11} {size:>12} {time} ", attr.nlink).into_bytes(),
        );
    }
    line.extend(printed(name));
    if let Some(target) = target {
        line.extend(b" -> ");
        line.extend(printed(&target));
    }
    line.push(b'\n');
    output::raw(&line)
}

/// The bytes of a name. On a terminal, control characters are replaced.
fn printed(name: &[u8]) -> Vec<u8> {
    if std::io::stdout().is_terminal() {
        return output::plain(&String::from_utf8_lossy(name)).into_bytes();
    }
    name.to_vec()
}
