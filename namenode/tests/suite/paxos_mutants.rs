//! Bugs in the Paxos rules, for the mutation tests and for `analysis/examples/paxos_mutants.rs`.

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
pub const MISTAKES: &[(u32, Mistake)] = &[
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
