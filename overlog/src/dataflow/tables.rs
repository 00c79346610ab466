//! The operator Tables, which adds a tick's changes to the arrangements, steps the views that cannot lag, and derives
//! the change events of the next tick.

use super::tick::{Context, Mode, Plan, append};
use crate::engine::state::Delta;
use crate::ir::{RelId, Rule};
use crate::plan::{graph, guards};

impl Context {
    pub(crate) fn change_tables(&mut self, plan: &Plan, deltas: Vec<Delta>) {
        let program = &plan.state.program;
        plan.state.flows_mut().change(&deltas);
        let (views, errors) = plan.state.flows_mut().take_view_changes();
        self.errors.extend(errors);
        for changes in [&deltas, &views]
            .into_iter()
            .flat_map(|all| all.chunk_by(|a, b| a.0 == b.0))
        {
            let edges = changes
                .first()
                .filter(|(rel, ..)| plan.with_edges.contains(rel))
                .and_then(|(rel, ..)| plan.schedule.edges.get(rel));
            for (edge, insert) in edges.into_iter().flatten() {
                if self.has_reader(plan, *edge) {
                    let rows = changes.iter().filter(|(.., inserted)| inserted == insert);
                    self.pending
                        .extend(rows.map(|(_, row, _)| (*edge, row.clone())));
                }
            }
            for (rel, row, inserted) in changes.iter().take_while(|_| !program.watches.is_empty()) {
                self.watch(program, *rel, if *inserted { 'a' } else { 'd' }, row);
            }
        }
        append(&mut self.changes, deltas);
    }

    /// A change event causes no tick while each rule that reads it lacks the rows of a table.
    fn has_reader(&self, plan: &Plan, edge: RelId) -> bool {
        let (program, flows) = (&plan.state.program, plan.state.flows());
        let is_replicated_reader = |rule: &Rule| {
            plan.regions.replicated.contains(&rule.head.rel)
                && graph::reads_through(program, &rule.body).contains(&edge)
                && !flows.any_is_empty(&guards::tables(program, rule))
        };
        let mut readers = plan.schedule.edge_tables.get(&edge).into_iter().flatten();
        readers.any(|tables| !flows.any_is_empty(tables))
            && (self.mode != Mode::ReplicatedOnly || program.rules.iter().any(is_replicated_reader))
    }
}
