//! Overlog queries on the whole tree of a partitioned cluster.
//!
//! Each partition knows one subtree, and has placeholders for the directories next to it. The planner divides a query into
//! *fragments*: joins that every partition can compute from its own rows, without the placeholders. The fragments are sent
//! as an ordinary query, their results become tables of an Overlog node in this process, and that node runs the rest.
//! An unpartitioned cluster gets the query as it is, unless it reads the change log. A query that reads a materialized view goes to an observer.
#![doc(hidden)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the Overlog node needs a thread of its own, and never runs in the simulator"
)]

mod coordinator;
mod errors;
mod exchange;
mod fragment;
pub mod history;
pub mod names;
pub mod placement;
mod plan;
mod remote;
mod resume;
mod split;
mod terms;
pub mod types;

use boomfs_client::{
    Client, Error, QueryMode, QueryPage, QueryRequest, UnionStream, WarningHandler, errno,
};
use boomfs_namenode::queries::Check;
use boomfs_namenode::queries::library::CHANGES_NEED_CLIENT;
use remote::Remote;
pub use remote::unknown_relations;
use resume::Baseline;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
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
    /// It is repeated in this process if it turns out to read the change log.
    may_coordinate: bool,
    resumption: Resumption,
    /// Why the next page would be incomplete.
    refusal: Arc<OnceLock<String>>,
}

/// What a subscription to changes does about a lost connection.
enum Resumption {
    None,
    Difference(Baseline),
    /// With whether the first page has arrived.
    Warning(WarningHandler, bool),
}

enum Source {
    NameNodes(Box<UnionStream>),
    Task(mpsc::Receiver<Result<Option<QueryPage>, Error>>),
}

impl Source {
    fn coordinator(
        (client, request, warn): (Client, QueryRequest, WarningHandler),
    ) -> Result<Source, Error> {
        let (out, pages) = mpsc::channel(2);
        let runtime = tokio::runtime::Handle::current();
        std::thread::Builder::new()
            .name("query".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || runtime.block_on(coordinator::serve(client, request, warn, out)))
            .map_err(|error| failed(&format!("cannot start its thread: {error}")))?;
        Ok(Source::Task(pages))
    }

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

/// Starts a query on the partitions in [`Client::scope`]. `warn` gets each warning about the query once.
///
/// # Errors
/// As [`Client::open_union`]. Errors in the text are reported by [`Pages::next`].
pub async fn open(
    client: &Client,
    mut request: QueryRequest,
    scope: Scope,
    warn: WarningHandler,
) -> Result<Pages, Error> {
    let refusal = Arc::default();
    let warn = sort_warnings(&request, warn, Arc::clone(&refusal));
    let mut resumption = Resumption::None;
    if request.mode == QueryMode::Changes {
        let is_on_observer = matches!(scope, Scope::Observer { .. });
        resumption = if is_on_observer || has_result(client, &request.text).await? {
            request.mode = QueryMode::Watch;
            Resumption::Difference(Baseline::new(Arc::clone(&warn)))
        } else {
            Resumption::Warning(Arc::clone(&warn), false)
        };
    }
    let query = (client.clone(), request.clone(), Arc::clone(&warn));
    let mut may_coordinate = false;
    let (source, retry) = if let Scope::Observer { stale } = scope {
        (Source::observer(query, stale, None), None)
    } else if scope == Scope::PerPartition || client.scope().await?.len() == 1 {
        may_coordinate = client.scope().await?.len() == 1;
        let mut stream = client.open_union(request).await?;
        stream.on_warning(warn);
        (Source::NameNodes(Box::new(stream)), Some(query))
    } else {
        (Source::coordinator(query.clone())?, Some(query))
    };
    Ok(Pages {
        may_coordinate,
        source,
        retry,
        resumption,
        refusal,
    })
}

/// A handler that turns the warning of a gap into a refusal, and passes on each other one once.
fn sort_warnings(
    request: &QueryRequest,
    warn: WarningHandler,
    refusal: Arc<OnceLock<String>>,
) -> WarningHandler {
    let (text, seen) = (request.text.clone(), Mutex::new(BTreeSet::new()));
    Arc::new(move |warning: String| {
        if warning == resume::MAY_HAVE_GAP
            && let Err(why) = Check::Gap.refuse(&text, &warning)
        {
            refusal.get_or_init(|| why);
        } else if seen
            .lock()
            .is_ok_and(|mut seen| seen.insert(warning.clone()))
        {
            warn(warning);
        }
    })
}

/// Whether a query has rows at a moment. One that reads events has none, so a NameNode refuses to run it once.
async fn has_result(client: &Client, text: &str) -> Result<bool, Error> {
    let request = QueryRequest {
        limit: Some(0),
        flush: false,
        ..QueryRequest::new(text)
    };
    let first = client.scope().await?.into_iter().next();
    let client = first.as_ref().map_or(client, |(_, first)| first);
    let mut stream = client.open_query(request).await?;
    stream.on_warning(Arc::new(drop));
    match stream.next().await {
        Err(error) if error.errno() == errno::EINVAL => Ok(!unknown_relations(&error).is_empty()),
        outcome => outcome.map(|_| true),
    }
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
        while let Some(page) = self.next_from_source().await? {
            let page = match &mut self.resumption {
                Resumption::None => Some(page),
                Resumption::Difference(baseline) => baseline.filter(page),
                Resumption::Warning(warn, has_started) => {
                    if std::mem::replace(has_started, true) && page.restarted {
                        warn(resume::MAY_HAVE_GAP.to_owned());
                    }
                    Some(page)
                }
            };
            if let Some(why) = self.refusal.get() {
                return Err(Error::Refused(errno::failure(errno::EIO, why.clone())));
            }
            if page.is_some() {
                return Ok(page);
            }
        }
        Ok(None)
    }

    async fn next_from_source(&mut self) -> Result<Option<QueryPage>, Error> {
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
                (Err(Error::Refused(failure)), Some(query))
                    if self.may_coordinate && failure.message == CHANGES_NEED_CLIENT =>
                {
                    self.source = Source::coordinator(query)?;
                }
                (page, _) => return page,
            }
        }
    }
}
