//! The settings of a search.

use crate::fault::Bounds;
use std::time::Duration;

/// How a search chooses faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Strategy {
    /// Asks a SAT solver for faults that cut every derivation of a good outcome.
    Lineage,
    /// Tries every choice, and merges equal states.
    Exhaustive,
    Random,
    /// Lineage search, which takes turns with random search if the lineage is too large to be exact.
    Mixed,
}

impl Strategy {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Strategy::Lineage => "lineage",
            Strategy::Exhaustive => "exhaustive",
            Strategy::Random => "random",
            Strategy::Mixed => "mixed",
        }
    }
}

/// The budget that ended a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stop {
    /// [`Search::time`].
    Time,
    /// [`Search::memory_bytes`].
    Memory,
    /// [`Search::executions`].
    Executions,
}

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Search {
    pub strategy: Strategy,
    /// The executions to cover.
    pub bounds: Bounds,
    pub seed: u64,
    pub time: Duration,
    /// The budget for the resident memory of the process.
    pub memory_bytes: u64,
    /// The maximum number of executions.
    pub executions: Option<u64>,
    /// How many hypothetical rows lineage search tracks in a relation. With fewer, it needs more executions, and each
    /// is cheaper. The verdict is the same.
    pub width: usize,
}

impl Search {
    /// A search of at most five minutes and 2 GiB. Random search also stops after 10,000 executions.
    pub fn new(strategy: Strategy, bounds: Bounds) -> Search {
        Search {
            strategy,
            bounds,
            seed: 1,
            time: Duration::from_secs(300),
            memory_bytes: 2 << 30,
            executions: (strategy == Strategy::Random).then_some(10_000),
            width: 256,
        }
    }
}
