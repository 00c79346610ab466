//! A partition loses its majority under load. The drill's usual clients work in the root partition and must not notice.
//! Further clients work in the partition, and must lose nothing.

use super::checks::{broken, gather};
use super::injector::FaultInjector;
use crate::report::{Fault, Loss};
use crate::scenario::Scenario;
use crate::settings::Settings;
use crate::work_dir::entry_at;
use crate::workload::{OpMix, Shared, work};
use anyhow::{Context, Result};
use boomfs_client::{At, Caller, Client, Config, Ino};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The top directory of the partition, under the root directory.
const NAME: &str = "partition";
const OUTAGE: Duration = Duration::from_secs(5);
/// Time for the clients to work between outages.
const CALM: Duration = Duration::from_secs(2);
/// The deadline of the client that uses both partitions. It is shorter than an outage.
const PROBE: Duration = Duration::from_secs(4);

/// Stops the partition's clients if the drill ends early.
struct Clients(Vec<JoinHandle<Result<()>>>);

impl Drop for Clients {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

fn in_root(name: &str) -> At {
    entry_at(Ino::ROOT, name.as_bytes())
}

/// With the partition down, a client that has used it lists its parent and changes the root partition.
async fn probe(client: &Client, round: u32) -> Result<()> {
    let (_, entries, _) = client
        .readdir(&Caller::default(), Ino::ROOT, 0, 1024)
        .await?;
    entries
        .iter()
        .find(|entry| entry.name == NAME.as_bytes())
        .context("the partition is not listed")?;
    client
        .mkdir(
            &Caller::default(),
            &in_root(&format!("outage-{round}")),
            0o755,
        )
        .await?;
    Ok(())
}

impl FaultInjector {
    pub(super) async fn kill_partition(
        &mut self,
        settings: &Settings,
        rounds: u32,
        progress: &mut impl FnMut(&str),
    ) -> Result<Vec<Loss>> {
        let (io, addrs) = (self.shared.io.clone(), self.target.addrs());
        self.cluster()?.add_partition(&format!("/{NAME}"))?;
        let config = Config {
            deadline: PROBE,
            ..Config::new(addrs.clone(), "drill probe")
        };
        let both = Client::connect(io.clone(), config).await?;
        let top = both
            .lookup(&Caller::default(), &in_root(NAME), false)
            .await?
            .ino;
        let inside = Arc::new(Shared::new(
            io.clone(),
            settings.pause,
            self.shared.data,
            top,
        ));
        let mix = |number| {
            if number == 0 {
                OpMix::Reads
            } else {
                OpMix::Changes
            }
        };
        let start =
            |number| boomfs_io::spawn(work(inside.clone(), addrs.clone(), number, mix(number)));
        let mut clients = Clients((0..=settings.clients).map(start).collect());
        let mut losses = Vec::new();
        for round in 1..=rounds {
            io.sleep(CALM).await;
            let from_ns = self.shared.now();
            let killed = self.cluster()?.kill_partition_majority(round as usize)?;
            let done_ns = self.shared.now();
            if let Err(why) = probe(&both, round).await {
                let what = "the root partition during an outage".to_owned();
                losses.push(Loss::of_error(what, &why));
            }
            io.sleep(OUTAGE).await;
            self.cluster()?.restart_partition()?;
            let what = format!("killed {killed} NameNode(s) of /{NAME}");
            progress(&format!("round {round}: {what}"));
            let (scenario, to_ns) = (Scenario::KillMajority, self.shared.now());
            self.faults.push(Fault {
                scenario,
                what,
                from_ns,
                done_ns,
                to_ns,
            });
        }
        io.sleep(CALM).await;
        inside.stop.store(true, Ordering::Relaxed);
        let (directories, unread) = gather(&inside, &addrs, std::mem::take(&mut clients.0)).await?;
        let operations: usize = directories.values().map(Vec::len).sum();
        let files = inside.files.load(Ordering::Relaxed);
        progress(&format!(
            "checking {operations} operations and {files} files in /{NAME}"
        ));
        losses.extend(unread.into_iter().chain(broken(&directories)));
        self.shared
            .errors
            .fetch_add(inside.errors.load(Ordering::Relaxed), Ordering::Relaxed);
        // If this fails, the session expires.
        let _ = both.close().await;
        Ok(losses)
    }
}
