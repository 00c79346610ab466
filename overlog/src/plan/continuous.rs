//! Plans a query whose result a dataflow keeps up to date.

use crate::Prepared;
use crate::ir::{Action, Program, RelId, RelKind, TableClass};
use crate::plan::graph::{through, view_strata};
use crate::plan::projections::{Projection, narrow};
use crate::plan::{dataflows, windows};
use std::collections::{BTreeMap, BTreeSet};

/// A continuous query, ready to be built on every worker.
pub struct Plan {
    pub(crate) program: Program,
    pub(crate) result: RelId,
    /// The views in the order of their dependencies, and whether each group is recursive.
    pub(crate) components: Vec<(Vec<RelId>, bool)>,
    pub(crate) projections: BTreeMap<RelId, Projection>,
    pub(crate) inputs: BTreeMap<RelId, String>,
    pub(crate) sets: BTreeSet<RelId>,
}

impl Plan {
    /// Plans a query. Tables and the views in `stored` are inputs. The rules of the views in `sets` must derive no row twice.
    ///
    /// If the query still calls `now()`, its time advances with the dataflow's timestamps.
    ///
    /// # Errors
    /// The query uses `now()` other than in a comparison, or in a recursive rule.
    pub fn new(
        query: &Prepared,
        stored: &BTreeSet<RelId>,
        sets: BTreeSet<RelId>,
    ) -> Result<Plan, String> {
        let mut program = Program::clone(&query.program);
        for (rel, relation) in (0..).map(RelId).zip(&mut program.relations) {
            match &mut relation.kind {
                RelKind::View { .. } if stored.contains(&rel) => {
                    relation.kind = RelKind::Table(TableClass::Volatile);
                    relation.keys = (0..relation.columns.len()).collect();
                }
                RelKind::View { kept, .. } => *kept = false,
                _ => {}
            }
        }
        let result = dataflows::add_result(&mut program, &query.rule);
        let needed = through(&program, [result].into());
        program
            .rules
            .retain(|rule| rule.head.action == Action::Derive && needed.contains(&rule.head.rel));
        rewrite_windows(&mut program)?;
        let mut program = dataflows::rewrite(&program, &[result]);
        let (needed, strata) = (through(&program, [result].into()), view_strata(&program));
        let components = strata.components.into_iter().enumerate();
        let components =
            components.filter(|(_, members)| members.iter().any(|rel| needed.contains(rel)));
        let inputs = needed
            .iter()
            .filter(|rel| !program.relation(**rel).is_view());
        Ok(Plan {
            components: components
                .map(|(at, members)| (members, strata.recursive.contains(&at)))
                .collect(),
            inputs: inputs
                .map(|rel| (*rel, program.relation(*rel).name.clone()))
                .collect(),
            projections: narrow(&mut program),
            program,
            result,
            sets,
        })
    }

    /// The relations that the query reads, with their names.
    pub fn inputs(&self) -> &BTreeMap<RelId, String> {
        &self.inputs
    }
}

fn rewrite_windows(program: &mut Program) -> Result<(), String> {
    let (strata, mut rules) = (view_strata(program), std::mem::take(&mut program.rules));
    for rule in &mut rules {
        let has_window = windows::rewrite(program, rule).ok_or(windows::MISUSE)?;
        if has_window
            && strata
                .of
                .get(&rule.head.rel)
                .is_some_and(|at| strata.recursive.contains(at))
        {
            let view = &program.relation(rule.head.rel).name;
            return Err(format!(
                "{view} is recursive, so it cannot compare with now(); move the comparison into a helper"
            ));
        }
    }
    program.rules = rules;
    Ok(())
}
