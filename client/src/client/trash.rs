//! The trash. Its entries are listed by querying the relation `trash_entry`.

use crate::client::connect::Client;
use crate::error::{Error, expect_attr, expect_done};
use boomfs_wire::{At, Attr, Caller, Ino, Op, QueryRequest};
use std::time::Duration;

#[doc(hidden)]
impl Client {
    /// Sets whether deletions go to the trash, how long they stay, and the percentage of free space below which the
    /// oldest go earlier. Requires an administrator.
    pub async fn set_trash(
        &self,
        caller: &Caller,
        enabled: bool,
        keep: Duration,
        min_free_percent: u32,
    ) -> Result<(), Error> {
        let op = Op::SetTrash {
            enabled,
            keep_ns: u64::try_from(keep.as_nanos()).unwrap_or(u64::MAX),
            min_free_percent,
        };
        expect_done("set trash policy", &self.command(caller, op).await?)
    }

    /// Deletes all entries of the trash. Their space is freed in the background. Requires an administrator.
    pub async fn empty_trash(&self, caller: &Caller) -> Result<(), Error> {
        expect_done("empty trash", &self.command(caller, Op::EmptyTrash).await?)
    }

    /// The bytes that only the trash keeps, in all partitions and before replication. They give way to writers.
    /// Requires a certificate that may run queries.
    pub async fn trash_bytes(&self) -> Result<u64, Error> {
        let mut bytes = 0;
        for (_, partition) in self.scope().await? {
            let request = QueryRequest {
                flush: false,
                ..QueryRequest::new("? kept(Bytes) :- trash_totals(_, Bytes);")
            };
            let mut rows = partition.open_query(request).await?;
            while let Some(page) = rows.next().await? {
                let number = |row: &String| row.trim_matches(['[', ']']).parse::<u64>().ok();
                bytes += page.added.iter().filter_map(number).sum::<u64>();
            }
        }
        Ok(bytes)
    }

    /// Restores one entry of the trash under the name `at`. A directory is restored without its entries.
    pub async fn undelete(
        &self,
        caller: &Caller,
        ino: Ino,
        id: u64,
        at: At,
    ) -> Result<Attr, Error> {
        let op = Op::Undelete { at, ino, id };
        expect_attr("restore", self.command(caller, op).await?)
    }
}
