//! Closed files survive the orderly end of a mount.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{MultiProcess, Numbers, Process, Up};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::time::Duration;

const FILES: u64 = 20;
const FUSE_SUPER_MAGIC: rustix::fs::FsWord = 0x6573_5546;

fn write(dir: &Path) -> Result<()> {
    fs::create_dir(dir)?;
    for n in 0..FILES {
        fs::write(dir.join(n.to_string()), Numbers(n).bytes(1_000))?;
    }
    Ok(())
}

fn verify(dir: &Path) -> Result<()> {
    for n in 0..FILES {
        let path = dir.join(n.to_string());
        ensure!(
            fs::read(&path).ok() == Some(Numbers(n).bytes(1_000)),
            "{} was lost",
            path.display()
        );
    }
    Ok(())
}

/// S30. The DataNode is paused, so that the files cannot be stored in time by chance.
#[test]
fn a_mount_may_be_killed_as_soon_as_it_is_unmounted() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let parts = MultiProcess::start(&env, 1)?;
    env.script(
        "mkdir sbin; for type in fuse fuseblk; do ln -s $BOOMFS sbin/umount.$type.boomfs; done",
    )?
    .ok()?;
    let installed =
        |command| format!("unshare -m sh -ec \"mount -n --bind sbin /sbin; {command}\"");
    let ways = [
        "$BOOMFS umount $dir".to_owned(),
        "$BOOMFS umount --lazy $dir".to_owned(),
        "$BOOMFS mount -o remount,ro $dir".to_owned(),
        installed("umount $dir"),
        installed("umount $PWD/$dir"),
        // As systemd calls it.
        installed("umount $PWD/$dir -c"),
    ];
    for (n, way) in ways.iter().enumerate() {
        let name = format!("m{n}");
        let place = env.mountpoint(&name)?;
        let mut mount = env.start(&["mount", &name, "--namenodes", &parts.address])?;
        mount.ready(MINUTE)?;
        let datanode = &parts.datanodes[0];
        datanode.signal(Signal::STOP)?;
        // On a timer, since a mount is also free to wait in `close`.
        let resume = format!("sleep 0.5; kill -CONT {}", datanode.pid());
        let mut resume = Process::start("resume", &mut env.shell(&resume))?;
        write(&place.join(&name))?;
        env.script(&format!("dir={name}; {way}; kill -KILL {}", mount.pid()))?
            .ok()?;
        resume.wait(MINUTE)?;
    }
    (0..ways.len()).try_for_each(|n| verify(&parts.mountpoint.join(format!("m{n}"))))
}

/// S30.
#[test]
fn an_idle_mount_is_unmounted_while_the_cluster_is_down() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 1)?;
    parts.namenode.kill()?;
    env.boomfs(&["umount", "mnt"])?.ok()?;
    ensure!(fs::read_dir(&parts.mountpoint)?.next().is_none());
    Ok(())
}

/// S30. systemd ends a login session with SIGTERM followed by SIGHUP.
#[test]
fn a_system_shutdown_keeps_every_file_whose_close_succeeded() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut up = Up::start(&env, &["--datanodes", "1"])?;
    let busy = "echo kept >f; f=$PWD/f; mkdir mnt/busy; cd mnt/busy; n=0
        while cp $f $n; do echo $n; n=$((n + 1)); done";
    let mut writer = Process::start("writer", &mut env.shell(busy))?;
    writer.line(MINUTE, |line| line == "10")?;
    write(&up.mount.join("d"))?;
    up.process.signal(Signal::TERM)?;
    up.process.signal(Signal::HUP)?;
    ensure!(
        up.process.wait(MINUTE)?.success(),
        "{:?}",
        up.process.stderr()
    );
    writer.wait(MINUTE)?;
    let up = Up::start(&env, &[])?;
    verify(&up.mount.join("d"))?;
    for name in writer.stdout() {
        let found = fs::read_to_string(up.mount.join("busy").join(&name));
        ensure!(found.as_deref().ok() == Some("kept\n"), "{name}: {found:?}");
    }
    up.stop()
}

#[test]
fn a_hung_mount_fails_its_test_and_is_freed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    let mount = up.mount.clone();
    up.process.signal(Signal::STOP)?;
    env.set_deadline(Duration::from_secs(2));
    // Some calls may finish before the process stops.
    while rustix::fs::statfs(&mount).is_ok_and(|status| status.f_type == FUSE_SUPER_MAGIC) {}
    drop(up);
    let failure = std::thread::spawn(move || drop(env)).join().unwrap_err();
    ensure!(
        failure
            .downcast_ref::<String>()
            .unwrap()
            .contains("passed its deadline")
    );
    ensure!(!mount.exists());
    Ok(())
}
