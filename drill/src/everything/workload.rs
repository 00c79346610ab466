//! The operations of clients.

use super::admin;
use super::audit::{self, Reader};
use super::model::{CELL, Contents, File, encode};
use super::run::{CLIENTS, Reserved, Run, Session, TOP_DIRS};
use super::testbed::{BLOCK_SIZE, OpenFile, Task};
use anyhow::Result;
use futures_util::future::{try_join, try_join_all};
use std::io;
use std::ops::Range;
use std::time::Duration;

/// The operations of one client in one call of [`work`].
const STEPS: usize = 12;
/// The longest pause before an operation.
const PAUSE_MS: usize = 100;
/// The usual duration of [`work`].
pub(crate) const WORK_MS: usize = STEPS * PAUSE_MS / 2;
/// A client that a fault has held up for this long starts no further operation.
const TIME_LIMIT: Duration = Duration::from_secs(8);
/// No file is created while there are this many.
const MAX_FILES: usize = 20;
const BLOCK_CELLS: usize = BLOCK_SIZE as usize / CELL;

/// An operation returns false if it found no suitable file. An [`io::Error`] is the failure of a call, which a fault
/// may cause. Any other error is a violation.
type Operation = for<'a> fn(&'a Worker<'a>) -> Task<'a, bool>;

/// The name, weight and code of each operation.
const OPERATIONS: &[(&str, usize, Operation)] = &[
    ("create", 5, |worker| Box::pin(worker.create())),
    ("write", 5, |worker| Box::pin(worker.write(true))),
    ("unsynced-write", 1, |worker| Box::pin(worker.write(false))),
    ("write-open-file", 8, |worker| Box::pin(worker.write_held())),
    ("close", 1, |worker| Box::pin(worker.close_held())),
    ("read", 4, |worker| Box::pin(worker.read())),
    ("truncate", 1, |worker| Box::pin(worker.truncate())),
    ("rename", 1, |worker| Box::pin(worker.rename())),
    ("replace", 1, |worker| Box::pin(worker.replace())),
    ("delete", 2, |worker| Box::pin(worker.delete())),
];

/// Lets all clients and the administrator work for a moment.
pub(crate) async fn work(run: &Run<'_>) -> Result<()> {
    work_without(run, None).await
}

/// Like [`work`], but leaves out one client.
pub(crate) async fn work_without(run: &Run<'_>, absent: Option<usize>) -> Result<()> {
    let present = (0..CLIENTS).filter(|client| Some(*client) != absent);
    let clients = try_join_all(present.map(|client| work_as(run, client)));
    try_join(clients, admin::work(run)).await.map(drop)
}

/// Performs a series of operations as one client.
pub(crate) async fn work_as(run: &Run<'_>, client: usize) -> Result<()> {
    let Some(session) = run.session(client) else {
        return Ok(());
    };
    let worker = Worker {
        run,
        session: &session,
        name: format!("client {client}"),
    };
    let started = run.now();
    for _ in 0..STEPS {
        run.delay(PAUSE_MS).await;
        let next = run.weighted(OPERATIONS);
        let Some((name, operation)) = next.filter(|_| run.now() - started < TIME_LIMIT) else {
            break;
        };
        match operation(&worker).await {
            Ok(true) => run.count(&worker.name, name, None),
            Ok(false) => {}
            Err(why) if why.is::<io::Error>() => {
                run.count(&worker.name, name, Some(why.to_string()))
            }
            Err(violation) => return Err(violation),
        }
    }
    Ok(())
}

fn is_writable(file: &File) -> bool {
    !file.trashed && !file.frozen && !file.exposed
}

fn parent(path: &str) -> String {
    path.rsplit_once('/').map_or("", |(dir, _)| dir).to_owned()
}

struct Worker<'a> {
    run: &'a Run<'a>,
    session: &'a Session,
    name: String,
}

impl Worker<'_> {
    fn stamp(&self) -> u64 {
        self.run.model.borrow_mut().stamp()
    }

    fn update(&self, id: u64, what: &str, change: impl FnOnce(&mut File)) {
        self.run
            .update(id, &format!("{}: {what}", self.name), change);
    }

    fn reserve(&self) -> Option<Reserved<'_>> {
        self.run.reserve(|_, file| is_writable(file))
    }

    /// The cells of one write: mostly a few, and sometimes more than a block.
    fn write_len(&self) -> usize {
        let most = if self.run.one_in(10) {
            2 * BLOCK_CELLS
        } else {
            24
        };
        1 + self.run.below(most)
    }

    /// Creates and closes a file that is not in the model, and returns its inode.
    async fn write_new(&self, path: &str, stamp: u64, len: usize, sync: bool) -> io::Result<u64> {
        let open = self.session.mount.open(path.to_owned(), true).await?;
        let mut written = open.write(0, encode(stamp, 0..len)).await;
        if sync && written.is_ok() {
            written = open.sync().await;
        }
        let ino = open.ino();
        written.and(open.close().await).map(|()| ino)
    }

    async fn create(&self) -> Result<bool> {
        let live = self
            .run
            .model
            .borrow()
            .files
            .values()
            .filter(|file| !file.trashed)
            .count();
        let Some(top) = self.run.pick(&TOP_DIRS).filter(|_| live < MAX_FILES) else {
            return Ok(false);
        };
        let (id, len, mut dir) = (self.stamp(), self.write_len(), top.to_owned());
        // A new directory is delegated in both modes.
        if self.run.one_in(3) {
            dir = format!("{top}/d{id}");
            self.session.mount.mkdir(dir.clone()).await?;
        }
        let path = format!("{dir}/f{id}");
        let ino = self.write_new(&path, id, len, true).await?;
        self.run
            .model
            .borrow_mut()
            .files
            .insert(id, File::default());
        self.update(
            id,
            &format!("created by write {id} of {len} cells"),
            |file| {
                (file.paths, file.inodes) = (vec![path], vec![ino]);
                file.contents.acknowledge_write(id, 0..len);
            },
        );
        Ok(true)
    }

    /// An overwrite, or in one of `cases` a write that starts at or before the end and may extend the file.
    fn next_range(&self, contents: &Contents, cases: usize) -> Range<usize> {
        let (synced, len) = (contents.synced(), self.write_len());
        let start = self.run.below(synced);
        if synced > 0 && (synced >= 3 * BLOCK_CELLS || !self.run.one_in(cases)) {
            return start..synced.min(start + len);
        }
        let start = if self.run.one_in(4) { start } else { synced };
        start..start + len
    }

    async fn write_to(
        &self,
        open: &dyn OpenFile,
        target: &Reserved<'_>,
        range: Range<usize>,
        sync: bool,
    ) -> io::Result<()> {
        let stamp = self.stamp();
        self.update(
            target.id,
            &format!("write {stamp} to cells {range:?}"),
            |file| {
                file.contents.begin_write(stamp, range.clone());
            },
        );
        let offset = (range.start * CELL) as u64;
        open.write(offset, encode(stamp, range.clone())).await?;
        if sync {
            open.sync().await?;
            self.update(target.id, "fsync returned", |file| {
                file.contents.acknowledge_write(stamp, range);
            });
        }
        Ok(())
    }

    async fn write(&self, sync: bool) -> Result<bool> {
        let Some(target) = self.reserve() else {
            return Ok(false);
        };
        let open = self.session.mount.open(target.file.path(), false).await?;
        let range = self.next_range(&target.file.contents, 2);
        let written = self.write_to(&*open, &target, range, sync).await;
        written.and(open.close().await)?;
        Ok(true)
    }

    /// Writes and syncs like a database, which keeps its file open and mostly overwrites it.
    async fn write_held(&self) -> Result<bool> {
        let held = self
            .session
            .held
            .borrow()
            .as_ref()
            .map(|(id, open)| (*id, open.ino()));
        let is_held =
            |id, file: &File| held.is_some_and(|held| held.0 == id && file.inodes == [held.1]);
        let target = self
            .run
            .reserve(|id, file| is_held(id, file) && is_writable(file));
        if target.is_none() {
            self.close_held().await?;
        }
        let Some(target) = target.or_else(|| self.reserve()) else {
            return Ok(false);
        };
        let open = match self.session.held.take() {
            Some((_, open)) => open,
            None => self.session.mount.open(target.file.path(), false).await?,
        };
        let range = self.next_range(&target.file.contents, 10);
        if let Err(why) = self.write_to(&*open, &target, range, true).await {
            open.close().await?;
            return Err(why.into());
        }
        self.session.held.replace(Some((target.id, open)));
        Ok(true)
    }

    async fn close_held(&self) -> Result<bool> {
        let Some((_, open)) = self.session.held.take() else {
            return Ok(false);
        };
        open.close().await?;
        Ok(true)
    }

    async fn read(&self) -> Result<bool> {
        let Some(target) = self.run.reserve(|_, file| !file.trashed) else {
            return Ok(false);
        };
        audit::read(self.run, Reader::Mount(&*self.session.mount), &target.file).await??;
        Ok(true)
    }

    async fn truncate(&self) -> Result<bool> {
        let Some(target) = self.reserve() else {
            return Ok(false);
        };
        let len = self.run.below(target.file.contents.synced());
        let open = self.session.mount.open(target.file.path(), false).await?;
        self.update(target.id, &format!("truncate to {len} cells"), |file| {
            (file.frozen, file.shrunk) = (true, file.changed);
            file.contents.begin_truncate(len);
        });
        let truncated = async {
            open.truncate((len * CELL) as u64).await?;
            open.sync().await
        };
        let truncated = truncated.await;
        truncated.and(open.close().await)?;
        self.update(target.id, "fsync returned", |file| {
            file.frozen = false;
            file.contents.acknowledge_truncate(len);
        });
        Ok(true)
    }

    async fn rename(&self) -> Result<bool> {
        let Some(target) = self.reserve() else {
            return Ok(false);
        };
        let (from, mount) = (target.file.path(), &self.session.mount);
        let to = format!("{}/r{}", parent(&from), self.stamp());
        self.update(target.id, &format!("rename to {to}"), |file| {
            file.frozen = true;
            file.paths.push(to.clone());
        });
        mount.rename(from, to.clone()).await?;
        mount.sync_dir(parent(&to)).await?;
        self.update(target.id, "renamed", |file| {
            (file.frozen, file.paths) = (false, vec![to]);
        });
        Ok(true)
    }

    /// Renames a new file over an old one. The rename must sync the new file first (docs/using/SEMANTICS.md, S16).
    async fn replace(&self) -> Result<bool> {
        let Some(target) = self.reserve() else {
            return Ok(false);
        };
        let (path, mount) = (target.file.path(), &self.session.mount);
        let (stamp, len) = (self.stamp(), self.write_len());
        let new = format!("{}/new{stamp}", parent(&path));
        let ino = self.write_new(&new, stamp, len, self.run.one_in(2)).await?;
        self.update(
            target.id,
            &format!("replace by write {stamp} of {len} cells"),
            |file| {
                (file.frozen, file.shrunk) = (true, file.changed);
                file.inodes.push(ino);
                file.contents.begin_truncate(len);
                file.contents.begin_write(stamp, 0..len);
            },
        );
        mount.rename(new, path.clone()).await?;
        mount.sync_dir(parent(&path)).await?;
        self.update(target.id, "replaced", |file| {
            (file.frozen, file.inodes) = (false, vec![ino]);
            file.contents = Contents::default();
            file.contents.acknowledge_write(stamp, 0..len);
        });
        Ok(true)
    }

    async fn delete(&self) -> Result<bool> {
        let Some(target) = self.reserve() else {
            return Ok(false);
        };
        let (path, mount) = (target.file.path(), &self.session.mount);
        // Until the deletion is acknowledged, the file may or may not be in the trash.
        self.run.model.borrow_mut().files.remove(&target.id);
        mount.unlink(path.clone()).await?;
        mount.sync_dir(parent(&path)).await?;
        self.run
            .model
            .borrow_mut()
            .files
            .insert(target.id, target.file.clone());
        self.update(target.id, "deleted", |file| file.trashed = true);
        Ok(true)
    }
}
