//! Finds out the release of a client or DataNode. Those before 0.3.0 do not name it, but differ in their first messages.

use boomfs_wire::ToNameNode;

/// The longest version that is kept, in characters.
const MAX_VERSION: usize = 64;

/// What the messages of a connection have shown so far.
#[derive(Default)]
pub(super) struct ReleaseProbe {
    is_known: bool,
    has_heartbeat: bool,
}

impl ReleaseProbe {
    /// The peer's version and level, if this message is the first to show them.
    pub(crate) fn observe(&mut self, message: &ToNameNode) -> Option<(String, u64)> {
        let (version, level) = match message {
            _ if self.is_known => return None,
            ToNameNode::Release { version, level } => (version.as_str(), *level),
            // In 0.2.0, these precede a client's first renewal and a DataNode's second heartbeat.
            ToNameNode::WatchNameNodes | ToNameNode::JournalPosition { .. } => ("0.2.0", 2),
            ToNameNode::Heartbeat { .. } if !self.has_heartbeat => {
                self.has_heartbeat = true;
                return None;
            }
            ToNameNode::Renew { .. } | ToNameNode::Heartbeat { .. } => ("0.1", 1),
            _ => return None,
        };
        self.is_known = true;
        Some((version.chars().take(MAX_VERSION).collect(), level.into()))
    }
}
