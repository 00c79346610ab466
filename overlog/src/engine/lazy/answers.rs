//! Collects the rows that the head of an on-demand view's rule derives.

use crate::engine::agg::{Acc, Arguments, aggregates, finish, group_key, head_columns};
use crate::engine::interpreter::Machine;
use crate::engine::tables::check_row;
use crate::eval::eval_into;
use crate::functions::{EvalError, Function};
use crate::ir::{Aggregate, HeadArg, Relation, Rule};
use crate::packed::Row;
use std::collections::BTreeMap;

/// The projection and aggregates of a head.
pub(crate) struct HeadPlan {
    columns: Vec<HeadArg>,
    aggs: Vec<Aggregate>,
}

impl HeadPlan {
    pub(crate) fn new(rule: &Rule) -> HeadPlan {
        HeadPlan {
            columns: rule.head.args.clone(),
            aggs: aggregates(&rule.head.args).cloned().collect(),
        }
    }
}

/// Accumulates the rows of a head.
#[derive(Default)]
pub(super) struct Answers {
    /// Complete rows, with duplicates.
    pub(super) rows: Vec<Row>,
    /// The number of rows after duplicates were last removed.
    pub(super) distinct: usize,
    /// A buffer for the columns that are not aggregates.
    pub(super) group: Vec<u8>,
    pub(super) groups: BTreeMap<Vec<u8>, Vec<Acc>>,
    pub(super) args: Arguments,
    /// The first failure in the current rule.
    pub(super) error: Option<String>,
}

impl Answers {
    /// Adds a binding.
    pub(super) fn add(
        &mut self,
        (head, relation): (&HeadPlan, Option<&Relation>),
        machine: &Machine,
        functions: &[Function],
    ) -> Result<(), EvalError> {
        self.group.clear();
        for e in group_key(&head.columns) {
            eval_into(e, machine.slots(), functions, &mut self.group)?;
        }
        if head.aggs.is_empty() {
            check(relation, &self.group).map_err(EvalError)?;
            self.rows.push(Row::from_bytes(self.group.clone()));
            if self.rows.len() > 2 * self.distinct + 64 {
                self.remove_duplicates();
            }
            return Ok(());
        }
        let args = &mut self.args;
        args.fill(head.aggs.iter(), machine.slots(), functions)?;
        let new = || head.aggs.iter().map(Acc::new).collect();
        let accs = self.groups.entry(self.group.clone()).or_insert_with(new);
        for (acc, (args, split)) in accs.iter_mut().zip(args.iter()) {
            acc.add(args, split);
        }
        Ok(())
    }

    /// Remembers the first error.
    pub(super) fn note<T>(&mut self, outcome: Result<T, String>) -> Option<T> {
        outcome
            .map_err(|error| _ = self.error.get_or_insert(error))
            .ok()
    }

    pub(super) fn remove_duplicates(&mut self) {
        self.rows.sort_unstable();
        self.rows.dedup();
        self.distinct = self.rows.len();
    }

    /// Turns each group into a row.
    pub(super) fn finish(&mut self, head: &HeadPlan, relation: Option<&Relation>) {
        for (group, accs) in std::mem::take(&mut self.groups) {
            if let Some(Some(results)) = self.note(finish(accs).map_err(|error| error.0)) {
                let columns = head_columns(&head.columns, &group, results.as_bytes());
                let out = Vec::from_iter(columns.flatten()).concat();
                if self.note(check(relation, &out)).is_some() {
                    self.rows.push(Row::from_bytes(out));
                }
            }
        }
    }
}

fn check(relation: Option<&Relation>, row: &[u8]) -> Result<(), String> {
    relation.map_or(Ok(()), |relation| check_row(relation, row))
}
