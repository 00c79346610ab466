//! Overlog on differential dataflow: parse, check, plan, run.
//!
//! [`Program`](ir::Program) is a checked program; [`Node`](node::Node) runs it: a deterministic function from
//! inputs to changes, messages and replies that knows nothing of clocks, sockets or disks.

pub mod api;
pub mod ast;
pub mod catalog;
pub mod check;
#[cfg(feature = "engine")]
pub mod compiled;
mod definitions;
pub mod diag;
pub mod digest;
#[cfg(feature = "engine")]
pub mod engine;
pub mod eval;
#[cfg(feature = "engine")]
mod exact_sum;
pub mod expr;
pub mod format;
pub mod functions;
pub mod generate;
pub mod ir;
pub mod lexer;
#[cfg(feature = "engine")]
pub mod node;
#[cfg(feature = "engine")]
pub mod oracle;
pub mod packed;
pub mod parser;
pub mod plan;
mod prepared;
#[cfg(feature = "engine")]
pub mod provenance;
#[cfg(feature = "engine")]
pub mod query;
#[cfg(feature = "engine")]
pub mod semantics;
pub mod value;

pub use check::{
    CompileOptions, CompiledQuery, Dialect, Host, Sources, compile, compile_query, prepare_query,
};
pub use digest::Digest;
pub use format::format;
pub use packed::Row;
pub use prepared::Prepared;
pub use value::Value;
