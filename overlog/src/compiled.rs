//! Runtime support for the Rust code that `generate` emits at build time.
//!
//! Compiled rules behave like the dataflows of the same rules, but bail out on rare cases: an evaluation error, an exceeded limit or a
//! float sum. The dataflows then rerun the tick, which is safe because state changes only at the end of a tick.
//!
//! Only trivial functions are `#[inline]`. Generated code calls them in thousands of places, and inlining the others
//! multiplies its compile time.

mod agenda;
mod effects;
mod groups;
mod lookups;
mod rows;
mod tables;
mod values;

pub use crate::functions::fast::{has as contains, length as size, range};
pub use agenda::{Agenda, Stages};
pub use effects::Effects;
pub use groups::{Count, Distinct, Extreme, Greatest, Groups, Least, List, Set, Sum};
pub use rows::{Index, Rows};
pub use tables::{Range, TableRows, Tables};
pub use values::{
    B, Item, Key, Pack, Parts, Writer, adjacent, as_bool, as_int, boolean, head, is, is_int, items,
    nth, numbered, parts, same, shl, shr, tail, take, take_bool, take_int, take_many, typed,
};

use crate::ir::RelId;
use crate::packed::Row;
use std::collections::{BTreeMap, BTreeSet};

/// The input events of a tick.
pub type Inputs = BTreeMap<RelId, BTreeSet<Row>>;

/// The event rules of a program, compiled.
pub trait Rules: Send + Sync {
    /// The [`fingerprint`] of the program that was compiled.
    fn fingerprint(&self) -> u64;

    /// Runs the event rules of one tick. `None` means that the dataflows must run it instead.
    fn tick<'t>(
        &self,
        tables: &'t Tables<'_>,
        inputs: &'t Inputs,
        effects: &mut Effects<'_>,
    ) -> Option<()>;
}

pub use crate::plan::fingerprint;
