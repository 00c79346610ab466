//! Sends the pages of one query, within the credit that its reader has granted.

use crate::codec::errno;
use crate::server::conn::{Conn, Item};
use boomfs_wire::{Failure, FromNameNode, MAX_HEADER, QueryPage};
use overlog::Row;
use overlog::query::{Page, Status};
use std::sync::Arc;

/// Queries pause while this many bytes wait for the socket, so that the session's replies are not held up.
const MAX_UNWRITTEN: usize = 1 << 20;

/// The message that opened a query, which determines its replies.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Protocol {
    /// `OpenQuery`, with the remaining credit. The last page may overdraw it.
    Pages { credit: i128 },
    /// `Query`: only the socket limits the rate, and a result with more rows is an error.
    Rows { limit: u64 },
}

/// The message that ends a query with an error.
pub(crate) fn failed(req: u64, failure: Failure) -> Item {
    Item::message(rows(req, QueryPage::default(), true, Some(failure)))
}

fn rows(req: u64, page: QueryPage, end: bool, failure: Option<Failure>) -> FromNameNode {
    let QueryPage {
        columns,
        run,
        added,
        removed,
        ..
    } = page;
    FromNameNode::Rows {
        req,
        columns,
        run,
        added,
        removed,
        end,
        failure,
    }
}

/// The sending side of one query.
pub(crate) struct Delivery {
    pub conn: Arc<Conn>,
    pub req: u64,
    pub columns: Vec<String>,
    protocol: Protocol,
    /// The number of rows that the reader has.
    rows: u64,
    /// The status of the last page sent.
    sent: Option<Status>,
}

impl Delivery {
    pub(crate) fn new(conn: Arc<Conn>, req: u64, protocol: Protocol) -> Delivery {
        Delivery {
            conn,
            req,
            columns: Vec::new(),
            protocol,
            rows: 0,
            sent: None,
        }
    }

    pub(crate) fn grant(&mut self, more: u64) {
        if let Protocol::Pages { credit } = &mut self.protocol {
            *credit = credit.saturating_add(more.into());
        }
    }

    pub(crate) fn has_credit(&self) -> bool {
        !matches!(self.protocol, Protocol::Pages { credit: ..=0 })
    }

    pub(crate) fn may_send(&self) -> bool {
        self.has_credit() && self.conn.unwritten() < MAX_UNWRITTEN
    }

    /// Tells the reader that the query is running.
    pub(crate) fn report_progress(&self, warning: Option<String>) {
        if let Protocol::Pages { .. } = self.protocol {
            self.conn.push(Item::message(FromNameNode::QueryProgress {
                req: self.req,
                warning,
            }));
        }
    }

    pub(crate) fn fail(&self, code: i32, message: String) {
        self.conn
            .push(failed(self.req, errno::failure(code, message)));
    }

    /// Ends the query here, and tells the reader which follower answers it.
    pub(crate) fn refer(&self, addr: String, slot: u64) {
        let req = self.req;
        self.conn.push(Item::message(FromNameNode::QueryReferral {
            req,
            addr,
            slot,
        }));
    }

    /// Sends a page, unless it tells the reader nothing new.
    pub(crate) fn send(
        &mut self,
        page: &Page,
        encode: fn(&[Row]) -> Vec<String>,
    ) -> Result<(), String> {
        let is_empty = page.added.is_empty() && page.removed.is_empty();
        if is_empty && (page.status == Status::Working || self.sent == Some(page.status)) {
            return Ok(());
        }
        self.rows = (self.rows + page.added.len() as u64).saturating_sub(page.removed.len() as u64);
        // Checked before encoding too, because encoding a huge row would stall the engine.
        check_size(
            page.added
                .iter()
                .map(|row| row.as_bytes().len() as u64)
                .sum(),
        )?;
        let encoded = QueryPage {
            columns: self.columns.clone(),
            added: encode(&page.added),
            removed: encode(&page.removed),
            run: page.run,
            restarted: self.sent.replace(page.status).is_none(),
            up_to_date: page.status != Status::Working,
        };
        let cost = encoded.cost();
        check_size(cost)?;
        let message = match &mut self.protocol {
            Protocol::Pages { credit } => {
                *credit -= i128::from(cost);
                FromNameNode::QueryPage {
                    req: self.req,
                    page: encoded,
                }
            }
            Protocol::Rows { limit } if self.rows > *limit => {
                return Err(format!(
                    "the answer has more than {limit} rows: narrow the query, or raise its limit"
                ));
            }
            Protocol::Rows { .. } => rows(self.req, encoded, page.status == Status::Finished, None),
        };
        self.conn.push(Item::message(message));
        Ok(())
    }
}

fn check_size(bytes: u64) -> Result<(), String> {
    if bytes > MAX_HEADER as u64 {
        let limit = MAX_HEADER >> 20;
        return Err(format!(
            "a row of the result exceeds {limit} MiB; return its values as separate rows"
        ));
    }
    Ok(())
}
