//! A simulated client that uses the library as the FUSE mount does.

use crate::paths::{ROOT, inode};
use anyhow::Result;
use boomfs_client::{At, Client, Config, CreateFile, Error, FileWriter, Ino};
use boomfs_drill::everything::testbed::{CALL_TIMEOUT, Call, Mount, OpenFile};
use boomfs_io::sim::World;
use std::io;

fn call<'a, T>(act: impl Future<Output = Result<T, Error>> + 'a) -> Call<'a, T> {
    let as_io = |why: Error| io::Error::new(io::Error::from_raw_os_error(why.errno()).kind(), why);
    Box::pin(async move { act.await.map_err(as_io) })
}

pub(crate) struct SimulatedMount {
    world: World,
    host: String,
    client: Client,
}

impl SimulatedMount {
    pub(crate) async fn start(
        world: &World,
        host: String,
        namenodes: Vec<String>,
        delegate_all: bool,
    ) -> Result<SimulatedMount> {
        let config = Config {
            deadline: CALL_TIMEOUT,
            ..Config::new(namenodes, &host)
        };
        let client = Client::connect(world.node(&host), config).await?;
        client.delegate_new();
        if delegate_all {
            client.delegate_all();
        }
        let world = world.clone();
        Ok(SimulatedMount {
            world,
            host,
            client,
        })
    }

    /// Resolves all but the last name of a path, one at a time like the kernel.
    async fn at(&self, path: &str) -> Result<At, Error> {
        let mut at = inode(Ino::ROOT);
        for name in path.split('/').skip(1) {
            if !at.path.is_empty() {
                at.base = self.client.lookup(&ROOT, &at, false).await?.ino;
            }
            at.path = vec![name.into()];
        }
        Ok(at)
    }

    /// Looks up a file, and drops what is cached of other contents.
    async fn revalidate(&self, path: &str) -> Result<Ino, Error> {
        let attr = self
            .client
            .lookup(&ROOT, &self.at(path).await?, false)
            .await?;
        self.client.note_contents(attr.ino, attr.contents);
        Ok(attr.ino)
    }
}

impl Mount for SimulatedMount {
    fn open(&self, path: String, create: bool) -> Call<'_, Box<dyn OpenFile>> {
        call(async move {
            let new = CreateFile {
                exclusive: true,
                lease: true,
                ..CreateFile::file(0o644)
            };
            let ino = match create {
                true => {
                    self.client
                        .create(&ROOT, &self.at(&path).await?, new)
                        .await?
                        .ino
                }
                false => self.revalidate(&path).await?,
            };
            let writer = self.client.open_write(&ROOT, ino).await?;
            self.client.note_open(ino);
            let client = self.client.clone();
            Ok(Box::new(Handle { client, writer }) as Box<dyn OpenFile>)
        })
    }

    fn read(&self, path: String, len: usize) -> Call<'_, Vec<u8>> {
        call(async move {
            let reader = self.client.open_read(self.revalidate(&path).await?).await?;
            Ok(reader.read_at(0, len).await?.to_vec())
        })
    }

    fn mkdir(&self, path: String) -> Call<'_, ()> {
        call(async move {
            self.client
                .mkdir(&ROOT, &self.at(&path).await?, 0o755)
                .await
                .map(drop)
        })
    }

    fn rename(&self, from: String, to: String) -> Call<'_, ()> {
        call(async move {
            let (from, to) = (self.at(&from).await?, self.at(&to).await?);
            self.client
                .rename(&ROOT, &from, &to, false, false)
                .await
                .map(drop)
        })
    }

    fn unlink(&self, path: String) -> Call<'_, ()> {
        call(async move {
            self.client
                .unlink(&ROOT, &self.at(&path).await?)
                .await
                .map(drop)
        })
    }

    fn sync_dir(&self, _: String) -> Call<'_, ()> {
        call(self.client.settle_closed())
    }

    fn crash(&self) {
        self.world.crash(&self.host);
    }
}

struct Handle {
    client: Client,
    writer: FileWriter,
}

impl OpenFile for Handle {
    fn ino(&self) -> u64 {
        self.writer.ino().0
    }

    fn write(&self, offset: u64, data: Vec<u8>) -> Call<'_, ()> {
        call(async move { self.writer.write_at(offset, data.into()).await.map(drop) })
    }

    fn truncate(&self, len: u64) -> Call<'_, ()> {
        call(self.writer.truncate(len))
    }

    fn sync(&self) -> Call<'_, ()> {
        call(async { self.writer.fsync().await.and(self.client.settle().await) })
    }

    fn close(self: Box<Self>) -> Call<'static, ()> {
        let Handle { client, writer } = *self;
        call(async move {
            let closing = client.close_behind(writer.ino()).await;
            let flushed = match closing {
                Some(_) => Ok(()),
                None => writer.flush().await,
            };
            // The kernel releases a file after `close` has returned.
            tokio::task::spawn_local(async move {
                if writer.close_lazily().await.is_err()
                    && let Some(closing) = &closing
                {
                    closing.failed();
                }
                client.note_close(writer.ino());
            });
            flushed
        })
    }
}
