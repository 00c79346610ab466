//! Counts the bytes that connections move, which is the measure of their progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Byte counters. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    received: AtomicU64,
    sent: AtomicU64,
    parent: Option<Meter>,
}

impl Meter {
    /// A new meter whose bytes also count in this one.
    #[must_use]
    pub fn child(&self) -> Meter {
        Meter(Arc::new(Counts {
            parent: Some(self.clone()),
            ..Counts::default()
        }))
    }

    /// The bytes that were read.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.0.received.load(Ordering::Relaxed)
    }

    /// The bytes that were written. The last of them may still be in buffers.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.0.sent.load(Ordering::Relaxed)
    }

    /// The bytes of both directions.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.received() + self.sent()
    }

    pub(crate) fn add_received(&self, bytes: usize) {
        self.0.received.fetch_add(bytes as u64, Ordering::Relaxed);
        if let Some(parent) = &self.0.parent {
            parent.add_received(bytes);
        }
    }

    pub(crate) fn add_sent(&self, bytes: usize) {
        self.0.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        if let Some(parent) = &self.0.parent {
            parent.add_sent(bytes);
        }
    }
}
