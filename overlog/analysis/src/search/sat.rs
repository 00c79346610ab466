//! The SAT encoding of lineage and of fault budgets.

use crate::eval::{Bit, Gate, Logic};
use crate::fault::{Bounds, Fault, Schedule};
use crate::settings::Stop;
use batsat::{BasicSolver, Lit, SolverInterface, lbool};
use hashbrown::HashMap;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The solver minimizes schedules of up to this size. Shrinking reduces larger ones.
const MINIMIZED: usize = 12;

/// The solver pauses this often, so that the search can report progress and check its budgets.
const SLICE: Duration = Duration::from_secs(1);

/// Returns the budget that is spent, if any.
type Spent<'a> = &'a mut dyn FnMut() -> Option<Stop>;

pub(super) enum Answer {
    Schedule(Schedule),
    None,
    Stopped(Stop),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Counted {
    Class(usize),
    Failures,
    Everything,
}

pub(super) struct Sat<'a> {
    solver: BasicSolver,
    bounds: &'a Bounds,
    never: Lit,
    faults: BTreeMap<Fault, Lit>,
    /// Executions share the variables of equal gates.
    ands: HashMap<(Lit, Lit), Lit>,
    /// Sequential counters (Sinz, CP 2005): element i holds if more than i faults occur.
    counters: BTreeMap<Counted, Vec<Lit>>,
}

impl<'a> Sat<'a> {
    pub(super) fn new(bounds: &'a Bounds) -> Sat<'a> {
        let mut solver = BasicSolver::default();
        let never = Lit::new(solver.new_var_default(), true);
        solver.add_clause_reuse(&mut vec![!never]);
        Sat {
            solver,
            bounds,
            never,
            faults: BTreeMap::new(),
            ands: HashMap::new(),
            counters: BTreeMap::new(),
        }
    }

    fn variable(&mut self) -> Lit {
        Lit::new(self.solver.new_var_default(), true)
    }

    fn clause(&mut self, literals: &[Lit]) {
        self.solver.add_clause_reuse(&mut literals.to_vec());
    }

    fn and(&mut self, a: Lit, b: Lit) -> Lit {
        let key = (a.min(b), a.max(b));
        if let Some(known) = self.ands.get(&key) {
            return *known;
        }
        let both = self.variable();
        self.clause(&[!both, a]);
        self.clause(&[!both, b]);
        self.clause(&[both, !a, !b]);
        self.ands.insert(key, both);
        both
    }

    /// Adds a fault to a counter, and returns the literal for more than `most` faults.
    fn count(&mut self, counted: Counted, fault: Lit, most: usize) -> Lit {
        let old = self.counters.remove(&counted).unwrap_or_default();
        let new: Vec<Lit> = (0..=most.min(old.len())).map(|_| self.variable()).collect();
        let mut fewer = !self.never;
        for (at, more) in new.iter().enumerate() {
            let before = old.get(at).copied().unwrap_or(self.never);
            self.clause(&[!before, *more]);
            self.clause(&[!fewer, !fault, *more]);
            fewer = before;
        }
        let excess = new.get(most).copied().unwrap_or(self.never);
        self.counters.insert(counted, new);
        excess
    }

    fn fault(&mut self, fault: Fault) -> Lit {
        if let Some(known) = self.faults.get(&fault) {
            return *known;
        }
        let occurs = self.variable();
        self.faults.insert(fault, occurs);
        self.count(Counted::Everything, occurs, MINIMIZED);
        let limits = [
            (Counted::Class(fault.class()), self.bounds.limit(fault)),
            (
                Counted::Failures,
                self.bounds.faults.filter(|_| fault.is_failure()),
            ),
        ];
        for (counted, most) in limits {
            if let Some(most) = most {
                let excess = self.count(counted, occurs, most);
                self.clause(&[!excess]);
            }
        }
        occurs
    }

    /// Requires that a schedule makes `violated` true or leaves the execution's path. Returns a literal for the former
    /// on the path.
    pub(super) fn learn(&mut self, logic: &Logic, violated: Bit) -> Lit {
        let needed = logic.support([&logic.pins[..], &[violated]].concat());
        let never = self.never;
        let literal = |gates: &[Lit], bit: Bit| {
            let gate = gates.get(bit.index()).copied().unwrap_or(never);
            if bit.is_negated() { !gate } else { gate }
        };
        let mut gates = Vec::with_capacity(logic.len());
        for (index, needed) in needed.into_iter().enumerate() {
            gates.push(match logic.gate(index) {
                Gate::Fault(fault) if needed => self.fault(fault),
                Gate::And(a, b) if needed => self.and(literal(&gates, a), literal(&gates, b)),
                _ => never,
            });
        }
        let mut clause: Vec<Lit> = logic
            .pins
            .iter()
            .map(|pin| !literal(&gates, *pin))
            .collect();
        let predicted = self.variable();
        clause
            .iter()
            .for_each(|leaves| self.clause(&[!predicted, !*leaves]));
        clause.push(literal(&gates, violated));
        self.clause(&[!predicted, literal(&gates, violated)]);
        self.clause(&clause);
        predicted
    }

    fn solve(&mut self, assumptions: &[Lit], spent: Spent<'_>) -> Answer {
        loop {
            let began = Instant::now();
            self.solver
                .cb_mut()
                .set_stop(move || began.elapsed() >= SLICE);
            let result = self.solver.solve_limited(assumptions);
            if result == lbool::TRUE {
                let chosen = self
                    .faults
                    .iter()
                    .filter(|(_, occurs)| self.solver.value_lit(**occurs) == lbool::TRUE);
                return Answer::Schedule(chosen.map(|(fault, _)| *fault).collect());
            }
            if result == lbool::FALSE {
                return Answer::None;
            }
            if let Some(stop) = spent() {
                return Answer::Stopped(stop);
            }
        }
    }

    /// A schedule with the fewest choices that satisfies everything learned, and `assumption`.
    pub(super) fn smallest(&mut self, assumption: Option<Lit>, spent: Spent<'_>) -> Answer {
        let assumptions = Vec::from_iter(assumption);
        let any = match self.solve(&assumptions, spent) {
            Answer::Schedule(any) => any,
            other => return other,
        };
        let counter = self
            .counters
            .get(&Counted::Everything)
            .cloned()
            .unwrap_or_default();
        for excess in counter.into_iter().take(any.len()) {
            match self.solve(&[&assumptions[..], &[!excess]].concat(), spent) {
                Answer::None => {}
                Answer::Stopped(_) => break,
                smaller @ Answer::Schedule(_) => return smaller,
            }
        }
        Answer::Schedule(any)
    }
}
