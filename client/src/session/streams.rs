//! Open queries: buffered pages, flow control and reconnection. No I/O.

use crate::limits;
use boomfs_wire::{Failure, QueryPage, QueryRequest, ToNameNode, errno};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;

/// A query that a follower should answer once it has applied a log slot.
pub(crate) struct Referral {
    pub addr: String,
    pub slot: u64,
    pub request: QueryRequest,
}

struct Stream {
    request: QueryRequest,
    may_refer: bool,
    /// Until the reader takes it. The leader has ended the query.
    referral: Option<Referral>,
    pages: VecDeque<QueryPage>,
    /// Those that the reader has not taken.
    warnings: Vec<String>,
    /// Cost of consumed pages that has not been returned as credit.
    consumed: u64,
    /// The reader has taken a page.
    delivered: bool,
    end: Option<Result<(), Failure>>,
    /// Notified by every message for this query.
    activity: Arc<Notify>,
}

impl Stream {
    fn opening(&self, req: u64) -> impl Iterator<Item = (u64, ToNameNode)> + use<> {
        let buffered = self.pages.iter().map(QueryPage::cost).sum();
        let open = ToNameNode::OpenQuery {
            req,
            request: self.request.clone(),
            credit: limits::QUERY_WINDOW.saturating_sub(buffered),
        };
        let allow = self.may_refer.then_some(ToNameNode::AllowReferral { req });
        allow
            .into_iter()
            .chain([open])
            .map(move |message| (req, message))
    }

    fn finish(&mut self, end: Result<(), Failure>) {
        self.end.get_or_insert(end);
        self.activity.notify_one();
    }
}

/// What the reader of a query gets next.
pub(crate) enum Next {
    Warnings(Vec<String>),
    Page(QueryPage),
    Referred(Referral),
    End(Result<(), Failure>),
    Wait(Arc<Notify>),
}

/// The open queries, by request number.
#[derive(Default)]
pub(crate) struct Streams {
    open: BTreeMap<u64, Stream>,
    outgoing: VecDeque<(u64, ToNameNode)>,
    /// When a follower last failed to answer, on the monotonic clock.
    pub declined_ns: Option<u64>,
}

impl Streams {
    pub(crate) fn open(&mut self, req: u64, request: QueryRequest, may_refer: bool) {
        let stream = Stream {
            request,
            may_refer,
            referral: None,
            pages: VecDeque::new(),
            warnings: Vec::new(),
            consumed: 0,
            delivered: false,
            end: None,
            activity: Arc::default(),
        };
        self.outgoing.extend(stream.opening(req));
        self.open.insert(req, stream);
    }

    /// Forgets a query. Returns whether the NameNode must be told.
    pub(crate) fn cancel(&mut self, req: u64) -> bool {
        let running = self
            .open
            .remove(&req)
            .is_some_and(|stream| stream.end.is_none());
        if running {
            self.outgoing.retain(|(of, _)| *of != req);
            self.outgoing.push_back((req, ToNameNode::Cancel { req }));
        }
        running
    }

    pub(crate) fn next_message(&mut self) -> Option<ToNameNode> {
        Some(self.outgoing.pop_front()?.1)
    }

    /// Whether a reader depends on the NameNode. Quiet subscriptions count, or they would not notice a frozen leader.
    pub(crate) fn are_waiting(&self) -> bool {
        self.open
            .values()
            .any(|stream| stream.end.is_none() && stream.pages.is_empty())
    }

    /// Records a page, or only that the query is still running.
    pub(crate) fn receive(&mut self, req: u64, page: Option<QueryPage>) {
        if let Some(stream) = self.open.get_mut(&req) {
            let complete = page.as_ref().is_some_and(|page| page.up_to_date);
            stream.pages.extend(page);
            stream.activity.notify_one();
            if complete && !stream.request.mode.is_subscription() {
                stream.finish(Ok(()));
            }
        }
    }

    pub(crate) fn warn(&mut self, req: u64, warning: Option<String>) {
        if let Some(stream) = self.open.get_mut(&req) {
            stream.warnings.extend(warning);
        }
    }

    pub(crate) fn finish(&mut self, req: u64, failure: Option<Failure>) {
        if let Some(stream) = self.open.get_mut(&req) {
            stream.finish(failure.map_or(Ok(()), Err));
        }
    }

    pub(crate) fn refer(&mut self, req: u64, addr: String, slot: u64) {
        if let Some(stream) = self
            .open
            .get_mut(&req)
            .filter(|stream| stream.end.is_none())
        {
            let request = stream.request.clone();
            stream.referral = Some(Referral {
                addr,
                slot,
                request,
            });
            stream.finish(Ok(()));
        }
    }

    /// Records the outcome of a referred query.
    pub(crate) fn conclude(&mut self, req: u64, end: Result<(), Failure>) {
        if let Some(stream) = self.open.get_mut(&req) {
            stream.end = Some(end);
        }
    }

    /// Sends a referred query to the leader again.
    pub(crate) fn take_back(&mut self, req: u64, now_ns: u64) {
        self.declined_ns = Some(now_ns);
        if let Some(stream) = self.open.get_mut(&req) {
            (stream.may_refer, stream.end) = (false, None);
            self.outgoing.extend(stream.opening(req));
        }
    }

    /// `None` if the client is closed.
    pub(crate) fn read(&mut self, req: u64) -> Option<Next> {
        let stream = self.open.get_mut(&req)?;
        if !stream.warnings.is_empty() {
            return Some(Next::Warnings(std::mem::take(&mut stream.warnings)));
        }
        if let Some(referral) = stream.referral.take() {
            return Some(Next::Referred(referral));
        }
        let Some(page) = stream.pages.pop_front() else {
            let wait = || Next::Wait(Arc::clone(&stream.activity));
            return Some(stream.end.clone().map_or_else(wait, Next::End));
        };
        stream.delivered = true;
        stream.consumed += page.cost();
        if stream.consumed >= limits::QUERY_WINDOW / 4 && stream.end.is_none() {
            let credit = std::mem::take(&mut stream.consumed);
            self.outgoing
                .push_back((req, ToNameNode::QueryCredit { req, credit }));
        }
        Some(Next::Page(page))
    }

    /// Reopens the queries on a new connection. A partly read result cannot continue, because its snapshot is gone.
    pub(crate) fn reconnect(&mut self) {
        self.outgoing.clear();
        for (req, stream) in self.open.iter_mut().filter(|(_, s)| s.end.is_none()) {
            if !stream.request.mode.is_subscription() {
                stream.pages.clear();
                if stream.delivered {
                    stream.finish(Err(Failure {
                        errno: errno::ECONNRESET,
                        message: "the query's result is incomplete: the leader changed or the connection was lost; \
                                  run the query again"
                            .to_owned(),
                    }));
                    continue;
                }
            }
            stream.consumed = 0;
            self.outgoing.extend(stream.opening(*req));
        }
    }

    /// Fails every running query.
    pub(crate) fn refuse(&mut self, failure: &Failure) {
        for stream in self.open.values_mut() {
            stream.finish(Err(failure.clone()));
        }
    }

    pub(crate) fn close(&mut self) {
        for stream in std::mem::take(&mut self.open).values() {
            stream.activity.notify_one();
        }
    }
}
