//! Opening a query and reading its pages.

use super::streams::Next;
use super::{Asking, Link};
use crate::Error;
use crate::describe::Subject;
use crate::retry::Deadline;
use boomfs_wire::{QueryPage, QueryRequest};
use std::sync::Arc;

/// A running query. The NameNode produces pages only as fast as they are read. Dropping the stream cancels the query.
pub struct QueryStream {
    asking: Asking,
    is_subscription: bool,
}

impl Link {
    pub async fn open_query(self: &Arc<Link>, request: QueryRequest) -> Result<QueryStream, Error> {
        let subject = Subject::query();
        let deadline = Deadline::after(&self.io, self.config.deadline);
        let place = self.place(&subject, deadline).await?;
        let is_subscription = request.mode.is_subscription();
        let asked = self.state().query(request);
        Ok(QueryStream {
            asking: self.asking(&subject, asked, place)?,
            is_subscription,
        })
    }
}

impl QueryStream {
    /// The next page, or `None` after the last. Cancelling this call loses no page.
    ///
    /// A subscription waits without a deadline and resumes on the next leader.
    ///
    /// # Errors
    /// EINVAL for an invalid query or an exceeded budget. For queries other than subscriptions, ECONNRESET if the
    /// connection was lost after a page was read, and ETIMEDOUT if no NameNode reports progress within the client's
    /// deadline.
    pub async fn next(&mut self) -> Result<Option<QueryPage>, Error> {
        let link = &self.asking.link;
        loop {
            let next = link.state().streams.read(self.asking.req);
            // There may be credit to send, or a silence to time.
            link.work.notify_one();
            match next.ok_or_else(|| link.closed(Subject::query()))? {
                Next::Page(page) => return Ok(Some(page)),
                Next::End(end) => return Ok(end.map(|()| None)?),
                Next::Wait(activity) if self.is_subscription => activity.notified().await,
                Next::Wait(activity) => {
                    let deadline = Deadline::after(&link.io, link.config.deadline);
                    if link.within(deadline, activity.notified()).await.is_none() {
                        return Err(link.timed_out(Subject::query(), deadline));
                    }
                }
            }
        }
    }
}
