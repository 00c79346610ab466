//! A mount without a kernel: it carries out calls as `fuse-mount` does, and its process can be killed.

use crate::paths::ROOT;
use anyhow::Result;
use boomfs_client::{At, Client, Config, CreateFile, Error, FileWriter, Ino, Journal, KernelCall};
use boomfs_io::Io;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::Path;

pub(crate) const JOURNAL: &str = "/journal";

#[derive(Clone, Debug)]
pub(crate) enum Call {
    Mkdir(At),
    Create(At),
    Write(Ino, u64, Bytes),
    Append(Ino, Bytes),
    Sync(Ino),
    Truncate(Ino, u64),
    Close(Ino),
    Rename(At, At),
    Unlink(At),
}

/// One process of the mount.
pub(crate) struct Worker {
    pub client: Client,
    writers: BTreeMap<Ino, FileWriter>,
}

impl Worker {
    /// Continues from the journal on the node's disk, or runs without one.
    pub(crate) async fn start(io: Io, config: Config, has_journal: bool) -> Result<Worker> {
        let client = if has_journal {
            let _ = io.create_dir_all(Path::new(JOURNAL)).await;
            let _ = io.sync_dir(Path::new("/")).await;
            let journal = Journal::open(&io, Path::new(JOURNAL), None).await?;
            Client::with_journal(io, config, journal, true).await?
        } else {
            Client::connect(io, config).await?
        };
        client.delegate_new();
        let writers = BTreeMap::new();
        Ok(Worker { client, writers })
    }

    /// Returns the inode that the call has created or used.
    pub(crate) async fn serve(
        &mut self,
        id: u64,
        is_resent: bool,
        call: &Call,
    ) -> Result<Ino, Error> {
        let locks = Vec::new();
        let request = KernelCall {
            id,
            is_resent,
            locks,
        };
        let result = Client::run_call(request, Box::pin(self.carry_out(call))).await;
        self.client.journal().replied(id);
        result
    }

    async fn writer(&mut self, ino: Ino) -> Result<FileWriter, Error> {
        if let Some(writer) = self.writers.get(&ino) {
            return Ok(writer.clone());
        }
        let writer = self.client.open_write(&ROOT, ino).await?;
        Ok(self.writers.entry(ino).or_insert(writer).clone())
    }

    async fn carry_out(&mut self, call: &Call) -> Result<Ino, Error> {
        let client = self.client.clone();
        Ok(match call {
            Call::Mkdir(at) => client.mkdir(&ROOT, at, 0o755).await?.ino,
            Call::Create(at) => {
                let new = CreateFile {
                    exclusive: true,
                    lease: true,
                    ..CreateFile::file(0o644)
                };
                let ino = client.create(&ROOT, at, new).await?.ino;
                self.writer(ino).await?.ino()
            }
            Call::Write(ino, offset, data) => {
                self.writer(*ino)
                    .await?
                    .write_at(*offset, data.clone())
                    .await?;
                *ino
            }
            Call::Append(ino, data) => {
                self.writer(*ino).await?.append(data.clone()).await?;
                *ino
            }
            Call::Sync(ino) => self.writer(*ino).await?.fdatasync().await.map(|()| *ino)?,
            Call::Truncate(ino, size) => {
                self.writer(*ino).await?.truncate(*size).await?;
                *ino
            }
            Call::Close(ino) => self.close(*ino).await.map(|()| *ino)?,
            Call::Rename(from, to) => client.rename(&ROOT, from, to, true, false).await?.ino,
            Call::Unlink(at) => client.unlink(&ROOT, at).await?.ino,
        })
    }

    async fn close(&mut self, ino: Ino) -> Result<(), Error> {
        let Some(writer) = self.writers.remove(&ino) else {
            return Ok(());
        };
        let closing = self.client.close_behind(ino).await;
        let flushed = match closing {
            Some(_) => Ok(()),
            None => writer.flush().await,
        };
        boomfs_io::spawn(async move {
            if let (Err(_), Some(closing)) = (writer.close_lazily().await, closing) {
                closing.failed();
            }
        });
        flushed
    }

    /// Closes all files, and waits until the cluster has everything.
    pub(crate) async fn drain(&mut self) {
        for ino in Vec::from_iter(self.writers.keys().copied()) {
            let _ = self.close(ino).await;
        }
        self.client.drain_journal().await;
    }
}
