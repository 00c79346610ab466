//! Per-owner limits on a shared resource.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};

/// Counts the units that each owner holds. Clones share the counts.
#[derive(Clone, Debug)]
pub struct Shares<K> {
    taken: Arc<Mutex<HashMap<K, usize>>>,
    most: usize,
}

/// One unit, released on drop.
#[derive(Debug)]
pub struct Share<K: Eq + Hash> {
    of: Shares<K>,
    who: K,
}

impl<K: Clone + Eq + Hash> Shares<K> {
    /// Allows `most` units per owner, and at least one.
    #[must_use]
    pub fn new(most: usize) -> Shares<K> {
        Shares {
            taken: Arc::default(),
            most: most.max(1),
        }
    }

    /// Takes a unit, or returns `None` if the owner is at its limit.
    #[must_use]
    pub fn take(&self, who: K) -> Option<Share<K>> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let has = taken.entry(who.clone()).or_default();
        if *has >= self.most {
            return None;
        }
        *has += 1;
        let of = self.clone();
        Some(Share { of, who })
    }
}

impl<K: Eq + Hash> Drop for Share<K> {
    fn drop(&mut self) {
        let mut taken = self.of.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(has) = taken.get_mut(&self.who) {
            *has -= 1;
            if *has == 0 {
                taken.remove(&self.who);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// T9.
    #[test]
    fn nobody_takes_the_share_of_others() {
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
