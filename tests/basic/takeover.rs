//! A program does not notice that the worker of its mount is killed or restarted.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Process, TestEnv, Up};
use rustix::fs::{FlockOperation, Mode, OFlags, flock, openat};
use std::fs::{self, File};
use std::io::Write;

/// Runs `script` while programs use the mount `other` in every way that ties them to it. `$worker` is its worker's PID.
fn programs_survive(script: &str) -> Result<()> {
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let other = env.mountpoint("other")?;
    let mut mount = env.start(&["mount", "other", "--data", "data"])?;
    mount.ready(MINUTE)?;
    env.sh(&up.mount, "mkdir d; echo seen >d/f; cp /bin/sh d/sh")?;

    let directory = File::open(other.join("d"))?;
    let mut log = File::create(other.join("log"))?;
    log.write_all(b"before ")?;
    flock(&log, FlockOperation::LockExclusive)?;
    let mut job = start_job(&env)?;

    let worker = || Ok::<_, anyhow::Error>(boomfs_fuse_mount::stats(&other)?.worker_pid);
    let before = worker()?;
    env.script(&format!("worker={}; {script}", before.unwrap()))?
        .ok()?;
    ensure!(worker()? != before);

    env.script("echo >go")?.ok()?;
    ensure!(job.wait(MINUTE)?.success(), "{:?}", job.stderr());
    assert_eq!(job.stdout(), ["ready", "seen", "f sh"]);
    openat(&directory, "f", OFlags::RDONLY, Mode::empty())?;
    log.write_all(b"after")?;
    let rival = File::open(up.mount.join("log"))?;
    ensure!(flock(&rival, FlockOperation::NonBlockingLockExclusive).is_err());
    drop((log, rival, directory));
    assert_eq!(fs::read_to_string(up.mount.join("log"))?, "before after");
    mount.stop(MINUTE)?;
    up.stop()
}

/// A shell that is mapped from the mount and works in it. It continues once the FIFO `go` is written.
fn start_job(env: &TestEnv) -> Result<Process> {
    let script = "mkfifo go; go=$PWD/go; cd other/d
        exec ./sh -ec 'echo ready; read -r line <$0; cat f; echo *' $go";
    let mut job = Process::start("job", &mut env.shell(script))?;
    job.ready(MINUTE)?;
    Ok(job)
}

#[test]
fn programs_survive_a_killed_worker() -> Result<()> {
    require_fuse!();
    programs_survive("kill -KILL $worker")
}

#[test]
fn programs_survive_a_restart() -> Result<()> {
    require_fuse!();
    programs_survive("$BOOMFS mount --restart other")
}
