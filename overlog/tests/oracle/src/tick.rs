//! One tick: computes the fixpoint of the event rules, then applies the table changes.

use crate::body::Solver;
use crate::change::{PendingByTable, PendingChanges, apply};
use crate::head::{heads, tuples};
use crate::rel::{Tuple, World, put, rel};
use crate::views::{ids, rule_of};
use crate::{Events, Node, State, TickOutput, limits};
use overlog::api::{Message, RunError, Time};
use overlog::ir::{Action, RelId, RelKind, Rule, Term};
use overlog::packed::Row;
use overlog::semantics::{Component, reads};
use overlog::value::Value;
use std::collections::BTreeSet;

impl Node {
    pub(crate) fn tick(
        &self,
        state: &mut State,
        events: Events,
        time: Time,
    ) -> Result<TickOutput, RunError> {
        let mut done = TickOutput::default();
        state.ticks += 1;
        self.set_sys_tick(state, time);
        for (id, rows) in events {
            put(&mut state.world, id, rows);
        }
        for component in &self.events {
            if state.is_log_entry {
                (done.rows, done.is_unlimited) = (0, !component.recursive());
            }
            self.fixpoint(component, &mut state.world, &mut done)?;
        }
        done.is_unlimited = state.is_log_entry;
        self.require_views(state)?;
        for id in &self.options.observe {
            done.observed.extend(
                rel(&state.world, *id)
                    .rows
                    .iter()
                    .map(|row| (*id, row.clone())),
            );
        }
        let wanted = self.effects(&state.world, &mut done)?;
        self.end(state, &wanted, &mut done)?;
        Ok(done)
    }

    /// Sets `sys_tick` and refreshes the views that read it.
    fn set_sys_tick(&self, state: &mut State, time: Time) {
        let clocks =
            ids(&self.program).filter(|id| self.program.relation(*id).kind == RelKind::Tick);
        let mut changed: BTreeSet<RelId> = clocks.collect();
        let tick = i64::try_from(state.ticks).unwrap_or(i64::MAX);
        let row = [tick, time.wall_ns, time.mono_ns].map(Value::Int);
        for id in &changed {
            put(
                &mut state.world,
                *id,
                BTreeSet::from([Tuple::from(row.as_slice())]),
            );
        }
        self.views.refresh(
            &self.program,
            &mut state.world,
            &mut changed,
            &mut state.known,
            limits(&self.options),
        );
    }

    /// Fails if a triggered rule reads an unavailable view.
    fn require_views(&self, state: &State) -> Result<(), RunError> {
        let happens = |term: &Term| match term {
            Term::Atom(a) if self.program.relation(a.rel).is_event() => {
                !rel(&state.world, a.rel).rows.is_empty()
            }
            _ => true,
        };
        let rules = self.program.rules.iter();
        for rule in rules.filter(|r| r.head.action != Action::Derive) {
            if rule.body.iter().all(happens)
                && let Some(reason) = self.views.why_unknown(&rule.body, &state.known)
            {
                let rule = rule.name.clone();
                return Err(RunError::View { rule, reason });
            }
        }
        Ok(())
    }

    fn fixpoint(
        &self,
        component: &Component,
        world: &mut World,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        loop {
            let mut moved = false;
            for rule in component
                .rules
                .iter()
                .filter_map(|id| rule_of(&self.program, *id))
            {
                let solver = Solver {
                    world,
                    functions: &self.program.functions,
                };
                let found = tuples(&self.program, rule, &solver, &mut done.errors);
                let mut rows = rel(world, rule.head.rel).rows.clone();
                let before = rows.len();
                rows.extend(found);
                if rows.len() > before {
                    self.count(rule, rows.len() - before, done)?;
                    put(world, rule.head.rel, rows);
                    moved = true;
                }
            }
            if !moved || !component.recursive() {
                return Ok(());
            }
        }
    }

    fn count(&self, rule: &Rule, rows: usize, done: &mut TickOutput) -> Result<(), RunError> {
        if rows > 0 {
            done.fired.insert(rule.name.clone());
        }
        done.rows += rows as u64;
        if done.rows > self.options.max_rows && !done.is_unlimited {
            let limit = format!("{} rows in a tick", self.options.max_rows);
            let rules = done.fired.iter().cloned().collect::<Vec<_>>().join(", ");
            return Err(RunError::Limit { limit, rules });
        }
        Ok(())
    }

    /// Evaluates the rules whose effects apply after the tick.
    fn effects(&self, world: &World, done: &mut TickOutput) -> Result<PendingByTable, RunError> {
        let mut wanted = PendingByTable::new();
        let solver = Solver {
            world,
            functions: &self.program.functions,
        };
        for rule in &self.program.rules {
            let head = rule.head.rel;
            let rows = match rule.head.action {
                Action::Derive | Action::Emit => continue,
                Action::Delete | Action::Update => {
                    let cells = heads(&self.program, rule, &solver, &mut done.errors);
                    let n = cells.len();
                    let table = wanted.entry(head).or_default();
                    if rule.head.action == Action::Delete {
                        table.deletes.extend(cells);
                    } else {
                        table
                            .updates
                            .extend(cells.into_iter().map(|c| (rule.name.clone(), c)));
                    }
                    n
                }
                Action::Insert | Action::Next | Action::Send => {
                    let found = tuples(&self.program, rule, &solver, &mut done.errors);
                    let n = found.len();
                    match rule.head.action {
                        Action::Insert => wanted.entry(head).or_default().inserts.extend(found),
                        Action::Next if Some(head) == self.sys_violation => {
                            self.violations(found, done)
                        }
                        Action::Next => done.next.entry(head).or_default().extend(found),
                        _ => self.send(head, found, done),
                    }
                    n
                }
            };
            self.count(rule, rows, done)?;
        }
        Ok(wanted)
    }

    fn violations(&self, found: BTreeSet<Tuple>, done: &mut TickOutput) {
        for row in found {
            if let [name, columns] = &row[..] {
                let name =
                    String::from_utf8_lossy(name.as_bytes().unwrap_or_default()).into_owned();
                done.violations
                    .insert((name, columns.as_list().unwrap_or_default().to_vec()));
            }
        }
    }

    fn send(&self, event: RelId, found: BTreeSet<Tuple>, done: &mut TickOutput) {
        let location = self.program.relation(event).location;
        for row in found {
            match location.and_then(|c| row.get(c)) {
                Some(to) if *to != self.options.me => {
                    done.messages.insert(Message {
                        to: to.clone(),
                        rel: event,
                        row: Row::new(&row),
                    });
                }
                _ => {
                    done.next.entry(event).or_default().insert(row);
                }
            }
        }
    }

    /// Applies changes, clears events, refreshes views and derives the next tick's change events.
    fn end(
        &self,
        state: &mut State,
        wanted: &PendingByTable,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        let mut changed = self.change_tables(&mut state.world, wanted, done);
        for id in ids(&self.program).filter(|id| self.program.relation(*id).is_event()) {
            if !rel(&state.world, id).rows.is_empty() {
                put(&mut state.world, id, BTreeSet::new());
            }
        }
        self.views.refresh(
            &self.program,
            &mut state.world,
            &mut changed,
            &mut state.known,
            limits(&self.options),
        );
        for (component, errors) in &state.known.errors {
            let known = state.reported.get(component);
            done.errors.extend(
                errors
                    .iter()
                    .filter(|e| known.is_none_or(|k| !k.contains(*e)))
                    .cloned(),
            );
        }
        state.reported = state.known.errors.clone();
        for (id, of, insert) in &self.edges {
            let (old, new) = (&rel(&state.before, *of).rows, &rel(&state.world, *of).rows);
            let (from, without) = if *insert { (new, old) } else { (old, new) };
            let rows: BTreeSet<Tuple> = from.difference(without).cloned().collect();
            if !rows.is_empty() && self.has_reader(&state.world, *id) {
                done.next.insert(*id, rows);
            }
        }
        done.next.retain(|_, rows| !rows.is_empty());
        state.before = state.world.clone();
        self.report(done);
        Ok(())
    }

    /// Whether a rule that reads a change event has rows in all the tables that it joins.
    fn has_reader(&self, world: &World, edge: RelId) -> bool {
        let lacks_rows = |term: &Term| {
            matches!(term, Term::Atom(atom)
                if self.program.relation(atom.rel).is_table() && rel(world, atom.rel).rows.is_empty())
        };
        let rules = self.program.rules.iter();
        rules
            .filter(|rule| reads(&rule.body).into_iter().any(|(id, _)| id == edge))
            .any(|rule| !rule.body.iter().any(lacks_rows))
    }

    pub(crate) fn change_tables(
        &self,
        world: &mut World,
        wanted: &PendingByTable,
        done: &mut TickOutput,
    ) -> BTreeSet<RelId> {
        let mut changed = BTreeSet::new();
        for (id, wanted) in wanted {
            let relation = self.program.relation(*id);
            let stored = &rel(world, *id).rows;
            let rows = apply(
                relation,
                stored,
                wanted,
                &mut done.conflicts,
                &mut done.errors,
            );
            if rows != *stored {
                changed.insert(*id);
                put(world, *id, rows);
            }
        }
        changed
    }

    /// Errors, conflicts and violations are events of the next tick, if a rule reads them.
    pub(crate) fn report(&self, done: &mut TickOutput) {
        let text = |s: &String| Value::str(s);
        let errors = done
            .errors
            .iter()
            .map(|(rule, message)| Tuple::from([text(rule), text(message)]));
        let conflicts = done.conflicts.iter().map(|(table, winner, loser)| {
            Tuple::from([
                text(table),
                Value::list(winner.clone()),
                Value::list(loser.clone()),
            ])
        });
        let violations = done
            .violations
            .iter()
            .map(|(name, row)| Tuple::from([text(name), Value::list(row.clone())]));
        let (errors, conflicts): (Vec<_>, Vec<_>) = (errors.collect(), conflicts.collect());
        let violations: Vec<_> = violations.collect();
        for (name, rows) in [
            ("sys_error", errors),
            ("sys_conflict", conflicts),
            ("sys_violation", violations),
        ] {
            if let Some(id) = self.program.find(name)
                && self.read.contains(&id)
                && !rows.is_empty()
            {
                done.next.entry(id).or_default().extend(rows);
            }
        }
    }

    /// The facts of tables; durable ones only in a new store.
    pub(crate) fn facts(&self, new: bool) -> PendingByTable {
        let mut wanted = PendingByTable::new();
        for fact in &self.program.facts {
            let RelKind::Table(class) = &self.program.relation(fact.rel).kind else {
                continue;
            };
            if new || *class == overlog::ir::TableClass::Volatile {
                let table: &mut PendingChanges = wanted.entry(fact.rel).or_default();
                table.inserts.insert(fact.row.as_slice().into());
            }
        }
        wanted
    }
}
