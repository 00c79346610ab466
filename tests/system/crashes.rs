//! kill -9 of everything.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Tree, Up, address, differences};

/// S3.
#[test]
fn synced_files_survive_sigkill_of_all_processes() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let tree = Tree::generate(&env.path("tree"), 60, 3)?;
    let up = Up::start(&env, &[])?;
    env.sh(
        &up.mount,
        &format!(
            "cp -a {} . && find tree -type f -print0 | xargs -0 sync",
            tree.path.display()
        ),
    )?;
    let copy = up.mount.join("tree");
    up.kill()?;
    // Restarting clears the dead mount.
    let up = Up::start(&env, &[])?;
    assert_eq!(differences(&tree.path, &copy)?, Vec::<String>::new());
    // The recovered files are writable.
    assert_eq!(
        env.sh(
            &up.mount,
            "printf x > tree/new; cat tree/new; rm -rf tree; ls -A"
        )?,
        "x"
    );
    up.stop()
}

/// S3.
#[test]
fn synced_appends_survive_sigkill() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    for round in 1..=2u32 {
        let up = Up::start(&env, &[])?;
        let script = "for i in $(seq 20); do echo $1.$i >> log; sync log; done";
        env.sh(&up.mount, &script.replace("$1", &round.to_string()))?;
        up.kill()?;
    }
    let up = Up::start(&env, &[])?;
    let expected: String = (1..=2)
        .flat_map(|round| (1..=20).map(move |i| format!("{round}.{i}\n")))
        .collect();
    assert_eq!(std::fs::read_to_string(up.mount.join("log"))?, expected);
    up.stop()
}

#[test]
fn namenode_recovers_without_a_corrupt_checkpoint() -> Result<()> {
    let env = test_env()?;
    let data = env.path("namenode");
    let shown = data.display().to_string();
    env.boomfs(&["namenode", "format", "--data", &shown])?
        .ok()?;
    let args = ["namenode", "--data", &shown, "--listen", "127.0.0.1:0"];
    for name in ["/a", "/b", "/c"] {
        let mut namenode = env.start(&args)?;
        let addr = address(&namenode.ready(MINUTE)?)?;
        env.boomfs(&["fs", "--namenodes", &addr, "mkdir", name])?
            .ok()?;
        // A clean stop writes a checkpoint.
        namenode.stop(MINUTE)?;
    }
    for part in ["checkpoints", "local"] {
        let files = std::fs::read_dir(data.join(part))?;
        let files = files.map(|file| Ok(file?.path()));
        let newest = files.collect::<Result<Vec<_>>>()?.into_iter().max();
        let newest = newest.context("no checkpoint")?;
        let mut bytes = std::fs::read(&newest)?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&newest, bytes)?;
        let mut namenode = env.start(&args)?;
        let addr = address(&namenode.ready(MINUTE)?)?;
        let listed = env.boomfs(&["fs", "--namenodes", &addr, "ls", "/"])?.ok()?;
        ensure!(
            ["a", "b", "c"].iter().all(|name| listed.contains(name)),
            "{listed}"
        );
        ensure!(newest.with_extension("damaged").exists());
        let said = namenode.stderr().join("\n");
        ensure!(said.contains("the damaged checkpoint"), "{said}");
        namenode.kill()?;
    }
    Ok(())
}

#[test]
fn recover_does_not_skip_a_checkpoint_that_it_may_not_read() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    env.script("$BOOMFS namenode format --data nn")?.ok()?;
    env.start(&["namenode", "--data", "nn", "--listen", "127.0.0.1:0"])
        .and_then(|mut namenode| {
            namenode.ready(MINUTE)?;
            namenode.stop(MINUTE)
        })?;
    // Without these capabilities, root is subject to the mode.
    let ran = env.script(
        "chmod 0 nn/checkpoints/*; setpriv --bounding-set -dac_override,-dac_read_search $BOOMFS recover --data nn",
    )?;
    anyhow::ensure!(
        ran.code == Some(1) && ran.stderr.contains("Permission denied"),
        "{ran}"
    );
    Ok(())
}
