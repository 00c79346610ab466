//! Calls by path on names that another mount has replaced, renamed or removed.

use crate::kernel::mount_unseen_with;
use crate::{MINUTE, test_env};
use anyhow::Result;
use boomfs_tests::Up;
use std::fs;

/// S44. The scenarios are in `paths.c`.
#[test]
fn a_call_by_path_acts_on_the_file_that_has_the_name() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let top = env.path(".");
    fs::write(env.path("paths.c"), include_str!("paths.c"))?;
    env.sh(&top, "cc -o paths paths.c")?;
    let args = ["--datanodes", "1", "--partition", "/part"];
    let up = Up::start(&env, &[&args[..], &["-o", "attr_timeout=0"]].concat())?;
    let place = env.mountpoint("cached")?.display().to_string();
    let options = "attr_timeout=600,delegate=all";
    let mut cached = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    cached.ready(MINUTE)?;
    let _unseen = mount_unseen_with(&env, &["-o", "attr_timeout=600"])?;
    up.boomfs(&["trash", "enable", "--keep", "1h"])?;
    let script = "./paths $PWD/mnt/part $PWD/cached/part & first=$!
        mkdir mnt/d; ./paths $PWD/mnt/d $PWD/unseen/d unseen; wait $first";
    env.sh(&top, script)?;
    cached.stop(MINUTE)?;
    up.stop()
}
