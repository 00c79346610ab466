//! Server processes that run out of descriptors or inodes.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Up, eventually};
use rustix::mount::{MountFlags, mount_remount};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use serde_json::Value;
use std::fs;

fn wait_for_health(up: &Up, healthy: bool) -> Result<()> {
    eventually(MINUTE, "the status", || {
        let status = up.status()?;
        ensure!(
            status.get("healthy") == Some(&Value::Bool(healthy)),
            "{status}"
        );
        Ok(())
    })
}

#[test]
fn a_closed_file_survives_emfile_on_all_servers() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    let text = "0123456789\n".repeat(200_000);
    fs::write(up.mount.join("file"), &text)?;
    let pid = Pid::from_raw(up.process.pid().try_into()?).context("no process id")?;
    let none = Rlimit {
        current: Some(3),
        ..getrlimit(Resource::Nofile)
    };
    let before = prlimit(Some(pid), Resource::Nofile, none)?;
    eventually(MINUTE, "a failed flush", || {
        let log = up.process.stderr();
        ensure!(
            log.iter().any(|line| line.contains("os error 24")),
            "{log:?}"
        );
        Ok(())
    })?;
    // Long enough for the background flush, whichever call failed first.
    std::thread::sleep(std::time::Duration::from_secs(3));
    prlimit(Some(pid), Resource::Nofile, before)?;
    ensure!(up.boomfs(&["fs", "cat", "/file"])? == text);
    let log = up.process.stderr();
    ensure!(
        !log.iter().any(|line| line.contains("marked bad")),
        "{log:?}"
    );
    up.stop()
}

#[test]
fn a_cluster_restarts_and_recovers_on_a_disk_without_inodes() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let disk = env.disk("data", 2000)?;
    mount_remount(&disk, MountFlags::empty(), "nr_inodes=300")?;
    let up = Up::start(&env, &[])?;
    let filler = disk.join("namenode/filler");
    fs::create_dir(&filler)?;
    let fill = |round: u32| {
        (0..)
            .take_while(|n| fs::write(filler.join(format!("{round}.{n}")), "").is_ok())
            .count()
    };
    ensure!(fill(0) > 0);
    env.sh(
        &up.mount,
        "for n in $(seq 10 29); do echo $n >$n; done; sync *",
    )?;
    wait_for_health(&up, false)?;
    up.stop()?;
    fill(1);
    let up = Up::start(&env, &[])?;
    let expected: String = (10..30).map(|n| format!("{n}\n")).collect();
    ensure!(env.sh(&up.mount, "cat *")? == expected);
    fs::remove_dir_all(&filler)?;
    wait_for_health(&up, true)?;
    env.sh(&up.mount, "seq 300000 >large && sync large")?;
    up.stop()
}

#[test]
fn up_moves_nodes_whose_previous_ports_are_in_use() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    env.sh(&up.mount, "seq 9 >file")?;
    up.stop()?;
    #[allow(clippy::disallowed_types, reason = "occupies a real port")]
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let port = taken.local_addr()?.port();
    let edit = format!(r#"sed -i -E 's/:[0-9]+"/:{port}"/' data/cluster.json"#);
    env.sh(&env.path("."), &edit)?;
    let up = Up::start(&env, &[])?;
    env.sh(&up.mount, "seq 9 | cmp - file")?;
    up.stop()
}
