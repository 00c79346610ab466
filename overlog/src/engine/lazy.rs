//! Evaluates on-demand views top-down with memoization (query-subquery evaluation).
//!
//! A goal is a view with values for some columns. A recursive call of an active goal gets its answers so far. The
//! outermost goal of a cycle repeats until it reaches a fixpoint.

mod answers;

pub(crate) use answers::HeadPlan;

use crate::engine::interpreter::{Machine, Stop, UNBOUND, World};
use crate::engine::tables::columns_of;
use crate::engine::views::merge_rows;
use crate::ir::{Program, RelId, Relation, VarId};
use crate::packed::{self, Row};
use crate::plan::{self, Body};
use answers::Answers;
use hashbrown::HashMap;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The maximum nesting of goals.
const MAX_DEPTH: usize = 100_000;
/// The stack that one goal may need. The stack grows when less remains.
const RED_ZONE: usize = 128 * 1024;
const MORE_STACK: usize = 4 * 1024 * 1024;

/// Most rows fit in this many bytes.
const ROW_CAPACITY: usize = 128;

/// A view and a pattern.
type Key<'p> = (RelId, &'p [u8]);

enum Goal {
    Complete(Rc<Vec<Row>>),
    Active {
        depth: usize,
        rows: Rc<Vec<Row>>,
    },
    /// Computed in `round` from the incomplete answers of the active goal at depth `low`.
    Partial {
        round: u64,
        low: usize,
        rows: Rc<Vec<Row>>,
    },
}

#[derive(Default)]
struct Inner {
    /// The goals of each view that has any, by pattern.
    goals: HashMap<RelId, HashMap<Vec<u8>, Goal>>,
    /// The plans of each view, for different sets of bound columns.
    plans: HashMap<RelId, Vec<Rc<ViewPlan>>>,
    #[expect(
        clippy::vec_box,
        reason = "a machine is large, and is moved for each goal"
    )]
    machines: Vec<Box<Machine>>,
    no_rows: Rc<Vec<Row>>,
    depth: usize,
    round: u64,
    /// The smallest depth of any active goal that was called since the last reset.
    low: usize,
    /// The first failure of each rule.
    errors: BTreeMap<String, String>,
}

impl Inner {
    fn set(&mut self, (rel, pattern): Key<'_>, goal: Goal) {
        let goals = self.goals.entry(rel).or_default();
        goals.entry_ref(pattern).insert(goal);
    }
}

/// Cached plans and answers of on-demand views.
#[derive(Default)]
pub struct LazyViews {
    inner: RefCell<Inner>,
    /// The most rows that the iterations of a cyclic goal may derive together.
    pub(crate) max_rows: Option<u64>,
}

impl LazyViews {
    pub(crate) fn new(max_rows: u64) -> LazyViews {
        let (inner, max_rows) = (RefCell::default(), Some(max_rows));
        LazyViews { inner, max_rows }
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.inner.borrow().errors.is_empty()
    }

    /// Discards the memoized answers of on-demand views.
    pub fn clear(&self) {
        let mut inner = self.inner.borrow_mut();
        inner.goals.clear();
        inner.depth = 0;
    }

    /// The rules in which an expression has failed since the last call, each with a message.
    pub(crate) fn take_errors(&self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.inner.borrow_mut().errors)
    }
}

/// A view planned for some bound columns.
struct ViewPlan {
    bound: Vec<bool>,
    rules: Vec<RulePlan>,
    facts: Vec<Row>,
}

/// A rule planned for some bound columns.
struct RulePlan {
    name: String,
    body: Body,
    slots: usize,
    head: HeadPlan,
    /// The variables that bound columns supply, with those columns.
    given: Vec<(VarId, usize)>,
}

/// The rows of a view that match a pattern.
///
/// # Errors
/// The budget is used up, or a rule cannot be planned.
pub fn evaluate<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    rel: RelId,
    pattern: &[u8],
) -> Result<Rc<Vec<Row>>, Stop> {
    stacker::maybe_grow(RED_ZONE, MORE_STACK, || {
        goal(world, program, views, rel, pattern)
    })
}

fn goal<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    rel: RelId,
    pattern: &[u8],
) -> Result<Rc<Vec<Row>>, Stop> {
    let key = (rel, pattern);
    let mut start = None;
    let depth = {
        let mut inner = views.inner.borrow_mut();
        let round = inner.round;
        let mut seen = None;
        match inner.goals.get(&rel).and_then(|goals| goals.get(pattern)) {
            Some(Goal::Complete(rows)) => return Ok(Rc::clone(rows)),
            Some(Goal::Active { depth, rows }) => seen = Some((*depth, Rc::clone(rows))),
            Some(Goal::Partial {
                round: then,
                low,
                rows,
            }) if *then == round => seen = Some((*low, Rc::clone(rows))),
            Some(Goal::Partial { rows, .. }) => start = Some(Rc::clone(rows)),
            None => {}
        }
        if let Some((low, rows)) = seen {
            inner.low = inner.low.min(low);
            return Ok(rows);
        }
        inner.depth += 1;
        inner.depth
    };
    if depth > MAX_DEPTH {
        return Err(Stop::View(format!(
            "view {} exceeds the recursion limit of {MAX_DEPTH} levels",
            program.relation(rel).name
        )));
    }
    let outcome = fixpoint(world, program, views, key, depth, start);
    let mut inner = views.inner.borrow_mut();
    inner.depth -= 1;
    if let (Err(_), Some(goals)) = (&outcome, inner.goals.get_mut(&rel)) {
        goals.remove(pattern);
    }
    outcome
}

fn fixpoint<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    key: Key<'_>,
    depth: usize,
    start: Option<Rc<Vec<Row>>>,
) -> Result<Rc<Vec<Row>>, Stop> {
    let outer_low = std::mem::replace(&mut views.inner.borrow_mut().low, usize::MAX);
    let mut rows = start.unwrap_or_else(|| Rc::clone(&views.inner.borrow().no_rows));
    let mut budget = views.max_rows.unwrap_or(u64::MAX);
    loop {
        {
            let mut inner = views.inner.borrow_mut();
            inner.low = usize::MAX;
            inner.set(
                key,
                Goal::Active {
                    depth,
                    rows: Rc::clone(&rows),
                },
            );
        }
        let found = round(world, program, views, key)?;
        let mut inner = views.inner.borrow_mut();
        let low = inner.low;
        let grown = found != *rows;
        if grown {
            rows = Rc::new(found);
        }
        if low < depth {
            // Part of a cycle that an outer goal closes.
            let round = inner.round;
            inner.set(
                key,
                Goal::Partial {
                    round,
                    low,
                    rows: Rc::clone(&rows),
                },
            );
            inner.low = outer_low.min(low);
            return Ok(rows);
        }
        if low == usize::MAX || !grown {
            inner.set(key, Goal::Complete(Rc::clone(&rows)));
            inner.low = outer_low;
            inner.round += 1;
            return Ok(rows);
        }
        budget = budget.checked_sub(rows.len() as u64).ok_or(Stop::Limit)?;
        inner.round += 1;
    }
}

/// Evaluates each rule of a goal once.
fn round<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    key: Key<'_>,
) -> Result<Vec<Row>, Stop> {
    let (rel, pattern) = key;
    let relation = program.relation(rel);
    let plan = plan_for(world, program, views, key)?;
    let mut found = Answers {
        rows: plan.facts.clone(),
        group: Vec::with_capacity(ROW_CAPACITY),
        ..Answers::default()
    };
    let mut machine = views.inner.borrow_mut().machines.pop().unwrap_or_default();
    let mut rules = plan.rules.iter();
    let outcome = rules.try_for_each(|rule| {
        let outcome = derive(world, &mut machine, (rule, relation), pattern, &mut found);
        if let Some(error) = found.error.take().or(machine.errors.drain(..).next()) {
            let errors = &mut views.inner.borrow_mut().errors;
            errors.entry(rule.name.clone()).or_insert(error);
        }
        outcome
    });
    views.inner.borrow_mut().machines.push(machine);
    outcome?;
    if relation.has_lattice() {
        found.rows = merged(found.rows, relation);
    }
    // The columns after the last bound one need not be parsed.
    let known = (1..).zip(values(pattern)).filter(|(_, v)| !v.is_empty());
    let width = known.last().map_or(0, |(columns, _)| columns);
    found.rows.retain(|row| {
        let mut pairs = values(row.as_bytes()).take(width).zip(values(pattern));
        pairs.all(|(value, wanted)| wanted.is_empty() || wanted == value)
    });
    found.remove_duplicates();
    Ok(found.rows)
}

/// The columns of a row or pattern. An unbound one is empty.
fn values(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let value;
        (value, bytes) = match bytes.split_first()? {
            (&UNBOUND, rest) => (&[][..], rest),
            _ => Some(packed::split_first(bytes)).filter(|(value, _)| !value.is_empty())?,
        };
        Some(value)
    })
}

/// Adds the rows of one rule of a goal.
fn derive<W: World>(
    world: &W,
    machine: &mut Machine,
    (plan, relation): (&RulePlan, &Relation),
    pattern: &[u8],
    found: &mut Answers,
) -> Result<(), Stop> {
    machine.prepare(plan.slots);
    let mut given = plan.given.iter().peekable();
    for (column, value) in values(pattern).enumerate() {
        if let Some((var, _)) = given.next_if(|(_, at)| *at == column) {
            machine.set(var.0 as usize, value);
        }
    }
    machine.run(world, &plan.body, &mut |m| {
        let added = found.add((&plan.head, Some(relation)), m, world.functions());
        found.note(added.map_err(|error| error.0));
        Ok(true)
    })?;
    found.finish(&plan.head, Some(relation));
    Ok(())
}

fn merged(rows: Vec<Row>, relation: &Relation) -> Vec<Row> {
    let merges: Vec<_> = relation.columns.iter().map(|c| c.lattice).collect();
    let mut groups: BTreeMap<Vec<Vec<u8>>, Vec<Row>> = BTreeMap::new();
    for row in rows {
        let columns = columns_of(row.as_bytes());
        let key = relation
            .keys
            .iter()
            .filter_map(|k| columns.get(*k))
            .map(|c| c.to_vec())
            .collect();
        groups.entry(key).or_default().push(row);
    }
    groups
        .into_values()
        .map(|g| merge_rows(g.iter().map(Row::as_bytes), &merges))
        .collect()
}

/// The plan of a goal's view for the columns that the goal binds.
fn plan_for<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    (rel, pattern): Key<'_>,
) -> Result<Rc<ViewPlan>, Stop> {
    // A lattice column can be filtered only after all its values are merged.
    let bound = || {
        let columns = values(pattern).zip(&program.relation(rel).columns);
        columns.map(|(value, column)| !value.is_empty() && column.lattice.is_none())
    };
    let inner = &mut *views.inner.borrow_mut();
    let plans = inner.plans.entry(rel).or_default();
    if let Some(plan) = plans.iter().find(|p| bound().eq(p.bound.iter().copied())) {
        return Ok(Rc::clone(plan));
    }
    let bound: Vec<bool> = bound().collect();
    let mut rules = Vec::new();
    for rule in program.rules_of(rel) {
        let (body, given) = plan::known_body(program, world.indexes(), rule, &bound)
            .map_err(|e| Stop::View(e.to_string()))?;
        rules.push(RulePlan {
            name: rule.name.clone(),
            body,
            slots: plan::slots(rule),
            head: HeadPlan::new(rule),
            given,
        });
    }
    let facts = program.facts.iter().filter(|fact| fact.rel == rel);
    let facts = facts.map(|fact| Row::new(&fact.row)).collect();
    let plan = Rc::new(ViewPlan {
        bound,
        rules,
        facts,
    });
    plans.push(Rc::clone(&plan));
    Ok(plan)
}
