//! The totals that the NameNode maintains for each directory, which can replace a walk of its subtree.

use crate::client::connect::Client;
use boomfs_wire::{Attr, Caller};

/// A directory's size grows by this much for each entry.
const ENTRY_BYTES: u64 = 32;
/// The entries that one request lists.
const PAGE: u64 = 1024;

#[doc(hidden)]
impl Client {
    /// The rows of a query on the totals of `dir`, as JSON arrays. `rule` is a query without `?` and `;`, in which `Dir`
    /// is the directory.
    ///
    /// `None` means that the caller must walk the subtree instead, which also reports any error. That is the case if a
    /// single listing is cheaper, if `caller` may not list every directory, if the subtree continues in another
    /// partition, if the certificate is restricted, and if the query fails or has no rows.
    pub async fn query_totals(
        &self,
        caller: &Caller,
        dir: &Attr,
        rule: &str,
    ) -> Option<Vec<String>> {
        let is_small = dir.nlink <= 2 && dir.size < PAGE * ENTRY_BYTES;
        // The NameNode maps the inode numbers and users of a restricted certificate, but not those in a query.
        if is_small || self.is_restricted() {
            return None;
        }
        let Caller { uid, gid, groups } = caller;
        let text = format!(
            "? {rule}, Dir := {}, totals_match_walk(caller({uid}, {gid}, {groups:?}), Dir);",
            dir.ino.0
        );
        let partition = self.select_inode(dir.ino).await.ok()?;
        // A flush waits for every mount of the partition, so it is requested only if it can change the totals.
        let delegated = format!(
            "? r(Dir) :- Dir := {}, contains_delegation(Dir);",
            dir.ino.0
        );
        let answer = match partition.query_rows(&delegated, 1, false).await {
            Ok(found) => {
                partition
                    .query_rows(&text, u64::MAX, !found.rows.is_empty())
                    .await
            }
            error => error,
        };
        let rows =
            answer.inspect_err(|error| tracing::debug!(%error, "cannot read directory totals"));
        let rows = rows.ok().filter(|answer| !answer.rows.is_empty())?.rows;
        tracing::debug!(dir = dir.ino.0, "using directory totals");
        Some(rows)
    }
}
