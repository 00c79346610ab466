//! Preloaded files (`--files`), which give NameNodes a large state to restore and transfer.

use crate::report::Loss;
use crate::work_dir::entry_at;
use anyhow::{Context, Result};
use boomfs_client::{Caller, Client, Config, CreateFile, Error, Ino};
use boomfs_io::Io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const PER_DIRECTORY: u64 = 1_000;
/// Concurrent creates.
const AT_ONCE: u64 = 64;
/// Entries per readdir request.
const PAGE: u32 = 500;

pub(crate) struct PreloadedFiles {
    files: u64,
    directories: Vec<Ino>,
}

impl PreloadedFiles {
    /// Creates the files in subdirectories of `work_dir`.
    ///
    /// # Errors
    /// A file cannot be created.
    pub(crate) async fn make(
        io: Io,
        namenodes: Vec<String>,
        work_dir: Ino,
        files: u64,
    ) -> Result<PreloadedFiles> {
        let mut many = PreloadedFiles {
            files,
            directories: Vec::new(),
        };
        if files == 0 {
            return Ok(many);
        }
        let client = Client::connect(io, Config::new(namenodes, "drill files")).await?;
        let caller = Caller::default();
        for directory in 0..files.div_ceil(PER_DIRECTORY) {
            let place = entry_at(work_dir, format!("many.{directory}").as_bytes());
            let made = client.mkdir(&caller, &place, 0o755).await;
            many.directories.push(
                made.context("cannot create the directories for --files")?
                    .ino,
            );
        }
        let next = Arc::new(AtomicU64::new(0));
        let workers: Vec<_> = (0..AT_ONCE)
            .map(|_| {
                let work = fill(
                    client.clone(),
                    many.directories.clone(),
                    next.clone(),
                    files,
                );
                boomfs_io::spawn(work)
            })
            .collect();
        for worker in workers {
            worker
                .await?
                .context("cannot create the files for --files")?;
        }
        client.close().await?;
        Ok(many)
    }

    /// Reports each directory with the wrong number of files.
    ///
    /// # Errors
    /// A directory cannot be listed.
    pub(crate) async fn losses(&self, io: Io, namenodes: Vec<String>) -> Result<Vec<Loss>> {
        let mut losses = Vec::new();
        if self.files == 0 {
            return Ok(losses);
        }
        let client = Client::connect(io, Config::new(namenodes, "drill files")).await?;
        for (number, directory) in (0..).zip(&self.directories) {
            let there = count(&client, *directory).await?;
            let made = PER_DIRECTORY.min(self.files - number * PER_DIRECTORY);
            if there != made {
                losses.push(Loss {
                    what: format!("files in directory many.{number}"),
                    why: format!("expected {made}, found {there}"),
                });
            }
        }
        client.close().await?;
        Ok(losses)
    }
}

/// Creates files until the shared counter reaches `files`.
async fn fill(
    client: Client,
    directories: Vec<Ino>,
    next: Arc<AtomicU64>,
    files: u64,
) -> Result<(), Error> {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let directory = usize::try_from(number / PER_DIRECTORY).ok();
        let Some(directory) = directory
            .filter(|_| number < files)
            .and_then(|at| directories.get(at))
        else {
            return Ok(());
        };
        let place = entry_at(*directory, format!("file.{number}").as_bytes());
        let file = CreateFile::file(0o644);
        client.create(&Caller::default(), &place, file).await?;
    }
}

async fn count(client: &Client, directory: Ino) -> Result<u64, Error> {
    let caller = Caller::default();
    let (mut there, mut after) = (0, 0);
    loop {
        let (_, entries, end) = client.readdir(&caller, directory, after, PAGE).await?;
        there += entries.len() as u64;
        match entries.last() {
            Some(last) if !end => after = last.cookie,
            _ => return Ok(there),
        }
    }
}
