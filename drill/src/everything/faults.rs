//! The table of faults, and those that leave all disks intact.
//!
//! A fault returns with all nodes running and all clients mounted.

use super::run::{CLIENTS, DATANODES, Run};
use super::testbed::{Node, Task, client_host};
use super::workload::{WORK_MS, work, work_as, work_without};
use super::{audit, disks, gateways, members, restore, space};
use crate::hosts::PartialFault;
use anyhow::{Context, Result};
use futures_util::future::{try_join, try_join_all};

/// The name and code of a fault.
pub(crate) type Fault = (&'static str, for<'a> fn(&'a Run<'a>) -> Task<'a, ()>);

pub(crate) const FAULTS: &[Fault] = &[
    ("crash-namenode", |run| Box::pin(crash_namenode(run))),
    ("crash-datanode", |run| {
        Box::pin(crash(run, vec![run.any_datanode()]))
    }),
    ("crash-servers", |run| Box::pin(crash(run, servers(run)))),
    ("crash-client", |run| Box::pin(crash_client(run))),
    ("pause-server", |run| Box::pin(pause_server(run))),
    ("change-namenodes", |run| {
        Box::pin(during_work(run, members::change(run)))
    }),
    ("empty-trash", |run| Box::pin(empty_trash(run))),
    ("nearly-full", |run| Box::pin(space::nearly_full(run))),
    ("lose-datanode", |run| Box::pin(disks::lose(run))),
    ("roll-back-datanode", |run| Box::pin(disks::roll_back(run))),
    ("outdated-copy", |run| {
        Box::pin(disks::run_on_outdated_copy(run))
    }),
    ("restore", |run| Box::pin(restore::accept_backup(run))),
    ("restore-twice", |run| Box::pin(restore::change_backup(run))),
    ("restart-gateways", |run| Box::pin(gateways::restart(run))),
];

/// The faults that need real mounts.
pub(crate) const MOUNT_FAULTS: &[Fault] = &[("kill-mount", |run| {
    Box::pin(during_work(run, kill_workers(run)))
})];

/// The faults that need a host for each node.
pub(crate) const PARTIAL_FAULTS: &[Fault] = &[
    ("hang-disk", |run| {
        Box::pin(fail_partially(run, PartialFault::HungDisk))
    }),
    ("slow-server", |run| {
        Box::pin(fail_partially(run, PartialFault::SlowLink))
    }),
    ("cut-one-way", |run| {
        Box::pin(fail_partially(run, |server| {
            let other = run.pick(&other_hosts(run, &server)).unwrap_or_default();
            match run.one_in(2) {
                true => PartialFault::OneWayCut(server, other),
                false => PartialFault::OneWayCut(other, server),
            }
        }))
    }),
    ("partial-partition", |run| {
        Box::pin(fail_partially(run, |server| {
            let mut others = other_hosts(run, &server);
            let kind = run
                .pick(&["namenode", "datanode", "client"])
                .unwrap_or_default();
            others.retain(|host| host.starts_with(kind));
            PartialFault::Partition(server, others)
        }))
    }),
];

/// The longest partial failure. Most outlast their detection.
const PARTIAL_FAILURE_MS: usize = 25_000;
/// The longest outages: a usual one, and one after which a DataNode counts as dead.
const OUTAGES_MS: [usize; 3] = [1_500, 1_500, 14_000];

fn servers(run: &Run<'_>) -> Vec<Node> {
    let namenodes = run.namenodes.borrow().clone();
    namenodes
        .into_iter()
        .chain((0..DATANODES).map(Node::DataNode))
        .collect()
}

/// Injects a fault at a random moment of the workload, and works again after it.
async fn during_work(run: &Run<'_>, fault: impl Future<Output = Result<()>>) -> Result<()> {
    let delayed = async {
        run.delay(WORK_MS).await;
        fault.await
    };
    try_join(work(run), delayed).await?;
    work(run).await
}

async fn outage(run: &Run<'_>) {
    run.delay(run.pick(&OUTAGES_MS).unwrap_or_default()).await;
}

/// Crashes nodes at the same time, and restarts them.
async fn crash(run: &Run<'_>, nodes: Vec<Node>) -> Result<()> {
    let fault = async {
        try_join_all(nodes.iter().map(|node| run.crash(*node))).await?;
        outage(run).await;
        try_join_all(nodes.iter().map(|node| run.start(*node))).await?;
        Ok(())
    };
    during_work(run, fault).await
}

async fn crash_namenode(run: &Run<'_>) -> Result<()> {
    let node = run.pick(&run.members(run.any_partition()));
    crash(run, node.into_iter().collect()).await
}

async fn crash_client(run: &Run<'_>) -> Result<()> {
    let client = run.below(CLIENTS);
    let victim = async {
        tokio::select! {
            biased;
            () = run.delay(WORK_MS) => {}
            done = work_as(run, client) => done?,
        }
        run.crash_client(client);
        run.mount(client).await
    };
    try_join(victim, work_without(run, Some(client))).await?;
    work(run).await
}

async fn kill_workers(run: &Run<'_>) -> Result<()> {
    for _ in 0..2 * CLIENTS {
        let client = run.below(CLIENTS);
        run.testbed
            .tell(&format!("  kill the worker of client {client}"));
        let session = run.session(client).context("the client is not mounted")?;
        session.mount.kill_worker().await?;
        run.delay(WORK_MS / CLIENTS).await;
    }
    Ok(())
}

async fn pause_server(run: &Run<'_>) -> Result<()> {
    let node = run.pick(&servers(run)).context("there is no server")?;
    let fault = async {
        run.testbed.tell(&format!("  pause {node}"));
        run.testbed.pause(node, true).await?;
        outage(run).await;
        run.testbed.pause(node, false).await
    };
    during_work(run, fault).await
}

fn other_hosts(run: &Run<'_>, host: &str) -> Vec<String> {
    let servers = servers(run).into_iter().map(|node| node.to_string());
    let all = servers.chain((0..CLIENTS).map(client_host));
    all.filter(|other| other != host).collect()
}

/// Injects a partial failure of a random server.
async fn fail_partially(run: &Run<'_>, fault: impl FnOnce(String) -> PartialFault) -> Result<()> {
    let node = run.pick(&servers(run)).context("there is no server")?;
    let fault = fault(node.to_string());
    let failure = async {
        run.testbed.tell(&format!("  {fault}"));
        let _active = run.testbed.inject(&fault)?;
        run.delay(PARTIAL_FAILURE_MS).await;
        Ok(())
    };
    during_work(run, failure).await
}

/// Deletes the trash. The blocks of undeleted files must survive that.
async fn empty_trash(run: &Run<'_>) -> Result<()> {
    work(run).await?;
    audit::empty_trash(run).await?;
    work(run).await
}
