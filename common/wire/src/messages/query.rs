//! Requests and results of streamed queries.

use serde::{Deserialize, Serialize};

/// What a query returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryMode {
    /// The result at one moment.
    #[default]
    Rows,
    /// The result, followed by its changes.
    Watch,
    /// Only the changes of the result.
    Changes,
    /// The plan, in the single column `Plan`.
    Explain,
    /// A proof of each row.
    Why,
    /// The first failing term of each rule.
    WhyNot,
    /// For observers: all rows of the relations that the query's atoms name, followed by their changes. Each string of
    /// a page is many packed rows in Base64, and each row starts with the position of its atom.
    Feed,
}

impl QueryMode {
    /// Whether the query runs until it is cancelled.
    pub fn is_subscription(self) -> bool {
        matches!(
            self,
            QueryMode::Watch | QueryMode::Changes | QueryMode::Feed
        )
    }
}

/// A query and its options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryRequest {
    /// The Overlog text.
    pub text: String,
    /// What to return.
    pub mode: QueryMode,
    /// Sort keys for `Rows` and `Explain`: a column's name or its position from 1, and whether it descends. Ties are
    /// ordered by the whole row. Without keys the order is unspecified.
    pub order: Vec<(String, bool)>,
    /// Truncates the result to this many rows or proofs. Subscriptions ignore it.
    pub limit: Option<u64>,
    /// Minimum time between updates of a subscription; 0 selects the default.
    pub interval_ms: u32,
    /// Whether to wait first for operations that mounts have completed under a delegation.
    pub flush: bool,
}

impl QueryRequest {
    /// A request for all rows, in no particular order.
    pub fn new(text: impl Into<String>) -> QueryRequest {
        QueryRequest {
            text: text.into(),
            mode: QueryMode::Rows,
            order: Vec::new(),
            limit: None,
            interval_ms: 0,
            flush: true,
        }
    }
}

/// Part of a result. A successful query has at least one page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryPage {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// New rows, each a JSON array. Strings are encoded by [`crate::text::escape`].
    pub added: Vec<String>,
    /// Rows that left the result of a subscription.
    pub removed: Vec<String>,
    /// The run of the NameNode's rules that this page reflects.
    pub run: u64,
    /// Set on the first page, and again when a subscription resumes on a new connection. `Watch` then sends the whole
    /// result again; `Changes` may have missed changes.
    pub restarted: bool,
    /// The pages so far are the complete result as of `run`.
    pub up_to_date: bool,
}

impl QueryPage {
    /// The flow-control credit that this page consumes: about its size in memory, in bytes.
    pub fn cost(&self) -> u64 {
        let strings = self.columns.iter().chain(&self.added).chain(&self.removed);
        strings.map(|text| text.len() as u64 + 24).sum::<u64>() + 128
    }
}
