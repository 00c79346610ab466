//! Row estimates from the arrangements: exact counts for constants, samples for everything else.

use super::table::{Arrangement, Table, Version};
use crate::engine::index::{Cursor, Seek};
use crate::engine::tables::{columns_of, end_of};
use crate::ir::RelId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

const SAMPLES: usize = 32;

/// The number of stored updates that a seek matches.
pub(super) fn count(arrangement: &Arrangement, mut seek: Seek) -> f64 {
    let from = |seek: Seek| {
        let (mut cursor, snapshot) = (Cursor::default(), arrangement.at(Version::New));
        *cursor.seek_mut() = seek;
        cursor.start(&snapshot, arrangement.def.key_columns);
        cursor.remaining(&snapshot)
    };
    let beyond = seek.high.take().map_or(0, |(high, excluded)| {
        from(Seek {
            low: Some((high, !excluded)),
            ..seek.clone()
        })
    });
    from(seek).saturating_sub(beyond) as f64
}

/// About `count` values of a stored column, sorted.
pub(super) fn sample(table: &Table, column: usize, count: usize) -> Vec<Vec<u8>> {
    let Some(primary) = table.arrangements.first() else {
        return Vec::new();
    };
    let at = primary.def.order.iter().position(|c| *c == column);
    let rows = primary.at(Version::New).sample(count);
    let mut values: Vec<_> = rows
        .iter()
        .filter_map(|row| Some(columns_of(row).get(at?)?.to_vec()))
        .collect();
    values.sort_unstable();
    values
}

type Sample = Rc<Vec<Vec<u8>>>;

/// Estimates that have been made.
#[derive(Default)]
pub(super) struct Statistics {
    fanouts: RefCell<BTreeMap<(RelId, Vec<usize>), f64>>,
    samples: RefCell<BTreeMap<(RelId, usize), Sample>>,
}

impl Statistics {
    pub(crate) fn clear(&self) {
        self.fanouts.take();
        self.samples.take();
    }

    /// The mean number of rows that share their first `columns` values.
    pub(crate) fn fanout(&self, arrangement: &Arrangement, columns: usize) -> f64 {
        let key = (
            arrangement.def.rel,
            arrangement
                .def
                .order
                .iter()
                .take(columns)
                .copied()
                .collect(),
        );
        *self.fanouts.borrow_mut().entry(key).or_insert_with(|| {
            let rows = arrangement.at(Version::New).sample(SAMPLES);
            let sampled = rows.len() as f64;
            // Large groups are sampled more often; the harmonic mean corrects for that.
            let shares = rows.into_iter().map(|mut prefix| {
                prefix.truncate(end_of(&prefix, columns));
                1.0 / count(
                    arrangement,
                    Seek {
                        prefix,
                        columns,
                        ..Seek::default()
                    },
                )
                .max(1.0)
            });
            // One huge group hides all others from the sample. Seeking it costs little more than a scan, whereas
            // scanning for each small group is quadratic.
            let most = (arrangement.at(Version::New).updates() / 256).max(SAMPLES);
            (sampled / shares.sum::<f64>()).max(1.0).min(most as f64)
        })
    }

    /// The share of rows that have `value` in a column, or that have an unknown value from the column.
    pub(crate) fn selectivity(
        &self,
        rel: RelId,
        table: &Table,
        column: usize,
        value: Option<&[u8]>,
    ) -> f64 {
        // A small sample cannot tell a thousand values from a million.
        let mut arrangements = table.arrangements.iter();
        if value.is_none()
            && let Some(by_column) = arrangements.find(|a| a.def.order.first() == Some(&column))
        {
            return self.fanout(by_column, 1) / table.len().max(1) as f64;
        }
        let mut samples = self.samples.borrow_mut();
        let values = samples
            .entry((rel, column))
            .or_insert_with(|| Rc::new(sample(table, column, SAMPLES)));
        let distinct = values.chunk_by(|a, b| a == b).count();
        match value {
            _ if distinct == values.len() => 1.0 / table.len().max(1) as f64,
            Some(value) => {
                (values.iter().filter(|v| *v == value).count() as f64).max(0.1)
                    / values.len() as f64
            }
            None => 1.0 / distinct as f64,
        }
    }
}
