//! The main paths of features whose other tests are in `tests/system`.

use crate::test_env;
use anyhow::Result;
use boomfs_tests::{Fuse, Up, fuse};

#[test]
fn clients_lose_nothing_when_the_leader_is_killed() -> Result<()> {
    let env = test_env()?;
    let mut drill = vec![
        "drill",
        "kill-leader",
        "--rounds=2",
        "--data=drill",
        "--json=report",
    ];
    drill.extend((fuse()? == Fuse::Works).then_some("--mount"));
    env.boomfs(&drill)?.ok()?;
    let report: serde_json::Value = serde_json::from_slice(&std::fs::read(env.path("report"))?)?;
    assert_eq!(report["failover"]["count"], 2);
    Ok(())
}

#[test]
fn a_query_and_a_view_cover_two_partitions() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--partition", "/logs"])?;
    env.sh(&up.mount, "printf abc >a; printf defg >logs/b")?;
    up.boomfs(&["view", "create", "usage_per_user"])?;
    for query in [
        "? r(Bytes: sum<S>) :- file(_, _, S);",
        "? r(Bytes) :- usage_per_user(0, 2, Bytes);",
    ] {
        assert_eq!(up.boomfs(&["query", "--json", query])?, "{\"Bytes\":7}\n");
    }
    up.stop()
}

#[test]
fn a_snapshot_restores_its_tree() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    env.sh(&up.mount, "mkdir d; echo 1 >d/changed; echo 2 >d/removed")?;
    up.boomfs(&["snapshot", "create", "/d", "before"])?;
    env.sh(
        &up.mount,
        "echo 3 >d/changed; rm d/removed; echo 4 >d/added",
    )?;
    up.boomfs(&["snapshot", "restore", "/d", "before"])?;
    assert_eq!(
        env.sh(&up.mount, "grep . d/*")?,
        "d/changed:1\nd/removed:2\n"
    );
    up.stop()
}
