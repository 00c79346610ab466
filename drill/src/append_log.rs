//! A file that all clients append to. It must contain each synced record exactly once, and only appended records.

use crate::work_dir::entry_at;
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, Config, CreateFile, Error, FileWriter, Ino};
use boomfs_io::Io;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Record size in bytes. It divides the block size, so records never span blocks.
const RECORD: usize = 64;
/// Records that a client appends before it reopens the file.
const OPEN_FOR: u64 = 5;

/// A client and the number of its record.
type Record = (u64, u64);

/// All attempted appends, and whether each was synced.
#[derive(Default)]
pub struct Log(Mutex<BTreeMap<Record, bool>>);

fn place(ground: Ino) -> At {
    entry_at(ground, b"log")
}

fn bytes((client, number): Record) -> Bytes {
    let mut line = format!("{client} {number}").into_bytes();
    line.resize(RECORD - 1, b'.');
    line.push(b'\n');
    line.into()
}

fn record(line: &[u8]) -> Option<Record> {
    let text = std::str::from_utf8(line).ok()?;
    let (client, number) = text.trim_end_matches(['.', '\n']).split_once(' ')?;
    Some((client.parse().ok()?, number.parse().ok()?))
}

impl Log {
    fn records(&self) -> MutexGuard<'_, BTreeMap<Record, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares the file with the recorded appends.
    ///
    /// # Errors
    /// A record is missing, duplicated or unknown, or the cluster is unreachable.
    pub async fn check(&self, io: Io, namenodes: Vec<String>, ground: Ino) -> Result<()> {
        if self.records().is_empty() {
            return Ok(());
        }
        let client = Client::connect(io, Config::new(namenodes, "drill log")).await?;
        let text = read(&client, ground).await;
        client.close().await?;
        let text = text.context("cannot read the log")?;
        let records = self.records();
        let mut found = BTreeSet::new();
        for line in text.chunks(RECORD) {
            let known = record(line).filter(|record| bytes(*record) == line);
            let known = known.filter(|record| records.contains_key(record));
            let shown = String::from_utf8_lossy(line);
            let record = known
                .with_context(|| format!("the log contains {shown:?}, which no client appended"))?;
            ensure!(
                found.insert(record),
                "record {shown:?} appears twice in the log"
            );
        }
        let synced = records.iter().filter(|(_, synced)| **synced);
        let lost: Vec<_> = synced.filter(|(r, _)| !found.contains(r)).collect();
        ensure!(
            lost.is_empty(),
            "synced records are missing from the log: {lost:?}"
        );
        Ok(())
    }
}

async fn read(client: &Client, ground: Ino) -> Result<Vec<u8>, Error> {
    let found = client
        .lookup(&Caller::default(), &place(ground), false)
        .await?;
    let reader = client.open_read(found.ino).await?;
    let mut text = Vec::new();
    loop {
        let piece = reader.read_at(text.len() as u64, 1 << 20).await?;
        if piece.is_empty() {
            return Ok(text);
        }
        text.extend_from_slice(&piece);
    }
}

/// One client's writer.
#[derive(Default)]
pub(crate) struct Appender {
    open: Option<FileWriter>,
    next: u64,
}

impl Appender {
    /// Appends and syncs a record, reopening the file periodically.
    ///
    /// # Errors
    /// Any client error. The record may or may not have been stored.
    pub(crate) async fn append(
        &mut self,
        log: &Log,
        client: &Client,
        number: u64,
        ground: Ino,
    ) -> Result<(), Error> {
        let writer = match self.open.take() {
            Some(writer) => writer,
            None => open(client, ground).await?,
        };
        let record = (number, self.next);
        self.next += 1;
        log.records().insert(record, false);
        let appended = async {
            writer.append(bytes(record)).await?;
            writer.fsync().await
        };
        if let Err(error) = appended.await {
            // Closing would only repeat the error.
            let _ = writer.close().await;
            return Err(error);
        }
        log.records().insert(record, true);
        if self.next.is_multiple_of(OPEN_FOR) {
            writer.close().await?;
        } else {
            self.open = Some(writer);
        }
        Ok(())
    }

    /// Closes the log.
    pub(crate) async fn close(&mut self) {
        if let Some(writer) = self.open.take() {
            // All records are already synced.
            let _ = writer.close().await;
        }
    }
}

async fn open(client: &Client, ground: Ino) -> Result<FileWriter, Error> {
    let caller = Caller::default();
    let file = CreateFile::file(0o644);
    let made = client.create(&caller, &place(ground), file).await?;
    client.open_write(&caller, made.ino).await
}
