//! Connecting, closing and sending raw requests.

use crate::config::Config;
use crate::error::Error;
use crate::files::tasks::{flush_many, force_close};
use crate::journal::log::Journal;
use crate::limits;
use crate::partitions::router::{Layers, Router};
use crate::traffic::Traffic;
use boomfs_io::{Boxed, Io};
use boomfs_wire::{Answer, At, Caller, ClusterId, Ino, Op, ReadOp, SessionId, errno};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How long closing a client spends on reporting its reads.
const LAST_REPORT: std::time::Duration = std::time::Duration::from_secs(2);

/// A session with the NameNodes, and one with each further partition that it uses. Clones share them.
///
/// # Errors
/// A method that sends a request can fail with the NameNode's error or ETIMEDOUT, and one that changes metadata also with
/// [`Error::SessionLost`]. After the last two, the change may or may not have been made. Methods list only other errors.
#[derive(Clone)]
pub struct Client {
    pub(crate) router: Arc<Router>,
    /// The partition for requests that name no file: that of the configured NameNodes, unless another was selected.
    pub(crate) own: Layers,
    /// The number of the partition that was selected.
    pub(crate) selected: Option<u32>,
    /// The conditions of every command; see [`Client::expecting`].
    pub(crate) expected: Vec<(At, Ino)>,
}

impl Client {
    /// Opens a new session.
    ///
    /// # Errors
    /// ETIMEDOUT if no leader is reachable, or the NameNode's reason for refusing the connection.
    pub async fn connect(io: Io, config: Config) -> Result<Client, Error> {
        Client::start(io, config, false, Journal::default()).await
    }

    /// Like [`Client::connect`], but without a session. An observer can only read and query.
    pub async fn observer(io: Io, config: Config) -> Result<Client, Error> {
        Client::start(io, config, true, Journal::default()).await
    }

    pub(super) fn start(
        io: Io,
        config: Config,
        observer: bool,
        journal: Journal,
    ) -> Boxed<'static, Result<Client, Error>> {
        Box::pin(async move {
            let router = Router::connect(io, config, observer, journal).await?;
            Ok(Client {
                own: router.first.clone(),
                router,
                selected: None,
                expected: Vec::new(),
            })
        })
    }

    /// The current session ID, which changes if the session expires and cannot be reclaimed. 0 for an observer.
    #[doc(hidden)]
    pub fn session(&self) -> SessionId {
        self.own.meta.session.id()
    }

    /// Whether the client's certificate is restricted, so that it sees opaque inode numbers.
    #[doc(hidden)]
    pub fn is_restricted(&self) -> bool {
        self.router.is_restricted
    }

    /// The I/O and credentials of this client, and the time limit of one call.
    #[doc(hidden)]
    pub fn io(&self) -> (&Io, std::time::Duration) {
        (&self.own.meta.io, self.own.meta.timeout)
    }

    /// The cluster ID.
    pub fn cluster(&self) -> ClusterId {
        self.own.meta.session.cluster()
    }

    /// The cluster's default block size in bytes.
    pub fn block_size(&self) -> u64 {
        self.own.meta.session.state().block_size
    }

    /// The cluster's default replication factor.
    pub fn replication(&self) -> u32 {
        self.own.meta.session.state().replication
    }

    /// Flushes and closes all writers and ends the sessions. Returns the first error, but closes the client regardless.
    pub async fn close(&self) -> Result<(), Error> {
        // The first session ends last, because only it can learn that a partition which does not answer was removed.
        let first = &self.router.first;
        let mut result = flush_many(first.files.table.writers(), force_close).await;
        for layers in self.router.all().skip(1) {
            result = result.and(close(&layers).await);
        }
        result = result.and(close(first).await);
        first.meta.journal.close().await;
        result
    }

    /// Runs a command exactly once, even across reconnects and NameNode restarts.
    ///
    /// # Errors
    /// The NameNode's error, ETIMEDOUT or [`Error::SessionLost`]. After the last two, the command may or may not have
    /// run.
    #[doc(hidden)]
    pub async fn command(&self, caller: &Caller, op: Op) -> Result<Answer, Error> {
        let (router, own) = (&self.router, &self.own);
        match self.expected.as_slice() {
            [] => router.command(own, caller, op).await,
            expected => router.command_if(own, caller, op, expected).await,
        }
    }

    /// A client that changes entries and attributes only if each path leads to its inode, which saves a lookup of the
    /// paths. Otherwise, or if the NameNode cannot check them, the change fails with ESTALE or EOPNOTSUPP.
    #[doc(hidden)]
    #[must_use]
    pub fn expecting(&self, expected: Vec<(At, Ino)>) -> Client {
        Client {
            expected,
            ..self.clone()
        }
    }

    /// Sends a read request.
    ///
    /// # Errors
    /// The NameNode's error, or ETIMEDOUT.
    #[doc(hidden)]
    pub async fn read(&self, caller: &Caller, op: ReadOp) -> Result<Answer, Error> {
        self.router.read(&self.own, caller, op).await
    }

    /// The client's request and byte counters.
    #[doc(hidden)]
    pub fn traffic(&self) -> Traffic {
        let mut sum = Traffic::default();
        for layers in self.router.all() {
            let (data, meta) = (
                &layers.blocks.pool.traffic,
                layers.meta.session.state().traffic(),
            );
            sum.questions += meta.questions;
            sum.commands += meta.commands;
            sum.undecided += meta.undecided;
            sum.requests += data.requests.load(Ordering::Relaxed);
            sum.written_bytes += data.written_bytes.load(Ordering::Relaxed);
            sum.read_bytes += data.read_bytes.load(Ordering::Relaxed);
        }
        sum
    }
}

async fn close(
    Layers {
        meta,
        files,
        durability,
        ..
    }: &Layers,
) -> Result<(), Error> {
    let mut result = flush_many(files.table.writers(), force_close).await;
    if meta.journal.is_enabled() && result.is_ok() {
        let _ = meta.wait_committed().await;
        let saving = files.lost_found.save();
        files.blocks.pool.unless_stalled(meta.timeout, saving).await;
        // What is not confirmed stays in the journal, for the next mount.
        let _ = meta
            .io
            .timeout(limits::LAST_SYNC, durability.check(true))
            .await;
    }
    // The next client resumes the session, or reclaims it.
    if meta.journal.read(|saved| !saved.is_empty()) {
        meta.session.stop();
        let cause = result
            .err()
            .map_or_else(String::new, |why| format!(": {why}"));
        let kept = meta.journal.path().map_or_else(String::new, |path| {
            format!(
                "; they stay in {}, and the next mount stores them",
                path.display()
            )
        });
        let why = format!("some changes are not stored{cause}{kept}");
        return Err(Error::data(errno::EIO, "close the client", why));
    }
    // The last read times are not worth a long wait.
    let _ = meta.io.timeout(LAST_REPORT, files.reads.send()).await;
    if meta.session.id() != SessionId(0) {
        meta.session.closing();
        match meta.command(&Caller::CHECKED, Op::CloseSession, None).await {
            // If the leader ended the session and then failed, its successor reports the session as unknown.
            Ok(_) | Err(Error::SessionLost { .. }) => {}
            Err(_) if meta.session.is_detached() => {}
            Err(why) => result = result.and(Err(why)),
        }
    }
    meta.session.stop();
    result
}
