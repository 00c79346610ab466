//! Timed fault schedules for the Paxos rules. Timers fire when due, messages have latency, nodes crash, pause and
//! restart, and links fail and heal.

use super::{Dice, Link, MS, Net, of_case, program, seed};
use overlog::node::Planned;

/// The delivery time of messages on a held link.
const NEVER: i64 = i64::MAX / 2;

/// How long a message takes, ns; `None`: it is lost.
pub fn delay(link: Option<Link>, dice: &mut Dice) -> Option<i64> {
    match link {
        None => Some(dice.span(6 * MS)),
        Some(Link::Cut) => None,
        Some(Link::Lossy) => dice.one_in(2).then(|| dice.span(6 * MS)),
        Some(Link::Held) => Some(NEVER),
        Some(Link::Slow) if dice.one_in(5) => Some(dice.span(800 * MS)),
        Some(Link::Slow) => Some(dice.span(100 * MS)),
    }
}

/// Mean intervals between events, in milliseconds.
pub struct Weather {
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
}

impl Weather {
    pub fn any(dice: &mut Dice) -> Weather {
        let mut one = |of: &[usize]| of[dice.below(of.len())];
        Weather {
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
        }
    }

    /// An overloaded machine: nodes run for about 10 ms and then wait up to `paused` ms for a CPU.
    fn busy(paused: i64) -> Weather {
        const NEVER: usize = usize::MAX;
        Weather {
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
        }
    }

    /// Advances time by `span` nanoseconds.
    pub fn pass(&self, net: &mut Net, dice: &mut Dice, span: i64) {
        let end = net.now + span;
        while net.now < end {
            net.now += MS;
            if dice.one_in(self.links) {
                net.change_link(dice);
            }
            for at in 0..net.peers.len() {
                self.step(net, dice, at);
            }
            net.deliver_due(dice);
        }
    }

    /// A millisecond of one node.
    fn step(&self, net: &mut Net, dice: &mut Dice, at: usize) {
        let peer = &net.peers[at];
        if peer.node.is_none() {
            if dice.one_in(self.start) {
                net.start(at);
            }
            return;
        }
        let stores = peer.unsynced.iter().any(|run| !run.changes.is_empty());
        if dice.one_in(self.stop) || (stores && dice.one_in(self.stop_unsynced)) {
            return net.stop(at, dice);
        }
        if dice.one_in(self.pause) {
            net.peers[at].paused_until = net.now + dice.span(self.paused * MS);
        }
        if net.peers[at].paused_until > net.now {
            return;
        }
        if net.now - net.peers[at].beaten >= 50 * MS {
            net.beat(at);
        }
        if dice.one_in(self.sync) {
            let runs = self.synced.map_or(usize::MAX, |most| 1 + dice.below(most));
            net.sync(at, runs, true);
        }
        if net.peers[at].governs && dice.one_in(self.propose) {
            net.propose(at);
        }
        if dice.one_in(self.checkpoint) {
            net.checkpoint(at);
        }
    }
}

impl Net {
    /// Breaks or heals random links, in one direction or both.
    pub fn change_link(&mut self, dice: &mut Dice) {
        let (mut a, b) = (dice.below(self.peers.len()), dice.below(self.peers.len()));
        if dice.one_in(2) {
            a = self.governs().unwrap_or(a);
        }
        if a == b || dice.one_in(6) {
            return self.mend();
        }
        if dice.one_in(4) {
            self.links.remove(&(a, b));
            return self.release();
        }
        let link = [Link::Slow, Link::Cut, Link::Lossy, Link::Held][dice.below(4)];
        let others: Vec<usize> = if dice.one_in(3) {
            // Isolate one node.
            (0..self.peers.len()).filter(|other| *other != a).collect()
        } else {
            vec![b]
        };
        let ways = dice.below(3);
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
    fn governs(&self) -> Option<usize> {
        self.peers.iter().position(|peer| peer.governs)
    }

    /// Heals all links.
    pub fn mend(&mut self) {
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
    fn deliver_due(&mut self, dice: &mut Dice) {
        let now = self.now;
        let all = std::mem::take(&mut self.flying);
        let (due, later): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|message| message.due <= now && self.peers[message.to].paused_until <= now);
        self.flying = later;
        let together = dice.one_in(2);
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
pub fn any_weather(programs: &[Planned; 2], case: u32) {
    let mut dice = Dice(seed().wrapping_mul(1_000_033) + u64::from(case));
    let (program, count) = of_case(programs, case);
    let mut net = Net::new(program, count, &mut dice);
    net.calm(1_000 * MS);
    for _ in 0..2 {
        let span = dice.span(4_000 * MS);
        Weather::any(&mut dice).pass(&mut net, &mut dice, span);
    }
    super::settles(&mut net, &format!("case {case}"));
}

#[test]
fn agreement_holds_under_timed_faults() {
    let programs = [program(3), program(5)];
    for case in 0..crate::driver::cases() {
        any_weather(&programs, case);
    }
}

/// Stops two of three overloaded nodes for ten seconds. Returns the time from their restart to an active leader, ms.
fn outage(program: &Planned, case: u64) -> i64 {
    let mut dice = Dice(case);
    let mut net = Net::new(program, 3, &mut dice);
    net.calm(2_000 * MS);
    let busy = Weather::busy(600);
    busy.pass(&mut net, &mut dice, 1_000 * MS);
    let left = dice.below(3);
    let others = [(left + 1) % 3, (left + 2) % 3];
    others.iter().for_each(|at| net.stop(*at, &mut dice));
    busy.pass(&mut net, &mut dice, 10_000 * MS);
    others.iter().for_each(|at| net.start(*at));
    let began = net.now;
    while net.governs().is_none() && net.now - began < 60_000 * MS {
        busy.pass(&mut net, &mut dice, 5 * MS);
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
