//! Opening a query and reading its pages.

use crate::describe::Subject;
use crate::error::Error;
use crate::metadata::cache::Cache;
use crate::metadata::dispatch::Metadata;
use crate::retry::Deadline;
use crate::session::referral::{self, Answer};
use crate::session::state::State;
use crate::session::streams::Next;
use crate::session::submit::Request;
use boomfs_io::{Boxed, Io};
use boomfs_wire::{QueryMode, QueryPage, QueryRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Receives the warnings about a query, such as rows that a failed expression left out. One may have several lines.
pub type WarningHandler = Arc<dyn Fn(String) + Send + Sync>;

/// A running query. The NameNode produces pages only as fast as they are read. Dropping the stream cancels the query.
pub struct QueryStream {
    request: Request<Cache>,
    is_subscription: bool,
    io: Io,
    timeout: Duration,
    warn: WarningHandler,
    /// Present while a follower answers.
    referred: Option<mpsc::Receiver<Answer>>,
}

impl Metadata {
    pub(crate) fn open_query(
        &self,
        request: QueryRequest,
    ) -> Boxed<'_, Result<QueryStream, Error>> {
        Box::pin(async move {
            let (subject, deadline) = (|| Subject::bare("query"), self.deadline());
            let is_subscription = request.mode.is_subscription();
            let may_refer = request.mode == QueryMode::Rows && self.session.accepts_referrals();
            let enqueue = |state: &mut State<Cache>| state.query(request, may_refer);
            let started = self.session.start_request(subject, deadline, enqueue);
            Ok(QueryStream {
                request: started.await?,
                is_subscription,
                io: self.io.clone(),
                timeout: self.timeout,
                warn: Arc::new(|warning| tracing::warn!("{warning}")),
                referred: None,
            })
        })
    }
}

impl QueryStream {
    /// Sets the handler that [`QueryStream::next`] calls for each warning. By default, warnings are logged.
    pub fn on_warning(&mut self, handler: WarningHandler) {
        self.warn = handler;
    }

    /// The next page, or `None` after the last. Canceling this call loses no page.
    ///
    /// A subscription waits without a deadline and resumes on the next leader.
    ///
    /// # Errors
    /// EINVAL for an invalid query or an exceeded budget. For queries other than subscriptions, ECONNRESET if the
    /// connection was lost after a page was read, and ETIMEDOUT if no NameNode reports progress within the deadline.
    pub async fn next(&mut self) -> Result<Option<QueryPage>, Error> {
        let (session, req) = (&self.request.session, self.request.req);
        loop {
            while let Some(answers) = &mut self.referred {
                match answers
                    .recv()
                    .await
                    .ok_or_else(|| session.closed("query"))?
                {
                    Answer::Page(page) => return Ok(Some(page)),
                    Answer::Warning(warning) => {
                        (self.warn)(warning);
                        continue;
                    }
                    Answer::End(end) => session.state().streams.conclude(req, end),
                    Answer::Declined => session.state().streams.take_back(req, self.io.mono_ns()),
                }
                self.referred = None;
            }
            let next = session.state().streams.read(req);
            // The driver may have to send credit or start its liveness timer.
            session.work.notify_one();
            match next.ok_or_else(|| session.closed("query"))? {
                Next::Warnings(warnings) => warnings.into_iter().for_each(&*self.warn),
                Next::Page(page) => return Ok(Some(page)),
                Next::Referred(to) => self.referred = Some(referral::start(session.clone(), to)),
                Next::End(end) => return Ok(end.map(|()| None)?),
                Next::Wait(activity) if self.is_subscription => activity.notified().await,
                Next::Wait(activity) => {
                    let deadline = Deadline::after(&self.io, self.timeout);
                    if session
                        .within(deadline, activity.notified())
                        .await
                        .is_none()
                    {
                        return Err(session.timed_out("query", deadline));
                    }
                }
            }
        }
    }
}
