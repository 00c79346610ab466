//! Segments: append-only files that hold many small replicas each.
//!
//! A record never changes. A *mark*, appended to the same segment, gives it a new state. The index of a segment only
//! saves a scan at startup.
//!
//! **Invariant:** a journal file is removed only after the marks for its records are durable. Until then, the journal
//! or a replica file overrides a packed replica at startup.
//!
//! - **Packing.** A checkpoint packs the small replicas that exist only in the journal. A small replica file is packed
//!   in the background once a checkpoint has covered it and no pipeline is open, and is then removed. This also
//!   converts a directory of format 1.
//! - **Changes.** A new pipeline first copies all chunks of a packed replica to the journal, and its record dies.
//! - **Deletion.** A deleted record stays in the trash for 10 minutes, like a file, and then dies.
//! - **Compaction.** When a quarter of a segment is dead, its other records are copied to the newest segment, and it is
//!   removed. If space is low, its trash is purged first. On a full disk, holes are punched over its dead records to
//!   make room for the copies. A segment that cannot be written is compacted too.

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
