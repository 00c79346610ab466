//! The flags that configure how a NameNode serves queries.

use super::parse;
use boomfs_namenode::server::QueryOptions;
use std::num::NonZeroUsize;

/// Shared by `boomfs namenode` and `boomfs up`.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct QueryFlags {
    /// Work allowed for one query, or one update of a subscription; a step is about one row read [default: 100 million
    /// plus 64 per stored row]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    query_steps: Option<u64>,
    /// Memory allowed for the queries of one certificate [default: 128MiB plus 256 bytes per stored row]
    #[arg(long, value_name = "BYTES", value_parser = memory)]
    query_memory: Option<u64>,
    /// Count rule firings, and keep the last ENTRIES removals and elections (20000 if omitted) in memory for queries on
    /// trace_firing, trace_removal and trace_election
    #[arg(long, value_name = "ENTRIES", num_args = 0..=1, default_missing_value = "20000")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    trace: Option<u32>,
}

fn memory(text: &str) -> Result<u64, String> {
    match parse::bytes(text)? {
        bytes if bytes < 1 << 20 => Err("must be at least 1MiB".to_owned()),
        bytes => Ok(bytes),
    }
}

impl QueryFlags {
    /// The options for the server.
    pub(crate) fn options(self) -> QueryOptions {
        let mut options = QueryOptions::default();
        options.steps = self.query_steps;
        options.memory = self.query_memory;
        options.trace = self.trace.and_then(|n| NonZeroUsize::new(n as usize));
        options.account_file = Some(|path| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
        });
        options
    }
}
