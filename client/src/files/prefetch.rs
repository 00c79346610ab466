//! The contents of small files, read before they are opened or while the open is checked at the NameNode.
//!
//! **Invariant:** a prefetch is labeled with a version that the file had before the prefetch began. It serves only a
//! reader whose open found that same version, so it is no older than a read after that open would be.

use crate::blocks::budget::Permit;
use crate::blocks::datanodes::Blocks;
use crate::blocks::fetch::Fetch;
use crate::blocks::layout::Layout;
use crate::error::Error;
use crate::limits;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_io::watch;
use boomfs_wire::Ino;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// `None` while in flight.
type Outcome = Option<Arc<(Result<Bytes, Error>, Permit)>>;

#[derive(Clone)]
struct Prefetch {
    contents: u64,
    size: u64,
    asked_ns: u64,
    unread: u64,
    outcome: watch::Receiver<Outcome>,
}

impl Prefetch {
    fn is_fresh(&self, now_ns: u64) -> bool {
        now_ns.saturating_sub(self.asked_ns) < nanos(limits::LAYOUT_AGE)
    }
}

pub(crate) struct Prefetches {
    blocks: Arc<Blocks>,
    files: Mutex<BTreeMap<Ino, Prefetch>>,
}

impl Prefetches {
    pub(crate) fn new(blocks: Arc<Blocks>) -> Prefetches {
        let files = Mutex::default();
        Prefetches { blocks, files }
    }

    /// Starts to read a file that had this version and size, unless it is large or a budget is running low.
    pub(crate) fn start(&self, ino: Ino, contents: u64, size: u64) {
        let (budgets, io) = (&self.blocks.pool.budgets, &self.blocks.meta.io);
        let asked_ns = io.mono_ns();
        let mut files = self.files.lock();
        let is_current = |known: &Prefetch| known.contents == contents && known.is_fresh(asked_ns);
        if !(1..=limits::PREFETCH_BYTES).contains(&size)
            || files.get(&ino).is_some_and(is_current)
            || files.len() >= limits::PREFETCHED_FILES
            || budgets.reads.is_half_used()
        {
            return;
        }
        let bytes = usize::try_from(size).unwrap_or(usize::MAX);
        let Some(memory) = budgets.readahead.try_take(bytes) else {
            return;
        };
        let (sender, outcome) = watch::channel(None);
        let prefetch = Prefetch {
            contents,
            size,
            asked_ns,
            unread: size,
            outcome,
        };
        files.insert(ino, prefetch);
        let blocks = Arc::clone(&self.blocks);
        boomfs_io::spawn(async move {
            let fetch = Fetch {
                chunks: None,
                meta: &blocks.meta,
                pool: &blocks.pool,
                layout: &Layout::new(ino),
                writer: None,
                seed: blocks.meta.io.random_u64(),
                deadline: blocks.meta.deadline(),
            };
            let read = fetch.range(0..size).await;
            sender.set(Some(Arc::new((read, memory))));
        });
    }

    /// Reads from the prefetch of this version of a file. After `None`, the caller must read from the replicas.
    pub(crate) async fn read(
        &self,
        ino: Ino,
        contents: u64,
        range: Range<u64>,
    ) -> Option<Result<Bytes, Error>> {
        let mut prefetch = {
            let mut files = self.files.lock();
            let prefetch = files.get_mut(&ino)?;
            // The kernel's reads of one file arrive in any order.
            prefetch.unread = prefetch.unread.saturating_sub(range.end - range.start);
            let prefetch = prefetch.clone();
            if prefetch.unread == 0 {
                files.remove(&ino);
            }
            prefetch
        };
        let is_fresh = prefetch.is_fresh(self.blocks.meta.io.mono_ns());
        if !is_fresh || prefetch.contents != contents || range.start >= prefetch.size {
            return None;
        }
        let outcome = prefetch.outcome.wait_for(Option::is_some).await.ok()??;
        match &outcome.0 {
            Ok(bytes) if bytes.len() as u64 == prefetch.size => {
                let end = usize::try_from(range.end.min(prefetch.size)).ok()?;
                Some(Ok(bytes.slice(usize::try_from(range.start).ok()?..end)))
            }
            // Another attempt would double the time that the caller waits.
            Err(error @ Error::TimedOut { .. }) => Some(Err(error.clone())),
            _ => None,
        }
    }

    /// Frees what was not read in time.
    pub(crate) fn prune(&self) {
        let now_ns = self.blocks.meta.io.mono_ns();
        self.files.lock().retain(|_, file| file.is_fresh(now_ns));
    }
}
