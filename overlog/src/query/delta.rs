//! Delta joins: how the bindings of a clause change with the relations that it reads.
//!
//! The changes of each term are joined with the new version of the terms before it and the old version of the terms
//! after it. The joins read the node's own arrangements, so they store nothing.

use super::catalog::relations;
use super::clause::{Clause, Vars, atom_vars};
use super::collections::{Log, Map, project};
use super::context::{Context, Scope};
use crate::engine::slots::Values;
use crate::eval::Slots;
use crate::ir::{Arg, Atom, RelId, Term};
use crate::plan::columns;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The changes of one update, for the relations that have any.
pub(super) type Changes = BTreeMap<RelId, Rc<Log>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// Changes whose sum is exactly the difference between the versions.
    Exact,
    /// Bindings of the old version, including all that were lost.
    Lost,
    /// Bindings of the new version, including all that were gained.
    Gained,
}

/// The only atom that a term reads.
fn trigger(term: &Term) -> Option<&Atom> {
    match term {
        Term::Atom(atom) | Term::Not(atom) => Some(atom),
        Term::Agg { body, .. } => {
            let mut reading = body
                .iter()
                .filter(|term| !relations(std::slice::from_ref(term)).is_empty());
            reading
                .next()
                .filter(|_| reading.next().is_none())
                .and_then(trigger)
        }
        _ => None,
    }
}

/// The relations whose changes a delta join cannot follow through a clause.
pub(super) fn opaque(clause: &Clause) -> impl Iterator<Item = RelId> {
    let terms = clause.body.iter().filter(|term| trigger(term).is_none());
    terms.flat_map(|term| relations(std::slice::from_ref(term)))
}

impl Context {
    /// The net change of a clause's rows or contributions.
    pub(super) async fn net_delta(
        &self,
        clause: &Rc<Clause>,
        changes: &Changes,
    ) -> Result<Map<i64>, String> {
        let mut net = Map::new(&self.meter);
        self.delta(clause, changes, Wanted::Exact, &mut |row, diff| {
            net.add(row, diff)
        })
        .await?;
        Ok(net)
    }

    /// Passes the heads of changed bindings to `sink`, each with its change of multiplicity.
    pub(super) async fn delta(
        &self,
        clause: &Rc<Clause>,
        changes: &Changes,
        wanted: Wanted,
        sink: &mut dyn FnMut(&[u8], i64),
    ) -> Result<(), String> {
        for (at, term) in clause.body.iter().enumerate() {
            let Some((atom, log)) =
                trigger(term).and_then(|atom| Some((atom, changes.get(&atom.rel)?)))
            else {
                continue;
            };
            let mut join = Join {
                context: self,
                clause,
                wanted,
                sink,
            };
            if matches!(term, Term::Atom(_)) && self.catalog.paths == Some(atom.rel) {
                // Changed paths are already net, and a renamed directory has many.
                join.run(&atom.args, &[at], at, &mut log.iter()).await?;
                continue;
            }
            let vars: Vars = atom_vars(atom).collect();
            let net = self.net_bindings(clause, atom, &vars, log).await;
            let shared = vars
                .iter()
                .enumerate()
                .filter(|(_, v)| !matches!(term, Term::Agg { outer, .. } if !outer.contains(v)));
            let (kept, args): (Vec<_>, Vec<_>) =
                shared.map(|(column, v)| (column, Arg::Var(*v))).unzip();
            if matches!(term, Term::Atom(_)) {
                join.run(
                    &args,
                    &[at],
                    at,
                    &mut net.iter().map(|(row, diff)| (&**row, *diff)),
                )
                .await?;
                continue;
            }
            // A negation or aggregate is evaluated in both versions for the values that the changes touch.
            let mut touched = Map::new(&self.meter);
            for row in net.keys() {
                touched.insert(&project(row, &kept), ());
                self.meter.tick(1).await;
            }
            for (split, sign) in [(at, -1), (at + 1, 1)] {
                join.run(
                    &args,
                    &[],
                    split,
                    &mut touched.keys().map(|row| (&**row, sign)),
                )
                .await?;
            }
        }
        Ok(())
    }

    /// The net change of an atom's bindings. Changes of columns that it ignores cancel out.
    async fn net_bindings(&self, clause: &Clause, atom: &Atom, vars: &Vars, log: &Log) -> Map<i64> {
        let mut cols = columns(&atom.args, &mut Vars::new());
        while cols
            .pop_if(|col| matches!(col, crate::plan::Col::Skip))
            .is_some()
        {}
        let (mut net, mut slots, mut binding) =
            (Map::new(&self.meter), Values::default(), Vec::new());
        slots.reset(clause.names.len());
        for (row, diff) in log.iter() {
            slots.release(0);
            if slots.bind_stored(&cols, row, &[]) {
                binding.clear();
                vars.iter()
                    .for_each(|v| binding.extend_from_slice(slots.slot(v.0 as usize)));
                net.add(&binding, diff);
            }
            self.meter.tick(1).await;
        }
        net
    }
}

/// Joins changed values with the rest of a clause.
struct Join<'a> {
    context: &'a Context,
    clause: &'a Rc<Clause>,
    wanted: Wanted,
    sink: &'a mut dyn FnMut(&[u8], i64),
}

impl Join<'_> {
    async fn run(
        &mut self,
        args: &[Arg],
        omitted: &[usize],
        split: usize,
        rows: &mut dyn Iterator<Item = (&[u8], i64)>,
    ) -> Result<(), String> {
        let (split, ignored_sign) = match self.wanted {
            Wanted::Exact => (split, 0),
            Wanted::Lost => (0, 1),
            Wanted::Gained => (usize::MAX, -1),
        };
        let (runner, cols) = self
            .context
            .runner(self.clause, args, omitted, &Scope::default());
        let mut runner = runner.old_from(split);
        for (row, diff) in rows {
            self.context.meter.tick(1).await;
            if diff.signum() != ignored_sign && runner.bind(&cols, row) {
                let mut sink = |head: &[u8]| {
                    (self.sink)(head, diff);
                    true
                };
                self.context.heads(&mut runner, &mut sink).await?;
            }
        }
        Ok(())
    }
}
