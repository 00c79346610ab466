//! The engine: tables and kept views on differential dataflow, event rules against its arrangements.

pub mod agg;
pub(crate) mod buffers;
pub mod changes;
mod compaction;
pub mod dataflows;
pub mod events;
mod gaps;
pub mod graph;
pub(crate) mod heads;
pub mod index;
pub(crate) mod interpreter;
pub mod lazy;
pub(crate) mod listeners;
pub mod load;
mod offsets;
pub(crate) mod relation_set;
pub(crate) mod row_log;
mod search;
pub mod slots;
pub(crate) mod snapshot;
pub(crate) mod spine;
pub mod state;
pub mod statistics;
pub mod tables;
pub mod views;
pub(crate) mod write_buffer;
