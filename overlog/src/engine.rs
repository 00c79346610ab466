//! The engine: tables and kept views on differential dataflow, event rules against its arrangements.

pub mod agg;
pub mod changes;
mod compaction;
pub mod dataflows;
pub mod events;
mod gaps;
pub mod index;
pub mod interpreter;
pub mod lazy;
pub(crate) mod listeners;
pub mod load;
mod offsets;
pub mod query;
pub mod slots;
pub mod spine;
pub mod state;
pub mod tables;
pub mod views;
pub mod watch;
pub mod write_buffer;

pub use {dataflows as flows, interpreter as machine, write_buffer as recent};
