//! Runs the generated rules that ship beside a test's program, and requires equal results from both.
//!
//! A test's program is a part of the NameNode's with additions, such as invariants, so it is interpreted. The shipped
//! program gets its facts and inputs, and skips the rules whose names it lacks. A program in which a test has edited a
//! rule file runs alone.

use boomfs_namenode::rules;
use boomfs_rules::RULES;
use overlog::Row;
use overlog::api::{Options, Output, RunError, Time};
use overlog::compiled::{Effects, Event, Region, Rules, StageAgenda, Tables};
use overlog::ir::{Program, RelId, RuleId};
use overlog::node::{Node, Planned};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, LazyLock};

static SHIPPED: LazyLock<Program> = LazyLock::new(|| rules::program().unwrap());

/// The generated rules, without those that are marked.
struct Without(&'static [bool]);

impl Rules for Without {
    fn fingerprint(&self) -> u64 {
        RULES.fingerprint()
    }

    fn region<'t>(&self, number: usize, tables: &'t Tables<'_>) -> Option<&'t mut dyn Region<'t>> {
        Some(
            tables
                .arena
                .alloc(RegionWithout(RULES.region(number, tables).unwrap(), self.0)),
        )
    }
}

struct RegionWithout<'t>(&'t mut dyn Region<'t>, &'static [bool]);

impl<'t> Region<'t> for RegionWithout<'t> {
    fn event(&mut self, event: usize) -> &mut dyn Event<'t> {
        self.0.event(event)
    }

    fn examine(&self, event: usize, from: usize, agenda: &mut StageAgenda) {
        self.0.examine(event, from, agenda);
    }

    fn run(
        &mut self,
        stage: usize,
        rule: RuleId,
        tables: &'t Tables<'_>,
        effects: &mut Effects<'_>,
    ) -> Option<()> {
        match self.1[rule.0 as usize] {
            true => Some(()),
            false => self.0.run(stage, rule, tables, effects),
        }
    }
}

/// The plans of a test's program and of the shipped one.
#[derive(Clone)]
pub(crate) struct Plans {
    test: Planned,
    shipped: Option<Planned>,
    /// For each relation of the test's program, the shipped one of that name.
    relations: Arc<[Option<RelId>]>,
}

impl Plans {
    pub(crate) fn new(program: Arc<Program>) -> Result<Plans, RunError> {
        let relations: Arc<[_]> = program
            .relations
            .iter()
            .map(|relation| SHIPPED.find(&relation.name))
            .collect();
        let files = BTreeMap::from_iter(rules::FILES.iter().copied());
        let is_unedited = program.sources.iter().all(|source| {
            files
                .get(&*source.name)
                .is_none_or(|text| **text == *source.text)
        });
        let shipped = is_unedited.then(|| {
            let names = BTreeSet::from_iter(program.rules.iter().map(|rule| &rule.name));
            let skipped = SHIPPED.rules.iter().map(|rule| !names.contains(&rule.name));
            let mut shipped = SHIPPED.clone();
            shipped.facts.clone_from(&program.facts);
            for fact in &mut shipped.facts {
                fact.rel = relations[fact.rel.0 as usize].unwrap();
            }
            let planned = Planned::new(Arc::new(shipped))
                .unwrap()
                .compiled(Box::leak(Box::new(Without(Vec::leak(skipped.collect())))));
            assert!(planned.is_compiled());
            planned
        });
        Ok(Plans {
            test: Planned::new(program)?,
            shipped,
            relations,
        })
    }

    pub(crate) fn program(&self) -> &Arc<Program> {
        self.test.program()
    }

    pub(crate) fn runs_generated_rules(&self) -> bool {
        self.shipped.is_some()
    }

    fn shipped_relation(&self, rel: RelId) -> Option<RelId> {
        self.relations[rel.0 as usize]
    }
}

/// A node of each program. Queries go to that of the test.
pub(crate) struct Lockstep {
    plans: Plans,
    test: Node,
    shipped: Option<Node>,
}

impl Lockstep {
    pub(crate) fn of(plans: &Plans, mut options: Options) -> Result<Lockstep, RunError> {
        let mut test = Node::of(&plans.test, options.clone())?;
        // A NameNode would apply a slot of any cost, so tests require that it stays within the row limit.
        test.limit_replicated_runs(true);
        for rel in &mut options.observe {
            *rel = plans.shipped_relation(*rel).unwrap_or(*rel);
        }
        let shipped = plans
            .shipped
            .as_ref()
            .map(|planned| Node::of(planned, options))
            .transpose()?;
        Ok(Lockstep {
            plans: plans.clone(),
            test,
            shipped,
        })
    }

    fn shipped_with(&mut self, rel: RelId) -> Option<(&mut Node, RelId)> {
        self.shipped.as_mut().zip(self.plans.shipped_relation(rel))
    }

    pub(crate) fn restore(&mut self, rel: RelId, rows: Vec<Row>) -> Result<(), RunError> {
        if let Some((shipped, rel)) = self.shipped_with(rel) {
            shipped.restore(rel, rows.clone())?;
        }
        self.test.restore(rel, rows)
    }

    /// Adds a row to a table between runs.
    pub(crate) fn insert(&mut self, rel: RelId, row: Row) {
        if let Some((shipped, rel)) = self.shipped_with(rel) {
            shipped.change(&[(rel, row.clone(), true)]);
        }
        self.test.change(&[(rel, row, true)]);
    }

    pub(crate) fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String> {
        let rows = self.test.rows(rel);
        if let Some((shipped, rel)) = self.shipped_with(rel) {
            assert_eq!(
                shipped.rows(rel),
                rows,
                "{} under the generated rules",
                SHIPPED.relation(rel).name
            );
        }
        rows
    }

    pub(crate) fn start(&mut self, new: bool, time: Time) -> Result<Output, RunError> {
        let output = self.test.start(new, time)?;
        self.compare(&output, |shipped, _| shipped.start(new, time));
        Ok(output)
    }

    pub(crate) fn run(
        &mut self,
        inputs: Vec<(RelId, Row)>,
        time: Time,
    ) -> Result<Output, RunError> {
        let output = self.test.run(inputs.clone(), time)?;
        self.compare(&output, |shipped, plans| {
            let translate = |(rel, row)| (plans.shipped_relation(rel).unwrap(), row);
            shipped.run(inputs.into_iter().map(translate).collect(), time)
        });
        Ok(output)
    }

    fn compare(
        &mut self,
        expected: &Output,
        run: impl FnOnce(&mut Node, &Plans) -> Result<Output, RunError>,
    ) {
        let Some(shipped) = &mut self.shipped else {
            return;
        };
        let output = run(shipped, &self.plans).unwrap();
        assert_eq!(
            (&output.errors, &output.conflicts),
            (&expected.errors, &expected.conflicts)
        );
        assert_eq!(
            shipped.given_up(),
            BTreeMap::new(),
            "generated rules fell back to the interpreter"
        );
        assert_eq!(
            effects(&SHIPPED, &output),
            effects(self.plans.program(), expected),
            "the generated rules differ"
        );
    }
}

fn effects<'a>(program: &'a Program, output: &'a Output) -> Vec<(&'static str, &'a str, &'a Row)> {
    let changes = output.changes.iter().map(|change| {
        (
            if change.insert { "insert" } else { "delete" },
            change.rel,
            &change.row,
        )
    });
    let messages = output
        .messages
        .iter()
        .map(|message| ("send", message.rel, &message.row));
    let observed = output.observed.iter().map(|(rel, row)| ("emit", *rel, row));
    let all = changes.chain(messages).chain(observed);
    let mut all = Vec::from_iter(
        all.map(|(what, rel, row)| (what, program.relation(rel).name.as_str(), row)),
    );
    all.sort_unstable();
    all
}

impl Deref for Lockstep {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.test
    }
}

impl DerefMut for Lockstep {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.test
    }
}

#[test]
#[should_panic(expected = "the generated rules differ")]
fn a_rule_that_only_one_side_runs_is_detected() {
    let mut program = Program::clone(&crate::driver::program());
    let rule = program
        .rules
        .iter_mut()
        .find(|rule| rule.name == "batch_advances_log_clock");
    rule.unwrap().name.push_str("_renamed");
    crate::driver::Driver::running(Arc::new(program)).configured(1);
}
