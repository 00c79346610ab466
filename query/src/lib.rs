//! Overlog queries on the whole tree of a partitioned cluster.
//!
//! Each partition knows one subtree, and has placeholders for the directories next to it. The planner divides a query into
//! *fragments*: joins that every partition can compute from its own rows, without the placeholders. The fragments are sent
//! as an ordinary query, their results become tables of an Overlog node in this process, and that node runs the rest.
//! An unpartitioned cluster gets the query as it is.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the Overlog node needs a thread of its own, and never runs in the simulator"
)]

mod coordinator;
mod exchange;
mod fragment;
mod placement;
mod plan;
mod split;
mod terms;

use boomfs_client::{Client, Error, QueryPage, QueryRequest, UnionStream, WarningHandler, errno};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// Planning recurses through a query's helpers.
const STACK_BYTES: usize = 16 << 20;

/// What a query on several partitions describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The tree that a mount shows.
    Tree,
    /// Each partition on its own, as [`Client::open_union`] does.
    PerPartition,
}

/// A running query. Dropping it cancels the query.
pub struct Pages(Source);

enum Source {
    NameNodes(Box<UnionStream>),
    Coordinator(mpsc::Receiver<Result<Option<QueryPage>, Error>>),
}

/// Starts a query on the partitions in [`Client::scope`]. `warn` gets each warning once.
///
/// # Errors
/// As [`Client::open_union`]. Errors in the text are reported by [`Pages::next`].
pub async fn open(
    client: &Client,
    request: QueryRequest,
    scope: Scope,
    warn: WarningHandler,
) -> Result<Pages, Error> {
    let seen = Mutex::new(BTreeSet::new());
    let warn: WarningHandler = Arc::new(move |warning: String| {
        if seen
            .lock()
            .is_ok_and(|mut seen| seen.insert(warning.clone()))
        {
            warn(warning);
        }
    });
    if scope == Scope::PerPartition || client.scope().await?.len() == 1 {
        let mut stream = client.open_union(request).await?;
        stream.on_warning(warn);
        return Ok(Pages(Source::NameNodes(Box::new(stream))));
    }
    let (out, pages) = mpsc::channel(2);
    let (client, runtime) = (client.clone(), tokio::runtime::Handle::current());
    std::thread::Builder::new()
        .name("query".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || runtime.block_on(coordinator::serve(client, request, warn, out)))
        .map_err(|error| failed(&format!("cannot start its thread: {error}")))?;
    Ok(Pages(Source::Coordinator(pages)))
}

fn failed(why: &str) -> Error {
    Error::Data {
        errno: errno::EIO,
        what: "query".to_owned(),
        why: why.to_owned(),
    }
}

impl Pages {
    /// The next page, or `None` after the last. Canceling this call loses no page.
    ///
    /// # Errors
    /// As [`UnionStream::next`].
    pub async fn next(&mut self) -> Result<Option<QueryPage>, Error> {
        match &mut self.0 {
            Source::NameNodes(stream) => stream.next().await,
            Source::Coordinator(pages) => {
                let page = pages.recv().await;
                page.unwrap_or_else(|| Err(failed("it has ended")))
            }
        }
    }
}
