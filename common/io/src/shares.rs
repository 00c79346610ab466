//! Per-owner limits on a shared resource.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};

/// Counts the units that each owner holds. Clones share the counts.
#[derive(Clone, Debug)]
pub struct Shares<K> {
    taken: Arc<Mutex<HashMap<K, usize>>>,
    max: usize,
}

/// One unit, released on drop.
#[derive(Debug)]
pub struct Share<K: Eq + Hash> {
    of: Shares<K>,
    owner: K,
}

impl<K: Clone + Eq + Hash> Shares<K> {
    /// Allows `max` units per owner, and at least one.
    #[must_use]
    pub fn new(max: usize) -> Shares<K> {
        Shares {
            taken: Arc::default(),
            max: max.max(1),
        }
    }

    /// Takes a unit, or returns `None` if the owner is at its limit.
    #[must_use]
    pub fn take(&self, owner: K) -> Option<Share<K>> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let has = taken.entry(owner.clone()).or_default();
        if *has >= self.max {
            return None;
        }
        *has += 1;
        let of = self.clone();
        Some(Share { of, owner })
    }
}

impl<K: Eq + Hash> Drop for Share<K> {
    fn drop(&mut self) {
        let mut taken = self.of.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(has) = taken.get_mut(&self.owner) {
            *has -= 1;
            if *has == 0 {
                taken.remove(&self.owner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// T9.
    #[test]
    fn each_owner_has_its_own_limit() {
        let shares = Shares::new(2);
        let (one, two) = (shares.take("a"), shares.take("a"));
        assert!(one.is_some() && two.is_some() && shares.take("a").is_none());
        assert!(shares.take("b").is_some());
        drop(one);
        assert!(shares.take("a").is_some());
        drop(two);
        assert!(shares.taken.lock().unwrap().is_empty());
    }
}
