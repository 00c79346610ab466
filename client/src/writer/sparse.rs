//! Counts the holes inside written blocks, which a commit reports so that they are not charged as data.

use super::Shared;
use super::state::ToCommit;
use crate::limits;
use crate::pool::Trouble;
use boomfs_wire::{BlockId, FromDataNode, ToDataNode};
use std::collections::BTreeSet;

impl Shared {
    /// Whether a block has data although the NameNode still knows it as empty.
    pub(super) fn has_uncommitted_block(&self) -> bool {
        let state = self.state();
        let mut blocks = state.blocks.values();
        blocks.any(|block| block.committed_length == 0 && block.at.length > 0)
    }

    /// Adds the blocks whose holes may have changed to a commit, and returns the holes of all its blocks. The caller
    /// holds the core, so no block changes meanwhile.
    pub(super) async fn count_holes(&self, commit: &mut ToCommit) -> Vec<(BlockId, u64)> {
        let mut named: BTreeSet<BlockId> = commit.blocks.iter().map(|(id, ..)| *id).collect();
        let changed: Vec<u64> = {
            let state = self.state();
            let changed = state.blocks.iter().filter(|(_, block)| block.needs_count);
            changed.map(|(start, _)| *start).collect()
        };
        for start in changed {
            let mut counted = self.ask_for_holes(start).await;
            if counted.is_none() && self.renew_grants(&(start..start + 1)).await.is_ok() {
                counted = self.ask_for_holes(start).await;
            }
            // Accounting must not fail a write. Without an answer the whole block counts as data.
            let holes = counted.unwrap_or(0);
            let mut state = self.state();
            state.is_sparse |= holes > 0;
            if let Some(block) = state.blocks.get_mut(&start) {
                (block.holes, block.needs_count) = (holes, false);
                let at = &block.at;
                if named.insert(at.block) {
                    commit.blocks.push((at.block, at.generation, at.length));
                }
            }
        }
        let state = self.state();
        let holes = state
            .blocks
            .values()
            .map(|block| (block.at.block, block.holes));
        holes
            .filter(|(id, bytes)| *bytes > 0 && named.contains(id))
            .collect()
    }

    /// Asks the block's responsive DataNodes in turn.
    async fn ask_for_holes(&self, start: u64) -> Option<u64> {
        let at = self.state().blocks.get(&start)?.at.clone();
        let request = ToDataNode::CountHoles {
            cluster: self.inner.link.cluster(),
            block: at.block,
            generation: at.generation,
            length: at.length,
            grant: at.grant,
        };
        let pool = &self.inner.pool;
        let _permit = pool.budgets.requests.take(1).await;
        let silent = pool.silent();
        for node in at.nodes.iter().filter(|node| !silent.contains(&node.node)) {
            match pool
                .call(&node.addr, &request, &[], limits::READ_DEADLINE)
                .await
            {
                Ok((conn, FromDataNode::Holes { bytes }, _)) => {
                    pool.give_back(conn);
                    return Some(bytes);
                }
                Err(Trouble::Silent(_)) => pool.leave_out(node.node),
                _ => {}
            }
        }
        None
    }
}
