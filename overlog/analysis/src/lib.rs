//! Tools that run Overlog programs on simulated nodes and reason about them.
//! This crate is internal to boomfs and has no supported API.
//!
//! - [`Session`] runs a program and a script on the engine.
//! - [`search()`] looks for faults, delivery orders and inputs under which a [`Model`] violates its specification. Its
//!   default strategy is lineage-driven fault injection (Alvaro, Rosen and Hellerstein, SIGMOD 2015).
//! - [`order`] finds the rules whose results depend on the order of messages, and adds coordination to them.
//!
//! **Invariant:** a search evaluates rules itself, because it must copy states and track lineage. It reports a
//! counterexample of an Overlog program only after the engine has reproduced it.
#![doc(hidden)]
#![allow(clippy::disallowed_methods)] // These tools read files and keep time budgets; no server uses them.

mod cluster;
mod csv_facts;
mod csv_records;
mod dedalus;
mod deployment;
mod error;
mod eval;
mod fault;
pub mod files;
mod model;
pub mod order;
mod report;
mod results;
pub mod script;
mod search;
mod searcher;
mod session;
mod settings;

pub use deployment::{DISK, Limits, NodeProgram, Setup};
pub use error::{Error, Result};
pub use fault::Bounds;
pub use model::Model;
pub use report::{Counterexample, Report, Verdict};
pub use search::search;
pub use session::{Line, Session};
pub use settings::{Search, Stop, Strategy};
