//! The parameters and the output of a query.

use crate::packed::Row;

/// The budget of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Units of work; reading a row is one. A subscription has this many for each update.
    pub steps: u64,
    /// Bytes of intermediate results and queued changes.
    pub bytes: usize,
}

/// Which rows of a result are returned, and in what order.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The columns to order by, each with whether it descends. Ties are ordered by the whole row. Without any, rows are
    /// streamed as they are found.
    pub order: Vec<(usize, bool)>,
    /// The most rows to return.
    pub limit: Option<u64>,
}

/// How far a stream is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Status {
    /// More rows may follow without any change of the node.
    #[default]
    Working,
    /// The pages of a subscription so far add up to its result as of [`Page::run`].
    UpToDate,
    /// The result is complete.
    Finished,
}

/// The output of one slice.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Rows of the result.
    pub added: Vec<Row>,
    /// Rows that left a subscription's result.
    pub removed: Vec<Row>,
    /// The run after which the rows hold.
    pub run: u64,
    /// How far the stream is.
    pub status: Status,
}
