//! Whole trees copied in and out.

use crate::test_env;
use anyhow::Result;
use boomfs_tests::{Tree, Up, differences};

#[test]
fn a_copied_tree_is_identical_and_survives_a_restart() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let tree = Tree::generate(&env.path("tree"), 300, 1)?;
    let up = Up::start(&env, &[])?;
    let copy = up.mount.join("tree");
    env.sh(&up.mount, &format!("cp -a {} .", tree.path.display()))?;
    assert_eq!(differences(&tree.path, &copy)?, Vec::<String>::new());
    env.sh(
        &up.mount,
        &format!("diff -r --no-dereference {} tree", tree.path.display()),
    )?;
    up.stop()?;
    let up = Up::start(&env, &[])?;
    assert_eq!(differences(&tree.path, &copy)?, Vec::<String>::new());
    let left = env.sh(&up.mount, "mv tree moved; tar cf - moved | tar xf - --one-top-level=again; diff -r --no-dereference moved again/moved; rm -rf moved again; ls -A")?;
    assert_eq!(left, "");
    up.stop()
}

#[test]
fn put_and_get_preserve_a_tree_and_do_not_overwrite_by_default() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let tree = Tree::generate(&env.path("tree"), 60, 2)?;
    std::fs::write(tree.path.join("plain0"), "there")?;
    let back = env.path("back").display().to_string();
    let here = tree.path.display().to_string();
    let up = Up::start(&env, &[])?;
    up.boomfs(&["fs", "put", "-rp", &here, "/copy"])?;
    assert_eq!(
        differences(&tree.path, &up.mount.join("copy"))?,
        Vec::<String>::new()
    );
    up.boomfs(&["fs", "get", "-rp", "/copy", &back])?;
    assert_eq!(
        differences(&tree.path, &env.path("back"))?,
        Vec::<String>::new()
    );
    let refused = up.boomfs(&["fs", "put", &format!("{here}/plain0"), "/copy/plain0"]);
    assert!(
        format!("{refused:?}").contains("use -f to overwrite it"),
        "{refused:?}"
    );
    up.stop()
}
