//! Makes a tree equal to another by sharing blocks, for `fs clone` and `snapshot restore`. It is not atomic, but an
//! interrupted restore can be repeated.

use crate::options::RemotePath;
use anyhow::Context;
use boomfs_client::{
    At, Attr, Caller, Client, CreateFile, Error, Ino, Kind, Name, SetAttr, SetTime, errno,
};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use tokio::task::JoinSet;

/// The files that are cloned at once.
const CONCURRENT: usize = 128;
/// How often, and after what pause, the items that exceed a quota are tried again without any of them fitting.
const QUOTA_ATTEMPTS: usize = 4;
const QUOTA_PAUSE: Duration = Duration::from_secs(1);

/// One name that must become like `source`.
struct Item {
    source: Attr,
    at: At,
    /// What the name is now.
    existing: Option<Attr>,
    path: RemotePath,
}

/// The progress of [`Cloner::mirror`].
#[derive(Default)]
struct Walk {
    changed: u64,
    /// Each directory of the source, and what it has become.
    directories: Vec<(Attr, Ino, RemotePath)>,
    /// The inodes that files with several names have become.
    linked: HashMap<Ino, Ino>,
    /// An item that exceeds a quota may fit later: other entries are yet to be removed, or are freed in the background.
    may_free_space: bool,
    over_quota: Vec<Item>,
}

impl Walk {
    fn record(&mut self, item: Item, changed: anyhow::Result<u64>) -> anyhow::Result<()> {
        let is_over_quota = |error: &Error| error.errno() == errno::EDQUOT;
        match changed {
            Ok(count) => self.changed += count,
            Err(why) if self.may_free_space && why.downcast_ref().is_some_and(is_over_quota) => {
                self.over_quota.push(item);
            }
            Err(why) => return Err(why.context(item.path.to_string())),
        }
        Ok(())
    }
}

/// A client, and the identity that its requests carry.
#[derive(Clone)]
pub struct Cloner {
    pub client: Client,
    pub caller: Caller,
}

/// Whether a live inode is the one that a snapshot has, whose number there has the same low bits.
fn is_same_inode(past: &Attr, live: &Attr) -> bool {
    past.ino.0 as u32 == live.ino.0 as u32
        && (past.crtime_ns, past.kind) == (live.crtime_ns, live.kind)
}

fn inode(base: Ino) -> At {
    let path = Vec::new();
    At { base, path }
}

impl Cloner {
    /// Makes `path` a copy of `source`, and deletes what the source lacks. Returns the number of entries changed.
    pub async fn mirror(&self, source: Attr, path: &RemotePath) -> anyhow::Result<u64> {
        let top = Item {
            source,
            at: path.at(),
            existing: self
                .find(&path.at())
                .await
                .with_context(|| path.to_string())?,
            path: path.clone(),
        };
        let mut walk = Walk {
            may_free_space: top.existing.is_some(),
            ..Walk::default()
        };
        self.visit(&mut walk, vec![top]).await?;
        let mut attempts = 0;
        while !walk.over_quota.is_empty() {
            tokio::time::sleep(QUOTA_PAUSE).await;
            let (mut items, before) = (std::mem::take(&mut walk.over_quota), walk.changed);
            for item in &mut items {
                item.existing = self.find(&item.at).await?;
            }
            walk.may_free_space = attempts < QUOTA_ATTEMPTS;
            self.visit(&mut walk, items).await?;
            attempts = if walk.changed > before {
                0
            } else {
                attempts + 1
            };
        }
        // Last, because new entries change the times, and a mode may forbid them.
        for (source, ino, path) in walk.directories.iter().rev() {
            let set = self.attributes(source, *ino).await;
            set.with_context(|| path.to_string())?;
        }
        Ok(walk.changed)
    }

    async fn find(&self, at: &At) -> anyhow::Result<Option<Attr>> {
        match self.client.lookup(&self.caller, at, false).await {
            Err(error) if error.errno() == errno::ENOENT => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    /// Handles items and all that is below them.
    async fn visit(&self, walk: &mut Walk, mut left: Vec<Item>) -> anyhow::Result<()> {
        let mut running = JoinSet::new();
        while let Some(item) = left.pop() {
            if item.source.kind == Kind::Dir {
                let changed = self
                    .directory(&item, &mut left)
                    .await
                    .map(|(ino, removed)| {
                        walk.directories
                            .push((item.source.clone(), ino, item.path.clone()));
                        removed + u64::from(item.existing.as_ref().is_none_or(|old| old.ino != ino))
                    });
                walk.record(item, changed)?;
            } else if item.source.nlink > 1 {
                let changed = self.linked(&item, &mut walk.linked).await;
                walk.record(item, changed.map(u64::from))?;
            } else {
                let cloner = self.clone();
                running.spawn(async move { (cloner.file(&item).await, item) });
            }
            while running.len() >= CONCURRENT || left.is_empty() && !running.is_empty() {
                if let Some((done, item)) = running.join_next().await.transpose()? {
                    walk.record(item, done.map(|(_, is_changed)| u64::from(is_changed)))?;
                }
            }
        }
        Ok(())
    }

    async fn entries(&self, dir: Ino) -> anyhow::Result<BTreeMap<Name, Attr>> {
        let (mut all, mut after) = (BTreeMap::new(), 0);
        loop {
            let (_, page, end) = self.client.readdir(&self.caller, dir, after, 1024).await?;
            after = page.last().map_or(after, |entry| entry.cookie);
            all.extend(page.into_iter().map(|entry| (entry.name, entry.attr)));
            if end {
                return Ok(all);
            }
        }
    }

    async fn remove(&self, at: &At, attr: &Attr) -> anyhow::Result<()> {
        match attr.kind {
            Kind::Dir => self.client.remove_tree(&self.caller, at).await?,
            _ => _ = self.client.unlink(&self.caller, at).await?,
        }
        Ok(())
    }

    /// Provides the directory and queues its entries. Returns it, and the number of entries removed from it.
    async fn directory(&self, item: &Item, left: &mut Vec<Item>) -> anyhow::Result<(Ino, u64)> {
        let wanted = self.entries(item.source.ino).await?;
        let (base, mut present) = match &item.existing {
            Some(dir) if dir.kind == Kind::Dir => (dir.ino, self.entries(dir.ino).await?),
            other => {
                if let Some(other) = other {
                    self.remove(&item.at, other).await?;
                }
                let made = self.client.mkdir(&self.caller, &item.at, 0o700).await?;
                (made.ino, BTreeMap::new())
            }
        };
        let at = |name: Name| At {
            base,
            path: vec![name],
        };
        left.extend(wanted.into_iter().map(|(name, source)| Item {
            source,
            existing: present.remove(&name),
            path: item.path.join(&name),
            at: at(name),
        }));
        for (name, attr) in &present {
            let removed = self.remove(&at(name.clone()), attr).await;
            removed.with_context(|| item.path.join(name).to_string())?;
        }
        Ok((base, present.len() as u64))
    }

    /// A file with several names. `linked` has the inodes that such files have become.
    async fn linked(&self, item: &Item, linked: &mut HashMap<Ino, Ino>) -> anyhow::Result<bool> {
        let Some(ino) = linked.get(&item.source.ino).copied() else {
            let (ino, is_changed) = self.file(item).await?;
            linked.insert(item.source.ino, ino);
            return Ok(is_changed);
        };
        match &item.existing {
            Some(old) if old.ino == ino => return Ok(false),
            Some(old) => self.remove(&item.at, old).await?,
            None => {}
        }
        self.client.link(&self.caller, ino, &item.at).await?;
        Ok(true)
    }

    /// Anything but a directory. A file that still exists keeps its inode. Also returns whether it had to change.
    async fn file(&self, item: &Item) -> anyhow::Result<(Ino, bool)> {
        let (client, caller, source) = (&self.client, &self.caller, &item.source);
        let same = item
            .existing
            .as_ref()
            .filter(|old| is_same_inode(source, old));
        let ino = match same {
            Some(old) if (old.ctime_ns, old.contents) == (source.ctime_ns, source.contents) => {
                return Ok((old.ino, false));
            }
            Some(old) => old.ino,
            None => self.replace(item).await?,
        };
        if source.kind == Kind::File
            && same.map_or(source.size > 0, |old| old.contents != source.contents)
        {
            client.clone_file(caller, source.ino, ino).await?;
        }
        self.attributes(source, ino).await?;
        Ok((ino, true))
    }

    async fn replace(&self, item: &Item) -> anyhow::Result<Ino> {
        let (client, caller, source) = (&self.client, &self.caller, &item.source);
        if let Some(old) = &item.existing {
            self.remove(&item.at, old).await?;
        }
        if source.kind == Kind::Symlink {
            let target = client.readlink(caller, source.ino).await?;
            return Ok(client.symlink(caller, &item.at, &target).await?.ino);
        }
        let file = CreateFile {
            kind: source.kind,
            rdev: source.rdev,
            exclusive: true,
            block_size: source.block_size,
            replication: source.replication,
            ..CreateFile::file(0o600)
        };
        Ok(client.create(caller, &item.at, file).await?.ino)
    }

    /// Sets what differs. Only root can give files away, so others own their copies.
    async fn attributes(&self, source: &Attr, ino: Ino) -> anyhow::Result<()> {
        let (client, caller) = (&self.client, &self.caller);
        let mut now = client.getattr(caller, ino).await?;
        if caller.uid == 0 && (now.uid, now.gid) != (source.uid, source.gid) {
            let owner = SetAttr {
                uid: Some(source.uid),
                gid: Some(source.gid),
                ..SetAttr::default()
            };
            now = client.setattr(caller, &inode(ino), owner).await?;
        }
        if source.extended || now.extended {
            let wanted = client.xattrs(caller, source.ino).await?;
            let present = client.xattrs(caller, ino).await?;
            for (name, _) in &present {
                if wanted.iter().all(|(other, _)| other != name) {
                    now = client.set_xattr(caller, ino, name, None, None).await?;
                }
            }
            for (name, value) in wanted.into_iter().filter(|one| !present.contains(one)) {
                now = client
                    .set_xattr(caller, ino, &name, Some(value), None)
                    .await?;
            }
        }
        // A copy must not run as the user that made it.
        let mode = match (now.uid, now.gid) == (source.uid, source.gid) {
            true => source.mode,
            false => source.mode & !0o6000,
        };
        if (now.mode, now.atime_ns, now.mtime_ns) != (mode, source.atime_ns, source.mtime_ns) {
            let set = SetAttr {
                mode: (source.kind != Kind::Symlink).then_some(mode),
                atime: Some(SetTime::At(source.atime_ns)),
                mtime: Some(SetTime::At(source.mtime_ns)),
                ..SetAttr::default()
            };
            client.setattr(caller, &inode(ino), set).await?;
        }
        Ok(())
    }
}
