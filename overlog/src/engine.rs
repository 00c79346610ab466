//! The engine: tables and kept views on differential dataflow, event rules against its arrangements.

pub mod agg;
pub mod changes;
mod compaction;
pub mod events;
pub mod flows;
mod gaps;
pub mod index;
pub mod lazy;
pub(crate) mod listeners;
pub mod load;
pub mod machine;
mod offsets;
pub mod query;
pub mod recent;
pub mod slots;
pub mod spine;
pub mod state;
pub mod tables;
pub mod views;
pub mod watch;
