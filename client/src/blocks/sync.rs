//! Asks DataNodes to sync replicas to disk.

use crate::blocks::connection::{NodeError, write_timeout};
use crate::blocks::layer::Blocks;
use crate::blocks::layout::Layout;
use crate::blocks::pool::Pool;
use crate::blocks::unsynced::Unsynced;
use crate::retry::Deadline;
use boomfs_wire::{
    BlockId, FromDataNode, Ino, LocatedBlock, MAX_SYNCED, NodeId, ReplicaInfo, ToDataNode, errno,
};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::task::JoinSet;

/// What the replicas of a block say of it.
#[derive(Debug, Default)]
pub struct SyncStatus {
    /// So many have it on disk.
    pub on_disk: usize,
    /// Who has not, or does not answer, and why.
    pub failed: Vec<(NodeId, NodeError)>,
}

impl SyncStatus {
    /// Every replica has it on disk.
    pub fn is_synced(&self) -> bool {
        self.on_disk > 0 && self.failed.is_empty()
    }
}

/// Has the replicas of these blocks bring them to their disks, and tells for each block who has. One message a
/// DataNode, whatever the number of blocks, up to a limit.
pub async fn sync_blocks<'a>(
    pool: &Arc<Pool>,
    blocks: impl Iterator<Item = &'a LocatedBlock>,
    deadline: Deadline,
) -> HashMap<BlockId, SyncStatus> {
    let mut status: HashMap<BlockId, SyncStatus> = HashMap::new();
    let mut of_node: BTreeMap<NodeId, (&str, Vec<ReplicaInfo>)> = BTreeMap::new();
    for at in blocks {
        let status = status.entry(at.block).or_default();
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
        asked.spawn(async move {
            let mut deadline = deadline;
            let _permit = pool.budgets.requests.admit(&pool.io, &mut deadline).await;
            let mut answers = Vec::new();
            for part in replicas.chunks(MAX_SYNCED) {
                let failed = sync_replicas(&pool, &addr, part, deadline).await;
                answers.push((part.to_vec(), failed));
            }
            (node, answers)
        });
    }
    while let Some(done) = asked.join_next().await {
        // A task that ended otherwise leaves its blocks without a word for them: they count as not on disk.
        let Ok((node, answers)) = done else { continue };
        for (part, failed) in answers {
            // Who does not answer in time is not taken for silent: a slow disk may have much to write.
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

/// The blocks that one DataNode has not on disk.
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
    /// Asks for closed files whose DataNodes have had time to bring them to their disks whether they did, and forgets
    /// those. Where one DataNode has them, the NameNode has the others repaired.
    pub async fn forget_synced(self: Arc<Self>, due: Vec<(Ino, Unsynced)>) {
        let blocks = due.iter().flat_map(|(_, blocks)| blocks.values());
        let status = sync_blocks(&self.pool, blocks, self.meta.deadline()).await;
        for (ino, mut blocks) in due {
            let mut missing = Unsynced::new();
            blocks.retain(|start, at| {
                let on_disk = status
                    .get(&at.block)
                    .is_some_and(|status| status.on_disk > 0);
                if !on_disk {
                    missing.insert(*start, at.clone());
                }
                on_disk
            });
            self.closed.lock().forget(ino, &blocks);
            for at in self.forget_removed(ino, missing).await.values() {
                let failed = status.get(&at.block).map(|status| &status.failed);
                tracing::warn!(%ino, block = %at.block, ?failed, "no replica has the last bytes of a closed file on disk");
            }
        }
    }

    /// Forgets those of these blocks that their file no longer has, for it was removed, cut or replaced meanwhile.
    /// Answers the others.
    async fn forget_removed(&self, ino: Ino, mut blocks: Unsynced) -> Unsynced {
        let mut removed = Unsynced::new();
        for (start, at) in &blocks {
            // Asked anew, not remembered: what is known may be of before.
            let locations = Layout::new(ino)
                .locations(&self.meta, *start..*start + 1)
                .await;
            let is_removed = match locations {
                Ok(locations) => locations
                    .blocks
                    .get(start)
                    .is_none_or(|now| now.block != at.block),
                Err(error) => matches!(error.errno(), errno::ENOENT | errno::ESTALE),
            };
            if is_removed {
                removed.insert(*start, at.clone());
            }
        }
        self.closed.lock().forget(ino, &removed);
        blocks.retain(|start, _| !removed.contains_key(start));
        blocks
    }

    /// Brings what a writer of before left in memory to the disk of every replica; false: one of these cannot.
    pub async fn sync_closed_file(&self, ino: Ino) -> bool {
        let left = self.closed.lock().get(ino).cloned();
        let left = left.map(|blocks| (ino, blocks)).into_iter().collect();
        self.sync_closed(left).await.is_empty()
    }

    /// Brings the last bytes of closed files to the disk of every replica. Answers those files where one of these cannot.
    pub async fn sync_closed(&self, files: Vec<(Ino, Unsynced)>) -> Vec<Ino> {
        let blocks = files.iter().flat_map(|(_, blocks)| blocks.values());
        let status = sync_blocks(&self.pool, blocks, self.meta.deadline()).await;
        let is_synced =
            |at: &LocatedBlock| status.get(&at.block).is_some_and(SyncStatus::is_synced);
        let mut failed = Vec::new();
        for (ino, mut blocks) in files {
            let late = blocks.extract_if(.., |_, at| !is_synced(at)).collect();
            self.closed.lock().forget(ino, &blocks);
            if !self.forget_removed(ino, late).await.is_empty() {
                failed.push(ino);
            }
        }
        failed
    }
}
