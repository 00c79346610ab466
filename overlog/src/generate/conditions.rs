//! Chooses the conditions under which each stage of a tick runs (`compiled::Agenda`), and emits the code that reports them.

use super::plans::{Plans, add};
use super::types::{Ty, pattern};
use crate::ir::RelId;
use crate::plan::EventRule;
use crate::plan::guards::CONDITIONS;
use std::collections::{BTreeMap, BTreeSet};

/// Something that must hold for a rule to match.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    /// Some row of an event has one of these packed values in a column.
    HasValue(RelId, usize, BTreeSet<Vec<u8>>),
    HasRows(RelId),
}

/// A `compiled::Stages` under construction.
#[derive(Default)]
struct Stages(BTreeMap<usize, [u64; CONDITIONS]>);

impl Stages {
    fn insert(&mut self, stage: usize, condition: usize) {
        if let Some(word) = self.0.entry(stage / 64).or_default().get_mut(condition) {
            *word |= 1 << (stage % 64);
        }
    }

    fn code(&self) -> String {
        format!("&{:?}", Vec::from_iter(&self.0))
    }
}

/// The stages that wait for each event, and for each value in a column of an event.
pub(super) struct Conditions<'p> {
    plans: &'p Plans<'p>,
    /// The number of rules that read each event.
    readers: BTreeMap<RelId, usize>,
    by_event: BTreeMap<RelId, Stages>,
    by_value: BTreeMap<RelId, BTreeMap<usize, BTreeMap<Vec<u8>, Stages>>>,
}

impl<'p> Conditions<'p> {
    pub fn new(plans: &'p Plans<'p>) -> Conditions<'p> {
        let mut readers = BTreeMap::new();
        for rel in plans.schedule.plans.iter().flat_map(|plan| &plan.events) {
            *readers.entry(*rel).or_default() += 1;
        }
        Conditions {
            plans,
            readers,
            by_event: BTreeMap::new(),
            by_value: BTreeMap::new(),
        }
    }

    /// A rule's conditions, those that are likely to be rare first: values, and then the events with few readers.
    fn of(&self, plan: &EventRule) -> Vec<Condition> {
        let Plans {
            program, schedule, ..
        } = self.plans;
        let (mut all, mut events) = (Vec::new(), BTreeSet::from_iter(&plan.events));
        for guard in &plan.guards {
            if let Some(values) = guard.values(&program.functions)
                && let Some(columns) = schedule.noted.get(&guard.rel)
                && let Some(column) = columns.get(guard.at)
                && matches!(self.plans.column(guard.rel, *column), Ty::Packed(_))
            {
                all.push(Condition::HasValue(guard.rel, *column, values));
                events.remove(&guard.rel);
            }
        }
        let mut events = Vec::from_iter(events);
        events.sort_by_key(|rel| self.readers.get(*rel));
        all.extend(events.into_iter().copied().map(Condition::HasRows));
        all
    }

    /// The number of rules that read an event. One with few readers is likely to be rare.
    pub fn readers(&self, event: RelId) -> usize {
        self.readers.get(&event).copied().unwrap_or_default()
    }

    /// The events of a rule that may be empty although its stage runs.
    pub fn unchecked(&self, plan: &EventRule) -> Vec<RelId> {
        let (all, mut events) = (self.of(plan), plan.events.clone());
        for Condition::HasValue(rel, ..) | Condition::HasRows(rel) in all.iter().take(CONDITIONS) {
            events.retain(|event| event != rel);
        }
        events
    }

    /// Adds a stage that consists of one rule.
    pub fn add_rule(&mut self, stage: usize, plan: &EventRule) {
        let all = self.of(plan);
        for (at, condition) in (0..CONDITIONS).zip(all.iter().cycle()) {
            self.insert(stage, at, condition);
        }
    }

    /// Adds a rule to a recursive stage, which runs if the first condition of any of its rules is met.
    pub fn add_recursive(&mut self, stage: usize, plan: &EventRule) {
        if let Some(condition) = self.of(plan).first() {
            (0..CONDITIONS).for_each(|at| self.insert(stage, at, condition));
        }
    }

    fn insert(&mut self, stage: usize, at: usize, condition: &Condition) {
        match condition {
            Condition::HasRows(rel) => self.by_event.entry(*rel).or_default().insert(stage, at),
            Condition::HasValue(rel, column, values) => {
                let columns = self.by_value.entry(*rel).or_default();
                let known = columns.entry(*column).or_default();
                for value in values {
                    known.entry(value.clone()).or_default().insert(stage, at);
                }
            }
        }
    }

    /// Emits `Events::wake`, which runs after a rule has added rows to an event.
    pub fn emit(&self, out: &mut String) {
        let stages = |(rel, _)| self.by_event.get(&rel).map(Stages::code);
        let stages = self.plans.relations().map(stages);
        let stages = Vec::from_iter(stages.map(|code| code.unwrap_or_else(|| "&[]".into())));
        let mut calls = String::new();
        for (slot, (RelId(rel), columns)) in self.by_value.iter().enumerate() {
            add(
                &mut calls,
                format_args!("            {rel} => values{rel}(self),\n"),
            );
            let matches: String = columns.iter().map(match_column).collect();
            add(
                out,
                format_args!(
                    "
#[inline(never)]
fn values{rel}(e: &mut Events<'_>) {{
    let from = std::mem::replace(&mut e.examined.0[{slot}], e.r{rel}.len());
    for r in e.r{rel}.part(from, e.r{rel}.len()) {{
{matches}    }}
}}
"
                ),
            );
        }
        let (slots, relations, stages) = (self.by_value.len(), stages.len(), stages.join(", "));
        add(
            out,
            format_args!(
                "
/// For each event whose values are conditions, the number of rows that have been examined.
struct Examined([usize; {slots}]);

impl Default for Examined {{
    fn default() -> Self {{ Examined([0; {slots}]) }}
}}

/// For each relation, the stages that need it to have rows.
static WAKES: [&Stages; {relations}] = [{stages}];

impl Events<'_> {{
    #[inline(never)]
    fn wake(&mut self, rel: usize) {{
        self.agenda.fill(rel, WAKES[rel]);
        match rel {{
{calls}            _ => {{}}
        }}
    }}
}}
"
            ),
        );
    }
}

fn match_column((column, values): (&usize, &BTreeMap<Vec<u8>, Stages>)) -> String {
    let arm = |(value, stages): (&Vec<u8>, &Stages)| {
        let (value, stages) = (pattern(value), stages.code());
        format!("            {value} => e.agenda.meet({stages}),\n")
    };
    let arms: String = values.iter().map(arm).collect();
    format!("        match r.c{column} {{\n{arms}            _ => {{}}\n        }}\n")
}
