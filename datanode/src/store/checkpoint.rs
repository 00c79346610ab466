//! When a journal checkpoint is due, and which journals it removes.
//!
//! The DataNode checkpoints the journal when it exceeds 64 MiB (in format 2, also when 16 MiB of its data is only in
//! memory), is older than a minute or has been idle for 5 s, and at a clean shutdown:
//!
//! 1. It starts a new journal file.
//! 2. It packs the small replicas that exist only in the older files.
//! 3. For each other replica in those files, it journals a record from which the header can be rebuilt, then writes the
//!    chunks and header in place.
//! 4. It syncs the replica files, then their directories.
//! 5. It appends and syncs the marks of all packed replicas that have changed state.
//! 6. It updates and syncs the file index.
//! 7. It removes the older journal files.

use boomfs_wire::BlockId;
use std::collections::BTreeSet;
use std::time::Duration;

/// A checkpoint starts when the journal exceeds this size or age.
const MAX_JOURNAL: u64 = 64 << 20;
const MAX_JOURNAL_AGE: Duration = Duration::from_secs(60);
/// An idle journal is also checkpointed, so that a restart has nothing to replay.
const QUIET: Duration = Duration::from_secs(5);

/// Journal files that no longer receive records.
pub(crate) struct OldJournals {
    /// Their numbers, ascending.
    pub numbers: Vec<u64>,
    /// The blocks that they refer to.
    pub blocks: BTreeSet<BlockId>,
}

#[derive(Default)]
pub(crate) struct Progress {
    /// The journals to remove.
    pub old: Option<OldJournals>,
    /// The last attempt did not finish.
    pub unfinished: bool,
    /// The end of the last checkpoint, in monotonic ns.
    pub finished_ns: u64,
    /// The last observed journal size, and when it changed in monotonic ns.
    grown: (u64, u64),
}

impl Progress {
    /// `old` lists the journals that recovery kept.
    pub(crate) fn new(old: Option<OldJournals>) -> Progress {
        Progress {
            old,
            ..Progress::default()
        }
    }

    /// Whether a checkpoint is due, given the journal's current size.
    pub(crate) fn is_due(&mut self, bytes: u64, now: u64) -> bool {
        if self.grown.0 != bytes {
            self.grown = (bytes, now);
        }
        let quiet = now.saturating_sub(self.grown.1) > ns(QUIET);
        let old = now.saturating_sub(self.finished_ns) > ns(MAX_JOURNAL_AGE);
        self.unfinished
            || self.old.is_some()
            || bytes > MAX_JOURNAL
            || (bytes > 0 && (quiet || old))
    }
}

pub(super) fn ns(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}
