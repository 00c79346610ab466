//! Asks DataNodes to sync replicas to disk.

use crate::blocks::connection::{NodeError, write_timeout};
use crate::blocks::datanodes::Blocks;
use crate::blocks::layout::Layout;
use crate::blocks::pool::Pool;
use crate::blocks::unsynced::Unsynced;
use crate::limits;
use crate::retry::Deadline;
use boomfs_io::Boxed;
use boomfs_wire::{
    BlockId, FromDataNode, Ino, LocatedBlock, MAX_SYNCED, NodeId, ReplicaInfo, ToDataNode, errno,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;

/// The result of syncing one block.
#[derive(Debug, Default)]
pub(crate) struct SyncStatus {
    /// The number of synced replicas.
    pub on_disk: usize,
    /// The replicas that failed or did not respond.
    pub failed: Vec<(NodeId, NodeError)>,
}

impl SyncStatus {
    /// Whether every replica is on disk.
    pub(crate) fn is_synced(&self) -> bool {
        self.on_disk > 0 && self.failed.is_empty()
    }
}

fn is_on_disk(status: &HashMap<BlockId, SyncStatus>, at: &LocatedBlock) -> bool {
    status
        .get(&at.block)
        .is_some_and(|status| status.on_disk > 0)
}

/// Syncs all replicas of these blocks, with batched requests to each DataNode.
pub(crate) async fn sync_blocks<'a>(
    pool: &Arc<Pool>,
    blocks: impl Iterator<Item = &'a LocatedBlock>,
    deadline: Deadline,
) -> HashMap<BlockId, SyncStatus> {
    let mut status: HashMap<BlockId, SyncStatus> = HashMap::new();
    let mut of_node: BTreeMap<NodeId, (&str, Vec<ReplicaInfo>)> = BTreeMap::new();
    // The DataNodes that have the only replica of a block.
    let mut needed = BTreeSet::new();
    for at in blocks {
        let status = status.entry(at.block).or_default();
        if let [only] = at.nodes.as_slice() {
            needed.insert(only.node);
        }
        let silent = pool.excluded_among(&at.nodes);
        for node in &at.nodes {
            if silent.contains(&node.node) {
                status.failed.push((node.node, NodeError::excluded()));
                continue;
            }
            let (_, replicas) = of_node.entry(node.node).or_insert((&node.addr, Vec::new()));
            replicas.push(ReplicaInfo {
                block: at.block,
                generation: at.generation,
                length: at.length,
            });
        }
    }
    let mut asked = JoinSet::new();
    for (node, (addr, replicas)) in of_node {
        let (pool, addr) = (Arc::clone(pool), addr.to_owned());
        let is_needed = needed.contains(&node);
        let find =
            move |avoided: &[NodeId]| (!is_needed && avoided.contains(&node)).then_some(node);
        asked.spawn(async move {
            let mut deadline = deadline;
            let _permit = pool.budgets.requests.admit(&pool.io, &mut deadline).await;
            let mut answers = Vec::new();
            for part in replicas.chunks(MAX_SYNCED) {
                let synced = pool
                    .health
                    .unless(find, sync_replicas(&pool, &addr, part, deadline));
                let failed = synced.await.unwrap_or_else(|_| Err(NodeError::excluded()));
                answers.push((part.to_vec(), failed));
            }
            (node, answers)
        });
    }
    while let Some(done) = asked.join_next().await {
        // The replicas of a failed task do not count as synced.
        let Ok((node, answers)) = done else { continue };
        for (part, failed) in answers {
            // A sync timeout does not exclude the DataNode, since its disk may only be busy.
            for replica in part {
                let status = status.entry(replica.block).or_default();
                match &failed {
                    Ok(failed) => match failed.get(&replica.block) {
                        Some(error) => status.failed.push((node, error.clone())),
                        None => status.on_disk += 1,
                    },
                    Err(error) => status.failed.push((node, error.clone())),
                }
            }
        }
    }
    status
}

/// Syncs replicas on one DataNode and returns those that failed.
async fn sync_replicas(
    pool: &Pool,
    addr: &str,
    replicas: &[ReplicaInfo],
    deadline: Deadline,
) -> Result<HashMap<BlockId, NodeError>, NodeError> {
    let within = write_timeout(&pool.io, deadline)?;
    let message = ToDataNode::Sync {
        cluster: pool.cluster,
        replicas: replicas.to_vec(),
    };
    let (conn, answer, _) = pool.call(addr, &message, &[], within).await?;
    let FromDataNode::Synced { failed } = answer else {
        return Err(NodeError::unexpected(&answer));
    };
    pool.put_back(conn);
    Ok(failed
        .into_iter()
        .map(|(block, failure)| (block, NodeError::Failed(failure)))
        .collect())
}

impl Blocks {
    /// Stops tracking the blocks that are on disk on at least one DataNode. The NameNode repairs the other replicas.
    pub(crate) async fn forget_synced(self: Arc<Self>, due: Vec<(Ino, Unsynced)>) {
        let blocks = due.iter().flat_map(|(_, blocks)| blocks.values());
        let status = sync_blocks(&self.pool, blocks, self.meta.deadline()).await;
        let mut unconfirmed = Vec::new();
        for (ino, mut blocks) in due {
            let missing = blocks
                .extract_if(.., |_, at| !is_on_disk(&status, at))
                .collect();
            self.closed.lock().forget(ino, &blocks);
            unconfirmed.push((ino, missing));
        }
        // A drain, the balancer or a repair may have moved every replica since it was written.
        let mut moved = Vec::new();
        for (ino, blocks) in &mut unconfirmed {
            moved.extend(self.relocate(*ino, blocks).await);
        }
        let current = sync_blocks(&self.pool, moved.iter(), self.meta.deadline()).await;
        let mut left = Vec::new();
        for (ino, mut blocks) in unconfirmed {
            let synced = blocks
                .extract_if(.., |_, at| is_on_disk(&current, at))
                .collect();
            self.closed.lock().forget(ino, &synced);
            left.extend(blocks.values().map(|at| (ino, at.block)));
        }
        if let Some((ino, block)) = left.first() {
            let status = current.get(block).or(status.get(block));
            let (failed, blocks) = (status.map(|status| &status.failed), left.len());
            tracing::warn!(blocks, %ino, %block, ?failed, "blocks of closed files are not yet confirmed on disk");
        }
    }

    /// Stops tracking the blocks that no longer belong to the file, and removes them from `blocks`. Returns those that
    /// have a newer generation, or replicas on other DataNodes than they were written to, with these DataNodes.
    async fn relocate(&self, ino: Ino, blocks: &mut Unsynced) -> Vec<LocatedBlock> {
        let (mut removed, mut moved) = (Unsynced::new(), Vec::new());
        for (start, at) in &*blocks {
            // Bypasses the location cache, which may be stale.
            let locations = Layout::new(ino)
                .locations(&self.meta, *start..*start + 1)
                .await;
            let current = match &locations {
                Ok(locations) => locations.blocks.get(start),
                Err(error) if matches!(error.errno(), errno::ENOENT | errno::ESTALE) => None,
                Err(_) => continue,
            };
            let Some(current) = current.filter(|current| current.block == at.block) else {
                removed.insert(*start, at.clone());
                continue;
            };
            if current.generation > at.generation {
                moved.push(current.clone());
                continue;
            }
            let mut nodes = current.nodes.clone();
            nodes.retain(|node| !at.nodes.contains(node));
            if !nodes.is_empty() {
                moved.push(LocatedBlock {
                    nodes,
                    ..at.clone()
                });
            }
        }
        if !removed.is_empty() {
            // The NameNode also removes a block that every replica has lost.
            self.meta.journal.note_failed_sync(ino);
        }
        self.closed.lock().forget(ino, &removed);
        blocks.retain(|start, _| !removed.contains_key(start));
        moved
    }

    fn inherited_for(&self) -> Duration {
        let until_ns = self.inherited_until_ns.load(Ordering::Relaxed);
        Duration::from_nanos(until_ns.saturating_sub(self.meta.io.mono_ns()))
    }

    pub(crate) fn may_have_inherited(&self) -> bool {
        !self.inherited_for().is_zero()
    }

    /// Syncs what an earlier process may have written to a file. For all files, or if that fails, waits until the DataNodes
    /// have done so by themselves.
    pub(crate) async fn sync_inherited(&self, ino: Option<Ino>) {
        if !self.may_have_inherited() {
            return;
        }
        if let Some(ino) = ino
            && let Ok(found) = Layout::new(ino)
                .locations(&self.meta, 0..limits::FILE_SIZE)
                .await
        {
            let stored = || found.blocks.values().filter(|at| at.length > 0);
            let status = sync_blocks(&self.pool, stored(), self.meta.deadline()).await;
            if stored().all(|at| status.get(&at.block).is_some_and(SyncStatus::is_synced)) {
                return;
            }
        }
        self.meta.io.sleep(self.inherited_for()).await;
    }

    /// Syncs the data that earlier writers left unsynced. Returns false if a replica failed.
    pub(crate) async fn sync_closed_file(&self, ino: Ino) -> bool {
        let left = self.closed.lock().get(ino).cloned();
        let left = left.map(|blocks| (ino, blocks)).into_iter().collect();
        self.sync_closed(left).await.is_empty()
    }

    /// Syncs closed files and returns those for which a replica failed.
    pub(crate) fn sync_closed(&self, files: Vec<(Ino, Unsynced)>) -> Boxed<'_, Vec<Ino>> {
        Box::pin(async move {
            let blocks = files.iter().flat_map(|(_, blocks)| blocks.values());
            let status = sync_blocks(&self.pool, blocks, self.meta.deadline()).await;
            let is_synced =
                |at: &LocatedBlock| status.get(&at.block).is_some_and(SyncStatus::is_synced);
            let mut failed = Vec::new();
            for (ino, mut blocks) in files {
                let mut late = blocks.extract_if(.., |_, at| !is_synced(at)).collect();
                self.closed.lock().forget(ino, &blocks);
                // Moved replicas do not help: an old one may return without the data, so the block needs a new generation.
                self.relocate(ino, &mut late).await;
                if !late.is_empty() {
                    failed.push(ino);
                }
            }
            failed
        })
    }
}
