//! The last read times that mounts and commands report.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Up, eventually};

const TREE: &str = "
    for d in cold read cached command p/read backup synced; do mkdir $d; head -c 9000 /dev/zero >$d/f; done
    mkdir empty; : >empty/f; sync */f p/*/f; touch -d '90 days ago' */f p/*/f";

/// Waits until the result of a query has these lines.
fn await_rows(up: &Up, query: &str, expected: &str) -> Result<()> {
    eventually(MINUTE, query, || {
        let rows = up.sh(&format!(
            "boomfs query --format csv '{query}' | tail -n +2 | xargs"
        ))?;
        ensure!(rows.trim() == expected, "{rows}");
        Ok(())
    })
}

#[test]
fn reads_are_recorded_and_leave_atime_alone() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--partition", "/p"])?;
    up.sh(TREE)?;
    let atimes = up.sh("stat -c %X */f")?;
    up.sh(
        "dd if=backup/f iflag=noatime of=/dev/null; sync synced/f; boomfs fs cat /command/f
        dd if=read/f iflag=direct bs=4096 of=/dev/null; cat cached/f empty/f p/read/f",
    )?;
    let read = "? r(Dir) :- entry(Parent: Dir, ReadTime: T), T > now() - 1h;";
    await_rows(&up, read, "/backup /cached /command /empty /p/read /read")?;
    let unused =
        "? r(Dir) :- entry(Kind: file, Parent: Dir, LastUse: T), T > now() - 1h, T % 1d != 1d - 1;";
    await_rows(&up, unused, "/cold /synced")?;
    // Old modification times make no file cold.
    up.sh("boomfs view create cold_data")?;
    await_rows(&up, "? r(N) :- N := count<*> { cold_data(_) };", "0")?;
    let stored = "boomfs query --format csv '? r(P, T / 1s) :- entry(P, Kind: file, Atime: T), !starts_with(P, \"/p/\");'";
    assert_eq!(
        up.sh(&format!("{stored} | tail -n +2 | cut -d, -f2"))?,
        atimes
    );
    up.stop()
}

#[test]
fn a_mount_with_relatime_updates_atime() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--partition", "/p", "-o", "relatime"])?;
    up.sh(TREE)?;
    up.sh("dd if=backup/f iflag=noatime of=/dev/null; cat read/f cached/f; touch -a -d '80 days ago' cached/f; cat p/read/f")?;
    let read = "allow_error(\"atime\"); ? r(Dir) :- entry(Kind: file, Parent: Dir, Atime: T), T > now() - 1h;";
    await_rows(&up, read, "/p/read /read")?;
    eventually(MINUTE, "stat", || {
        ensure!(up.sh("find . -type f -amin -60 | sort")? == "./p/read/f\n./read/f\n");
        Ok(())
    })?;
    up.stop()
}
