//! The client of `benches/partitions.py`. It addresses files by absolute path, as an unprivileged user.
//!
//! `partition_load ADDR churn SECONDS DIR..` creates and deletes files in each directory, and prints the commands and the
//! read requests per second. `partition_load ADDR fill FILES DIR..` creates that many empty files in each.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

use anyhow::{Result, bail};
use boomfs_client::{At, Caller, Client, Config, CreateFile, Ino};
use boomfs_io::trust::Keys;
use boomfs_io::{Io, keyring};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Requests in flight per directory. The size of a batch affects the cost of a command, so it is constant.
const IN_FLIGHT: u64 = 64;
const USER: Caller = Caller {
    uid: 1000,
    gid: 1000,
    groups: Vec::new(),
};

/// One of a directory's concurrent callers. It works in a subdirectory of its own.
struct Worker {
    client: Client,
    dir: At,
}

impl Worker {
    fn file(&self, number: u64) -> At {
        let mut at = self.dir.clone();
        at.path.push(format!("file-{number:05}.dat").into());
        at
    }

    /// Returns the number of commands.
    async fn churn(self, until: Instant) -> Result<u64> {
        let mut commands = 0;
        while Instant::now() < until {
            let at = self.file(commands);
            self.client
                .create(&USER, &at, CreateFile::file(0o644))
                .await?;
            self.client.unlink(&USER, &at).await?;
            commands += 2;
        }
        Ok(commands)
    }

    async fn fill(self, files: u64) -> Result<u64> {
        for number in 0..files {
            self.client
                .create(&USER, &self.file(number), CreateFile::file(0o644))
                .await?;
        }
        Ok(files)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().collect();
    let [_, addr, task, amount, dirs @ ..] = args.as_slice() else {
        bail!(
            "usage: partition_load ADDR churn SECONDS DIR.. | partition_load ADDR fill FILES DIR.."
        );
    };
    let (keys, amount) = (
        Keys::new(&keyring::read_all(&keyring::default_dir())?)?,
        amount.parse()?,
    );
    let config = Config::new(vec![addr.clone()], "partition_load");
    let client = Client::connect(Io::real().with_keys(Arc::new(keys)), config).await?;
    let mut workers = Vec::new();
    for dir in dirs.iter().flat_map(|dir| (0..IN_FLIGHT).map(move |_| dir)) {
        let own = format!("{dir}/{}.{}", std::process::id(), workers.len());
        let path = own
            .split('/')
            .filter(|name| !name.is_empty())
            .map(Vec::from)
            .collect();
        let (client, dir) = (
            client.clone(),
            At {
                base: Ino::ROOT,
                path,
            },
        );
        client.mkdir(&Caller::default(), &dir, 0o777).await?;
        workers.push(Worker { client, dir });
    }
    let (start, before, mut running) = (Instant::now(), client.traffic().questions, JoinSet::new());
    for worker in workers {
        match task.as_str() {
            "churn" => running.spawn(worker.churn(start + Duration::from_secs(amount))),
            "fill" => running.spawn(worker.fill(amount / IN_FLIGHT)),
            other => bail!("unknown task {other}; use churn or fill"),
        };
    }
    let commands: u64 = running.join_all().await.into_iter().sum::<Result<_>>()?;
    let rate = |count: u64| count as f64 / start.elapsed().as_secs_f64();
    println!(
        "{:.0} {:.1}",
        rate(commands),
        rate(client.traffic().questions - before)
    );
    Ok(client.close().await?)
}
