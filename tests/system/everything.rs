//! `boomfs drill everything`, with the faults that take little time.

use crate::test_env;
use anyhow::Result;
use serde_json::{Value, json};

#[test]
fn synced_data_survives_a_rolled_back_datanode_and_a_crashed_mount() -> Result<()> {
    require_fuse!();
    let args = "drill everything --namenodes 1 --engine mixed --rounds 2 --faults roll-back-datanode,crash-client --json -";
    let output = test_env()?
        .boomfs(&args.split(' ').collect::<Vec<_>>())?
        .ok()?;
    let summary: Value = serde_json::from_str(&output)?;
    assert_eq!(
        summary["faults"],
        json!({"crash-client": 1, "roll-back-datanode": 1})
    );
    assert!(summary["verified_reads"].as_u64() > Some(0), "{summary}");
    Ok(())
}
