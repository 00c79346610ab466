//! The trash, through mounts and the command line.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Mounts, MultiProcess, Tree, Up, differences};

/// Everything about a tree that a restore must bring back.
const DESCRIBE: &str = "find tree -printf '%p %y %m %U %G %n %T@ %l\\n' | LC_ALL=C sort | cat -v";

#[test]
fn a_removed_tree_is_restored_after_a_failover() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let tree = Tree::generate(&env.path("tree"), 120, 3)?;
    let mut mounts = Mounts::start(&env, 3, 3)?;
    let namenodes = mounts.cluster.addrs().join(",");
    let boomfs = |args: &[&str]| {
        env.boomfs(&[args, &["--namenodes", &namenodes]].concat())?
            .ok()
    };
    let [one, other] = mounts.files("");
    env.sh(
        &tree.path,
        "echo x >linked; mkdir private; ln linked private/again; echo y >\"$(printf 'not\\377utf8')\"; chown -R 7:8 private",
    )?;
    boomfs(&["trash", "enable", "--keep", "1h"])?;

    // The files are deleted while their creation is still delegated.
    let copy = format!(
        "cp -a {} . && {DESCRIBE} && rm -rf tree",
        tree.path.display()
    );
    let before = env.sh(&one, &copy)?;
    assert!(boomfs(&["trash", "ls", "/tree/private"])?.contains("/tree/private/again"));
    mounts.kill_leader()?;
    boomfs(&["trash", "restore", "/tree/private/again"])?;
    assert_eq!(
        env.sh(&other, "find tree")?,
        "tree\ntree/private\ntree/private/again\n"
    );
    env.sh(&other, "rm -r tree")?;
    boomfs(&["trash", "restore", "/tree"])?;
    assert_eq!(env.sh(&other, "find tree -type f")?, "tree/private/again\n");

    env.sh(&other, "rm -r tree")?;
    assert_eq!(env.sh(&one, &copy)?, before);
    boomfs(&["trash", "restore", "/tree", "--to", "/moved"])?;
    env.sh(&other, "mv moved tree")?;
    assert_eq!(env.sh(&other, DESCRIBE)?, before);
    env.boomfs(&[
        "fs",
        "--namenodes",
        &namenodes,
        "rm",
        "-r",
        "--background",
        "/tree",
    ])?
    .ok()?;
    boomfs(&["trash", "restore", "/tree"])?;
    assert_eq!(differences(&tree.path, &one.join("tree"))?, [""; 0]);
    assert_eq!(env.sh(&one, DESCRIBE)?, before);
    mounts.stop()
}

#[test]
fn versions_of_a_file_are_restored_without_overwriting() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    let refusal = |args: &[&str]| format!("{:?}", up.boomfs(args));
    assert!(
        up.boomfs(&["trash", "ls"])?
            .contains("the trash is disabled")
    );
    up.boomfs(&["trash", "enable"])?;
    env.sh(&up.mount, "echo 1 >f; sed -i s/1/2/ f; sed -i s/2/3/ f")?;
    assert!(refusal(&["trash", "restore", "/f"]).contains("use --to"));
    assert!(refusal(&["trash", "restore", "/g"]).contains("no matching entry"));
    let listed = up.boomfs(&["trash", "ls", "--json"])?;
    let first: serde_json::Value = serde_json::from_str(listed.lines().next().unwrap_or_default())?;
    up.boomfs(&[
        "trash",
        "restore",
        "/f",
        "--id",
        &first["id"].to_string(),
        "--to",
        "/first",
    ])?;
    assert_eq!(env.sh(&up.mount, "cat first f")?, "1\n3\n");
    assert!(
        up.boomfs(&["trash", "status"])?
            .ends_with("entries: 1, size: 2 B\n")
    );
    up.boomfs(&["trash", "empty"])?;
    assert!(refusal(&["trash", "restore", "/f", "--to", "/second"]).contains("no matching entry"));
    up.stop()
}

#[test]
fn entries_are_restored_across_partitions_and_removed_directories() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    up.boomfs(&["trash", "enable"])?;
    env.sh(
        &up.mount,
        "mkdir -p old/sub logs/tree/private; echo old >old/sub/f; cd logs/tree
        echo x >linked; ln linked private/again; ln -s linked symlink; mkfifo fifo
        echo y | dd of=sparse bs=1M seek=3 status=none; truncate -s 5M sparse
        chown -R 7:8 private; chmod 2750 private; chmod 4711 linked",
    )?;
    for name in ["logs/tree/private", "logs/tree/sparse"] {
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(up.mount.join(name), "user.note", b"\xff", flags)?;
    }
    let describe = format!("{DESCRIBE}; cat tree/linked tree/sparse | cksum");
    let before = env.sh(&up.mount.join("logs"), &describe)?;
    env.sh(&up.mount, "rm -r logs/tree old/sub/f")?;
    up.stop()?;

    let up = Up::start(&env, &["--partition", "/logs"])?;
    ensure!(
        up.boomfs(&["trash", "ls", "/logs/tree"])?
            .contains("/logs/tree/private/again")
    );
    ensure!(
        up.boomfs(&["trash", "restore", "/logs"])?
            .contains("another partition: 7")
    );
    assert_eq!(env.sh(&up.mount.join("logs"), &describe)?, before);
    for name in ["logs/tree/private", "logs/tree/sparse"] {
        let mut value = [0];
        rustix::fs::getxattr(up.mount.join(name), "user.note", &mut value[..])?;
        assert_eq!(value, [0xff]);
    }
    env.sh(&up.mount, "echo new >logs/tree/new; rm logs/tree/new")?;
    up.boomfs(&["trash", "restore", "/logs/tree/new", "--to", "/new"])?;

    up.boomfs(&["trash", "disable"])?;
    env.sh(&up.mount, "rm -r old")?;
    up.boomfs(&["trash", "restore", "/old/sub/f"])?;
    up.boomfs(&["trash", "enable"])?;
    assert_eq!(
        env.sh(&up.mount, "cat new old/sub/f; rm old/sub/f")?,
        "new\nold\n"
    );
    // The directories above this entry are not deleted.
    up.boomfs(&["trash", "restore", "/old", "--to", "/beside"])?;
    assert_eq!(env.sh(&up.mount, "cat beside/sub/f")?, "old\n");
    up.stop()
}

#[test]
fn commands_name_the_trash_when_its_blocks_are_the_problem() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let parts = MultiProcess::start(&env, 1)?;
    let boomfs = |args: &[&str]| env.boomfs(&[args, &["--namenodes", &parts.address]].concat());
    let verdict = |text: &str| {
        let has = |status: &serde_json::Value| status["verdict"].to_string().contains(text);
        parts.wait_status(MINUTE, has)
    };
    boomfs(&["trash", "enable"])?.ok()?;
    env.sh(&parts.mountpoint, "echo data >f; sync f; rm f")?;
    let node =
        verdict("the trash have 1 of the under-replicated")?["datanodes"][0]["node"].to_string();
    let drain = boomfs(&["datanode", "drain", &node])?;
    ensure!(
        drain
            .stderr
            .contains("the trash holds 5 B, including 1 replica"),
        "{drain}"
    );
    ensure!(boomfs(&["status"])?.ok()?.contains("hint: the trash holds"));
    boomfs(&["datanode", "remove", &node, "--force"])?.ok()?;
    verdict("the trash have 1 of the blocks without a live replica")?;
    ensure!(boomfs(&["fsck"])?.ok()?.contains("/f is in the trash"));
    Ok(())
}
