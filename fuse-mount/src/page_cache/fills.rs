//! Orders the reads that fill the page cache after the writes that they overlap.
//!
//! The kernel copies a write into its pages, unlocks them, and then sends the request. If they are invalidated before
//! the reply, a read would fill them with the old contents, and those would stay cached. The write can even arrive
//! after that read. It is noticed here until the read is answered, and by [`crate::page_cache::overtaking_reads`] later.

use crate::calls::pending::{Guard, Pending};
use boomfs_client::Ino;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

type Extent = (Ino, Range<u64>);

fn overlap((ino, range): &Extent, (other_ino, other): &Extent) -> bool {
    ino == other_ino && range.start < other.end && other.start < range.end
}

pub(crate) struct Fills {
    writes: Pending<Extent>,
    /// Each with whether a write has overlapped it.
    reads: Pending<(Extent, AtomicBool)>,
}

/// A read in progress.
pub(crate) struct Fill<'a>(Guard<'a, (Extent, AtomicBool)>);

impl Fills {
    pub(crate) fn new() -> Fills {
        Fills {
            writes: Pending::new(),
            reads: Pending::new(),
        }
    }

    pub(crate) fn begin_write(&self, extent: Extent) -> Guard<'_, Extent> {
        let write = self.writes.begin(extent);
        self.reads.for_each(|(read, is_outdated)| {
            is_outdated.fetch_or(overlap(read, write.subject()), Ordering::SeqCst);
        });
        write
    }

    /// Waits for the overlapping writes that are in progress.
    pub(crate) async fn begin_read(&self, extent: Extent) -> Fill<'_> {
        loop {
            // Both sides register before they look, so at least one finds the other.
            let read = self.reads.begin((extent.clone(), AtomicBool::new(false)));
            if !self.writes.wait(|write| overlap(write, &extent)).await {
                return Fill(read);
            }
        }
    }
}

impl Fill<'_> {
    /// Whether the read must be repeated.
    pub(crate) fn is_outdated(&self) -> bool {
        self.0.subject().1.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_that_ends_during_a_read_outdates_it() {
        let fills = Fills::new();
        let read = fills.begin_read((Ino(2), 0..4096)).await;
        drop(fills.begin_write((Ino(3), 0..10)));
        drop(fills.begin_write((Ino(2), 4096..5000)));
        assert!(!read.is_outdated());
        drop(fills.begin_write((Ino(2), 4095..5000)));
        assert!(read.is_outdated());
        assert!(!fills.begin_read((Ino(2), 0..4096)).await.is_outdated());
    }
}
