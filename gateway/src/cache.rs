//! Answers of the NameNode that a gateway reuses for a short time.

use crate::exception::Result;
use boomfs_io::Io;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A cache that reaches this size is emptied.
const ENTRIES: usize = 65_536;

/// The results of lookups, including negative ones. Errors are not kept.
pub(crate) struct Cache<K, V> {
    age_ns: u64,
    /// Each value with its expiry.
    entries: Mutex<BTreeMap<K, (u64, V)>>,
}

impl<K: Ord, V: Clone> Cache<K, V> {
    /// A change takes up to `age` to be seen.
    pub(crate) fn new(age: Duration) -> Self {
        Cache {
            age_ns: age.as_nanos() as u64,
            entries: Mutex::default(),
        }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<K, (u64, V)>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The future of `load` is large, so it is made only for a miss.
    pub(crate) async fn get<F: Future<Output = Result<V>>>(
        &self,
        io: &Io,
        key: K,
        load: impl FnOnce() -> F,
    ) -> Result<V> {
        let now_ns = io.mono_ns();
        if let Some((_, value)) = self
            .entries()
            .get(&key)
            .filter(|(until_ns, _)| now_ns < *until_ns)
        {
            return Ok(value.clone());
        }
        let value = Box::pin(load()).await?;
        let mut entries = self.entries();
        if entries.len() >= ENTRIES {
            entries.clear();
        }
        entries.insert(key, (now_ns + self.age_ns, value.clone()));
        Ok(value)
    }

    pub(crate) fn clear(&self) {
        self.entries().clear();
    }

    pub(crate) fn forget(&self, key: &K) {
        self.entries().remove(key);
    }
}
