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
    /// ETIMEDOUT naming who could not be reached; a refusal as the NameNode gave it.
    pub async fn connect(io: Io, config: Config) -> Result<Client, Error> {
        Client::start(io, config, false).await
    }

    /// Connects without a session: questions, queries and status only.
    ///
    /// # Errors
    /// As [`Client::connect`].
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

    /// The session; 0 for an observer. After a session is lost, the one that followed it.
    pub fn session(&self) -> SessionId {
        self.meta.session.id()
    }

    /// The cluster.
    pub fn cluster(&self) -> ClusterId {
        self.meta.session.cluster()
    }

    /// Default block size of the cluster, bytes.
    pub fn block_size(&self) -> u64 {
        self.meta.session.state().block_size
    }

    /// Default replication of the cluster.
    pub fn replication(&self) -> u32 {
        self.meta.session.state().replication
    }

    /// Flushes and closes all writers, and ends the session.
    ///
    /// # Errors
    /// The first failure of a writer or of the NameNode; the client is closed all the same.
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
            // The answer is gone if a leader ended it and died: to the next one the session is unknown.
            Ok(_) | Err(Error::SessionLost { .. }) => Ok(()),
            Err(why) => Err(why),
        }
    }

    /// Runs a command: exactly once, also over reconnects and restarts of the NameNode. When it fails with
    /// ETIMEDOUT or because the session was lost, it may or may not have been run.
    ///
    /// # Errors
    /// What the NameNode answered, ETIMEDOUT, or the loss of the session.
    pub async fn command(&self, caller: &Caller, op: Op) -> Result<Answer, Error> {
        self.meta.command(caller, op, None).await
    }

    /// Asks a question.
    ///
    /// # Errors
    /// What the NameNode answered, or ETIMEDOUT.
    pub async fn read(&self, caller: &Caller, op: ReadOp) -> Result<Answer, Error> {
        self.meta.read(caller, op).await
    }

    /// What it exchanged with others so far.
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
