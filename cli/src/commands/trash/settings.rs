//! The settings of an entry that is copied from another partition. `namenode/rules/common/settings.olg` lists them.

use crate::admin::queries::optional_rows;
use anyhow::Context;
use boomfs_client::{Caller, Client, ErasureCode, Error, Ino, Op, unescape};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Setting {
    Quota(u64, u64),
    Erasure(u32, u32),
    Snapshottable([u8; 0]),
    Schedule(String, u64, u32),
}

/// The trash gives a quota back only once, so that comes from `trashed_directory`.
pub(crate) async fn read(partition: &Client, ino: Ino) -> anyhow::Result<Vec<Setting>> {
    let query = format!("? r(Kind, Value) :- last_setting({ino}, Kind, Value), Kind != \"quota\";");
    let parse = |(kind, value): (String, Value)| {
        let setting = serde_json::from_value(json!({ &kind: value }));
        setting.with_context(|| format!("this release cannot copy the setting {kind}"))
    };
    let rows = optional_rows(partition, &query).await?;
    rows.into_iter().map(parse).collect()
}

/// Only root gets other settings than the erasure code.
pub(crate) async fn apply(
    client: &Client,
    caller: &Caller,
    ino: Ino,
    settings: Vec<Setting>,
) -> Result<(), Error> {
    for setting in settings {
        let op = match setting {
            Setting::Erasure(data, parity) => Op::SetErasureCode {
                ino,
                code: Some(ErasureCode { data, parity }),
            },
            _ if caller.uid != 0 => continue,
            Setting::Quota(files, bytes) => {
                client.set_quota(caller, ino, files, bytes).await?;
                continue;
            }
            Setting::Snapshottable([]) => Op::AllowSnapshots {
                dir: ino,
                allowed: true,
            },
            Setting::Schedule(name, interval_ns, keep) => Op::ScheduleSnapshots {
                dir: ino,
                name: unescape(&name),
                interval_ns,
                keep,
            },
        };
        client.command(caller, op).await?;
    }
    Ok(())
}
