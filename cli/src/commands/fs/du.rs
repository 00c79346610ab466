//! `boomfs fs du`.

use super::display;
use super::tree::Tree;
use crate::errors::Tally;
use crate::options::RemotePath;
use crate::output;
use anyhow::Context;
use boomfs_client::{Attr, Ino, Kind, unescape};
use serde_json::json;
use std::collections::{BTreeMap, HashSet};

#[derive(clap::Args, Debug)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    /// Files and directories to measure
    #[arg(value_name = "PATH", default_value = "/")]
    paths: Vec<RemotePath>,
    /// Show only a total for each PATH
    #[arg(short, long)]
    summarize: bool,
    /// Show sizes with units, such as 1.5G, instead of in KiB
    #[arg(short = 'h', long, conflicts_with = "bytes")]
    human: bool,
    /// Show apparent sizes in bytes instead of allocated space
    #[arg(short, long)]
    bytes: bool,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

/// Prints disk usage.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let mut tally = Tally::default();
    // As in du(1), a file with several hard links counts once.
    let mut seen = HashSet::new();
    for path in &args.paths {
        tally.take(measure(tree, args, path, &mut seen).await);
    }
    tally.end()
}

#[derive(Clone, Copy, Default)]
struct Usage {
    /// Sparse files can add up to more than 64 bits.
    length: u128,
    allocated: u64,
    files: u64,
    directories: u64,
}

impl Usage {
    fn of(attr: &Attr) -> Usage {
        let is_dir = attr.kind == Kind::Dir;
        let length = if attr.kind == Kind::File {
            attr.size.into()
        } else {
            0
        };
        Usage {
            length,
            allocated: attr.allocated,
            files: u64::from(!is_dir),
            directories: u64::from(is_dir),
        }
    }

    fn add(&mut self, other: Usage) {
        self.length += other.length;
        self.allocated = self.allocated.saturating_add(other.allocated);
        self.files += other.files;
        self.directories += other.directories;
    }
}

struct Directory {
    path: RemotePath,
    parent: Option<usize>,
    sum: Usage,
}

async fn measure(
    tree: &Tree,
    args: &Args,
    path: &RemotePath,
    seen: &mut HashSet<Ino>,
) -> anyhow::Result<()> {
    let attr = tree.lookup(path, false).await?;
    if attr.kind != Kind::Dir {
        return print(args, path, Usage::of(&attr), display::kind(attr.kind));
    }
    if let Some(mut directories) = from_totals(tree, args, path, &attr).await {
        while let Some((path, sum)) = directories.pop() {
            print(args, &path, sum, "dir")?;
        }
        return Ok(());
    }
    let mut tally = Tally::default();
    let mut directories: Vec<Directory> = Vec::new();
    let mut todo = vec![(path.clone(), attr, None)];
    while let Some((path, attr, parent)) = todo.pop() {
        let at = directories.len();
        let mut sum = Usage::of(&attr);
        let entries = tree
            .entries(attr.ino)
            .await
            .with_context(|| path.to_string());
        for entry in tally.take(entries).unwrap_or_default() {
            if entry.attr.kind == Kind::Dir {
                todo.push((path.join(&entry.name), entry.attr, Some(at)));
            } else if entry.attr.nlink < 2 || seen.insert(entry.attr.ino) {
                sum.add(Usage::of(&entry.attr));
            }
        }
        directories.push(Directory { path, parent, sum });
    }
    // Children were pushed in order and taken from the end: backwards, they come in order and before their parents.
    while let Some(directory) = directories.pop() {
        if let Some(parent) = directory.parent.and_then(|at| directories.get_mut(at)) {
            parent.sum.add(directory.sum);
        }
        if !args.summarize || directory.parent.is_none() {
            print(args, &directory.path, directory.sum, "dir")?;
        }
    }
    tally.end()
}

/// The lines to print, last first, from the totals that the NameNode maintains.
async fn from_totals(
    tree: &Tree,
    args: &Args,
    path: &RemotePath,
    dir: &Attr,
) -> Option<Vec<(RemotePath, Usage)>> {
    // Among several lines, a hard-linked file counts only where a walk finds it first.
    let directories = match (args.summarize, args.paths.len()) {
        (true, 1) => "Below := Dir",
        (true, _) => "Below := Dir, notin linked_directory(Dir, Dir)",
        (false, _) => "notin linked_directory(Dir, Dir), subdirectory(Dir, Below)",
    };
    let rule = format!(
        "r(Below, Parent, Names, Bytes - Special, Allocated, Files, Dirs) :- {directories}, dirstat(Below, Parent), \
         Names := list<Name> {{ dentry(_, Name, Below) }}, distinct_usage(Below, Files, Dirs, Bytes, Allocated, Special)"
    );
    let mut todo = Vec::new();
    let mut children: BTreeMap<u64, BTreeMap<Vec<u8>, (u64, Usage)>> = BTreeMap::new();
    for row in tree.client.query_totals(&tree.caller, dir, &rule).await? {
        let (ino, parent, names, length, allocated, files, directories): (
            u64,
            u64,
            Vec<String>,
            _,
            _,
            _,
            _,
        ) = serde_json::from_str(&row).ok()?;
        let sum = Usage {
            length,
            allocated,
            files,
            directories,
        };
        if ino == dir.ino.0 {
            todo.push((path.clone(), ino, sum));
        } else {
            let name = unescape(names.first()?);
            children.entry(parent).or_default().insert(name, (ino, sum));
        }
    }
    let mut lines = Vec::new();
    while let Some((path, ino, sum)) = todo.pop() {
        let below = children.remove(&ino).unwrap_or_default().into_iter();
        todo.extend(below.map(|(name, (ino, sum))| (path.join(&name), ino, sum)));
        lines.push((path, sum));
    }
    Some(lines).filter(|lines| !lines.is_empty())
}

fn print(args: &Args, path: &RemotePath, sum: Usage, kind: &str) -> anyhow::Result<()> {
    if args.json {
        let size = u64::try_from(sum.length).ok();
        let size = size
            .with_context(|| format!("{path}: its files add up to 16 EiB or more; omit --json"))?;
        return output::json(&json!({
            "path": path.to_string(), "kind": kind, "size": size, "allocated": sum.allocated,
            "files": sum.files, "directories": sum.directories,
        }));
    }
    let size = match (args.bytes, args.human) {
        (true, _) => sum.length.to_string(),
        (false, true) => output::short_size(sum.allocated),
        (false, false) => sum.allocated.div_ceil(1024).to_string(),
    };
    output::line(&format!("{size}\t{path}"))
}
