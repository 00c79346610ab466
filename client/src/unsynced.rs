//! Blocks whose last bytes may not be on the disks of their replicas yet, and asking these.

use crate::client::Inner;
use crate::layout::Layout;
use crate::pool::Trouble;
use crate::retry::Deadline;
use crate::{errno, limits};
use boomfs_wire::{
    BlockId, FromDataNode, Ino, LocatedBlock, MAX_SYNCED, NodeId, ReplicaInfo, ToDataNode,
};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::task::JoinSet;

/// Blocks of one file by where they start, as the one who wrote them last knows them.
pub type Unsynced = BTreeMap<u64, LocatedBlock>;

/// What the replicas of a block say of it.
#[derive(Debug, Default)]
pub struct Said {
    /// So many have it on disk.
    pub on_disk: usize,
    /// Who has not, or does not answer, and why.
    pub others: Vec<(NodeId, Trouble)>,
}

impl Said {
    /// Every replica has it on disk.
    pub fn is_synced(&self) -> bool {
        self.on_disk > 0 && self.others.is_empty()
    }
}

/// Has the replicas of these blocks bring them to their disks, and tells for each block who has. One message a
/// DataNode, whatever the number of blocks, up to a limit.
pub async fn bring_to_disk<'a>(
    inner: &Arc<Inner>,
    blocks: impl Iterator<Item = &'a LocatedBlock>,
    deadline: Deadline,
) -> HashMap<BlockId, Said> {
    let mut said: HashMap<BlockId, Said> = HashMap::new();
    let mut of_node: BTreeMap<NodeId, (&str, Vec<ReplicaInfo>)> = BTreeMap::new();
    for at in blocks {
        let said = said.entry(at.block).or_default();
        let silent = inner.pool.silent_of(&at.nodes);
        for node in &at.nodes {
            if silent.contains(&node.node) {
                said.others.push((node.node, Trouble::left_out()));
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
        let (inner, addr) = (Arc::clone(inner), addr.to_owned());
        asked.spawn(async move {
            let mut deadline = deadline;
            let _place = inner
                .pool
                .budgets
                .requests
                .admit(&inner.io, &mut deadline)
                .await;
            let mut answers = Vec::new();
            for part in replicas.chunks(MAX_SYNCED) {
                let failed = ask(&inner, &addr, part, deadline).await;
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
                let said = said.entry(replica.block).or_default();
                match &failed {
                    Ok(failed) => match failed.get(&replica.block) {
                        Some(trouble) => said.others.push((node, trouble.clone())),
                        None => said.on_disk += 1,
                    },
                    Err(trouble) => said.others.push((node, trouble.clone())),
                }
            }
        }
    }
    said
}

/// The blocks that one DataNode has not on disk.
async fn ask(
    inner: &Inner,
    addr: &str,
    replicas: &[ReplicaInfo],
    deadline: Deadline,
) -> Result<HashMap<BlockId, Trouble>, Trouble> {
    let late = || Trouble::Broken("the deadline has passed".to_owned());
    let within = deadline
        .left(&inner.io)
        .ok_or_else(late)?
        .min(limits::PIPELINE_DEADLINE);
    let message = ToDataNode::Sync {
        cluster: inner.link.cluster(),
        replicas: replicas.to_vec(),
    };
    let (conn, answer, _) = inner.pool.call(addr, &message, &[], within).await?;
    let FromDataNode::Synced { failed } = answer else {
        return Err(Trouble::Corrupt(
            "it answered something else than was asked".to_owned(),
        ));
    };
    inner.pool.give_back(conn);
    Ok(failed
        .into_iter()
        .map(|(block, failure)| (block, Trouble::Failed(failure)))
        .collect())
}

impl Inner {
    /// Asks for closed files whose DataNodes have had time to bring them to their disks whether they did, and forgets
    /// those. Where one DataNode has them, the NameNode has the others repaired.
    pub(crate) async fn forget_synced(self: Arc<Self>, due: Vec<(Ino, Unsynced)>) {
        let blocks = due.iter().flat_map(|(_, blocks)| blocks.values());
        let said = bring_to_disk(&self, blocks, self.deadline()).await;
        for (ino, mut blocks) in due {
            let mut missing = Unsynced::new();
            blocks.retain(|start, at| {
                let on_disk = said.get(&at.block).is_some_and(|said| said.on_disk > 0);
                if !on_disk {
                    missing.insert(*start, at.clone());
                }
                on_disk
            });
            self.files.closed().forget(ino, &blocks);
            for at in self.forget_removed(ino, missing).await.values() {
                let others = said.get(&at.block).map(|said| &said.others);
                tracing::warn!(%ino, block = %at.block, ?others, "no replica has the last bytes of a closed file on disk");
            }
        }
    }

    /// Forgets those of these blocks that their file no longer has, for it was removed, cut or replaced meanwhile.
    /// Answers the others.
    async fn forget_removed(&self, ino: Ino, mut blocks: Unsynced) -> Unsynced {
        let mut removed = Unsynced::new();
        for (start, at) in &blocks {
            // Asked anew, not remembered: what is known may be of before.
            let places = Layout::new(ino)
                .places(&self.io, &self.link, *start..*start + 1)
                .await;
            let is_removed = match places {
                Ok(places) => places
                    .blocks
                    .get(start)
                    .is_none_or(|now| now.block != at.block),
                Err(error) => matches!(error.errno(), errno::ENOENT | errno::ESTALE),
            };
            if is_removed {
                removed.insert(*start, at.clone());
            }
        }
        self.files.closed().forget(ino, &removed);
        blocks.retain(|start, _| !removed.contains_key(start));
        blocks
    }

    /// Brings what a writer of before left in memory to the disk of every replica; false: one of these cannot.
    pub(crate) async fn sync_left(self: &Arc<Self>, ino: Ino) -> bool {
        let left = self.files.closed().get(ino).cloned();
        let left = left.map(|blocks| (ino, blocks)).into_iter().collect();
        self.sync_closed(left).await.is_empty()
    }

    /// Brings the last bytes of closed files to the disk of every replica. Answers those files where one of these cannot.
    pub(crate) async fn sync_closed(self: &Arc<Self>, files: Vec<(Ino, Unsynced)>) -> Vec<Ino> {
        let blocks = files.iter().flat_map(|(_, blocks)| blocks.values());
        let said = bring_to_disk(self, blocks, self.deadline()).await;
        let is_synced = |at: &LocatedBlock| said.get(&at.block).is_some_and(Said::is_synced);
        let mut others = Vec::new();
        for (ino, mut blocks) in files {
            let late = blocks.extract_if(.., |_, at| !is_synced(at)).collect();
            self.files.closed().forget(ino, &blocks);
            if !self.forget_removed(ino, late).await.is_empty() {
                others.push(ino);
            }
        }
        others
    }
}

/// Closed files with such blocks.
#[derive(Debug, Default)]
pub struct ClosedFiles {
    files: BTreeMap<Ino, Closed>,
}

#[derive(Debug)]
struct Closed {
    blocks: Unsynced,
    /// When their DataNodes are asked, monotonic ns.
    due_ns: u64,
}

impl ClosedFiles {
    /// No more can be remembered: the bytes of what is closed now have to be on disk.
    pub fn is_full(&self) -> bool {
        self.files.len() >= limits::UNSYNCED_FILES
    }

    /// No file has any.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Notes what a writer left, to be asked for later.
    pub fn insert(&mut self, ino: Ino, blocks: Unsynced, due_ns: u64) {
        if !blocks.is_empty() {
            self.files.insert(ino, Closed { blocks, due_ns });
        }
    }

    /// What is known of a file.
    pub fn get(&self, ino: Ino) -> Option<&Unsynced> {
        self.files.get(&ino).map(|closed| &closed.blocks)
    }

    /// The same, for who takes care of it from now on.
    pub fn take(&mut self, ino: Ino) -> Unsynced {
        self.files
            .remove(&ino)
            .map(|closed| closed.blocks)
            .unwrap_or_default()
    }

    /// The file was cut.
    pub fn resized(&mut self, ino: Ino, size: u64) {
        if let Some(closed) = self.files.get_mut(&ino) {
            cut(&mut closed.blocks, size);
            if closed.blocks.is_empty() {
                self.files.remove(&ino);
            }
        }
    }

    /// All that is known.
    pub fn all(&self) -> Vec<(Ino, Unsynced)> {
        self.files
            .iter()
            .map(|(ino, closed)| (*ino, closed.blocks.clone()))
            .collect()
    }

    /// The blocks of files whose time has come; they are due again later.
    pub fn due(&mut self, now_ns: u64, again_ns: u64) -> Vec<(Ino, Unsynced)> {
        let due = self
            .files
            .iter_mut()
            .filter(|(_, closed)| closed.due_ns <= now_ns);
        due.map(|(ino, closed)| {
            closed.due_ns = again_ns;
            (*ino, closed.blocks.clone())
        })
        .collect()
    }

    /// These blocks of a file are on disk; what was written since is not among them.
    pub fn forget(&mut self, ino: Ino, synced: &Unsynced) {
        if let Some(closed) = self.files.get_mut(&ino) {
            closed
                .blocks
                .retain(|start, at| synced.get(start) != Some(at));
            if closed.blocks.is_empty() {
                self.files.remove(&ino);
            }
        }
    }
}

/// A file was cut to a length: so are its blocks.
pub fn cut(blocks: &mut Unsynced, size: u64) {
    blocks.retain(|start, at| {
        at.length = at.length.min(size.saturating_sub(*start));
        *start < size
    });
}
