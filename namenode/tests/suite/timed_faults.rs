//! Timed fault schedules for the Paxos rules. Timers fire when due, messages have latency, nodes crash, pause and
//! restart, and links fail and heal.

use super::{Link, MS, Net, Rng, addr, of_case, program, seed};
use crate::lockstep::Plans;

/// The delivery time of messages on a held link.
const NEVER: i64 = i64::MAX / 2;

/// How long a message takes, ns; `None`: it is lost.
pub(crate) fn delay(link: Option<Link>, rng: &mut Rng) -> Option<i64> {
    match link {
        None => Some(rng.span(6 * MS)),
        Some(Link::Cut) => None,
        Some(Link::Lossy) => rng.one_in(2).then(|| rng.span(6 * MS)),
        Some(Link::Held) => Some(NEVER),
        Some(Link::Slow) if rng.one_in(5) => Some(rng.span(800 * MS)),
        Some(Link::Slow) => Some(rng.span(100 * MS)),
    }
}

/// Mean intervals between events, in milliseconds.
pub(crate) struct FaultRates {
    /// A link fails or heals.
    links: usize,
    /// A disk finishes a sync.
    sync: usize,
    /// The maximum number of runs per sync, or `None` for no limit.
    synced: Option<usize>,
    /// A node with unsynced changes crashes.
    stop_unsynced: usize,
    /// A node crashes.
    stop: usize,
    /// A crashed node restarts.
    start: usize,
    /// A node pauses.
    pause: usize,
    /// The maximum length of a pause.
    paused: i64,
    /// The leader proposes a value.
    propose: usize,
    /// A node takes a checkpoint.
    checkpoint: usize,
    /// A node is told that a peer is down: one that is, and any.
    hints: [usize; 2],
}

impl FaultRates {
    pub(crate) fn any(rng: &mut Rng) -> FaultRates {
        let mut one = |of: &[usize]| of[rng.below(of.len())];
        FaultRates {
            links: one(&[40, 120, 400]),
            sync: one(&[1, 4, 20]),
            synced: Some(3),
            stop_unsynced: one(&[10, 100, 50_000]),
            stop: one(&[300, 1_000, 50_000]),
            start: one(&[3, 30, 300]),
            pause: one(&[500, 5_000, 50_000]),
            paused: 600,
            propose: one(&[4, 20]),
            checkpoint: one(&[200, 3_000, 50_000]),
            hints: [one(&[5, 50_000]), one(&[5, 100, 50_000])],
        }
    }

    /// An overloaded machine: nodes run for about 10 ms and then wait up to `paused` ms for a CPU.
    fn busy(paused: i64) -> FaultRates {
        const NEVER: usize = usize::MAX;
        FaultRates {
            links: NEVER,
            sync: 5,
            synced: None,
            stop_unsynced: NEVER,
            stop: NEVER,
            start: NEVER,
            pause: 10,
            paused,
            propose: NEVER,
            checkpoint: NEVER,
            hints: [NEVER; 2],
        }
    }

    /// Advances time by `span` nanoseconds.
    pub(crate) fn pass(&self, net: &mut Net, rng: &mut Rng, span: i64) {
        let end = net.now + span;
        while net.now < end {
            net.now += MS;
            if rng.one_in(self.links) {
                net.change_link(rng);
            }
            for at in 0..net.peers.len() {
                self.step(net, rng, at);
            }
            net.deliver_due(rng);
        }
    }

    /// A millisecond of one node.
    fn step(&self, net: &mut Net, rng: &mut Rng, at: usize) {
        let peer = &net.peers[at];
        if peer.node.is_none() {
            if rng.one_in(self.start) {
                net.start(at);
            }
            return;
        }
        let stores = peer.unsynced.iter().any(|run| !run.changes.is_empty());
        if rng.one_in(self.stop) || (stores && rng.one_in(self.stop_unsynced)) {
            return net.stop(at, rng);
        }
        if rng.one_in(self.pause) {
            net.peers[at].paused_until = net.now + rng.span(self.paused * MS);
        }
        if net.peers[at].paused_until > net.now {
            return;
        }
        if net.now - net.peers[at].beaten >= 50 * MS {
            net.beat(at);
        }
        if rng.one_in(self.sync) {
            let runs = self.synced.map_or(usize::MAX, |most| 1 + rng.below(most));
            net.sync(at, runs, true);
        }
        if net.peers[at].governs && rng.one_in(self.propose) {
            net.propose(at);
        }
        if rng.one_in(self.checkpoint) {
            net.checkpoint(at);
        }
        let other = rng.below(net.peers.len());
        let is_down = net.peers[other].node.is_none();
        if other != at && (is_down && rng.one_in(self.hints[0]) || rng.one_in(self.hints[1])) {
            net.tell(at, "peer_down", &[addr(other)]);
        }
    }
}

impl Net {
    /// Breaks or heals random links, in one direction or both.
    pub(crate) fn change_link(&mut self, rng: &mut Rng) {
        let (mut a, b) = (rng.below(self.peers.len()), rng.below(self.peers.len()));
        if rng.one_in(2) {
            a = self.active_leader().unwrap_or(a);
        }
        if a == b || rng.one_in(6) {
            return self.heal();
        }
        if rng.one_in(4) {
            self.links.remove(&(a, b));
            return self.release();
        }
        let link = [Link::Slow, Link::Cut, Link::Lossy, Link::Held][rng.below(4)];
        let others: Vec<usize> = if rng.one_in(3) {
            // Isolate one node.
            (0..self.peers.len()).filter(|other| *other != a).collect()
        } else {
            vec![b]
        };
        let ways = rng.below(3);
        for other in others {
            if ways != 0 {
                self.links.insert((a, other), link);
            }
            if ways != 1 {
                self.links.insert((other, a), link);
            }
        }
    }

    /// A node that considers itself the active leader.
    fn active_leader(&self) -> Option<usize> {
        self.peers.iter().position(|peer| peer.governs)
    }

    /// Heals all links.
    pub(crate) fn heal(&mut self) {
        self.links.clear();
        self.release();
    }

    /// Schedules the held messages of healed links.
    fn release(&mut self) {
        for message in &mut self.flying {
            let held = self.links.get(&(message.from, message.to)) == Some(&Link::Held);
            if message.due >= NEVER && !held {
                message.due = self.now + self.delays.span(6 * MS);
            }
        }
    }

    /// Delivers the messages that are due, one by one or batched per receiver.
    fn deliver_due(&mut self, rng: &mut Rng) {
        let now = self.now;
        let all = std::mem::take(&mut self.flying);
        let (due, later): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|message| message.due <= now && self.peers[message.to].paused_until <= now);
        self.flying = later;
        let together = rng.one_in(2);
        let mut rows: Vec<Vec<_>> = self.peers.iter().map(|_| Vec::new()).collect();
        for message in due {
            if together {
                rows[message.to].push((message.rel, message.row));
            } else {
                self.give(message.to, vec![(message.rel, message.row)]);
            }
        }
        for (to, rows) in rows.into_iter().enumerate() {
            if !rows.is_empty() {
                self.give(to, rows);
            }
        }
    }
}

/// Two periods with different fault rates, then recovery.
pub(crate) fn timed_schedule(programs: &[Plans; 2], case: u32) {
    let mut rng = Rng(seed().wrapping_mul(1_000_033) + u64::from(case));
    let (program, count) = of_case(programs, case);
    let mut net = Net::new(program, count, &mut rng);
    net.calm(1_000 * MS);
    for _ in 0..2 {
        let span = rng.span(4_000 * MS);
        FaultRates::any(&mut rng).pass(&mut net, &mut rng, span);
    }
    super::converges(&mut net, &format!("case {case}"));
}

#[test]
fn agreement_holds_under_timed_faults() {
    let programs = [program(3), program(5)];
    for case in 0..crate::driver::cases() {
        timed_schedule(&programs, case);
    }
}

/// Stops two of three overloaded nodes for ten seconds. Returns the time from their restart to an active leader, ms.
fn outage(program: &Plans, case: u64) -> i64 {
    let mut rng = Rng(case);
    let mut net = Net::new(program, 3, &mut rng);
    net.calm(2_000 * MS);
    let busy = FaultRates::busy(600);
    busy.pass(&mut net, &mut rng, 1_000 * MS);
    let left = rng.below(3);
    let others = [(left + 1) % 3, (left + 2) % 3];
    others.iter().for_each(|at| net.stop(*at, &mut rng));
    busy.pass(&mut net, &mut rng, 10_000 * MS);
    others.iter().for_each(|at| net.start(*at));
    let began = net.now;
    while net.active_leader().is_none() && net.now - began < 60_000 * MS {
        busy.pass(&mut net, &mut rng, 5 * MS);
    }
    (net.now - began) / MS
}

/// Late timers must not prevent nodes from starting elections.
#[test]
fn overload_delays_but_does_not_prevent_elections() {
    let program = program(3);
    let mut took: Vec<i64> = (0..30).map(|case| outage(&program, case)).collect();
    took.sort_unstable();
    assert!(took[24] < 10_000 && took[29] < 25_000, "{took:?}");
}
