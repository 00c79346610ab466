//! Evaluates the heads of event rules and collects their rows.

use crate::engine::agg::{Acc, Arguments, aggregates, finish, group_key, head_columns};
use crate::engine::events::{Columns, RowBuf};
use crate::engine::interpreter::{Machine, Stop, World};
use crate::engine::tables::{check_column, columns_of};
use crate::eval::{Slots, eval_into};
use crate::ir::{Action, Expr, HeadArg, Program, Rule};
use crate::packed::Row;
use crate::plan::{Body, Driven, EventRule};
use hashbrown::HashMap;
use std::collections::BTreeSet;

/// A column of an `update`: its value, or an amount to add to it.
pub(crate) struct NewValue {
    pub(crate) column: usize,
    pub(crate) add: bool,
    pub(crate) value: Vec<u8>,
}

/// The rows and errors that one rule produced.
#[derive(Default)]
pub(crate) struct RuleOutput {
    pub(crate) rows: RowBuf,
    /// Where each column of each of `rows` ends, if the head has written them column by column.
    ends: Vec<u32>,
    /// Updates by key. Key columns are in declaration order.
    pub(crate) sets: Vec<(Row, Vec<NewValue>)>,
    groups: HashMap<Vec<u8>, Vec<Acc>>,
    /// Reusable buffers for the group key and the aggregates' arguments.
    key: Vec<u8>,
    args: Arguments,
    /// Keys to delete. Key columns are in declaration order.
    pub(crate) keys: Vec<Row>,
    pub(crate) errors: BTreeSet<String>,
    pub(crate) count: u64,
}

/// A buffer of more than this many bytes is freed instead of reused.
const MAX_REUSED_BYTES: usize = 1 << 20;

impl RuleOutput {
    /// The rows, with the ends of their columns if those are known.
    pub(crate) fn columns(&self) -> impl Iterator<Item = Columns<'_>> {
        let width = self.ends.len().checked_div(self.rows.len()).unwrap_or(0);
        let mut ends = self.ends.chunks(width.max(1));
        let rows = self.rows.iter();
        rows.map(move |row| Columns::new(row, ends.next().unwrap_or_default()))
    }

    /// Removes the contents and retains the allocations.
    pub(crate) fn clear(&mut self) {
        if self.rows.writer().capacity() > MAX_REUSED_BYTES {
            (self.rows, self.ends) = Default::default();
        }
        self.rows.clear();
        self.ends.clear();
        self.sets.clear();
        self.groups.clear();
        self.keys.clear();
        self.errors.clear();
        self.count = 0;
    }
}

/// Evaluates a rule for some rows of its driving event.
#[allow(clippy::too_many_arguments)] // the parts of a node, borrowed one by one
pub(crate) fn drive(
    state: &impl World,
    machine: &mut Machine,
    program: &Program,
    plan: &EventRule,
    rule: &Rule,
    driven: &Driven,
    (from, to): (usize, usize),
    found: &mut RuleOutput,
) -> Result<(), Stop> {
    let Some(events) = state.events(driven.rel) else {
        return Ok(());
    };
    machine.prepare(plan.slots);
    for at in from..to {
        if !machine.bind_driver(&driven.pattern, events.columns(at)) {
            continue;
        }
        let outcome = machine.run(state, &driven.body, &mut |m| {
            add(state, program, plan, rule, driven, m, found).map(|()| true)
        });
        found.errors.extend(machine.errors.drain(..));
        outcome?;
    }
    Ok(())
}

/// Evaluates the head for one binding of the body.
fn add(
    state: &impl World,
    program: &Program,
    plan: &EventRule,
    rule: &Rule,
    driven: &Driven,
    m: &mut Machine,
    found: &mut RuleOutput,
) -> Result<(), Stop> {
    let outcome = match &driven.target {
        Some(target) => delete(state, program, rule, m, target, found)?,
        None if plan.by_key => key(program, rule, m, found),
        None => head(program, plan, rule, m, found),
    };
    if let Err(message) = outcome {
        found.rows.abandon();
        found.ends.truncate(found.rows.len() * rule.head.args.len());
        found.errors.insert(message);
    } else {
        found.count += 1;
    }
    Ok(())
}

/// Finds the stored rows that match a `delete` head.
fn delete(
    state: &impl World,
    program: &Program,
    rule: &Rule,
    m: &mut Machine,
    target: &Body,
    found: &mut RuleOutput,
) -> Result<Result<(), String>, Stop> {
    let first = rule.vars.len();
    for (column, arg) in rule.head.args.iter().enumerate() {
        let HeadArg::Expr(e) = arg else { continue };
        let mut value = Vec::new();
        if let Err(message) = write_column(program, rule, m, (column, e), &mut value) {
            return Ok(Err(message));
        }
        m.set(first + column, &value);
    }
    m.run(state, target, &mut |m| {
        let row = found.rows.writer();
        for slot in first..first + rule.head.args.len() {
            row.extend_from_slice(m.slots().slot(slot));
        }
        found.rows.seal();
        Ok(true)
    })?;
    Ok(Ok(()))
}

/// Adds the key that a `delete` head names.
fn key(program: &Program, rule: &Rule, m: &Machine, found: &mut RuleOutput) -> Result<(), String> {
    let mut bytes = Vec::new();
    for column in &program.relation(rule.head.rel).keys {
        if let Some(HeadArg::Expr(e)) = rule.head.args.get(*column) {
            write_column(program, rule, m, (*column, e), &mut bytes)?;
        }
    }
    found.keys.push(Row::from_bytes(bytes));
    Ok(())
}

/// Adds one binding to the rows of the head.
fn head(
    program: &Program,
    plan: &EventRule,
    rule: &Rule,
    m: &Machine,
    found: &mut RuleOutput,
) -> Result<(), String> {
    if plan.grouped {
        return group(program, rule, m, found);
    }
    if rule.head.action == Action::Update {
        return update(program, rule, values(program, rule, m), found);
    }
    let out = found.rows.writer();
    let row = out.len();
    for (column, arg) in rule.head.args.iter().enumerate() {
        if let HeadArg::Expr(e) | HeadArg::Add(e) = arg {
            let start = out.len();
            eval_into(e, m.slots(), &program.functions, out).map_err(|e| e.0)?;
            if plan.unchecked.get(column) != Some(&true) {
                check_type(program, rule, column, out.get(start..).unwrap_or_default())?;
            }
        }
        found
            .ends
            .push(u32::try_from(out.len() - row).unwrap_or(u32::MAX));
    }
    found.rows.seal();
    Ok(())
}

/// Adds an update, from the values of its columns in ascending order.
fn update(
    program: &Program,
    rule: &Rule,
    values: impl Iterator<Item = Result<(usize, Vec<u8>), String>>,
    found: &mut RuleOutput,
) -> Result<(), String> {
    let (mut key, mut sets) = (Vec::new(), Vec::new());
    for value in values {
        let (column, value) = value?;
        if program.relation(rule.head.rel).keys.contains(&column) {
            key.extend(value);
        } else {
            let add = matches!(rule.head.args.get(column), Some(HeadArg::Add(_)));
            sets.push(NewValue { column, add, value });
        }
    }
    found.sets.push((Row::from_bytes(key), sets));
    Ok(())
}

/// Evaluates the columns of a head that have an expression, and checks their types.
fn values(
    program: &Program,
    rule: &Rule,
    m: &Machine,
) -> impl Iterator<Item = Result<(usize, Vec<u8>), String>> {
    let columns = rule.head.args.iter().enumerate();
    columns.filter_map(move |(column, arg)| {
        let (HeadArg::Expr(e) | HeadArg::Add(e)) = arg else {
            return None;
        };
        let mut value = Vec::new();
        let outcome = write_column(program, rule, m, (column, e), &mut value);
        Some(outcome.map(|()| (column, value)))
    })
}

/// Appends the value of a column of the head, and checks its type.
fn write_column(
    program: &Program,
    rule: &Rule,
    m: &Machine,
    (column, e): (usize, &Expr),
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let start = out.len();
    eval_into(e, m.slots(), &program.functions, out).map_err(|e| e.0)?;
    check_type(program, rule, column, out.get(start..).unwrap_or_default())
}

/// Reorders key columns from declaration order to the primary arrangement's order.
pub(crate) fn in_order(key: Row, keys: &[usize], order: &[usize]) -> Row {
    if keys.iter().eq(order.iter().take(keys.len())) {
        return key;
    }
    let columns = columns_of(key.as_bytes());
    let place = |c: &usize| {
        keys.iter()
            .position(|k| k == c)
            .and_then(|at| columns.get(at))
            .copied()
    };
    Row::from_bytes(
        order
            .iter()
            .take(keys.len())
            .filter_map(place)
            .collect::<Vec<_>>()
            .concat(),
    )
}

fn check_type(program: &Program, rule: &Rule, column: usize, value: &[u8]) -> Result<(), String> {
    check_column(program.relation(rule.head.rel), column, value)
}

fn group(
    program: &Program,
    rule: &Rule,
    m: &Machine,
    found: &mut RuleOutput,
) -> Result<(), String> {
    let key = &mut found.key;
    key.clear();
    for e in group_key(&rule.head.args) {
        eval_into(e, m.slots(), &program.functions, key).map_err(|e| e.0)?;
    }
    let aggs = || aggregates(&rule.head.args);
    found
        .args
        .fill(aggs(), m.slots(), &program.functions)
        .map_err(|e| e.0)?;
    let accs = found
        .groups
        .entry_ref(key.as_slice())
        .or_insert_with(|| aggs().map(Acc::new).collect());
    accs.iter_mut()
        .zip(found.args.iter())
        .for_each(|(acc, (args, split))| {
            acc.add(args, split);
        });
    Ok(())
}

/// Ends the groups of a head with aggregates: each becomes a row or an update.
pub(crate) fn finish_groups(program: &Program, rule: &Rule, found: &mut RuleOutput) {
    let mut groups = std::mem::take(&mut found.groups);
    for (key, accs) in groups.drain() {
        if let Err(message) = finish_group(program, rule, &key, accs, found) {
            found.errors.insert(message);
        }
    }
    found.groups = groups;
}

fn finish_group(
    program: &Program,
    rule: &Rule,
    key: &[u8],
    accs: Vec<Acc>,
    found: &mut RuleOutput,
) -> Result<(), String> {
    let Some(results) = finish(accs).map_err(|e| e.0)? else {
        return Ok(());
    };
    let values = head_columns(&rule.head.args, key, results.as_bytes()).enumerate();
    let values = Vec::from_iter(values.filter_map(|(column, value)| Some((column, value?))));
    for (column, value) in &values {
        check_type(program, rule, *column, value)?;
    }
    found.count += 1;
    if rule.head.action == Action::Update {
        let values = values.iter().map(|(column, v)| Ok((*column, v.to_vec())));
        return update(program, rule, values, found);
    }
    for (_, value) in values {
        found.rows.writer().extend_from_slice(value);
    }
    found.rows.seal();
    Ok(())
}
