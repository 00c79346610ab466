//! Produces the result of a query: duplicate elimination, order and limit.

use super::api::Selection;
use super::clause::Clause;
use super::collections::{Least, Map, invert};
use super::context::Context;
use super::ranking::Presorted;
use crate::engine::tables::columns_of;
use crate::ir::{Expr, HeadArg};
use std::rc::Rc;

impl Selection {
    fn count(&self) -> usize {
        self.limit
            .and_then(|n| usize::try_from(n).ok())
            .unwrap_or(usize::MAX)
    }

    /// The first ordering expression of a limited result, and whether it descends.
    fn first_key<'c>(&self, clause: &'c Clause) -> Option<(&'c Expr, bool)> {
        let (column, descending) = self.limit.and(self.order.first())?;
        match clause.head.get(*column)? {
            HeadArg::Expr(key) => Some((key, *descending)),
            _ => None,
        }
    }

    /// Writes the sort key of a row: the ordering columns, the row itself, and the row's offset.
    fn sort_key(&self, row: &[u8], key: &mut Vec<u8>) {
        key.clear();
        // Rows are already ordered by their own columns.
        if self
            .order
            .iter()
            .enumerate()
            .any(|(at, by)| *by != (at, false))
        {
            let values = columns_of(row);
            for (column, descending) in &self.order {
                let start = key.len();
                key.extend_from_slice(values.get(*column).copied().unwrap_or_default());
                key.get_mut(start..)
                    .filter(|_| *descending)
                    .into_iter()
                    .for_each(invert);
            }
        }
        let offset = key.len() as u32;
        key.extend_from_slice(row);
        key.extend(offset.to_le_bytes());
    }
}

fn row_of(key: &[u8]) -> Option<&[u8]> {
    let (rest, offset) = key.split_last_chunk()?;
    rest.get(u32::from_le_bytes(*offset) as usize..)
}

impl Context {
    /// Passes each selected row of a clause to `sink` once.
    pub(super) async fn select(
        &self,
        clause: &Rc<Clause>,
        selection: &Selection,
        sink: &mut dyn FnMut(&[u8]),
    ) -> Result<(), String> {
        let mut count = selection.count();
        if count == 0 {
            return Ok(());
        }
        self.evaluate_first(clause).await?;
        if selection.order.is_empty() {
            let distinct = clause.is_grouped() || self.catalog.is_distinct(clause);
            let mut seen = Map::new(&self.meter);
            let mut stream = |row: &[u8]| {
                if distinct || seen.insert(row, ()) {
                    sink(row);
                    count -= 1;
                }
                count > 0
            };
            return self
                .derive(clause, (&[], &[]), false, &mut stream)
                .await
                .map(drop);
        }
        let (mut best, mut key) = (Least::new(&self.meter), Vec::new());
        for band in self.selection_bands(clause, selection) {
            if best.keys.len() >= count {
                break;
            }
            let mut rank = |row: &[u8]| {
                selection.sort_key(row, &mut key);
                best.add(&key, 1, count);
                best.keys.len() >= count
            };
            let cases = self.cases(&band);
            let (mut runner, _) = self.head_runner(cases.first().unwrap_or(&band), &[]);
            let is_one_loop = !clause.is_grouped() && cases.len() == 1;
            let first = selection.first_key(clause).filter(|_| is_one_loop);
            let Some(mut order) =
                first.and_then(|(key, descending)| Presorted::new(&runner.plan, key, descending))
            else {
                self.derive(&band, (&[], &[]), false, &mut |row| {
                    rank(row);
                    true
                })
                .await?;
                continue;
            };
            let (mut row, mut full) = (Vec::new(), false);
            runner
                .run(self, &mut |slots| {
                    let done = order.is_boundary(slots) && full;
                    if !done && self.head(clause, slots, &mut row)? {
                        full = rank(&row);
                    }
                    Ok(!done)
                })
                .await?;
        }
        while let Some((key, _)) = best.keys.pop_first() {
            sink(row_of(&key).unwrap_or_default());
            self.meter.tick(1).await;
        }
        Ok(())
    }

    /// The parts in which an ordered and limited result is computed.
    pub(super) fn selection_bands(
        &self,
        clause: &Rc<Clause>,
        selection: &Selection,
    ) -> Vec<Rc<Clause>> {
        match selection.first_key(clause) {
            Some((key, descending)) => self.bands(clause, key, selection.count(), descending),
            None => vec![Rc::clone(clause)],
        }
    }
}
