//! Overlog, a Datalog dialect with events and updates, on differential dataflow.
//!
//! The supported API is what this page lists. Hidden items are internal to boomfs and may change in any release.
//!
//! 1. **Compile.** [`compile`] turns [`Sources`] and the host's [`Function`]s into a [`Program`], or returns
//!    [`Diagnostics`]. [`Program::find`] gives the [`RelId`] of a relation.
//! 2. **Run.** A [`Node`] runs a program, deterministically and without clocks, sockets or disks. [`Node::restore`]
//!    loads stored facts, [`Node::start`] performs the first run, and [`Node::run`] takes events. Each run returns an
//!    [`Output`] with the [`Change`]s to store and the [`Message`]s to send.
//! 3. **Query.** [`Node::rows`] reads a whole relation. [`prepare_query`] checks a query, [`Node::select`] starts it
//!    or [`Node::follow`] subscribes to it, and [`Node::advance`] returns its result in [`Page`]s.
//!
//! Running and querying need the default feature `engine`. `cargo run -p overlog --example reachability` shows all
//! three steps.
#![cfg_attr(
    not(feature = "engine"),
    allow(dead_code, unused_imports, reason = "the engine uses the rest")
)]

#[doc(hidden)]
pub mod api;
#[doc(hidden)]
pub mod ast;
#[doc(hidden)]
pub mod catalog;
#[doc(hidden)]
pub mod check;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub mod compiled;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub mod continuous;
#[cfg(feature = "engine")]
mod dataflow;
mod definitions;
#[doc(hidden)]
pub mod diag;
#[doc(hidden)]
pub mod digest;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub mod engine;
#[doc(hidden)]
pub mod eval;
#[cfg(feature = "engine")]
mod exact_sum;
#[doc(hidden)]
pub mod expr;
#[doc(hidden)]
pub mod format;
#[doc(hidden)]
pub mod functions;
#[doc(hidden)]
pub mod generate;
#[doc(hidden)]
pub mod ir;
#[doc(hidden)]
pub mod lexer;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub mod node;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub mod oneshot;
#[doc(hidden)]
pub mod packed;
#[doc(hidden)]
pub mod parser;
#[doc(hidden)]
pub mod plan;
mod prepared;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub mod provenance;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub mod query;
#[cfg(feature = "engine")]
#[doc(hidden)]
pub mod semantics;
#[doc(hidden)]
pub mod value;
#[doc(hidden)]
pub mod visit;

pub use api::{Change, Message, Options, Output, RunError, Time};
pub use check::{CompileOptions, Dialect, Host, Sources, compile, prepare_query};
pub use diag::{Diagnostic, Diagnostics, Severity};
pub use functions::{EvalError, Function};
pub use ir::{Program, RelId, Source, Span, Type};
#[cfg(feature = "engine")]
pub use node::Node;
pub use packed::Row;
pub use prepared::Prepared;
#[doc(hidden)]
pub use prepared::QUERY_PART;
#[cfg(feature = "engine")]
pub use query::{Limits, Page, Selection, Status, Stream, ViewHint};
pub use value::Value;
#[doc(hidden)]
pub use {check::CompiledQuery, check::compile_query, digest::Digest, format::format};
