//! A random mix of all features and faults, checked against a model of acknowledged data.
//!
//! The same code drives real processes ([`run_processes`]) and the simulator, through the traits of [`testbed`]. A run
//! is a series of rounds. Each injects one fault (`faults.rs`) while clients work (`workload.rs`) and an administrator
//! changes settings (`admin.rs`), undoes it, and compares every file with the model (`audit.rs`) and the tree with the
//! change log (`changes.rs`). A new feature is a row in the table of one of the first three files.
//!
//! **Invariant:** the only excuse for unreadable synced data is a fault that destroyed its last replica (`disks.rs`).
//! Nothing excuses wrong or outdated data.
//!
//! | To add | Change |
//! |---|---|
//! | An operation of clients | The table in `workload.rs`. Record the change in the model before the call, and again when it is acknowledged. |
//! | An operation of the administrator | The table in `admin.rs` |
//! | A fault | The table in `faults.rs`. A fault that destroys replicas must mark the affected files as `disks.rs` does. |
//! | A new kind of call or control over a machine | The traits in `testbed.rs`, and their implementations in `processes.rs`, `fuse.rs` and `tests/simulation/everything/` |

mod admin;
mod audit;
mod changes;
mod disks;
mod faults;
mod fuse;
mod gateways;
mod members;
mod model;
mod processes;
mod restore;
mod run;
mod snapshots;
mod space;
pub mod testbed;
mod workload;

use crate::cluster::Plan;
use crate::digests::Comparison;
use crate::hosts::Links;
use anyhow::{Context, Result, bail};
use boomfs_client::{Client, Config};
use changes::Consumer;
use faults::{FAULTS, Fault, MOUNT_FAULTS, PARTIAL_FAULTS};
use processes::Processes;
use run::{ADMIN, CLIENTS, DATANODES, PARTITION_DIR, QUOTA_DIR, Run, TOP_DIRS, at};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use testbed::{Node, Testbed};

/// The name of the drill.
pub const NAME: &str = "everything";
/// Its description.
pub const ABOUT: &str = "Mix all features with crashes, rolled-back disks and restores, and check every synced byte (requires FUSE)";

/// Longer than any run, so that no entry of the trash expires.
const TRASH_RETENTION: Duration = Duration::from_secs(365 * 24 * 3600);

/// When a run ends.
#[derive(Clone, Copy, Debug)]
pub enum Length {
    /// After this many faults.
    Rounds(u32),
    /// After the round in which this time passes.
    Time(Duration),
}

/// The configuration of a run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// Determines all random choices.
    pub seed: u64,
    /// When the run ends.
    pub length: Length,
    /// The names of the faults to choose from; empty for all.
    pub faults: Vec<String>,
    /// The initial number of NameNodes of each partition, from 1 to 3.
    pub namenodes: usize,
    /// The default replication factor.
    pub replication: u32,
    /// In [`run_processes`], gives each node and client its own host, with these links.
    pub testbed: Option<Links>,
}

impl Settings {
    /// All faults, on three NameNodes per partition and with two replicas.
    pub fn new(seed: u64, length: Length) -> Settings {
        Settings {
            seed,
            length,
            faults: Vec::new(),
            namenodes: testbed::NAMENODES,
            replication: 2,
            testbed: None,
        }
    }
}

/// What a run without violations did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// How often each fault was injected.
    pub faults: BTreeMap<&'static str, u64>,
    /// How often each operation of a client or the administrator succeeded.
    pub operations: BTreeMap<&'static str, u64>,
    /// The number of operations that failed, as they may during a fault.
    pub errors: u64,
    /// The number of reads that matched the model.
    pub verified_reads: u64,
    /// The number of files whose last replica a fault destroyed, and whose loss the cluster reported.
    pub reported_losses: u64,
    /// The equal final states of the NameNodes, for each partition that has several.
    pub digests: Vec<Comparison>,
}

impl Summary {
    /// The summary as text.
    pub fn text(&self) -> String {
        let list = |counts: &BTreeMap<&str, u64>| {
            let all = counts.iter().map(|(name, count)| format!("{count} {name}"));
            all.collect::<Vec<_>>().join(", ")
        };
        let counts = format!(
            "faults: {}\noperations: {}; {} failed\n{} reads matched the model; {} file(s) lost their last replica to a fault and were reported",
            list(&self.faults),
            list(&self.operations),
            self.errors,
            self.verified_reads,
            self.reported_losses
        );
        let digests = self.digests.iter().map(Comparison::text);
        Vec::from_iter(std::iter::once(counts).chain(digests)).join("\n")
    }
}

/// The names of all faults.
pub fn fault_names() -> Vec<&'static str> {
    FAULTS
        .iter()
        .chain(MOUNT_FAULTS)
        .chain(PARTIAL_FAULTS)
        .map(|(name, _)| *name)
        .collect()
}

/// Runs the mix on local processes and mounts, and passes messages to `progress`. Of `plan`, it uses the binary
/// and the directories. If `stop` completes, it ends early.
///
/// # Errors
/// As for `run`, or the drill is stopped.
pub async fn run_processes(
    plan: &Plan,
    settings: &Settings,
    progress: impl Fn(&str) + 'static,
    stop: impl Future<Output = &'static str>,
) -> Result<Summary> {
    let testbed = Processes::new(plan, settings.testbed, Box::new(progress))?;
    tokio::select! {
        biased;
        why = stop => bail!("stopped by {why}"),
        summary = run(&testbed, settings) => summary,
    }
}

/// Builds a cluster on an empty testbed and runs the mix.
///
/// # Errors
/// A read contradicts the model, the cluster does not recover from a fault, or a name in [`Settings::faults`] is unknown.
pub fn run<'a>(testbed: &'a dyn Testbed, settings: &'a Settings) -> testbed::Task<'a, Summary> {
    Box::pin(async move {
        let faults = chosen(&settings.faults, testbed)?;
        let consumer = Consumer::default();
        let run = set_up(testbed, settings, &consumer).await;
        let run = run.context("cannot set up the cluster")?;
        let (started, mut deck) = (run.now(), Vec::new());
        for round in 1.. {
            let is_over = match settings.length {
                Length::Rounds(rounds) => round > rounds,
                Length::Time(time) => run.now() - started >= time,
            };
            if is_over {
                break;
            }
            // Every fault occurs once before any is repeated.
            if deck.is_empty() {
                deck.clone_from(&faults);
            }
            let (name, inject) = deck.swap_remove(run.below(deck.len()));
            testbed.tell(&format!("round {round}: {name}"));
            let done = async {
                tokio::select! {
                    biased;
                    injected = inject(&run) => injected?,
                    why = changes::follow(&run, &consumer) => return Err(why),
                }
                audit::after_round(&run).await?;
                changes::verify(&run, &consumer, name.starts_with("restore")).await
            };
            done.await
                .with_context(|| format!("round {round} ({name})"))?;
            *run.counts.borrow_mut().faults.entry(name).or_default() += 1;
        }
        audit::metadata(&run).await?;
        snapshots::delete_all(&run).await?;
        space::check_no_leak(&run).await?;
        let digests = audit::digests(&run).await?;
        let counts = run.counts.take();
        Ok(Summary {
            faults: counts.faults,
            operations: counts.operations,
            errors: counts.errors,
            verified_reads: counts.verified_reads,
            reported_losses: counts.reported_losses,
            digests,
        })
    })
}

fn chosen(names: &[String], testbed: &dyn Testbed) -> Result<Vec<Fault>> {
    let of_mounts = if testbed.has_supervisors() {
        MOUNT_FAULTS
    } else {
        &[]
    };
    let partial = if testbed.has_hosts() {
        PARTIAL_FAULTS
    } else {
        &[]
    };
    let possible = [FAULTS, of_mounts, partial].concat();
    if names.is_empty() {
        return Ok(possible);
    }
    let find = |name: &String| {
        let found = possible.iter().find(|(known, _)| known == name).copied();
        found.with_context(|| {
            if fault_names().contains(&name.as_str()) {
                return format!("the fault {name} requires --testbed");
            }
            let all = fault_names().join(", ");
            format!("unknown fault {name}; it must be one of: {all}")
        })
    };
    names.iter().map(find).collect()
}

/// Starts two partitions, the DataNodes and the clients, and writes the first files.
async fn set_up<'a>(
    testbed: &'a dyn Testbed,
    settings: &Settings,
    consumer: &Consumer,
) -> Result<Run<'a>> {
    let [root, other] = [0, 1].map(|partition| Node::NameNode { partition, slot: 0 });
    testbed.format(settings.replication).await?;
    testbed.start(root, Vec::new()).await?;
    let io = testbed.io()?;
    let config = Config::new(testbed::root_addrs(testbed), "admin");
    let admin = Client::connect(io.clone(), config).await?;
    let run = Run::new(testbed, io, settings.seed, admin.clone());
    run.namenodes.borrow_mut().extend([root, other]);

    changes::enable(&run, consumer).await?;
    for dir in TOP_DIRS {
        admin.mkdir(&ADMIN, &at(dir), 0o777).await?;
    }
    let dir = async |path| anyhow::Ok(admin.lookup(&ADMIN, &at(path), false).await?.ino);
    admin
        .set_quota(&ADMIN, dir(QUOTA_DIR).await?, 1_000_000, 0)
        .await?;
    admin.set_trash(&ADMIN, true, TRASH_RETENTION, 1).await?;
    testbed.start(other, Vec::new()).await?;
    let cluster = members::identity(&run, other).await?.cluster;
    let top = dir(PARTITION_DIR).await?;
    admin
        .add_partition(&ADMIN, top, cluster, &testbed.addr(other))
        .await?;
    for partition in [0, 1] {
        members::grow(&run, partition, settings.namenodes).await?;
    }
    for slot in 0..DATANODES {
        run.start(Node::DataNode(slot)).await?;
    }
    run.wait_healthy().await?;
    for client in 0..CLIENTS {
        run.mount(client).await?;
    }
    workload::work(&run).await?;
    Ok(run)
}
