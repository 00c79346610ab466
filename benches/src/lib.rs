//! Shared benchmark code: measurement, a hash map baseline, and a driver for the rules without sockets or disks.

pub mod load;
pub mod measure;
pub mod plain;
pub mod rules;
pub mod settings;

/// The same allocator as in the binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
