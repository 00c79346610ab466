//! Rolling upgrades to a stand-in for the next release: the test binary with additional rules, the next rule level and
//! the next directory format (`namenode/src/mutant.rs`).

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_drill::cluster::{Cluster, Plan};
use boomfs_tests::TestEnv;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// The next level rejects this name.
const PROBE: &str = r#"if "$BOOMFS" fs mkdir "/$$." 2>&1; then echo created; fi | grep -Eo 'created|must not end with a dot'"#;

fn next_release(env: &TestEnv) -> Result<PathBuf> {
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/next_level.olg");
    let (binary, path) = (env!("CARGO_BIN_EXE_boomfs"), env.path("boomfs-next"));
    let script = format!(
        r#"#!/bin/sh
BOOMFS_MUTANT_LEVEL=$(cat '{rules}') exec '{binary}' "$@"
"#
    );
    std::fs::write(&path, script)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    Ok(path)
}

#[test]
fn the_drill_upgrades_rolls_back_and_finishes_without_a_failed_operation() -> Result<()> {
    let env = test_env()?;
    let (next, data) = (next_release(&env)?, env.path("drill"));
    let (next, data) = (next.display().to_string(), data.display().to_string());
    let load = ["--clients", "2", "--pause", "0.02", "--json", "-"];
    let upgrade = [
        "drill", "upgrade", "--to", &next, "--probe", PROBE, "--data", &data,
    ];
    let mut drill = env.start(&[&upgrade[..], &load].concat())?;
    let status = drill.wait(MINUTE * 8)?;
    let (steps, report) = (drill.stderr().join("\n"), drill.stdout().join("\n"));
    ensure!(status.success(), "{steps}\n{report}");
    let report: Value = serde_json::from_str(&report)?;
    ensure!(
        report["errors"] == 0 && report["files"].as_u64() > Some(0),
        "{report}"
    );
    for (step, times) in [
        ("upgraded NameNode", 6),
        ("upgraded DataNode", 6),
        ("rolled back", 6),
        (r#"changed from "created" to "must not end with a dot""#, 1),
        ("but this release supports only formats up to", 3),
    ] {
        ensure!(steps.matches(step).count() == times, "{step}: {steps}");
    }
    Ok(())
}

#[test]
fn a_new_cluster_starts_at_the_newest_level_and_an_older_release_cannot_join() -> Result<()> {
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let cluster = Cluster::start(&Plan {
        binary: next_release(&env)?,
        ..env.plan(1, 0)
    })?;
    let addr = cluster.addrs().join(",");
    let status = boomfs_tests::eventually(MINUTE, "the confirmed level", || {
        let status = cluster.boomfs(&["upgrade", "finish", "--json", "--namenodes", &addr])?;
        let status: Value = serde_json::from_str(&status)?;
        let release = &status["namenodes"][0]["release"];
        ensure!(release["confirmed_level"] == status["level"], "{status}");
        ensure!(release["supported_level"] == status["level"], "{status}");
        Ok(status)
    })?;
    ensure!(status["state"] == "current", "{status}");
    let data = env.path("old").display().to_string();
    let ran = env.boomfs(&[
        "namenode",
        "--data",
        &data,
        "--listen",
        "127.0.0.1:0",
        "--join",
        &addr,
    ])?;
    let refusal = format!("the cluster is at rule level {}", status["level"]);
    ensure!(
        ran.code == Some(1) && ran.stderr.contains(&refusal),
        "{ran}"
    );
    ensure!(!env.path("old/identity").exists());
    Ok(())
}
