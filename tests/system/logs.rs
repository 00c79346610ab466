//! Logs that cannot be written.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Port, Process, Up, eventually};
use std::fs;

#[test]
fn exit_codes_do_not_depend_on_stderr() -> Result<()> {
    let env = test_env()?;
    for (command, code) in [("umount .", 1), ("up --mount m -o fast", 2), ("status", 3)] {
        let ran = env.script(&format!("$BOOMFS {command} 2>/dev/full"))?;
        ensure!(ran.code == Some(code), "{command}: {ran}");
    }
    Ok(())
}

#[test]
fn every_role_serves_while_its_log_disk_is_full() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let logs = env.disk("logs", 1)?;
    // Room for a part of one audit line.
    fs::write(logs.join("audit"), format!("{:<4080}\n", "{}"))?;
    ensure!(fs::write(logs.join("filler"), vec![0; 2 << 20]).is_err());
    env.script("$BOOMFS namenode format --data nn --replication 1")?
        .ok()?;
    let port = Port::take()?;
    let addr = port.addr();
    let start = |role: &str, args: &str| {
        let script = format!("exec $BOOMFS -v {role} {args} {addr} >>logs/{role} 2>&1");
        Process::start(role, &mut env.shell(&script))
    };
    let mut namenode = start("namenode", "--data nn --audit logs/audit --listen")?;
    let mut datanode = start("datanode", "--data dn --namenodes")?;
    env.mountpoint("mnt")?;
    let work = format!(
        "$BOOMFS -vv mount mnt --namenodes {addr} --background --log logs/mount >/dev/full
        echo kept >mnt/file; $BOOMFS umount mnt; $BOOMFS fs --namenodes {addr} cat /file"
    );
    ensure!(env.script(&work)?.ok()? == "kept\n");

    fs::remove_file(logs.join("filler"))?;
    eventually(MINUTE, "the buffered audit lines", || {
        let audit = fs::read_to_string(logs.join("audit"))?;
        for line in audit.lines() {
            serde_json::from_str::<serde_json::Value>(line)?;
        }
        ensure!(audit.contains(r#""path":"/file""#), "{audit}");
        Ok(())
    })?;
    datanode.stop(MINUTE)?;
    namenode.stop(MINUTE)?;
    for role in ["namenode", "datanode"] {
        let log = fs::read_to_string(logs.join(role))?;
        ensure!(
            log.contains("messages were dropped") && log.contains("stopping"),
            "{log}"
        );
    }
    Ok(())
}

#[test]
fn a_mount_survives_a_size_limit_and_a_stalled_log_reader() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    env.mountpoint("other")?;
    for (name, setup) in [
        ("limited", "ulimit -f 0; exec 2>log"),
        (
            "stalled",
            "mkfifo pipe; exec 2<>pipe; ! dd if=/dev/zero of=pipe oflag=nonblock 2>/dev/null",
        ),
    ] {
        let script = format!("{setup}; exec $BOOMFS -vvv mount other --data data");
        let mut mount = Process::start(name, &mut env.shell(&script))?;
        mount.ready(MINUTE)?;
        env.script(&format!("printf kept >other/{name}"))?.ok()?;
        mount.stop(MINUTE)?;
        ensure!(fs::read(up.mount.join(name))? == b"kept");
    }
    up.stop()
}
