//! The totals of every subtree of a forest.
//!
//! A batch of changes visits each affected ancestor once, children first. Moving a subtree therefore changes two chains
//! of ancestors and nothing below it, and depth needs neither stack nor iterations of a dataflow.

use crate::engine::spine::Diff;
use hashbrown::HashMap;

/// A count, and then sums. With 128 bits, they stay exact beyond 64 bits. Missing elements are zero.
pub(super) type Totals = Vec<i128>;

/// Receives a node's totals, with 1 if they are new and -1 if they no longer hold.
pub(super) type Emit<'a> = dyn FnMut(i64, &[i128], Diff) + 'a;

/// Changes that are applied together.
#[derive(Default)]
pub(super) struct Changes {
    /// What is added to the nodes themselves.
    pub own: HashMap<i64, Totals>,
    /// The multiplicity of each pair of node and parent.
    pub parents: HashMap<(i64, i64), Diff>,
}

impl Changes {
    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.own.len() + self.parents.len()
    }
}

#[derive(Default)]
struct Node {
    /// `None` for a node that is only referred to. It collects totals, but neither shows them nor passes them on.
    parent: Option<i64>,
    /// Encoded, because most totals are small.
    totals: Box<[u8]>,
}

/// A node whose totals are about to change.
#[derive(Default)]
struct Pending {
    delta: Totals,
    /// The number of pending children.
    children: usize,
}

#[derive(Default)]
pub(super) struct Forest {
    nodes: HashMap<i64, Node>,
    /// The bytes of all encoded totals.
    total_bytes: usize,
    /// The nodes on cycles, each with the totals of its whole cycle. In `nodes`, their totals omit the rest of the cycle.
    cycles: Vec<(i64, Totals)>,
}

impl Forest {
    pub(crate) fn apply(&mut self, changes: Changes, emit: &mut Emit<'_>) {
        let own = changes.own.into_iter().filter(|(_, delta)| !is_zero(delta));
        let mut pending: HashMap<i64, Pending> = own
            .map(|(id, delta)| (id, Pending { delta, children: 0 }))
            .collect();
        let mut moves: HashMap<i64, Option<i64>> = HashMap::with_capacity(changes.parents.len());
        for ((id, parent), diff) in changes.parents {
            if diff > 0 {
                moves.insert(id, Some(parent));
            } else if diff < 0 {
                moves.entry(id).or_default();
            }
        }
        if pending.is_empty() && moves.is_empty() {
            return;
        }
        // Cycles are rare, so every batch takes them apart and finds them again.
        for (id, shown) in std::mem::take(&mut self.cycles) {
            emit(id, &shown, -1);
            let parent = self.nodes.get_mut(&id).and_then(|node| node.parent.take());
            moves.entry(id).or_insert(parent);
        }
        for (id, parent) in moves {
            self.reparent(id, parent, &mut pending, emit);
        }
        self.add_ancestors(&mut pending);
        self.propagate(&mut pending, emit);
        self.close_cycles(pending, emit);
    }

    /// The number of nodes and their approximate memory in bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        let table = self.nodes.capacity() * (size_of::<(i64, Node)>() + 1);
        (self.nodes.len(), table + self.total_bytes)
    }

    /// The node to which a node passes its totals. A root may be its own parent.
    fn above(&self, id: i64) -> Option<i64> {
        self.nodes.get(&id)?.parent.filter(|parent| *parent != id)
    }

    fn totals(&self, id: i64) -> Totals {
        let node = self.nodes.get(&id);
        node.map(|node| decode(&node.totals)).unwrap_or_default()
    }

    /// Moves a node with the totals that it had before this batch.
    fn reparent(
        &mut self,
        id: i64,
        new: Option<i64>,
        pending: &mut HashMap<i64, Pending>,
        emit: &mut Emit<'_>,
    ) {
        let node = self.nodes.entry(id).or_default();
        let (old, totals) = (
            std::mem::replace(&mut node.parent, new),
            decode(&node.totals),
        );
        if old.is_some() != new.is_some() {
            emit(id, &totals, if new.is_some() { 1 } else { -1 });
        }
        // A new, empty node changes no totals. A cycle that it closes is found when any of its nodes has some.
        if old.is_none() && new.is_some() && totals.is_empty() {
            return;
        }
        pending.entry(id).or_default();
        for (parent, sign) in [(old, -1), (new, 1)] {
            if let Some(parent) = parent.filter(|parent| *parent != id) {
                add(&mut pending.entry(parent).or_default().delta, &totals, sign);
            }
        }
    }

    fn add_ancestors(&self, pending: &mut HashMap<i64, Pending>) {
        let mut left: Vec<i64> = pending.keys().copied().collect();
        while let Some(id) = left.pop() {
            if let Some(parent) = self.above(id) {
                let entry = pending.entry(parent).or_insert_with(|| {
                    left.push(parent);
                    Pending::default()
                });
                entry.children += 1;
            }
        }
    }

    /// Applies the deltas in topological order. Only the nodes on cycles stay pending.
    fn propagate(&mut self, pending: &mut HashMap<i64, Pending>, emit: &mut Emit<'_>) {
        let leaves = pending.iter().filter(|(_, node)| node.children == 0);
        let mut ready: Vec<i64> = leaves.map(|(id, _)| *id).collect();
        while let Some(id) = ready.pop() {
            let delta = pending.remove(&id).unwrap_or_default().delta;
            if let Some(parent) = self.above(id)
                && let Some(entry) = pending.get_mut(&parent)
            {
                add(&mut entry.delta, &delta, 1);
                entry.children -= 1;
                ready.extend((entry.children == 0).then_some(parent));
            }
            self.update(id, &delta, emit);
        }
    }

    fn update(&mut self, id: i64, delta: &[i128], emit: &mut Emit<'_>) {
        let node = self.nodes.entry(id).or_default();
        if !is_zero(delta) {
            let mut totals = decode(&node.totals);
            if node.parent.is_some() {
                emit(id, &totals, -1);
            }
            add(&mut totals, delta, 1);
            if node.parent.is_some() {
                emit(id, &totals, 1);
            }
            self.total_bytes -= node.totals.len();
            node.totals = encode(&totals);
            self.total_bytes += node.totals.len();
        }
        if node.parent.is_none() && node.totals.is_empty() {
            self.nodes.remove(&id);
        }
    }

    /// The nodes of a cycle are all below one another, so they have the same totals.
    fn close_cycles(&mut self, mut pending: HashMap<i64, Pending>, emit: &mut Emit<'_>) {
        let members: Vec<i64> = pending.keys().copied().collect();
        for id in &members {
            let totals = self.totals(*id);
            emit(*id, &totals, -1);
            if let Some(parent) = self.above(*id).and_then(|parent| pending.get_mut(&parent)) {
                add(&mut parent.delta, &totals, -1);
            }
        }
        for first in members {
            let (mut cycle, mut whole, mut id) = (Vec::new(), Totals::new(), first);
            while let Some(Pending { delta, .. }) = pending.remove(&id) {
                self.update(id, &delta, &mut |_, _, _| ());
                add(&mut whole, &self.totals(id), 1);
                cycle.push(id);
                id = self.above(id).unwrap_or(first);
            }
            for id in cycle {
                emit(id, &whole, 1);
                self.cycles.push((id, whole.clone()));
            }
        }
    }
}

fn is_zero(totals: &[i128]) -> bool {
    totals.iter().all(|n| *n == 0)
}

fn add(totals: &mut Totals, other: &[i128], sign: i128) {
    totals.resize(totals.len().max(other.len()), 0);
    for (total, n) in totals.iter_mut().zip(other) {
        *total += sign * n;
    }
}

/// Zigzag and LEB128 encoding, without trailing zeros.
fn encode(totals: &[i128]) -> Box<[u8]> {
    let length = totals.iter().rposition(|n| *n != 0).map_or(0, |at| at + 1);
    let mut bytes = Vec::with_capacity(4 * length);
    for n in totals.iter().take(length) {
        let mut rest = ((n << 1) ^ (n >> 127)).cast_unsigned();
        while rest >= 0x80 {
            bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        bytes.push(rest as u8);
    }
    bytes.as_slice().into()
}

fn decode(bytes: &[u8]) -> Totals {
    let number = |bytes: &[u8]| {
        let digits = bytes.iter().rev();
        let n = digits.fold(0_u128, |n, byte| (n << 7) | u128::from(byte & 0x7f));
        (n >> 1).cast_signed() ^ -(n & 1).cast_signed()
    };
    let mut totals = Vec::with_capacity(bytes.len());
    totals.extend(bytes.split_inclusive(|byte| *byte < 0x80).map(number));
    totals
}

#[cfg(test)]
mod tests {
    use super::{Changes, Forest, decode, encode};

    /// Applies the changes, and returns the nodes that got new totals.
    fn changed(
        forest: &mut Forest,
        own: &[(i64, i128)],
        parents: &[(i64, i64, isize)],
    ) -> Vec<i64> {
        let changes = Changes {
            own: own.iter().map(|(id, n)| (*id, vec![*n])).collect(),
            parents: parents.iter().map(|(a, b, n)| ((*a, *b), *n)).collect(),
        };
        let mut ids = Vec::new();
        forest.apply(changes, &mut |id, totals, diff| {
            ids.extend((diff > 0 && !totals.is_empty()).then_some(id));
        });
        ids.sort_unstable();
        ids
    }

    #[test]
    fn a_move_changes_only_the_ancestors_that_differ() {
        let mut forest = Forest::default();
        let mut parents = vec![
            (1, 1, 1),
            (2, 1, 1),
            (3, 2, 1),
            (4, 1, 1),
            (5, 4, 1),
            (6, 3, 1),
        ];
        parents.extend((7..100).map(|id| (id, id - 1, 1)));
        let own: Vec<_> = (1..100).map(|id| (id, 1)).collect();
        assert_eq!(changed(&mut forest, &own, &parents), Vec::from_iter(1..100));
        assert_eq!(
            changed(&mut forest, &[], &[(6, 3, -1), (6, 5, 1)]),
            [2, 3, 4, 5]
        );
    }

    #[test]
    fn removed_nodes_leave_no_state() {
        let mut forest = Forest::default();
        changed(
            &mut forest,
            &[(2, 5), (9, 1)],
            &[(1, 0, 1), (2, 3, 1), (3, 2, 1)],
        );
        changed(
            &mut forest,
            &[(2, -5), (9, -1)],
            &[(1, 0, -1), (2, 3, -1), (3, 2, -1)],
        );
        assert!(forest.nodes.is_empty() && forest.cycles.is_empty());
    }

    #[test]
    fn totals_survive_encoding() {
        let totals = [0, 1, -1, 63, 64, -65, i128::MAX, i128::MIN];
        assert_eq!(decode(&encode(&totals)), totals);
    }
}
