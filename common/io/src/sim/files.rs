//! Operations on a simulated node's disk.

use super::{Node, State};
use crate::{DirItem, Open, Space};
use rand::RngExt;
use rustix::io::Errno;
use std::io;
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// Normalizes a path: `./a` becomes `a`.
pub(super) fn normalize(p: &Path) -> PathBuf {
    p.components()
        .filter(|part| *part != Component::CurDir)
        .collect()
}

impl Node {
    async fn until_disk_works(&self) {
        loop {
            let changed = self.shared.changed.notified();
            if !self.act(|state| state.node(&self.name).is_disk_hung).await {
                return;
            }
            changed.await;
        }
    }

    /// Takes as long as an average sync. It uses up no injected fault.
    pub(crate) async fn probe_disk(&self) {
        self.until_disk_works().await;
        let most_ms = self.act(|state| state.node(&self.name).sync_delay_ms).await;
        self.sleep(Duration::from_millis(most_ms / 2)).await;
    }

    /// Runs a disk operation and traces its result.
    async fn on_disk<T>(
        &self,
        what: impl FnOnce() -> String,
        act: impl FnOnce(&mut super::disk::Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        self.pause().await;
        self.until_disk_works().await;
        self.act(|state| {
            let done = act(&mut state.node(&self.name).disk);
            self.log(state, &what(), &done);
            done
        })
        .await
    }

    fn log<T>(&self, state: &mut State, what: &str, done: &io::Result<T>) {
        match done {
            Ok(_) => state.note(&self.name, format_args!("{what}")),
            Err(e) => state.note(&self.name, format_args!("{what}: {:?}", e.kind())),
        }
    }

    pub(crate) async fn open(&self, path: &Path, how: Open) -> io::Result<SimFile> {
        self.file_call("open").await?;
        let path = normalize(path);
        self.pause().await;
        let opened = self.act(|state| {
            let opened = state.node(&self.name).disk.open(&path, how);
            if how.write {
                self.log(state, &format!("open {}", path.display()), &opened);
            }
            opened
        });
        let (ino, _) = opened.await?;
        Ok(SimFile {
            node: self.clone(),
            ino,
            path,
            how,
        })
    }

    /// Runs a disk operation that takes no time, even on a hung disk. It fails once the node has crashed.
    fn on_disk_now<T>(
        &self,
        what: &str,
        act: impl FnOnce(&mut super::disk::Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        let done = self.with(|state| {
            let done = act(&mut state.node(&self.name).disk);
            self.log(state, what, &done);
            done
        });
        done.unwrap_or_else(|| Err(Errno::IO.into()))
    }

    pub(crate) fn create_now(&self, path: &Path) -> io::Result<SimFile> {
        let (path, how) = (normalize(path), Open::create_new());
        let what = format!("open {}", path.display());
        let (ino, _) = self.on_disk_now(&what, |disk| disk.open(&path, how))?;
        Ok(SimFile {
            node: self.clone(),
            ino,
            path,
            how,
        })
    }

    pub(crate) async fn create_dir_all(&self, p: &Path) -> io::Result<()> {
        self.file_call("create_dir_all").await?;
        let p = normalize(p);
        self.on_disk(
            || format!("mkdir {}", p.display()),
            |disk| disk.create_dir_all(&p),
        )
        .await
    }

    pub(crate) async fn read_dir(&self, p: &Path) -> io::Result<Vec<DirItem>> {
        self.file_call("read_dir").await?;
        self.pause().await;
        self.act(|state| state.node(&self.name).disk.read_dir(&normalize(p)))
            .await
    }

    pub(crate) async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.file_call("rename").await?;
        let (from, to) = (normalize(from), normalize(to));
        let what = || format!("rename {} to {}", from.display(), to.display());
        self.on_disk(what, |disk| disk.rename(&from, &to)).await
    }

    pub(crate) async fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.file_call("hard_link").await?;
        let (from, to) = (normalize(from), normalize(to));
        let what = || format!("link {} to {}", from.display(), to.display());
        self.on_disk(what, |disk| disk.hard_link(&from, &to)).await
    }

    pub(crate) async fn remove_file(&self, p: &Path) -> io::Result<()> {
        self.file_call("remove_file").await?;
        let p = normalize(p);
        self.on_disk(
            || format!("remove {}", p.display()),
            |disk| disk.remove_file(&p),
        )
        .await
    }

    pub(crate) async fn sync_dir(&self, p: &Path) -> io::Result<()> {
        self.file_call("sync_dir").await?;
        let p = normalize(p);
        let failed = self.sync_delay().await;
        self.act(|state| {
            let done = if failed {
                Err(Errno::IO.into())
            } else {
                state.node(&self.name).disk.sync_dir(&p)
            };
            self.log(state, &format!("sync dir {}", p.display()), &done);
            done
        })
        .await
    }

    /// Waits for the sync latency and returns whether the sync should fail.
    async fn sync_delay(&self) -> bool {
        let (failed, wait) = self
            .act(|state| {
                let node = state.node(&self.name);
                let wait = node.chance.random_range(0..=node.sync_delay_ms);
                (
                    std::mem::take(&mut node.fail_next_sync),
                    Duration::from_millis(wait),
                )
            })
            .await;
        self.sleep(wait).await;
        self.until_disk_works().await;
        failed
    }

    pub(crate) async fn exists(&self, p: &Path) -> io::Result<bool> {
        self.file_call("exists").await?;
        self.pause().await;
        self.act(|state| Ok(state.node(&self.name).disk.exists(&normalize(p))))
            .await
    }

    pub(crate) async fn lock(&self, p: &Path) -> io::Result<SimLock> {
        self.file_call("lock").await?;
        let path = normalize(p);
        self.on_disk(
            || format!("lock {}", path.display()),
            |disk| disk.lock(&path),
        )
        .await?;
        Ok(SimLock {
            node: self.clone(),
            path,
        })
    }

    pub(crate) fn descriptor_limit(&self) -> Option<u64> {
        self.shared.lock().node(&self.name).disk.descriptor_limit
    }

    pub(crate) async fn free_inodes(&self) -> io::Result<Option<u64>> {
        self.file_call("free_inodes").await?;
        self.act(|state| Ok(state.node(&self.name).disk.free_inodes()))
            .await
    }

    pub(crate) async fn space(&self, p: &Path) -> io::Result<Space> {
        self.file_call("space").await?;
        self.act(|state| {
            let disk = &state.node(&self.name).disk;
            if disk.exists(&normalize(p)) {
                let disk = Space {
                    disk: crc32c::crc32c(self.name.as_bytes()).into(),
                    ..disk.space()
                };
                Ok(disk)
            } else {
                Err(Errno::NOENT.into())
            }
        })
        .await
    }
}

#[derive(Debug)]
pub(crate) struct SimFile {
    node: Node,
    pub(crate) ino: u64,
    path: PathBuf,
    how: Open,
}

impl SimFile {
    fn check(&self, may: bool) -> io::Result<()> {
        if may { Ok(()) } else { Err(Errno::BADF.into()) }
    }

    pub(crate) async fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.node.file_call("read_at").await?;
        self.check(self.how.read)?;
        self.node.pause().await;
        self.node
            .act(|state| Ok(state.node(&self.node.name).disk.read(self.ino, offset, len)))
            .await
    }

    pub(crate) async fn next_data(&self, offset: u64) -> io::Result<u64> {
        self.node.file_call("next_data").await?;
        self.node
            .act(|state| Ok(state.node(&self.node.name).disk.next_data(self.ino, offset)))
            .await
    }

    pub(crate) async fn holes(&self, offset: u64) -> io::Result<Vec<Range<u64>>> {
        self.node.file_call("holes").await?;
        self.node
            .act(|state| Ok(state.node(&self.node.name).disk.holes(self.ino, offset)))
            .await
    }

    pub(crate) async fn punch(&self, range: Range<u64>) -> io::Result<()> {
        self.node.file_call("punch").await?;
        self.check(self.how.write)?;
        let what = || format!("punch {} at {range:?}", self.path.display());
        self.node
            .on_disk(what, |disk| {
                disk.punch(self.ino, &range);
                Ok(())
            })
            .await
    }

    pub(crate) async fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check(self.how.write)?;
        let injected = self.node.file_call("write_at").await;
        let data = match injected {
            Ok(()) => data,
            Err(_) => data.split_at(data.len() / 2).0,
        };
        let (len, crc) = (data.len(), crc32c::crc32c(data));
        let what = || {
            format!(
                "write {} at {offset} {len} bytes {crc:08x}",
                self.path.display()
            )
        };
        self.node
            .on_disk(what, |disk| disk.write(self.ino, offset, data))
            .await
            .and(injected)
    }

    pub(crate) fn write_now(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let (path, len) = (self.path.display(), data.len());
        let what = format!("write {path} at {offset} {len} bytes");
        self.node
            .on_disk_now(&what, |disk| disk.write(self.ino, offset, data))
    }

    pub(crate) async fn sync_data(&self) -> io::Result<()> {
        let node = &self.node;
        let sync = node
            .act(|state| state.node(&node.name).disk.sync_start(self.ino))
            .await;
        let injected = node.file_call("sync_data").await;
        let failed = node.sync_delay().await || injected.is_err();
        node.act(|state| {
            if let Some(sync) = sync {
                state.node(&node.name).disk.sync_end(self.ino, sync, failed);
            }
            let done = if failed {
                injected.and(Err(Errno::IO.into()))
            } else {
                Ok(())
            };
            node.log(state, &format!("sync {}", self.path.display()), &done);
            done
        })
        .await
    }

    pub(crate) async fn len(&self) -> io::Result<u64> {
        self.node.file_call("len").await?;
        self.node
            .act(|state| Ok(state.node(&self.node.name).disk.len(self.ino)))
            .await
    }

    pub(crate) async fn set_len(&self, n: u64) -> io::Result<()> {
        self.node.file_call("set_len").await?;
        if !self.how.write {
            return Err(Errno::INVAL.into());
        }
        let what = || format!("set length of {} to {n}", self.path.display());
        self.node
            .on_disk(what, |disk| disk.set_len(self.ino, n))
            .await
    }

    pub(crate) async fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        self.node.file_call("allocate").await?;
        self.check(self.how.write)?;
        let what = || format!("allocate {} at {offset} {len} bytes", self.path.display());
        self.node
            .on_disk(what, |disk| disk.allocate(self.ino, offset, len))
            .await
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        self.node
            .with(|state| state.node(&self.node.name).disk.close(self.ino));
    }
}

#[derive(Debug)]
pub(crate) struct SimLock {
    node: Node,
    path: PathBuf,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.node
            .with(|state| state.node(&self.node.name).disk.unlock(&self.path));
    }
}
