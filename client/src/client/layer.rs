//! Connecting, closing and sending raw requests.

use crate::blocks::layer::Blocks;
use crate::config::Config;
use crate::error::Error;
use crate::files::layer::Files;
use crate::files::tasks::{flush_many, force_close};
use crate::metadata::layer::Metadata;
use crate::traffic::Traffic;
use boomfs_io::{Boxed, Io};
use boomfs_wire::{Answer, Caller, ClusterId, Op, ReadOp, SessionId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// One session with the NameNode. Clones share it.
///
/// # Errors
/// Methods that send requests can fail like [`Client::command`] or [`Client::read`]; their documentation lists only
/// additional errors. Commands that administer the cluster require UID 0 and otherwise fail with EPERM.
#[derive(Clone)]
pub struct Client {
    pub(crate) meta: Arc<Metadata>,
    pub(crate) blocks: Arc<Blocks>,
    pub(crate) files: Arc<Files>,
}

impl Client {
    /// Opens a new session.
    ///
    /// # Errors
    /// ETIMEDOUT if no leader is reachable, or the NameNode's reason for refusing the connection.
    pub async fn connect(io: Io, config: Config) -> Result<Client, Error> {
        Client::start(io, config, false).await
    }

    /// Like [`Client::connect`], but without a session. An observer can only read and query.
    pub async fn observer(io: Io, config: Config) -> Result<Client, Error> {
        Client::start(io, config, true).await
    }

    fn start(io: Io, config: Config, observer: bool) -> Boxed<'static, Result<Client, Error>> {
        Box::pin(async move {
            let data_io = match config.clear_data {
                true => io.in_clear(),
                false => io.clone(),
            };
            let meta = Arc::new(Metadata::connect(io, config, observer).await?);
            let blocks = Arc::new(Blocks::new(data_io, &meta));
            let files = Files::start(&blocks);
            Ok(Client {
                meta,
                blocks,
                files,
            })
        })
    }

    /// The current session ID, which changes if the session expires. 0 for an observer.
    pub fn session(&self) -> SessionId {
        self.meta.session.id()
    }

    /// The cluster ID.
    pub fn cluster(&self) -> ClusterId {
        self.meta.session.cluster()
    }

    /// The cluster's default block size in bytes.
    pub fn block_size(&self) -> u64 {
        self.meta.session.state().block_size
    }

    /// The cluster's default replication factor.
    pub fn replication(&self) -> u32 {
        self.meta.session.state().replication
    }

    /// Flushes and closes all writers and ends the session. Returns the first error, but closes the client regardless.
    pub async fn close(&self) -> Result<(), Error> {
        let mut result = flush_many(self.files.table.writers(), force_close).await;
        if self.session() != SessionId(0) {
            result = result.and(self.end_session().await);
        }
        self.meta.session.stop();
        result
    }

    async fn end_session(&self) -> Result<(), Error> {
        self.meta.session.closing();
        match self.command(&Caller::CHECKED, Op::CloseSession).await {
            // If the leader ended the session and then failed, its successor reports the session as unknown.
            Ok(_) | Err(Error::SessionLost { .. }) => Ok(()),
            Err(why) => Err(why),
        }
    }

    /// Runs a command exactly once, even across reconnects and NameNode restarts.
    ///
    /// # Errors
    /// The NameNode's error, ETIMEDOUT or [`Error::SessionLost`]. After the last two, the command may or may not have
    /// run.
    pub async fn command(&self, caller: &Caller, op: Op) -> Result<Answer, Error> {
        self.meta.command(caller, op, None).await
    }

    /// Sends a read request.
    ///
    /// # Errors
    /// The NameNode's error, or ETIMEDOUT.
    pub async fn read(&self, caller: &Caller, op: ReadOp) -> Result<Answer, Error> {
        self.meta.read(caller, op).await
    }

    /// The client's request and byte counters.
    pub fn traffic(&self) -> Traffic {
        let data = &self.blocks.pool.traffic;
        Traffic {
            requests: data.requests.load(Ordering::Relaxed),
            written_bytes: data.written_bytes.load(Ordering::Relaxed),
            read_bytes: data.read_bytes.load(Ordering::Relaxed),
            ..self.meta.session.state().traffic()
        }
    }
}
