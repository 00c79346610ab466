//! `boomfs trash restore`: selects the entries of a tree and restores them level by level.

use super::prefix;
use crate::cli::Find;
use crate::failure::Tally;
use crate::fs::RemotePath;
use crate::lost::{each_row, rows};
use crate::{cluster, output};
use anyhow::{Context, anyhow, bail};
use boomfs_client::{At, Attr, Caller, Client, Error, Ino, Kind, SetAttr, errno};
use boomfs_wire::{SetTime, text};
use indicatif::ProgressBar;
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use tokio::task::JoinSet;

/// Commands in flight.
const WINDOW: usize = 128;

/// Arguments of `boomfs trash restore`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Path in the cluster. For a directory, everything deleted below it is restored; existing files are kept
    path: RemotePath,
    /// Restore to this path instead of the original one
    #[arg(long, value_name = "PATH")]
    to: Option<RemotePath>,
    /// Restore the version with this ID from `boomfs trash ls` [default: the one deleted last]
    #[arg(long)]
    id: Option<u64>,
    /// Restore only entries deleted within this time, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = crate::cli::duration)]
    since: Option<Duration>,
    /// Print the totals as a JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub find: Find,
}

/// A deleted name.
#[derive(Debug, Deserialize)]
struct Entry {
    /// Escaped as in query results.
    path: String,
    ino: Ino,
    id: u64,
    deleted: i64,
    parent: Ino,
    parent_mtime: i64,
    is_dir: bool,
}

impl Entry {
    fn depth(&self) -> usize {
        self.path.matches('/').count()
    }
}

pub async fn run(client: &Client, args: &Args) -> anyhow::Result<()> {
    let path = &args.path;
    let related = |variable| {
        let prefix = prefix(path);
        format!("starts_with({variable}, {prefix}) || starts_with({prefix}, {variable})")
    };
    // The contents of a tree that is removed in the background reach the trash in steps.
    let removing = format!(
        "? removing(count<*>) :- detached(Dir), directory_prefix(Dir, Prefix), {};",
        related("Prefix")
    );
    let partitions = crate::partition::under(client, path).await?;
    for (_, partition, _) in &partitions {
        while !rows::<(u64,)>(partition, &removing).await?.is_empty() {
            tracing::info!("waiting until the removal of {path} has finished");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }
    let recent = args.since.map_or(String::new(), |since| {
        format!(", Deleted >= now() - {}", since.as_nanos())
    });
    let query = format!(
        "? entries(Prefix + Name, Ino, Id, Deleted, Parent, Mtime, Saved > 0) :-
            trash_policy(Emptied: Emptied), trashed(Ino, Id, Deleted, Parent, Name, _, Mtime), Deleted > Emptied{recent},
            directory_prefix(Parent, Prefix), Own := Prefix + Name + \"/\", {},
            Saved := count<*> {{ trashed_directory(Ino) }};",
        related("Own")
    );
    let depth = path.steps().count();
    let mut entries = Vec::new();
    for (_, partition, _) in &partitions {
        entries.extend(each_row(partition, &query).await?);
    }
    let entries = select(entries, depth, args.id, args.to.is_some());
    if entries.is_empty() {
        bail!(
            "{path}: no matching entry is in the trash; `boomfs trash ls` lists them by their paths in the cluster"
        );
    }
    let mut restore = Restore {
        client,
        args,
        caller: cluster::caller()?,
        progress: ProgressBar::new(entries.len() as u64),
        directories: HashMap::new(),
        recreated: HashMap::new(),
        tally: Tally::default(),
        restored: 0,
        existing: 0,
    };
    for level in entries.chunk_by(|one, other| one.depth() == other.depth()) {
        restore.level(level).await?;
    }
    restore.finish(&entries).await
}

/// Chooses one version of each path, and sorts them by depth. `entries` are at, below or above the requested path, which
/// has `depth` components. The contents of a directory that was deleted several times come only from the chosen version.
fn select(mut entries: Vec<Entry>, depth: usize, id: Option<u64>, elsewhere: bool) -> Vec<Entry> {
    entries.sort_by_cached_key(|entry| (entry.depth(), Reverse((entry.deleted, entry.id))));
    let (mut paths, mut chosen, mut rejected) = (HashSet::new(), HashSet::new(), HashSet::new());
    entries.retain(|entry| {
        let fits = match entry.depth().cmp(&depth) {
            std::cmp::Ordering::Less => entry.is_dir && !elsewhere,
            std::cmp::Ordering::Equal => id.is_none_or(|id| id == entry.id),
            _ if elsewhere || id.is_some() => chosen.contains(&entry.parent),
            std::cmp::Ordering::Greater => !rejected.contains(&entry.parent),
        };
        let keep = fits && paths.insert(entry.path.clone());
        if entry.is_dir && entry.depth() >= depth {
            let versions = if keep { &mut chosen } else { &mut rejected };
            versions.insert(entry.ino);
        }
        keep
    });
    if entries.last().is_some_and(|entry| entry.depth() < depth) {
        entries.clear();
    }
    entries
}

/// An entry's position in its level, its destination, and the result of restoring it.
type Attempt = (usize, RemotePath, Result<Attr, Error>);

struct Restore<'a> {
    client: &'a Client,
    args: &'a Args,
    caller: Caller,
    progress: ProgressBar,
    /// Destination directories by path. `None` if one is unusable, which has been reported.
    directories: HashMap<Vec<u8>, Option<Ino>>,
    /// The new inode numbers of restored directories, by their old ones.
    recreated: HashMap<Ino, Ino>,
    tally: Tally,
    restored: u64,
    existing: u64,
}

impl Restore<'_> {
    fn destination(&self, entry: &Entry) -> RemotePath {
        let original = RemotePath::from(OsStr::from_bytes(&text::unescape(&entry.path)));
        let Some(to) = &self.args.to else {
            return original;
        };
        let below = original
            .at()
            .path
            .into_iter()
            .skip(self.args.path.steps().count());
        below.fold(to.clone(), |path, name| path.join(&name))
    }

    async fn directory(&mut self, path: &RemotePath) -> Option<Ino> {
        if let Some(known) = self.directories.get(&path.bytes()) {
            return *known;
        }
        let found = match self.client.lookup(&self.caller, &path.at(), false).await {
            Ok(attr) if attr.kind == Kind::Dir => Ok(attr.ino),
            Ok(_) => Err(anyhow!(
                "{path}: exists and is not a directory; move it away or use --to"
            )),
            Err(error) => Err(error).with_context(|| path.to_string()),
        };
        let found = self.progress.suspend(|| self.tally.take(found));
        self.directories.insert(path.bytes(), found);
        found
    }

    async fn level(&mut self, entries: &[Entry]) -> anyhow::Result<()> {
        let mut running = JoinSet::new();
        for (position, entry) in entries.iter().enumerate() {
            let path = self.destination(entry);
            let name = path.name().context("--to must not be the root directory")?;
            let Some(base) = self.directory(&path.parent()).await else {
                if entry.is_dir {
                    self.directories.insert(path.bytes(), None);
                }
                continue;
            };
            let at = At {
                base,
                path: vec![name.clone()],
            };
            let (client, caller) = (self.client.clone(), self.caller.clone());
            let (ino, id) = (entry.ino, entry.id);
            running.spawn(
                async move { (position, path, client.undelete(&caller, ino, id, at).await) },
            );
            if running.len() >= WINDOW
                && let Some(attempt) = running.join_next().await
            {
                self.record(entries, attempt?).await?;
            }
        }
        while let Some(attempt) = running.join_next().await {
            self.record(entries, attempt?).await?;
        }
        Ok(())
    }

    /// Reports a refusal and goes on. Fails if the cluster is unreachable.
    async fn record(&mut self, entries: &[Entry], attempt: Attempt) -> anyhow::Result<()> {
        let (position, path, result) = attempt;
        let entry = entries.get(position).context("no such entry")?;
        let is_requested = entry.depth() == self.args.path.steps().count();
        self.progress.inc(1);
        let error = match result {
            Ok(attr) => {
                self.restored += 1;
                if entry.is_dir {
                    self.directories.insert(path.bytes(), Some(attr.ino));
                    self.recreated.insert(entry.ino, attr.ino);
                }
                return Ok(());
            }
            Err(Error::Refused(failure)) if failure.errno != errno::EEXIST => {
                anyhow!("{path}: {}", failure.message)
            }
            // A directory that exists receives the entries, so an interrupted restore can be repeated.
            Err(Error::Refused(_)) if entry.is_dir => {
                self.directory(&path).await;
                return Ok(());
            }
            Err(Error::Refused(_)) if is_requested => {
                anyhow!("{path}: exists; move it away, or use --to to restore under another name")
            }
            Err(Error::Refused(_)) => {
                self.existing += 1;
                return Ok(());
            }
            Err(error) => {
                return Err(error)
                    .context(format!("{path}: repeat the command to restore the rest"));
            }
        };
        // An existing directory also serves if the caller may not restore the deleted one.
        if entry.is_dir {
            let existing = self.client.lookup(&self.caller, &path.at(), false).await;
            let existing = existing
                .ok()
                .filter(|attr| attr.kind == Kind::Dir)
                .map(|attr| attr.ino);
            self.directories.insert(path.bytes(), existing);
            if existing.is_some() {
                return Ok(());
            }
        }
        self.progress.suspend(|| self.tally.take::<()>(Err(error)));
        Ok(())
    }

    /// Sets each restored directory's mtime to what it was before the first of its entries was deleted.
    async fn finish(self, entries: &[Entry]) -> anyhow::Result<()> {
        let mut mtimes: HashMap<Ino, (i64, i64)> = HashMap::new();
        for entry in entries {
            if let Some(dir) = self.recreated.get(&entry.parent) {
                // The deletions of one batch share a time, and do not run in the order of their IDs.
                let this = (entry.deleted, entry.parent_mtime);
                mtimes
                    .entry(*dir)
                    .and_modify(|first| *first = this.min(*first))
                    .or_insert(this);
            }
        }
        let mut running = JoinSet::new();
        for (base, (_, mtime)) in mtimes {
            let (client, caller) = (self.client.clone(), self.caller.clone());
            let at = At {
                base,
                path: Vec::new(),
            };
            let set = SetAttr {
                mtime: Some(SetTime::At(mtime)),
                ..SetAttr::default()
            };
            // Only the owner may set the time. For other callers it stays that of the restore.
            running.spawn(async move { client.setattr(&caller, &at, set).await.ok() });
            if running.len() >= WINDOW {
                running.join_next().await;
            }
        }
        running.join_all().await;
        self.progress.finish_and_clear();
        let (restored, existing) = (self.restored, self.existing);
        if self.args.json {
            output::json(&serde_json::json!({"restored": restored, "existing": existing}))?;
        } else if existing > 0 {
            output::line(&format!(
                "entries restored: {restored}; left in the trash because their names exist: {existing}"
            ))?;
        } else {
            output::line(&format!("entries restored: {restored}"))?;
        }
        self.tally.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `/a` was deleted twice, as inode 10 with `x` and as inode 20 with `y`. It exists again as inode 30.
    fn selected(depth: usize, id: Option<u64>, elsewhere: bool) -> Vec<u64> {
        let all = [
            ("/a/x", 11, 10, false),
            ("/a", 10, 1, true),
            ("/a/y", 21, 20, false),
            ("/a", 20, 1, true),
            ("/a/y", 31, 30, false),
        ];
        let entries = all
            .into_iter()
            .zip(1..)
            .map(|((path, ino, parent, is_dir), id)| Entry {
                path: path.to_owned(),
                ino: Ino(ino),
                id,
                deleted: 0,
                parent: Ino(parent),
                parent_mtime: 0,
                is_dir,
            });
        let entries = entries.filter(|entry| depth < 2 || entry.path != "/a/y");
        let chosen = select(entries.collect(), depth, id, elsewhere);
        chosen.iter().map(|entry| entry.ino.0).collect()
    }

    #[test]
    fn versions_of_a_directory_are_not_mixed() {
        assert_eq!(selected(1, None, false), [20, 31]);
        assert_eq!(selected(1, None, true), [20, 21]);
        assert_eq!(selected(1, Some(2), false), [10, 11]);
        assert_eq!(selected(1, Some(9), false), [0; 0]);
    }

    #[test]
    fn a_file_brings_back_the_directories_above_it() {
        assert_eq!(selected(2, None, false), [20, 11]);
        assert_eq!(selected(2, None, true), [11]);
        assert_eq!(selected(2, Some(9), false), [0; 0]);
    }
}
