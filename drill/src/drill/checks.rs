//! Collects the clients' histories after a drill, and checks them.

use crate::digests::{self, Comparison};
use crate::history::Operation;
use crate::linearizability::{Verdict, check};
use crate::model::{Answer, Directory, Op};
use crate::report::Loss;
use crate::target::Target;
use crate::workload::{InDirectory, Shared, list_all};
use anyhow::{Context, Result};
use boomfs_io::Io;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// Step limit for the linearizability check of one directory.
const STEPS: u64 = 20_000_000;

/// Waits for the clients, then returns the histories by directory and any lost data.
pub(super) async fn gather(
    shared: &Arc<Shared>,
    addrs: &[String],
    clients: Vec<JoinHandle<Result<()>>>,
) -> Result<(BTreeMap<String, History>, Vec<Loss>)> {
    let mut losses = Vec::new();
    for client in clients {
        if let Err(why) = client.await.context("a client terminated unexpectedly")? {
            losses.push(Loss::of_error("file contents", &why));
        }
    }
    let log = shared
        .log
        .check(shared.io.clone(), addrs.to_vec(), shared.ground);
    if let Err(why) = log.await {
        losses.push(Loss::of_error("shared append log", &why));
    }
    let mut directories = by_directory(shared.recorder.take());
    let names: Vec<String> = directories.keys().cloned().collect();
    list_all(shared, addrs.to_vec(), &names).await?;
    for (name, mut more) in by_directory(shared.recorder.take()) {
        directories.entry(name).or_default().append(&mut more);
    }
    Ok((directories, losses))
}

/// Compares the replicated state within each partition of the drill's own cluster. A difference is added to `losses`.
pub(super) async fn compare_digests(
    io: &Io,
    target: &Target,
    losses: &mut Vec<Loss>,
) -> Vec<Comparison> {
    let mut compared = Vec::new();
    if let Target::Own(cluster) = target {
        for (partition, addrs) in (0..).zip([cluster.addrs(), cluster.partition_addrs()]) {
            match digests::compare(io, partition, &addrs).await {
                Ok(comparison) => compared.extend(comparison),
                Err(why) => losses.push(Loss::of_error("replicated state", &why)),
            }
        }
    }
    compared
}

/// The operations on one directory.
pub type History = Vec<Operation<Op, Answer>>;

/// Groups operations by directory.
pub fn by_directory(all: Vec<InDirectory>) -> BTreeMap<String, History> {
    let mut directories: BTreeMap<String, History> = BTreeMap::new();
    for Operation {
        process,
        op: (directory, op),
        begun_ns,
        ended,
    } in all
    {
        directories.entry(directory).or_default().push(Operation {
            process,
            op,
            begun_ns,
            ended,
        });
    }
    directories
}

/// Reports each directory whose history cannot be shown to be linearizable.
pub fn broken(directories: &BTreeMap<String, History>) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (name, history) in directories {
        let why = match check(&Directory, history, STEPS) {
            Verdict::Linearizable => continue,
            Verdict::Unknown { steps } => {
                format!("the check was inconclusive after {steps} search steps")
            }
            Verdict::Broken { placed, stuck } => {
                let show = |at: &usize| history.get(*at).map(|o| format!("{o:?}"));
                let stuck: Vec<String> = stuck.iter().filter_map(show).collect();
                format!(
                    "of {} operations only {placed} can be ordered; none of these can come next: {}",
                    history.len(),
                    stuck.join("; ")
                )
            }
        };
        losses.push(Loss {
            what: format!("the history of directory {name} is not linearizable"),
            why,
        });
    }
    losses
}
