//! The parts of the `boomfs` command that must be optimized: the allocator, and the rendering of query results.
//!
//! The rest of the command compiles without optimization, so code that runs for each row or byte belongs in a library.
#![doc(hidden)]

pub mod cell;
pub mod facts;
pub mod layout;
pub mod text;

/// Rows and messages are many small allocations, which mimalloc serves faster than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
