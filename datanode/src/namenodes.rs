//! Which NameNodes the root partition has: the configured ones, and those that the NameNodes name.
//!
//! Any NameNode can add addresses, because a follower may be the only one that is configured. Only a leader with the
//! highest ballot so far takes them away, so neither a lagging NameNode nor one that a restore has replaced can hide
//! the current members.

use boomfs_io::{Stream, watch};
use boomfs_wire::FromNameNode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The most NameNodes that are taken from one list.
const MAX_MEMBERS: usize = 64;

/// The nonce and the address of each NameNode.
pub(crate) type Members = BTreeSet<(u64, String)>;

/// What the NameNodes have said.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    pub configured: Vec<String>,
    /// The ballot of the last list from a leader.
    ballot: u64,
    /// That list and the later ones, by the address of their sender. The stored list has an empty address.
    lists: BTreeMap<String, Members>,
    /// The NameNode that answers at a configured address. The lists may have another address for it.
    reached: BTreeMap<String, u64>,
}

impl Known {
    pub(crate) fn members(&self) -> Members {
        self.lists.values().flatten().cloned().collect()
    }

    /// The addresses to connect to.
    pub(crate) fn addresses(&self) -> BTreeSet<String> {
        let is_new = |(nonce, _): &(u64, String)| !self.reached.values().any(|own| own == nonce);
        let learned = self.members().into_iter().filter(is_new);
        let learned = learned.map(|(_, addr)| addr);
        learned.chain(self.configured.iter().cloned()).collect()
    }
}

/// Identifies the NameNode at the other end of a connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Remote {
    Certificate(u64),
    Socket(String),
}

/// The known NameNodes, and those that have a connection.
pub(crate) struct NameNodes {
    pub known: watch::Sender<Known>,
    connected: Mutex<BTreeSet<Remote>>,
}

impl Default for NameNodes {
    fn default() -> NameNodes {
        NameNodes {
            known: watch::Sender::new(Known::default()),
            connected: Mutex::default(),
        }
    }
}

/// The right to register with a NameNode, until it is dropped.
pub(crate) struct Claim<'a>(&'a NameNodes, Remote);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.connected().remove(&self.1);
    }
}

impl NameNodes {
    fn connected(&self) -> MutexGuard<'_, BTreeSet<Remote>> {
        let connected = self.connected.lock();
        connected.unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets what is known before any NameNode has answered.
    pub(crate) fn start(&self, configured: Vec<String>, stored: Members) {
        self.known.set(Known {
            configured,
            lists: BTreeMap::from([(String::new(), stored)]),
            ..Known::default()
        });
    }

    /// `None` if another address leads to the same NameNode and is in use. A NameNode accepts only the newest
    /// connection of a DataNode, so two links would keep displacing each other.
    pub(crate) fn claim(&self, stream: &Stream) -> Option<Claim<'_>> {
        let remote = match stream.met().badge() {
            Some(principal) => Remote::Certificate(principal.number),
            None => Remote::Socket(stream.peer_addr()),
        };
        let is_free = self.connected().insert(remote.clone());
        is_free.then(|| Claim(self, remote))
    }

    /// Applies a list from the NameNode at `from`. Returns false for any other message.
    pub(crate) fn receive(&self, from: &str, message: &FromNameNode) -> bool {
        let FromNameNode::NameNodes {
            sender,
            ballot,
            members,
        } = message
        else {
            return false;
        };
        self.known.change(|known| {
            if *ballot > 0 && *ballot >= known.ballot {
                known.ballot = *ballot;
                known.lists.clear();
            }
            let members = members.iter().take(MAX_MEMBERS).cloned().collect();
            known.lists.insert(from.to_owned(), members);
            if known.configured.iter().any(|addr| addr == from) {
                known.reached.insert(from.to_owned(), *sender);
            }
            true
        });
        true
    }

    /// Notes a failed attempt to register at an address. Its NameNode may have moved.
    pub(crate) fn unreachable(&self, addr: &str) {
        self.known
            .change(|known| known.reached.remove(addr).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// NameNode N has the address `nN`.
    fn receive(all: &NameNodes, from: &str, sender: u64, ballot: u64, members: &[u64]) -> String {
        let members = members.iter().map(|n| (*n, format!("n{n}"))).collect();
        let list = FromNameNode::NameNodes {
            sender,
            ballot,
            members,
        };
        assert!(all.receive(from, &list));
        addresses(all)
    }

    fn addresses(all: &NameNodes) -> String {
        Vec::from_iter(all.known.get().addresses()).join(" ")
    }

    #[test]
    fn only_the_newest_leader_removes_addresses() {
        let all = NameNodes::default();
        all.start(vec!["n1".into()], Members::from([(9, "n9".into())]));
        assert_eq!(receive(&all, "n1", 1, 0, &[1, 2]), "n1 n2 n9");
        assert_eq!(receive(&all, "n2", 2, 7, &[2, 3]), "n1 n2 n3");
        assert_eq!(receive(&all, "n1", 1, 6, &[1, 4]), "n1 n2 n3 n4");
        assert_eq!(receive(&all, "n3", 3, 8, &[3]), "n1 n3");
    }

    #[test]
    fn a_namenode_gets_no_second_address_while_the_configured_one_works() {
        let all = NameNodes::default();
        all.start(vec!["alias".into()], Members::new());
        assert_eq!(receive(&all, "alias", 1, 7, &[1, 2]), "alias n2");
        all.unreachable("alias");
        assert_eq!(addresses(&all), "alias n1 n2");
    }
}
