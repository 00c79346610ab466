//! The messages that open, pace and cancel queries.

use super::Reader;
use super::error::Disconnect;
use crate::codec::errno;
use crate::server::query::{Protocol, failed};
use crate::server::queue::{Payload, query_size};
use boomfs_wire::{Failure, QueryMode, QueryRequest, ToNameNode};

/// The longest query, in bytes.
const MAX_QUERY: usize = 64 << 10;

impl Reader {
    /// Queues a message about a query. Any other message is a protocol error of `who`.
    pub(super) async fn query_message(
        &mut self,
        message: ToNameNode,
        who: &'static str,
    ) -> Result<(), Disconnect> {
        let (req, mut request, protocol) = match message {
            ToNameNode::OpenQuery {
                req,
                request,
                credit,
            } => (
                req,
                request,
                Protocol::Pages {
                    credit: credit.into(),
                },
            ),
            ToNameNode::Query {
                req,
                text,
                limit,
                watch,
            } => {
                let request = QueryRequest {
                    mode: if watch {
                        QueryMode::Watch
                    } else {
                        QueryMode::Rows
                    },
                    order: vec![("1".to_owned(), false)],
                    // One more row shows that the limit is exceeded.
                    limit: limit.checked_add(1),
                    // Senders of this message recall delegations themselves.
                    flush: false,
                    ..QueryRequest::new(text)
                };
                (req, request, Protocol::Rows { limit })
            }
            ToNameNode::QueryCredit { req, credit } => {
                return self.queue(Payload::Credit { req, credit }).await;
            }
            ToNameNode::Cancel { req } => return self.queue(Payload::Cancel { req }).await,
            _ => return Err(Disconnect::Unexpected(who)),
        };
        if let Err(failure) = self.check_query(&request) {
            self.conn.push(failed(req, failure));
            return Ok(());
        }
        request.flush &= !self.stale && request.mode != QueryMode::Explain;
        self.queue(Payload::Query {
            req,
            request: Box::new(request),
            protocol,
            stale: self.stale,
        })
        .await
    }

    fn check_query(&self, request: &QueryRequest) -> Result<(), Failure> {
        self.requester().authorize_query()?;
        let text = request.text.len();
        for (part, bytes) in [("query", text), ("sort order", query_size(request) - text)] {
            if bytes > MAX_QUERY {
                let why = format!("the {part} has {bytes} bytes, the limit is {MAX_QUERY}");
                return Err(errno::failure(errno::EMSGSIZE, why));
            }
        }
        Ok(())
    }
}
