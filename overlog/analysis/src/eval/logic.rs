//! Boolean formulas over faults, as an and-inverter graph.

use crate::fault::{Fault, Link};
use hashbrown::HashMap;
use std::ops::Not;
use std::time::Instant;

/// Beyond this many gates, an execution with hypothetical rows is abandoned.
const MAX_GATES: usize = 400_000;
/// The steps of evaluation between readings of the clock.
const CLOCK_STEPS: u32 = 1 << 12;

/// A formula: the index of a gate, and in the lowest bit whether it is negated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Bit(u32);

impl Bit {
    pub(crate) const FALSE: Bit = Bit(0);
    pub(crate) const TRUE: Bit = Bit(1);

    pub(crate) fn of(value: bool) -> Bit {
        Bit(u32::from(value))
    }

    pub(crate) fn is_constant(self) -> bool {
        self.0 < 2
    }

    pub(crate) fn is_negated(self) -> bool {
        self.0 & 1 == 1
    }

    pub(crate) fn index(self) -> usize {
        (self.0 >> 1) as usize
    }
}

impl Not for Bit {
    type Output = Bit;

    fn not(self) -> Bit {
        Bit(self.0 ^ 1)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Gate {
    False,
    Fault(Fault),
    And(Bit, Bit),
    /// A step of a derivation: the index of its label, and its premises.
    Step(usize, Bit),
}

/// What a step of a derivation concludes.
#[derive(Clone, Debug)]
pub(crate) struct Label {
    pub(crate) text: String,
    /// The messages that the step delivers, if any.
    pub(crate) link: Option<Link>,
}

/// What the formulas of an execution record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Nothing: every formula is a constant.
    Plain,
    /// The dependence on faults, with at most this many hypothetical rows in a relation.
    Lineage(usize),
    /// The derivations of this execution, for people to read.
    Explain,
}

/// The formulas of one execution, with their values in it.
pub(crate) struct Logic {
    pub(crate) mode: Mode,
    gates: Vec<(Gate, bool)>,
    ands: HashMap<(Bit, Bit), Bit>,
    /// The path condition. The formulas describe another execution only if all of these hold in it.
    pub(crate) pins: Vec<Bit>,
    pub(crate) labels: Vec<Label>,
    /// The node and round being evaluated, for labels.
    pub(crate) place: String,
    /// The execution is abandoned at this time.
    pub(crate) deadline: Option<Instant>,
    steps: u32,
    is_late: bool,
}

impl Logic {
    pub(crate) fn new(mode: Mode) -> Logic {
        Logic {
            mode,
            gates: vec![(Gate::False, false)],
            ands: HashMap::new(),
            pins: Vec::new(),
            labels: Vec::new(),
            place: String::new(),
            deadline: None,
            steps: 0,
            is_late: false,
        }
    }

    pub(crate) fn explains(&self) -> bool {
        self.mode == Mode::Explain
    }

    /// How many hypothetical rows or values to track in one place.
    pub(crate) fn width(&self) -> usize {
        match self.mode {
            Mode::Lineage(width) if !self.is_full() => width,
            _ => 0,
        }
    }

    fn is_full(&self) -> bool {
        matches!(self.mode, Mode::Lineage(1..)) && self.gates.len() >= MAX_GATES
    }

    /// Whether rules have stopped deriving rows, so that the execution's results mean nothing.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_late || self.is_full()
    }

    /// Counts a step of evaluation, and returns whether the execution goes on.
    pub(crate) fn proceeds(&mut self) -> bool {
        self.steps = self.steps.wrapping_add(1);
        if self.steps.is_multiple_of(CLOCK_STEPS) {
            self.is_late = self.deadline.is_some_and(|at| Instant::now() >= at);
        }
        !self.is_abandoned()
    }

    pub(crate) fn len(&self) -> usize {
        self.gates.len()
    }

    pub(crate) fn gate(&self, index: usize) -> Gate {
        self.gates.get(index).map_or(Gate::False, |(gate, _)| *gate)
    }

    /// The formula's value in this execution.
    pub(crate) fn value(&self, bit: Bit) -> bool {
        self.gates.get(bit.index()).is_some_and(|(_, value)| *value) != bit.is_negated()
    }

    /// For each gate, whether one of these formulas depends on it.
    pub(crate) fn support(&self, mut formulas: Vec<Bit>) -> Vec<bool> {
        let mut needed = vec![false; self.len()];
        while let Some(bit) = formulas.pop() {
            let is_new = needed
                .get_mut(bit.index())
                .is_some_and(|seen| !std::mem::replace(seen, true));
            if let (true, Gate::And(a, b)) = (is_new, self.gate(bit.index())) {
                formulas.extend([a, b]);
            }
        }
        needed
    }

    /// The faults that these formulas depend on, each with the positions of the formulas that it alone would change.
    pub(crate) fn effects(&self, formulas: &[Bit]) -> Vec<(Fault, Vec<usize>)> {
        let needed = self.support(formulas.to_vec());
        let gates = || (self.gates.iter().enumerate().zip(&needed)).filter(|(_, needed)| **needed);
        let faults = Vec::from_iter(gates().filter_map(|((at, (gate, _)), _)| match gate {
            Gate::Fault(fault) => Some((at, *fault)),
            _ => None,
        }));
        let all = |value: bool| if value { u64::MAX } else { 0 };
        let read = |words: &[u64], bit: Bit| {
            words.get(bit.index()).copied().unwrap_or(0) ^ all(bit.is_negated())
        };
        let mut effects = Vec::new();
        // Each bit of a word is the gate's value with another fault inverted.
        for chunk in faults.chunks(64) {
            let mut words = vec![0; self.len()];
            for ((at, (gate, value)), _) in gates() {
                let word = match gate {
                    Gate::And(a, b) => read(&words, *a) & read(&words, *b),
                    _ => {
                        let lane = chunk.iter().position(|(own, _)| *own == at);
                        all(*value) ^ lane.map_or(0, |lane| 1 << lane)
                    }
                };
                words.get_mut(at).into_iter().for_each(|slot| *slot = word);
            }
            for (lane, (_, fault)) in chunk.iter().enumerate() {
                let changed = formulas
                    .iter()
                    .enumerate()
                    .filter(|(_, bit)| (read(&words, **bit) >> lane & 1 == 1) != self.value(**bit));
                effects.push((*fault, changed.map(|(at, _)| at).collect()));
            }
        }
        effects
    }

    fn push(&mut self, gate: Gate, value: bool) -> Bit {
        self.gates.push((gate, value));
        Bit(u32::try_from(2 * (self.gates.len() - 1)).unwrap_or(0))
    }

    pub(crate) fn fault(&mut self, fault: Fault, occurs: bool) -> Bit {
        match self.mode {
            Mode::Lineage(_) => self.push(Gate::Fault(fault), occurs),
            Mode::Plain | Mode::Explain => Bit::of(occurs),
        }
    }

    pub(crate) fn and(&mut self, a: Bit, b: Bit) -> Bit {
        let (a, b) = (a.min(b), a.max(b));
        if a == Bit::FALSE || a == !b {
            return Bit::FALSE;
        }
        if a == Bit::TRUE || a == b {
            return b;
        }
        if let Some(known) = self.ands.get(&(a, b)) {
            return *known;
        }
        let bit = self.push(Gate::And(a, b), self.value(a) && self.value(b));
        self.ands.insert((a, b), bit);
        bit
    }

    pub(crate) fn or(&mut self, a: Bit, b: Bit) -> Bit {
        !self.and(!a, !b)
    }

    pub(crate) fn any(&mut self, bits: impl IntoIterator<Item = Bit>) -> Bit {
        bits.into_iter().fold(Bit::FALSE, |a, b| self.or(a, b))
    }

    /// `a` and not `b`. A derivation does not record why `b` is false.
    pub(crate) fn unless(&mut self, a: Bit, b: Bit) -> Bit {
        let b = if self.explains() {
            Bit::of(self.value(b))
        } else {
            b
        };
        self.and(a, !b)
    }

    /// Replaces a formula by its value, and adds that to the path condition.
    pub(crate) fn pin(&mut self, bit: Bit) -> Bit {
        if bit.is_constant() || self.explains() {
            return bit;
        }
        let value = self.value(bit);
        self.pins.push(if value { bit } else { !bit });
        Bit::of(value)
    }

    /// Records a step of a derivation, if this execution explains itself.
    pub(crate) fn step(&mut self, premises: Bit, label: impl FnOnce(&str) -> Label) -> Bit {
        if !self.explains() || premises == Bit::FALSE {
            return premises;
        }
        self.labels.push(label(&self.place));
        self.push(Gate::Step(self.labels.len() - 1, premises), true)
    }
}

impl From<String> for Label {
    fn from(text: String) -> Label {
        Label { text, link: None }
    }
}
