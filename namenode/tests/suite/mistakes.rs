//! Mutation tests: the random schedules must detect each of these bugs in the Paxos rules.

use std::sync::atomic::{AtomicU32, Ordering};

use super::{any_schedule, changed_program, seed, weather::any_weather};

/// A mutation of the rule text.
pub struct Mistake {
    pub name: &'static str,
    /// The original text, which must occur in exactly one file.
    pub from: &'static str,
    /// Its replacement.
    pub to: &'static str,
}

const fn mistake(
    name: &'static str,
    case: u32,
    from: &'static str,
    to: &'static str,
) -> (u32, Mistake) {
    (case, Mistake { name, from, to })
}

/// Each mutant with a case that kills it. The case only saves time: if it is outdated, the test searches, and prints
/// the new one with `--nocapture`.
const MISTAKES: &[(u32, Mistake)] = &[
    mistake(
        "a promise is not stored",
        0,
        "table promised(Ballot: max<ballot>) keys();",
        "table promised(Ballot: max<ballot>) keys() volatile;",
    ),
    mistake(
        "a vote is not stored",
        0,
        "table accepted(Slot: int, Vote: max<list>) keys(Slot);",
        "table accepted(Slot: int, Vote: max<list>) keys(Slot) volatile;",
    ),
    mistake(
        "a vote is told before it is stored",
        0,
        "event vote(@To: addr, From: int, Ballot: ballot, Slot: int);",
        "event vote(@To: addr, From: int, Ballot: ballot, Slot: int) eager;",
    ),
    mistake(
        "a leader counts its own vote before it is stored",
        50,
        "asks_votes: accept(@Addr, Addr == Mine ? addr(\"disk\") : Mine, Ballot, Slot, Upto, Value)",
        "asks_votes: accept(@Addr, Mine, Ballot, Slot, Upto, Value)",
    ),
    mistake(
        "a majority of votes is one short",
        0,
        "2 * Votes > size(Members);",
        "2 * Votes > size(Members) - 2;",
    ),
    mistake(
        "a majority of promises is one short",
        4,
        "2 * Promises <= size(Members);",
        "2 * Promises <= size(Members) - 2;",
    ),
    mistake(
        "votes that were told in promises are not kept",
        0,
        "got_promise(_, _, Votes), [Slot, Vote] in Votes;",
        "got_promise(_, _, Votes), [Slot, Vote] in Votes, Slot < 0;",
    ),
    mistake(
        "a promise tells no votes",
        0,
        "{ accepted(Slot, Vote), Slot > From };",
        "{ accepted(Slot, Vote), Slot > From + 1000000 };",
    ),
    mistake(
        "what others know to be chosen is not waited for",
        6,
        "notin lacks(Ballot), notin misses(Ballot), upto(Upto)",
        "notin lacks(Ballot), upto(Upto)",
    ),
    mistake(
        "chosen as soon as it is proposed",
        0,
        "knows_agreed: knows(Slot) :- agrees(Slot);",
        "knows_agreed: knows(Slot) :- agrees(Slot);\nknows_proposed: knows(Slot) :- open(Slot), beat(_);",
    ),
    mistake(
        "a follower takes any vote of its own for what was chosen",
        2,
        "accepted(Slot, [Ballot, _]);\nknows_fetched",
        "accepted(Slot, [Any, _]), Any <= Ballot;\nknows_fetched",
    ),
    mistake(
        "a leader governs before its own batch is applied",
        17,
        "recovering(_, Slot);\nbegins_to_govern",
        "recovering(_, To), Slot <= To;\nbegins_to_govern",
    ),
    mistake(
        "votes are dropped before a checkpoint has them",
        2,
        "accepted(Slot), Slot <= Upto;\nnotes_kept",
        "accepted(Slot), Slot <= Upto + 3;\nnotes_kept",
    ),
    mistake(
        "gaps are not filled",
        4,
        "to_recover(Ballot, Slot), notin recovered(Slot);",
        "to_recover(Ballot, Slot), notin recovered(Slot), recovers(_, _, Slot);",
    ),
    mistake(
        "a new leader starts above what is open",
        0,
        "starts_behind: next_slot(Top + 2) :- top_slot(Top);",
        "starts_behind: next_slot(Top + 1) :- top_slot(Top);",
    ),
    mistake(
        "a promise is told before it is stored",
        0,
        "event promise(@To: addr, From: int, Ballot: ballot, Upto: int, Votes: list);",
        "event promise(@To: addr, From: int, Ballot: ballot, Upto: int, Votes: list) eager;",
    ),
    mistake(
        "a vote below the promise",
        2,
        "accept(_, Leader, Ballot, Slot), bound(Ballot), me(Me)",
        "accept(_, Leader, Ballot, Slot), me(Me)",
    ),
    mistake(
        "promises of another ballot count",
        4,
        "promise(_, Node, Ballot, Upto, Votes), campaign(Ballot), notin stands(_);",
        "promise(_, Node, _, Upto, Votes), campaign(_), notin stands(_);",
    ),
    mistake(
        "votes of another ballot count",
        97,
        "vote(_, Node, Ballot, Slot), leading(Ballot), open(Slot);",
        "vote(_, Node, _, Slot), leading(_), open(Slot);",
    ),
    mistake(
        "a follower waits for nobody",
        29,
        "Mono >= Until || Ballot.Node == Leader.Node || Yields == Leader;",
        "Mono >= Until || true;",
    ),
    mistake(
        "a node that starts waits for nobody",
        0,
        "grants_nobody: granted([0, 0], Mono + WAITS)",
        "grants_nobody: granted([0, 0], Mono)",
    ),
    mistake(
        "a lease is counted from the answer",
        4,
        "notes_answer: acked(Node, Sent) :- got_ack(Node, Sent);",
        "notes_answer: acked(Node, Mono) :- got_ack(Node), sys_tick(_, _, Mono);",
    ),
    mistake(
        "a lease is longer than others wait",
        0,
        "[0] + COUNTS_ON",
        "[0] + 2 * COUNTS_ON",
    ),
];

/// Returns `known` if that case kills the mutant, and otherwise the first of `cases` that does.
fn found(mistake: &Mistake, known: u32, cases: u32) -> Option<u32> {
    let programs = [3, 5].map(|count| changed_program(count, Some(mistake)));
    let shows = |case: u32| {
        let run = std::panic::AssertUnwindSafe(|| {
            if case.is_multiple_of(4) {
                any_schedule(&programs, seed(), case);
            } else {
                any_weather(&programs, case);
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
fn mistakes_in_the_rules_are_found() {
    let only = std::env::var("BOOMFS_MISTAKE").unwrap_or_default();
    let mistakes: Vec<_> = MISTAKES
        .iter()
        .filter(|(_, m)| m.name.contains(&only))
        .collect();
    assert!(
        !mistakes.is_empty(),
        "BOOMFS_MISTAKE={only} matches nothing"
    );
    let mut missed = Vec::new();
    for (known, mistake) in mistakes {
        match found(mistake, *known, 500) {
            Some(case) => println!("found in case {case}: {}", mistake.name),
            None => missed.push(mistake.name),
        }
    }
    assert!(missed.is_empty(), "not found in 500 cases: {missed:#?}");
}
