//! The journal of a real mount: crashes, a full disk, conflicts and quotas (S32, S38, S45).

use crate::kernel::mount_guest;
use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_drill::Supervised;
use boomfs_tests::{MultiProcess, Process, TestEnv, Up, eventually};
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

const SOURCE: &str =
    "mkdir source; for i in $(seq 30); do head -c $((i * 7001)) /dev/urandom >source/$i; done";

/// Mounts the cluster of an [`Up`].
fn mount(env: &TestEnv, name: &str, more: &[&str]) -> Result<Process> {
    env.mountpoint(name)?;
    let mut mount = env.start(&[&["mount", name, "--data", "data"], more].concat())?;
    mount.ready(MINUTE)?;
    Ok(mount)
}

fn sh(env: &TestEnv, script: &str) -> Result<String> {
    env.script(script)?.ok()
}

#[test]
fn the_next_mount_stores_the_journal_of_a_killed_one() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut cluster = MultiProcess::start(&env, 1)?;
    sh(&env, &format!("{SOURCE}; mkdir mnt/copy"))?;
    cluster.datanodes[0].signal(Signal::STOP)?;
    // A close waits for the DataNode if the file's creation was sent before its first write.
    let copy = "for file in source/*; do cp $file mnt/copy & done; wait";
    let _copying = Process::start("cp", &mut env.shell(copy))?;
    let sizes = |dir| sh(&env, &format!("cd {dir}; stat -c '%n %s' *"));
    eventually(MINUTE, "all writes", || {
        ensure!(sizes("mnt/copy")? == sizes("source")?);
        Ok(())
    })?;
    ensure!(
        boomfs_fuse_mount::stats(&cluster.mountpoint)?
            .journal
            .writes
            >= 30
    );
    cluster.mount.kill()?;
    assert_eq!(sh(&env, "stat -c %a state/boomfs/journals/*")?, "700\n");
    cluster.datanodes[0].signal(Signal::CONT)?;
    let absent = |status: &serde_json::Value| status["absent_mounts"].as_array().map(Vec::len);
    cluster.wait_status(MINUTE, |status| absent(status) == Some(1))?;

    env.mountpoint("next")?;
    let mut next = env.start(&["mount", "next", "--namenodes", &cluster.address])?;
    next.ready(MINUTE)?;
    eventually(MINUTE, "the files", || sh(&env, "diff -r source next/copy"))?;
    cluster.wait_status(MINUTE, |status| absent(status) == Some(0))?;
    next.stop(MINUTE)?;
    assert_eq!(sh(&env, "ls state/boomfs/journals")?, "");
    Ok(())
}

#[test]
fn up_stores_its_journal_after_a_kill() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    sh(&env, &format!("{SOURCE}; cp -r source mnt/copy"))?;
    let mut log = File::create(up.mount.join("log"))?;
    log.write_all(b"unflushed")?;
    up.kill()?;
    drop(log);
    let up = Up::start(&env, &[])?;
    eventually(MINUTE, "the files", || {
        sh(
            &env,
            "diff -r source mnt/copy; test $(cat mnt/log) = unflushed",
        )
    })?;
    up.stop()
}

#[test]
fn each_call_takes_effect_once_while_workers_are_killed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mut process = mount(&env, "other", &[])?;
    // Only the second directory is delegated.
    sh(&env, "mkdir mnt/old other/new")?;
    kill_workers_during_calls(&up, &process, &env.path("other"))?;
    process.stop(MINUTE)?;
    up.stop()
}

#[test]
fn a_killed_worker_is_replaced_while_the_journal_disk_fills() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    fs::write(env.disk("disk", 1)?.join("filler"), [0; 960 << 10])?;
    let mut process = mount(&env, "other", &["-o", "journal=disk"])?;
    sh(&env, "mkdir mnt/old other/new")?;
    kill_workers_during_calls(&up, &process, &env.path("other"))?;
    process.stop(MINUTE)?;
    let has_failed = |line: &String| line.contains("cannot write the journal");
    ensure!(process.stderr().iter().any(has_failed));
    up.stop()
}

#[test]
fn a_killed_worker_of_a_restricted_mount_is_replaced_in_each_partition() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--partition", "/new"])?;
    up.sh("mkdir old; chmod 777 old new")?;
    let mut guest = mount_guest(
        &env,
        &up,
        &up.boomfs(&["token", "guest", "--no-root-squash"])?,
    )?;
    kill_workers_during_calls(&up, &guest, &env.path("guest"))?;
    guest.stop(MINUTE)?;
    up.stop()
}

/// Runs a program in each of the mount's directories `old` and `new`.
fn kill_workers_during_calls(up: &Up, process: &Process, place: &Path) -> Result<()> {
    let is_over = AtomicBool::new(false);
    let work = |name: &str| -> Result<String> {
        let (dir, mut expected) = (place.join(name), String::new());
        let mut log = File::options()
            .append(true)
            .create_new(true)
            .open(dir.join("log"))?;
        let mut unnamed = File::create_new(dir.join("unnamed"))?;
        fs::remove_file(dir.join("unnamed"))?;
        for round in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let (line, inner) = (format!("{round}\n"), dir.join("d"));
            log.write_all(line.as_bytes())?;
            unnamed.write_all(line.as_bytes())?;
            fs::create_dir(&inner)?;
            File::create_new(inner.join("a"))?.write_all(line.as_bytes())?;
            fs::hard_link(inner.join("a"), inner.join("b"))?;
            fs::rename(inner.join("a"), inner.join("c"))?;
            ensure!(fs::read_to_string(inner.join("b"))? == line);
            fs::remove_dir_all(&inner)?;
            expected += &line;
        }
        let mut kept = vec![0; expected.len()];
        unnamed.sync_all()?;
        unnamed.read_exact_at(&mut kept, 0)?;
        ensure!(kept == expected.as_bytes());
        Ok(expected)
    };
    std::thread::scope(|scope| {
        let programs = ["old", "new"].map(|name| (name, scope.spawn(move || work(name))));
        let mount = Supervised {
            supervisor: process.pid(),
            place: place.to_owned(),
        };
        let killed = (0..25).try_for_each(|round| {
            std::thread::sleep(std::time::Duration::from_millis(round * 7));
            mount.kill_worker().map(drop)
        });
        is_over.store(true, Ordering::Relaxed);
        for (name, program) in programs {
            let expected = program
                .join()
                .unwrap()
                .map_err(|why| why.context(format!("{:#?}", process.stderr())))?;
            ensure!(!expected.is_empty());
            assert_eq!(
                fs::read_to_string(up.mount.join(name).join("log"))?,
                expected
            );
        }
        killed
    })?;
    assert_eq!(
        up.sh("ls . new old")?,
        ".:\nnew\nold\n\nnew:\nlog\n\nold:\nlog\n"
    );
    Ok(())
}

#[test]
fn a_full_journal_disk_loses_nothing() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    env.disk("small", 1)?;
    let mut process = mount(&env, "other", &["-o", "journal=small"])?;
    sh(
        &env,
        &format!("{SOURCE}; cat /dev/zero >small/filler || cp -r source other/copy"),
    )?;
    let mut log = File::create(env.path("other/copy/log"))?;
    log.write_all(&[b'x'; 100_000])?;
    ensure!(
        boomfs_fuse_mount::stats(&env.path("other"))?
            .journal
            .has_failed
    );
    process.kill()?;
    drop(log);
    sh(&env, "diff -r -x log source mnt/copy")?;
    assert_eq!(fs::read(up.mount.join("copy/log"))?, [b'x'; 100_000]);

    // The next mount also removes the segments in memory.
    let id = sh(&env, "rm small/filler; ls small")?;
    let spare = format!("find /dev/shm -name '{}-*' 2>/dev/null || true", id.trim());
    ensure!(!sh(&env, &spare)?.is_empty());
    mount(&env, "next", &["-o", "journal=small"])?.stop(MINUTE)?;
    assert_eq!(sh(&env, &format!("{spare}; ls small"))?, "");
    up.stop()
}

#[test]
fn a_journal_starts_once_its_disk_becomes_writable() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    env.disk("disk", 8)?;
    sh(&env, "mount -o remount,ro disk")?;
    let mut process = mount(&env, "other", &["-o", "journal=disk"])?;
    let (supervisor, place) = (process.pid(), env.path("other"));
    let has_failed = || {
        anyhow::Ok(
            boomfs_fuse_mount::stats(&env.path("other"))?
                .journal
                .has_failed,
        )
    };
    let mut log = File::create(place.join("log"))?;
    log.write_all(b"before ")?;
    Supervised { supervisor, place }.kill_worker()?;
    log.write_all(b"after")?;
    drop(log);
    ensure!(has_failed()?);
    sh(&env, "mount -o remount,rw disk")?;
    eventually(MINUTE, "a journal", || {
        ensure!(!has_failed()?);
        Ok(())
    })?;
    assert_eq!(up.sh("cat log")?, "before after");
    process.stop(MINUTE)?;
    assert_eq!(sh(&env, "ls disk")?, "");
    up.stop()
}

#[test]
fn a_conflict_is_kept_and_reported() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mut process = mount(&env, "other", &[])?;
    up.sh("echo first >shared; echo first >own")?;
    // This process must have no file open on a stopped mount, because its children would hang when they close it.
    let script = "mkfifo go; exec python3 -uc \"
import os
files = [os.open('other/' + name, os.O_WRONLY) for name in ('shared', 'own')]
for file in files: os.write(file, b'mine!')
for step in 'ready', 'again':
    print(step); open('go').read()
    try: os.fsync(files[0])
    except OSError as error: print(error.errno)
os.write(files[1], b'!'); os.fsync(files[1])\"";
    let mut writer = Process::start("writer", &mut env.shell(script))?;
    writer.ready(MINUTE)?;
    process.signal(Signal::STOP)?;
    up.sh("echo theirs >shared")?;
    process.signal(Signal::CONT)?;
    sh(&env, "echo >go")?;
    writer.line(MINUTE, |line| line == "again")?;
    let conflicts = boomfs_fuse_mount::stats(&env.path("other"))?
        .journal
        .conflicts;
    let (supervisor, place) = (process.pid(), env.path("other"));
    Supervised { supervisor, place }.kill_worker()?;
    sh(&env, "echo >go")?;
    ensure!(writer.wait(MINUTE)?.success(), "{:?}", writer.stderr());
    assert_eq!(writer.stdout(), ["ready", "5", "again", "5"]);
    assert_eq!(up.sh("cat shared own")?, "theirs\nmine!!");
    eventually(MINUTE, "the list", || {
        up.sh("grep 'another client' lost+found/*/operations.txt")
    })?;
    assert_eq!(
        up.sh("cd lost+found/conflict-*; stat -c %a .; cat [0-9]*")?,
        "700\nmine!"
    );
    ensure!(
        up.sh("boomfs status")?
            .contains("1 conflict(s) in lost+found")
    );
    ensure!(
        up.sh("boomfs fsck")?
            .contains("holds changes that a mount could not apply")
    );
    assert_eq!(conflicts, 1);
    up.sh("rm -r lost+found/*")?;
    assert_eq!(up.status()?["healthy"], true);
    process.stop(MINUTE)?;
    up.stop()
}

#[test]
fn a_lost_lock_stops_only_the_processes_that_it_covers() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mut process = mount(&env, "other", &[])?;
    up.sh("echo 0 >counter; touch lock")?;
    let script = "mkfifo go; exec flock other/lock sh -c 'echo ready; read -r line <go; echo 1 >other/counter'";
    let mut holder = Process::start("holder", &mut env.shell(script))?;
    holder.ready(MINUTE)?;
    process.signal(Signal::STOP)?;
    up.sh("flock lock sh -c 'echo 2 >counter'")?;
    process.signal(Signal::CONT)?;
    sh(&env, "echo unrelated >other/log; echo >go")?;
    ensure!(!holder.wait(MINUTE)?.success());
    assert_eq!(up.sh("cat counter log")?, "2\nunrelated\n");
    process.stop(MINUTE)?;
    up.stop()
}

#[test]
fn writes_under_one_of_many_locks_are_a_conflict_if_it_is_lost() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mut process = mount(&env, "other", &[])?;
    up.sh("echo 0 >counter; touch $(seq 40)")?;
    let script = "mkfifo go; exec python3 -uc \"
import fcntl, os
for name in range(1, 41): fcntl.flock(os.open(f'other/{name}', os.O_RDONLY), fcntl.LOCK_EX)
counter = os.open('other/counter', os.O_WRONLY)
for _ in range(2): os.pwrite(counter, b'1', 0)
print('ready'); open('go').read()
try: os.mkdir('other/new')
except OSError as error: print(error.errno)\"";
    let mut holder = Process::start("holder", &mut env.shell(script))?;
    holder.ready(MINUTE)?;
    process.signal(Signal::STOP)?;
    up.sh("flock 40 true")?;
    process.signal(Signal::CONT)?;
    sh(&env, "echo >go")?;
    holder.wait(MINUTE)?;
    assert_eq!(holder.stdout(), ["ready", "5"]);
    eventually(MINUTE, "the list", || {
        up.sh("grep 'under a lock' lost+found/*/operations.txt")
    })?;
    assert_eq!(up.sh("cat counter")?, "0\n");
    process.stop(MINUTE)?;
    up.stop()
}

#[test]
fn concurrent_writers_stay_within_a_quota_and_can_go_on() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    up.sh("mkdir q; boomfs quota /q --max-bytes 20M")?;
    let fill = |number: u64| -> Result<(File, u64)> {
        let (mut file, mut written) = (File::create(up.mount.join(format!("q/{number}")))?, 0);
        let refusal = loop {
            match file.write(&[1; 128 << 10]) {
                Ok(length) => written += length as u64,
                Err(refusal) => break refusal,
            }
            ensure!(written <= 20 << 20);
        };
        assert_eq!(refusal.kind(), std::io::ErrorKind::QuotaExceeded);
        file.sync_all()?;
        assert_eq!(file.metadata()?.len(), written);
        Ok((file, written))
    };
    let mut files = std::thread::scope(|scope| {
        let writers = Vec::from_iter((0..6).map(|number| scope.spawn(move || fill(number))));
        Result::<Vec<_>>::from_iter(writers.into_iter().map(|one| one.join().unwrap()))
    })?;
    let total: u64 = files.iter().map(|(_, written)| written).sum();
    ensure!((19 << 20..=20 << 20).contains(&total), "{total} bytes fit");
    up.sh("boomfs quota /q --max-bytes 30M")?;
    for (file, _) in &mut files {
        file.write_all(&[1; 128 << 10])?;
        file.sync_all()?;
    }
    drop(files);
    up.stop()
}
