//! What the journals of mounts have not delivered: conflicts, and the changes of mounts that are gone.

use super::partitions::Report;
use super::queries;
use crate::output;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The last part of a mount's session name is the command and the mount point.
const ABSENT: &str = r#"? r(Name, Since) :- expired_session(Session, Name: Name, Since: Since),
    contains(Name, ":mount /") || contains(Name, ":up /"), expired_claim(_, Kind, Session), Kind != locks;"#;

/// A mount whose session has expired while it held write leases or delegations.
#[derive(Deserialize, Serialize)]
struct Absent {
    client: String,
    since_ns: i64,
}

pub(crate) struct Undelivered {
    /// The paths of the directories.
    conflicts: Vec<String>,
    absent: Vec<Absent>,
}

impl Undelivered {
    pub(crate) async fn read(reports: &[Report]) -> anyhow::Result<Undelivered> {
        let (mut conflicts, mut absent) = (Vec::new(), Vec::new());
        for Report {
            client, partition, ..
        } in reports.iter().filter(|one| one.status.is_ok())
        {
            let top = partition.root.0.cast_signed();
            let query = format!(
                r#"? r(Name) :- dentry({top}, "lost+found", Found), dentry(Found, Name), starts_with(Name, "conflict-");"#
            );
            let names = queries::optional_rows::<(String,)>(client, &query).await?;
            let above = partition.name().trim_end_matches('/').to_owned();
            conflicts.extend(
                names
                    .iter()
                    .map(|(name,)| format!("{above}/lost+found/{name}")),
            );
            absent.extend(queries::optional_rows::<Absent>(client, ABSENT).await?);
        }
        absent.sort_by(|one, other| one.client.cmp(&other.client));
        absent.dedup_by(|one, other| one.client == other.client);
        Ok(Undelivered { conflicts, absent })
    }

    /// For the health summary.
    pub(crate) fn warning(&self) -> Option<String> {
        let count = self.conflicts.len();
        (count > 0).then(|| format!("{count} conflict(s) in lost+found"))
    }

    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let conflicts = self.conflicts.iter().map(|path| {
            format!("conflict: {path} holds changes that a mount could not apply; read its operations.txt, and then remove it")
        });
        let absent = self.absent.iter().map(|Absent { client, since_ns }| {
            let since = output::time(*since_ns);
            format!("absent mount: {client} has been gone since {since} UTC, and its journal may hold changes; mount again on that machine as the same user")
        });
        conflicts.chain(absent).map(|line| output::plain(&line))
    }

    pub(crate) fn add_to(&self, object: &mut Map<String, Value>) {
        object.insert("conflicts".to_owned(), json!(self.conflicts));
        object.insert("absent_mounts".to_owned(), json!(self.absent));
    }
}
