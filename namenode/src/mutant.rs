//! Mutants: deliberate bugs that the tests must detect.
//!
//! They exist only with the test feature `mutants`. A test activates one for the NameNodes on its own thread.
//! For a NameNode process, it sets `BOOMFS_MUTANT_RULE` to `ORIGINAL=>REPLACEMENT`.
//!
//! The same feature lets a process stand in for the next release, to test upgrades without a second build.
//! `BOOMFS_MUTANT_LEVEL` holds additional rules, and raises the supported rule level and directory format by one.

/// A mutation of the server or the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Promises and votes are sent before they are durable.
    TellsBeforeStored,
    /// A checkpoint says that it holds one slot more than it does.
    CheckpointLacksLastSlot,
    /// A checkpoint lacks some rows.
    CheckpointLacksRows,
    /// The NameNode with this nonce skips every 40th slot.
    LeavesOutSlots(u64),
    /// Votes are discarded before a checkpoint covers them.
    TruncatesTooFar,
    /// The leader answers reads without checking its lease.
    ReadsWithoutLease,
    /// Replay omits the last committed slot.
    ReplayLeavesOutLast,
    /// A slot is logged as committed too early.
    NotesAppliedTooSoon,
    /// A new data directory reuses this nonce of a lost one.
    MadeAgainAs(u64),
    /// The first string is replaced by the second in the rule files.
    Rule(&'static str, &'static str),
    /// Several such replacements.
    Rules(&'static [(&'static str, &'static str)]),
}

#[cfg(feature = "mutants")]
mod thread {
    use super::Mutant;
    use std::cell::Cell;
    use std::sync::LazyLock;

    static INHERITED: LazyLock<Option<String>> =
        LazyLock::new(|| std::env::var("BOOMFS_MUTANT_RULE").ok());

    static NEXT_LEVEL: LazyLock<Option<String>> =
        LazyLock::new(|| std::env::var("BOOMFS_MUTANT_LEVEL").ok());

    thread_local! {
        static ACTIVE: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Activates a mutant for this thread's NameNodes, replacing any previous one.
    pub fn activate(mutant: Option<Mutant>) {
        ACTIVE.set(mutant);
    }

    pub(crate) fn active_mutant() -> Option<Mutant> {
        ACTIVE.get().or_else(|| {
            let (from, to) = INHERITED.as_ref()?.split_once("=>")?;
            Some(Mutant::Rule(from, to))
        })
    }

    /// The additional rules of the next release, if this process stands in for it.
    pub(crate) fn next_level() -> Option<&'static str> {
        NEXT_LEVEL.as_deref()
    }
}

#[cfg(feature = "mutants")]
pub use thread::activate;
#[cfg(feature = "mutants")]
pub(crate) use thread::{active_mutant, next_level};

/// Always `None` without the feature.
#[cfg(not(feature = "mutants"))]
pub(crate) const fn active_mutant() -> Option<Mutant> {
    None
}

/// Always `None` without the feature.
#[cfg(not(feature = "mutants"))]
pub(crate) const fn next_level() -> Option<&'static str> {
    None
}

pub(crate) fn is_active(mutant: Mutant) -> bool {
    active_mutant() == Some(mutant)
}
