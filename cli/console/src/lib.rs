//! The web console and the Prometheus endpoint (docs/operating/MONITORING.md). This crate is internal and has no
//! supported API.
//!
//! **Invariant:** the console is an ordinary client of the cluster. It only runs queries, so it follows failovers, works
//! on followers and cannot change the filesystem.
#![doc(hidden)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "HTTP runs on the real machine, never in the simulator"
)]

mod assets;
mod cluster;
mod listener;
pub mod metrics;
mod queries;
mod server;
mod tls;
mod token;

pub use {
    cluster::Cluster,
    server::{Config, FileServer, Server},
    tls::Certificate,
};

use std::path::{Path, PathBuf};

/// Why the HTTP server cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The address cannot be bound.
    #[error("cannot listen for HTTP on {addr}: {cause}; choose another HOST:PORT with {option}")]
    Listen {
        /// The address as configured.
        addr: String,
        /// The error of the operating system.
        cause: std::io::Error,
        /// The option that sets the address.
        option: &'static str,
    },
    /// A token, certificate, key or query directory is unusable.
    #[error("cannot use {} as {purpose}: {cause}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// What it should hold.
        purpose: &'static str,
        /// What is wrong with it.
        cause: String,
    },
}

impl Error {
    fn file(path: &Path, purpose: &'static str, cause: impl ToString) -> Error {
        Error::File {
            path: path.to_owned(),
            purpose,
            cause: cause.to_string(),
        }
    }
}
