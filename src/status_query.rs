//! Queries about the state of the cluster, which must be answered even while a mount is unresponsive.

use anyhow::Context;
use boomfs_client::{Client, QueryRequest, errno};
use serde::de::DeserializeOwned;

/// Passes each row of a query to `take`. The fields of `T` are in the order of the columns.
pub async fn each_row<T: DeserializeOwned>(
    client: &Client,
    request: QueryRequest,
    mut take: impl FnMut(T) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut stream = client.open_query(request).await?;
    while let Some(page) = stream.next().await? {
        for row in page.added {
            let parsed = serde_json::from_str(&row);
            take(parsed.with_context(|| format!("the NameNode sent an unexpected row: {row}"))?)?;
        }
    }
    Ok(())
}

/// The sorted rows of a status query. It does not wait for mounts to flush, and is repeated after a failover.
pub async fn rows<T: DeserializeOwned>(client: &Client, text: &str) -> anyhow::Result<Vec<T>> {
    loop {
        let request = QueryRequest {
            flush: false,
            order: vec![("1".to_owned(), false)],
            ..QueryRequest::new(text)
        };
        let mut all = Vec::new();
        let keep = |row| {
            all.push(row);
            Ok(())
        };
        match each_row(client, request, keep).await {
            Err(error) if errno_of(&error) == Some(errno::ECONNRESET) => {}
            outcome => return outcome.map(|()| all),
        }
    }
}

/// The errno of a client's error.
pub fn errno_of(error: &anyhow::Error) -> Option<i32> {
    error.downcast_ref().map(boomfs_client::Error::errno)
}
