//! The NameNode's rules: their texts, and the event rules among them compiled to Rust.

/// Each rule file's name and text; `namenode.olg` includes the others.
pub const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// The output of the build script.
#[allow(
    warnings,
    clippy::all,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "generated code"
)]
mod compiled {
    include!(concat!(env!("OUT_DIR"), "/rules.rs"));
}

pub use compiled::RULES;
