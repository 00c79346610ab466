//! Evaluates views: completely or for the values that a lookup asks for, and recursive ones semi-naively.

use super::catalog::{View, type_mismatch};
use super::clause::{Clause, Vars, atoms};
use super::collections::{Log, Map, project};
use super::context::{Context, Demanded, Scope, Task, boxed};
use super::groups::Groups;
use super::runner::{Output, Runner};
use super::table::Table;
use super::warnings::Warnings;
use crate::engine::tables::columns_of;
use crate::engine::views::merge_rows;
use crate::ir::{Arg, RelId, Term, Type};
use crate::packed::{self, Row};
use crate::plan::{Col, columns};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Rows and demands of a view after which those derived so far are forgotten.
const DEMANDS_KEPT: usize = 1 << 18;

/// Rows that are new in each view of a component.
pub(super) type Frontier = BTreeMap<RelId, Log>;

/// Receives a derived row of a view, and returns the row to continue from if something changed.
pub(super) type Derive<'a> = dyn FnMut(RelId, &[u8]) -> Option<Row> + 'a;

/// A view that is being evaluated or maintained.
pub(super) struct Member {
    pub view: Rc<View>,
    pub table: Rc<Table>,
    /// The groups of the aggregating clauses by position, if they are maintained.
    pub groups: BTreeMap<usize, Groups>,
    /// The current row of each key, if columns merge.
    merged: Map<Row>,
    warnings: Rc<Warnings>,
}

pub(super) type Members = BTreeMap<RelId, Member>;

impl View {
    /// Whether a row has the types of the view's columns. Warns if not.
    pub(crate) fn admits(&self, mut row: &[u8], warnings: &Warnings) -> bool {
        self.types.iter().all(|ty| {
            let value;
            (value, row) = packed::split_first(row);
            let fits = *ty == Type::Any || packed::type_of(value) == Some(*ty);
            if !fits && let Some((value, _)) = packed::unpack(value, 0) {
                warnings.add(&self.name, &type_mismatch(*ty, &value));
            }
            fits
        })
    }
}

impl Member {
    /// Adds a derivation. For a recursive view, returns the row if it is new.
    pub(crate) fn insert(&mut self, row: &[u8]) -> Option<Row> {
        if !self.view.admits(row, &self.warnings) {
            return None;
        }
        let merges = &self.view.merges;
        if !merges.is_empty() {
            let plain = columns_of(row)
                .into_iter()
                .zip(merges)
                .filter(|(_, merge)| merge.is_none());
            let key: Vec<u8> = plain.flat_map(|(value, _)| value).copied().collect();
            let old = self.merged.remove(&key);
            let new = merge_rows(old.iter().map(Row::as_bytes).chain([row]), merges);
            self.merged.insert(&key, new.clone());
            if let Some(old) = old.filter(|old| *old != new) {
                self.table.set(old.as_bytes(), 0);
            }
            return self.table.set(new.as_bytes(), 1).then_some(new);
        }
        if self.view.recursive {
            return self
                .table
                .set(row, 1)
                .then(|| Row::from_bytes(row.to_vec()));
        }
        self.table.add(row, 1);
        None
    }
}

pub(super) fn scope_of(members: &Members) -> Scope {
    members
        .iter()
        .map(|(rel, member)| (*rel, Rc::clone(&member.table)))
        .collect()
}

impl Context {
    /// A table with at least the rows of a relation that have `values` in the `given` columns, and whether it has all
    /// of the relation's rows.
    pub(super) async fn demand(
        &self,
        rel: RelId,
        given: &[usize],
        values: &[u8],
    ) -> Result<(Rc<Table>, bool), String> {
        if let Some(table) = self.existing(rel) {
            return Ok((table, true));
        }
        let key = (rel, given.to_vec());
        let earlier = self.demanded.borrow_mut().remove(&key);
        let empty = |steps| Demanded {
            table: Table::derived(&self.meter),
            done: Map::new(&self.meter),
            steps,
        };
        let mut demanded = earlier.unwrap_or_else(|| empty(0));
        let earlier_steps = demanded.steps;
        self.meter.charge(8);
        demanded.steps += 8;
        // Once separate demands have cost much more than a complete evaluation would, the view is completed.
        if given.is_empty()
            || earlier_steps > 0 && earlier_steps as f64 > 8.0 * self.view_estimate(rel, &[]).cost
        {
            self.materialize(rel).await?;
            return Ok((self.existing(rel).unwrap_or(demanded.table), true));
        }
        if !demanded.done.contains_key(values) {
            if demanded.done.len() + demanded.table.len() > DEMANDS_KEPT {
                demanded = empty(demanded.steps);
            }
            let (before, mut members) = (self.meter.steps(), self.members(rel)?);
            members
                .values_mut()
                .for_each(|member| member.table = Rc::clone(&demanded.table));
            self.evaluate(&mut members, given, values).await?;
            demanded.done.insert(values, ());
            demanded.steps += self.meter.steps() - before;
        }
        let table = Rc::clone(&demanded.table);
        self.demanded.borrow_mut().insert(key, demanded);
        Ok((table, false))
    }

    /// Evaluates the component of a view completely, and keeps its rows.
    pub(super) async fn materialize(&self, rel: RelId) -> Result<Members, String> {
        let mut members = self.members(rel)?;
        self.evaluate(&mut members, &[], &[]).await?;
        self.tables
            .borrow_mut()
            .extend(scope_of(&members).iter().cloned());
        Ok(members)
    }

    /// The views of a view's component, with empty tables.
    pub(super) fn members(&self, rel: RelId) -> Result<Members, String> {
        let view = |rel| {
            self.catalog
                .view(rel)
                .ok_or_else(|| format!("{} cannot be read by this query", self.catalog.name(rel)))
        };
        let member = |rel: &RelId| {
            let (table, merged) = (Table::derived(&self.meter), Map::new(&self.meter));
            Ok((
                *rel,
                Member {
                    view: view(*rel)?,
                    table,
                    groups: BTreeMap::new(),
                    merged,
                    warnings: Rc::clone(&self.warnings),
                },
            ))
        };
        view(rel)?.component.iter().map(member).collect()
    }

    /// Derives the rows that have `values` in the `given` columns.
    pub(super) fn evaluate<'a>(
        &'a self,
        members: &'a mut Members,
        given: &'a [usize],
        values: &'a [u8],
    ) -> Task<'a, ()> {
        boxed(async move {
            let mut frontier = Frontier::new();
            for (rel, member) in members.iter_mut() {
                let (view, mut new, mut kept) = (
                    Rc::clone(&member.view),
                    Log::new(&self.meter),
                    BTreeMap::new(),
                );
                let mut insert = |row: &[u8]| {
                    member
                        .insert(row)
                        .into_iter()
                        .for_each(|row| new.push(row.as_bytes(), 1));
                    true
                };
                for fact in &view.facts {
                    if project(fact.as_bytes(), given) == values {
                        insert(fact.as_bytes());
                    }
                    self.meter.tick(2).await;
                }
                for (at, clause) in view.clauses.iter().enumerate() {
                    if !atoms(&clause.body).any(|atom| view.component.contains(&atom.rel)) {
                        let groups = self
                            .derive(clause, (given, values), view.marks_failure, &mut insert)
                            .await?;
                        kept.extend(groups.map(|groups| (at, groups)));
                    }
                }
                member.groups = kept;
                frontier.extend((!new.is_empty()).then_some((*rel, new)));
            }
            let scope = scope_of(members);
            self.close(&scope, frontier, usize::MAX, &mut |rel, row| {
                members.get_mut(&rel)?.insert(row)
            })
            .await
        })
    }

    /// A runner for the bindings of a clause whose head has given values, and how to bind those values.
    pub(super) fn head_runner(&self, clause: &Rc<Clause>, given: &[usize]) -> (Runner, Vec<Col>) {
        let args: Vec<_> = given
            .iter()
            .map(|c| clause.head_var(*c).map_or(Arg::Any, Arg::Var))
            .collect();
        self.runner(clause, &args, &[], &Scope::default())
    }

    /// A runner for a clause without some terms that starts from values of `args`, and how to bind those values.
    pub(super) fn runner(
        &self,
        clause: &Rc<Clause>,
        args: &[Arg],
        omitted: &[usize],
        scope: &Scope,
    ) -> (Runner, Vec<Col>) {
        let mut bound = Vars::new();
        let cols = columns(args, &mut bound);
        self.meter.charge(20);
        (Runner::new(self.plan(clause, &bound, omitted), scope), cols)
    }

    /// Passes the head of each binding to `sink` until it returns false. Returns whether it never did.
    pub(super) async fn heads(
        &self,
        runner: &mut Runner,
        sink: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<bool, String> {
        let (clause, mut row) = (Rc::clone(&runner.plan.clause), Vec::new());
        runner
            .run(self, &mut |slots| {
                Ok(!self.head(&clause, slots, &mut row)? || sink(&row))
            })
            .await
    }

    /// Passes the rows of a clause to `sink`, once for each derivation. Returns the groups of an aggregating clause.
    pub(super) async fn derive(
        &self,
        clause: &Rc<Clause>,
        (given, values): (&[usize], &[u8]),
        marks_failure: bool,
        sink: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<Option<Groups>, String> {
        // Splitting would cost more than it saves in the evaluation for one demand.
        let cases = |clause: &Rc<Clause>| match given {
            [] => self.cases(clause),
            _ => vec![Rc::clone(clause)],
        };
        if !clause.is_grouped() {
            for case in cases(clause) {
                let (mut runner, cols) = self.head_runner(&case, given);
                if runner.bind(&cols, values) && !self.heads(&mut runner, sink).await? {
                    break;
                }
            }
            return Ok(None);
        }
        let mut groups = Groups::new(clause, &self.meter, self.catalog.incremental);
        for (at, band) in self.aggregate_bands(clause).iter().enumerate() {
            if at > 0 && groups.close_ranking(false) {
                break;
            }
            let cases = cases(band);
            for case in &cases {
                let (mut runner, cols) = self.head_runner(case, given);
                match (runner.bind(&cols, values), cases.len()) {
                    (false, _) => {}
                    (true, 1) => groups.load(self, &mut runner).await?,
                    // A ranking must not end early because of another case's values.
                    (true, _) => _ = runner.run_into(self, Output::Groups(&mut groups)).await?,
                }
            }
        }
        for key in groups.keys() {
            if self
                .tolerate(clause, groups.row(key, false, marks_failure))?
                .is_some_and(|row| !sink(&row))
            {
                break;
            }
            self.meter.tick(6).await;
        }
        Ok(Some(groups))
    }

    /// Applies the recursive rules of a component to new rows until none is left. `split` selects the version.
    pub(super) async fn close(
        &self,
        scope: &Scope,
        mut frontier: Frontier,
        split: usize,
        derive: &mut Derive<'_>,
    ) -> Result<(), String> {
        while let Some((changed, rows)) = frontier.pop_first() {
            for (rel, view) in scope
                .iter()
                .filter_map(|(rel, _)| Some((*rel, self.catalog.view(*rel)?)))
            {
                let mut sink = |row: &[u8]| {
                    derive(rel, row)
                        .into_iter()
                        .for_each(|new| self.extend(&mut frontier, rel, &new));
                    true
                };
                for clause in &view.clauses {
                    for (at, term) in clause.body.iter().enumerate() {
                        self.meter.tick(1).await;
                        let args = match term {
                            Term::Atom(atom) if atom.rel == changed => &atom.args,
                            _ => continue,
                        };
                        let (runner, cols) = self.runner(clause, args, &[at], scope);
                        let mut runner = runner.old_from(split);
                        for (row, _) in rows.iter() {
                            self.meter.tick(2).await;
                            if runner.bind(&cols, row) {
                                self.heads(&mut runner, &mut sink).await?;
                            }
                        }
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn extend(&self, frontier: &mut Frontier, rel: RelId, row: &Row) {
        frontier
            .entry(rel)
            .or_insert_with(|| Log::new(&self.meter))
            .push(row.as_bytes(), 1);
    }
}
