//! Saved queries as metrics: the file `NAME.olg` becomes the gauge `boomfs_query_NAME`.
//!
//! Queries run in the background, one at a time, so scrapes neither wait for them nor multiply their cost.

use super::Sample::Gauge;
use super::{Snapshot, Source};
use crate::{Cluster, Error};
use boomfs_client::{Client, QueryRequest};
use boomfs_query::Scope;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

/// A query with more rows fails: a truncated metric would give wrong sums.
const MAX_SERIES: usize = 1000;

type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct SavedQueries {
    directory: PathBuf,
    files: Vec<PathBuf>,
    latest: Arc<Mutex<Snapshot>>,
}

impl SavedQueries {
    pub(crate) fn open(directory: PathBuf) -> Result<SavedQueries, Error> {
        let unreadable = |cause| Error::file(&directory, "a directory of queries", cause);
        Ok(SavedQueries {
            files: list(&directory).map_err(unreadable)?,
            directory,
            latest: Arc::default(),
        })
    }

    pub(crate) fn source(&self) -> Source {
        let latest = self.latest.clone();
        Box::new(move |snapshot| {
            let latest = latest.lock().unwrap_or_else(PoisonError::into_inner);
            snapshot.0.extend(latest.0.clone());
        })
    }

    pub(crate) async fn run(mut self, cluster: Cluster, interval: Duration) {
        let mut logged = BTreeSet::new();
        loop {
            let (mut snapshot, mut failures) = (Snapshot::default(), BTreeSet::new());
            for file in &self.files {
                if let Err(cause) = export(&cluster, file, &mut snapshot).await {
                    failures.insert(format!("saved query {} failed: {cause}", file.display()));
                }
            }
            for failure in failures.difference(&logged) {
                tracing::warn!("{failure}");
            }
            logged = failures;
            *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = snapshot;
            tokio::time::sleep(interval).await;
            // If the directory is gone, its queries are kept so that they show as failed.
            self.files = list(&self.directory).unwrap_or(self.files);
        }
    }
}

fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut files = paths.collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "olg"));
    files.sort();
    Ok(files)
}

/// Adds the series of one query, and the metrics about its evaluation.
async fn export(cluster: &Cluster, file: &Path, snapshot: &mut Snapshot) -> Result<(), Failure> {
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let name = format!("boomfs_query_{}", snake_case(&stem));
    let started = Instant::now();
    let rows = evaluate(cluster, file, &name, snapshot).await;
    let mut add = |name: &str, help: &str, value: f64| {
        let name = format!("boomfs_saved_query_{name}");
        snapshot.add(&name, help, &[("query", &stem)], Gauge(value));
    };
    let (seconds, success) = (started.elapsed().as_secs_f64(), rows.is_ok().into());
    add("duration_seconds", "Duration of the last run.", seconds);
    add("success", "Whether the last run succeeded.", success);
    add("rows", "Rows returned by the last run.", rows? as f64);
    Ok(())
}

/// Adds all series of the query or none, and returns their number.
async fn evaluate(
    cluster: &Cluster,
    file: &Path,
    name: &str,
    snapshot: &mut Snapshot,
) -> Result<usize, Failure> {
    if snapshot.0.contains_key(name) {
        return Err(format!("another file defines the metric {name}; rename one").into());
    }
    let text = boomfs_io::text::read(file)?;
    let (columns, rows) = fetch(cluster, &text).await?;
    let names: Vec<String> = columns.iter().map(|column| snake_case(column)).collect();
    let mut series = BTreeMap::new();
    for row in rows {
        let (labels, value) = split_row(serde_json::from_str(&row)?);
        let valid = |name: &&String| name.starts_with(|c: char| c.is_ascii_lowercase());
        let distinct: BTreeSet<_> = names.iter().take(labels.len()).filter(valid).collect();
        if distinct.len() < labels.len() {
            return Err(format!("the columns {columns:?} must have distinct names").into());
        }
        if series.insert(labels, value).is_some() {
            return Err(
                "two rows differ only in the last column, which is the value; aggregate it".into(),
            );
        }
    }
    let comment = text.lines().next().and_then(|line| line.strip_prefix("//"));
    let help = comment.map_or("A saved query.", str::trim);
    for (labels, value) in &series {
        let pairs = names.iter().zip(labels);
        let labels: Vec<_> = pairs.map(|(k, v)| (k.as_str(), v.as_str())).collect();
        snapshot.add(name, help, &labels, Gauge(*value));
    }
    Ok(series.len())
}

/// The column names, and the rows as JSON.
type Table = (Vec<String>, Vec<String>);

async fn fetch(cluster: &Cluster, text: &str) -> Result<Table, Failure> {
    let mut request = QueryRequest::new(text);
    request.limit = Some(MAX_SERIES as u64 + 1);
    request.flush = false;
    let client = cluster.client().await?;
    let (columns, rows) = match from_partitions(client, &request).await {
        Err(error) if !boomfs_query::unknown_relations(&error).is_empty() => {
            from_views(client, request).await?
        }
        result => result?,
    };
    if rows.len() > MAX_SERIES {
        return Err(format!("it has more than {MAX_SERIES} rows; aggregate or filter it").into());
    }
    Ok((columns, rows))
}

/// Materialized views describe the whole tree, so their series have no label for the partition.
async fn from_views(client: &Client, request: QueryRequest) -> Result<Table, boomfs_client::Error> {
    let warn = Arc::new(|warning| tracing::warn!("{warning}"));
    let mut pages = boomfs_query::open(client, request, Scope::PerPartition, warn).await?;
    let (mut columns, mut rows) = Table::default();
    while let Some(page) = pages.next().await? {
        columns = page.columns;
        rows.extend(page.added);
    }
    Ok((columns, rows))
}

async fn from_partitions(
    client: &Client,
    request: &QueryRequest,
) -> Result<Table, boomfs_client::Error> {
    let scope = client.scope().await?;
    let (mut columns, mut rows) = (Vec::new(), Vec::new());
    for (partition, client) in &scope {
        let mut stream = client.open_query(request.clone()).await?;
        // The partition becomes the first label, because the last column is the value.
        let label = (scope.len() > 1).then(|| format!("[{},", Value::from(partition.name())));
        while let Some(page) = stream.next().await? {
            columns = label
                .iter()
                .map(|_| "Partition".to_owned())
                .chain(page.columns)
                .collect();
            rows.extend(
                page.added
                    .iter()
                    .map(|row| row.replacen('[', label.as_deref().unwrap_or("["), 1)),
            );
        }
    }
    Ok((columns, rows))
}

/// Splits a row into label values and a sample. Without a final number or boolean, the sample is 1.
fn split_row(mut row: Vec<Value>) -> (Vec<String>, f64) {
    let number = |value: &Value| value.as_f64().or(value.as_bool().map(f64::from));
    let value = row.last().and_then(number);
    if value.is_some() {
        row.pop();
    }
    let label = |value| match value {
        Value::String(text) => text,
        other => other.to_string(),
    };
    (row.into_iter().map(label).collect(), value.unwrap_or(1.0))
}

/// `BlockSize` becomes `block_size`, and `count<I>` becomes `count_i`.
fn snake_case(name: &str) -> String {
    let mut spaced = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && spaced.ends_with(|c: char| c.is_ascii_lowercase()) {
            spaced.push(' ');
        }
        spaced.push(if c.is_ascii_alphanumeric() { c } else { ' ' });
    }
    let words: Vec<_> = spaced.split_whitespace().collect();
    words.join("_").to_ascii_lowercase()
}
