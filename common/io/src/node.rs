//! The handle through which a node reaches its real or simulated machine.

use crate::file::{DirItem, File, LockGuard, Open, Space};
use crate::net::{Listener, PeerAuth, Stream, StreamInner};
use crate::shortage::{self, RETRY_PAUSE, is_full, is_shortage};
use crate::task::boxed;
use crate::task_thread::TaskThread;
use crate::trust::{self, Keys};
use crate::{handshake, isolated, real, sim};
use std::future::poll_fn;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// A lasting shortage is logged once in this many attempts.
const ATTEMPTS_PER_WARNING: u64 = 500;

/// An operation timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out after {0:?}")]
pub struct Elapsed(
    /// The timeout.
    pub Duration,
);

impl From<Elapsed> for io::Error {
    fn from(e: Elapsed) -> io::Error {
        io::Error::new(io::ErrorKind::TimedOut, e)
    }
}

/// The clocks, randomness, network and disk of one node. Cheap to clone.
///
/// A simulated `Io` belongs to one incarnation of its node. After a crash its operations never complete; get a new one
/// from the world.
#[derive(Clone, Debug)]
pub struct Io {
    inner: Inner,
    /// TLS credentials and trust roots. `None` means plaintext without authentication.
    keys: Option<Arc<Keys>>,
}

#[derive(Clone, Debug)]
pub(crate) enum Inner {
    Real(Arc<real::Real>),
    Sim(sim::Node),
}

impl Io {
    /// The real machine. Sockets, sleeping and files need a tokio runtime when they are used.
    #[must_use]
    pub fn real() -> Io {
        Io::new(Inner::Real(Arc::new(real::Real::new())))
    }

    /// The same node, using these keys for its connections.
    #[must_use]
    pub fn with_keys(&self, keys: Arc<Keys>) -> Io {
        Io {
            inner: self.inner.clone(),
            keys: Some(keys),
        }
    }
}

#[doc(hidden)]
impl Io {
    /// The ID of this process's certificate, if it has one.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        self.badges().first().map(|badge| badge.number)
    }

    /// This process's principals, one per cluster.
    #[must_use]
    pub fn badges(&self) -> Vec<trust::Principal> {
        let held = self.keys.as_ref().map(|keys| keys.held());
        let badges = held.iter().flat_map(|held| &held.badges);
        badges.filter_map(|(_, badge)| badge.clone()).collect()
    }

    /// Replaces the credentials for future connections. Does nothing in plaintext mode.
    ///
    /// # Errors
    /// As [`Keys::new`].
    pub fn renew(&self, all: &[trust::Credentials]) -> io::Result<()> {
        self.keys.as_ref().map_or(Ok(()), |keys| keys.replace(all))
    }

    pub(crate) fn new(inner: Inner) -> Io {
        Io { inner, keys: None }
    }

    /// The same node, using plaintext without authentication.
    #[must_use]
    pub fn in_clear(&self) -> Io {
        Io::new(self.inner.clone())
    }

    /// The wall clock: nanoseconds since the epoch. May jump.
    #[must_use]
    pub fn now_ns(&self) -> i64 {
        match &self.inner {
            Inner::Real(_) => real::now_ns(),
            Inner::Sim(node) => node.now_ns(),
        }
    }

    /// The monotonic clock: nanoseconds since an arbitrary moment of this process. Never goes back.
    #[must_use]
    pub fn mono_ns(&self) -> u64 {
        match &self.inner {
            Inner::Real(_) => real::mono_ns(),
            Inner::Sim(node) => node.mono_ns(),
        }
    }

    /// Waits for a span of time; the resolution is a millisecond, rounded up.
    pub async fn sleep(&self, d: Duration) {
        match &self.inner {
            Inner::Real(_) => tokio::time::sleep(d).await,
            Inner::Sim(node) => node.sleep(d).await,
        }
    }

    /// Runs a future, and drops it if it does not complete within `d`.
    pub async fn timeout<F: Future>(&self, d: Duration, f: F) -> Result<F::Output, Elapsed> {
        let elapsed = |_| Elapsed(d);
        match &self.inner {
            Inner::Real(_) => tokio::time::timeout(d, f).await.map_err(elapsed),
            Inner::Sim(node) => {
                let done = tokio::time::timeout(node.true_span(d), f).await;
                node.while_alive(done.map_err(elapsed)).await
            }
        }
    }

    /// Runs a future, and drops it once `progress` has returned the same number for `limit`. The number is read
    /// whenever the future waits, and when the time is up.
    pub async fn idle_timeout<F: Future>(
        &self,
        limit: Duration,
        progress: impl Fn() -> u64,
        future: F,
    ) -> Result<F::Output, Elapsed> {
        let mut future = pin!(future);
        // Most transfers complete at once, and need neither the clock nor a timer.
        if matches!(self.inner, Inner::Real(_))
            && let Poll::Ready(output) = poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await
        {
            return Ok(output);
        }
        let (mut seen, mut seen_ns, mut left) = (progress(), self.mono_ns(), limit);
        loop {
            let watched = poll_fn(|cx| {
                let polled = future.as_mut().poll(cx);
                if polled.is_pending() && progress() != seen {
                    (seen, seen_ns) = (progress(), self.mono_ns());
                }
                polled
            });
            if let Ok(output) = self.timeout(left, watched).await {
                return Ok(output);
            }
            left =
                limit.saturating_sub(Duration::from_nanos(self.mono_ns().saturating_sub(seen_ns)));
            if left.is_zero() {
                return Err(Elapsed(limit));
            }
        }
    }

    /// Runs a call that may block indefinitely on a thread that nothing else needs. `None` if it has not returned
    /// within `limit`. In a simulation it must not block.
    pub async fn isolated<T: Send + 'static>(
        &self,
        limit: Duration,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        match &self.inner {
            Inner::Real(_) => isolated::call(limit, call).await,
            Inner::Sim(_) => Some(call()),
        }
    }

    /// Starts a thread for tasks.
    ///
    /// # Errors
    /// The process lacks threads or descriptors.
    pub fn task_thread(&self, name: &str) -> io::Result<TaskThread> {
        match &self.inner {
            Inner::Real(_) => TaskThread::real(name),
            Inner::Sim(_) => Ok(TaskThread::sim()),
        }
    }

    /// Runs a disk-bound task on a dedicated thread, where file calls block directly instead of going through the
    /// thread pool. The task can use timers but not sockets, and must end by itself. In a simulation it is an ordinary
    /// task.
    pub fn spawn_apart(
        &self,
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let task = boxed(task);
        match &self.inner {
            Inner::Real(_) => real::spawn_apart(name, task),
            Inner::Sim(_) => {
                tokio::spawn(task);
                Ok(())
            }
        }
    }

    /// A random number. Not for secrets.
    #[must_use]
    pub fn random_u64(&self) -> u64 {
        match &self.inner {
            Inner::Real(real) => real.random_u64(),
            Inner::Sim(node) => node.random_u64(),
        }
    }

    /// 32 cryptographically secure random bytes. In a simulation they derive from the seed.
    pub fn random_secret(&self) -> io::Result<[u8; 32]> {
        let mut secret = [0; 32];
        match &self.inner {
            Inner::Real(_) => real::fill_secret(&mut secret)?,
            Inner::Sim(node) => {
                for word in secret.as_chunks_mut().0 {
                    *word = node.random_u64().to_le_bytes();
                }
            }
        }
        Ok(secret)
    }

    /// Listens for connections on `host:port`; port 0 picks a free one.
    ///
    /// # Errors
    /// The address is in use, not local or malformed.
    pub async fn listen(&self, addr: &str) -> io::Result<Listener> {
        match &self.inner {
            Inner::Real(_) => real::listen(addr).await.map(Listener::real),
            Inner::Sim(node) => node.listen(addr).await.map(Listener::sim),
        }
    }

    /// Connects to `host:port` with `TCP_NODELAY`. The peer must have the role `role`, such as "namenode". The
    /// connection and its handshake each have the time `deadline`.
    ///
    /// # Errors
    /// `ConnectionRefused`, `TimedOut`, `PermissionDenied` if authentication fails on either side, or another network
    /// error. The message includes the address.
    pub async fn connect(&self, addr: &str, role: &str, deadline: Duration) -> io::Result<Stream> {
        let connecting = async {
            match &self.inner {
                Inner::Real(_) => real::connect(addr).await.map(Stream::real),
                Inner::Sim(node) => node.connect(addr).await.map(Stream::sim),
            }
        };
        let connected = async {
            let stream = self
                .timeout(deadline, connecting)
                .await??
                .buffered_like_tls();
            self.authenticate(stream, role, deadline).await
        };
        connected
            .await
            .map_err(|e| shortage::describe(format!("cannot connect to {addr}"), e))
    }

    /// Like [`Io::connect`], over a pipe whose other end the caller relays to the server.
    ///
    /// # Errors
    /// As [`Io::connect`].
    pub async fn connect_through(
        &self,
        pipe: tokio::io::DuplexStream,
        role: &str,
        deadline: Duration,
    ) -> io::Result<Stream> {
        let stream = Stream::new(StreamInner::Tunnel(Box::new(pipe)), PeerAuth::Anybody);
        self.authenticate(stream, role, deadline).await
    }

    async fn authenticate(
        &self,
        stream: Stream,
        role: &str,
        deadline: Duration,
    ) -> io::Result<Stream> {
        let Some(keys) = &self.keys else {
            return Ok(stream);
        };
        let is_simulated = matches!(self.inner, Inner::Sim(_));
        self.timeout(
            deadline,
            boxed(handshake::connect(stream, keys, role, is_simulated)),
        )
        .await?
    }

    /// Runs the server side of the handshake on an accepted stream. [`Stream::met`] then identifies the peer.
    ///
    /// # Errors
    /// `TimedOut`, or `PermissionDenied` for an untrusted certificate.
    pub async fn greet(&self, stream: Stream, deadline: Duration) -> io::Result<Stream> {
        let stream = stream.buffered_like_tls();
        match &self.keys {
            Some(keys) => {
                self.timeout(deadline, handshake::accept(stream, keys))
                    .await?
            }
            None => Ok(stream),
        }
    }

    /// Opens a file.
    ///
    /// # Errors
    /// Any I/O error: `NotFound`, `AlreadyExists`, `StorageFull`, ...
    pub async fn open(&self, path: &Path, how: Open) -> io::Result<File> {
        match &self.inner {
            Inner::Real(_) => real::open(path, how).await.map(File::real),
            Inner::Sim(node) => node.open(path, how).await.map(File::sim),
        }
    }

    /// Creates a file for [`File::write_now`], on the calling thread.
    ///
    /// # Errors
    /// As [`Io::open`].
    #[doc(hidden)]
    pub fn create_now(&self, path: &Path) -> io::Result<File> {
        match &self.inner {
            Inner::Real(_) => real::create_now(path).map(File::real),
            Inner::Sim(node) => node.create_now(path).map(File::sim),
        }
    }

    /// Opens a file for reading, at a path that another process has named.
    ///
    /// # Errors
    /// As [`Io::open`], and if the last component is a symbolic link or a special file.
    pub async fn open_regular(&self, path: &Path) -> io::Result<File> {
        match &self.inner {
            Inner::Real(_) => real::open_regular(path).await.map(File::real),
            Inner::Sim(node) => node.open(path, Open::read()).await.map(File::sim),
        }
    }

    /// Creates a file of length `len` that starts with `first`.
    ///
    /// # Errors
    /// `AlreadyExists`, or another I/O error, after which the new file is removed.
    pub async fn make(&self, path: &Path, first: Vec<u8>, len: u64) -> io::Result<File> {
        let node = match &self.inner {
            Inner::Real(_) => return real::make(path, first, len).await.map(File::real),
            Inner::Sim(node) => node,
        };
        let file = File::sim(node.open(path, Open::create_new()).await?);
        let filled = async {
            file.write_at(0, first).await?;
            file.set_len(len).await
        };
        if let Err(e) = filled.await {
            // Best effort: on failure, the next start finds an unreferenced file.
            let remove = || node.remove_file(path);
            let _ = self.retry_shortage("remove a new file", remove).await;
            return Err(e);
        }
        Ok(file)
    }

    /// Durably creates a directory and its missing parents.
    pub async fn create_dir_all(&self, p: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(_) => real::create_dir_all(p).await,
            Inner::Sim(node) => node.create_dir_all(p).await,
        }
    }

    /// A directory's entries, sorted by name. Invalid UTF-8 is converted to replacement characters.
    pub async fn read_dir(&self, p: &Path) -> io::Result<Vec<DirItem>> {
        match &self.inner {
            Inner::Real(_) => real::read_dir(p).await,
            Inner::Sim(node) => node.read_dir(p).await,
        }
    }

    /// Renames a file or directory; replaces a file. Survives a crash after [`Io::sync_dir`] of
    /// the target's directory.
    pub async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(_) => real::rename(from, to).await,
            Inner::Sim(node) => node.rename(from, to).await,
        }
    }

    /// Gives a file another name, which must not exist.
    pub async fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(_) => real::hard_link(from, to).await,
            Inner::Sim(node) => node.hard_link(from, to).await,
        }
    }

    /// Removes a file. Open handles remain valid.
    pub async fn remove_file(&self, p: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(_) => real::remove_file(p).await,
            Inner::Sim(node) => node.remove_file(p).await,
        }
    }

    /// Makes the names in a directory survive a crash.
    ///
    /// # Errors
    /// Any I/O error. It may be repeated after a shortage ([`is_shortage`]). After any other error,
    /// what it should have written may be lost.
    pub async fn sync_dir(&self, p: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(_) => real::sync_dir(p).await,
            Inner::Sim(node) => node.sync_dir(p).await,
        }
    }

    /// Whether a file or directory exists and is accessible. Waits out a shortage, which must not pass for absence.
    pub async fn exists(&self, p: &Path) -> bool {
        let look = || async {
            match &self.inner {
                Inner::Real(_) => real::exists(p).await,
                Inner::Sim(node) => node.exists(p).await,
            }
        };
        self.retry_shortage("look up a file", look)
            .await
            .unwrap_or(false)
    }

    /// Reads a whole file into memory.
    pub async fn read_file(&self, p: &Path) -> io::Result<Vec<u8>> {
        match &self.inner {
            Inner::Real(_) => real::read_file(p).await,
            Inner::Sim(node) => {
                let file = node.open(p, Open::read()).await?;
                let len = usize::try_from(file.len().await?).map_err(io::Error::other)?;
                file.read_at(0, len).await
            }
        }
    }

    /// Replaces a file atomically and durably: writes `<name>.tmp`, syncs, renames and calls [`Io::sync_dir`]. Calls
    /// for the same file must not overlap.
    ///
    /// # Errors
    /// Any I/O error. The old contents remain unless only the final directory sync failed.
    pub async fn write_atomic(&self, p: &Path, bytes: &[u8]) -> io::Result<()> {
        let (Some(name), Some(dir)) = (p.file_name(), p.parent()) else {
            let why = format!("cannot write {}: the path has no file name", p.display());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        };
        let dir = if dir.as_os_str().is_empty() {
            Path::new(".")
        } else {
            dir
        };
        let mut temp = name.to_owned();
        temp.push(".tmp");
        let temp: PathBuf = dir.join(temp);
        let written = async {
            let file = self
                .open(
                    &temp,
                    Open {
                        truncate: true,
                        ..Open::write_create()
                    },
                )
                .await?;
            file.write_at(0, bytes.to_vec()).await?;
            file.sync_data().await?;
            self.rename(&temp, p).await
        };
        if let Err(e) = written.await {
            // Best effort: the next attempt overwrites it.
            let _ = self.remove_file(&temp).await;
            return Err(e);
        }
        self.sync_dir(dir).await
    }

    /// Like [`Io::write_atomic`], but also works on a full disk if the file exists, does not shrink and fits into one
    /// sector. It is then overwritten in place, which is atomic under a power cut if its length stays the same.
    ///
    /// # Errors
    /// As [`Io::write_atomic`].
    pub async fn replace_small(&self, p: &Path, bytes: &[u8]) -> io::Result<()> {
        const SECTOR: usize = 512;
        let full = match self.write_atomic(p, bytes).await {
            Err(e) if is_full(&e) && bytes.len() <= SECTOR && self.exists(p).await => e,
            outcome => return outcome,
        };
        let how = Open {
            write: true,
            ..Open::read()
        };
        let file = self.open(p, how).await?;
        if file.len().await? > bytes.len() as u64 {
            return Err(full);
        }
        file.write_at(0, bytes.to_vec()).await?;
        file.sync_data().await?;
        // The first attempt may have failed after its rename.
        self.sync_dir(&p.with_file_name(".")).await
    }

    /// Locks a file exclusively without waiting, creating it if necessary. The lock is released when the guard is
    /// dropped or the process exits.
    ///
    /// # Errors
    /// `WouldBlock` if any process, including this one, holds the lock.
    pub async fn lock(&self, p: &Path) -> io::Result<LockGuard> {
        match &self.inner {
            Inner::Real(_) => real::lock(p).await.map(LockGuard::real),
            Inner::Sim(node) => node.lock(p).await.map(LockGuard::sim),
        }
    }

    /// Writes and syncs the first byte of a file. In a simulation, it only takes as long.
    pub(crate) async fn probe_disk(&self, p: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(_) => real::probe_disk(p).await,
            Inner::Sim(node) => {
                node.probe_disk().await;
                Ok(())
            }
        }
    }

    /// The current limit on open descriptors of this process; `None` if there is none.
    #[must_use]
    pub fn descriptor_limit(&self) -> Option<u64> {
        match &self.inner {
            Inner::Real(_) => rustix::process::getrlimit(rustix::process::Resource::Nofile).current,
            Inner::Sim(node) => node.descriptor_limit(),
        }
    }

    /// Free inodes of the filesystem that a path is on; `None` if it has no fixed number.
    pub async fn free_inodes(&self, p: &Path) -> io::Result<Option<u64>> {
        match &self.inner {
            Inner::Real(_) => real::free_inodes(p).await,
            Inner::Sim(node) => node.free_inodes().await,
        }
    }

    /// Space of the filesystem that a path is on.
    pub async fn space(&self, p: &Path) -> io::Result<Space> {
        match &self.inner {
            Inner::Real(_) => real::space(p).await,
            Inner::Sim(node) => node.space(p).await,
        }
    }

    /// Repeats an idempotent operation for as long as it fails with a shortage. This is for steps that can be neither
    /// skipped nor undone. `what` completes "cannot ..." in the log.
    ///
    /// An operation that syncs a file must also repeat the writes: a failed sync may discard them.
    ///
    /// # Errors
    /// The first error that is not a shortage.
    pub async fn retry_shortage<T, F: Future<Output = io::Result<T>>>(
        &self,
        what: &str,
        mut operation: impl FnMut() -> F,
    ) -> io::Result<T> {
        let mut attempts = 0u64;
        loop {
            match operation().await {
                Err(e) if is_shortage(&e) => {
                    if attempts.is_multiple_of(ATTEMPTS_PER_WARNING) {
                        tracing::warn!("cannot {what}: {e}; retrying until the shortage ends");
                    }
                }
                outcome => return outcome,
            }
            attempts += 1;
            self.sleep(RETRY_PAUSE).await;
        }
    }
}
