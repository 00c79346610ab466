//! Keeps a link away from a NameNode that a restore has replaced.
//!
//! Ballots already fence that NameNode's orders. But while it has block reports, its clients can still overwrite the
//! blocks. It is recognized by its revoked certificate, or else by a ballot from before the restore.

use super::ended::LinkEnd;
use crate::context::Context;
use crate::mutex::lock;
use boomfs_io::PeerAuth;
use boomfs_wire::{FromNameNode, ToNameNode};
use std::sync::Mutex;

/// A restore raises the ballot's bits above these.
const EPOCH_SHIFT: u32 = 32;
/// How long to stay away from a leader of an earlier epoch, in ns. It declares the DataNode dead meanwhile.
const AVOID_NS: u64 = 60_000_000_000;

pub(super) struct Fence {
    partition: u32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The NameNode on the current connection.
    peer: Option<PeerAuth>,
    /// The last ballot with which it led, or 0.
    ballot: u64,
    /// It has asked for the stored revocations.
    asked: bool,
    /// A leader of an earlier epoch, and until when it is avoided.
    avoided: Option<(PeerAuth, u64)>,
}

fn replaced() -> LinkEnd {
    LinkEnd::Lost("a restore has replaced this NameNode; stop it".to_owned())
}

impl Fence {
    pub(crate) fn new(partition: u32) -> Fence {
        Fence {
            partition,
            state: Mutex::default(),
        }
    }

    /// Checks a new connection before the handshake.
    pub(crate) fn connect(&self, context: &Context, peer: &PeerAuth) -> Result<(), LinkEnd> {
        let mut state = lock(&self.state);
        (state.peer, state.ballot, state.asked) = (Some(peer.clone()), 0, false);
        let is_avoided = |(avoided, until_ns): &(PeerAuth, u64)| {
            avoided == peer && context.io.mono_ns() < *until_ns
        };
        if state.avoided.as_ref().is_some_and(is_avoided)
            || context.authorizer.is_revoked(peer, None)
        {
            return Err(replaced());
        }
        Ok(())
    }

    /// Checks the ballot in the reply to the handshake.
    pub(crate) async fn welcome(&self, context: &Context, ballot: u64) -> Result<(), LinkEnd> {
        lock(&self.state).ballot = ballot;
        self.check(context).await.inspect_err(|_| {
            let until_ns = context.io.mono_ns().saturating_add(AVOID_NS);
            let mut state = lock(&self.state);
            state.avoided = state.peer.clone().map(|peer| (peer, until_ns));
        })
    }

    /// Notes a message from the NameNode.
    pub(crate) fn receive(&self, message: &FromNameNode) {
        match message {
            FromNameNode::Leads { ballot } => lock(&self.state).ballot = *ballot,
            FromNameNode::Revoked { numbers } if numbers.is_empty() => {
                lock(&self.state).asked = true
            }
            _ => {}
        }
    }

    /// Fails if the NameNode has been replaced.
    pub(crate) async fn check(&self, context: &Context) -> Result<(), LinkEnd> {
        let epoch = context.store.ballot(self.partition).await >> EPOCH_SHIFT;
        let state = lock(&self.state);
        let is_earlier = state.ballot != 0 && state.ballot >> EPOCH_SHIFT < epoch;
        let is_revoked = |peer| context.authorizer.is_revoked(peer, None);
        if is_earlier || state.peer.as_ref().is_some_and(is_revoked) {
            return Err(replaced());
        }
        Ok(())
    }

    /// The stored revocations, if the NameNode has asked for them.
    pub(crate) fn reply(&self, context: &Context) -> Option<ToNameNode> {
        std::mem::take(&mut lock(&self.state).asked).then(|| ToNameNode::Revoked {
            numbers: context.authorizer.revoked().get().iter().copied().collect(),
        })
    }
}
