//! Mount statistics, exposed as an extended attribute of every file in the mount.

use crate::Error;
use crate::calls::counters::{Call, RequestStats};
use crate::state::State;
use boomfs_client::{JournalStats, Traffic};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The attribute's name, which listxattr omits.
pub(crate) const NAME: &str = "boomfs.stats";

/// Counters since the process that serves the mount started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// FUSE requests by type.
    pub calls: BTreeMap<Call, RequestStats>,
    /// Traffic to and from NameNodes and DataNodes.
    pub traffic: Traffic,
    /// That process, in its own PID namespace. `None` for a mount of a release before 0.4.0.
    pub worker_pid: Option<u32>,
    /// What the mount has acknowledged and not stored yet.
    #[serde(default)]
    pub journal: JournalStats,
}

impl State {
    /// The value of the attribute.
    pub(crate) fn stats(&self) -> Vec<u8> {
        let stats = Stats {
            calls: self.running.served(),
            traffic: self.client.traffic(),
            worker_pid: Some(std::process::id()),
            journal: self.client.journal().stats(),
        };
        // Serializing counters cannot fail.
        serde_json::to_vec(&stats).unwrap_or_default()
    }
}

/// Reads the statistics of the mount that contains `path`.
///
/// # Errors
/// [`Error::NotBoomfs`], [`Error::Stats`].
pub fn stats(path: &Path) -> Result<Stats, Error> {
    let fail = |why| Error::Stats {
        path: path.to_path_buf(),
        why,
    };
    let mut value = vec![0; 1 << 16];
    let length = rustix::fs::getxattr(path, NAME, &mut value).map_err(|why| match why {
        rustix::io::Errno::NODATA | rustix::io::Errno::OPNOTSUPP => {
            Error::NotBoomfs(path.to_path_buf())
        }
        why => fail(why.into()),
    })?;
    value.truncate(length);
    serde_json::from_slice(&value).map_err(|why| fail(io::Error::other(why)))
}
