//! Runs queries and deserializes their rows. The fields of a row type are in the order of the columns.

use super::partitions;
use anyhow::Context;
use boomfs_client::{Client, QueryRequest, errno};
use boomfs_namenode::queries::Check;
use serde::de::DeserializeOwned;

/// Maximum number of rows fetched.
const LIMIT: u64 = 100_000;

/// A query about what is stored. It waits for the mounts to flush, but one that hangs must not stop an administrator.
pub(crate) fn about_stored(text: &str) -> QueryRequest {
    QueryRequest::new(Check::Flush.fact() + text)
}

/// Waits until the mounts that respond have committed what they completed under delegations.
pub(crate) async fn flush_mounts(client: &Client) -> anyhow::Result<()> {
    let rows = rows::<(u64,)>(client, "? r(Inodes) :- usage(Inodes);");
    rows.await.map(drop)
}

/// Passes each row of a query to `take`.
pub(crate) async fn each_row<T: DeserializeOwned>(
    client: &Client,
    request: QueryRequest,
    mut take: impl FnMut(T) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut stream = client.open_query(request).await?;
    while let Some(page) = stream.next().await? {
        for row in page.added {
            take(parse(&row)?)?;
        }
    }
    Ok(())
}

/// The sorted rows of a status query. It does not wait for mounts to flush, and is repeated after a failover.
pub(crate) async fn status_rows<T: DeserializeOwned>(
    client: &Client,
    text: &str,
) -> anyhow::Result<Vec<T>> {
    loop {
        let request = QueryRequest {
            flush: false,
            order: vec![("1".to_owned(), false)],
            ..QueryRequest::new(text)
        };
        match collect(client, request).await {
            Err(error) if errno_of(&error) == Some(errno::ECONNRESET) => {}
            outcome => return outcome,
        }
    }
}

/// Like [`status_rows`], but empty without the right to query, or if the NameNode's release lacks a relation.
pub(crate) async fn optional_rows<T: DeserializeOwned>(
    client: &Client,
    text: &str,
) -> anyhow::Result<Vec<T>> {
    match status_rows(client, text).await {
        Err(why) if matches!(errno_of(&why), Some(errno::EPERM | errno::EINVAL)) => Ok(Vec::new()),
        outcome => outcome,
    }
}

/// The errno of a client's error.
pub(crate) fn errno_of(error: &anyhow::Error) -> Option<i32> {
    error.downcast_ref().map(boomfs_client::Error::errno)
}

/// At most [`LIMIT`] rows of a query [`about_stored`] data.
pub(crate) async fn rows<T: DeserializeOwned>(
    client: &Client,
    query: &str,
) -> anyhow::Result<Vec<T>> {
    let answer = client.query(&about_stored(query).text, LIMIT).await?;
    answer.rows.iter().map(|text| parse(text)).collect()
}

/// Like [`rows`], in every partition of the client's scope.
pub(crate) async fn rows_in_scope<T: DeserializeOwned>(
    client: &Client,
    query: &str,
) -> anyhow::Result<Vec<T>> {
    partitions::collect(client, async |client| rows(client, query).await).await
}

/// All rows of a query, in the order in which they arrive.
pub(crate) async fn collect<T: DeserializeOwned>(
    client: &Client,
    request: QueryRequest,
) -> anyhow::Result<Vec<T>> {
    let mut all = Vec::new();
    let keep = |row| {
        all.push(row);
        Ok(())
    };
    each_row(client, request, keep).await?;
    Ok(all)
}

fn parse<T: DeserializeOwned>(text: &str) -> anyhow::Result<T> {
    serde_json::from_str(text)
        .with_context(|| format!("the NameNode sent an unexpected row: {text}"))
}
