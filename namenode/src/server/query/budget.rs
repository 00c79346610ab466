//! Limits on the number, work and memory of queries.

use crate::server::config::QueryOptions;
use overlog::query::Limits;

/// Open queries of one certificate, or of one connection in a cluster without certificates.
pub(crate) const QUERIES_PER_CERTIFICATE: usize = 256;
/// Open queries of a NameNode.
pub(crate) const QUERIES_IN_TOTAL: usize = 2_048;

const BASE_STEPS: u64 = 100_000_000;
const STEPS_PER_ROW: u64 = 64;
const BASE_BYTES: u64 = 128 << 20;
const BYTES_PER_ROW: u64 = 256;
/// By default all certificates together may use at least this much.
const TOTAL_BYTES: u64 = 1 << 30;
/// Every query gets this much, so that a large one cannot make health checks fail.
const GUARANTEED_BYTES: u64 = 256 << 10;

/// The memory that other queries hold, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub certificate: u64,
    pub total: u64,
}

/// The budgets for a given amount of metadata.
pub(crate) struct Budget {
    steps: u64,
    certificate: u64,
    total: u64,
}

impl Budget {
    pub(crate) fn new(options: QueryOptions, rows: u64) -> Budget {
        let certificate = options.memory.unwrap_or(BASE_BYTES + BYTES_PER_ROW * rows);
        let least = if options.memory.is_some() {
            0
        } else {
            TOTAL_BYTES
        };
        Budget {
            steps: options.steps.unwrap_or(BASE_STEPS + STEPS_PER_ROW * rows),
            certificate,
            total: certificate.saturating_mul(2).max(least),
        }
    }

    fn available(&self, others: Usage) -> u64 {
        let own = self.certificate.saturating_sub(others.certificate);
        own.min(self.total.saturating_sub(others.total))
            .max(GUARANTEED_BYTES)
    }

    pub(crate) fn limits(&self, others: Usage) -> Limits {
        Limits {
            steps: self.steps,
            bytes: usize::try_from(self.available(others)).unwrap_or(usize::MAX),
        }
    }

    /// Adds the operator's remedy to the engine's error for an exceeded budget.
    pub(crate) fn with_remedy(&self, error: String, others: Usage) -> String {
        let Some(exceeded) = error.strip_prefix("the query exceeded its ") else {
            return error;
        };
        if !exceeded.starts_with("memory") {
            return format!("{error}, or raise the NameNode's --query-steps");
        }
        let error = format!("{error}, or raise the NameNode's --query-memory");
        match self.certificate.saturating_sub(self.available(others)) >> 20 {
            0 => error,
            held => format!("{error} (other queries hold {held} MiB)"),
        }
    }
}
