//! The messages that open, pace and cancel queries, and that read the change log.

use super::Reader;
use super::error::Disconnect;
use crate::changes::read_page;
use crate::codec::errno;
use crate::server::query::{Protocol, failed};
use crate::server::queue::{Payload, query_size};
use boomfs_wire::{
    Answer, ChangeFilter, ChangePosition, Failure, QueryMode, QueryRequest, ToNameNode,
};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The longest query, in bytes.
const MAX_QUERY: usize = 64 << 10;
/// How long a referred query waits for the leader's slot, and how often it looks.
const SLOT_WAIT: Duration = Duration::from_secs(1);
const SLOT_POLL: Duration = Duration::from_millis(1);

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
            ToNameNode::OpenReferredQuery {
                req,
                request,
                credit,
                slot,
            } => {
                if let Err(failure) = self.await_slot(slot).await {
                    self.conn.push(failed(req, failure));
                    return Ok(());
                }
                let credit = credit.into();
                (req, request, Protocol::Pages { credit })
            }
            ToNameNode::AllowReferral { req } => {
                self.referable = Some(req);
                return Ok(());
            }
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
        let may_refer = self.referable.take() == Some(req) && request.mode == QueryMode::Rows;
        self.queue(Payload::Query {
            may_refer,
            req,
            request: Box::new(request),
            protocol,
            stale: self.stale,
        })
        .await
    }

    /// A page of the change log, which shows as much as a query can.
    pub(super) async fn changes(
        &mut self,
        from: ChangePosition,
        needs_all: bool,
        filter: ChangeFilter,
    ) -> Result<Answer, Failure> {
        self.requester().authorize_query()?;
        let store = self.context.changes.clone();
        let read = async move { read_page(&store, from, needs_all, &filter).await };
        let page = self.context.background.spawn(boomfs_io::boxed(read)).await;
        let page = page.map_err(|e| errno::failure(errno::EIO, e.to_string()))?;
        Ok(Answer::Changes(Box::new(page?)))
    }

    /// Waits until this NameNode has applied a slot.
    async fn await_slot(&mut self, slot: u64) -> Result<(), Failure> {
        let (io, applied) = (&self.context.io, &self.context.metrics.applied_slot);
        let reached = async {
            while applied.load(Ordering::Relaxed) < slot {
                io.sleep(SLOT_POLL).await;
            }
        };
        io.timeout(SLOT_WAIT, reached).await.map_err(|_| {
            let why = format!("this NameNode has not yet applied log slot {slot}");
            errno::failure(errno::EAGAIN, why)
        })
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
