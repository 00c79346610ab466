//! Maps events to the rules that they trigger. A program's schedule is computed once.

use crate::api::RunError;
use crate::ir::{Action, Atom, HeadArg, Program, RelId, RelKind, Rule, RuleId, Term, VarId};
use crate::plan::indexes::{Need, used_columns};
use crate::plan::joins::join_needs;
use crate::plan::operands::bound_columns;
use crate::plan::order::{self, order_terms};
use crate::plan::triggers::Triggers;
use crate::plan::{EventRule, Indexes, Planner, Strata, graph, guards, lag};
use crate::visit::atom_vars;
use std::collections::{BTreeMap, BTreeSet};

/// The planned event rules of a program.
pub struct Schedule {
    pub plans: Vec<EventRule>,
    pub triggers: Triggers,
    pub strata: Strata,
    /// Columns of the events' hash indexes.
    pub event_indexes: BTreeMap<RelId, Vec<Vec<usize>>>,
    /// The event columns whose distinct values are tracked for guards.
    pub noted: BTreeMap<RelId, Vec<usize>>,
    /// For each table or view, the change events that rules read, and whether each reports insertions.
    pub edges: BTreeMap<RelId, Vec<(RelId, bool)>>,
    /// For each of those events, the tables that each of its readers needs rows of.
    pub edge_tables: BTreeMap<RelId, BTreeSet<Vec<RelId>>>,
    /// Kept views that are invariants.
    pub invariants: Vec<(RelId, String)>,
    /// Set only if a rule reads this event.
    pub sys_error: Option<RelId>,
    /// Set only if a rule reads this event.
    pub sys_conflict: Option<RelId>,
    /// Set only if a rule reads this event.
    pub sys_violation: Option<RelId>,
    /// `sys_violation` itself, read or not.
    pub violation_event: Option<RelId>,
}

impl Schedule {
    /// Plans all event rules and chooses the arrangements.
    pub fn new(program: &Program) -> Result<(Schedule, Indexes), RunError> {
        let indexes = indexes(program)?;
        let strata = graph::event_strata(program);
        let mut event_indexes = BTreeMap::new();
        let mut noted = BTreeMap::new();
        let mut planner = Planner {
            program,
            indexes: &indexes,
            event_indexes: &mut event_indexes,
            noted: &mut noted,
            late: &lag::late_views(program),
        };
        let mut plans: Vec<EventRule> = Vec::new();
        let mut of_component = vec![Vec::new(); strata.components.len()];
        for (id, rule) in event_rules(program) {
            let plan = planner.event_rule(id, rule)?;
            if plan.events.is_empty() {
                return Err(RunError::plan(&rule.name, "no event triggers it"));
            }
            let at = plans.len();
            if rule.head.action == Action::Emit
                && let Some(list) = strata
                    .of
                    .get(&rule.head.rel)
                    .and_then(|c| of_component.get_mut(*c))
            {
                list.push(at);
            }
            plans.push(plan);
        }
        let read = graph::read_by(&program.rules);
        let sys = |name: &str| program.find(name).filter(|r| read.contains(r));
        let schedule = Schedule {
            triggers: Triggers::new(&plans, &strata, &of_component),
            plans,
            strata,
            event_indexes,
            noted,
            edges: edges(program, &read),
            edge_tables: edge_tables(program),
            invariants: invariants(program),
            sys_error: sys("sys_error"),
            sys_conflict: sys("sys_conflict"),
            sys_violation: sys("sys_violation"),
            violation_event: program.find("sys_violation"),
        };
        Ok((schedule, indexes))
    }

    /// One of `plans`, with its rule.
    pub(crate) fn rule<'a>(
        &'a self,
        program: &'a Program,
        at: usize,
    ) -> Option<(&'a EventRule, &'a Rule)> {
        let plan = self.plans.get(at)?;
        Some((plan, program.rules.get(plan.rule.0 as usize)?))
    }

    /// The events of a stratum.
    pub fn members(&self, component: usize) -> &[RelId] {
        self.strata
            .components
            .get(component)
            .map_or(&[], Vec::as_slice)
    }
}

fn event_rules(program: &Program) -> impl Iterator<Item = (RuleId, &Rule)> {
    program
        .rules
        .iter()
        .enumerate()
        .filter(|(_, r)| r.head.action != Action::Derive)
        .filter_map(|(i, r)| Some((RuleId(u32::try_from(i).ok()?), r)))
}

fn edges(program: &Program, read: &BTreeSet<RelId>) -> BTreeMap<RelId, Vec<(RelId, bool)>> {
    let mut edges: BTreeMap<RelId, Vec<(RelId, bool)>> = BTreeMap::new();
    for rel in read {
        if let RelKind::Edge { of, insert } = program.relation(*rel).kind {
            edges.entry(of).or_default().push((*rel, insert));
        }
    }
    edges
}

fn edge_tables(program: &Program) -> BTreeMap<RelId, BTreeSet<Vec<RelId>>> {
    let mut all: BTreeMap<RelId, BTreeSet<Vec<RelId>>> = BTreeMap::new();
    for rule in &program.rules {
        let mut read = graph::read_by([rule]);
        read.retain(|rel| matches!(program.relation(*rel).kind, RelKind::Edge { .. }));
        for edge in read {
            let tables = guards::tables(program, rule);
            all.entry(edge).or_default().insert(tables);
        }
    }
    all
}

fn invariants(program: &Program) -> Vec<(RelId, String)> {
    let all = program.all_relations();
    all.filter(|(_, r)| matches!(r.kind, RelKind::View { invariant, .. } if invariant))
        .map(|(rel, r)| (rel, r.name.clone()))
        .collect()
}

/// The access patterns of each relation, with the columns that they read.
type Needs = BTreeMap<RelId, BTreeMap<Need, BTreeSet<usize>>>;

fn add(needs: &mut Needs, rel: RelId, need: Need, read: impl IntoIterator<Item = usize>) {
    let of_relation = needs.entry(rel).or_default();
    of_relation.entry(need).or_default().extend(read);
}

fn indexes(program: &Program) -> Result<Indexes, RunError> {
    let needs = needs(program)?;
    let patterns = needs.iter();
    let patterns = patterns.map(|(rel, uses)| (*rel, uses.keys().cloned().collect()));
    let mut indexes = Indexes::choose(program, &patterns.collect());
    for (rel, uses) in &needs {
        let relation = program.relation(*rel);
        if relation.is_table() {
            indexes.narrow((*rel, relation), uses);
        }
    }
    Ok(indexes)
}

/// The access patterns of all rules.
fn needs(program: &Program) -> Result<Needs, RunError> {
    let mut needs = Needs::new();
    for (_, rule) in event_rules(program) {
        for (at, atom) in order::positive_events(program, &rule.body) {
            let mut bound = atom_vars(atom).collect();
            let rest = order::other_terms(&rule.body, at);
            note(program, rule, &rest, &mut bound, &mut needs)?;
            note_delete(rule, &mut needs);
        }
    }
    for rule in program.view_rules() {
        if program.relation(rule.head.rel).is_lazy() {
            // Lookups in on-demand views usually bind one column, so plan for each.
            for arg in &rule.head.args {
                let HeadArg::Expr(crate::ir::Expr::Var(v)) = arg else {
                    continue;
                };
                let terms: Vec<&Term> = rule.body.iter().collect();
                note(program, rule, &terms, &mut BTreeSet::from([*v]), &mut needs)?;
            }
        }
    }
    let kept = |rel| program.relation(rel).is_kept();
    join_needs(program, kept, &mut |rel, known| {
        let need = Need {
            known,
            ranged: None,
            join: true,
        };
        add(
            &mut needs,
            rel,
            need,
            0..program.relation(rel).columns.len(),
        );
    });
    Ok(needs)
}

fn note(
    program: &Program,
    rule: &Rule,
    terms: &[&Term],
    bound: &mut BTreeSet<VarId>,
    needs: &mut Needs,
) -> Result<(), RunError> {
    let ordered = order_terms(program, &Indexes::default(), terms, bound)
        .map_err(|reason| RunError::plan(&rule.name, reason))?;
    for term in ordered {
        match term {
            Term::Atom(a) | Term::Not(a) => note_atom(program, a, bound, terms, needs),
            Term::Agg { body, .. } => {
                let terms = Vec::from_iter(body);
                note(program, rule, &terms, &mut bound.clone(), needs)?;
            }
            _ => {}
        }
        order::binds(term, bound);
    }
    Ok(())
}

fn note_atom(
    program: &Program,
    atom: &Atom,
    bound: &BTreeSet<VarId>,
    all: &[&Term],
    needs: &mut Needs,
) {
    let known = bound_columns(atom, bound);
    let ranged = order::ranged_column(atom, bound, all);
    if program.relation(atom.rel).is_arranged() && (!known.is_empty() || ranged.is_some()) {
        let need = Need {
            known,
            ranged,
            join: false,
        };
        add(needs, atom.rel, need, used_columns(atom));
    }
}

fn note_delete(rule: &Rule, needs: &mut Needs) {
    if rule.head.action != Action::Delete {
        return;
    }
    let known: BTreeSet<usize> = rule
        .head
        .args
        .iter()
        .enumerate()
        .filter(|(_, a)| matches!(a, HeadArg::Expr(_)))
        .map(|(c, _)| c)
        .collect();
    if !known.is_empty() {
        let need = Need {
            known,
            ranged: None,
            join: false,
        };
        add(needs, rule.head.rel, need, 0..rule.head.args.len());
    }
}
