//! Fixpoints, ticks and runs of one node.

use super::body::{heads, rows};
use super::tables::{Changes, apply};
use super::{Batch, Bit, Found, Logic, Mode, Rel, Row, Rules, World};
use crate::error::{Result, invalid};
use overlog::Value;
use overlog::ir::{Action, RelId, RelKind, TableClass};
use overlog::semantics::Component;
use std::collections::{BTreeMap, BTreeSet};

/// The limit on the ticks of a run, and on the iterations of a fixpoint.
const MAX_STEPS: usize = 1_000;
/// The limit on the rows of a recursive relation.
const MAX_ROWS: usize = 100_000;
/// A fixpoint with lineage that needs more iterations is repeated with its inputs pinned.
const LINEAGE_ITERATIONS: usize = 48;
/// The number of ticks in a run that may have only hypothetical events.
const HYPOTHETICAL_TICKS: usize = 12;

/// What a node's rules take from their host.
pub(crate) struct Host<'a> {
    pub(crate) me: &'a Value,
    pub(crate) facts: &'a Batch,
    pub(crate) now_ns: i64,
}

#[derive(Default)]
pub(crate) struct RunOutput {
    pub(crate) sent: Found,
    /// The rows of observed events, and those of `sys_violation`.
    pub(crate) seen: Found,
}

impl Rules {
    /// The state after a start: the durable tables of `disk` or else their facts, the facts of volatile tables, and
    /// the views.
    pub(crate) fn boot(
        &self,
        disk: Option<&World>,
        facts: &Batch,
        logic: &mut Logic,
    ) -> Result<World> {
        let mut world = World::new(self.program.relations.len());
        for (id, relation) in (0..).map(RelId).zip(&self.program.relations) {
            let rows = match (&relation.kind, disk) {
                (RelKind::Table(TableClass::Volatile), _) | (RelKind::Table(_), None) => {
                    self.keyed(id, facts.get(id).to_vec(), logic)
                }
                (RelKind::Table(_), Some(disk)) => disk.get(id),
                _ => continue,
            };
            world.set(id, rows);
        }
        for component in &self.views {
            self.fixpoint(component, &mut world, facts, logic)?;
        }
        Ok(world)
    }

    /// Rows with at most one for each key.
    fn keyed(&self, id: RelId, inserts: Vec<(Row, Bit)>, logic: &mut Logic) -> Rel {
        let changes = Changes {
            inserts,
            ..Changes::default()
        };
        apply(self.program.relation(id), &Rel::default(), changes, logic)
    }

    /// Runs a tick with these events, and all ticks that it causes.
    pub(crate) fn run(
        &self,
        host: &Host<'_>,
        world: &mut World,
        mut events: Batch,
        out: &mut RunOutput,
        logic: &mut Logic,
    ) -> Result<()> {
        let (mut ticks, mut hypothetical) = (0, 0);
        while !events.is_empty() {
            if events.rows().any(|(_, _, bit)| logic.value(bit)) {
                ticks += 1;
            } else if hypothetical < HYPOTHETICAL_TICKS {
                hypothetical += 1;
            } else {
                let any = logic.any(events.rows().map(|(_, _, bit)| bit));
                logic.pin(any);
                break;
            }
            if ticks > MAX_STEPS {
                let names: Vec<&str> = events
                    .iter()
                    .map(|(id, _)| &*self.program.relation(*id).name)
                    .collect();
                return invalid(format!(
                    "a run did not end within {MAX_STEPS} ticks; bound the rules that derive {}, or drive them by a timer",
                    names.join(", ")
                ));
            }
            events = self.tick(host, world, &events, out, logic)?;
        }
        self.check(world, out);
        Ok(())
    }

    /// Reports the rows of the invariants that are views.
    pub(crate) fn check(&self, world: &World, out: &mut RunOutput) {
        for (id, violation) in self.invariants.iter().zip(self.violation.iter().cycle()) {
            let name = Value::str(&self.program.relation(*id).name);
            for (row, bit) in world.rows(*id) {
                let row = Row::from([name.clone(), Value::list(row.to_vec())]);
                out.seen.push((*violation, row, *bit));
            }
        }
    }

    /// Runs one tick and returns the events of the next.
    pub(crate) fn tick(
        &self,
        host: &Host<'_>,
        stored: &mut World,
        events: &Batch,
        out: &mut RunOutput,
        logic: &mut Logic,
    ) -> Result<Batch> {
        let mut world = stored.clone();
        for (id, rows) in events.iter() {
            world.set(*id, rows.clone());
        }
        if let Some(clock) = self.clock {
            let row = Row::from([0, host.now_ns, host.now_ns].map(Value::Int));
            world.set(clock, Rel::new(vec![(row, Bit::TRUE)], logic));
        }
        for (component, triggers) in &self.events {
            if triggers
                .as_ref()
                .is_none_or(|all| all.iter().any(|id| !world.rows(*id).is_empty()))
            {
                self.fixpoint(component, &mut world, events, logic)?;
            }
        }
        for id in &self.observed {
            out.seen.extend(
                world
                    .rows(*id)
                    .iter()
                    .map(|(row, bit)| (*id, row.clone(), *bit)),
            );
        }
        let (mut next, changes) = self.effects(host, &world, out, logic);
        let mut changed = BTreeSet::new();
        for (id, changes) in changes {
            let rows = apply(self.program.relation(id), &stored.get(id), changes, logic);
            if !rows.same(&stored.get(id)) {
                changed.insert(id);
                stored.set(id, rows);
            }
        }
        for component in &self.views {
            if !component.reads.is_disjoint(&changed) {
                self.fixpoint(component, stored, host.facts, logic)?;
                changed.extend(&component.heads);
            }
        }
        for (id, of, insert) in self.edges.iter().filter(|(_, of, _)| changed.contains(of)) {
            let (old, new) = (world.get(*of), stored.get(*of));
            let (from, without) = if *insert { (new, old) } else { (old, new) };
            for (row, bit) in from.iter() {
                next.push((*id, row.clone(), logic.unless(*bit, without.bit(row))));
            }
        }
        Ok(Batch::new(next, logic))
    }

    /// Evaluates the rules whose effects apply after the tick. Returns the next events and the table changes.
    fn effects(
        &self,
        host: &Host<'_>,
        world: &World,
        out: &mut RunOutput,
        logic: &mut Logic,
    ) -> (Found, BTreeMap<RelId, Changes<'_>>) {
        let (mut next, mut changes) = (Found::new(), BTreeMap::<RelId, Changes<'_>>::new());
        let triggered = self
            .effects
            .iter()
            .filter(|(_, trigger)| trigger.is_none_or(|id| !world.rows(id).is_empty()));
        for rule in triggered.filter_map(|(at, _)| self.program.rules.get(*at)) {
            let (id, action) = (rule.head.rel, rule.head.action);
            for (cells, bit) in heads(&self.program, rule, world, logic) {
                let row = || cells.iter().flatten().cloned().collect::<Row>();
                let to = self
                    .program
                    .relation(id)
                    .location
                    .and_then(|at| cells.get(at)?.as_ref());
                match action {
                    Action::Delete => changes.entry(id).or_default().deletes.push((cells, bit)),
                    Action::Update => changes
                        .entry(id)
                        .or_default()
                        .updates
                        .push(((cells, &rule.head.args), bit)),
                    Action::Insert => changes.entry(id).or_default().inserts.push((row(), bit)),
                    Action::Send if to != Some(host.me) => out.sent.push((id, row(), bit)),
                    _ if Some(id) == self.violation => out.seen.push((id, row(), bit)),
                    _ => next.push((id, row(), bit)),
                }
            }
        }
        (next, changes)
    }

    /// Computes a component's relations from their rows in `given` and the rest of the world.
    fn fixpoint(
        &self,
        component: &Component,
        world: &mut World,
        given: &Batch,
        logic: &mut Logic,
    ) -> Result<()> {
        if !component.recursive() {
            for head in &component.heads {
                let rows = self.derive(component, *head, world, given, logic);
                world.set(*head, rows);
            }
            return Ok(());
        }
        let mut given = given.clone();
        if let Mode::Lineage(_) = logic.mode {
            // The bound on iterations below needs rows that only grow, which a lattice's do not.
            let merges = component
                .heads
                .iter()
                .any(|id| self.program.relation(*id).has_lattice());
            if !merges && self.iterate(component, world, &given, LINEAGE_ITERATIONS, logic) {
                return Ok(());
            }
            for id in component.reads.difference(&component.heads) {
                world.set(
                    *id,
                    world.get(*id).map(logic, |logic, _, bit| logic.pin(bit)),
                );
            }
            let seeds = given.rows().filter(|(id, ..)| component.heads.contains(id));
            let seeds = seeds
                .map(|(id, row, bit)| (id, row.clone(), logic.pin(bit)))
                .collect();
            given = Batch::new(seeds, logic);
        }
        if self.iterate(component, world, &given, MAX_STEPS, logic) {
            return Ok(());
        }
        let names: Vec<&str> = self.rules_of(component).map(|rule| &*rule.name).collect();
        invalid(format!(
            "the rules {} reach no fixpoint within {MAX_STEPS} iterations and {MAX_ROWS} rows; bound their recursion",
            names.join(", ")
        ))
    }

    /// Iterates a recursive component, and returns whether it converged.
    fn iterate(
        &self,
        component: &Component,
        world: &mut World,
        given: &Batch,
        limit: usize,
        logic: &mut Logic,
    ) -> bool {
        for head in &component.heads {
            world.set(*head, Rel::default());
        }
        // Formulas on a cycle grow forever, but their values are final once each has had an iteration to change.
        let mut steady = 0;
        for _ in 0..limit {
            let (mut same, mut same_rows, mut uncertain) = (true, true, 0);
            for head in &component.heads {
                let (old, new) = (
                    world.get(*head),
                    self.derive(component, *head, world, given, logic),
                );
                if new.len() > MAX_ROWS {
                    return false;
                }
                let shape = |(row, bit): &(Row, Bit)| (row.clone(), bit.is_constant());
                same &= new.same(&old);
                same_rows &= new.iter().map(shape).eq(old.iter().map(shape));
                uncertain += new.iter().filter(|(_, bit)| !bit.is_constant()).count();
                world.set(*head, new);
            }
            steady = if same_rows { steady + 1 } else { 0 };
            if same || steady > uncertain || same_rows && logic.explains() {
                return true;
            }
        }
        false
    }

    /// Applies the rules for one relation once.
    fn derive(
        &self,
        component: &Component,
        head: RelId,
        world: &World,
        given: &Batch,
        logic: &mut Logic,
    ) -> Rel {
        let mut found = Vec::new();
        for rule in self
            .rules_of(component)
            .filter(|rule| rule.head.rel == head)
        {
            found.extend(rows(&self.program, rule, world, logic));
        }
        let merges = self.program.relation(head).has_lattice();
        if found.is_empty() && !merges {
            return given.get(head);
        }
        found.extend_from_slice(&given.get(head));
        match merges {
            true => self.keyed(head, found, logic),
            false => Rel::new(found, logic),
        }
    }
}
