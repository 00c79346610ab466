//! Layer 0: the journal of what a mount has acknowledged and the cluster does not have yet.
//!
//! The journal has the operations that completed under a delegation, the written data, and the commands in flight. With
//! them another process can resume the sessions, so that each command runs once. It also has the open files and locks,
//! for a process that takes over the kernel's connection. `docs/internals/FORMATS.md` specifies the files.
//!
//! **Invariant:** a record is in the page cache before its call returns or its command is sent. It is synced only before
//! a session is reclaimed, so a power loss can cut off any later record. The NameNode has then run commands that the
//! journal lacks, which the next process detects.

pub(crate) mod call;
pub(crate) mod contents;
pub(crate) mod log;
pub(crate) mod record;
mod segments;
#[cfg(test)]
mod tests;
