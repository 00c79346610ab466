//! A program prepared for evaluation: rules in dependency order, and terms in binding order.

use crate::error::{Result, located};
use overlog::diag::code;
use overlog::ir::{Action, Arg, Expr, Program, RelId, RelKind, Rule, RuleId, Term, VarId};
use overlog::semantics::{Component, components, reads};
use std::collections::BTreeSet;

pub(crate) struct Rules {
    pub(crate) program: Program,
    /// The views that rules, invariants or the host read.
    pub(super) views: Vec<Component>,
    /// The derived events, each with the events that can trigger its rules. `None` if a rule needs no trigger.
    pub(super) events: Vec<(Component, Option<Vec<RelId>>)>,
    /// The indexes of the other event rules, each with an event that it needs.
    pub(super) effects: Vec<(usize, Option<RelId>)>,
    /// The change events that rules read: the event, its table or view, and whether it reports insertions.
    pub(super) edges: Vec<(RelId, RelId, bool)>,
    pub(super) invariants: Vec<RelId>,
    /// `sys_tick`, if a rule reads it.
    pub(crate) clock: Option<RelId>,
    pub(crate) violation: Option<RelId>,
    /// The events whose rows the host wants.
    pub(super) observed: Vec<RelId>,
}

impl Rules {
    /// `wanted` lists the views and events that the host reads.
    pub(crate) fn new(mut program: Program, wanted: &BTreeSet<RelId>) -> Result<Rules> {
        let ids = |keep: &dyn Fn(&RelKind) -> bool| -> BTreeSet<RelId> {
            let all = (0..).map(RelId).zip(&program.relations);
            all.filter(|(_, relation)| keep(&relation.kind))
                .map(|(id, _)| id)
                .collect()
        };
        let order = |action, heads| {
            components(&program, action, &heads).map_err(|rule| cycle(&program, rule))
        };
        let mut views = order(
            Action::Derive,
            ids(&|kind| matches!(kind, RelKind::View { .. })),
        )?;
        let mut events = order(
            Action::Emit,
            ids(&|kind| matches!(kind, RelKind::Event { .. })),
        )?;
        events.retain(|component| !component.rules.is_empty());
        let invariants = ids(&|kind| {
            matches!(
                kind,
                RelKind::View {
                    invariant: true,
                    ..
                }
            )
        });
        let event_rules = program
            .rules
            .iter()
            .filter(|rule| rule.head.action != Action::Derive);
        let mut needed: BTreeSet<RelId> = event_rules
            .flat_map(|rule| reads(&rule.body))
            .map(|(id, _)| id)
            .collect();
        let edges = needed
            .iter()
            .filter_map(|id| match program.relation(*id).kind {
                RelKind::Edge { of, insert } => Some((*id, of, insert)),
                _ => None,
            });
        let edges: Vec<_> = edges.collect();
        needed.extend(
            edges
                .iter()
                .map(|(_, of, _)| of)
                .chain(&invariants)
                .chain(wanted),
        );
        views.reverse();
        views.retain(|component| {
            let is_needed = !component.heads.is_disjoint(&needed);
            needed.extend(component.reads.iter().filter(|_| is_needed));
            is_needed
        });
        views.reverse();
        let mut rules = std::mem::take(&mut program.rules);
        for rule in &mut rules {
            supported(&program, rule, &rule.body)?;
            rule.body = arrange(
                &program,
                std::mem::take(&mut rule.body),
                &mut BTreeSet::new(),
            );
        }
        program.rules = rules;
        let trigger = |rule: &Rule| {
            rule.body.iter().find_map(|term| match term {
                Term::Atom(atom) if program.relation(atom.rel).is_event() => Some(atom.rel),
                _ => None,
            })
        };
        let triggered = |component: Component| {
            let triggers = component
                .rules
                .iter()
                .map(|id| trigger(program.rules.get(id.0 as usize)?))
                .collect();
            (component, triggers)
        };
        let effects = program
            .rules
            .iter()
            .enumerate()
            .filter(|(_, rule)| !matches!(rule.head.action, Action::Derive | Action::Emit));
        Ok(Rules {
            views,
            events: events.into_iter().map(triggered).collect(),
            effects: effects.map(|(at, rule)| (at, trigger(rule))).collect(),
            edges,
            invariants: invariants.into_iter().collect(),
            clock: needed
                .into_iter()
                .find(|id| program.relation(*id).kind == RelKind::Tick),
            violation: program.find("sys_violation"),
            observed: wanted
                .iter()
                .copied()
                .filter(|id| program.relation(*id).is_event())
                .collect(),
            program,
        })
    }

    pub(crate) fn has_invariants(&self) -> bool {
        let reports = |rule: &Rule| Some(rule.head.rel) == self.violation;
        !self.invariants.is_empty() || self.program.rules.iter().any(reports)
    }

    pub(super) fn rules_of<'a>(
        &'a self,
        component: &'a Component,
    ) -> impl Iterator<Item = &'a Rule> {
        component
            .rules
            .iter()
            .filter_map(|id| self.program.rules.get(id.0 as usize))
    }
}

fn cycle(program: &Program, rule: RuleId) -> crate::Error {
    let rule = program.rules.get(rule.0 as usize);
    let name = rule.map_or("", |rule| &program.relation(rule.head.rel).name);
    located(
        &program.sources,
        (
            code::EVENT_CYCLE,
            &rule.map(|rule| rule.span.clone()).unwrap_or_default(),
        ),
        format!("{name} depends on itself through negation or aggregation"),
        "break the cycle with @next",
    )
}

/// Rejects what depends on the engine's own bookkeeping.
fn supported(program: &Program, rule: &Rule, body: &[Term]) -> Result<()> {
    for term in body {
        let atom = match term {
            Term::Atom(atom) | Term::Not(atom) => atom,
            Term::Agg { body, .. } => {
                supported(program, rule, body)?;
                continue;
            }
            _ => continue,
        };
        let (what, hint) = match program.relation(atom.rel).name.as_str() {
            "sys_tick" if !matches!(atom.args.first(), Some(Arg::Any)) => (
                "the tick number",
                "read a clock instead: sys_tick(_, _, Now)",
            ),
            name @ ("sys_error" | "sys_conflict" | "sys_violation") => (
                name,
                "move the rule to a file that the search does not load",
            ),
            _ => continue,
        };
        let message = format!(
            "rule {} reads {what}, which a search does not model",
            rule.name
        );
        return Err(located(
            &program.sources,
            (code::QUERY, &atom.span),
            message,
            hint,
        ));
    }
    Ok(())
}

pub(crate) fn variables(e: &Expr, into: &mut BTreeSet<VarId>) {
    match e {
        Expr::Const(_) => {}
        Expr::Var(var) => drop(into.insert(*var)),
        Expr::Unary(_, x) => variables(x, into),
        Expr::Binary(_, x, y) | Expr::Index(x, y) => [x, y].iter().for_each(|e| variables(e, into)),
        Expr::Cond(c, x, y) => [c, x, y].iter().for_each(|e| variables(e, into)),
        Expr::List(items) | Expr::Call(_, items) => items.iter().for_each(|e| variables(e, into)),
    }
}

pub(crate) fn arguments(args: &[Arg]) -> impl Iterator<Item = VarId> {
    args.iter().filter_map(|arg| match arg {
        Arg::Var(var) => Some(*var),
        Arg::Const(_) | Arg::Any => None,
    })
}

/// Orders terms so that each one's inputs are bound, with filters as early as possible.
fn arrange(program: &Program, mut terms: Vec<Term>, bound: &mut BTreeSet<VarId>) -> Vec<Term> {
    let mut ordered = Vec::new();
    loop {
        let ready = |e: &Expr| {
            let mut needed = BTreeSet::new();
            variables(e, &mut needed);
            needed.is_subset(bound)
        };
        let cost = |term: &Term| match term {
            Term::Test(e) | Term::Assign(_, e) if ready(e) => 0,
            Term::Not(atom) if arguments(&atom.args).all(|var| bound.contains(&var)) => 1,
            Term::Atom(atom) if arguments(&atom.args).any(|var| bound.contains(&var)) => 2,
            Term::Atom(atom) if program.relation(atom.rel).is_event() => 3,
            Term::Unnest { list, .. } if ready(list) => 4,
            Term::Atom(_) => 5,
            Term::Agg { outer, .. } if outer.iter().all(|var| bound.contains(var)) => 6,
            _ => 7,
        };
        let Some((at, _)) = terms.iter().enumerate().min_by_key(|(_, term)| cost(term)) else {
            return ordered;
        };
        let mut term = terms.remove(at);
        match &mut term {
            Term::Atom(atom) => bound.extend(arguments(&atom.args)),
            Term::Assign(var, _) => bound.extend([*var]),
            Term::Unnest { pos, item, .. } => bound.extend(pos.iter().chain([&*item])),
            Term::Agg { var, body, .. } => {
                *body = arrange(program, std::mem::take(body), &mut bound.clone());
                bound.insert(*var);
            }
            Term::Not(_) | Term::Test(_) => {}
        }
        ordered.push(term);
    }
}
