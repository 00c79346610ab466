//! The operator of a region: runs the stages whose conditions are met, and passes on the events that others need.
//!
//! Generated code has no error paths, which would add much to its size. It abandons a stage in which an expression
//! fails or floats are added up, and the interpreter evaluates that stage.

use super::interpreted::{Interpreter, Stopped};
use super::ports::{Events, Outbox};
use super::tick::{Context, Mode, Plan};
use crate::api::RunError;
use crate::compiled::{self, Effects, StageAgenda, Tables};
use crate::engine::buffers::recycle;
use crate::engine::interpreter::Stop;
use crate::ir::{Action, RelId, RuleId};
use crate::packed::Row;
use crate::plan::regions::{Call, Derives, Region};
use crate::plan::stages::Stage;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

pub(super) struct RegionOperator {
    number: usize,
    agenda: StageAgenda,
    /// The tables that its stages need, 64 relations to a word: the word's position, those tables, and the ones that
    /// the agenda knows to be empty.
    tables: Vec<(usize, u64, u64)>,
    /// For each event, the rows that the agenda has seen. It is only 0 or 1 if no stage waits for a value.
    seen: Vec<usize>,
    /// The events that have rows, each with the number that were received instead of derived.
    filled: Vec<(usize, usize)>,
    interpreter: Box<Interpreter>,
}

impl RegionOperator {
    pub(crate) fn new(number: usize, region: &Region) -> RegionOperator {
        let tables = Vec::from_iter(region.conditions.tables.keys().map(|rel| rel.0 as usize));
        let word = |tables: &[usize]| {
            Some((
                tables.first()? / 64,
                tables.iter().map(|at| 1 << (at % 64)).sum(),
                0,
            ))
        };
        RegionOperator {
            number,
            agenda: StageAgenda::new(region.stages.len()),
            tables: tables
                .chunk_by(|a, b| a / 64 == b / 64)
                .filter_map(word)
                .collect(),
            seen: vec![0; region.events.len()],
            filled: Vec::new(),
            interpreter: Box::default(),
        }
    }

    pub(crate) fn run(
        &mut self,
        plan: &Plan,
        context: &mut Context,
        inputs: &[Events],
        outbox: &mut Outbox,
    ) -> Result<(), RunError> {
        let Some(region) = plan.regions.all.get(self.number) else {
            return Ok(());
        };
        self.prepare(plan, region);
        let (state, arena) = (&*plan.state, &context.arena);
        let mut tables = Tables::new(
            state,
            arena,
            context.sys_tick(),
            &context.snapshots,
            context.generated_budget,
        );
        tables.swap_buffers(&mut context.buffers);
        let mut effects = Effects::new(arena, &[]);
        (effects.changes, effects.passed_on) =
            (take(&mut context.writes), take(&mut context.passed_on));
        std::mem::swap(&mut effects.firings, &mut context.firings);
        // Only the interpreter checks whether a view is available.
        let generated = plan
            .generated
            .filter(|_| context.mode != Mode::CountInterpreted && !state.flows().has_off());
        self.interpreter.budget = context.interpreted_budget;
        let mut step = Step {
            generated: generated.and_then(|rules| rules.region(self.number, &tables)),
            operator: self,
            plan,
            region,
            tables: &tables,
            mode: context.mode,
            interpreted: &mut context.interpreted,
        };
        step.receive(inputs);
        let outcome = step.run(&mut effects);
        if outcome.is_ok() {
            step.pass_on(&context.captured, &effects, outbox);
        }
        (context.writes, context.passed_on) =
            (effects.changes.recycle(), recycle(effects.passed_on));
        context.firings = effects.firings;
        (context.generated_budget, context.interpreted_budget) =
            (tables.rows_left().unwrap_or(0), self.interpreter.budget);
        tables.swap_buffers(&mut context.buffers);
        for index in context.buffers.snapshots.drain(..) {
            context.snapshots.get_mut(index).map(OnceCell::take);
        }
        context.arena.reset();
        state.clear_event_rows();
        if !self.interpreter.errors.is_empty() || state.has_lazy_errors() {
            context.errors.extend(
                self.interpreter
                    .errors
                    .drain(..)
                    .chain(state.take_lazy_errors()),
            );
        }
        outcome.map_err(|stopped| context.stop_error(plan, stopped))
    }

    /// Forgets the previous tick, and tells the agenda which tables have become empty or got rows since.
    fn prepare(&mut self, plan: &Plan, region: &Region) {
        self.agenda.reset();
        for (event, _) in self.filled.drain(..) {
            self.seen.get_mut(event).map(take);
        }
        let flows = plan.state.flows();
        for (word, needed, known) in &mut self.tables {
            let empty = flows.empty_tables(*word) & *needed;
            while *known != empty {
                let bit = (*known ^ empty).trailing_zeros();
                *known ^= 1 << bit;
                for stage in region
                    .conditions
                    .tables
                    .get(&RelId(64 * *word as u32 + bit))
                    .into_iter()
                    .flatten()
                {
                    self.agenda.block(*stage, empty >> bit & 1 == 1);
                }
            }
        }
    }
}

/// One tick of a region. Events are named by their position in the region.
struct Step<'a, 't> {
    operator: &'a mut RegionOperator,
    plan: &'a Plan,
    region: &'a Region,
    /// Without it, the rows of events are in the node's state.
    generated: Option<&'t mut dyn compiled::Region<'t>>,
    tables: &'t Tables<'t>,
    mode: Mode,
    interpreted: &'a mut BTreeMap<RuleId, u64>,
}

impl<'t> Step<'_, 't> {
    fn receive(&mut self, inputs: &'t [Events]) {
        for rows in inputs
            .iter()
            .flat_map(|batch| batch.chunk_by(|a, b| a.0 == b.0))
        {
            let Some(event) = rows.first().and_then(|(rel, _)| self.region.position(*rel)) else {
                continue;
            };
            match self.generated.as_mut().map(|region| region.event(event)) {
                Some(to) => rows
                    .iter()
                    .for_each(|(_, row)| to.add(row.as_bytes(), self.tables)),
                None => rows
                    .iter()
                    .for_each(|(rel, row)| _ = self.plan.state.add_event(*rel, row.as_bytes())),
            }
            self.wake(event);
        }
        let mut filled = take(&mut self.operator.filled);
        filled
            .iter_mut()
            .for_each(|(event, received)| *received = self.len(*event));
        self.operator.filled = filled;
    }

    fn run(&mut self, out: &mut Effects<'_>) -> Result<(), Stopped> {
        if self.plan.state.flows().has_off() {
            // A rule that reads an unavailable view must fail even if it cannot match.
            return (0..self.region.calls.len()).try_for_each(|stage| self.run_stage(stage, out));
        }
        while let Some(stage) = self.operator.agenda.pop() {
            self.run_stage(stage, out)?;
        }
        Ok(())
    }

    #[inline(always)]
    fn run_stage(&mut self, at: usize, out: &mut Effects<'_>) -> Result<(), Stopped> {
        let Some((&Call { rule, head }, stage)) =
            self.region.calls.get(at).zip(self.region.stages.get(at))
        else {
            return Ok(());
        };
        if self.mode == Mode::ReplicatedOnly && !self.is_replicated(rule) {
            return Ok(());
        }
        let (mark, firings) = (out.mark(), out.firings.len());
        match self
            .generated
            .as_mut()
            .map(|region| region.run(at, rule, self.tables, out))
        {
            Some(Some(())) => out.fired(rule.0, self.tables.take_fired()),
            Some(None)
                if self.tables.rows_left().is_none() || self.mode == Mode::CountGenerated =>
            {
                return Err((rule, Stop::Limit));
            }
            Some(None) => {
                out.truncate(mark);
                self.interpret_abandoned(stage, out)?;
            }
            None => self.operator.interpreter.run(self.plan, stage, out)?,
        }
        match head {
            _ if out.firings.len() == firings => {}
            Derives::Nothing => {}
            Derives::Event(event) => self.wake(event as usize),
            Derives::Stratum => {
                for event in stage
                    .derives
                    .iter()
                    .filter_map(|rel| self.region.position(*rel))
                {
                    if self.len(event) > 0 {
                        self.wake(event);
                    }
                }
            }
        }
        Ok(())
    }

    #[cold]
    fn is_replicated(&self, rule: RuleId) -> bool {
        let rule = self.plan.state.program.rules.get(rule.0 as usize);
        rule.is_some_and(|rule| self.plan.regions.replicated.contains(&rule.head.rel))
    }

    /// Interprets a stage on a copy of its input. The rows that generated code has already derived remain valid.
    #[cold]
    fn interpret_abandoned(&mut self, stage: &Stage, out: &mut Effects<'_>) -> Result<(), Stopped> {
        let (state, region, tables) = (&*self.plan.state, self.region, self.tables);
        *self.interpreted.entry(stage.rule).or_default() += 1;
        tables.take_fired();
        for (event, received) in self.operator.filled.clone() {
            let rel = self.relation(event);
            if stage.reads.contains(&rel) {
                let rows = if stage.derives.contains(&rel) {
                    received
                } else {
                    self.len(event)
                };
                (0..rows).for_each(|at| _ = state.add_event(rel, self.row(event, at).as_bytes()));
            }
        }
        self.operator.interpreter.run(self.plan, stage, out)?;
        for (event, rows) in stage
            .derives
            .iter()
            .filter_map(|rel| region.position(*rel).zip(state.event(*rel)))
        {
            if let Some(to) = self.generated.as_mut().map(|region| region.event(event)) {
                rows.rows()
                    .iter()
                    .for_each(|row| to.add(tables.pack(row), tables));
            }
        }
        state.clear_event_rows();
        Ok(())
    }

    /// Tells the agenda about an event's new rows.
    fn wake(&mut self, event: usize) {
        let Some(waiting) = self.region.conditions.events.get(event) else {
            return;
        };
        let (rel, to) = (
            self.relation(event),
            if waiting.values.is_empty() {
                1
            } else {
                self.len(event)
            },
        );
        let RegionOperator {
            agenda,
            seen,
            filled,
            ..
        } = self.operator;
        let from = seen
            .get_mut(event)
            .map_or(0, |seen| std::mem::replace(seen, to));
        if from == 0 {
            filled.push((event, 0));
            agenda.meet(&waiting.any_row);
        }
        if waiting.values.is_empty() {
            return;
        }
        if let Some(region) = &self.generated {
            region.examine(event, from, agenda);
        } else if let Some(rows) = self.plan.state.event(rel) {
            for (column, values) in &waiting.values {
                let met = (from..to).filter_map(|at| values.get(rows.columns(at).get(*column)));
                met.for_each(|stages| agenda.meet(stages));
            }
        }
    }

    /// Fills the batches for later regions and for Effects.
    fn pass_on(&mut self, captured: &BTreeSet<RelId>, effects: &Effects<'_>, outbox: &mut Outbox) {
        let filled = take(&mut self.operator.filled);
        for &(event, received) in &filled {
            let rel = self.relation(event);
            let readers = self.plan.regions.readers(rel).after(self.operator.number);
            let is_observed = self.plan.observed.contains(&rel) || captured.contains(&rel);
            if is_observed || !readers.is_empty() {
                for row in (received..self.len(event)).map(|at| self.row(event, at)) {
                    outbox
                        .effects
                        .rows
                        .extend(is_observed.then(|| (rel, Action::Emit, row.clone())));
                    outbox.route(rel, row, readers);
                }
            }
        }
        self.operator.filled = filled;
        let owned =
            |&(rel, action, row): &(_, _, &[u8])| (rel, action, Row::from_bytes(row.to_vec()));
        outbox
            .effects
            .rows
            .extend(effects.passed_on.iter().map(owned));
        outbox.effects.writes.extend(&effects.changes);
    }

    fn relation(&self, event: usize) -> RelId {
        self.region
            .events
            .get(event)
            .copied()
            .unwrap_or(RelId(u32::MAX))
    }

    fn len(&mut self, event: usize) -> usize {
        match &mut self.generated {
            Some(region) => region.event(event).count(),
            None => self.plan.state.event_count(self.relation(event)),
        }
    }

    fn row(&mut self, event: usize, at: usize) -> Row {
        let bytes = match &mut self.generated {
            Some(region) => Some(region.event(event).packed(at, self.tables).to_vec()),
            None => self
                .plan
                .state
                .event(self.relation(event))
                .map(|rows| rows.rows().get(at).to_vec()),
        };
        Row::from_bytes(bytes.unwrap_or_default())
    }
}
