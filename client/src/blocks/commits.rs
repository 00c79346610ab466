//! The last commits of recently written files. No I/O.
//!
//! A writer corrects the NameNode's attributes for the writes that it has not committed. If it commits and finishes
//! while a request is in progress, neither the reply nor a writer has those writes, and the file would seem to shrink.

use boomfs_wire::{Attr, Ino};
use std::collections::HashMap;

struct Commit {
    /// When its reply was handled, monotonic ns.
    replied_ns: u64,
    contents: u64,
    size: u64,
    allocated: u64,
    mtime_ns: i64,
    ctime_ns: i64,
}

#[derive(Default)]
pub(crate) struct RecentCommits(HashMap<Ino, Commit>);

impl RecentCommits {
    /// Records the reply to a commit. Concurrent flushes can handle theirs in any order.
    pub(crate) fn record(&mut self, attr: &Attr, replied_ns: u64) {
        if self
            .0
            .get(&attr.ino)
            .is_some_and(|last| last.contents > attr.contents)
        {
            return;
        }
        let commit = Commit {
            replied_ns,
            contents: attr.contents,
            size: attr.size,
            allocated: attr.allocated,
            mtime_ns: attr.mtime_ns,
            ctime_ns: attr.ctime_ns,
        };
        self.0.insert(attr.ino, commit);
    }

    /// Updates attributes that were requested at `started_ns`, if a commit has superseded them since.
    pub(crate) fn apply(&self, attr: &mut Attr, started_ns: u64) {
        if let Some(commit) = self.0.get(&attr.ino)
            && commit.replied_ns >= started_ns
            && commit.contents > attr.contents
        {
            (attr.contents, attr.size, attr.allocated) =
                (commit.contents, commit.size, commit.allocated);
            // A commit can overtake a queued change of the mtime, which then still applies.
            if commit.ctime_ns > attr.ctime_ns {
                (attr.mtime_ns, attr.ctime_ns) = (commit.mtime_ns, commit.ctime_ns);
            }
        }
    }

    /// Forgets the commits before `oldest_ns`, the earliest start of a request that has not timed out.
    pub(crate) fn expire(&mut self, oldest_ns: u64) {
        self.0.retain(|_, commit| commit.replied_ns >= oldest_ns);
        self.0.shrink_to(2 * self.0.len());
    }
}
