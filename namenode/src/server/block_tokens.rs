//! Block access tokens (`BlockToken`), which authorize clients to read and write blocks on DataNodes.
//!
//! The rules decide who receives a block's locations, and a token accompanies every location. It carries one MAC per
//! DataNode, under a key known only to that DataNode and the NameNodes. Keys rotate each period and a token expires at
//! the end of the next period, so a revoked client soon loses access.

use boomfs_io::mac::MacKey;
use boomfs_io::trust::Authority;
use boomfs_wire::{
    Answer, BlockId, BlockToken, BlockTokenKeys, CodingTask, CredentialSecrets, FromNameNode,
    Generation, LocatedBlock, NodeAddr, NodeId, Order,
};
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Issues block access tokens.
#[derive(Debug)]
pub(crate) struct BlockTokens {
    root: MacKey,
    period_ns: u64,
    /// A period and its cached keys.
    keys: Mutex<(u64, HashMap<NodeId, MacKey>)>,
}

/// The recipient and issue time of a token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recipient {
    /// Certificate ID.
    pub number: u64,
    /// Wall clock, ns.
    pub now_ns: i64,
}

impl BlockTokens {
    /// Derives keys from the cluster's CA, rotating them every `period`.
    pub(crate) fn new(authority: &Authority, period: Duration) -> BlockTokens {
        BlockTokens {
            root: authority.secret_for("grants"),
            period_ns: u64::try_from(period.as_nanos()).unwrap_or(u64::MAX).max(1),
            keys: Mutex::default(),
        }
    }

    /// The key period that contains `now_ns`.
    pub(crate) fn period(&self, now_ns: i64) -> u64 {
        u64::try_from(now_ns).unwrap_or(0) / self.period_ns
    }

    fn key(&self, period: u64, node: NodeId) -> [u8; 32] {
        let of_period = MacKey::new(&self.root.derive(&period.to_le_bytes()));
        of_period.derive(&node.0.to_le_bytes())
    }

    /// A DataNode's verification keys for the current period and, to allow for clock skew, the adjacent ones.
    pub(crate) fn keys(&self, node: NodeId, now_ns: i64) -> BlockTokenKeys {
        let now = self.period(now_ns);
        let periods = now.saturating_sub(1)..=now.saturating_add(1);
        BlockTokenKeys {
            keys: periods
                .map(|period| (period, self.key(period, node)))
                .collect(),
            life_ns: self.period_ns.saturating_mul(2),
        }
    }

    fn grant(
        &self,
        holder: Recipient,
        block: BlockId,
        generation: Generation,
        writes: bool,
        nodes: &[NodeAddr],
    ) -> BlockToken {
        let period = self.period(holder.now_ns);
        let mut grant = BlockToken {
            holder: holder.number,
            period,
            generation,
            writes,
            seals: Vec::new(),
        };
        let words = grant.words(block);
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        if keys.0 != period {
            *keys = (period, HashMap::new());
        }
        let mut seal = |node: &NodeAddr| {
            let key = keys.1.entry(node.node);
            let key = key.or_insert_with(|| MacKey::new(&self.key(period, node.node)));
            (node.node, key.seal(&words))
        };
        grant.seals = nodes.iter().map(&mut seal).collect();
        grant
    }

    fn add(&self, holder: Recipient, at: &mut LocatedBlock, writes: bool) {
        let grant = self.grant(holder, at.block, at.generation, writes, &at.nodes);
        at.grant = Some(grant);
    }

    /// The secrets of a credential for HDFS clients (`rules/ops/hdfs/issue_credential.olg`).
    fn secrets(&self, id: u64) -> CredentialSecrets {
        let derive = |purpose: &str| self.root.derive(format!("{purpose} {id}").as_bytes());
        CredentialSecrets {
            password: derive("credential password"),
            block_key: derive("credential block key"),
        }
    }

    /// Attaches a token to every block location in a message, and the secrets to a credential.
    pub(crate) fn add_to(&self, holder: Recipient, message: &mut FromNameNode) {
        match message {
            FromNameNode::Answered { result, .. } | FromNameNode::ReadAnswered { result, .. } => {
                match result {
                    // Only the holder of the file's write lease receives these replies.
                    Ok(Answer::Block(at) | Answer::Made(_, at)) => self.add(holder, at, true),
                    Ok(Answer::Blocks { blocks, .. }) => {
                        blocks.iter_mut().for_each(|at| self.add(holder, at, false));
                    }
                    Ok(Answer::Credential(credential)) => {
                        credential.secrets = Some(self.secrets(credential.id));
                    }
                    _ => {}
                }
            }
            FromNameNode::Order {
                order:
                    Order::Copy {
                        block,
                        generation,
                        target,
                        grant,
                        ..
                    },
                ..
            } => {
                let target = std::slice::from_ref(target);
                *grant = Some(self.grant(holder, *block, *generation, true, target));
            }
            FromNameNode::Order {
                order: Order::Code { task, located, .. },
                ..
            } => {
                let writes = *task == CodingTask::Encode;
                located
                    .parts
                    .iter_mut()
                    .for_each(|at| self.add(holder, at, writes));
            }
            FromNameNode::Stripe {
                located: Some(located),
                ..
            } => {
                located
                    .parts
                    .iter_mut()
                    .for_each(|at| self.add(holder, at, false));
            }
            _ => {}
        }
    }
}
