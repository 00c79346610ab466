//! Sends the member addresses to clients and DataNodes, now and after each change.

use super::conn::{Conn, Item};
use super::peers::Peers;
use boomfs_wire::FromNameNode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The members, and the connections that follow them.
#[derive(Debug, Default)]
pub(crate) struct Members(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The nonces of the members.
    members: Vec<u64>,
    /// The current message, unless this NameNode knows of no member yet.
    message: Option<FromNameNode>,
    watchers: Vec<Weak<Conn>>,
}

impl Members {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the members once.
    pub(crate) fn send_once(&self, conn: &Conn) {
        if let Some(message) = self.state().message.clone() {
            conn.push(Item::message(message));
        }
    }

    /// Sends the members now and after each change.
    pub(crate) fn watch(&self, conn: &Arc<Conn>) {
        let (mut state, watcher) = (self.state(), Arc::downgrade(conn));
        state
            .watchers
            .retain(|other| other.strong_count() > 0 && !other.ptr_eq(&watcher));
        state.watchers.push(watcher);
        if let Some(message) = state.message.clone() {
            conn.push(Item::message(message));
        }
    }

    /// Replaces the members. Watchers learn of them with the next refresh.
    pub(crate) fn set_members(&self, nonces: Vec<u64>) {
        self.state().members = nonces;
    }

    /// Notifies the watchers if an address or this NameNode's ballot has changed.
    pub(crate) fn refresh(&self, peers: &Peers, ballot: impl FnOnce() -> u64) {
        let mut state = self.state();
        let located = |nonce: &u64| Some((*nonce, peers.host(*nonce)?));
        let message = FromNameNode::NameNodes {
            sender: peers.me().nonce,
            ballot: ballot(),
            members: state.members.iter().filter_map(located).collect(),
        };
        if state.members.is_empty() || state.message.as_ref() == Some(&message) {
            return;
        }
        for conn in state.watchers.iter().filter_map(Weak::upgrade) {
            conn.push(Item::message(message.clone()));
        }
        state.message = Some(message);
    }
}
