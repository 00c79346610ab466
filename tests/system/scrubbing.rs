//! Scrubbing finds and repairs corruption in unread data.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, bail, ensure};
use boomfs_tests::{MultiProcess, eventually};
use serde_json::Value;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// All files in a directory tree.
fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for item in fs::read_dir(directory)? {
        let path = item?.path();
        match path.is_dir() {
            true => all.extend(files(&path)?),
            false => all.push(path),
        }
    }
    Ok(all)
}

/// S15.
#[test]
fn scrub_repairs_corruption_in_unread_data() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let parts = MultiProcess::start(&env, 3)?;
    env.sh(
        &parts.mountpoint,
        "head -c 3000000 /dev/urandom > file; sync file",
    )?;
    // A DataNode that was slow gets its replica a moment later.
    parts.wait_status(MINUTE, |status| {
        status.get("under_replicated") == Some(&Value::from(0))
    })?;
    let node = env.path("datanode-2");
    let replica = files(&node.join("blocks"))?.pop().context("no replica")?;
    let before = fs::read(&replica)?;
    let at = before.len() - 1_000_000;
    let flipped = [before.get(at).context("too short")? ^ 1];
    let file = OpenOptions::new().write(true).open(&replica)?;
    file.write_all_at(&flipped, at as u64)?;
    env.boomfs(&["datanode", "scrub", "--namenodes", &parts.address])?
        .ok()?;
    let status = parts.wait_status(MINUTE, |status| {
        let nodes = status.get("datanodes").and_then(Value::as_array);
        let bad = |node: &Value| node.get("bad").and_then(Value::as_u64);
        let found: u64 = nodes.into_iter().flatten().filter_map(bad).sum();
        found == 1 && status.get("healthy") == Some(&Value::Bool(true))
    })?;
    ensure!(status.get("missing") == Some(&Value::from(0)), "{status}");
    eventually(MINUTE, "the replica", || {
        match fs::read(&replica)?.get(at) == before.get(at) {
            true => Ok(()),
            false => bail!("it is as it was"),
        }
    })?;
    // The corrupt file had nothing that the new one lacks.
    ensure!(files(&node.join("quarantine"))?.is_empty());
    ensure!(files(&node.join("trash"))?.len() == 1);
    Ok(())
}
