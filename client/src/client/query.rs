//! Overlog queries and subscriptions.

use crate::client::connect::Client;
use crate::error::Error;
use crate::limits;
use crate::metadata::query::QueryStream;
use boomfs_wire::{QueryMode, QueryRequest, errno};
use std::collections::HashMap;

/// The rows of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    /// Names of the columns.
    pub columns: Vec<String>,
    /// One JSON array per row.
    pub rows: Vec<String>,
    /// The run of the rules that the result reflects.
    pub run: u64,
}

/// A change of a watched query's rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// Added rows, one JSON array each.
    pub added: Vec<String>,
    /// Removed rows.
    pub removed: Vec<String>,
    /// The run of the rules that the change reflects.
    pub run: u64,
    /// Set on the first change and after a reconnect: `added` is the full result and replaces all earlier rows.
    pub restarted: bool,
    /// Names of the columns.
    pub columns: Vec<String>,
}

impl Change {
    /// Drops rows that one page added and another removed.
    fn consolidate(&mut self) {
        let mut unmatched: HashMap<String, usize> = HashMap::new();
        for row in &self.removed {
            *unmatched.entry(row.clone()).or_default() += 1;
        }
        let mut take = |row: &String| {
            let count = unmatched.get_mut(row).filter(|count| **count > 0);
            count.map(|count| *count -= 1).is_some()
        };
        self.added.retain(|row| !take(row));
        self.removed.retain(take);
    }
}

impl Client {
    /// Starts a query whose result is read page by page. Errors in its text are reported by [`QueryStream::next`].
    ///
    /// Like [`Client::query`] and [`Client::watch`], it covers one partition.
    ///
    /// # Errors
    /// ENOTCONN if the client is closed; ETIMEDOUT if too many of its requests stay open.
    pub async fn open_query(&self, request: QueryRequest) -> Result<QueryStream, Error> {
        self.own.meta.open_query(request).await
    }

    /// Runs a query and returns all of its rows, sorted.
    ///
    /// # Errors
    /// EINVAL if the result has more than `limit` rows; EIO if it could lack the changes of a mount that does not
    /// respond; otherwise as [`QueryStream::next`].
    pub async fn query(&self, text: &str, limit: u64) -> Result<Rows, Error> {
        self.query_rows(text, limit, true).await
    }

    /// Like [`Client::query`], but waits for mounts to flush only if `flush` is set.
    pub(super) async fn query_rows(
        &self,
        text: &str,
        limit: u64,
        flush: bool,
    ) -> Result<Rows, Error> {
        for _ in 0..limits::QUERY_RETRIES {
            match self.collect_rows(text, limit, flush).await {
                Err(error) if error.errno() == errno::ECONNRESET => {}
                result => return result,
            }
        }
        self.collect_rows(text, limit, flush).await
    }

    async fn collect_rows(&self, text: &str, limit: u64, flush: bool) -> Result<Rows, Error> {
        let request = QueryRequest {
            order: vec![("1".to_owned(), false)],
            limit: limit.checked_add(1),
            flush,
            ..QueryRequest::new(text)
        };
        let mut stream = self.open_query(request).await?;
        let mut all = Rows::default();
        while let Some(page) = stream.next().await? {
            (all.columns, all.run) = (page.columns, page.run);
            all.rows.extend(page.added);
        }
        if all.rows.len() as u64 > limit {
            let message = format!(
                "the result has more than {limit} rows; narrow the query or raise its limit"
            );
            return Err(Error::Refused(errno::failure(errno::EINVAL, message)));
        }
        Ok(all)
    }

    /// Subscribes to a query. The first [`Change`] holds all rows. Fails like [`Client::open_query`].
    pub async fn watch(&self, text: &str) -> Result<Watch, Error> {
        let request = QueryRequest {
            mode: QueryMode::Watch,
            ..QueryRequest::new(text)
        };
        Ok(Watch {
            stream: self.open_query(request).await?,
            partial: Change::default(),
            failure: None,
        })
    }
}

/// A subscription that delivers each update as a whole. Dropping it cancels it.
pub struct Watch {
    stream: QueryStream,
    partial: Change,
    failure: Option<Error>,
}

impl Watch {
    /// Waits for the next change, without a deadline; the first holds all rows. `None`: the query has ended, and
    /// [`Watch::failure`] says why.
    pub async fn next(&mut self) -> Option<Change> {
        loop {
            let page = self.stream.next().await.unwrap_or_else(|error| {
                self.failure = Some(error);
                None
            })?;
            if page.restarted {
                self.partial = Change {
                    restarted: true,
                    ..Change::default()
                };
            }
            self.partial.added.extend(page.added);
            self.partial.removed.extend(page.removed);
            if page.up_to_date {
                self.partial.consolidate();
                return Some(Change {
                    run: page.run,
                    columns: page.columns,
                    ..std::mem::take(&mut self.partial)
                });
            }
        }
    }

    /// The error that ended the subscription, if any.
    pub fn failure(&self) -> Option<&Error> {
        self.failure.as_ref()
    }
}
