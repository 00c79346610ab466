//! The messages of observers, which maintain materialized views.

use super::{Failure, ObserverInfo, QueryPage, QueryRequest};
use crate::frame::Message;
use serde::{Deserialize, Serialize};

/// The only message on a connection to an observer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToObserver {
    /// Runs a query until it ends or the connection is closed.
    Query {
        /// The query.
        request: QueryRequest,
        /// Do not wait until the observer has the changes that were committed before.
        stale: bool,
    },
    /// Another observer joins a timely cluster. After [`FromObserver::End`], the connection carries timely's messages.
    Join {
        /// All members, by ID.
        members: Vec<ObserverInfo>,
        /// The sender's ID.
        id: u64,
        /// Its release. Only equal releases build the same dataflows.
        release: String,
    },
}

/// An observer's replies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromObserver {
    /// Rows of the result.
    Page(QueryPage),
    /// A warning for the user.
    Warning(String),
    /// Sent every second while there is nothing else.
    KeepAlive,
    /// The request has succeeded.
    End,
    /// The request has failed. With EAGAIN, it can be repeated on the coordinating observer.
    Failed(Failure),
}

impl Message for ToObserver {
    const KIND: u16 = 5;
}

impl Message for FromObserver {
    const KIND: u16 = 6;
}
