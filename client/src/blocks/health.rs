//! The DataNodes that the leader has found stalled or slow. The client asks only after a request has had to wait, and
//! then for as long as there are any.

use crate::limits;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_io::Io;
use boomfs_wire::{Impairment, NodeAddr, NodeId};
use std::pin::pin;

pub(crate) struct Health {
    io: Io,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    impaired: Vec<Impairment>,
    expires_ns: u64,
    has_waited: bool,
}

impl Health {
    pub(crate) fn new(io: Io) -> Health {
        Health {
            io,
            state: Mutex::default(),
        }
    }

    fn current(&self) -> std::sync::MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if !state.impaired.is_empty() && self.io.mono_ns() >= state.expires_ns {
            state.impaired.clear();
        }
        state
    }

    pub(crate) fn note_wait(&self) {
        self.state.lock().has_waited = true;
    }

    /// Whether to ask the leader now.
    pub(crate) fn take_due(&self) -> bool {
        let mut state = self.current();
        std::mem::take(&mut state.has_waited) || !state.impaired.is_empty()
    }

    pub(crate) fn update(&self, impaired: Vec<Impairment>) {
        let mut state = self.state.lock();
        (state.impaired, state.expires_ns) =
            (impaired, self.io.mono_ns() + nanos(limits::HEALTH_AGE));
    }

    pub(crate) fn is_impaired(&self, node: NodeId) -> bool {
        self.current().impaired.iter().any(|one| one.node == node)
    }

    /// The DataNodes that writes do without.
    pub(crate) fn avoided(&self) -> Vec<NodeId> {
        let state = self.current();
        state
            .impaired
            .iter()
            .filter(|one| one.is_avoided)
            .map(|one| one.node)
            .collect()
    }

    /// Lets writes use these DataNodes until the next update.
    pub(crate) fn readmit(&self, nodes: &[NodeId]) {
        self.state
            .lock()
            .impaired
            .retain(|one| !nodes.contains(&one.node));
    }

    /// Waits for a write to these members. Gives up and names one that is avoided, unless all of them are.
    pub(crate) async fn unless_avoided<F: Future>(
        &self,
        members: &[NodeAddr],
        write: F,
    ) -> Result<F::Output, NodeId> {
        let find = |avoided: &[NodeId]| {
            let mut nodes = members.iter().map(|member| member.node);
            let has_others = nodes.clone().any(|node| !avoided.contains(&node));
            nodes.find(|node| has_others && avoided.contains(node))
        };
        self.unless(find, write).await
    }

    /// Waits for a write until `find` picks one of the avoided DataNodes.
    pub(crate) async fn unless<F: Future>(
        &self,
        find: impl Fn(&[NodeId]) -> Option<NodeId>,
        write: F,
    ) -> Result<F::Output, NodeId> {
        let mut write = pin!(write);
        loop {
            if let Ok(output) = self.io.timeout(limits::SLOW_WRITE, &mut write).await {
                return Ok(output);
            }
            self.note_wait();
            if let Some(node) = find(&self.avoided()) {
                return Err(node);
            }
        }
    }
}
