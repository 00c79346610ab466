//! Segments: append-only files that hold many small replicas each.
//!
//! A record never changes. A *mark*, appended to the same segment, gives it a new state. The index of a segment only
//! saves a scan at startup.
//!
//! **Invariant:** a journal file is removed only after the marks for its records are durable. Until then, the journal
//! or a replica file overrides a packed replica at startup.

mod append;
mod catalog;
mod compact;
mod files;
mod format;
mod load;

pub(super) use append::{Appender, NewRecord};
pub(super) use catalog::Pressure;
pub(super) use files::Segments;
pub(crate) use format::MAX_PACKED;
pub(super) use format::{Entry, State, encode_body, record_size};
