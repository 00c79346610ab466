//! The mount's own revalidation of names is invisible to programs.

use crate::kernel::mount_unseen;
use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Mounts, Up, eventually};
use std::fs::{self, File};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// S25.
#[test]
fn a_lock_shows_changed_names_and_keeps_nested_mounts() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    mounts.add(&["-o", "attr_timeout=600"])?;
    // Names are handled differently by their age, and by their number in a directory.
    let script = r#"unshare --mount sh -euc 'top=$PWD
        for case in "0 1" "0 9" "2.1 9"; do set -- $case; here=$top/mount-2/$1-$2; there=$top/mount-0/$1-$2
            mkdir -p $there/same/nested $there/changed; cd $there
            for n in $(seq $2); do touch changed/$n same/$n; done
            cd $here/same; mount -t tmpfs nested nested; touch nested/kept; ls -l . ../changed >/dev/null
            flock $here/first true; stat 1 >/dev/null; sleep $1
            rm $there/changed/1; echo text >$there/same/1
            flock $here/second true
            test ! -e ../changed/1; stat -c %s 1; ls $here/same/nested; test "$(/bin/pwd)" = $here/same
        done'"#;
    assert_eq!(env.sh(&env.path("."), script)?, "5\nkept\n".repeat(3));
    mounts.stop()
}

/// S28.
#[test]
fn a_lookup_that_times_out_keeps_nested_mounts() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    mounts.add(&["--timeout", "4", "-o", "attr_timeout=600,dirsync"])?;
    let namenode = mounts.cluster.pids()[0];
    // The kernel looks up a name that is to be created even if it is cached.
    let script = format!(
        "unshare --mount sh -euc 'mkdir d; mv d e; mount -t tmpfs nested e; touch e/kept
        kill -STOP {namenode}; sleep 1; ! mkdir e 2>/dev/null; kill -CONT {namenode}; ls e'"
    );
    assert_eq!(env.sh(mounts.place(2)?, &script)?, "kept\n");
    mounts.stop()
}

/// S28.
#[test]
fn a_lookup_that_times_out_keeps_bound_files_and_fails_for_other_files() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    mounts.add(&["--timeout", "3", "-o", "attr_timeout=5,dirsync"])?;
    let namenode = mounts.cluster.pids()[0];
    // The names expire before the directory's attributes. The outage ends just after the lookups have timed out.
    let script = format!(
        "unshare --mount sh -euc 'echo bound >../bound; echo hidden >e; mv e f; mount --bind ../bound f
        exec 7>g; mv ../mount-0/g ../mount-0/h; sleep 5.5; stat --cached=never . >/dev/null; echo buffered >&7
        kill -STOP {namenode}; sleep 1; (stat g 2>&1 | grep -o timed.out >../stat) & sleep 0.5
        cat f || true; kill -CONT {namenode}; wait; echo more >&7; cat ../stat f h'"
    );
    assert_eq!(
        env.sh(mounts.place(2)?, &script)?,
        "bound\ntimed out\nbound\nbuffered\nmore\n"
    );
    mounts.stop()
}

/// S17.
#[test]
fn a_bound_file_outlives_its_name_until_it_is_unmounted() -> Result<()> {
    require_fuse!();
    replace_and_remove_bound_files("attr_timeout=1")?;
    replace_and_remove_bound_files("attr_timeout=0")
}

fn replace_and_remove_bound_files(option: &str) -> Result<()> {
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "-o", option])?;
    let sh = |script| env.sh(&env.path("."), script);
    let await_inodes = |count| {
        eventually(MINUTE, "the removal of inodes", || {
            let space = rustix::fs::statvfs(&up.mount)?;
            ensure!(space.f_files - space.f_ffree == count);
            Ok(())
        })
    };
    for name in ["a", "b"] {
        env.watch_mount(&env.path(name));
    }
    sh(
        "for n in a b; do echo $n >mnt/$n; touch $n; mount --bind mnt/$n $n; done
        sed -i s/a/new/ mnt/a; rm mnt/b; touch mnt/unbound; rm mnt/unbound",
    )?;
    await_inodes(4)?;
    assert_eq!(
        sh("echo more >>b; cat a b mnt/a; umount a b")?,
        "a\nb\nmore\nnew\n"
    );
    await_inodes(2)?;
    up.stop()
}

/// S29.
#[test]
fn opening_a_file_that_keeps_being_removed_or_replaced_never_fails() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let _unseen = mount_unseen(&env)?;
    for (changer, opener) in [("mnt", "unseen"), ("unseen", "mnt")] {
        let [log, new] = ["log", "new"].map(|name| env.path(changer).join(name));
        let is_over = AtomicBool::new(false);
        let append = |mount| {
            while !is_over.load(Ordering::Relaxed) {
                let mut file = File::options()
                    .append(true)
                    .create(true)
                    .open(env.path(mount).join("log"))?;
                file.write_all(b"line\n")?;
            }
            std::io::Result::Ok(())
        };
        thread::scope(|scope| {
            let writers =
                [opener, opener, opener, changer].map(|mount| scope.spawn(move || append(mount)));
            let changed = (0..200).try_for_each(|_| {
                File::create(&new)?;
                fs::rename(&new, &log)?;
                fs::remove_file(&log)
            });
            is_over.store(true, Ordering::Relaxed);
            let results = writers.map(|writer| writer.join());
            ensure!(
                results.iter().all(|result| matches!(result, Ok(Ok(())))),
                "{opener}: {results:?}"
            );
            Ok(changed?)
        })?;
    }
    up.stop()
}

/// The invalidation waits for a page lock, which a read holds while the DataNode is paused.
#[test]
fn a_mount_that_is_killed_during_an_invalidation_releases_its_callers() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    let sh = |script: &str| env.sh(&env.path("."), script);
    sh("head -c 2M /dev/urandom >mount-0/f; sync mount-0/f")?;
    mounts.cluster.pause_datanode(0, true)?;
    let [supervisor, worker] = mounts.pids(1)?;
    let script = format!(
        "await_page() {{ until grep -qsE 'folio|page' /proc/$1/task/*/wchan; do sleep 0.1; done; }}
        exec 7<mount-1/f; cat <&7 >/dev/null & reader=$!
        await_page $reader; truncate -s 1M mount-0/f
        flock 7 & exec 7<&-
        await_page {worker}; kill -9 {supervisor}; wait $reader || echo failed; wait"
    );
    assert_eq!(sh(&script)?, "failed\n");
    mounts.kill(1)?;
    mounts.stop()
}
