//! The known NameNodes and the last error from each. No I/O.

use crate::limits;
use std::collections::{BTreeMap, VecDeque};

#[derive(Default)]
pub(crate) struct Addresses {
    pub configured: Vec<String>,
    /// The members, as the leader last named them.
    members: Vec<String>,
    /// Leaders learned from redirects, oldest first.
    learned: VecDeque<String>,
    pub errors: BTreeMap<String, String>,
    pub connected: Option<String>,
    /// When a NameNode of another cluster was last logged.
    pub warned_ns: Option<u64>,
}

fn is_valid(addr: &str) -> bool {
    let port = addr.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    addr.len() <= limits::ADDRESS && matches!(port, Some(Ok(1..)))
}

impl Addresses {
    /// The configured addresses, followed by the learned ones.
    pub(crate) fn candidates(&self) -> Vec<String> {
        let mut all: Vec<String> = Vec::new();
        for addr in self
            .configured
            .iter()
            .chain(&self.members)
            .chain(&self.learned)
        {
            if !all.contains(addr) {
                all.push(addr.clone());
            }
        }
        all
    }

    /// Replaces the members, and forgets former leaders.
    pub(crate) fn set_members(&mut self, members: impl Iterator<Item = String>) {
        let valid = members.filter(|addr| is_valid(addr));
        self.members = valid.take(limits::MAX_LEARNED_ADDRESSES).collect();
        self.learned
            .retain(|addr| self.connected.as_ref() == Some(addr));
        let known = self.candidates();
        self.errors.retain(|addr, _| known.contains(addr));
    }

    /// Records the target of a redirect. Returns false if the address is invalid.
    pub(crate) fn learn(&mut self, addr: &str) -> bool {
        if !is_valid(addr) {
            return false;
        }
        if self.configured.iter().any(|known| known == addr) {
            return true;
        }
        self.learned.retain(|known| known != addr);
        self.learned.push_back(addr.to_owned());
        if self.learned.len() > limits::MAX_LEARNED_ADDRESSES
            && let Some(oldest) = self.learned.pop_front()
        {
            self.errors.remove(&oldest);
        }
        true
    }

    /// Records the last error from a NameNode.
    pub(crate) fn note_error(&mut self, addr: &str, why: &str) {
        // The address may have been evicted meanwhile.
        if self.candidates().iter().any(|known| known == addr) {
            self.errors.insert(addr.to_owned(), why.to_owned());
        }
    }

    /// Describes the state of each NameNode, for an error message.
    pub(crate) fn describe(&self) -> String {
        let all = self.candidates();
        let said = |addr: &String| self.errors.get(addr).map(|why| format!("; {addr}: {why}"));
        if let Some(connected) = &self.connected {
            let others = all.iter().filter(|addr| *addr != connected);
            let others: String = others.filter_map(said).collect();
            return format!("NameNode {connected} is connected but did not answer{others}");
        }
        let all = all
            .iter()
            .map(|addr| said(addr).unwrap_or_else(|| format!("; {addr}: no answer yet")));
        format!("no NameNode can be reached{}", all.collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_leaders_are_remembered_up_to_a_limit() {
        let configured = ["a:1".to_owned(), "b:1".to_owned()];
        let mut state = Addresses::default();
        state.configured.extend(configured.clone());
        for wrong in ["", "a", "a:", "a:0", "a:70000", &"x".repeat(400)] {
            assert!(!state.learn(wrong), "{wrong}");
        }
        assert!(state.learn("b:1"));
        assert_eq!(state.candidates(), configured);
        for n in 0..=limits::MAX_LEARNED_ADDRESSES {
            assert!(state.learn(&format!("c{n}:1")));
        }
        let all = state.candidates();
        assert_eq!(all.len(), 2 + limits::MAX_LEARNED_ADDRESSES);
        assert_eq!(all[2], "c1:1");
    }
}
