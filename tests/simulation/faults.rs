//! Fault schedules. A schedule is drawn before the run starts, so omitting one fault does not change the others.

use anyhow::{Context, Result};
use boomfs_io::Io;
use boomfs_io::sim::Unsynced;
use std::collections::BTreeSet;

/// A fault or a repair. Nodes are numbered from 0, NameNodes first. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A node crashes and restarts after the given time.
    Crash(usize, Unsynced, u64),
    /// A NameNode loses its disk and is replaced at the same address.
    LoseDisk(usize),
    /// A NameNode is removed from the cluster, then a new one is added at its address.
    Rejoin(usize),
    /// Flips bits chosen by the given seed. On a NameNode any file may be hit, and half of the time the node restarts
    /// immediately. On a DataNode only replicas of closed files with a good copy elsewhere are hit.
    Rot(usize, u64),
    /// A one-way partition from the first node to the second.
    OneWayPartition(usize, usize),
    /// A partition between two nodes.
    Partition(usize, usize),
    /// Isolates a node from all nodes and clients.
    Isolate(usize),
    /// Isolates a NameNode from the other NameNodes.
    IsolateFromPeers(usize),
    /// Isolates a NameNode from the clients.
    IsolateFromClients(usize),
    /// Heals all partitions.
    Heal,
    /// Resets the connections between two nodes.
    Reset(usize, usize),
    /// Breaks the other NameNodes' connections to a NameNode, and refuses new ones for the given time.
    Refuse(usize, u64),
    /// Pauses a node for the given time.
    Pause(usize, u64),
    /// Sets a node's maximum sync latency.
    SlowDisk(usize, u64),
    /// Fails a node's next sync.
    FailSync(usize),
    /// Fills a node's disk for the given time.
    FillDisk(usize, u64),
    /// Sets the offset of a node's wall clock.
    Jump(usize, i64),
    /// Sets the drift of a node's clocks, ppm.
    Drift(usize, i64),
    /// Sets the maximum network latency.
    Latency(u64),
}

/// A fault and its time from the start of the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimedFault {
    pub at_ms: u64,
    pub fault: Fault,
}

/// Maximum clock drift with lease reads, ppm. Any two clocks differ by less than 10%.
pub(crate) const DRIFT: u64 = 40_000;
/// Maximum clock drift with quorum-confirmed reads, ppm.
pub(crate) const WILD_DRIFT: u64 = 400_000;

struct Draw<'a> {
    io: &'a Io,
    drift: u64,
}

impl Draw<'_> {
    fn below(&self, n: u64) -> u64 {
        self.io.random_u64() % n.max(1)
    }

    fn node(&self, nodes: usize) -> usize {
        usize::try_from(self.below(nodes as u64)).unwrap_or(0)
    }

    fn around_zero(&self, most: u64) -> i64 {
        i64::try_from(self.below(2 * most + 1)).unwrap_or(0) - i64::try_from(most).unwrap_or(0)
    }

    fn fault(&self, namenodes: usize, nodes: usize) -> Fault {
        // NameNodes are hit more often than the others.
        let node = if self.below(3) > 0 {
            self.node(namenodes)
        } else {
            self.node(nodes)
        };
        let other = (node + 1 + self.node(nodes - 1)) % nodes;
        match self.below(28) {
            0..5 => {
                let unsynced = [Unsynced::Random, Unsynced::Lost, Unsynced::Kept];
                let which = self.node(3);
                let unsynced = unsynced.get(which).copied().unwrap_or(Unsynced::Random);
                Fault::Crash(node, unsynced, 1 + self.below(1_500))
            }
            5 | 6 => Fault::OneWayPartition(node, other),
            7 | 8 => Fault::Partition(node, other),
            9 => Fault::Isolate(node),
            10 => Fault::IsolateFromClients(self.node(namenodes)),
            11..15 => Fault::Heal,
            15 | 16 => Fault::Reset(node, other),
            17 | 18 => Fault::Pause(node, 20 + self.below(1_500)),
            19 => Fault::SlowDisk(node, 1 + self.below(80)),
            20 => Fault::FailSync(node),
            21 => Fault::FillDisk(node, 20 + self.below(1_000)),
            22 => Fault::Jump(node, self.around_zero(10_000)),
            23 => Fault::Drift(node, self.around_zero(self.drift)),
            24 | 25 => Fault::IsolateFromPeers(self.node(namenodes)),
            _ => Fault::Latency(1 + self.below(20)),
        }
    }
}

/// Draws a schedule of `span_ms` with clock drift of at most `drift` ppm.
pub(crate) fn plan(
    io: &Io,
    namenodes: usize,
    datanodes: usize,
    span_ms: u64,
    drift: u64,
) -> Vec<TimedFault> {
    let draw = Draw { io, drift };
    let pause = [60, 200, 500];
    let pause = pause.get(draw.node(3)).copied().unwrap_or(200);
    let mut all = Vec::new();
    let mut at_ms = 0;
    while at_ms < span_ms {
        let fault = draw.fault(namenodes, namenodes + datanodes);
        all.push(TimedFault { at_ms, fault });
        at_ms += 20 + draw.below(2 * pause);
    }
    let mut losses = Vec::new();
    // At most one NameNode loses data, because only two of three are sure to hold an acknowledged write.
    if draw.below(3) == 0 {
        losses.push(Fault::LoseDisk(draw.node(namenodes)));
    } else if draw.below(3) == 0 {
        losses.push(Fault::Rot(draw.node(namenodes), io.random_u64()));
    }
    // Removing a member is safe only if neither of the others loses data.
    let all_keep = losses.is_empty();
    for fault in losses {
        let at_ms = draw.below(span_ms);
        all.push(TimedFault { at_ms, fault });
    }
    // Corrupt replicas late in the run, when closed files exist.
    for _ in 0..draw.below(3) {
        if datanodes > 0 {
            let fault = Fault::Rot(namenodes + draw.node(datanodes), io.random_u64());
            let at_ms = span_ms - draw.below(span_ms / 4);
            all.push(TimedFault { at_ms, fault });
        }
    }
    if all_keep && draw.below(2) == 0 {
        let fault = Fault::Rejoin(draw.node(namenodes));
        let at_ms = draw.below(span_ms);
        all.push(TimedFault { at_ms, fault });
    }
    for _ in 0..draw.below(4) {
        let fault = Fault::Refuse(draw.node(namenodes), 5 + draw.below(400));
        let at_ms = draw.below(span_ms);
        all.push(TimedFault { at_ms, fault });
    }
    all.sort_by_key(|planned| planned.at_ms);
    all
}

/// Parses a selection of faults such as `3,17,20`. `None` selects all.
pub(crate) fn kept(text: Option<&str>) -> Result<Option<BTreeSet<usize>>> {
    let Some(text) = text else {
        return Ok(None);
    };
    let numbers = text.split(',').filter(|part| !part.is_empty());
    let numbers = numbers.map(|part| {
        let number = part.trim().parse();
        number.with_context(|| format!("BOOMFS_SIM_FAULTS: {part:?} is no number"))
    });
    numbers.collect::<Result<_>>().map(Some)
}

/// Finds a small subset of faults that still `fails`, in at most `tries` runs. It removes chunks of decreasing size, a
/// simplified form of Zeller and Hildebrandt's ddmin.
pub(crate) fn shrink(
    all: BTreeSet<usize>,
    tries: usize,
    mut fails: impl FnMut(&BTreeSet<usize>) -> bool,
) -> BTreeSet<usize> {
    let mut left = all;
    let mut tries = tries;
    let mut piece = left.len().div_ceil(2);
    while piece > 0 {
        let mut from = 0;
        while from < left.len() && tries > 0 {
            tries -= 1;
            let without: BTreeSet<usize> = left
                .iter()
                .enumerate()
                .filter(|(at, _)| *at < from || *at >= from + piece)
                .map(|(_, fault)| *fault)
                .collect();
            if fails(&without) {
                left = without;
            } else {
                from += piece;
            }
        }
        piece = if piece == 1 { 0 } else { piece.div_ceil(2) };
    }
    left
}

#[test]
fn shrinking_removes_irrelevant_faults() {
    let fails = |faults: &BTreeSet<usize>| faults.contains(&7) && faults.contains(&23);
    let left = shrink((0..40).collect(), 1_000, fails);
    assert_eq!(left, BTreeSet::from([7, 23]));
    // A failure that needs no fault shrinks to the empty set.
    assert!(shrink((0..40).collect(), 1_000, |_| true).is_empty());
    // Tries are limited; what is left still fails.
    let left = shrink((0..40).collect(), 3, fails);
    assert!(fails(&left));
}

#[test]
fn fault_schedule_is_deterministic() {
    let plans = [5, 5, 6].map(|seed| {
        let world = boomfs_io::sim::World::new(seed);
        plan(&world.node("fate"), 3, 3, 6_000, DRIFT)
    });
    assert_eq!(plans[0], plans[1]);
    assert_ne!(plans[0], plans[2]);
}
