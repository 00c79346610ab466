//! What the checker needs to know about a cluster: the relations of this release, and the names of users and groups.

use crate::errors::{blame, invalid};
use boomfs_client::{Client, Error, QueryMode, QueryRequest, QueryStream};
use boomfs_namenode::queries::Accounts;
use overlog::Value;
use overlog::ir::Program;
use std::sync::LazyLock;

/// The NameNode's rules, which are compiled on first use.
pub fn rules() -> Result<&'static Program, String> {
    static RULES: LazyLock<Result<Program, String>> =
        LazyLock::new(|| boomfs_namenode::rules::program().map_err(|errors| errors.render()));
    RULES.as_ref().map_err(Clone::clone)
}

/// The users and groups that the root partition knows.
pub async fn accounts(root: &Client) -> Result<Accounts, Error> {
    Ok(Accounts {
        users: plain_rows(root, "? sys_user(Name, Id);").await?,
        groups: plain_rows(root, "? sys_group(Name, Id);").await?,
    })
}

/// The sorted result of a query that has only ints, strings and booleans, and waits for no mount.
pub async fn plain_rows(root: &Client, text: &str) -> Result<Vec<Vec<Value>>, Error> {
    read(&mut ask(root, text, QueryMode::Rows).await?).await
}

pub(crate) async fn ask(
    client: &Client,
    text: &str,
    mode: QueryMode,
) -> Result<QueryStream, Error> {
    client
        .open_query(QueryRequest {
            mode,
            flush: false,
            ..QueryRequest::new(text)
        })
        .await
}

/// The first complete result of a query with plain values, sorted.
pub(crate) async fn read(stream: &mut QueryStream) -> Result<Vec<Vec<Value>>, Error> {
    let mut rows = Vec::new();
    while let Some(page) = stream.next().await.map_err(|error| blame("/", error))? {
        if page.restarted {
            rows.clear();
        }
        for row in &page.added {
            let row: Vec<serde_json::Value> = serde_json::from_str(row).map_err(invalid)?;
            rows.push(Vec::from_iter(
                row.iter().filter_map(crate::fragment::value),
            ));
        }
        if page.up_to_date {
            break;
        }
    }
    rows.sort();
    Ok(rows)
}
