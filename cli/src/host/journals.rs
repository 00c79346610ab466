//! The directories that hold the journals of mounts, and the delivery of those that were left behind.
//!
//! **Invariant:** the processes of a mount hold a shared lock on its directory, and one that delivers it an exclusive lock.

use crate::errors;
use anyhow::Context;
use boomfs_client::{Client, Config, Journal};
use boomfs_io::Io;
use boomfs_wire::role;
use rustix::fs::{Access, FsWord};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The file that says which clients may deliver a journal.
const OWNER: &str = "owner";
/// How long a new mount waits for progress with an earlier journal before it starts.
const PATIENCE: Duration = Duration::from_secs(10);
/// The interval at which a running mount looks for journals.
const RESCAN: Duration = Duration::from_secs(5);
/// The pause before another attempt to deliver a journal.
const RETRY: Duration = Duration::from_secs(60);
/// FUSE, NFS, CIFS, SMB2 and CephFS. These may hang with the network, or be shared with other machines.
const REMOTE: [u32; 5] = [0x6573_5546, 0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400];

/// The directory for the journals of this user's mounts. It is on a local filesystem, and not below `mount`.
pub(crate) fn default_root(mount: &Path) -> PathBuf {
    let named = |name| std::env::var_os(name).map(PathBuf::from);
    let state = named("XDG_STATE_HOME").filter(|path| path.is_absolute());
    let state = state.or_else(|| Some(std::env::home_dir()?.join(".local/state")));
    let uid = rustix::process::geteuid().as_raw();
    let preferred = state.map(|state| state.join("boomfs/journals"));
    preferred
        .filter(|root| !root.starts_with(mount) && is_usable(root))
        .unwrap_or_else(|| format!("/var/tmp/boomfs-journals-{uid}").into())
}

fn is_usable(root: &Path) -> bool {
    let is_local = |kind: FsWord| !REMOTE.contains(&(kind as u32));
    root.ancestors()
        .find(|path| path.exists())
        .is_some_and(|path| {
            rustix::fs::access(path, Access::WRITE_OK).is_ok()
                && rustix::fs::statfs(path).is_ok_and(|about| is_local(about.f_type))
        })
}

/// Makes a directory for journals, unless this user or root has done so.
fn create_root(root: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).recursive(true).create(root)?;
    let uid = rustix::process::geteuid().as_raw();
    if ![0, uid].contains(&fs::symlink_metadata(root)?.uid()) {
        return Err(io::Error::other("it belongs to another user"));
    }
    Ok(())
}

/// Opens a journal, with a place in memory for the times at which its disk cannot be written.
async fn open(io: &Io, path: &Path) -> Result<Journal, boomfs_client::Error> {
    let uid = rustix::process::geteuid().as_raw();
    let spare = PathBuf::from(format!("/dev/shm/boomfs-journals-{uid}"));
    Journal::open(io, path, create_root(&spare).ok().and(Some(&spare))).await
}

/// Makes a journal's directory if it is missing, and takes a shared lock.
fn share(path: &Path) -> io::Result<File> {
    create_root(path.parent().unwrap_or(path))?;
    DirBuilder::new().mode(0o700).recursive(true).create(path)?;
    let directory = File::open(path)?;
    directory.lock_shared()?;
    Ok(directory)
}

/// The directory of one mount's journal, locked.
pub(crate) struct JournalDir {
    path: PathBuf,
    /// Empty for as long as the directory cannot be made. Calls then wait for the cluster.
    _lock: Arc<OnceLock<File>>,
}

impl JournalDir {
    /// Makes a new directory under `root`.
    pub(crate) fn create(root: &Path, mount: &Path) -> anyhow::Result<JournalDir> {
        let path = std::path::absolute(root)?.join(format!("{:016x}", Io::real().random_u64()));
        let joined = match path.starts_with(mount) {
            true => Err(io::Error::other("it is below the mount point")),
            false => JournalDir::join(&path),
        };
        joined.with_context(|| {
            let root = root.display();
            format!("cannot keep a journal in {root}; name another directory with -o journal=DIR")
        })
    }

    /// Shares the directory of a running mount. On a full or read-only disk, it is made once that is possible.
    pub(crate) fn join(path: &Path) -> io::Result<JournalDir> {
        use ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        let (path, _lock) = (path.to_owned(), Arc::<OnceLock<File>>::default());
        match share(&path) {
            Ok(directory) => drop(_lock.set(directory)),
            Err(why) if matches!(why.kind(), QuotaExceeded | ReadOnlyFilesystem | StorageFull) => {
                let (path, lock) = (path.clone(), Arc::downgrade(&_lock));
                std::thread::Builder::new().spawn(move || {
                    while let Some(lock) = lock.upgrade().filter(|lock| lock.get().is_none()) {
                        drop(share(&path).map(move |directory| lock.set(directory)));
                        std::thread::sleep(Duration::from_secs(1));
                    }
                })?;
            }
            Err(why) => return Err(why),
        }
        Ok(JournalDir { path, _lock })
    }

    /// Takes a directory that no process uses, if it has this owner.
    fn adopt(path: PathBuf, owner: &str) -> Option<JournalDir> {
        let directory = File::open(&path).ok()?;
        let is_own = directory.metadata().ok()?.uid() == rustix::process::geteuid().as_raw();
        let is_ours = || match fs::read_to_string(path.join(OWNER)) {
            Ok(found) => found == owner,
            // The disk was full. The journal itself names its cluster.
            Err(_) => fs::read_dir(&path).is_ok_and(|mut files| files.next().is_some()),
        };
        // Another process may have delivered it before the lock was taken.
        let is_free = is_own && is_ours() && directory.try_lock().is_ok() && is_ours();
        let _lock = Arc::new(directory.into());
        is_free.then_some(JournalDir { path, _lock })
    }

    /// Where it is.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Connects the mount's client, which continues where an earlier process of this mount has stopped.
    pub(crate) async fn connect(
        &self,
        io: &Io,
        config: Config,
    ) -> Result<Client, boomfs_client::Error> {
        let journal = open(io, &self.path).await?;
        let client = Client::with_journal(io.clone(), config, journal, true).await?;
        let path = self.path.join(OWNER);
        if !path.exists()
            && let Err(error) = io.write_atomic(&path, owner(&client).as_bytes()).await
        {
            tracing::debug!("cannot write {}: {error}", path.display());
        }
        Ok(client)
    }

    /// Removes the directory if its client has closed an empty journal.
    pub(crate) fn remove_if_empty(&self) {
        let is_empty = fs::read_dir(&self.path).is_ok_and(|mut entries| {
            entries.all(|one| one.is_ok_and(|one| one.file_name() == OWNER))
        });
        if is_empty
            && let Err(error) = fs::remove_dir_all(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!("cannot remove {}: {error}", self.path.display());
        }
    }

    /// Delivers the journals that other mounts of this cluster have left beside this one, now and as long as the
    /// process runs. The future completes once the present ones are delivered, or make no progress.
    pub(crate) fn deliver_others(
        &self,
        client: &Client,
        config: Config,
    ) -> impl Future<Output = ()> + use<> {
        let root = self.path.with_file_name("");
        let (io, owner) = (client.io().0.clone(), owner(client));
        let namenodes = client.namenodes_source();
        let start_all = Arc::new(move |io: &Io| {
            let entries = fs::read_dir(&root).into_iter().flatten().flatten();
            let found = entries.filter_map(|entry| JournalDir::adopt(entry.path(), &owner));
            let mut config = config.clone();
            config.namenodes.extend(namenodes());
            Vec::from_iter(found.map(|dir| Delivery::start(io, config.clone(), dir)))
        });
        let (present, for_later) = (start_all(&io), io.clone());
        tokio::spawn(async move {
            loop {
                for_later.sleep(RESCAN).await;
                // A failing disk must not hold up a thread that serves calls.
                let (io, start_all) = (for_later.clone(), start_all.clone());
                let _ = tokio::task::spawn_blocking(move || start_all(&io)).await;
            }
        });
        async move {
            for delivery in present {
                delivery.wait_while_progressing(&io).await;
            }
        }
    }
}

/// The cluster, and for a restricted certificate its holder.
fn owner(client: &Client) -> String {
    let badges = client.io().0.badges();
    let limited = badges
        .iter()
        .filter(|badge| role::LIMITED.contains(&badge.role.as_str()));
    let holders = limited.map(|badge| format!("{} {}\n", badge.role, badge.number));
    format!("{}\n{}", client.cluster(), String::from_iter(holders))
}

/// A task that stores what a journal holds, and removes it.
struct Delivery {
    task: tokio::task::JoinHandle<()>,
    journal: Arc<OnceLock<Journal>>,
}

impl Delivery {
    fn start(io: &Io, config: Config, dir: JournalDir) -> Delivery {
        let journal = Arc::<OnceLock<Journal>>::default();
        let (io, opened) = (io.clone(), journal.clone());
        let task = tokio::spawn(async move {
            let path = dir.path.display();
            let delivered = async {
                let journal = open(&io, &dir.path).await?;
                let found = opened.get_or_init(|| journal.clone()).stats();
                let client = Client::with_journal(io.clone(), config, journal, false).await?;
                client.drain_journal().await;
                client.close().await?;
                anyhow::Ok(found)
            };
            match delivered.await {
                Ok(found) if found.operations + found.writes == 0 => {}
                Ok(found) => tracing::warn!(
                    "stored {} operations and {} writes that an earlier mount had left in {path}",
                    found.operations,
                    found.writes
                ),
                Err(error) => {
                    tracing::error!(
                        "cannot store the journal in {path}: {}; trying again in a minute",
                        errors::line(&error)
                    );
                    // The lock keeps it from being found until then.
                    return io.sleep(RETRY).await;
                }
            }
            dir.remove_if_empty();
            if dir.path.exists() {
                // It holds conflicts. The lock keeps this process from delivering it again.
                std::mem::forget(dir);
            }
        });
        Delivery { task, journal }
    }

    async fn wait_while_progressing(mut self, io: &Io) {
        loop {
            let before = self.journal.get().map(Journal::stats);
            let is_done = io.timeout(PATIENCE, &mut self.task).await.is_ok();
            if is_done || self.journal.get().map(Journal::stats) == before {
                return;
            }
        }
    }
}
