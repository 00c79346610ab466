//! `boomfs fs setec`.

use super::tree::Tree;
use crate::admin::progress::follow;
use crate::admin::queries::{flush_mounts, optional_rows, status_rows};
use crate::errors::Tally;
use crate::log::note;
use crate::options::RemotePath;
use crate::output;
use anyhow::{Context, ensure};
use boomfs_client::{Attr, Client, ErasureCode, Ino, Kind, Op};
use boomfs_wire::text::literal;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Data and parity parts, such as 6+3; `none` for replicas; or `inherit` to follow the parent directory
    #[arg(value_name = "CODE", value_parser = setting)]
    code: Setting,
    /// Files, or directories for all present and future files below them
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<RemotePath>,
    /// Wait until the blocks of closed files are converted; the cluster continues the work in any case
    #[arg(long)]
    wait: bool,
    /// With --wait, print one JSON object per report
    #[arg(long, requires = "wait")]
    json: bool,
}

#[derive(Clone, Copy, Debug)]
struct Setting(Option<ErasureCode>);

fn setting(text: &str) -> Result<Setting, &'static str> {
    let numbers = |(data, parity): (&str, &str)| {
        Some(ErasureCode {
            data: data.trim().parse().ok()?,
            parity: parity.trim().parse().ok()?,
        })
    };
    match text.trim().to_ascii_lowercase().as_str() {
        "inherit" => Ok(Setting(None)),
        "none" => Ok(Setting(Some(ErasureCode::NONE))),
        other => match other.split_once('+').and_then(numbers) {
            Some(code) if code.is_valid() => Ok(Setting(Some(code))),
            _ => Err(
                "must be none, inherit, or DATA+PARITY with 2 to 16 data parts and 1 to 8 parity parts",
            ),
        },
    }
}

/// The blocks below a path.
#[derive(Default, Deserialize, PartialEq, Serialize)]
struct Progress {
    coded: u64,
    /// Not coded, nor about to be.
    replicated: u64,
    left: u64,
    /// To be converted after their files are closed.
    open: u64,
    /// To be converted if their DataNodes return.
    missing: u64,
    /// The causes of recent failures.
    errors: Vec<String>,
    #[serde(skip)]
    lacks_space: bool,
}

const BLOCKS: &str = "tree(Ino) :- tree(Dir), dentry(Dir, _, Ino);
    used(Block) :- tree(Ino), fileblock(Ino, _, Block);";

/// Has a row if a block of the tree does not fit, and none has for 10 s, in which deleted files free their space.
const SHORTAGE: &str = "? r(Since) :- conversion_shortage(Since, At), At - Since >= 10s,
    refused_conversion(Block), used(Block);";

const PROGRESS: &str = "due(Block) :- used(Block), pending_conversion(Block);
    gone(Block) :- due(Block), replicas(Block, 0);
    busy(Block) :- due(Block), Now := now(), is_being_written(Block, Now), notin gone(Block);
    left(Block) :- due(Block), notin gone(Block), notin busy(Block);
    left(Block) :- used(Block), stripe(Block), outdated_replica(Block);
    ? r(Coded, Replicated, Left, Open, Missing, Errors) :-
        Coded := count<*> { used(Block), stripe(Block), notin due(Block), notin left(Block) },
        Replicated := count<*> { used(Block), notin stripe(Block), notin due(Block) },
        Left := count<*> { left(_) }, Open := count<*> { busy(_) }, Missing := count<*> { gone(_) },
        Errors := least<1, Cause> { left(Block), coding_error(Block, Cause) };";

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} block(s) coded, {} replicated, {} left to convert",
            self.coded, self.replicated, self.left
        )?;
        if self.open > 0 {
            write!(f, ", {} being written", self.open)?;
        }
        match self.errors.first() {
            Some(cause) => write!(f, "; retrying after: {}", output::plain(cause)),
            None => Ok(()),
        }
    }
}

/// Sets the code of each path.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let (mut tally, mut tops) = (Tally::default(), Vec::new());
    for path in &args.paths {
        tally.take(set(tree, args, path, &mut tops).await);
    }
    if args.wait && !tops.is_empty() {
        tally.take(wait(&tops, args.json).await);
    }
    tally.end()
}

/// A partition does not know the settings above it, so those below the path get one of their own.
async fn set(
    tree: &Tree,
    args: &Args,
    path: &RemotePath,
    tops: &mut Vec<(Client, Ino)>,
) -> anyhow::Result<()> {
    let (client, code) = (&tree.client, args.code.0);
    let top = tree.lookup(path, true).await?;
    let mut inodes = vec![top.ino];
    let mut prefix = path.bytes();
    prefix.extend((prefix != b"/").then_some(b'/'));
    let partitions = client.partitions().await?;
    let below = partitions
        .iter()
        .filter(|partition| partition.number != 0 && partition.path.starts_with(&prefix));
    inodes.extend(below.map(|partition| partition.root));
    if client.is_restricted() && partitions.len() > 1 && top.kind == Kind::Dir {
        note!(
            "boomfs: warning: this certificate cannot list partitions; any below {path} need a `setec` of their own"
        );
    }
    for ino in inodes {
        let watched = match (args.wait, client.is_restricted()) {
            (false, _) => None,
            (true, true) => Some(find_in_queries(client, path, &top).await?),
            (true, false) => {
                // The top directory of a partition has an inode number of its parent.
                let own = partitions.iter().find(|partition| partition.root == ino);
                let number = own.map_or(ino.partition(), |own| own.number);
                Some((client.select(number).await?, ino))
            }
        };
        let set = client
            .command(&tree.caller, Op::SetErasureCode { ino, code })
            .await;
        set.with_context(|| format!("cannot set the erasure code of {path}"))?;
        if let Some((client, ino)) = watched {
            flush_mounts(&client).await?;
            tops.push((client, ino));
        }
    }
    Ok(())
}

/// A restricted certificate sees opaque inode numbers, and may have another root than queries.
async fn find_in_queries(
    client: &Client,
    path: &RemotePath,
    top: &Attr,
) -> anyhow::Result<(Client, Ino)> {
    let client = client.select_inode(top.ino).await?;
    let query = format!(
        "? r(Ino) :- fqpath({}, Ino), inode(Ino, Crtime: {});",
        literal(&path.bytes()),
        top.crtime_ns
    );
    let found = optional_rows::<(u64,)>(&client, &query).await?.pop();
    let (ino,) = found.with_context(|| {
        format!(
            "cannot wait for {path}: that needs a certificate that may query, and the path as queries show it; \
             repeat the command without --wait"
        )
    })?;
    Ok((client, Ino(ino)))
}

async fn wait(tops: &[(Client, Ino)], json: bool) -> anyhow::Result<()> {
    let poll = async || {
        let mut all = Progress::default();
        for (client, ino) in tops {
            let in_tree = |query| format!("tree({ino}); {BLOCKS} {query}");
            for one in status_rows::<Progress>(client, &in_tree(PROGRESS)).await? {
                all.coded += one.coded;
                all.replicated += one.replicated;
                all.left += one.left;
                all.open += one.open;
                all.missing += one.missing;
                if one.left > 0 {
                    let shortage = optional_rows::<(i64,)>(client, &in_tree(SHORTAGE)).await?;
                    all.lacks_space |= !shortage.is_empty();
                }
                all.errors.extend(one.errors);
            }
        }
        Ok(all)
    };
    let last = follow(json, poll, |now| now.left == 0 || now.lacks_space).await?;
    ensure!(
        !last.lacks_space,
        "{} block(s) cannot be converted, because that would take the space that is reserved for writers; they follow \
         when you remove files or add DataNodes",
        last.left
    );
    ensure!(
        last.missing == 0,
        "{} block(s) cannot be converted, because they cannot be read; see `boomfs fsck`",
        last.missing
    );
    Ok(())
}
