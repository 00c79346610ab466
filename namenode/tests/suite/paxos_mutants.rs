//! Bugs in the Paxos rules, for the mutation tests and for `overlog/analysis/examples/paxos_mutants.rs`.

/// A mutation of the rule text.
pub(crate) struct Mutant {
    pub name: &'static str,
    /// The original text, which must occur in exactly one file.
    pub from: &'static str,
    /// Its replacement.
    pub to: &'static str,
}

const fn mutant(
    name: &'static str,
    case: u32,
    from: &'static str,
    to: &'static str,
) -> (u32, Mutant) {
    (case, Mutant { name, from, to })
}

/// Each mutant with a case that kills it. The case only saves time: if it is outdated, the test searches, and prints
/// the new one with `--nocapture`.
pub(crate) const MUTANTS: &[(u32, Mutant)] = &[
    mutant(
        "a promise is not stored",
        0,
        "table promised(Ballot: max<ballot>) keys();",
        "table promised(Ballot: max<ballot>) keys() volatile;",
    ),
    mutant(
        "a vote is not stored",
        0,
        "table accepted(Slot: int, Vote: max<list>) keys(Slot);",
        "table accepted(Slot: int, Vote: max<list>) keys(Slot) volatile;",
    ),
    mutant(
        "a vote is sent before it is stored",
        0,
        "event vote(@To: addr, From: int, Ballot: ballot, Slot: int);",
        "event vote(@To: addr, From: int, Ballot: ballot, Slot: int) eager;",
    ),
    mutant(
        "a leader counts its own vote before it is stored",
        50,
        "leader_sends_accept: accept(@Addr, Addr == Self ? addr(\"disk\") : Self, Ballot, Slot, Commit, Value)",
        "leader_sends_accept: accept(@Addr, Self, Ballot, Slot, Commit, Value)",
    ),
    mutant(
        "a majority of votes is one short",
        0,
        "2 * Votes > size(Members);",
        "2 * Votes > size(Members) - 2;",
    ),
    mutant(
        "a majority of promises is one short",
        4,
        "2 * Promises > size(Members);",
        "2 * Promises > size(Members) - 2;",
    ),
    mutant(
        "votes reported in promises are discarded",
        1,
        "promise_received(_, _, Votes), [Slot, Vote] in Votes;",
        "promise_received(_, _, Votes), [Slot, Vote] in Votes, Slot < 0;",
    ),
    mutant(
        "a promise omits earlier votes",
        1,
        "{ accepted(Slot, Vote), Slot > From };",
        "{ accepted(Slot, Vote), Slot > From + 1000000 };",
    ),
    mutant(
        "a new leader does not catch up on chosen slots",
        4,
        "notin candidate_lags(Ballot), commit_index(Commit)",
        "commit_index(Commit)",
    ),
    mutant(
        "chosen as soon as it is proposed",
        1,
        "learner_learns_from_vote_majority: known_chosen(Slot) :- quorum_reached(Slot);",
        "learner_learns_from_vote_majority: known_chosen(Slot) :- quorum_reached(Slot);\nlearner_learns_proposal: known_chosen(Slot) :- open(Slot), heartbeat_timer(_);",
    ),
    mutant(
        "a follower treats any of its votes as chosen",
        5,
        "accepted(Slot, [Ballot, _]);\nlearner_learns_from_catch_up",
        "accepted(Slot, [Any, _]), Any <= Ballot;\nlearner_learns_from_catch_up",
    ),
    mutant(
        "a leader serves before its own batch is applied",
        1,
        "recovering(_, Slot);\nend_of_recovery",
        "recovering(_, To), Slot <= To;\nend_of_recovery",
    ),
    mutant(
        "votes are dropped before a checkpoint has them",
        0,
        "accepted(Slot), Slot <= Last;\ncheckpoint_advances",
        "accepted(Slot), Slot <= Last + 3;\ncheckpoint_advances",
    ),
    mutant(
        "gaps are not filled",
        0,
        "to_recover(Ballot, Slot), notin recovered(Slot);",
        "to_recover(Ballot, Slot), notin recovered(Slot), recovery_step(_, _, Slot);",
    ),
    mutant(
        "a new leader skips open slots",
        3,
        "new_leader_sets_next_free_slot: next_slot(Top + 2) :- highest_slot(Top);",
        "new_leader_sets_next_free_slot: next_slot(Top + 1) :- highest_slot(Top);",
    ),
    mutant(
        "a promise is sent before it is stored",
        0,
        "event promise(@To: addr, From: int, Ballot: ballot, CommitIndex: int, Votes: list);",
        "event promise(@To: addr, From: int, Ballot: ballot, CommitIndex: int, Votes: list) eager;",
    ),
    mutant(
        "a vote below the promise",
        1,
        "accept(_, Leader, Ballot, Slot), highest_ballot(Ballot), me(Me)",
        "accept(_, Leader, Ballot, Slot), me(Me)",
    ),
    mutant(
        "promises of another ballot count",
        24,
        "promise(_, Node, Ballot, Commit, Votes), campaign(Ballot), notin new_ballot(_);",
        "promise(_, Node, _, Commit, Votes), campaign(_), notin new_ballot(_);",
    ),
    mutant(
        "votes of another ballot count",
        6,
        "vote(_, Node, Ballot, Slot), leading(Ballot), open(Slot);",
        "vote(_, Node, _, Slot), leading(_), open(Slot);",
    ),
    mutant(
        "a follower does not wait for the lease",
        15,
        "Mono >= Until || Ballot.Node == Leader.Node || Yields == Leader;",
        "Mono >= Until || true;",
    ),
    mutant(
        "a restarted node does not wait for the lease",
        22,
        "restart_waits_out_leader_lease: granted([0, 0], Mono + WAITS)",
        "restart_waits_out_leader_lease: granted([0, 0], Mono)",
    ),
    mutant(
        "a lease is counted from the answer",
        0,
        "leader_records_heartbeat_ack: acked(Node, Sent) :- ack_received(Node, Sent);",
        "leader_records_heartbeat_ack: acked(Node, Mono) :- ack_received(Node), sys_tick(_, _, Mono);",
    ),
    mutant(
        "a lease is longer than others wait",
        0,
        "[0] + COUNTS_ON",
        "[0] + 2 * COUNTS_ON",
    ),
    mutant(
        "a hint ends the lease",
        1,
        "Mono >= Floor;",
        "Mono >= Floor - WAITS;",
    ),
    mutant(
        "a heartbeat without terms has no lease",
        11,
        "follower_assumes_longest_read_lease: grant_floor(Mono + WAITS)",
        "follower_assumes_longest_read_lease: grant_floor(Mono)",
    ),
    mutant(
        "a restart forgets the read lease",
        0,
        "restart_waits_out_read_lease: grant_floor(Mono + WAITS)",
        "restart_waits_out_read_lease: grant_floor(Mono)",
    ),
    mutant(
        "a longer read lease applies to earlier heartbeats",
        1,
        "Sent > Since ? Span",
        "Sent > min(0, Since) ? Span",
    ),
];
