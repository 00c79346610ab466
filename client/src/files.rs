//! Layer 4: open files. Readahead, buffered writes, write-back, background close and file locks.

pub mod block_reader;
pub mod closing;
pub mod durability;
pub mod handle;
pub mod inherited;
pub mod layer;
pub mod locks;
pub mod lost_found;
pub mod opens;
mod prefetch;
pub mod read;
mod read_reports;
mod readahead;
pub mod table;
pub mod tasks;
mod write;
mod writeback;
pub mod writer;
