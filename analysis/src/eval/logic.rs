//! Boolean formulas over faults, as an and-inverter graph.

use crate::fault::{Fault, Link};
use hashbrown::HashMap;
use std::ops::Not;

/// Beyond this many gates, an execution tracks no more hypothetical rows.
const MAX_GATES: usize = 400_000;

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

    pub(crate) fn is_full(&self) -> bool {
        self.gates.len() >= MAX_GATES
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
