//! A missing data directory never bootstraps a new cluster, and nodes reject peers from other clusters.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{MultiProcess, Process, Up, address, eventually, within};
use serde_json::Value;
use std::fs;

#[test]
fn empty_namenode_does_not_bootstrap_and_foreign_namenode_is_ignored() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 1)?;
    let path = parts.mountpoint.join("kept");
    env.sh(&parts.mountpoint, "printf kept > kept && sync kept")?;
    parts.namenode.kill()?;
    // Simulate an unmounted disk.
    let (data, away) = (env.path("namenode"), env.path("unmounted"));
    fs::rename(&data, &away)?;
    fs::create_dir(&data)?;
    let shown = data.display().to_string();
    let ran = env.boomfs(&["namenode", "--data", &shown, "--listen", &parts.address])?;
    ensure!(ran.code == Some(1), "{ran}");
    ensure!(ran.stderr.contains("its disk is not mounted"), "{ran}");
    ensure!(fs::read_dir(&data)?.next().is_none(), "{ran}");
    // Start another cluster at the same address.
    let other = env.path("other").display().to_string();
    env.boomfs(&["namenode", "format", "--data", &other])?
        .ok()?;
    let again = env.boomfs(&["namenode", "format", "--data", &other])?;
    ensure!(
        again.code == Some(1) && again.stderr.contains("is already formatted"),
        "{again}"
    );
    let mut foreign = eventually(MINUTE, "the foreign NameNode", || {
        let args = ["namenode", "--data", &other, "--listen", &parts.address];
        let mut foreign = env.start(&args)?;
        foreign.ready(MINUTE)?;
        Ok(foreign)
    })?;
    for (role, process) in [("DataNode", &parts.datanodes[0]), ("mount", &parts.mount)] {
        eventually(MINUTE, role, || {
            let said = process.stderr();
            let warned = said
                .iter()
                .any(|line| line.contains("belongs to another cluster"));
            ensure!(warned, "{said:?}");
            Ok(())
        })?;
    }
    foreign.stop(MINUTE)?;
    // Restore the disk. The DataNode and the mount must recover without a restart.
    fs::remove_dir(&data)?;
    fs::rename(&away, &data)?;
    parts.restart_namenode()?;
    parts.wait_status(MINUTE, |status| {
        status.get("live").and_then(Value::as_u64) == Some(1)
    })?;
    let read = within(MINUTE, "a read", move || Ok(fs::read(path)?))?;
    ensure!(read == b"kept", "{read:?}");
    Ok(())
}

#[test]
fn up_does_not_bootstrap_beside_existing_blocks() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    env.sh(&up.mount, "printf kept > kept")?;
    let (mount, data) = (up.mount.clone(), up.data.clone());
    up.stop()?;
    let away = env.path("away");
    for empty in [false, true] {
        fs::rename(data.join("namenode"), &away)?;
        if empty {
            fs::create_dir(data.join("namenode"))?;
        }
        let place = [mount.display().to_string(), data.display().to_string()];
        let ran = env.boomfs(&["up", "--mount", &place[0], "--data", &place[1]])?;
        ensure!(ran.code == Some(1), "{ran}");
        ensure!(ran.stderr.contains("has no namenode directory"), "{ran}");
        if empty {
            fs::remove_dir(data.join("namenode"))?;
        }
        fs::rename(&away, data.join("namenode"))?;
    }
    let up = Up::start(&env, &[])?;
    ensure!(fs::read(up.mount.join("kept"))? == b"kept");
    up.stop()
}

/// The IDs of the live or the dead DataNodes.
fn numbers(status: &Value, live: bool) -> Vec<u64> {
    let nodes = status.get("datanodes").and_then(Value::as_array);
    let nodes = nodes.into_iter().flatten();
    let some = nodes.filter(|node| node.get("live") == Some(&live.into()));
    some.filter_map(|node| node.get("node")?.as_u64()).collect()
}

fn says(process: &Process, words: &str) -> Result<()> {
    eventually(MINUTE, words, || {
        let said = process.stderr();
        ensure!(said.iter().any(|line| line.contains(words)), "{said:?}");
        Ok(())
    })
}

#[test]
fn datanode_with_a_new_directory_waits_for_removal_of_the_old_one() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 2)?;
    // A smaller block would stay in the journal and have no file yet.
    env.sh(
        &parts.mountpoint,
        "yes | head -c 100000 > kept && sync kept",
    )?;
    // Each has a replica: a DataNode that was slow gets its own a moment later.
    parts.wait_status(MINUTE, |status| {
        let nodes = status.get("datanodes").and_then(Value::as_array);
        let mut nodes = nodes.into_iter().flatten();
        nodes.all(|node| node.get("blocks") == Some(&Value::from(1)))
    })?;
    let ready = parts.datanodes[0].stdout().join("\n");
    let listen = address(&ready)?;
    let namenode = parts.address.clone();
    let start = |directory: &str, listen: &str| {
        let data = env.path(directory).display().to_string();
        let args = [
            "datanode",
            "--data",
            &data,
            "--listen",
            listen,
            "--namenodes",
            &namenode,
        ];
        env.start(&args)
    };
    parts.kill_datanode(1)?;
    // An empty directory at the same address looks like an unmounted disk.
    let mut new = start("new", &listen)?;
    says(&new, "at this address with a different data directory")?;
    let status = parts.wait_status(MINUTE, |status| numbers(status, true).len() == 1)?;
    let [old] = numbers(&status, false)[..] else {
        anyhow::bail!("{status}");
    };
    let number = old.to_string();
    env.boomfs(&["datanode", "remove", &number, "--namenodes", &namenode])?
        .ok()?;
    new.ready(MINUTE)?;
    // The removed DataNode is rejected but keeps its blocks.
    let blocks = env.path("datanode-1").join("blocks");
    let before = env.sh(&blocks, "find . -type f | wc -l")?;
    let back = start("datanode-1", "127.0.0.1:0")?;
    says(
        &back,
        &format!("DataNode {old} was removed from this cluster"),
    )?;
    ensure!(env.sh(&blocks, "find . -type f | wc -l")? == before && before.trim() != "0");
    let status = parts.wait_status(MINUTE, |status| numbers(status, true).len() == 2)?;
    ensure!(numbers(&status, false).is_empty(), "{status}");
    ensure!(fs::read(parts.mountpoint.join("kept"))? == b"y\n".repeat(50_000));
    Ok(())
}
