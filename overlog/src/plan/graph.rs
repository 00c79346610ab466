//! Strata: the strongly connected components of the dependency graph, in topological order.

use crate::ir::{Action, Program, RelId, RelKind, Rule, TableClass, Term};
use crate::visit::atoms;
use std::collections::{BTreeMap, BTreeSet};

/// The strata of some relations.
#[derive(Clone, Debug, Default)]
pub struct Strata {
    /// Each component's relations, sorted; components in dependency order.
    pub components: Vec<Vec<RelId>>,
    /// The component of a relation.
    pub of: BTreeMap<RelId, usize>,
    /// Components that read themselves.
    pub recursive: BTreeSet<usize>,
}

/// All relations that a body reads, those in `notin` and nested bodies included.
pub fn reads(body: &[Term], out: &mut BTreeSet<RelId>) {
    for term in body {
        match term {
            Term::Atom(a) | Term::Not(a) => {
                out.insert(a.rel);
            }
            Term::Agg { body, .. } => reads(body, out),
            Term::Test(_) | Term::Assign(..) | Term::Unnest { .. } => {}
        }
    }
}

/// All relations that the bodies of some rules read.
pub(crate) fn read_by<'a>(rules: impl IntoIterator<Item = &'a Rule>) -> BTreeSet<RelId> {
    let mut read = BTreeSet::new();
    for rule in rules {
        reads(&rule.body, &mut read);
    }
    read
}

/// The relations that a body reads, directly or through views.
pub fn reads_through(program: &Program, body: &[Term]) -> BTreeSet<RelId> {
    let mut left = BTreeSet::new();
    reads(body, &mut left);
    through(program, left)
}

/// These relations and the transitive inputs of the views among them.
pub fn through(program: &Program, mut left: BTreeSet<RelId>) -> BTreeSet<RelId> {
    let mut all = BTreeSet::new();
    // Most bodies read no view, and need no index of the rules.
    let mut rules = None;
    while let Some(rel) = left.pop_first() {
        if all.insert(rel) && program.relation(rel).is_view() {
            let rules = rules.get_or_insert_with(|| rules_by_view(program));
            for rule in rules.get(&rel).into_iter().flatten() {
                reads(&rule.body, &mut left);
            }
        }
    }
    all
}

/// Each replicated table with its event.
fn replicated_tables(program: &Program) -> impl Iterator<Item = (RelId, RelId)> {
    let all = program.all_relations();
    all.filter_map(|(rel, relation)| match relation.kind {
        RelKind::Table(TableClass::Replicated { by }) => Some((rel, by)),
        _ => None,
    })
}

/// The events by which tables are replicated.
pub fn log_events(program: &Program) -> BTreeSet<RelId> {
    replicated_tables(program).map(|(_, by)| by).collect()
}

/// The replicated tables, and the relations between them and their log events.
pub fn replicated(program: &Program) -> BTreeSet<RelId> {
    let mut inputs = BTreeMap::<RelId, BTreeSet<RelId>>::new();
    for rule in &program.rules {
        reads(&rule.body, inputs.entry(rule.head.rel).or_default());
    }
    let (mut all, log) = (BTreeSet::new(), log_events(program));
    let mut left = Vec::from_iter(replicated_tables(program).map(|(table, _)| table));
    while let Some(rel) = left.pop() {
        if !log.contains(&rel) && all.insert(rel) {
            left.extend(inputs.get(&rel).into_iter().flatten());
        }
    }
    all
}

/// The rules of each view that has any.
pub(crate) fn rules_by_view(program: &Program) -> BTreeMap<RelId, Vec<&Rule>> {
    let mut rules = BTreeMap::<_, Vec<_>>::new();
    for rule in program.view_rules() {
        rules.entry(rule.head.rel).or_default().push(rule);
    }
    rules
}

/// The strata of events within a tick.
pub(crate) fn event_strata(program: &Program) -> Strata {
    strata(
        program,
        |rule| rule.head.action == Action::Emit,
        |rel| program.relation(rel).is_event(),
    )
}

/// Whether no event rule joins two events of its own stratum. The rows that such a rule reads depend on the order of
/// evaluation, so replicas could count them differently.
pub fn has_only_linear_event_recursion(program: &Program) -> bool {
    let strata = event_strata(program);
    let mut rules = program.rules.iter();
    rules.all(|rule| {
        let own = strata.of.get(&rule.head.rel);
        let recursive = atoms(&rule.body).filter(|atom| strata.of.get(&atom.rel) == own);
        rule.head.action != Action::Emit || recursive.count() <= 1
    })
}

pub(crate) fn view_strata(program: &Program) -> Strata {
    strata(
        program,
        |rule| rule.head.action == Action::Derive,
        |rel| program.relation(rel).is_view(),
    )
}

fn strata(
    program: &Program,
    derives: impl Fn(&Rule) -> bool,
    member: impl Fn(RelId) -> bool,
) -> Strata {
    let mut edges: BTreeMap<RelId, BTreeSet<RelId>> = BTreeMap::new();
    for (rel, _) in program.all_relations().filter(|(rel, _)| member(*rel)) {
        edges.entry(rel).or_default();
    }
    for rule in program.rules.iter().filter(|r| derives(r)) {
        let mut read = read_by([rule]);
        read.retain(|r| member(*r));
        edges.entry(rule.head.rel).or_default().extend(read);
    }
    components(&edges)
}

/// Tarjan's algorithm. It is iterative so that a large program cannot overflow the stack.
pub(crate) fn components(edges: &BTreeMap<RelId, BTreeSet<RelId>>) -> Strata {
    let mut strata = Strata::default();
    // The visited relations that have no component yet, and the position that each got in that stack.
    let (mut stack, mut positions) = (Vec::new(), BTreeMap::new());
    // For each relation on the path: its remaining targets, its position, and the lowest position that it reaches.
    let mut path = Vec::new();
    for root in edges.keys() {
        let mut next = Some(root);
        loop {
            let reached = match next {
                Some(rel) if strata.of.contains_key(rel) => None,
                Some(rel) => Some(*positions.entry(rel).or_insert_with(|| {
                    let position = stack.len();
                    stack.push(*rel);
                    path.push((edges.get(rel).into_iter().flatten(), position, position));
                    position
                })),
                None => path.pop().map(|(_, position, lowest)| {
                    if lowest == position {
                        add_component(&mut strata, stack.split_off(position), edges);
                    }
                    lowest
                }),
            };
            let Some((targets, _, lowest)) = path.last_mut() else {
                break;
            };
            *lowest = reached.map_or(*lowest, |position| position.min(*lowest));
            next = targets.next();
        }
    }
    strata
}

fn add_component(
    strata: &mut Strata,
    mut members: Vec<RelId>,
    edges: &BTreeMap<RelId, BTreeSet<RelId>>,
) {
    members.sort_unstable();
    let id = strata.components.len();
    strata.of.extend(members.iter().map(|member| (*member, id)));
    let mut read = members.iter().filter_map(|m| edges.get(m)).flatten();
    if read.any(|rel| strata.of.get(rel) == Some(&id)) {
        strata.recursive.insert(id);
    }
    strata.components.push(members);
}

/// The error message for views that did not converge.
pub fn restless(program: &Program, views: &BTreeSet<RelId>, max_rounds: u64) -> String {
    let names = |all: BTreeSet<&str>| all.into_iter().collect::<Vec<_>>().join(", ");
    let rules = program.view_rules().filter(|r| views.contains(&r.head.rel));
    format!(
        "view {} did not converge after {max_rounds} iterations (rules: {})",
        names(
            views
                .iter()
                .map(|v| program.relation(*v).name.as_str())
                .collect()
        ),
        names(rules.map(|rule| rule.name.as_str()).collect()),
    )
}
