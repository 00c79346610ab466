//! `boomfs policy add` for a policy that moves files to the trash.

use crate::admin::progress::Print;
use crate::admin::queries::each_row;
use crate::{host, output};
use boomfs_client::{Client, Op, QueryRequest};
use boomfs_namenode::policy::ExpiryPolicy;
use serde::{Deserialize, Serialize};
use std::fmt;

const DEFAULT_INTERVAL_NS: u64 = 3_600_000_000_000;

pub(crate) struct Add<'a> {
    pub name: &'a str,
    pub text: &'a str,
    pub max_files: u64,
    pub interval_ns: Option<u64>,
    pub dry_run: bool,
    pub json: bool,
}

/// A row of [`ExpiryPolicy::effects`].
#[derive(Deserialize, Serialize)]
struct Selected {
    path: String,
    bytes: u64,
    ino: u64,
}

impl fmt::Display for Selected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}",
            output::plain(&self.path),
            output::size(self.bytes)
        )
    }
}

#[derive(Serialize)]
pub(crate) struct Summary {
    name: String,
    installed: bool,
    files: u64,
    bytes: u64,
    max_files: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.installed {
            "was installed and will"
        } else {
            "would"
        };
        let (name, files, bytes) = (&self.name, self.files, output::size(self.bytes));
        write!(
            f,
            "policy {name} {verb} move {files} file(s) of {bytes} to the trash"
        )?;
        match files > self.max_files {
            true => write!(f, ", at most {} in each run", self.max_files),
            false => Ok(()),
        }
    }
}

impl Add<'_> {
    /// Runs the policy as a query. A dry run prints each file.
    pub(crate) async fn check(&self, client: &Client) -> anyhow::Result<Summary> {
        let mut summary = Summary {
            name: self.name.to_owned(),
            installed: !self.dry_run,
            files: 0,
            bytes: 0,
            max_files: self.max_files,
        };
        let count = |file: Selected| {
            summary.files += 1;
            summary.bytes = summary.bytes.saturating_add(file.bytes);
            match self.dry_run {
                true => file.print(self.json),
                false => Ok(()),
            }
        };
        let request = QueryRequest::new(ExpiryPolicy(self.text).effects());
        each_row(client, request, count).await?;
        Ok(summary)
    }

    pub(crate) async fn install(&self, client: &Client, summary: Summary) -> anyhow::Result<()> {
        if !self.dry_run {
            let op = Op::SetExpiryPolicy {
                name: self.name.to_owned(),
                text: self.text.to_owned(),
                max_files: self.max_files,
                interval_ns: self.interval_ns.unwrap_or(DEFAULT_INTERVAL_NS),
            };
            client.command(&host::caller()?, op).await?;
        }
        summary.print(self.json)
    }
}
