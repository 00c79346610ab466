//! Conventions of the Linux VFS: lock ownership, signals, mappings, file handles and `statx`.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Mounts, Process, TestEnv, Up, eventually};
use rustix::fs::{FlockOperation, flock};
use rustix::io::{ReadWriteFlags, pwritev2};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::IoSlice;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

pub(crate) fn build_calls(env: &TestEnv) -> Result<()> {
    fs::write(env.path("calls.c"), include_str!("calls.c"))?;
    env.sh(&env.path("."), "cc -pthread -o calls calls.c")?;
    Ok(())
}

/// Mounts the environment's `up` cluster on `unseen`, from a pid namespace in which no caller is visible.
pub(crate) fn mount_unseen(env: &TestEnv) -> Result<Process> {
    mount_unseen_with(env, &[])
}

pub(crate) fn mount_unseen_with(env: &TestEnv, more: &[&str]) -> Result<Process> {
    let mut command = Command::new("unshare");
    command
        .args([
            "--pid",
            "--fork",
            "--kill-child",
            env!("CARGO_BIN_EXE_boomfs"),
            "mount",
        ])
        .arg(env.mountpoint("unseen")?)
        .arg("--data")
        .arg(env.path("data"))
        .args(more)
        .env("XDG_STATE_HOME", env.path("state"))
        .env("XDG_CONFIG_HOME", env.path("config"));
    let mut mount = Process::start("a mount in a pid namespace", &mut command)?;
    mount.ready(MINUTE)?;
    Ok(mount)
}

/// Mounts on `guest` with the certificate that a token gives.
pub(crate) fn mount_guest(env: &TestEnv, up: &Up, token: &str) -> Result<Process> {
    let status = up.status()?;
    let addr = status
        .pointer("/namenodes/0/addr")
        .and_then(|addr| addr.as_str())
        .context("no NameNode")?;
    let mut command = env.command(&["mount", "--namenodes", addr, "--token", token.trim()]);
    command
        .arg(env.mountpoint("guest")?)
        .env("XDG_CONFIG_HOME", env.path("guest-config"));
    let mut mount = Process::start("a restricted mount", &mut command)?;
    mount.ready(MINUTE)?;
    Ok(mount)
}

/// S25. The scenarios run on a local file first, which validates their expectations.
#[test]
fn locks_behave_as_on_a_local_disk_in_any_pid_namespace() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    build_calls(&env)?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let _mount = mount_unseen(&env)?;
    let script = "for d in . mnt unseen; do ./calls lock_lifetimes $d/a$d; done
        ./calls lock_waits b b; ./calls lock_waits mnt/b mnt/b; ./calls lock_waits mnt/c unseen/c
        flock mnt/d flock -n unseen/d true || echo refused
        flock unseen/e flock -n mnt/e true || echo refused
        flock mnt flock -n mnt true || echo refused";
    assert_eq!(env.sh(&env.path("."), script)?, "refused\n".repeat(3));
    up.stop()
}

/// SIGSTOP is asynchronous: on a busy machine, threads may still serve requests after it was sent.
fn await_stopped(pid: u32) -> Result<()> {
    eventually(MINUTE, "all threads to stop", || {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let status = fs::read_to_string(thread?.path().join("status"))?;
            ensure!(status.contains("T (stopped)"), "{status}");
        }
        Ok(())
    })
}

/// S28.
#[test]
fn only_a_fatal_signal_ends_a_blocked_call_and_nothing_is_lost_or_leaked() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    build_calls(&env)?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    // Cached attributes let each call get as far as the request that it is named after.
    let cached = mounts.add(&["-o", "attr_timeout=600"])?;
    let (here, there) = (mounts.place(cached)?, mounts.place(0)?);
    let start = |name: &str, call: &str| -> Result<Process> {
        fs::write(there.join(name), "old")?;
        let mut command = Command::new(env.path("calls"));
        command.arg("blocked_call").arg(here.join(name)).arg(call);
        let mut process = Process::start(name, &mut command)?;
        process.ready(MINUTE)?;
        Ok(process)
    };
    let mut survivor = start("survivor", "truncate")?;
    let victims = ["truncate", "flock", "open", "direct", "fsync"].map(|call| start(call, call));
    let mut victims = victims.into_iter().collect::<Result<Vec<_>>>()?;
    let waiting = |count: u64| {
        eventually(MINUTE, "the number of waiting requests", || {
            let calls = boomfs_fuse_mount::stats(here)?.calls;
            let waiting: u64 = calls.values().map(|served| served.waiting()).sum();
            // The request for the statistics counts itself.
            ensure!(waiting == count + 1, "{calls:?}");
            Ok(())
        })
    };
    waiting(0)?;
    mounts.cluster.pause_namenode(0, true)?;
    await_stopped(mounts.cluster.pids()[0])?;
    for process in victims.iter().chain([&survivor]) {
        process.signal(Signal::USR1)?;
    }
    waiting(6)?;
    let signals = [Signal::KILL, Signal::TERM].into_iter().cycle();
    for (victim, signal) in victims.iter().zip(signals.clone()) {
        victim.signal(signal)?;
    }
    for (victim, signal) in victims.iter_mut().zip(signals) {
        // Below the deadline of the calls themselves.
        assert_eq!(
            victim.wait(Duration::from_secs(20))?.signal(),
            Some(signal.as_raw())
        );
    }
    mounts.cluster.pause_namenode(0, false)?;
    fs::write(here.join("truncate"), "later")?;
    ensure!(survivor.wait(MINUTE)?.success(), "{:?}", survivor.stderr());
    waiting(0)?;
    assert_eq!(
        env.sh(there, "flock -n flock cat fsync survivor truncate")?,
        "writtenlater"
    );
    // A leaked handle would keep the deleted inode.
    env.sh(here, "rm *")?;
    eventually(MINUTE, "the removal of all inodes but the root", || {
        let space = rustix::fs::statvfs(there)?;
        ensure!(space.f_files - space.f_ffree == 1);
        Ok(())
    })?;
    mounts.stop()
}

/// S7, S14.
#[test]
fn unmapped_pages_and_per_call_appends_reach_other_mounts() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    build_calls(&env)?;
    let mounts = Mounts::start(&env, 1, 1)?;
    env.sh(
        &env.path("."),
        "./calls map_after_close mount-0/mapped mount-1/mapped",
    )?;
    let [here, there] = mounts.files("log");
    File::create(&here)?;
    let open = |path| File::options().write(true).open(path);
    let append =
        |file: &File, text| pwritev2(file, &[IoSlice::new(text)], 0, ReadWriteFlags::APPEND);
    for _ in 0..3 {
        append(&open(&here)?, b"a")?;
        append(&open(&there)?, b"b")?;
    }
    let files = [(open(&here)?, b"c"), (open(&there)?, b"d")];
    for (file, text) in files.iter().cycle().take(6) {
        flock(file, FlockOperation::LockExclusive)?;
        append(file, *text)?;
        flock(file, FlockOperation::Unlock)?;
    }
    drop(files);
    assert_eq!(fs::read_to_string(&here)?, "abababcdcdcd");
    mounts.stop()
}

/// S22, S23.
#[test]
fn birth_time_and_block_size_are_reported() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let new = File::create(up.mount.join("f"))?.metadata()?;
    env.sh(&up.mount, "echo x >f; touch -d @5 f; mv f g")?;
    let changed = fs::metadata(up.mount.join("g"))?;
    assert_eq!((changed.created()?, changed.mtime()), (new.modified()?, 5));
    let space = rustix::fs::statvfs(&up.mount)?;
    assert_eq!(space.f_bsize, space.f_frsize);
    up.stop()
}

/// S41, T7.
#[test]
fn file_handles_outlive_the_mount_and_stay_within_its_subtree() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    build_calls(&env)?;
    let top = env.path(".").canonicalize()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    env.sh(
        &up.mount,
        "umask 022; mkdir -p s/dir s/out s/a/b; printf text >s/file; touch s/gone",
    )?;
    let token = up.boomfs(&["token", "guest", "--dir", "/s"])?;
    let mut guest = mount_guest(&env, &up, &token)?;
    let each = "for n in file dir out gone; do";
    env.sh(&top, &format!("{each} ./calls save_handle mnt/s/$n >full.$n; ./calls save_handle guest/$n >part.$n; done"))?;
    guest.stop(MINUTE)?;
    env.sh(&up.mount, "mv s/dir s/file s/a/b; mv s/out .; rm s/gone")?;
    let _mounts = (mount_guest(&env, &up, &token)?, mount_unseen(&env)?);
    let open = |mount: &str, handles: &str| -> Result<String> {
        let said = env.sh(
            &top,
            &format!("{each} ./calls open_handle {mount} <{handles}.$n; done"),
        )?;
        Ok(said.replace(&top.join(mount).display().to_string(), ""))
    };
    assert_eq!(open("unseen", "full")?, "text\n/s/a/b/dir\n/out\nstale\n");
    assert_eq!(open("guest", "part")?, "text\n/a/b/dir\nstale\nstale\n");
    assert_eq!(open("guest", "full")?, "stale\n".repeat(4));
    up.stop()
}

/// S30.
#[test]
fn a_stop_flushes_more_open_files_than_it_closes_at_once() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    // In a process of its own: a child of the test would flush inherited descriptors when it starts.
    let mut command = Command::new(env.path("calls"));
    build_calls(&env)?;
    let mut writer = Process::start("a writer", command.arg("hold_written").arg(&up.mount))?;
    writer.ready(MINUTE)?;
    up.stop()?;
    writer.kill()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    for name in (0..300).map(|number| number.to_string()) {
        assert_eq!(fs::read_to_string(up.mount.join(&name))?, name);
    }
    up.stop()
}

/// `exec` closes a written file while it holds the lock of the process's files in `/proc`. The mount then looks for a
/// fatal signal, and for mappings of a locked file when another mount wants the lock.
#[test]
fn a_slow_close_in_exec_does_not_block_the_mount() -> Result<()> {
    require_fuse!();
    const PROGRAM: &str = "import fcntl, os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
log = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY)
fcntl.lockf(log, fcntl.LOCK_EX); os.write(log, b'one'); os.fsync(log)
print('ready', flush=True); signal.sigwait([signal.SIGUSR1])
os.write(log, b'two'); print('exec', flush=True); os.execv('/bin/true', ['true'])";
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let mut programs = Vec::new();
    // More than the mount has runtime threads.
    for number in 0..=std::thread::available_parallelism()?.get() {
        let mut command = Command::new("python3");
        command
            .args(["-c", PROGRAM])
            .arg(mounts.place(0)?.join(number.to_string()));
        let mut program = Process::start("a program", &mut command)?;
        program.ready(MINUTE)?;
        programs.push(program);
    }
    mounts.cluster.pause_datanode(0, true)?;
    for program in &mut programs {
        program.signal(Signal::USR1)?;
        program.line(MINUTE, |line| line == "exec")?;
    }
    // The fault must outlast the grace period of a request.
    let script =
        "sleep 2; for file in mount-1/*; do flock $file true & done; sleep 1; touch mount-0/other";
    env.sh(&env.path("."), script)?;
    mounts.cluster.pause_datanode(0, false)?;
    for (number, program) in programs.iter_mut().enumerate() {
        ensure!(program.wait(MINUTE)?.success(), "{:?}", program.stderr());
        assert_eq!(
            fs::read(mounts.place(1)?.join(number.to_string()))?,
            b"onetwo"
        );
    }
    Ok(())
}
