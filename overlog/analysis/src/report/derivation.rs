//! Derivation trees, read from the formulas of an execution that explains itself.

use crate::eval::{Bit, Gate, Logic};
use crate::fault::Link;
use serde_json::json;
use std::collections::BTreeSet;

/// The maximum number of gates to visit for one tree.
const MAX_GATES: usize = 4_000;
/// The maximum depth of a tree. JSON parsers limit nesting.
const MAX_DEPTH: usize = 50;

/// A conclusion and its premises.
#[derive(Clone, Debug)]
pub(super) struct Derivation {
    pub(super) text: String,
    /// Whether this is a message that does not arrive in time in the counterexample.
    pub(super) cut: bool,
    pub(super) premises: Vec<Derivation>,
}

struct Walk<'a> {
    logic: &'a Logic,
    is_cut: &'a dyn Fn(Link) -> bool,
    shown: BTreeSet<usize>,
    visits: usize,
}

impl Derivation {
    /// The derivations that together make `bit` true.
    pub(super) fn of(logic: &Logic, bit: Bit, is_cut: &dyn Fn(Link) -> bool) -> Vec<Derivation> {
        let shown = BTreeSet::new();
        Walk {
            logic,
            is_cut,
            shown,
            visits: 0,
        }
        .all(bit, 0)
    }

    fn new(text: &str, premises: Vec<Derivation>) -> Derivation {
        Derivation {
            text: text.to_owned(),
            cut: false,
            premises,
        }
    }

    pub(super) fn json(&self) -> serde_json::Value {
        json!({ "text": self.text, "cut": self.cut, "premises": Vec::from_iter(self.premises.iter().map(Derivation::json)) })
    }
}

impl Walk<'_> {
    /// The distinct operands of nested conjunctions.
    fn conjuncts(&mut self, bit: Bit) -> BTreeSet<Bit> {
        let (mut found, mut todo) = (BTreeSet::new(), vec![bit]);
        while let Some(bit) = todo.pop() {
            self.visits += 1;
            match self.logic.gate(bit.index()) {
                Gate::And(a, b) if !bit.is_negated() && self.visits < MAX_GATES => {
                    todo.extend([a, b])
                }
                _ => drop(found.insert(bit)),
            }
        }
        found
    }

    fn all(&mut self, bit: Bit, depth: usize) -> Vec<Derivation> {
        let bits = self
            .conjuncts(bit)
            .into_iter()
            .filter(|bit| !bit.is_constant());
        bits.map(|bit| self.one(bit, depth)).collect()
    }

    fn one(&mut self, bit: Bit, depth: usize) -> Derivation {
        if self.visits >= MAX_GATES || depth >= MAX_DEPTH {
            return Derivation::new("(further steps are omitted)", Vec::new());
        }
        if let Gate::Step(label, premises) = self.logic.gate(bit.index())
            && let Some(label) = self.logic.labels.get(label)
        {
            let mut step = match self.shown.insert(bit.index()) || premises.is_constant() {
                true => Derivation::new(&label.text, self.all(premises, depth + 1)),
                false => Derivation::new(&format!("{} (shown above)", label.text), Vec::new()),
            };
            step.cut = label.link.is_some_and(self.is_cut);
            return step;
        }
        // A disjunction is a negated conjunction of negations.
        let mut alternatives = Vec::new();
        for negated in self.conjuncts(!bit) {
            let mut parts = self.all(!negated, depth + 2);
            match parts.len() {
                1 => alternatives.append(&mut parts),
                _ => alternatives.push(Derivation::new("all of", parts)),
            }
        }
        Derivation::new("any of", alternatives)
    }
}
