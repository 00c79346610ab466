//! Remembers the ancestors of callers, so that a series of writes reads `/proc` once.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::hash::HashMap;
use crate::procfs;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long the ancestors of a thread are remembered.
const LINEAGE_AGE: Duration = Duration::from_secs(1);

type Known = Option<(Instant, HashMap<u32, Arc<[u32]>>)>;

#[derive(Default)]
pub(crate) struct Lineages(Mutex<Known>);

impl Lineages {
    fn known(&self) -> MutexGuard<'_, Known> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.take_if(|(since, _)| since.elapsed() > LINEAGE_AGE);
        known
    }

    pub(crate) async fn of(&self, thread: u32) -> Arc<[u32]> {
        let known = (self.known().as_ref()).and_then(|(_, all)| all.get(&thread).cloned());
        if let Some(known) = known {
            return known;
        }
        let found: Arc<[u32]> = procfs::lineage(thread).await.into();
        let mut known = self.known();
        let (_, all) = known.get_or_insert_with(|| (Instant::now(), HashMap::default()));
        all.insert(thread, found.clone());
        found
    }
}
