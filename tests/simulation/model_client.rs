//! A client paired with a model of the filesystem.

use crate::cluster::{Cluster, noted, until};
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, CreateFile, Ino};
use boomfs_io::Io;
use boomfs_io::sim::World;
use bytes::Bytes;
use std::collections::BTreeMap;

const UNDER_REPLICATED: &str = "? short(B, H, W) :- under_replicated(B, H, W);";

/// Applies each operation to both the cluster and the expected `files`.
pub(crate) struct User {
    pub world: World,
    pub io: Io,
    pub client: Client,
    pub caller: Caller,
    pub files: BTreeMap<String, Vec<u8>>,
}

fn at(path: &str) -> At {
    At {
        base: Ino::ROOT,
        path: path
            .split('/')
            .map(|name| name.as_bytes().to_vec())
            .collect(),
    }
}

/// Pseudorandom bytes.
pub(crate) fn pattern(seed: u64, len: usize) -> Vec<u8> {
    boomfs_io::pattern(seed, len).into()
}

/// Writes into the model of a file, extending it if necessary.
fn put(contents: &mut Vec<u8>, offset: usize, data: &[u8]) {
    let end = offset + data.len();
    contents.resize(contents.len().max(end), 0);
    contents.splice(offset..end, data.iter().copied());
}

impl User {
    /// Connects a client with an empty model.
    pub(crate) async fn new(world: &World, cluster: &Cluster) -> Result<User> {
        Ok(User {
            world: world.clone(),
            io: world.node("user"),
            client: cluster.client("user").await?,
            caller: Caller::default(),
            files: BTreeMap::new(),
        })
    }

    pub(crate) async fn make_directory(&self, path: &str) -> Result<()> {
        let at = at(path);
        let made = self.client.mkdir(&self.caller, &at, 0o755);
        noted(&self.world, &format!("mkdir {path}"), made).await?;
        Ok(())
    }

    pub(crate) async fn create(&mut self, path: &str) -> Result<()> {
        let file = CreateFile {
            exclusive: true,
            ..CreateFile::file(0o644)
        };
        let at = at(path);
        let created = self.client.create(&self.caller, &at, file);
        noted(&self.world, &format!("create {path}"), created).await?;
        self.files.insert(path.to_owned(), Vec::new());
        Ok(())
    }

    pub(crate) async fn ino(&self, path: &str) -> Result<Ino> {
        let at = at(path);
        let found = self.client.lookup(&self.caller, &at, true);
        Ok(noted(&self.world, &format!("lookup {path}"), found)
            .await?
            .ino)
    }

    /// Writes to a file and closes it without syncing.
    pub(crate) async fn write(&mut self, path: &str, offset: usize, data: Vec<u8>) -> Result<()> {
        let ino = self.ino(path).await?;
        let writer = self.client.open_write(&self.caller, ino).await?;
        let what = format!("write {path} at {offset}");
        let wrote = writer.write_at(offset as u64, Bytes::from(data.clone()));
        noted(&self.world, &what, wrote).await?;
        noted(&self.world, &format!("close {path}"), writer.close()).await?;
        put(
            self.files.entry(path.to_owned()).or_default(),
            offset,
            &data,
        );
        Ok(())
    }

    pub(crate) async fn append(&mut self, path: &str, data: Vec<u8>) -> Result<()> {
        let ino = self.ino(path).await?;
        let writer = self.client.open_write(&self.caller, ino).await?;
        let appended = writer.append(Bytes::from(data.clone()));
        let wrote = noted(&self.world, &format!("append to {path}"), appended).await?;
        noted(&self.world, &format!("sync {path}"), writer.fsync()).await?;
        noted(&self.world, &format!("close {path}"), writer.close()).await?;
        let contents = self.files.entry(path.to_owned()).or_default();
        ensure!(wrote.offset == contents.len() as u64, "{wrote:?}");
        contents.extend(data);
        Ok(())
    }

    pub(crate) async fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let (old, new) = (at(from), at(to));
        let renamed = self.client.rename(&self.caller, &old, &new, false, false);
        noted(&self.world, &format!("rename {from} {to}"), renamed).await?;
        let contents = self.files.remove(from).context("no such file")?;
        self.files.insert(to.to_owned(), contents);
        Ok(())
    }

    pub(crate) async fn unlink(&mut self, path: &str) -> Result<()> {
        let at = at(path);
        let unlinked = self.client.unlink(&self.caller, &at);
        noted(&self.world, &format!("unlink {path}"), unlinked).await?;
        self.files.remove(path);
        Ok(())
    }

    /// Compares all file names and contents with the model.
    pub(crate) async fn check(&self) -> Result<()> {
        for (path, contents) in &self.files {
            let ino = self.ino(path).await?;
            let reader = self.client.open_read(ino).await?;
            // Read to the end in pieces that are not aligned with blocks.
            let mut got = Vec::new();
            loop {
                let read = reader.read_at(got.len() as u64, 50_001).await;
                // The trace already has checksums of the data.
                let outcome = read.as_ref().map(Bytes::len);
                self.world
                    .note(&format!("read {path} at {}: {outcome:?}", got.len()));
                let bytes = read?;
                if bytes.is_empty() {
                    break;
                }
                got.extend_from_slice(&bytes);
            }
            let differs = got.iter().zip(contents).position(|(a, b)| a != b);
            ensure!(
                got == *contents,
                "{path} of {} bytes is read as {} others, from {differs:?} on",
                contents.len(),
                got.len()
            );
        }
        let names = self
            .client
            .query("? names(P) :- file(P, _, _);", 100)
            .await?;
        let mut expected: Vec<String> = self.files.keys().map(|p| format!("[\"/{p}\"]")).collect();
        expected.sort();
        ensure!(names.rows == expected, "files are {:?}", names.rows);
        Ok(())
    }

    /// Waits until some block lacks replicas.
    pub(crate) async fn short_of_replicas(&self) -> Result<()> {
        let short = |rows: &[String]| !rows.is_empty();
        until(&self.io, &self.client, UNDER_REPLICATED, short).await
    }

    /// Waits until every block has all its replicas.
    pub(crate) async fn repaired(&self) -> Result<()> {
        let none = |rows: &[String]| rows.is_empty();
        until(&self.io, &self.client, UNDER_REPLICATED, none).await
    }
}
