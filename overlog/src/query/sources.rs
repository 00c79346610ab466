//! Finds the stored relations and events that a query depends on, and takes their snapshots.

use super::context::Snapshots;
use super::paths::Tree;
use crate::engine::interpreter::World;
use crate::engine::state::State;
use crate::ir::{Program, RelId, RelKind};
use crate::plan::graph::{reads, rules_by_view, through};
use std::collections::BTreeSet;

/// Recent changes of a table that are cheap enough to copy for each tick.
const FEW_CHANGES: usize = 64;

#[derive(Default)]
pub(super) struct Sources {
    /// The tables and kept views that the query reads.
    pub read: BTreeSet<RelId>,
    /// The relations whose changes can affect it.
    pub watched: BTreeSet<RelId>,
    /// Its events, edges included.
    pub events: BTreeSet<RelId>,
    /// Each edge with its relation, and 1 for insertions or -1 for deletions.
    pub edges: Vec<(RelId, RelId, i64)>,
    /// The same for the edges of on-demand views, which the subscription must maintain itself.
    pub view_edges: Vec<(RelId, RelId, i64)>,
    /// `sys_tick`, if it is read.
    pub tick: Option<RelId>,
    /// The branches of the tree, if paths are read. Their changes do not matter.
    branches: Option<RelId>,
    /// The tables behind its kept views, which may lag.
    behind: Vec<RelId>,
}

impl Sources {
    /// The sources of some relations.
    pub(crate) fn of(program: &Program, mut left: BTreeSet<RelId>, tree: Option<&Tree>) -> Sources {
        let mut rules = rules_by_view(program);
        let mut sources = Sources::default();
        while let Some(rel) = left.pop_first() {
            match program.relation(rel).kind {
                RelKind::Table(_) | RelKind::View { kept: true, .. } => sources.read.extend([rel]),
                RelKind::View { .. } => {
                    let own = rules.remove(&rel).unwrap_or_default();
                    own.iter().for_each(|rule| reads(&rule.body, &mut left));
                }
                RelKind::Event { .. } => sources.events.extend([rel]),
                RelKind::Edge { of, insert } => {
                    let edge = (rel, of, if insert { 1 } else { -1 });
                    match (sources.events.insert(rel), &program.relation(of).kind) {
                        (false, _) => {}
                        (true, RelKind::View { kept: false, .. }) => {
                            sources.view_edges.push(edge);
                            left.insert(of);
                        }
                        (true, _) => sources.edges.push(edge),
                    }
                }
                RelKind::Tick => sources.tick = Some(rel),
            }
            if let Some(tree) = tree.filter(|tree| tree.paths == rel) {
                sources.branches = Some(tree.branches);
            }
        }
        let direct = sources
            .read
            .iter()
            .copied()
            .chain(sources.edges.iter().map(|(_, of, _)| *of));
        let behind = through(
            program,
            direct
                .clone()
                .filter(|rel| program.relation(*rel).is_view())
                .collect(),
        );
        sources.behind = behind
            .into_iter()
            .filter(|rel| program.relation(*rel).is_table())
            .collect();
        sources.watched = direct.chain(sources.behind.iter().copied()).collect();
        sources
    }

    /// The events that are not edges.
    pub(crate) fn derived_events(&self) -> impl Iterator<Item = RelId> {
        self.events.iter().copied().filter(|rel| {
            self.edges
                .iter()
                .chain(&self.view_edges)
                .all(|(edge, ..)| edge != rel)
        })
    }

    pub(crate) fn catch_up(&self, state: &State) {
        state.catch_up_with(&self.behind);
    }

    /// Turns recent changes into batches where they are many. Snapshots share batches, but copy recent changes.
    pub(crate) fn compact(&self, state: &State) {
        let has_many = |rel: &RelId| {
            state
                .indexes()
                .of(*rel)
                .iter()
                .any(|id| state.snapshot(*id).recent.rows() > FEW_CHANGES)
        };
        state.catch_up_with(
            &self
                .read
                .iter()
                .chain(&self.branches)
                .copied()
                .filter(has_many)
                .collect::<Vec<_>>(),
        );
    }

    pub(crate) fn snapshots(&self, state: &State) -> Snapshots {
        self.catch_up(state);
        let of = |rel: &RelId| {
            (
                *rel,
                state
                    .indexes()
                    .of(*rel)
                    .iter()
                    .map(|id| state.snapshot(*id))
                    .collect(),
            )
        };
        self.read.iter().chain(&self.branches).map(of).collect()
    }

    /// Fails if a kept view among the sources has not converged.
    pub(crate) fn check(&self, state: &State) -> Result<(), String> {
        let flows = state.flows();
        self.watched
            .iter()
            .find_map(|rel| flows.off().get(rel))
            .map_or(Ok(()), |why| Err(why.clone()))
    }
}
