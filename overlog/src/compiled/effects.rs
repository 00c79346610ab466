//! Collects the effects of a region's rules in one tick.

use crate::compiled::{Pack, Writer};
use crate::engine::changes::{Changes, Set};
use crate::ir::{Action, RelId, RuleId};
use crate::packed::Row;
use bumpalo::Bump;

/// Changes of tables, events of the next tick, messages, and the rows that the host observes.
pub struct Effects<'e> {
    pub(crate) arena: &'e Bump,
    wanted: &'e [RelId],
    /// Changes of tables.
    pub changes: Changes<'e>,
    /// Events of the next tick and messages.
    pub passed_on: Vec<(RelId, Action, &'e [u8])>,
    /// Rows of the events that the host observes.
    pub observed: Vec<(RelId, Row)>,
    /// How many rows each rule produced.
    pub(crate) firings: Vec<(RuleId, u64)>,
}

impl<'e> Effects<'e> {
    /// Creates an empty collection. `wanted` lists the events that the host observes.
    pub fn new(arena: &'e Bump, wanted: &'e [RelId]) -> Effects<'e> {
        Effects {
            arena,
            wanted,
            changes: Changes::default(),
            passed_on: Vec::new(),
            observed: Vec::new(),
            firings: Vec::new(),
        }
    }

    /// Starts a row or key with a capacity of `capacity` bytes.
    pub fn row(&self, capacity: usize) -> Writer<'e> {
        Writer::new(self.arena, capacity)
    }

    /// Queues the insertion of a row whose first `key` bytes are its key.
    pub fn insert(&mut self, rel: u32, row: Writer<'e>, key: usize) {
        let row = row.end();
        let key = row.get(..key).unwrap_or(row);
        self.changes.insert(RelId(rel), key, row);
    }

    /// Queues the insertion of a row whose key is not a prefix.
    pub fn insert_at(&mut self, rel: u32, row: Writer<'e>, key: Writer<'e>) {
        self.changes.insert(RelId(rel), key.end(), row.end());
    }

    /// Queues a deletion by key.
    pub fn delete(&mut self, rel: u32, key: Writer<'e>) {
        self.changes.delete(RelId(rel), key.end());
    }

    /// Queues an update of one column.
    #[inline(never)]
    pub fn set(
        &mut self,
        rel: u32,
        key: &'e [u8],
        column: usize,
        add: bool,
        value: impl Pack,
        rule: u32,
    ) {
        let value = value.pack(|bytes| self.arena.alloc_slice_copy(bytes));
        let rule = RuleId(rule);
        let set = Set {
            column,
            add,
            value,
            rule,
        };
        self.changes.set(RelId(rel), key, set);
    }

    /// Queues an event for the next tick.
    pub fn next(&mut self, rel: u32, row: Writer<'e>) {
        self.passed_on.push((RelId(rel), Action::Next, row.end()));
    }

    pub fn send(&mut self, rel: u32, row: Writer<'e>) {
        self.passed_on.push((RelId(rel), Action::Send, row.end()));
    }

    /// Counts the rows that a rule produced.
    pub fn fired(&mut self, rule: u32, rows: u64) {
        if rows > 0 {
            self.firings.push((RuleId(rule), rows));
        }
    }

    /// A position for [`Effects::truncate`].
    pub(crate) fn mark(&self) -> [usize; 3] {
        [self.changes.len(), self.passed_on.len(), self.firings.len()]
    }

    pub(crate) fn truncate(&mut self, [changes, passed_on, firings]: [usize; 3]) {
        self.changes.truncate(changes);
        self.passed_on.truncate(passed_on);
        self.firings.truncate(firings);
    }

    /// The events whose rows the host observes.
    pub fn wanted(&self) -> &'e [RelId] {
        self.wanted
    }

    /// Records a row of an observed event.
    pub fn observe(&mut self, rel: RelId, row: Writer<'_>) {
        let row = Row::from_bytes(row.end().to_vec());
        self.observed.push((rel, row));
    }
}
