//! The requests that a system call costs in a directory that is not delegated.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_fuse_mount::Call;
use boomfs_tests::{Up, eventually};
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

type SystemCall<'a> = &'a dyn Fn() -> io::Result<()>;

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
    let [first, empty, full, next, unused, moved] =
        ["first", "empty", "full", "next", "unused", "moved"]
            .map(|name| up.mount.join("d").join(name));
    // This caches the directory. A rename costs more while files with contents are unsynced, so writes come last.
    File::create_new(&first)?;
    let logged = || -> Result<u64> {
        let row = up.boomfs(&["query", "--json", "? r(N) :- sys_counter(\"commands\", N);"])?;
        Ok(serde_json::from_str::<Value>(&row)?["N"].as_u64().unwrap())
    };
    let calls: [(&str, SystemCall<'_>, [u64; 2]); 7] = [
        ("create", &|| File::create_new(&empty).map(drop), [2, 2]),
        (
            "chmod",
            &|| fs::set_permissions(&empty, Permissions::from_mode(0o600)),
            [1, 1],
        ),
        ("rename", &|| fs::rename(&empty, &moved), [1, 2]),
        ("unlink", &|| fs::remove_file(&moved), [1, 1]),
        ("write", &|| fs::write(&full, [1; 4096]), [4, 2]),
        // After a file with contents, `Create` also allocates a block.
        ("next write", &|| fs::write(&next, [1; 4096]), [3, 2]),
        (
            "next create",
            &|| File::create_new(&unused).map(drop),
            [2, 2],
        ),
    ];
    for (name, call, expected) in calls {
        let (before, received) = (requests(&up.mount)?, logged()?);
        call()?;
        let after = requests(&up.mount)?;
        assert_eq!([0, 1].map(|at| after[at] - before[at]), expected, "{name}");
        assert_eq!(logged()? - received, expected[0], "{name}");
    }
    let blocks = up.boomfs(&["query", "--json", "? block(Block);"])?;
    assert_eq!(blocks.lines().count(), 2, "{blocks}");
    up.stop()
}
