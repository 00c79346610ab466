//! A linearizability checker: the backtracking search of Wing and Gong (1993), with Lowe's (2017) memoization of
//! (linearized operations, state) pairs.

use crate::history::Operation;
use std::collections::HashSet;
use std::hash::Hash;

/// The sequential specification of an object.
pub trait Model {
    /// The object's state.
    type State: Clone + Eq + Hash;
    /// An operation.
    type Op;
    /// An operation's result.
    type Answer;
    /// The initial state.
    fn start(&self) -> Self::State;
    /// The state after `op`, or `None` if `op` cannot return `answer`. An `answer` of `None` matches any result.
    fn step(
        &self,
        state: &Self::State,
        op: &Self::Op,
        answer: Option<&Self::Answer>,
    ) -> Option<Self::State>;
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid sequential order exists.
    Linearizable,
    /// No valid sequential order exists.
    Broken {
        /// The length of the longest valid prefix found.
        placed: usize,
        /// History indexes of the operations that could not extend that prefix.
        stuck: Vec<usize>,
    },
    /// The search reached its step limit.
    Unknown {
        /// The step limit.
        steps: u64,
    },
}

/// A doubly linked list of call and return events. Linearized operations are unlinked.
struct Events {
    /// Operation and whether it ends here.
    items: Vec<(usize, bool)>,
    next: Vec<usize>,
    before: Vec<usize>,
    /// Where an operation begins and ends in `items`.
    places: Vec<(usize, usize)>,
}

impl Events {
    /// Item 0 is a sentinel.
    fn new<O, A>(history: &[Operation<O, A>]) -> Events {
        let mut order: Vec<(u64, bool, usize)> = Vec::new();
        for (at, operation) in history.iter().enumerate() {
            order.push((operation.begun_ns, false, at));
            let end = operation.ended.as_ref().map_or(u64::MAX, |(ns, _)| *ns);
            order.push((end, true, at));
        }
        // Calls sort before returns with the same timestamp, because the operations may have overlapped.
        order.sort_unstable();
        let count = order.len() + 1;
        let mut events = Events {
            items: vec![(usize::MAX, true)],
            next: (1..=count).collect(),
            before: (0..count).map(|at| at.saturating_sub(1)).collect(),
            places: vec![(0, 0); history.len()],
        };
        for (at, (_, ends, operation)) in (1..).zip(order) {
            events.items.push((operation, ends));
            if let Some(place) = events.places.get_mut(operation) {
                if ends {
                    place.1 = at;
                } else {
                    place.0 = at;
                }
            }
        }
        events
    }

    fn after(&self, at: usize) -> Option<usize> {
        self.next.get(at).copied().filter(|n| *n < self.items.len())
    }

    fn set_next(&mut self, at: usize, to: usize) {
        if let Some(next) = self.next.get_mut(at) {
            *next = to;
        }
    }

    fn set_before(&mut self, at: usize, to: usize) {
        if let Some(before) = self.before.get_mut(at) {
            *before = to;
        }
    }

    fn unlink(&mut self, at: usize) {
        let (before, next) = (self.before.get(at).copied(), self.next.get(at).copied());
        if let (Some(before), Some(next)) = (before, next) {
            self.set_next(before, next);
            self.set_before(next, before);
        }
    }

    fn link(&mut self, at: usize) {
        let (before, next) = (self.before.get(at).copied(), self.next.get(at).copied());
        if let (Some(before), Some(next)) = (before, next) {
            self.set_next(before, at);
            self.set_before(next, at);
        }
    }

    fn take_out(&mut self, operation: usize) {
        if let Some((begin, end)) = self.places.get(operation).copied() {
            self.unlink(begin);
            self.unlink(end);
        }
    }

    /// Undoes the most recent `take_out`.
    fn put_back(&mut self, operation: usize) {
        if let Some((begin, end)) = self.places.get(operation).copied() {
            self.link(end);
            self.link(begin);
        }
    }
}

/// A bitset of the linearized operations.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Linearized(Vec<u64>);

impl Linearized {
    fn flip(&mut self, at: usize) {
        if let Some(word) = self.0.get_mut(at / 64) {
            *word ^= 1 << (at % 64);
        }
    }
}

/// Checks a history, giving up after `max_steps` steps.
pub fn check<M: Model>(
    model: &M,
    history: &[Operation<M::Op, M::Answer>],
    max_steps: u64,
) -> Verdict {
    let mut events = Events::new(history);
    let mut placed = Linearized(vec![0; history.len().div_ceil(64)]);
    let mut state = model.start();
    let mut seen: HashSet<(Linearized, M::State)> = HashSet::new();
    let mut stack: Vec<(usize, M::State)> = Vec::new();
    let (mut longest, mut stuck) = (0, Vec::new());
    let mut cursor = events.after(0);
    let mut steps = 0;
    loop {
        steps += 1;
        if steps > max_steps {
            return Verdict::Unknown { steps: max_steps };
        }
        let item = cursor.and_then(|at| Some((at, *events.items.get(at)?)));
        let operation = match item {
            Some((_, (at, false))) => history.get(at).map(|operation| (at, operation)),
            _ => None,
        };
        if let Some((at, operation)) = operation {
            let answer = operation.ended.as_ref().map(|(_, answer)| answer);
            if let Some(after) = model.step(&state, &operation.op, answer) {
                placed.flip(at);
                if seen.insert((placed.clone(), after.clone())) {
                    stack.push((at, std::mem::replace(&mut state, after)));
                    events.take_out(at);
                    cursor = events.after(0);
                    continue;
                }
                placed.flip(at);
            }
            cursor = cursor.and_then(|at| events.after(at));
            continue;
        }
        // Reaching a return event forces a backtrack, unless only unanswered operations remain.
        let ended = item.and_then(|(_, (at, _))| history.get(at));
        if ended.is_none_or(|operation| operation.ended.is_none()) {
            return Verdict::Linearizable;
        }
        if stack.len() >= longest {
            longest = stack.len();
            stuck = open(&events);
        }
        let Some((at, earlier)) = stack.pop() else {
            return Verdict::Broken {
                placed: longest,
                stuck,
            };
        };
        state = earlier;
        placed.flip(at);
        events.put_back(at);
        cursor = events
            .places
            .get(at)
            .and_then(|(begin, _)| events.after(*begin));
    }
}

/// Operations that may come next: those that begin before the first end.
fn open(events: &Events) -> Vec<usize> {
    let mut open = Vec::new();
    let mut at = events.after(0);
    while let Some(place) = at {
        match events.items.get(place) {
            Some((operation, false)) => open.push(*operation),
            _ => break,
        }
        at = events.after(place);
    }
    open
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A number that can be set and read.
    struct Register;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Op {
        Set(u8),
        Get,
    }

    impl Model for Register {
        type State = u8;
        type Op = Op;
        type Answer = u8;
        fn start(&self) -> u8 {
            0
        }
        fn step(&self, state: &u8, op: &Op, answer: Option<&u8>) -> Option<u8> {
            match op {
                Op::Set(n) => Some(*n),
                Op::Get => answer.is_none_or(|a| a == state).then_some(*state),
            }
        }
    }

    fn did(process: u64, op: Op, begun_ns: u64, ended: Option<(u64, u8)>) -> Operation<Op, u8> {
        Operation {
            process,
            op,
            begun_ns,
            ended,
        }
    }

    fn holds(history: &[Operation<Op, u8>]) -> bool {
        check(&Register, history, 1_000_000) == Verdict::Linearizable
    }

    #[test]
    fn reads_that_overlap_a_write_see_either_value_but_never_go_back() {
        let write = did(1, Op::Set(5), 0, Some((100, 0)));
        let read = |from, to, got| did(2, Op::Get, from, Some((to, got)));
        assert!(holds(&[write.clone(), read(10, 20, 0), read(30, 40, 5)]));
        assert!(!holds(&[write.clone(), read(10, 20, 5), read(30, 40, 0)]));
        assert!(!holds(&[write, read(110, 120, 0)]), "a stale read");
    }

    #[test]
    fn unanswered_operation_may_take_effect_late_or_never() {
        let lost = did(1, Op::Set(7), 0, None);
        let read = |from, got| did(2, Op::Get, from, Some((from + 1, got)));
        assert!(holds(&[lost.clone(), read(10, 0), read(20, 0)]));
        assert!(holds(&[lost.clone(), read(10, 0), read(20, 7)]));
        assert!(!holds(&[lost.clone(), read(10, 7), read(20, 0)]));
        assert!(
            !holds(&[read(0, 7), did(1, Op::Set(7), 5, None)]),
            "before it began"
        );
    }

    #[test]
    fn violation_names_the_operation_that_cannot_be_linearized() {
        let history = [
            did(1, Op::Set(1), 0, Some((10, 0))),
            did(1, Op::Set(2), 20, Some((30, 0))),
            did(2, Op::Get, 40, Some((50, 1))),
        ];
        assert_eq!(
            check(&Register, &history, 1_000),
            Verdict::Broken {
                placed: 2,
                stuck: vec![2]
            }
        );
        assert_eq!(check(&Register, &history, 1), Verdict::Unknown { steps: 1 });
    }

    /// All orders, one by one.
    fn brute_force(history: &[Operation<Op, u8>], done: &mut Vec<usize>, state: u8) -> bool {
        let left: Vec<usize> = (0..history.len()).filter(|at| !done.contains(at)).collect();
        if left.iter().all(|at| history[*at].ended.is_none()) {
            return true;
        }
        left.iter().any(|at| {
            let first = left.iter().all(|other| {
                history[*other]
                    .ended
                    .is_none_or(|(end, _)| end >= history[*at].begun_ns)
            });
            let operation = &history[*at];
            let answer = operation.ended.as_ref().map(|(_, a)| a);
            let Some(after) = Register
                .step(&state, &operation.op, answer)
                .filter(|_| first)
            else {
                return false;
            };
            done.push(*at);
            let holds = brute_force(history, done, after);
            done.pop();
            holds
        })
    }

    fn operation() -> impl Strategy<Value = Operation<Op, u8>> {
        let op = prop_oneof![(0_u8..3).prop_map(Op::Set), Just(Op::Get)];
        (0_u64..3, op, 0_u64..20, 1_u64..8, 0_u8..3, any::<bool>()).prop_map(
            |(process, op, begun, span, answer, lost)| {
                let lost = lost && process == 0;
                did(
                    process,
                    op,
                    begun,
                    (!lost).then_some((begun + span, answer)),
                )
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]
        #[test]
        fn search_agrees_with_brute_force(history in prop::collection::vec(operation(), 0..7)) {
            let forced = brute_force(&history, &mut Vec::new(), 0);
            prop_assert_eq!(holds(&history), forced);
        }
    }
}
