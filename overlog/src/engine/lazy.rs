//! Evaluates on-demand views top-down with memoization (query-subquery evaluation).
//!
//! A goal is a view with values for some columns. A recursive call of an active goal gets its answers so far. The
//! outermost goal of a cycle repeats until it reaches a fixpoint.

use crate::engine::agg::{Acc, Arguments, ITEM};
use crate::engine::interpreter::{Machine, Stop, World};
use crate::engine::tables::{check_row, columns_of};
use crate::engine::views::merge_rows;
use crate::eval::eval_into;
use crate::ir::{Action, Aggregate, HeadArg, Program, RelId, Rule, VarId};
use crate::packed::Row;
use crate::plan::{self, Body, Operand, Source, Step};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::rc::Rc;

/// The maximum nesting of goals.
const MAX_DEPTH: usize = 100_000;
/// The stack that one goal may need. The stack grows when less remains.
const RED_ZONE: usize = 128 * 1024;
const MORE_STACK: usize = 4 * 1024 * 1024;

type Key = (RelId, Vec<Option<Vec<u8>>>);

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
    goals: HashMap<Key, Goal>,
    plans: BTreeMap<(RelId, Vec<bool>), Rc<Vec<RulePlan>>>,
    machines: Vec<Machine>,
    depth: usize,
    round: u64,
    /// The smallest depth of any active goal that was called since the last reset.
    low: usize,
}

/// Cached plans and answers of on-demand views.
#[derive(Default)]
pub struct LazyViews {
    inner: RefCell<Inner>,
}

impl LazyViews {
    /// Discards the memoized answers of on-demand views.
    pub fn clear(&mut self) {
        let inner = self.inner.get_mut();
        inner.goals.clear();
        inner.depth = 0;
    }
}

/// A rule planned for some bound columns.
struct RulePlan {
    body: Body,
    slots: usize,
    head: HeadPlan,
    /// The variables that bound columns supply, with those columns.
    given: Vec<(VarId, usize)>,
}

/// The projection and aggregates of a head.
pub struct HeadPlan {
    columns: Vec<HeadArg>,
    aggs: Vec<Aggregate>,
}

impl HeadPlan {
    pub fn new(rule: &Rule) -> HeadPlan {
        let aggs = rule.head.args.iter().filter_map(|a| match a {
            HeadArg::Agg(agg) => Some(agg.clone()),
            _ => None,
        });
        HeadPlan {
            columns: rule.head.args.clone(),
            aggs: aggs.collect(),
        }
    }
}

/// Accumulates the rows of a head.
#[derive(Default)]
pub struct HeadRows {
    /// Complete rows.
    pub rows: BTreeSet<Row>,
    groups: BTreeMap<Vec<u8>, Vec<Acc>>,
    args: Arguments,
}

impl HeadRows {
    /// Adds a binding. Returns the approximate number of bytes retained.
    pub fn add(
        &mut self,
        head: &HeadPlan,
        machine: &Machine,
        functions: &[crate::functions::Function],
    ) -> Result<usize, String> {
        let mut group = Vec::new();
        for arg in &head.columns {
            if let HeadArg::Expr(e) | HeadArg::Add(e) = arg {
                eval_into(e, machine.slots(), functions, &mut group).map_err(|e| e.0)?;
            }
        }
        if head.aggs.is_empty() {
            let length = group.len() + ITEM;
            let is_new = self.rows.insert(Row::from_bytes(group));
            return Ok(if is_new { length } else { 0 });
        }
        let args = &mut self.args;
        args.fill(head.aggs.iter(), machine.slots(), functions)
            .map_err(|e| e.0)?;
        let mut kept = 0;
        let accs = self.groups.entry(group).or_insert_with_key(|group| {
            kept = group.len() + ITEM * (1 + head.aggs.len());
            head.aggs.iter().map(Acc::new).collect()
        });
        let added = accs.iter_mut().zip(args.iter());
        kept += added
            .map(|(acc, (args, split))| acc.add(args, split))
            .sum::<usize>();
        Ok(kept)
    }

    /// Turns each group into a row.
    pub fn finish(&mut self, head: &HeadPlan) {
        for (group, accs) in std::mem::take(&mut self.groups) {
            let results: Result<Option<Vec<Vec<u8>>>, _> =
                accs.into_iter().map(Acc::finish).collect();
            if let Ok(Some(results)) = results {
                let mut plain = columns_of(&group).into_iter();
                let mut aggregated = results.iter().map(Vec::as_slice);
                let mut out = Vec::new();
                for arg in &head.columns {
                    let value = if matches!(arg, HeadArg::Agg(_)) {
                        aggregated.next()
                    } else {
                        plain.next()
                    };
                    out.extend_from_slice(value.unwrap_or_default());
                }
                self.rows.insert(Row::from_bytes(out));
            }
        }
    }
}

/// The rows of a view with these columns bound.
///
/// # Errors
/// The budget is used up, or a rule cannot be planned.
pub fn evaluate<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    rel: RelId,
    bound: &[Option<Vec<u8>>],
) -> Result<Rc<Vec<Row>>, Stop> {
    stacker::maybe_grow(RED_ZONE, MORE_STACK, || {
        goal(world, program, views, rel, bound)
    })
}

fn goal<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    rel: RelId,
    bound: &[Option<Vec<u8>>],
) -> Result<Rc<Vec<Row>>, Stop> {
    let key = (rel, bound.to_vec());
    let mut start = Rc::default();
    let depth = {
        let mut inner = views.inner.borrow_mut();
        let round = inner.round;
        let mut seen = None;
        match inner.goals.get(&key) {
            Some(Goal::Complete(rows)) => return Ok(Rc::clone(rows)),
            Some(Goal::Active { depth, rows }) => seen = Some((*depth, Rc::clone(rows))),
            Some(Goal::Partial {
                round: then,
                low,
                rows,
            }) if *then == round => seen = Some((*low, Rc::clone(rows))),
            Some(Goal::Partial { rows, .. }) => start = Rc::clone(rows),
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
    let outcome = fixpoint(world, program, views, &key, depth, start);
    let mut inner = views.inner.borrow_mut();
    inner.depth -= 1;
    if outcome.is_err() {
        inner.goals.remove(&key);
    }
    outcome
}

fn fixpoint<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    key: &Key,
    depth: usize,
    start: Rc<Vec<Row>>,
) -> Result<Rc<Vec<Row>>, Stop> {
    let outer_low = std::mem::replace(&mut views.inner.borrow_mut().low, usize::MAX);
    let mut rows = start;
    loop {
        {
            let mut inner = views.inner.borrow_mut();
            inner.low = usize::MAX;
            inner.goals.insert(
                key.clone(),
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
        rows = Rc::new(found);
        if low < depth {
            // Part of a cycle that an outer goal closes.
            let round = inner.round;
            inner.goals.insert(
                key.clone(),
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
            inner
                .goals
                .insert(key.clone(), Goal::Complete(Rc::clone(&rows)));
            inner.low = outer_low;
            inner.round += 1;
            return Ok(rows);
        }
        inner.round += 1;
    }
}

/// Evaluates each rule of a goal once.
fn round<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    key: &Key,
) -> Result<Vec<Row>, Stop> {
    let mut round = Round::new(world, program, views, key.clone())?;
    let piece = world.piece().unwrap_or(u64::MAX);
    let outcome = round.step(world, program, piece);
    let rows = round.end(program, views);
    match outcome? {
        true => Ok(rows),
        false => Err(Stop::View(format!(
            "one lookup in view {} reads more than {piece} rows; narrow the query, or query the view by itself",
            program.relation(key.0).name
        ))),
    }
}

/// A resumable pass over the rules of a goal.
struct Round {
    key: Key,
    plans: Rc<Vec<RulePlan>>,
    /// The current rule and whether it has started.
    at: usize,
    begun: bool,
    /// The current rule's output.
    found: HeadRows,
    all: BTreeSet<Row>,
    machine: Machine,
}

impl Round {
    fn new<W: World>(
        world: &W,
        program: &Program,
        views: &LazyViews,
        key: Key,
    ) -> Result<Round, Stop> {
        let plans = plans_for(world, program, views, &key)?;
        let facts = program.facts.iter().filter(|f| f.rel == key.0);
        Ok(Round {
            plans,
            at: 0,
            begun: false,
            found: HeadRows::default(),
            all: facts.map(|fact| Row::new(&fact.row)).collect(),
            machine: views.inner.borrow_mut().machines.pop().unwrap_or_default(),
            key,
        })
    }

    /// Processes about `steps` rows. Returns true when all rules have finished.
    fn step<W: World>(&mut self, world: &W, program: &Program, steps: u64) -> Result<bool, Stop> {
        let relation = program.relation(self.key.0);
        let until = world.steps().get().saturating_add(steps);
        while let Some(plan) = self.plans.get(self.at) {
            let first = !std::mem::replace(&mut self.begun, true);
            if first {
                self.machine.prepare(plan.slots);
                for (var, column) in &plan.given {
                    if let Some(Some(value)) = self.key.1.get(*column) {
                        self.machine.set(var.0 as usize, value);
                    }
                }
            }
            let found = &mut self.found;
            let left = until.saturating_sub(world.steps().get());
            let emit = &mut |m: &mut Machine| {
                // An error drops the binding. On-demand views do not report errors.
                if let Ok(kept) = found.add(&plan.head, m, world.functions()) {
                    world.keep(kept)?;
                }
                Ok(true)
            };
            if !self.machine.slice(world, &plan.body, first, left, emit)? {
                return Ok(false);
            }
            let mut found = std::mem::take(&mut self.found);
            found.finish(&plan.head);
            let fits = |row: &Row| check_row(relation, row.as_bytes()).is_ok();
            self.all.extend(found.rows.into_iter().filter(fits));
            (self.at, self.begun) = (self.at + 1, false);
        }
        Ok(true)
    }

    /// Returns the rows that match the goal.
    fn end(mut self, program: &Program, views: &LazyViews) -> Vec<Row> {
        self.machine.prepare(0);
        self.machine.errors.clear();
        views.inner.borrow_mut().machines.push(self.machine);
        let relation = program.relation(self.key.0);
        let all = match relation.has_lattice() {
            true => merged(self.all, relation),
            false => self.all,
        };
        let matches = |row: &Row| {
            columns_of(row.as_bytes())
                .iter()
                .zip(&self.key.1)
                .all(|(v, b)| b.as_ref().is_none_or(|b| b == v))
        };
        all.into_iter().filter(matches).collect()
    }
}

/// The goals of a body that depend on no variable. They are evaluated first, in slices, so that scanning a large view
/// does not block the node.
#[derive(Default)]
pub struct Ahead {
    /// In dependency order.
    goals: VecDeque<Key>,
    round: Option<Round>,
}

impl Ahead {
    /// Collects the constant goals of a body and of the rules that it uses.
    ///
    /// # Errors
    /// A rule cannot be planned.
    pub fn of<W: World>(
        world: &W,
        program: &Program,
        views: &LazyViews,
        body: &Body,
    ) -> Result<Ahead, Stop> {
        let mut ahead = Ahead::default();
        ahead.add(world, program, views, body, &mut BTreeSet::new())?;
        Ok(ahead)
    }

    fn add<W: World>(
        &mut self,
        world: &W,
        program: &Program,
        views: &LazyViews,
        body: &Body,
        seen: &mut BTreeSet<Key>,
    ) -> Result<(), Stop> {
        for step in &body.steps {
            let (Step::Each { source, .. } | Step::None { source, .. }) = step else {
                if let Step::Agg { body, .. } = step {
                    self.add(world, program, views, body, seen)?;
                }
                continue;
            };
            let Source::Lazy { rel, bound } = source else {
                continue;
            };
            let value = |bound: &Option<Operand>| match bound {
                None => Some(None),
                Some(Operand::Const(value)) => Some(Some(value.to_vec())),
                Some(Operand::Slot(_)) => None,
            };
            let Some(values) = bound.iter().map(value).collect() else {
                continue;
            };
            let key = (*rel, values);
            if !seen.insert(key.clone()) {
                continue;
            }
            for plan in plans_for(world, program, views, &key)?.iter() {
                self.add(world, program, views, &plan.body, seen)?;
            }
            self.goals.push_back(key);
        }
        Ok(())
    }

    /// Processes about `steps` rows. Returns true when all goals are complete.
    ///
    /// # Errors
    /// The budget is exhausted.
    pub fn step<W: World>(
        &mut self,
        world: &W,
        program: &Program,
        views: &LazyViews,
        steps: u64,
    ) -> Result<bool, Stop> {
        let mut round = match self.round.take() {
            Some(round) => round,
            None => match self.goals.pop_front() {
                Some(key) => Round::new(world, program, views, key)?,
                None => return Ok(true),
            },
        };
        if !round.step(world, program, steps)? {
            self.round = Some(round);
            return Ok(false);
        }
        let key = round.key.clone();
        let rows = Rc::new(round.end(program, views));
        let goals = &mut views.inner.borrow_mut().goals;
        goals.insert(key, Goal::Complete(rows));
        Ok(false)
    }
}

/// The plans of a goal's rules.
fn plans_for<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    (rel, bound): &Key,
) -> Result<Rc<Vec<RulePlan>>, Stop> {
    // A lattice column can be filtered only after all its values are merged.
    let usable: Vec<bool> = bound
        .iter()
        .zip(&program.relation(*rel).columns)
        .map(|(b, c)| b.is_some() && c.lattice.is_none())
        .collect();
    plans(world, program, views, *rel, &usable)
}

fn merged(rows: BTreeSet<Row>, relation: &crate::ir::Relation) -> BTreeSet<Row> {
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

fn plans<W: World>(
    world: &W,
    program: &Program,
    views: &LazyViews,
    rel: RelId,
    usable: &[bool],
) -> Result<Rc<Vec<RulePlan>>, Stop> {
    let key = (rel, usable.to_vec());
    if let Some(plans) = views.inner.borrow().plans.get(&key) {
        return Ok(Rc::clone(plans));
    }
    let mut made = Vec::new();
    for rule in program
        .rules
        .iter()
        .filter(|r| r.head.action == Action::Derive && r.head.rel == rel)
    {
        let (body, given) = plan::known_body(program, world.indexes(), rule, usable)
            .map_err(|e| Stop::View(e.to_string()))?;
        made.push(RulePlan {
            body,
            slots: plan::slots(rule),
            head: HeadPlan::new(rule),
            given,
        });
    }
    let made = Rc::new(made);
    views.inner.borrow_mut().plans.insert(key, Rc::clone(&made));
    Ok(made)
}
