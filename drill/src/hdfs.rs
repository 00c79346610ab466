//! The workload of HDFS clients. Each works alone in its directory, so every call has one correct result. A retried call
//! that ran twice would fail or return false.

use crate::workload::Shared;
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Answer, Caller, Client, Config, Op};
use boomfs_gateway::probe::Probe;
use boomfs_io::Io;
use boomfs_wire::Credential;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Small blocks, so that files have several.
const BLOCK_SIZE: u64 = 128 << 10;
/// The most bytes between two flushes.
const RECORD: u64 = 48 << 10;
/// The number of files that a client keeps, and reads again at the end.
const KEPT: usize = 64;

/// Issues a credential for root.
pub async fn credential(io: &Io, namenodes: Vec<String>) -> Result<Credential> {
    let client = Client::connect(io.clone(), Config::new(namenodes, "drill")).await?;
    let (root, name) = (Caller::default(), "root".to_owned());
    let identity = Some(root.clone());
    client
        .command(
            &root,
            Op::SetAccount {
                name: name.clone(),
                identity,
            },
        )
        .await?;
    let op = Op::IssueCredential {
        account: name,
        life_ns: 365 * 86_400 * 1_000_000_000,
    };
    let answer = client.command(&root, op).await?;
    client.close().await?;
    match answer {
        Answer::Credential(credential) => Ok(credential),
        other => bail!("unexpected reply from the NameNode: {other:?}"),
    }
}

/// Waits until each gateway's pipelines have all gateways. A gateway learns of those that started after it with a delay.
pub(crate) async fn await_full_pipelines(
    io: &Io,
    gateways: &[String],
    credential: &Credential,
    path: &str,
) -> Result<()> {
    for gateway in gateways {
        let mut probe = Probe::new(io, vec![gateway.clone()], credential.clone());
        for attempts_left in (0..300).rev() {
            let mut writer = probe.create(path, BLOCK_SIZE).await?;
            writer.write(&mut probe, b"x", false).await?;
            let known = writer.gateways();
            writer.close(&mut probe).await?;
            probe.delete(path).await?;
            if known == gateways.len() {
                break;
            }
            ensure!(
                attempts_left > 0,
                "gateway {gateway} knows only {known} of {} gateways",
                gateways.len()
            );
            io.sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

/// Runs rounds in `dir` until the drill stops.
pub(crate) async fn work(
    shared: Arc<Shared>,
    gateways: Vec<String>,
    credential: Credential,
    dir: String,
) -> Result<()> {
    let mut workload = Workload::new(&shared.io, gateways, credential, dir);
    while !shared.stop.load(Ordering::Relaxed) {
        let bytes = workload.round().await?;
        shared.files.fetch_add(1, Ordering::Relaxed);
        shared.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
    workload.verify().await
}

/// One HDFS client, and the files that it has finished.
pub struct Workload {
    io: Io,
    probe: Probe,
    dir: String,
    rounds: u64,
    finished: Vec<(String, Vec<u8>)>,
}

impl Workload {
    /// A client that works in `dir`. It calls a random gateway first.
    pub fn new(
        io: &Io,
        mut gateways: Vec<String>,
        credential: Credential,
        dir: String,
    ) -> Workload {
        let first = io.random_u64() as usize % gateways.len().max(1);
        gateways.rotate_left(first);
        Workload {
            io: io.clone(),
            probe: Probe::new(io, gateways, credential),
            dir,
            rounds: 0,
            finished: Vec::new(),
        }
    }

    /// The number of repeated calls and recovered pipelines.
    pub fn retries(&self) -> u64 {
        self.probe.retries
    }

    /// Writes one file in several ways, publishes it by rename, and returns its length.
    ///
    /// # Errors
    /// A call fails or has the wrong result.
    pub async fn round(&mut self) -> Result<u64> {
        self.rounds += 1;
        let scratch = format!("{}/scratch", self.dir);
        let (path, part) = (format!("{scratch}/file"), format!("{scratch}/part"));
        let published = format!("{}/{}", self.dir, self.rounds);
        let steps = async {
            let mut contents = Vec::new();
            self.write(&path, &mut contents).await.context("create")?;
            self.write(&path, &mut contents).await.context("append")?;
            if self.rounds.is_multiple_of(4) {
                let mut more = Vec::new();
                self.write(&part, &mut more).await.context("create")?;
                self.probe
                    .concat(&path, vec![part])
                    .await
                    .context("concat")?;
                contents.append(&mut more);
            }
            ensure!(
                self.probe.rename(&path, &published).await?,
                "rename returned false"
            );
            ensure!(self.probe.delete(&scratch).await?, "delete returned false");
            check(&mut self.probe, &published, &contents).await?;
            Ok(contents)
        };
        let contents = steps
            .await
            .with_context(|| format!("HDFS file {published}"))?;
        let length = contents.len() as u64;
        if self.finished.len() == KEPT {
            let (old, _) = self
                .finished
                .swap_remove(self.io.random_u64() as usize % KEPT);
            ensure!(
                self.probe.delete(&old).await?,
                "delete of {old} returned false"
            );
        }
        self.finished.push((published, contents));
        Ok(length)
    }

    /// Creates a file, or appends if it has contents. Flushed data must be visible before the close.
    async fn write(&mut self, path: &str, contents: &mut Vec<u8>) -> Result<()> {
        let mut writer = match contents.is_empty() {
            true => self.probe.create(path, BLOCK_SIZE).await?,
            false => self.probe.append(path).await?,
        };
        for _ in 0..4 {
            let seed = self.io.random_u64();
            let record: Vec<u8> = (0..=seed % RECORD)
                .map(|at| (seed.wrapping_mul(at + 1) >> 56) as u8)
                .collect();
            writer
                .write(&mut self.probe, &record, seed >> 61 == 0)
                .await?;
            contents.extend(record);
        }
        check(&mut self.probe, path, contents)
            .await
            .context("after hflush")?;
        Ok(writer.close(&mut self.probe).await?)
    }

    /// Reads the finished files again.
    ///
    /// # Errors
    /// A file is unreadable or differs.
    pub async fn verify(&mut self) -> Result<()> {
        for (path, contents) in &self.finished {
            check(&mut self.probe, path, contents).await?;
        }
        Ok(())
    }
}

async fn check(probe: &mut Probe, path: &str, expected: &[u8]) -> Result<()> {
    let read = probe.read(path).await?;
    ensure!(
        read == expected,
        "{path} differs from what was written: read {} of {} bytes",
        read.len(),
        expected.len()
    );
    Ok(())
}
