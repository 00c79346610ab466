//! The kernel's caches after another mount has made a change. The scenarios are in `stale_state.c`.

use crate::{MINUTE, test_env};
use anyhow::Result;
use boomfs_tests::Up;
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
