//! Runtime support for the Rust code that `generate` emits at build time.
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
pub use agenda::{StageAgenda, Stages};
pub use effects::Effects;
pub use groups::{Count, Distinct, Extreme, Greatest, Groups, Least, List, Set, Sum};
pub use rows::{Event, Index, Rows, Shape};
pub(crate) use tables::ReadBuffers;
pub use tables::{Range, TableRows, Tables};
pub use values::{
    B, Item, Key, Pack, Parts, Writer, adjacent, as_bool, as_int, boolean, head, is, is_int, items,
    nth, numbered, parts, same, shl, shr, tail, take, take_bool, take_int, take_many, typed,
};

use crate::ir::RuleId;

/// The event rules of a program, compiled.
pub trait Rules: Send + Sync {
    /// The [`fingerprint`] of the program that was compiled.
    fn fingerprint(&self) -> u64;

    /// Starts a tick of a region, in the arena of `tables`. `None` means that the region must be interpreted.
    fn region<'t>(
        &self,
        _number: usize,
        _tables: &'t Tables<'_>,
    ) -> Option<&'t mut dyn Region<'t>> {
        None
    }
}

/// The rules of a region, and the rows of its events in one tick. Events and stages are numbered within the region.
pub trait Region<'t> {
    fn event(&mut self, event: usize) -> &mut dyn Event<'t>;

    /// Reports the conditions on values that an event's rows meet, starting at a row.
    fn examine(&self, event: usize, from: usize, agenda: &mut StageAgenda);

    /// Runs the stage whose first rule is `rule`. `None` means that it has met a limit, an error or a sum of floats.
    fn run(
        &mut self,
        stage: usize,
        rule: RuleId,
        tables: &'t Tables<'_>,
        effects: &mut Effects<'_>,
    ) -> Option<()>;
}

pub use crate::plan::fingerprint;
