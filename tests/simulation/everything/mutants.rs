//! Mutation tests: the mix must notice when a protection of replicas is removed from the rules.

use super::simulate;
use crate::seeds::first;
use anyhow::{Context, Result, ensure};
use boomfs_drill::everything::{Length, Settings};
use boomfs_namenode::mutant::{self, activate};

/// Each mutant must be killed within this many seeds.
const SEEDS: u64 = 100;

struct Mutant {
    /// Pieces of the rules, and their replacements.
    edits: &'static [(&'static str, &'static str)],
    fault: &'static str,
    replication: u32,
    /// A part of the expected error.
    symptom: &'static str,
    /// A seed that kills it. If it is outdated, the test searches, and prints the new one with `--nocapture`.
    seed: u64,
}

impl Mutant {
    /// The failure of one seed, if it has the symptom.
    fn failure(&self, seed: u64) -> Option<(u64, String)> {
        let mut settings = Settings::new(seed, Length::Rounds(1));
        settings.faults = vec![self.fault.to_owned()];
        (settings.namenodes, settings.replication) = (1, self.replication);
        activate(Some(mutant::Mutant::Rules(self.edits)));
        let (_, outcome) = simulate(&settings);
        activate(None);
        let why = format!("{:#}", outcome.err()?);
        why.contains(self.symptom).then_some((seed, why))
    }

    fn is_killed(&self) -> Result<()> {
        let rules = boomfs_namenode::rules::text();
        for (from, _) in self.edits {
            ensure!(
                rules.matches(from).count() == 1,
                "the rules must contain {from:?} once"
            );
        }
        let found = self
            .failure(self.seed)
            .or_else(|| first(1..=SEEDS, |seed| self.failure(seed)));
        let (seed, why) = found.with_context(|| format!("not found with {SEEDS} seeds"))?;
        println!(
            "found with seed {seed}: {}",
            why.lines().next().unwrap_or_default()
        );
        Ok(())
    }
}

#[test]
#[ignore = "runs in `.ci/long mutants`"]
fn trimming_that_counts_a_crashed_datanode_is_found() -> Result<()> {
    Mutant {
        edits: &[(", notin has_unconfirmed_replica(Block, Due);", ";")],
        fault: "lose-datanode",
        replication: 2,
        symptom: "synced data",
        seed: 5,
    }
    .is_killed()
}

#[test]
#[ignore = "runs in `.ci/long mutants`"]
fn truncation_for_an_outdated_directory_is_found() -> Result<()> {
    Mutant {
        edits: &[
            (", notin rolled_back(_)", ""),
            ("Lost > 0, at_level_2()", "Lost < 0"),
        ],
        fault: "outdated-copy",
        replication: 1,
        symptom: "synced data",
        seed: 1,
    }
    .is_killed()
}

#[test]
#[ignore = "runs in `.ci/long mutants`"]
fn short_copies_during_the_review_of_a_restore_are_found() -> Result<()> {
    Mutant {
        edits: &[
            (
                "Length := max(Committed, Stored)",
                "Length := Committed + 0 * Stored",
            ),
            (
                "Other != Node }, Others == 0",
                "Other != Node }, Others < 0",
            ),
        ],
        fault: "restore-twice",
        replication: 1,
        symptom: "synced data",
        seed: 12,
    }
    .is_killed()
}

/// A block keeps its generation when it is overwritten, so a rolled-back replica looks intact.
#[test]
#[ignore = "runs in `.ci/long mutants`"]
fn reads_from_a_rolled_back_replica_are_found() -> Result<()> {
    Mutant {
        edits: &[(
            "update block(Block, Generation: New) :-\n    succeeds(Cmd), commit_generation(Cmd, _, Block, New)",
            "update block(Block, Generation: New) :-\n    succeeds(Cmd), commit_generation(Cmd, _, Block, New), New < 0",
        )],
        fault: "roll-back-datanode",
        replication: 2,
        symptom: "outdated data",
        seed: 2,
    }
    .is_killed()
}

#[test]
#[ignore = "runs in `.ci/long mutants`"]
fn a_write_to_a_block_of_a_snapshot_is_found() -> Result<()> {
    Mutant {
        edits: &[(
            "newest_containing(File, Last), Block - Last < 0;",
            "newest_containing(File, Last), Block + Last < 0;",
        )],
        fault: "crash-client",
        replication: 1,
        symptom: ".snapshot/",
        seed: 2,
    }
    .is_killed()
}
