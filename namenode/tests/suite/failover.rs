//! Elections after refused connections, and the read lease that they wait for. Times are simulated.

use super::{InFlight, Link, MS, Net, Rng, addr, int, program};
use overlog::Value;

/// Nodes with a leader, whose index is also returned. `timing` has the columns of `timing_configured`.
fn elected(count: usize, seed: u64, timing: [i64; 2]) -> (Net, usize) {
    let mut net = Net::new(&program(count), count, &mut Rng(seed));
    for at in 0..count {
        net.peers[at].timing = timing;
        net.tell(at, "timing_configured", &timing.map(Value::Int));
    }
    net.calm(2_000 * MS);
    let leader = net.leader().expect("a leader");
    (net, leader)
}

const DEFAULT: [i64; 2] = [250 * MS, 0];

impl Net {
    /// Repeats a hint at these nodes until another node leads, and returns how many ms that took.
    fn suspect(&mut self, leader: usize, nodes: &[usize], most_ms: i64) -> Option<i64> {
        let began = self.now;
        while self.now - began < most_ms * MS {
            for at in nodes.iter().filter(|at| **at != leader) {
                self.tell(*at, "peer_down", &[addr(leader)]);
            }
            self.calm(2 * MS);
            if (0..self.peers.len()).any(|at| at != leader && self.peers[at].governs) {
                return Some((self.now - began) / MS);
            }
        }
        None
    }

    fn first_int(&mut self, at: usize, table: &str) -> i64 {
        int(&self.row(at, table).unwrap()[0])
    }

    fn rounds(&mut self) -> Vec<i64> {
        let running =
            Vec::from_iter((0..self.peers.len()).filter(|at| self.peers[*at].node.is_some()));
        running
            .into_iter()
            .map(|at| self.first_int(at, "tried"))
            .collect()
    }

    /// Like [`Net::calm`], with this delay for the replies to heartbeats.
    fn delayed(&mut self, round_trip: i64, span: i64) {
        let (end, mut queued) = (self.now + span, Vec::new());
        while self.now < end {
            let due = self.now + round_trip;
            queued.extend(
                self.flying
                    .drain(..)
                    .map(|message| InFlight { due, ..message }),
            );
            let now = self.now;
            self.flying
                .extend(queued.extract_if(.., |message| message.due <= now));
            self.calm(MS);
        }
    }
}

#[test]
fn one_follower_replaces_an_exited_leader_after_the_read_lease() {
    for count in [3, 5] {
        let (mut net, mut leader) = elected(count, 1, DEFAULT);
        for _ in 0..6 {
            net.stop(leader, &mut Rng(1));
            let before = net.rounds();
            let took = net.suspect(leader, &Vec::from_iter(0..count), 80);
            assert!(took.is_some(), "{}", net.show());
            let candidates = before.iter().zip(net.rounds()).filter(|(a, b)| *a != b);
            assert_eq!(candidates.count(), 1);
            net.start(leader);
            net.calm(1_010 * MS);
            leader = net.leader().unwrap();
        }
    }
}

#[test]
fn hints_at_a_minority_cause_no_election() {
    for count in [3, 5] {
        let (mut net, leader) = elected(count, 2, DEFAULT);
        let minority = Vec::from_iter((1..=count / 2).map(|n| (leader + n) % count));
        let before = net.rounds();
        assert_eq!(net.suspect(leader, &minority, 3_000), None);
        assert_eq!((net.rounds(), net.leader()), (before, Some(leader)));
    }
}

/// `Net::check` fails if the two leaders' leases overlap.
#[test]
fn false_hints_at_a_majority_wait_for_the_lease_of_an_isolated_leader() {
    let (mut net, leader) = elected(3, 3, [250 * MS, 100 * MS]);
    net.beat(leader);
    net.calm(2 * MS);
    net.links.extend(
        (0..3)
            .flat_map(|at| [(leader, at), (at, leader)])
            .map(|pair| (pair, Link::Cut)),
    );
    let took = net.suspect(leader, &[0, 1, 2], 200);
    assert!(took.is_some_and(|ms| ms > 100), "{took:?}");
}

#[test]
fn a_follower_waits_the_whole_grant_without_terms_and_after_a_restart() {
    for restarts in [false, true] {
        let (mut net, leader) = elected(3, 4, DEFAULT);
        let follower = (leader + 1) % 3;
        if restarts {
            net.stop(follower, &mut Rng(1));
            net.start(follower);
        }
        net.beat(leader);
        if !restarts {
            net.peers[follower].terms.clear();
        }
        net.calm(2 * MS);
        net.stop(leader, &mut Rng(1));
        let took = net.suspect(leader, &[0, 1, 2], 1_000);
        assert!(took.is_some_and(|ms| ms > 220), "{took:?}");
    }
}

#[test]
fn the_timeout_replaces_a_successor_whose_disk_hangs() {
    let (mut net, leader) = elected(5, 5, DEFAULT);
    net.stop(leader, &mut Rng(1));
    net.now += 80 * MS;
    let successor = usize::from(leader == 0);
    (0..5).for_each(|at| net.tell(at, "peer_down", &[addr(leader)]));
    for InFlight { to, rel, row, .. } in std::mem::take(&mut net.flying) {
        net.give(to, vec![(rel, row)]);
    }
    assert!(net.row(successor, "campaign").is_some(), "{}", net.show());
    // Nothing that waits for its log arrives.
    net.links
        .extend((0..5).map(|at| ((successor, at), Link::Cut)));
    assert!(net.suspect(leader, &[0, 1, 2, 3, 4], 1_200).is_some());
    assert!(!net.peers[successor].governs);
}

#[test]
fn the_read_lease_follows_the_round_trip_time_unless_it_is_set() {
    for (fixed, leases) in [
        (0, [56..=60, 90..=134, 56..=60]),
        (60, [60..=60, 60..=60, 60..=60]),
    ] {
        let (mut net, leader) = elected(3, 6, [250 * MS, fixed * MS]);
        for (round_trip, lease) in [0, 20 * MS, 0].into_iter().zip(leases) {
            net.delayed(round_trip, 3_000 * MS);
            let found = net.first_int(leader, "read_lease") / MS;
            assert!(lease.contains(&found), "{found} ms");
        }
        assert_eq!(net.leader(), Some(leader));
    }
}

#[test]
fn a_longer_election_timeout_outlasts_a_stall_but_does_not_delay_a_hint() {
    let (mut net, leader) = elected(3, 7, [3_000 * MS, 0]);
    net.links.extend(
        (0..3)
            .flat_map(|at| [(leader, at), (at, leader)])
            .map(|pair| (pair, Link::Cut)),
    );
    let before = net.rounds();
    net.calm(2_600 * MS);
    net.heal();
    net.calm(500 * MS);
    assert_eq!((net.rounds(), net.leader()), (before, Some(leader)));
    net.stop(leader, &mut Rng(1));
    assert!(net.suspect(leader, &[0, 1, 2], 80).is_some());
}

#[test]
fn heartbeats_for_reads_do_not_shorten_the_election_timeout_sooner() {
    let decayed = [false, true].map(|has_reads| {
        let (mut net, leader) = elected(3, 8, DEFAULT);
        let follower = (leader + 1) % 3;
        // Late heartbeats raise the timeout.
        net.links.insert((leader, follower), Link::Cut);
        net.calm(170 * MS);
        net.heal();
        net.beat(leader);
        net.calm(2 * MS);
        let raised = net.first_int(follower, "election_timeout");
        let end = net.now + 200 * MS;
        while net.now < end {
            if has_reads {
                net.tell(leader, "confirm_leadership", &[Value::Int(1)]);
            }
            net.calm(10 * MS);
        }
        100 * net.first_int(follower, "election_timeout") / raised
    });
    assert!(
        decayed.iter().all(|percent| (74..86).contains(percent)),
        "{decayed:?}"
    );
}
