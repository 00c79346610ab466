//! The requests that a system call costs in a directory that is not delegated.

use crate::kernel::build_calls;
use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_fuse_mount::Call;
use boomfs_tests::{Up, eventually};
use serde_json::Value;
use std::path::Path;

/// The commands and read requests that a mount has sent, once it has finished its work.
fn requests(mount: &Path) -> Result<[u64; 2]> {
    eventually(MINUTE, "an idle mount", || {
        let stats = boomfs_fuse_mount::stats(mount)?;
        let begun = |call| stats.calls.get(&call).map_or(0, |calls| calls.begun);
        let released = stats.calls.get(&Call::Release);
        let released = released.map_or(0, |calls| calls.answered());
        ensure!(released == begun(Call::Create), "a file is still open");
        ensure!(stats.traffic.undecided == 0, "a command is in flight");
        Ok([stats.traffic.commands, stats.traffic.questions])
    })
}

#[test]
fn system_calls_cost_a_fixed_number_of_commands_and_read_requests() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    // Cached names do not expire, so the counts do not depend on timing.
    let up = Up::start(&env, &["--namenodes", "1", "-o", "attr_timeout=3600"])?;
    up.boomfs(&["fs", "mkdir", "/d"])?;
    // In a process of its own: another test's child would inherit an open file, and its flush would repeat a commit.
    build_calls(&env)?;
    let dir = up.mount.join("d");
    let call = |arguments: &str| {
        let script = format!("D='{}'; ./calls {arguments}", dir.display());
        env.sh(&env.path("."), &script)
    };
    // This caches the directory. A rename costs more while files with contents are unsynced, so writes come last.
    call("create_file $D/first")?;
    let logged = || -> Result<u64> {
        let row = up.boomfs(&["query", "--json", "? r(N) :- sys_counter(\"commands\", N);"])?;
        Ok(serde_json::from_str::<Value>(&row)?["N"].as_u64().unwrap())
    };
    let costs = [
        ("create_file $D/empty", [2, 1]),
        ("chmod_file $D/empty", [1, 0]),
        ("rename_file $D/empty $D/moved", [1, 1]),
        ("unlink_file $D/moved", [1, 0]),
        ("write_file $D/full", [4, 1]),
        // After a file with contents, `Create` also allocates a block.
        ("write_file $D/next", [3, 1]),
        ("create_file $D/unused", [2, 1]),
    ];
    for (name, expected) in costs {
        let (before, received) = (requests(&up.mount)?, logged()?);
        call(name)?;
        let after = requests(&up.mount)?;
        assert_eq!([0, 1].map(|at| after[at] - before[at]), expected, "{name}");
        assert_eq!(logged()? - received, expected[0], "{name}");
    }
    let blocks = up.boomfs(&["query", "--json", "? block(Block);"])?;
    assert_eq!(blocks.lines().count(), 2, "{blocks}");
    up.stop()
}
