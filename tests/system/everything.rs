//! `boomfs drill everything`, with the faults that take little time.

use crate::test_env;
use anyhow::Result;
use serde_json::{Value, json};

#[test]
#[ignore = "runs in `.ci/long system`"]
fn synced_data_survives_a_rolled_back_datanode_a_crashed_mount_and_gateway_restarts() -> Result<()>
{
    require_fuse!();
    let args = "drill everything --namenodes 1 --rounds 3 --faults roll-back-datanode,crash-client,restart-gateways --json -";
    let output = test_env()?
        .boomfs(&args.split(' ').collect::<Vec<_>>())?
        .ok()?;
    let summary: Value = serde_json::from_str(&output)?;
    assert_eq!(
        summary["faults"],
        json!({"crash-client": 1, "roll-back-datanode": 1, "restart-gateways": 1})
    );
    assert!(
        summary["operations"]["hdfs-flush"].as_u64() > Some(0),
        "{summary}"
    );
    assert!(summary["verified_reads"].as_u64() > Some(0), "{summary}");
    Ok(())
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn background_jobs_yield_to_users_on_a_nearly_full_cluster() -> Result<()> {
    require_fuse!();
    let args = "drill everything --namenodes 1 --rounds 1 --faults nearly-full --json -";
    let output = test_env()?.boomfs(&Vec::from_iter(args.split(' ')))?.ok()?;
    let summary: Value = serde_json::from_str(&output)?;
    assert_eq!(summary["faults"], json!({"nearly-full": 1}));
    Ok(())
}
