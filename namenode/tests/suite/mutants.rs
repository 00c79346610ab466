//! Mutation tests: the random schedules must detect each bug in `paxos_mutants.rs`.

use std::sync::atomic::{AtomicU32, Ordering};

use super::paxos_mutants::{MUTANTS, Mutant};
use super::{any_schedule, mutated_program, seed, timed_faults::timed_schedule};

/// Returns `known` if that case kills the mutant, and otherwise the first of `cases` that does.
fn killing_case(mutant: &Mutant, known: u32, cases: u32) -> Option<u32> {
    let programs = [3, 5].map(|count| mutated_program(count, Some(mutant)));
    let shows = |case: u32| {
        let run = std::panic::AssertUnwindSafe(|| {
            if case.is_multiple_of(4) {
                any_schedule(&programs, seed(), case);
            } else {
                timed_schedule(&programs, case);
            }
        });
        std::panic::catch_unwind(run).is_err()
    };
    if shows(known) {
        return Some(known);
    }
    let first = AtomicU32::new(cases);
    let workers =
        std::thread::available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap());
    std::thread::scope(|scope| {
        for worker in 0..workers {
            let (first, shows) = (&first, &shows);
            scope.spawn(move || {
                let mut mine = (worker..cases).step_by(workers as usize);
                let found =
                    mine.find(|case| *case >= first.load(Ordering::Relaxed) || shows(*case));
                first.fetch_min(found.unwrap_or(cases), Ordering::Relaxed);
            });
        }
    });
    let first = first.into_inner();
    (first < cases).then_some(first)
}

/// `BOOMFS_MISTAKE` selects the mutants whose names contain its value. `BOOMFS_SEED` generates other cases.
#[test]
fn paxos_rule_mutants_are_detected() {
    let only = std::env::var("BOOMFS_MISTAKE").unwrap_or_default();
    let mutants: Vec<_> = MUTANTS
        .iter()
        .filter(|(_, m)| m.name.contains(&only))
        .collect();
    assert!(!mutants.is_empty(), "BOOMFS_MISTAKE={only} matches nothing");
    let mut missed = Vec::new();
    for (known, mutant) in mutants {
        match killing_case(mutant, *known, 500) {
            Some(case) => println!("found in case {case}: {}", mutant.name),
            None => missed.push(mutant.name),
        }
    }
    assert!(missed.is_empty(), "not found in 500 cases: {missed:#?}");
}
