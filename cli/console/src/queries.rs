//! `POST /api/query`: runs several queries and interleaves their results in one response, as lines of JSON.
//!
//! Browsers open only six connections to a server, so all panels of a page share a request.

use crate::Cluster;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use boomfs_client::{Error, QueryMode, QueryPage, QueryRequest, errno};
use boomfs_query::Scope;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const MAX_BODY_BYTES: usize = 256 << 10;
const MAX_QUERIES: usize = 32;
/// An idle response carries an empty object this often, so that both ends notice a broken connection.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// The least pause before a query is polled or retried.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// A polled query pauses this many times as long as it ran, which bounds its share of the leader's time.
const BACKOFF: u32 = 30;

#[derive(Deserialize)]
struct Batch {
    queries: Vec<Query>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    #[serde(default)]
    id: String,
    text: String,
    #[serde(default)]
    mode: Mode,
    /// Column names, each with whether it is descending.
    #[serde(default)]
    order: Vec<(String, bool)>,
    limit: Option<u64>,
    #[serde(default)]
    interval_ms: u32,
    /// A path in the only partition to query.
    partition: Option<String>,
    /// Describe the tree as a mount shows it, instead of adding a column `Partition` to the rows of each partition.
    /// With `partition`, only if that path has other partitions below it.
    #[serde(default)]
    tree: bool,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Mode {
    #[default]
    Rows,
    /// `Rows`, repeated. Unlike a subscription it can be sorted and limited, and costs nothing per change.
    Poll,
    Watch,
    Changes,
    Explain,
    Why,
    WhyNot,
}

pub(crate) fn routes(cluster: Cluster) -> Router {
    Router::new()
        .route("/api/query", post(respond))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(cluster)
}

async fn respond(State(cluster): State<Cluster>, Json(batch): Json<Batch>) -> Response {
    if batch.queries.len() > MAX_QUERIES {
        let message = format!("a request must have at most {MAX_QUERIES} queries\n");
        return (StatusCode::UNPROCESSABLE_ENTITY, message).into_response();
    }
    let (sender, lines) = mpsc::channel(1);
    let mut tasks = JoinSet::new();
    for query in batch.queries {
        tasks.spawn(boomfs_io::boxed(
            query.serve(cluster.clone(), sender.clone()),
        ));
    }
    // The body owns the tasks, so closing the connection cancels the queries.
    let body = futures_util::stream::unfold((lines, tasks), |(mut lines, tasks)| async move {
        let line = match timeout(HEARTBEAT, lines.recv()).await {
            Ok(line) => line?,
            Err(_) => "{}".to_owned(),
        };
        Some((Ok::<_, !>(line + "\n"), (lines, tasks)))
    });
    let headers = [
        ("content-type", "application/x-ndjson"),
        ("x-accel-buffering", "no"),
    ];
    (headers, Body::from_stream(body)).into_response()
}

impl Query {
    fn is_live(&self) -> bool {
        matches!(self.mode, Mode::Poll | Mode::Watch | Mode::Changes)
    }

    /// Runs the query until it is finished or fails. A live query is retried unless the query itself is at fault.
    async fn serve(self, cluster: Cluster, out: mpsc::Sender<String>) {
        let interval = Duration::from_millis(self.interval_ms.into()).max(MIN_PAUSE);
        let mut previous = Duration::ZERO;
        loop {
            let started = Instant::now();
            match self.run(&cluster, &out).await {
                Ok(()) => {
                    let elapsed = started.elapsed();
                    if self.mode != Mode::Poll {
                        return;
                    }
                    // A single slow run may have waited for an election, and must not delay the next.
                    sleep(interval.max(elapsed.min(previous) * BACKOFF)).await;
                    previous = elapsed;
                }
                Err(error) => {
                    let retrying = self.is_live() && error.errno() != errno::EINVAL;
                    let error = error.to_string();
                    send(
                        &out,
                        json!({"id": self.id, "error": error, "retrying": retrying}),
                    )
                    .await;
                    if !retrying {
                        return;
                    }
                    sleep(MIN_PAUSE).await;
                }
            }
        }
    }

    async fn run(&self, cluster: &Cluster, out: &mpsc::Sender<String>) -> Result<(), Error> {
        let mut request = QueryRequest::new(&self.text);
        request.mode = match self.mode {
            Mode::Rows | Mode::Poll => QueryMode::Rows,
            Mode::Watch => QueryMode::Watch,
            Mode::Changes => QueryMode::Changes,
            Mode::Explain => QueryMode::Explain,
            Mode::Why => QueryMode::Why,
            Mode::WhyNot => QueryMode::WhyNot,
        };
        request.order.clone_from(&self.order);
        request.limit = self.limit;
        request.interval_ms = self.interval_ms;
        // A live query sees delegated work when it is committed, without interrupting the mounts.
        request.flush = !self.is_live();
        let mut client = cluster.client().await?.clone();
        if let Some(path) = &self.partition {
            let path = boomfs_client::unescape(path);
            let prefix = [path.strip_suffix(b"/").unwrap_or(&path), b"/"].concat();
            let is_above = self.tree
                && client
                    .scope()
                    .await?
                    .iter()
                    .any(|(partition, _)| partition.path.starts_with(&prefix));
            if !is_above {
                client = client.select_path(&path).await?;
            }
        }
        let scope = if self.tree {
            Scope::Tree
        } else {
            Scope::PerPartition
        };
        let (sender, mut warnings) = mpsc::unbounded_channel();
        let warn = Arc::new(move |warning| _ = sender.send(warning));
        let mut pages = boomfs_query::open(&client, request, scope, warn).await?;
        loop {
            let page = pages.next().await?;
            while let Ok(warning) = warnings.try_recv() {
                send(out, json!({"id": self.id, "warning": warning})).await;
            }
            match page {
                Some(page) => send(out, self.line(&page)).await,
                None => return Ok(()),
            }
        }
    }

    /// The rows of a page are JSON already.
    fn line(&self, page: &QueryPage) -> String {
        format!(
            r#"{{"id":{},"columns":{},"added":[{}],"removed":[{}],"restarted":{},"up_to_date":{}}}"#,
            json!(self.id),
            json!(page.columns),
            page.added.join(","),
            page.removed.join(","),
            page.restarted,
            page.up_to_date,
        )
    }
}

async fn send(out: &mpsc::Sender<String>, line: impl ToString) {
    // If the receiver is gone, this task is about to be aborted.
    let _ = out.send(line.to_string()).await;
}
