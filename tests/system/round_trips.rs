//! The requests that system calls cost in existing directories.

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
    // Cached names do not expire.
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
    let without_contents = [
        ("create_file $D/empty", [2, 1]),
        ("chmod_file $D/empty", [1, 0]),
        ("rename_file $D/empty $D/moved", [1, 1]),
        ("unlink_file $D/moved", [1, 0]),
    ];
    let with_contents = [
        // The first write reads the file's quota.
        ("write_file $D/full", [4, 2]),
        // After a file with contents, `Create` also allocates a block.
        ("write_file $D/next", [3, 1]),
        ("create_file $D/unused", [2, 1]),
    ];
    // The machine can add requests, but never save one: the client resends a command while the NameNode stalls, and the
    // kernel looks up a name that it has evicted. The cost of a call is therefore its minimum over several rounds.
    const ROUNDS: usize = 3;
    for costs in [&without_contents[..], &with_contents] {
        let mut least = vec![[u64::MAX; 3]; costs.len()];
        for round in 0..ROUNDS {
            for ((name, _), least) in costs.iter().zip(&mut least) {
                // After a change in a directory, the kernel may fetch its attributes for the next permission check.
                std::fs::metadata(&dir)?;
                let (before, received) = (requests(&up.mount)?, logged()?);
                call(&name.replace("$D/", &format!("$D/{round}")))?;
                let after = requests(&up.mount)?;
                *least = [
                    after[0] - before[0],
                    after[1] - before[1],
                    logged()? - received,
                ]
                .min(*least);
            }
        }
        for (&(name, [commands, reads]), least) in costs.iter().zip(least) {
            assert_eq!(least, [commands, reads, commands], "{name}");
        }
    }
    let blocks = up.boomfs(&["query", "--json", "? block(Block);"])?;
    assert_eq!(blocks.lines().count(), 2 * ROUNDS, "{blocks}");
    up.stop()
}

/// The kernel asks for the ACL of the mount's root in every path walk of a user who does not own it.
#[test]
fn a_cached_path_costs_another_user_no_read_request() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "-o", "attr_timeout=3600"])?;
    env.sh(&up.mount, "mkdir d")?;
    let [_, before] = requests(&up.mount)?;
    let as_user = "setpriv --reuid 4001 --regid 4001 --clear-groups";
    env.sh(
        &up.mount,
        &format!("{as_user} stat -c %i{}", " d".repeat(100)),
    )?;
    let reads = requests(&up.mount)?[1] - before;
    assert!(reads < 10, "{reads}");
    up.stop()
}

/// Creates 3 trees of 14 directories with 3 files each, on the first mount and in `local`.
const TREE: &str = "for r in mnt local; do mkdir -p $r/t; (cd $r/t
    for a in 1 2 3; do for b in $(seq 13); do mkdir -p $a/$b; touch $a/$b/f $a/$b/g $a/$b/h; done; done); done";
const DIRECTORIES: u64 = 43;

#[test]
fn a_walk_costs_one_read_request_per_directory() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "-o", "dirsync"])?;
    let sh = |script: &str| env.sh(&env.path("."), script);
    sh(TREE)?;
    let place = env.mountpoint("walker")?;
    // The kernel looks a directory up again after its mode has changed. The files need no lookup, because a change
    // leaves the prefetched attributes of the others in place.
    for (walk, each) in [("find walker/t -type f", 1), ("chmod -R g+w walker/t", 2)] {
        let (at, options) = (place.display().to_string(), "attr_timeout=3600");
        let mut walker = env.start(&["mount", &at, "--data", "data", "-o", options])?;
        walker.ready(MINUTE)?;
        let [_, before] = requests(&place)?;
        sh(walk)?;
        let reads = requests(&place)?[1] - before;
        assert!(reads <= each * DIRECTORIES + 5, "{walk}: {reads}");
        walker.stop(MINUTE)?;
    }
    up.stop()
}

#[test]
fn a_listing_from_a_delegation_shows_every_change() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "-o", "dirsync"])?;
    let sh = |script: &str| env.sh(&env.path("."), script);
    sh(TREE)?;
    let place = env.mountpoint("walker")?.display().to_string();
    let options = "attr_timeout=3600,delegate=all";
    let mut walker = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    walker.ready(MINUTE)?;
    let changes = [
        "chmod -R o-r .",
        "chmod 700 1/2 2/3/f",
        "echo text > 1/4/g; ln 1/4/g 3/4/link",
        "mkdir 1/5/new; rm 2/6/h",
        "mv 2/7 3/7/moved",
        "chown 7 3/8 3/8/f; truncate -s 9 3/8/g",
        "rm -r 1/9",
    ];
    for change in changes {
        let [expected, listed] = ["local", "walker"].map(|root| {
            let list = "find . -printf '%p %m %U %n' -type f -printf ' %s' , -printf '\\n' | sort";
            sh(&format!("cd {root}/t; {change}; {list}"))
        });
        assert_eq!(listed?, expected?, "{change}");
    }
    walker.stop(MINUTE)?;
    up.stop()
}

#[test]
fn lookups_stay_local_below_a_directory_that_has_left_the_cache() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    // A change of extended attributes evicts the directory.
    let up = Up::start(
        &env,
        &["--datanodes", "1", "-o", "attr_timeout=1,delegate=all"],
    )?;
    let script = "mkdir -p top/a/b; (cd top/a/b; touch $(seq 100)); sync .
        python3 -c 'import os; os.setxattr(\"top\", \"user.a\", b\"\")'; sleep 1.1";
    env.sh(&up.mount, script)?;
    let [_, before] = requests(&up.mount)?;
    env.sh(
        &up.mount,
        "cd top/a/b; ls -d $(seq 100); for n in $(seq 100); do test ! -e x$n; done",
    )?;
    let reads = requests(&up.mount)?[1] - before;
    assert!(reads < 50, "{reads}");
    up.stop()
}
