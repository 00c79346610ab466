//! One DataNode service for several disks (docs/operating/DISKS.md).

use crate::placement::namenode;
use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{TestEnv, eventually};
use rustix::process::Signal;

/// Runs a script as the administrator.
fn admin(env: &TestEnv, address: &str, script: &str) -> Result<String> {
    let output = env.script(&format!("export BOOMFS_NAMENODES={address}; {script}"))?;
    Ok(output.ok()?.trim().to_owned())
}

fn expect_live(env: &TestEnv, address: &str, classes: &str) -> Result<()> {
    let query = "? r(list<Class>) :- up(Node), class_of(Node, Class);";
    eventually(MINUTE, "the live disks", || {
        let found = admin(
            env,
            address,
            &format!("$BOOMFS query --json '{query}' | grep -Eo 'disk|ssd' | xargs"),
        )?;
        ensure!(found == classes, "{found}");
        Ok(())
    })
}

#[test]
fn disks_join_with_one_token_and_fail_and_leave_one_by_one() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let (_namenode, address) = namenode(&env)?;
    let token = admin(
        &env,
        &address,
        "$BOOMFS token datanode 2>/dev/null | grep -Eo 'datanode-[0-9a-f]{64}' | head -n 1",
    )?;
    let configure = |disks: &str| {
        let text =
            format!("namenodes = ['{address}']\n[datanode]\nhost = 'big'\ndata = [{disks}]\n");
        std::fs::write(env.path("boomfs.toml"), text)
    };
    env.disk("b", 64)?;
    configure("'a', 'b'")?;
    let start = ["datanode", "--config", "boomfs.toml", "--token", &token];
    let mut service = env.start(&start)?;
    assert_eq!(service.ready(MINUTE)?, "ready: 2 of 2 disks");
    admin(
        &env,
        &address,
        "head -c 3M /dev/urandom >f; $BOOMFS fs put --quiet f /f",
    )?;

    // The token is bound to this host.
    let elsewhere = admin(
        &env,
        &address,
        &format!("! $BOOMFS datanode add-disk other --token {token} 2>&1"),
    )?;
    ensure!(
        elsewhere.contains("invalid, used or expired"),
        "{elsewhere}"
    );
    admin(
        &env,
        &address,
        &format!("$BOOMFS datanode add-disk a c --class ssd --token {token}"),
    )?;
    configure("'a', 'b', 'c'")?;
    service.signal(Signal::HUP)?;
    expect_live(&env, &address, "disk disk ssd")?;

    env.script("mkdir held; mount --bind b held; umount -l b")?
        .ok()?;
    env.watch_mount(&env.path("held"));
    expect_live(&env, &address, "disk ssd")?;
    admin(&env, &address, "$BOOMFS fs cat /f | cmp - f")?;
    service.stop(MINUTE)?;
    let mut service = env.start(&start)?;
    assert_eq!(service.ready(MINUTE)?, "ready: 2 of 3 disks");
    assert_eq!(env.script("ls -A b")?.ok()?, "");
    env.script("mount --bind held b")?.ok()?;
    service.signal(Signal::HUP)?;
    expect_live(&env, &address, "disk disk ssd")?;

    configure("'b', 'c'")?;
    service.signal(Signal::HUP)?;
    expect_live(&env, &address, "disk ssd")?;
    // No other host can take the replicas. The full pipe delays the command until the NameNode has noticed.
    let reports = admin(
        &env,
        &address,
        "{ head -c 65536 /dev/zero; $BOOMFS datanode maintenance --host big --background --json 2>&1; echo ended; } |
         { for _ in $(seq 300); do
               [ $($BOOMFS query --json '? drain_status(Node);' | grep -o blocked | wc -l) = 2 ] && break
               sleep 0.2
           done
           tr -d '\\0'; }",
    )?;
    ensure!(
        reports.contains("\"blocked\"") && reports.ends_with("ended"),
        "{reports}"
    );
    let status = admin(&env, &address, "$BOOMFS status")?;
    ensure!(status.contains("host big: 2 of 3 disks live"), "{status}");
    assert_eq!(
        admin(&env, &address, "$BOOMFS datanode resume --host big | wc -l")?,
        "3"
    );
    service.kill()?;
    expect_live(&env, &address, "")
}
