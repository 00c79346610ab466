//! The check and the dry run of a policy that chooses erasure codes or storage classes.

use crate::admin::progress::Print;
use crate::admin::queries::{each_row, status_rows};
use crate::output;
use anyhow::ensure;
use boomfs_client::{Client, QueryRequest};
use boomfs_namenode::policy::Policy;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A row of [`Policy::storage_effects`].
#[derive(Deserialize, Serialize)]
struct Effect {
    path: String,
    choice: String,
    bytes: u64,
    ino: u64,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, choice) = (output::plain(&self.path), output::plain(&self.choice));
        write!(f, "{path}: {choice} for {}", output::size(self.bytes))
    }
}

/// Returns the number of changes, which a dry run also prints.
pub(crate) async fn check(
    client: &Client,
    policy: Policy<'_>,
    dry_run: bool,
    json: bool,
) -> anyhow::Result<u64> {
    let levels: Vec<(u32,)> = status_rows(client, "? r(Level) :- rule_level(Level);").await?;
    ensure!(
        levels.iter().any(|(level,)| *level >= 3),
        "erasure codes and storage classes need rule level 3; run `boomfs upgrade finish`"
    );
    let request = QueryRequest {
        flush: false,
        ..QueryRequest::new(policy.storage_effects())
    };
    let mut changes = 0;
    each_row(client, request, |effect: Effect| {
        ensure!(
            !effect.choice.starts_with("invalid"),
            "{effect}; a code must have 2 to 16 data parts and 1 to 8 parity parts"
        );
        changes += 1;
        if dry_run { effect.print(json) } else { Ok(()) }
    })
    .await?;
    Ok(changes)
}
