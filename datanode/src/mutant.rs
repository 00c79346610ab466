//! A deliberate bug that the simulation must detect. It exists only with the test feature `mutants`.

use std::cell::Cell;

thread_local! {
    /// Makes the DataNodes of this thread answer a snapshot's request for a sync without syncing.
    pub static SKIPS_SNAPSHOT_SYNC: Cell<bool> = const { Cell::new(false) };
}
