//! Snapshots, restores and clones under failures. The oracle is what reads of a tree returned earlier.

mod restores;
mod storage;
mod tree;

use anyhow::{Result, ensure};
use boomfs_namenode::mutant::{Mutant, activate};

/// Runs a scenario with a piece of the rules replaced.
fn with_rule(from: &'static str, to: &'static str, run: impl FnOnce() -> Result<()>) -> Result<()> {
    ensure!(
        boomfs_namenode::rules::text().matches(from).count() == 1,
        "the rules must contain {from:?} once"
    );
    activate(Some(Mutant::Rule(from, to)));
    let outcome = run();
    activate(None);
    outcome
}

fn assert_fails(outcome: Result<()>, symptom: &str) {
    let why = outcome.map_or_else(|why| format!("{why:#}"), |()| "it passed".to_owned());
    assert!(why.contains(symptom), "{why}");
}
