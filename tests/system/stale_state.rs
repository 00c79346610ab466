//! The kernel's caches after another mount has made a change. The scenarios are in `stale_state.c`.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Mounts, Up, eventually};
use std::fs;

/// Runs a case with a second mount whose caches do not expire.
fn run(case: &str) -> Result<()> {
    let env = test_env()?;
    let sh = |script: &str| env.sh(&env.path("."), script);
    fs::write(env.path("stale_state.c"), include_str!("stale_state.c"))?;
    sh("chmod 755 .; cc -o stale_state stale_state.c")?;
    let up = Up::start(&env, &["--datanodes", "1", "-o", "attr_timeout=0,dirsync"])?;
    let place = env.mountpoint("cached")?.display().to_string();
    let options = "attr_timeout=600,allow_other";
    let mut cached = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    cached.ready(MINUTE)?;
    sh(&format!("./stale_state {case} $PWD/mnt $PWD/cached"))?;
    cached.stop(MINUTE)?;
    up.stop()
}

/// S44.
#[test]
fn an_unrecognized_call_acts_on_the_directory_that_has_the_name() -> Result<()> {
    require_fuse!();
    run("unknown")
}

/// S17, S23.
#[test]
fn a_deleted_file_is_freed_although_the_kernel_has_cached_an_earlier_name() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let sh = |script: &str| env.sh(&env.path("."), script);
    let await_files = |count: u64| {
        eventually(MINUTE, "the removal of inodes", || {
            let space = rustix::fs::statvfs(mounts.place(0)?)?;
            let files = space.f_files - space.f_ffree - 1;
            ensure!(files == count, "{files} files");
            Ok(())
        })
    };
    sh("for f in removed replaced linked open; do echo $f >mount-0/$f; cat mount-1/$f; done")?;
    let open = fs::File::open(env.path("mount-1/open"))?;
    sh("cd mount-0; for f in removed replaced open; do mv $f $f.1; done; ln linked linked.1; rm linked
        cd ../mount-1; echo new >new; mv new replaced.1; rm removed.1 linked.1 open.1")?;
    await_files(2)?;
    assert_eq!(std::io::read_to_string(open)?, "open\n");
    await_files(1)?;
    mounts.stop()
}

/// S21, S34.
#[test]
fn an_open_is_checked_against_the_current_permissions() -> Result<()> {
    require_fuse!();
    run("permissions")
}

/// S14.
#[test]
fn a_store_to_a_mapping_keeps_the_writes_of_another_mount() -> Result<()> {
    require_fuse!();
    run("mappings")
}
