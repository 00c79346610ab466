//! Host names are passed on as names.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Process, eventually};

#[test]
fn nodes_advertise_their_configured_host_names() -> Result<()> {
    let env = test_env()?;
    let start = |args: &str| -> Result<(Process, String)> {
        let mut process = env.start(&args.split(' ').collect::<Vec<_>>())?;
        let ready = process.ready(MINUTE)?;
        let (_, port) = ready.rsplit_once(':').context("no port")?;
        Ok((process, format!("localhost:{port}")))
    };
    env.script("$BOOMFS namenode format --data nn1 --replication 2")?
        .ok()?;
    let (_nn1, nn1) = start("namenode --data nn1 --listen localhost:0")?;
    let (_nn2, nn2) = start(&format!(
        "namenode --data nn2 --listen localhost:0 --join {nn1}"
    ))?;
    let all = format!("--namenodes {nn1},{nn2}");
    env.script(&format!("$BOOMFS namenode add {nn2} {all}"))?
        .ok()?;
    let token = env.script(&format!("$BOOMFS token datanode {all}"))?.ok()?;
    let token = token.trim();
    let (_dn1, dn1) = start(&format!(
        "datanode --data dn1 --listen localhost {all} --token {token}"
    ))?;
    let (_dn2, dn2) = start(&format!("datanode --data dn2 --advertise localhost {all}"))?;
    eventually(MINUTE, "the names in the status", || {
        let status = env.script(&format!("$BOOMFS status --json {all}"))?.ok()?;
        for name in [&nn1, &nn2, &dn1, &dn2] {
            ensure!(
                status.contains(&format!(r#""addr":"{name}""#)),
                "{name}: {status}"
            );
        }
        Ok(())
    })?;
    let copy = format!("echo kept >f; $BOOMFS fs {all} put f /f >&2; $BOOMFS fs {all} cat /f");
    ensure!(env.script(&copy)?.ok()? == "kept\n");
    Ok(())
}
