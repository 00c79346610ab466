//! `boomfs trash restore`: selects the entries of a tree and restores them level by level.

use super::copy::Copier;
use super::scope::{partitions_with_entries, prefix};
use super::select::{DeletedEntry, select};
use crate::admin::queries::{about_stored, collect, rows};
use crate::errors::Tally;
use crate::options::{ClusterOptions, RemotePath, parse};
use crate::{host, output};
use anyhow::{Context, anyhow, bail};
use boomfs_client::{At, Attr, Caller, Client, Error, Ino, Kind, SetAttr, errno};
use boomfs_wire::{SetTime, text};
use indicatif::ProgressBar;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use tokio::task::JoinSet;

/// Commands in flight.
const WINDOW: usize = 128;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Path in the cluster. For a directory, everything deleted below it is restored; existing files are kept
    path: RemotePath,
    /// Restore to this path instead of the original one
    #[arg(long, value_name = "PATH")]
    to: Option<RemotePath>,
    /// Restore the version with this ID from `boomfs trash ls` [default: the one deleted last]
    #[arg(long)]
    id: Option<u64>,
    /// Restore only entries deleted within this time, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    since: Option<Duration>,
    /// Print the totals as a JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

pub(crate) async fn run(client: &Client, args: &Args) -> anyhow::Result<()> {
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
    let partitions = partitions_with_entries(client, path).await?;
    for partition in &partitions {
        while !rows::<(u64,)>(partition, &removing).await?.is_empty() {
            tracing::info!("waiting until the removal of {path} has finished");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }
    let recent = args.since.map_or(String::new(), |since| {
        format!(", Hidden > 0 || Deleted >= now() - {}", since.as_nanos())
    });
    let query = format!(
        "? entries(Prefix + Name, Ino, Id, Deleted, Parent, Mtime, Saved > 0, Hidden > 0) :-
            trash_policy(Emptied: Emptied), trashed(Ino, Id, Deleted, Parent, Name, _, Mtime), Deleted > Emptied,
            directory_prefix(Parent, Prefix), Own := Prefix + Name + \"/\", {},
            Saved := count<*> {{ trashed_directory(Ino) }},
            Hidden := count<*> {{ trashed_directory(Ino, Restored: true) }}{recent};",
        related("Own")
    );
    let depth = path.steps().count();
    let mut entries = Vec::new();
    for partition in &partitions {
        entries.extend(collect(partition, about_stored(&query)).await?);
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
        caller: host::caller()?,
        copier: Copier::new(client).await?,
        progress: ProgressBar::new(entries.len() as u64),
        directories: HashMap::new(),
        recreated: HashMap::new(),
        tally: Tally::default(),
        restored: 0,
        copied: 0,
        existing: 0,
    };
    for level in entries.chunk_by(|one, other| one.depth() == other.depth()) {
        restore.level(level).await?;
    }
    restore.finish(&entries).await
}

/// An entry's position in its level, its destination, and the result of restoring it.
type Attempt = (usize, RemotePath, Result<Attr, Error>);

struct Restore<'a> {
    client: &'a Client,
    args: &'a Args,
    caller: Caller,
    copier: Copier,
    progress: ProgressBar,
    /// Destination directories by path. `None` if one is unusable, which has been reported.
    directories: HashMap<Vec<u8>, Option<Ino>>,
    /// The new inode numbers of restored directories, by their old ones.
    recreated: HashMap<Ino, Ino>,
    tally: Tally,
    restored: u64,
    /// The restored entries that were copied from another partition.
    copied: u64,
    existing: u64,
}

impl Restore<'_> {
    fn destination(&self, entry: &DeletedEntry) -> RemotePath {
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
            Err(error) if error.errno() == errno::ENOENT && self.may_create(path) => {
                let base = Box::pin(self.directory(&path.parent())).await?;
                self.create(base, path).await
            }
            found => found,
        };
        let found = match found {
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

    /// Whether a missing directory is created. Those above `--to` must exist.
    fn may_create(&self, path: &RemotePath) -> bool {
        let to = self.args.to.as_ref();
        path.name().is_some() && to.is_none_or(|to| path.steps().any(|step| step == *to))
    }

    /// Creates a directory that is not in the trash. If its original still exists, it gets that one's mode and owner.
    async fn create(&self, base: Ino, path: &RemotePath) -> Result<Attr, Error> {
        let (client, caller) = (self.client, &self.caller);
        let top = self.args.to.as_ref().unwrap_or(&self.args.path);
        let mut original = self.args.path.at();
        original
            .path
            .extend(path.at().path.into_iter().skip(top.steps().count()));
        let original = match self.args.to {
            Some(_) => client.lookup(caller, &original, false).await.ok(),
            None => None,
        };
        let at = At {
            base,
            path: Vec::from_iter(path.name().cloned()),
        };
        let made = client.mkdir(caller, &at, 0o700).await?;
        let Some(original) = original else {
            return Ok(made);
        };
        let is_root = caller.uid == 0;
        let set = SetAttr {
            mode: Some(original.mode | 0o700),
            uid: is_root.then_some(original.uid),
            gid: is_root.then_some(original.gid),
            ..SetAttr::default()
        };
        client.setattr(caller, &at, set).await
    }

    async fn level(&mut self, entries: &[DeletedEntry]) -> anyhow::Result<()> {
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
            if self.copier.is_needed(ino, base) {
                let copy = self.copier.prepare(caller, entry, at).await?;
                running.spawn(async move { (position, path, copy.run().await) });
            } else {
                running.spawn(async move {
                    (position, path, client.undelete(&caller, ino, id, at).await)
                });
            }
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
    async fn record(&mut self, entries: &[DeletedEntry], attempt: Attempt) -> anyhow::Result<()> {
        let (position, path, result) = attempt;
        let entry = entries.get(position).context("no such entry")?;
        let is_requested = entry.depth() == self.args.path.steps().count();
        self.progress.inc(1);
        let error = match result {
            Ok(attr) => {
                self.restored += 1;
                self.copied += u64::from(attr.ino.partition() != entry.ino.partition());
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
    async fn finish(self, entries: &[DeletedEntry]) -> anyhow::Result<()> {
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
        let (restored, copied, existing) = (self.restored, self.copied, self.existing);
        if self.args.json {
            output::json(
                &serde_json::json!({"restored": restored, "existing": existing, "copied": copied}),
            )?;
        } else if existing > 0 {
            output::line(&format!(
                "entries restored: {restored}; left in the trash because their names exist: {existing}"
            ))?;
        } else {
            output::line(&format!("entries restored: {restored}"))?;
        }
        if copied > 0 && !self.args.json {
            output::line(&format!(
                "copied from another partition: {copied}; the originals stay in the trash until they expire"
            ))?;
        }
        self.tally.end()
    }
}
