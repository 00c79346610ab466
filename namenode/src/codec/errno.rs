//! POSIX error names and numbers.

pub use boomfs_wire::errno::*;
