//! Faults that destroy or roll back the disk of a DataNode.
//!
//! These are the only faults that may cost synced data. All files are verified first. Once the DataNode is down, a file
//! is *exposed* if one of its blocks has neither a valid replica nor enough parts on other DataNodes, and no replica on
//! the disk that comes next. From then on, the cluster must keep every other file readable, whatever the administrator does.

use super::model::File;
use super::run::{ADMIN, PARTITIONS, Run};
use super::testbed::Node;
use super::workload::{WORK_MS, work};
use super::{admin, audit};
use anyhow::Result;
use futures_util::future::try_join;
use std::collections::BTreeSet;
use std::time::Duration;

/// Long enough for the DataNodes to carry out and report the deletions that were ordered before a crash.
const REPORTS: Duration = Duration::from_secs(2);
/// Longer than the two checks, 30 s apart, after which a NameNode may give up on a block.
const ON_OUTDATED_COPY: Duration = Duration::from_secs(65);
/// Long enough for the NameNodes to act on a DataNode's block report or a new replication factor.
const REACTION: Duration = Duration::from_secs(3);

/// What a disk is known to hold.
#[derive(Default)]
struct Inventory {
    /// The ID and generation of each valid replica.
    replicas: BTreeSet<(u64, u64)>,
    /// The model's clock. Later writes may be missing.
    clock: u64,
}

async fn inventory(run: &Run<'_>, node: Node) -> Result<Inventory> {
    let clock = run.model.borrow().clock;
    let id = run
        .retry("find a DataNode", async || run.datanode_id(node).await)
        .await?;
    let query = format!(
        "? r(Block, Generation) :- valid(Block, {}), block(Block, _, Generation);",
        id.0
    );
    let mut replicas = BTreeSet::new();
    for partition in PARTITIONS {
        replicas.extend(run.query::<(u64, u64)>(partition, &query).await?);
    }
    Ok(Inventory { replicas, clock })
}

/// Takes a snapshot of a running DataNode while the clients write, and lets them continue.
async fn snapshot(run: &Run<'_>, node: Node, name: &'static str) -> Result<Inventory> {
    let take = async {
        run.delay(WORK_MS).await;
        let mut before = inventory(run, node).await?;
        run.testbed.tell(&format!("  take a snapshot of {node}"));
        run.testbed.save_disk(node, name).await?;
        // A replica may have been deleted just before the snapshot.
        run.io.sleep(REPORTS).await;
        let after = inventory(run, node).await?;
        before
            .replicas
            .retain(|replica| after.replicas.contains(replica));
        anyhow::Ok(before)
    };
    let writes = async {
        for _ in 0..=run.below(2) {
            work(run).await?;
        }
        Ok(())
    };
    Ok(try_join(take, writes).await?.0)
}

async fn verify(run: &Run<'_>) -> Result<()> {
    let model = run.model.borrow().clone();
    audit::verify(run, &model).await.map(drop)
}

/// Crashes a DataNode whose disk is about to be replaced by `next`, and returns the files that this exposes.
async fn take_down(run: &Run<'_>, node: Node, next: &Inventory) -> Result<BTreeSet<u64>> {
    let id = run
        .retry("find a DataNode", async || run.datanode_id(node).await)
        .await?;
    run.crash(node).await?;
    run.io.sleep(REPORTS).await;
    let query = format!(
        "used(Block, Ino, true) :- block_file(Block, Ino); used(Block, Ino, false) :- past_block(Ino, Block: Block);
        ? r(Ino, Block, Generation, Live) :- block(Block, _, Generation, _, Length), Length > 0,
            Others := count<Node> {{ valid(Block, Node), Node != {0} }}, Others == 0, used(Block, Ino, Live),
            Parts := count<Part> {{ stripe_part(Part, Block), valid(Part, Holder), Holder != {0} }},
            Enough := count<*> {{ stripe(Block, Data: Data), Data <= Parts }}, Enough == 0;",
        id.0
    );
    let mut exposed = BTreeSet::new();
    for partition in PARTITIONS {
        let blocks: Vec<(u64, u64, u64, bool)> = run.query(partition, &query).await?;
        // The model does not know which of an inode's blocks a snapshot has.
        for snapshot in run.model.borrow_mut().snapshots.values_mut() {
            let is_safe = |file: &File| blocks.iter().all(|(ino, ..)| !file.inodes.contains(ino));
            snapshot.files.retain(|_, file| is_safe(file));
        }
        for (key, file) in &run.model.borrow().files {
            let is_unchanged = file.changed <= next.clock && file.contents.is_certain();
            let is_destroyed = |(ino, block, generation, is_live): &(u64, u64, u64, bool)| {
                *is_live
                    && file.inodes.contains(ino)
                    && !(is_unchanged && next.replicas.contains(&(*block, *generation)))
            };
            if blocks.iter().any(is_destroyed) {
                exposed.insert(*key);
            }
        }
    }
    Ok(exposed)
}

/// Makes exactly these files exposed.
fn set_exposed(run: &Run<'_>, exposed: &BTreeSet<u64>) {
    for (id, file) in &mut run.model.borrow_mut().files {
        if file.exposed != exposed.contains(id) {
            file.exposed = !file.exposed;
            let what = if file.exposed { "is gone" } else { "is back" };
            file.history
                .push(format!("the last replica of a block {what}"));
            run.testbed
                .log(&format!("{}: a last replica {what}", file.path()));
        }
    }
}

fn already_exposed(run: &Run<'_>) -> BTreeSet<u64> {
    let model = run.model.borrow();
    let exposed = model.files.iter().filter(|(_, file)| file.exposed);
    exposed.map(|(id, _)| *id).collect()
}

async fn start_on(run: &Run<'_>, node: Node, disk: &'static str) -> Result<()> {
    run.testbed.tell(&format!("  put {node} on its {disk}"));
    run.testbed.load_disk(node, disk).await?;
    run.start(node).await
}

/// A DataNode dies for good. The administrator lowers replication factors before the NameNodes declare it dead, and
/// later replaces it.
pub(crate) async fn lose(run: &Run<'_>) -> Result<()> {
    let node = run.any_datanode();
    work(run).await?;
    verify(run).await?;
    let id = run
        .retry("find a DataNode", async || run.datanode_id(node).await)
        .await?;
    let exposed = take_down(run, node, &Inventory::default()).await?;
    set_exposed(run, &(&exposed | &already_exposed(run)));
    admin::attempt(run, "setrep", admin::set_replication(run, 1)).await?;
    work(run).await?;
    run.io.sleep(REACTION).await;
    run.testbed.tell(&format!("  remove {node}"));
    let remove = async || {
        if run
            .admin()
            .status()
            .await?
            .nodes
            .iter()
            .any(|known| known.node == id)
        {
            run.admin().remove_datanode(&ADMIN, id, true).await?;
        }
        Ok(())
    };
    run.retry(&format!("remove {node}"), remove).await?;
    run.testbed.erase(node).await?;
    run.start(node).await
}

/// A DataNode goes back to a snapshot that was taken while it ran.
pub(crate) async fn roll_back(run: &Run<'_>) -> Result<()> {
    let node = run.any_datanode();
    let saved = snapshot(run, node, "snapshot").await?;
    verify(run).await?;
    let exposed = take_down(run, node, &saved).await?;
    set_exposed(run, &(&exposed | &already_exposed(run)));
    start_on(run, node, "snapshot").await?;
    run.io.sleep(REACTION).await;
    verify(run).await?;
    work(run).await
}

/// A DataNode runs on an outdated copy of its disk for over a minute, and then on the original again. Only data that it
/// alone received in between may be lost.
pub(crate) async fn run_on_outdated_copy(run: &Run<'_>) -> Result<()> {
    let node = run.any_datanode();
    let saved = snapshot(run, node, "snapshot").await?;
    verify(run).await?;
    let (earlier, mut original) = (already_exposed(run), inventory(run, node).await?);
    run.io.sleep(REPORTS).await;
    let still = inventory(run, node).await?;
    original
        .replicas
        .retain(|replica| still.replicas.contains(replica));
    let unavailable = take_down(run, node, &saved).await?;
    set_exposed(run, &(&unavailable | &earlier));
    run.testbed.save_disk(node, "original").await?;
    start_on(run, node, "snapshot").await?;
    work(run).await?;
    run.io.sleep(ON_OUTDATED_COPY).await;
    let exposed = take_down(run, node, &original).await?;
    set_exposed(run, &(&exposed | &earlier));
    start_on(run, node, "original").await?;
    run.io.sleep(REACTION).await;
    Ok(())
}
