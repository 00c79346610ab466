//! The change log (docs/using/CHANGES.md).
//!
//! The rules in `rules/changes` derive the records from each slot, so all NameNodes have the same ones, and replaying
//! the Paxos log brings back those that were only in memory. They are therefore written lazily, but always before the
//! checkpoint that replaces their slots. A NameNode that skips slots by fetching a checkpoint fetches their records too.

mod chunk;
mod page;
mod recorder;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use chunk::Chunk;
pub(crate) use page::read_page;
pub use recorder::{Recorder, records_of};
pub(crate) use store::ChangeStore;
