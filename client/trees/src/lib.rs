//! Clones trees, and restores them from snapshots (`docs/using/SNAPSHOTS.md`). This crate serves the command line.
//!
//! A restore reads what differs (`scope`, `hints`, `tree`), pairs the two sides (`matching`), lists its steps (`plan`),
//! checks them (`check`) and only then runs them (`apply`).
//!
//! **Invariant:** a step gives a file all of its new state or none of it, and a restore keeps no state of its own. An
//! interrupted one is completed by planning again.
#![doc(hidden)]

mod apply;
mod check;
mod clone;
mod copy;
mod error;
mod hints;
mod matching;
mod plan;
mod remote;
mod restore;
mod scope;
mod tree;

pub use clone::clone;
pub use error::Error;
pub use remote::Remote;
pub use restore::{Change, Restore};
pub use scope::Scope;
