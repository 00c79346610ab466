//! The processes of `boomfs mount`. `tests/basic/takeover.rs` covers the state that programs have in a mount.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{MultiProcess, Process, TestEnv, Up, eventually};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

/// Mounts the cluster of an [`Up`] on `other`. `command` stands for `boomfs`.
fn mount(env: &TestEnv, command: &str, flags: &str) -> Result<(Process, PathBuf)> {
    let place = env.mountpoint("other")?;
    let script = format!("exec {command} mount other --data data {flags}");
    let mut process = Process::start("mount", &mut env.shell(&script))?;
    process.ready(MINUTE)?;
    Ok((process, place))
}

/// Waits until a worker serves.
fn worker(place: &Path) -> Result<u32> {
    boomfs_fuse_mount::stats(place)?
        .worker_pid
        .context("no worker")
}

fn signal(pid: u32, signal: Signal) -> Result<()> {
    Ok(kill_process(
        Pid::from_raw(pid.try_into()?).context("no PID")?,
        signal,
    )?)
}

/// Ends the worker, and waits until its successor has been started.
fn end_worker(mount: &Process, how: Signal) -> Result<()> {
    let old = mount.worker_pid();
    signal(old, how)?;
    eventually(MINUTE, "a new worker", || {
        ensure!(![old, mount.pid()].contains(&mount.worker_pid()));
        Ok(())
    })
}

fn await_exit(pid: u32) -> Result<()> {
    eventually(MINUTE, "the exit of the worker", || {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        ensure!(threads == 0 || threads == 1 && stat.contains(") Z "), stat);
        Ok(())
    })
}

/// Waits until the worker has read a request that it cannot answer yet.
fn await_blocked_call(place: &Path) -> Result<()> {
    eventually(MINUTE, "a blocked call", || {
        let calls = boomfs_fuse_mount::stats(place)?.calls;
        // The request for the statistics counts itself.
        ensure!(calls.values().map(|call| call.waiting()).sum::<u64>() > 1);
        Ok(())
    })
}

/// Starts a call on `other` that blocks until the returned mount continues, or its session expires.
fn blocked_call(env: &TestEnv) -> Result<(Process, Process)> {
    env.mountpoint("holder")?;
    let mut holder = env.start(&["mount", "holder", "--data", "data"])?;
    holder.ready(MINUTE)?;
    env.script("mkdir holder/d; touch holder/d/f; sync holder/d")?
        .ok()?;
    holder.signal(Signal::STOP)?;
    let call = Process::start("stat", &mut env.shell("exec stat other/d/f"))?;
    await_blocked_call(&env.path("other"))?;
    Ok((holder, call))
}

#[test]
fn a_call_survives_any_number_of_kills_and_one_crash() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let (mut mount, place) = mount(&env, "$BOOMFS", "")?;
    let (mut holder, mut call) = blocked_call(&env)?;
    for how in [Signal::KILL, Signal::KILL, Signal::ABORT, Signal::KILL] {
        end_worker(&mount, how)?;
        worker(&place)?;
    }
    holder.signal(Signal::CONT)?;
    ensure!(call.wait(MINUTE)?.success(), "{:?}", call.stderr());
    holder.stop(MINUTE)?;
    mount.stop(MINUTE)?;
    ensure!(fs::read_dir(&place)?.next().is_none());
    up.stop()
}

/// S25, S32, S44.
#[test]
fn successors_check_the_names_that_the_kernel_has_cached() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "-o", "dirsync"])?;
    let (mut process, _) = mount(&env, "$BOOMFS", "-o attr_timeout=600")?;
    let sh = |script: &str| env.script(script)?.ok();
    up.sh("mkdir dir listed; touch lock removed; echo old >file; echo old >listed/file")?;
    sh("cd other; stat dir file removed; ls -l listed; echo old >own; mv own renamed")?;
    for _ in 0..2 {
        end_worker(&process, Signal::KILL)?;
        sh("stat -f other")?;
    }
    up.sh("for f in file listed/file renamed dir; do mv $f $f.1; done; mkdir dir; rm removed")?;
    sh("cd other; for f in file listed/file renamed dir/new; do echo new >$f; done")?;
    assert_eq!(
        up.sh("cat file.1 renamed.1 listed/file.1; ls dir")?,
        "old\nold\nold\nnew\n"
    );
    sh("flock other/lock test ! -e other/removed")?;
    process.stop(MINUTE)?;
    up.stop()
}

#[test]
fn a_call_that_is_in_flight_in_two_crashes_gets_eio() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let (mut mount, place) = mount(&env, "$BOOMFS", "")?;
    let (_holder, mut call) = blocked_call(&env)?;
    end_worker(&mount, Signal::ABORT)?;
    await_blocked_call(&place)?;
    end_worker(&mount, Signal::ABORT)?;
    call.wait(MINUTE)?;
    ensure!(
        call.stderr().concat().contains("Input/output error"),
        "{:?}",
        call.stderr()
    );
    worker(&place)?;
    mount.stop(MINUTE)?;
    up.stop()
}

#[test]
fn callers_can_be_killed_while_a_successor_waits_for_the_namenode() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 1)?;
    let place = env.mountpoint("other")?;
    let mut mount = env.start(&[
        "mount",
        "other",
        "--namenodes",
        &parts.address,
        "--timeout=1",
    ])?;
    mount.ready(MINUTE)?;
    // Its exit needs a flush, which the kernel never withdraws.
    let mut writer = Process::start(
        "writer",
        &mut env.shell("exec 7>other/f; echo ready; exec sleep 600"),
    )?;
    writer.ready(MINUTE)?;
    parts.namenode.kill()?;
    // A successor that finds a session in the journal serves at once.
    mount.signal(Signal::STOP)?;
    fs::remove_dir_all(env.path("state"))?;
    signal(mount.pid(), Signal::CONT)?;
    end_worker(&mount, Signal::KILL)?;
    let successor = mount.worker_pid();
    ensure!(env.script("timeout 2 stat other/g")?.code == Some(124));
    let mut patient = Process::start("patient", &mut env.shell("exec mkdir other/d"))?;
    writer.kill()?;
    parts.restart_namenode()?;
    ensure!(patient.wait(MINUTE)?.success(), "{:?}", patient.stderr());
    assert_eq!(worker(&place)?, successor);
    mount.stop(MINUTE)
}

#[test]
fn sigterm_unmounts_while_no_worker_can_start() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 1)?;
    parts.namenode.kill()?;
    end_worker(&parts.mount, Signal::KILL)?;
    parts.mount.signal(Signal::TERM)?;
    parts.mount.wait(MINUTE)?;
    ensure!(fs::read_dir(&parts.mountpoint)?.next().is_none());
    Ok(())
}

/// The worker invalidates the pages of a file that another mount keeps changing, while programs read them.
#[test]
fn kills_during_invalidations_hang_nothing() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let (mut mount, place) = mount(&env, "$BOOMFS", "-o attr_timeout=0")?;
    let scripts = [
        "head -c 4000000 /dev/urandom >mnt/f; echo ready; until [ -e stop ]; do echo x | dd of=mnt/f conv=notrunc status=none; done",
        "echo ready; until [ -e stop ]; do cat other/f >/dev/null 2>&1 & cat other/f >/dev/null 2>&1 || true; wait; done",
    ];
    let mut programs = Vec::new();
    for script in scripts {
        let mut program = Process::start("load", &mut env.shell(script))?;
        program.ready(MINUTE)?;
        programs.push(program);
    }
    let await_reads = || {
        eventually(MINUTE, "reads", || {
            let calls = boomfs_fuse_mount::stats(&place)?.calls;
            ensure!(
                calls
                    .get(&boomfs_fuse_mount::Call::Read)
                    .is_some_and(|read| read.begun > 20)
            );
            Ok(())
        })
    };
    for _ in 0..20 {
        await_reads()?;
        end_worker(&mount, Signal::KILL)?;
    }
    await_reads()?;
    let last = worker(&place)?;
    mount.kill()?;
    await_exit(last)?;
    assert_eq!(rustix::fs::statfs(&place).err(), Some(Errno::NOTCONN));
    fs::write(env.path("stop"), "")?;
    for mut program in programs {
        program.wait(MINUTE)?;
    }
    up.stop()
}

#[test]
#[allow(clippy::disallowed_types, reason = "connects to a real port")]
fn only_a_restart_switches_to_the_installed_binary() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    env.script("cp $BOOMFS new; ln -s $BOOMFS installed")?
        .ok()?;
    let (mut mount, place) = mount(&env, "./installed", "--http 127.0.0.1:0")?;
    let line = mount.line(MINUTE, |line| line.starts_with("metrics: "))?;
    let http = line.split('/').nth(2).context("no address")?;
    let binary =
        || Ok::<_, anyhow::Error>(fs::metadata(format!("/proc/{}/exe", worker(&place)?))?.ino());
    let (first, old) = (worker(&place)?, binary()?);

    for broken in ["/bin/true", "/etc/passwd", "missing"] {
        let ran = env.script(&format!(
            "ln -sf {broken} installed; $BOOMFS mount --restart other"
        ))?;
        ensure!(
            ran.code == Some(1) && ran.stderr.contains("the old binary continues"),
            ran
        );
        assert_eq!(worker(&place)?, first);
    }
    env.script("ln -sf new installed")?.ok()?;
    end_worker(&mount, Signal::KILL)?;
    assert_eq!(binary()?, old);

    let new = fs::metadata(env.path("new"))?.ino();
    env.script("$BOOMFS mount --restart other; rm new")?.ok()?;
    assert_eq!(binary()?, new);
    end_worker(&mount, Signal::KILL)?;
    assert_eq!(binary()?, new);
    eventually(MINUTE, "the metrics port", || {
        Ok(std::net::TcpStream::connect(http)?)
    })?;

    let ran = env.boomfs(&["mount", "--restart", "mnt"])?;
    ensure!(
        ran.code == Some(1) && ran.stderr.contains("no supervisor"),
        ran
    );
    mount.stop(MINUTE)?;
    up.stop()
}

#[test]
fn without_resend_a_restart_works_and_a_crash_ends_the_mount() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let (mut mount, place) = mount(
        &env,
        "env BOOMFS_TEST_NO_RESEND=1 $BOOMFS",
        "-o attr_timeout=0",
    )?;
    let script = "touch mnt/f; (until [ -e stop ]; do stat other/f >/dev/null; done) & load=$!
        for n in 1 2 3 4 5; do $BOOMFS mount --restart other; done; touch stop; wait $load";
    env.script(script)?.ok()?;
    let (_holder, mut call) = blocked_call(&env)?;
    signal(worker(&place)?, Signal::KILL)?;
    call.wait(MINUTE)?;
    assert_eq!(mount.wait(MINUTE)?.code(), Some(1));
    assert_eq!(rustix::fs::statfs(&place).err(), Some(Errno::NOTCONN));
    up.stop()
}

#[test]
fn a_user_mounts_and_only_that_user_or_root_restarts() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--insecure"])?;
    let status = up.status()?;
    let addr = status["namenodes"][0]["addr"]
        .as_str()
        .context("no address")?;
    fs::set_permissions(env.path("."), fs::Permissions::from_mode(0o755))?;
    // The machine's /dev/fuse may be closed to users, so the namespace has its own.
    let script = format!(
        r#"cp $BOOMFS boomfs; mkdir dev user; chown nobody user; chmod 777 mnt
        mount -t tmpfs dev dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse
        owner="setpriv --reuid nobody --regid nogroup --clear-groups"
        $owner ./boomfs mount user --namenodes {addr} --insecure -o 'fsname=a\,b' >out & mount=$!
        trap 'kill -KILL $mount' EXIT
        until grep -q ready out; do kill -0 $mount; sleep 0.1; done
        findmnt -rno SOURCE,FSTYPE $PWD/user
        $owner ./boomfs mount --restart user; ./boomfs mount --restart user
        setpriv --reuid 1 ./boomfs mount --restart user 2>&1 | grep -o 'only root.*'
        kill -KILL $($owner ./boomfs mount --stats --json user | head -1 | grep -Po 'worker_pid":\K\d+')
        $owner sh -c 'echo written >user/f'
        kill $mount; wait $mount; trap - EXIT; ls user; cat mnt/f"#
    );
    fs::write(env.path("script"), script)?;
    assert_eq!(
        env.script("unshare -m sh -eu script")?.ok()?,
        "a,b fuse.boomfs\nonly root and the mount's owner may do that\nwritten\n"
    );
    up.stop()
}

#[test]
fn replacing_a_dead_mount_never_exposes_the_directory_beneath() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut up = Up::start(&env, &["--datanodes", "1"])?;
    let (mut other, place) = mount(&env, "$BOOMFS", "")?;
    let script = "echo ready; until [ -e stop ]; do true >other/f || true; true >mnt/f || true; done 2>/dev/null";
    let mut writer = Process::start("writer", &mut env.shell(script))?;
    writer.ready(MINUTE)?;
    other.kill()?;
    up.kill()?;
    let nowhere = "$BOOMFS mount other --insecure --namenodes 127.0.0.1:1 --timeout 0.2";
    assert_eq!(env.script(nowhere)?.code, Some(3));
    up = Up::start(&env, &[])?;
    other = mount(&env, "$BOOMFS", "")?.0;
    fs::write(env.path("stop"), "")?;
    writer.wait(MINUTE)?;
    other.stop(MINUTE)?;
    up.stop()?;
    for place in [place, env.path("mnt")] {
        ensure!(fs::read_dir(place)?.next().is_none());
    }
    Ok(())
}

#[test]
fn a_background_mount_writes_to_the_system_log() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let place = env.mountpoint("other")?;
    let log = UnixDatagram::bind(env.path("log"))?;
    log.set_read_timeout(Some(MINUTE))?;
    let script = r#"mkdir dev; mount -t tmpfs dev dev; cp -a /dev/fuse /dev/null dev; ln -s $PWD/log dev/log
        mount -n --move dev /dev; $BOOMFS mount other --data data --background; trap '$BOOMFS umount other' EXIT
        kill -KILL $($BOOMFS mount --stats --json other | head -1 | grep -Po 'worker_pid":\K\d+'); ls other"#;
    fs::write(env.path("script"), script)?;
    env.script("unshare -m sh -eu script")?.ok()?;
    let mut record = [0; 1024];
    let length = log.recv(&mut record)?;
    let record = String::from_utf8_lossy(&record[..length]);
    let text = format!(
        "]: {}: the worker has died (signal: 9 (SIGKILL))",
        place.display()
    );
    ensure!(
        record.starts_with("<28>boomfs[") && record.ends_with(&text),
        "{record}"
    );
    up.stop()
}

/// Unmounting a loop device sends requests, which nothing answers once the mount's processes are exiting.
#[test]
fn a_mount_that_is_killed_with_its_container_exits() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let (mut container, _) = mount(
        &env,
        "unshare --mount --pid --fork --kill-child $BOOMFS",
        "",
    )?;
    container.follow_fork()?;
    let worker = container.worker_pid();
    signal(container.pid(), Signal::KILL)?;
    container.wait(MINUTE)?;
    await_exit(worker)?;
    up.stop()
}
