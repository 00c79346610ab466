//! The loss of all NameNodes of a partition, and its restore from a backup.

use super::model::Model;
use super::run::{ADMIN, CLIENTS, Run, partition_at};
use super::testbed::Node;
use super::workload::work;
use super::{admin, audit, members};
use anyhow::Result;
use boomfs_client::errno;
use std::time::Duration;

/// Long enough for a drain to copy replicas and delete their sources.
const REVIEW: Duration = Duration::from_secs(6);

/// Backs up a partition, and returns the model of that moment.
async fn back_up(run: &Run<'_>, partition: u32, name: &'static str) -> Result<Model> {
    run.testbed.tell(&format!(
        "  take the {name} backup of partition {partition}"
    ));
    run.retry("take a backup", async || {
        run.testbed.back_up(partition, name).await
    })
    .await?;
    Ok(run.model.borrow().clone())
}

/// Crashes all clients, and replaces the NameNodes of a partition by one that is restored from a backup.
async fn restore(run: &Run<'_>, partition: u32, name: &'static str) -> Result<()> {
    for client in (0..CLIENTS).filter(|client| run.session(*client).is_some()) {
        run.crash_client(client);
    }
    // The sessions expire if this fails.
    let _ = run.admin().close().await;
    for node in run.members(partition) {
        run.crash(node).await?;
        run.namenodes.borrow_mut().remove(&node);
    }
    run.testbed.tell(&format!("  restore the {name} backup"));
    let node = Node::NameNode { partition, slot: 0 };
    run.testbed.erase(node).await?;
    run.testbed.restore(node, name).await?;
    run.namenodes.borrow_mut().insert(node);
    run.start(node).await?;
    run.reconnect_admin().await?;
    run.wait_healthy().await
}

/// Makes the model match a backup, lets the administrator work during the review, and verifies the files.
async fn review(run: &Run<'_>, partition: u32, backup: &Model) -> Result<()> {
    let model = run
        .model
        .borrow()
        .rolled_back(backup, |path| partition_at(path) == partition);
    run.model.replace(model);
    admin::work(run).await?;
    for _ in 0..2 {
        admin::attempt(run, "drain", admin::drain(run)).await?;
    }
    run.io.sleep(REVIEW).await;
    let model = run.model.borrow().clone();
    audit::verify(run, &model).await.map(drop)
}

async fn finish(run: &Run<'_>, partition: u32, namenodes: usize) -> Result<()> {
    let finish = async || match run
        .admin()
        .select(partition)
        .await?
        .finish_restore(&ADMIN, false)
        .await
    {
        Err(why) if why.errno() != errno::ENOENT => Err(why.into()),
        _ => Ok(()),
    };
    run.retry("finish the restore", finish).await?;
    members::grow(run, partition, namenodes).await?;
    for client in 0..CLIENTS {
        run.mount(client).await?;
    }
    work(run).await
}

/// Restores a backup that lacks the latest changes, and accepts their loss.
pub(crate) async fn accept_backup(run: &Run<'_>) -> Result<()> {
    let partition = run.any_partition();
    let namenodes = run.members(partition).len();
    let older = back_up(run, partition, "older").await?;
    work(run).await?;
    restore(run, partition, "older").await?;
    review(run, partition, &older).await?;
    finish(run, partition, namenodes).await
}

/// Reviews an older backup, and then restores a later one instead. Nothing may be lost.
pub(crate) async fn change_backup(run: &Run<'_>) -> Result<()> {
    let partition = run.any_partition();
    let namenodes = run.members(partition).len();
    let older = back_up(run, partition, "older").await?;
    work(run).await?;
    work(run).await?;
    let later = back_up(run, partition, "later").await?;
    restore(run, partition, "older").await?;
    review(run, partition, &older).await?;
    restore(run, partition, "later").await?;
    // The other partition keeps what happened to it during the review.
    run.model
        .borrow_mut()
        .adopt(later, |path| partition_at(path) == partition);
    finish(run, partition, namenodes).await
}
