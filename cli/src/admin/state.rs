//! Safe mode and open restores.

use super::queries;
use crate::log::note;
use anyhow::Context;
use boomfs_client::Client;
use boomfs_io::Io;
use std::time::Duration;

/// Polling interval during safe mode.
const POLL: Duration = Duration::from_millis(200);
/// Safe mode lasts at most 30 s under one leader.
const SAFE_MODE_TIMEOUT: Duration = Duration::from_secs(90);

const OPEN_RESTORE: &str = "? r(Since) :- restoring(Since, _);";

/// Waits for safe mode to end. Before that, replicas that have not been reported would count as missing.
pub(crate) async fn await_safe_mode_end(client: &Client) -> anyhow::Result<()> {
    let io = Io::real();
    let ended = async {
        if client.status().await?.starting {
            note!("boomfs: waiting up to 30 s for the DataNodes to report their blocks");
        }
        while client.status().await?.starting {
            io.sleep(POLL).await;
        }
        Ok(())
    };
    let ended = io.timeout(SAFE_MODE_TIMEOUT, ended).await;
    ended.context("the NameNode stays in safe mode; see `boomfs status`")?
}

/// The time of the restored state, if a partition has an open restore.
pub(crate) async fn open_restore(client: &Client) -> anyhow::Result<Option<i64>> {
    let rows: Vec<(i64,)> = queries::status_rows(client, OPEN_RESTORE).await?;
    Ok(rows.first().map(|(since,)| *since))
}

/// The same for `boomfs status`, which also works without the right to query and with a release without restores.
pub(crate) async fn open_restore_if_readable(client: &Client) -> anyhow::Result<Option<i64>> {
    let rows: Vec<(i64,)> = queries::optional_rows(client, OPEN_RESTORE).await?;
    Ok(rows.first().map(|(since,)| *since))
}
