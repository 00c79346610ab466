//! The partitions of a namespace.

use super::Name;
use crate::ids::{ClusterId, Ino};
use serde::{Deserialize, Serialize};

/// A subtree that has its own group of NameNodes. Partition 0, the root partition, has all files outside the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Its number, which is never reused.
    pub number: u32,
    /// The ID of its NameNodes. That of the root partition is the ID of the cluster.
    pub cluster: ClusterId,
    /// Its top directory, or 0 for a restricted certificate.
    pub root: Ino,
    /// The absolute path of that directory. Empty for a restricted certificate.
    pub path: Name,
    /// Where its NameNodes listen, `host:port`.
    pub namenodes: Vec<String>,
    /// Whether its leader has recently reported to the root partition. Other partitions know only their own state.
    pub live: bool,
    /// Whether it has copied the latest DataNodes, certificates and revocations from the root partition.
    pub current: bool,
}

impl Partition {
    /// The path as text, or the number if the path is hidden.
    pub fn name(&self) -> String {
        match self.path.is_empty() {
            true => self.number.to_string(),
            false => String::from_utf8_lossy(&self.path).into_owned(),
        }
    }

    /// Whether an absolute path without `.`, `..` or repeated slashes is its top directory or below it.
    pub fn contains(&self, path: &[u8]) -> bool {
        let rest = path.strip_prefix(self.path.as_slice());
        !self.path.is_empty() && (self.number == 0 || matches!(rest, Some([] | [b'/', ..])))
    }
}

/// What a DataNode needs to know of a partition other than the root partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionAddresses {
    /// Its number.
    pub number: u32,
    /// The ID of its NameNodes.
    pub cluster: ClusterId,
    /// Where they listen, `host:port`. Empty if the partition has been removed.
    pub namenodes: Vec<String>,
}
