//! Layer 4: open files. Readahead, buffered writes, write-back, background close and file locks.

pub(crate) mod block_reader;
pub(crate) mod closing;
pub(crate) mod durability;
pub(crate) mod handle;
pub(crate) mod inherited;
pub(crate) mod locks;
pub(crate) mod lost_found;
pub(crate) mod open_files;
pub(crate) mod opens;
mod prefetch;
pub(crate) mod read;
mod read_reports;
mod readahead;
pub(crate) mod table;
pub(crate) mod tasks;
mod write;
mod writeback;
pub(crate) mod writer;
