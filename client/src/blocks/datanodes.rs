//! The state of the block layer.

use crate::blocks::bundles::Bundles;
use crate::blocks::commits::RecentCommits;
use crate::blocks::layout::Layout;
use crate::blocks::pool::Pool;
use crate::blocks::tails::Tails;
use crate::blocks::unsynced::ClosedFiles;
use crate::limits;
use crate::metadata::dispatch::Metadata;
use crate::retry::{Deadline, nanos};
use crate::sync::Mutex;
use boomfs_io::{Boxed, Io};
use boomfs_wire::{Answer, Caller, ClusterId, Ino, ReadOp};
use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

/// Asks all partitions to free space, and returns whether any may do so.
pub(crate) type Reclaim = Box<dyn Fn() -> Boxed<'static, bool> + Send + Sync>;

pub(crate) struct Blocks {
    pub meta: Arc<Metadata>,
    pub pool: Arc<Pool>,
    pub bundles: Arc<Bundles>,
    layouts: Mutex<HashMap<Ino, Weak<Layout>>>,
    pub closed: Mutex<ClosedFiles>,
    /// Until this monotonic time, any block may have data from an earlier process that is not on disk.
    pub inherited_until_ns: AtomicU64,
    pub commits: Mutex<RecentCommits>,
    pub tails: Mutex<Tails>,
    /// The partitions share the DataNodes, so a writer may have to wait for the deleted files of another.
    pub reclaim_elsewhere: Reclaim,
}

impl Blocks {
    /// DataNode connections are made through `io`. DataNodes know the cluster by the ID of its root partition.
    pub(crate) fn new(
        io: Io,
        meta: &Arc<Metadata>,
        cluster: ClusterId,
        reclaim_elsewhere: Reclaim,
    ) -> Blocks {
        let pool = Arc::new(Pool::new(io, cluster));
        Blocks {
            meta: Arc::clone(meta),
            pool,
            bundles: Arc::default(),
            layouts: Mutex::default(),
            closed: Mutex::default(),
            inherited_until_ns: AtomicU64::new(0),
            commits: Mutex::default(),
            tails: Mutex::default(),
            reclaim_elsewhere,
        }
    }

    /// Finds or creates a file's location cache.
    pub(crate) fn layout(&self, ino: Ino) -> Arc<Layout> {
        let mut layouts = self.layouts.lock();
        if let Some(layout) = layouts.get(&ino).and_then(Weak::upgrade) {
            return layout;
        }
        let layout = Arc::new(Layout::new(ino));
        layouts.insert(ino, Arc::downgrade(&layout));
        layout
    }

    /// Records a truncation that bypassed the writer.
    pub(crate) fn resized(&self, ino: Ino, size: u64) {
        self.closed.lock().resized(ino, size);
        self.changed(ino);
    }

    /// Invalidates a file's cached locations and readahead.
    pub(crate) fn changed(&self, ino: Ino) {
        if let Some(layout) = self.layouts.lock().get(&ino).and_then(Weak::upgrade) {
            layout.forget();
        }
    }

    /// The NameNode reported this version of a file's contents.
    pub(crate) fn observed(&self, ino: Ino, contents: u64) {
        if let Some(layout) = self.layouts.lock().get(&ino).and_then(Weak::upgrade) {
            layout.observe(contents);
        }
    }

    /// Asks the leader for the impaired DataNodes. One of an earlier release refuses, which changes nothing.
    pub(crate) async fn refresh_health(self: Arc<Self>) {
        let deadline = Deadline::after(&self.meta.io, limits::HEALTH_AGE);
        let answer = self
            .meta
            .session
            .ask(&Caller::CHECKED, &ReadOp::Impairments, deadline)
            .await;
        if let Ok(Answer::Impairments { datanodes, .. }) = answer {
            self.pool.health.update(datanodes);
        }
    }

    /// Drops idle connections, old commits and unused layouts.
    pub(crate) fn prune(&self) {
        self.pool.expire_idle();
        let oldest_ns = self
            .meta
            .io
            .mono_ns()
            .saturating_sub(nanos(self.meta.timeout.min(limits::COMMIT_AGE)));
        self.commits.lock().expire(oldest_ns);
        let mut layouts = self.layouts.lock();
        layouts.retain(|_, layout| layout.strong_count() > 0);
    }
}
