//! Mount points: missing, busy, dead, in the background.

use crate::test_env;
use anyhow::{Context, Result};
use boomfs_tests::{TestEnv, Up, eventually};
use rustix::mount::mount_bind;
use rustix::process::{Pid, Signal, getpgid, getsid, kill_process};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

#[test]
fn unusable_mount_point_is_named_in_the_error() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    std::fs::write(env.path("file"), "x")?;
    for (mount, said) in [
        (
            env.path("no/such/place"),
            "no such directory; create it with: mkdir -p",
        ),
        (env.path("file"), "not a directory"),
        ("/proc".into(), "is already mounted there"),
    ] {
        let ran = env.boomfs(&["up", "--mount", &mount.display().to_string()])?;
        assert_eq!(ran.code, Some(1), "{ran}");
        assert!(
            ran.stderr.starts_with("boomfs: cannot mount on ") && ran.stderr.contains(said),
            "{ran}"
        );
        assert_eq!(ran.stderr.lines().count(), 1, "{ran}");
    }
    assert!(!env.path("boomfs-data").exists());
    Ok(())
}

#[test]
fn a_mount_point_is_made_and_a_busy_one_refused() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let place = env.path("made");
    env.watch_mount(&place);
    let mut process = env.start(&[
        "up",
        "--mount",
        &place.display().to_string(),
        "--datanodes",
        "1",
    ])?;
    process.ready(SOON)?;
    std::fs::write(place.join("f"), "x")?;
    let ran = env.boomfs(&["mount", &place.display().to_string()])?;
    assert_eq!(ran.code, Some(1), "{ran}");
    assert!(
        ran.stderr.contains("boomfs (fuse")
            && ran.stderr.contains(".boomfs) is already mounted there"),
        "{ran}"
    );
    process.stop(SOON)?;
    assert_eq!(std::fs::read_dir(&place)?.count(), 0);
    Ok(())
}

#[test]
fn a_mount_in_the_background_serves_until_it_is_unmounted() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let other = env.mountpoint("other")?;
    let place = other.display().to_string();
    let said = up.boomfs(&["mount", &place, "--background"])?;
    assert!(
        said.starts_with(&format!("ready: {place} (process ")),
        "{said}"
    );
    let number = said.rsplit(' ').next().unwrap_or_default();
    let process = Pid::from_raw(number.trim_end().trim_end_matches(')').parse()?);
    assert_eq!(Some(getsid(process)?), process, "it has left the terminal");
    std::fs::write(other.join("f"), "from the other mount")?;
    assert_eq!(
        std::fs::read_to_string(up.mount.join("f"))?,
        "from the other mount"
    );
    env.boomfs(&["umount", &place])?.ok()?;
    assert_eq!(std::fs::read_dir(&other)?.count(), 0);
    let again = env.boomfs(&["umount", &place])?;
    assert_eq!(again.code, Some(1), "{again}");
    assert!(again.stderr.contains("nothing is mounted there"), "{again}");
    // The mount process closes its session when it exits.
    eventually(SOON, "the end of its session", || {
        let sessions = up
            .status()?
            .get("sessions")
            .and_then(serde_json::Value::as_u64);
        anyhow::ensure!(sessions == Some(1), "{sessions:?} sessions");
        Ok(())
    })?;
    up.stop()
}

/// autofs blocks other process groups until the mount completes, as with `x-systemd.automount`.
#[test]
fn background_mount_uses_the_process_group_of_its_caller() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    // No server listens there, so the child creates the mount point and then waits.
    let mount = ["mount", "made", "--background", "--insecure"];
    let nowhere = ["--namenodes", "127.0.0.1:1"];
    let caller = env.start(&[&mount[..], &nowhere].concat())?;
    eventually(SOON, "a look", || Ok(env.path("made").metadata()?))?;
    let pid = caller.pid();
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    let child = Pid::from_raw(children.trim().parse()?).context("no child")?;
    let group = getpgid(Some(child))?;
    kill_process(child, Signal::KILL)?;
    assert_eq!(group, getpgid(None)?);
    Ok(())
}

/// S30. A container volume is such a bind mount.
#[test]
fn bind_mounted_filesystem_stops_without_data_loss() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let bound = env.mountpoint("bound")?;
    mount_bind(&up.mount, &bound)?;
    let mut open = std::fs::File::create(bound.join("f"))?;
    open.write_all(b"not closed")?;
    up.stop()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    assert_eq!(std::fs::read_to_string(up.mount.join("f"))?, "not closed");
    up.stop()
}

/// As mount(8) does it for `mount -t boomfs` and /etc/fstab.
#[test]
fn mount_helper_mounts_and_remounts() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let helper = env.path("mount.boomfs");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_boomfs"), &helper)?;
    let status = up.status()?;
    let namenode = status.pointer("/namenodes/0/addr");
    let namenode = namenode.and_then(serde_json::Value::as_str);
    let place = env.mountpoint("other")?;
    let mounts = |options: &str| -> Result<bool> {
        let mut mount = Command::new(&helper);
        mount.arg(namenode.context("no address")?).arg(&place);
        mount.env("XDG_CONFIG_HOME", env.path("config"));
        mount.env("XDG_STATE_HOME", env.path("state"));
        let ended = mount.args(["-n", "-o", options]).output()?;
        assert!(ended.stdout.is_empty(), "{ended:?}");
        Ok(ended.status.success())
    };
    assert!(!mounts("rw")?, "without a certificate");
    let token = up.boomfs(&["token", "mount"])?;
    let first = format!(
        "rw,noauto,x-systemd.automount,_netdev,token={}",
        token.trim()
    );
    assert!(mounts(&first)?);
    std::fs::write(place.join("f"), "x")?;
    assert!(!mounts("rw")?, "it is already mounted there");
    assert!(mounts("ro,remount")?);
    assert!(std::fs::write(place.join("f"), "y").is_err());
    let shown = place.display().to_string();
    env.boomfs(&["umount", &shown])?.ok()?;
    // The token was used, and stays in /etc/fstab.
    assert!(mounts(&first)?);
    env.boomfs(&["umount", &shown])?.ok()?;
    up.stop()
}

#[test]
fn a_dead_mount_is_unmounted() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mount = up.mount.clone();
    up.kill()?;
    assert!(std::fs::read_dir(&mount).is_err());
    env.boomfs(&["umount", &mount.display().to_string()])?
        .ok()?;
    assert_eq!(std::fs::read_dir(&mount)?.count(), 0);
    Ok(())
}

#[test]
fn up_ends_when_its_mount_is_unmounted() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut up = Up::start(&env, &["--datanodes", "1"])?;
    env.sh(&env.path("."), &format!("umount {}", up.mount.display()))?;
    let status = up.process.wait(SOON)?;
    assert!(status.success(), "{status}: {:?}", up.process.stderr());
    Ok(())
}

/// A cluster with a second mount of it.
fn two_mounts(env: &TestEnv) -> Result<(Up<'_>, PathBuf)> {
    let up = Up::start(env, &["--datanodes", "1"])?;
    let other = env.mountpoint("other")?;
    up.boomfs(&["mount", &other.display().to_string(), "--background"])?;
    Ok((up, other))
}

/// S11.
#[test]
fn changed_file_is_reread_regardless_of_timestamps() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let (up, other) = two_mounts(&env)?;
    let then = std::time::UNIX_EPOCH + Duration::from_secs(1_000_000);
    for text in ["one", "two", "six"] {
        let mut file = std::fs::File::create(up.mount.join("f"))?;
        file.write_all(text.as_bytes())?;
        file.set_modified(then)?;
        drop(file);
        for mount in [&other, &up.mount] {
            assert_eq!(std::fs::read_to_string(mount.join("f"))?, text);
            assert_eq!(std::fs::metadata(mount.join("f"))?.modified()?, then);
        }
    }
    env.boomfs(&["umount", &other.display().to_string()])?
        .ok()?;
    up.stop()
}

/// S17.
#[test]
fn removed_working_directory_lists_as_empty() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let (up, other) = two_mounts(&env)?;
    for remover in [&up.mount, &other] {
        let place = up.mount.join("d");
        std::fs::create_dir(&place)?;
        let script = "rmdir \"$0\" && ls && ls -la && ! touch new";
        let ran = std::process::Command::new("sh")
            .args(["-c", script])
            .arg(remover.join("d"))
            .current_dir(&place)
            .output()?;
        let said = String::from_utf8_lossy(&ran.stderr);
        assert!(ran.status.success(), "{said}");
        assert!(
            said.contains("No such file") && !said.contains("tale"),
            "{said}"
        );
    }
    env.boomfs(&["umount", &other.display().to_string()])?
        .ok()?;
    up.stop()
}
