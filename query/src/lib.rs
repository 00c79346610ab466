//! Overlog queries on the whole tree of a partitioned cluster.
//!
//! Each partition knows one subtree, and has placeholders for the directories next to it. The planner divides a query into
//! *fragments*: joins that every partition can compute from its own rows, without the placeholders. The fragments are sent
//! as an ordinary query, their results become tables of an Overlog node in this process, and that node runs the rest.
//! An unpartitioned cluster gets the query as it is. A query that reads a materialized view goes to an observer.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the Overlog node needs a thread of its own, and never runs in the simulator"
)]

mod coordinator;
mod exchange;
mod fragment;
pub mod names;
pub mod placement;
mod plan;
mod remote;
mod split;
mod terms;

use boomfs_client::{Client, Error, QueryPage, QueryRequest, UnionStream, WarningHandler, errno};
use remote::Remote;
pub use remote::unknown_relations;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// Planning recurses through a query's helpers.
const STACK_BYTES: usize = 16 << 20;

/// What a query on several partitions describes, and where it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// The tree that a mount shows.
    #[default]
    Tree,
    /// Each partition on its own, as [`Client::open_union`] does.
    PerPartition,
    /// The tree, as an observer has it.
    Observer {
        /// Do not wait until it has the latest changes.
        stale: bool,
    },
}

/// A running query. Dropping it cancels the query.
pub struct Pages {
    source: Source,
    /// Until the first page: what is needed to repeat the query on an observer.
    retry: Option<(Client, QueryRequest, WarningHandler)>,
}

enum Source {
    NameNodes(Box<UnionStream>),
    Task(mpsc::Receiver<Result<Option<QueryPage>, Error>>),
}

impl Source {
    fn observer(
        (client, request, warn): (Client, QueryRequest, WarningHandler),
        stale: bool,
        error: Option<Error>,
    ) -> Source {
        let (out, pages) = mpsc::channel(2);
        boomfs_io::spawn(
            Remote {
                client,
                request,
                stale,
                warn,
                out,
            }
            .serve(error),
        );
        Source::Task(pages)
    }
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
    let query = (client.clone(), request.clone(), Arc::clone(&warn));
    if let Scope::Observer { stale } = scope {
        return Ok(Pages {
            source: Source::observer(query, stale, None),
            retry: None,
        });
    }
    let retry = Some(query);
    if scope == Scope::PerPartition || client.scope().await?.len() == 1 {
        let mut stream = client.open_union(request).await?;
        stream.on_warning(warn);
        return Ok(Pages {
            source: Source::NameNodes(Box::new(stream)),
            retry,
        });
    }
    let (out, pages) = mpsc::channel(2);
    let (client, runtime) = (client.clone(), tokio::runtime::Handle::current());
    std::thread::Builder::new()
        .name("query".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || runtime.block_on(coordinator::serve(client, request, warn, out)))
        .map_err(|error| failed(&format!("cannot start its thread: {error}")))?;
    Ok(Pages {
        source: Source::Task(pages),
        retry,
    })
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
        loop {
            let page = match &mut self.source {
                Source::NameNodes(stream) => stream.next().await,
                Source::Task(pages) => {
                    let page = pages.recv().await;
                    page.unwrap_or_else(|| Err(failed("it has ended")))
                }
            };
            match (page, self.retry.take()) {
                (Err(error), Some(query)) if !unknown_relations(&error).is_empty() => {
                    self.source = Source::observer(query, false, Some(error));
                }
                (page, _) => return page,
            }
        }
    }
}
