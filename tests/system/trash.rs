//! The trash, through mounts and the command line.

use crate::lab;
use anyhow::Result;
use boomfs_tests::{Fuse, Mounts, Tree, Up, differences, fuse};

/// Everything about a tree that a restore must bring back.
const DESCRIBE: &str = "find tree -printf '%p %y %m %U %G %n %T@ %l\\n' | LC_ALL=C sort | cat -v";

#[test]
fn a_removed_tree_is_restored_after_a_failover() -> Result<()> {
    if fuse()? == Fuse::Skip {
        return Ok(());
    }
    let lab = lab()?;
    let tree = Tree::generate(&lab.path("tree"), 120, 3)?;
    let mut mounts = Mounts::start(&lab, 3, 3)?;
    let namenodes = mounts.cluster.addrs().join(",");
    let boomfs = |args: &[&str]| {
        lab.boomfs(&[args, &["--namenodes", &namenodes]].concat())?
            .ok()
    };
    let [one, other] = mounts.files("");
    lab.sh(
        &tree.path,
        "echo x >linked; mkdir private; ln linked private/again; echo y >\"$(printf 'not\\377utf8')\"; chown -R 7:8 private",
    )?;
    boomfs(&["trash", "enable", "--keep", "1h"])?;

    // The files are deleted while their creation is still delegated.
    let copy = format!(
        "cp -a {} . && {DESCRIBE} && rm -rf tree",
        tree.path.display()
    );
    let before = lab.sh(&one, &copy)?;
    assert!(boomfs(&["trash", "ls", "/tree/private"])?.contains("/tree/private/again"));
    mounts.kill_leader()?;
    boomfs(&["trash", "restore", "/tree/private/again"])?;
    assert_eq!(
        lab.sh(&other, "find tree")?,
        "tree\ntree/private\ntree/private/again\n"
    );
    lab.sh(&other, "rm -r tree")?;
    boomfs(&["trash", "restore", "/tree"])?;
    assert_eq!(lab.sh(&other, "find tree -type f")?, "tree/private/again\n");

    lab.sh(&other, "rm -r tree")?;
    assert_eq!(lab.sh(&one, &copy)?, before);
    boomfs(&["trash", "restore", "/tree", "--to", "/moved"])?;
    lab.sh(&other, "mv moved tree")?;
    assert_eq!(lab.sh(&other, DESCRIBE)?, before);
    lab.boomfs(&[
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
    assert_eq!(lab.sh(&one, DESCRIBE)?, before);
    mounts.stop()
}

#[test]
fn versions_of_a_file_are_restored_without_overwriting() -> Result<()> {
    if fuse()? == Fuse::Skip {
        return Ok(());
    }
    let lab = lab()?;
    let up = Up::start(&lab, &[])?;
    let refusal = |args: &[&str]| format!("{:?}", up.boomfs(args));
    assert!(
        up.boomfs(&["trash", "ls"])?
            .contains("the trash is disabled")
    );
    up.boomfs(&["trash", "enable"])?;
    lab.sh(&up.mount, "echo 1 >f; sed -i s/1/2/ f; sed -i s/2/3/ f")?;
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
    assert_eq!(lab.sh(&up.mount, "cat first f")?, "1\n3\n");
    assert!(
        up.boomfs(&["trash", "status"])?
            .ends_with("entries: 1, size: 2 B\n")
    );
    up.boomfs(&["trash", "empty"])?;
    assert!(refusal(&["trash", "restore", "/f", "--to", "/second"]).contains("no matching entry"));
    up.stop()
}
