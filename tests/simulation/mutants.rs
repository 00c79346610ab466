//! Mutation tests: the simulation must detect each of these bugs. Mutants of the Paxos rules are tested without a
//! server, which is faster (`namenode/tests/suite/mutants.rs`).

use super::{Run, failure};
use crate::group::Group;
use crate::paths::in_root;
use crate::seeds::first;
use anyhow::{Result, ensure};
use boomfs_client::{Caller, Client, Config};
use boomfs_io::sim::World;
use boomfs_namenode::mutant::{Mutant, activate};

/// Each mutant must be killed within this many seeds.
const SEEDS: u64 = 500;

/// The name of each mutant, a seed that kills it, and the mutation (`None` is [`Group::made_again`]). The seed only
/// saves time: if it is outdated, the test searches, and prints the new one with `--nocapture`.
const MUTANTS: &[(&str, u64, Option<Mutant>)] = &[
    (
        "promises and votes are told before they are stored",
        179,
        Some(Mutant::TellsBeforeStored),
    ),
    (
        "a checkpoint lacks the last slot",
        2,
        Some(Mutant::CheckpointLacksLastSlot),
    ),
    (
        "a checkpoint lacks some rows",
        2,
        Some(Mutant::CheckpointLacksRows),
    ),
    (
        "votes are dropped that no checkpoint holds",
        1,
        Some(Mutant::TruncatesTooFar),
    ),
    (
        "an old leader still answers reads",
        170,
        Some(Mutant::ReadsWithoutLease),
    ),
    (
        "the last slot is not applied again after a start",
        4,
        Some(Mutant::ReplayLeavesOutLast),
    ),
    (
        "a slot is noted as decided before it is",
        3,
        Some(Mutant::NotesAppliedTooSoon),
    ),
    ("one that lost its disk votes as before", 123, None),
    (
        "a retry is applied twice",
        9,
        Some(Mutant::Rule(
            "session_window(Session, max(Next, Ack + 1), Ack, Old)",
            "session_window(Session, Ack + 1, Ack, Old)",
        )),
    ),
];

/// Runs one seed with a mutant and returns the failure, if any.
fn shows(mutant: Option<Mutant>, seed: u64) -> Option<String> {
    activate(mutant);
    let run = Run {
        datanodes: 0,
        made_again: mutant.is_none(),
        ..Run::new(seed, None)
    };
    let shows = failure(&run);
    activate(None);
    shows
}

/// A NameNode whose state diverges stops, and the other two continue.
#[test]
fn diverged_follower_stops() -> Result<()> {
    let world = World::new(5);
    let why = world.run(async {
        let group = Group::start(&world, 3, 0).await?;
        activate(group.nonce(2).map(Mutant::LeavesOutSlots));
        let client =
            Client::connect(group.user("user")?, Config::new(group.addrs(), "user")).await?;
        for number in 0..100 {
            let place = in_root(format!("d{number}"));
            client.mkdir(&Caller::default(), &place, 0o755).await?;
        }
        group.why_ended(2).await
    });
    activate(None);
    let why = why?;
    ensure!(why.contains("state diverged"), "{why}");
    Ok(())
}

/// `BOOMFS_MISTAKE` selects the mutants whose names contain its value.
#[test]
#[ignore = "runs in `.ci/long mutants`"]
fn server_mutants_are_detected() -> Result<()> {
    let only = std::env::var("BOOMFS_MISTAKE").unwrap_or_default();
    ensure!(
        MUTANTS.iter().any(|(name, ..)| name.contains(&only)),
        "BOOMFS_MISTAKE={only} matches nothing"
    );
    let mut missed = Vec::new();
    for (name, known, mutant) in MUTANTS.iter().filter(|(name, ..)| name.contains(&only)) {
        let how = |seed| shows(*mutant, seed).map(|why| (seed, why));
        match how(*known).or_else(|| first(1..=SEEDS, how)) {
            Some((seed, why)) => {
                let line = why.lines().next().unwrap_or_default();
                println!("found with seed {seed}: {name}: {line:.200}");
            }
            None => missed.push(*name),
        }
    }
    ensure!(
        missed.is_empty(),
        "not found with {SEEDS} seeds: {missed:#?}"
    );
    Ok(())
}
