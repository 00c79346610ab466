//! `flock` and `fcntl` locks between two mounts.

use crate::kernel::mount_guest;
use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Mounts, Up, eventually, within};
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Instant;

fn open(path: &Path) -> Result<File> {
    let file = OpenOptions::new().read(true).write(true).open(path);
    file.with_context(|| format!("open {}", path.display()))
}

/// Adds 1 to the number in a file.
fn count(file: &File) -> Result<()> {
    let mut digits = [0; 8];
    file.read_exact_at(&mut digits, 0)?;
    let number: u64 = std::str::from_utf8(&digits)?.parse()?;
    Ok(file.write_all_at(format!("{:08}", number + 1).as_bytes(), 0)?)
}

/// S25.
#[test]
fn locked_updates_from_two_mounts_are_not_lost() -> Result<()> {
    const EACH: u64 = 40;
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 3, 3)?;
    let places = mounts.files("counter");
    std::fs::write(&places[0], "00000000")?;
    let began = Instant::now();
    let programs: Vec<_> = (0..6)
        .map(|at| {
            let place = places[at % 2].clone();
            thread::spawn(move || -> Result<()> {
                let file = open(&place)?;
                for _ in 0..EACH {
                    flock(&file, FlockOperation::LockExclusive)?;
                    count(&file)?;
                    flock(&file, FlockOperation::Unlock)?;
                }
                Ok(())
            })
        })
        .collect();
    within(MINUTE * 3, "all programs", move || {
        programs
            .into_iter()
            .try_for_each(|program| program.join().map_err(|_| anyhow::anyhow!("a panic"))?)
    })?;
    for place in &places {
        let counted = std::fs::read_to_string(place)?;
        ensure!(counted == "00000240", "{counted} in {:?}", began.elapsed());
    }
    mounts.stop()
}

/// S25.
#[test]
fn lock_excludes_other_mounts_until_its_mount_dies() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 3, 1)?;
    let [here, there] = mounts.files("f");
    File::create(&here)?;
    let (mine, theirs) = (open(&here)?, open(&there)?);
    fcntl_lock(&mine, FlockOperation::NonBlockingLockShared)?;
    fcntl_lock(&theirs, FlockOperation::NonBlockingLockShared)?;
    let refused = fcntl_lock(&theirs, FlockOperation::NonBlockingLockExclusive);
    ensure!(refused == Err(rustix::io::Errno::AGAIN), "{refused:?}");
    // Closing any descriptor of the file unlocks it.
    drop(open(&here)?);
    fcntl_lock(&theirs, FlockOperation::NonBlockingLockExclusive)?;
    fcntl_lock(&theirs, FlockOperation::Unlock)?;
    // `flock` and `fcntl` locks are independent.
    fcntl_lock(&mine, FlockOperation::NonBlockingLockExclusive)?;
    flock(&theirs, FlockOperation::NonBlockingLockExclusive)?;
    flock(&theirs, FlockOperation::Unlock)?;
    flock(&mine, FlockOperation::LockExclusive)?;
    let refused = flock(&theirs, FlockOperation::NonBlockingLockShared);
    ensure!(refused == Err(rustix::io::Errno::AGAIN), "{refused:?}");
    mounts.kill(0)?;
    within(MINUTE, "the lock of a dead mount", move || {
        Ok(flock(&theirs, FlockOperation::LockExclusive)?)
    })?;
    drop(mine);
    mounts.stop()
}

/// S33.
#[test]
fn a_wal_index_is_locked_whole_before_it_is_mapped() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    for (name, expected) in [("db", Ok(())), ("db-shm", Err(rustix::io::Errno::AGAIN))] {
        let [here, there] = mounts.files(name);
        File::create(&here)?;
        let (mine, theirs) = (open(&here)?, open(&there)?);
        fcntl_lock(&mine, FlockOperation::NonBlockingLockShared)?;
        assert_eq!(
            fcntl_lock(&theirs, FlockOperation::NonBlockingLockShared),
            expected
        );
    }
    mounts.stop()
}

#[test]
fn a_file_in_a_snapshot_has_its_own_locks_until_the_snapshot_is_deleted() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mut guest = mount_guest(&env, &up, &up.boomfs(&["token", "guest"])?)?;
    let script = r#"sql() { /usr/bin/python3 -c "import sqlite3; print(*sqlite3.connect('$1').execute('$2'), end='')"; }
        mkdir mnt/d; sql mnt/d/db 'create table t as select 7'; touch mnt/d/f
        $BOOMFS snapshot create /d s --data data >/dev/null; s=d/.snapshot/s
        sql mnt/d/db 'drop table t'; sql guest/$s/db 'select * from t'
        flock mnt/$s/f sh -ec "flock -n guest/$s/f true || echo refused; flock -n guest/d/f echo live"
        flock guest/$s/f echo granted"#;
    assert_eq!(env.script(script)?.ok()?, "(7,)refused\nlive\ngranted\n");
    up.boomfs(&["snapshot", "delete", "/d", "s"])?;
    eventually(MINUTE, "the end of all lock delegations", || {
        let rows = up.boomfs(&["query", "--json", "? locks(F, S, D, L);"])?;
        ensure!(rows.trim().is_empty(), rows);
        Ok(())
    })?;
    guest.stop(MINUTE)?;
    up.stop()
}

#[test]
fn a_restricted_mount_unlocks_a_file_that_it_may_no_longer_read() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mut guest = mount_guest(&env, &up, &up.boomfs(&["token", "guest"])?)?;
    let script = "touch mnt/f; exec 7<guest/f; flock guest/f chmod 600 mnt/f; flock mnt/f true; flock 7 || echo refused";
    assert_eq!(env.sh(&env.path("."), script)?, "refused\n");
    let log = guest.stderr();
    ensure!(!log.iter().any(|line| line.contains("session")), "{log:#?}");
    guest.stop(MINUTE)?;
    up.stop()
}
