//! `boomfs datanode recover`.

use crate::placement::{datanode, namenode};
use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::eventually;

#[test]
fn a_trimmed_replica_is_recovered_when_the_other_is_lost() -> Result<()> {
    let env = test_env()?;
    let (_namenode, address) = namenode(&env)?;
    let names = ["dn1", "dn2"];
    let start = |name: &&str| datanode(&env, name, "h", "r", &address);
    let mut nodes = names.iter().map(start).collect::<Result<Vec<_>>>()?;
    let boomfs = |args: &[&str]| {
        let (command, rest) = args.split_at(if args[0] == "datanode" { 2 } else { 1 });
        env.boomfs(&[command, &["--namenodes", &address], rest].concat())
    };
    let content = env.sh(&env.path("."), "seq 50000 | tee content")?;
    boomfs(&["fs", "put", "--quiet", "content", "/file"])?.ok()?;
    assert_eq!(
        boomfs(&["datanode", "recover"])?.ok()?,
        "no block is missing\n"
    );
    boomfs(&["fs", "setrep", "1", "/file"])?.ok()?;
    let (trimmed, deleted) = eventually(MINUTE, "a deleted replica", || {
        let found = env.sh(&env.path("."), "ls dn?/trash/*")?;
        Ok((
            usize::from(found.starts_with("dn2")),
            env.path(found.trim()),
        ))
    })?;
    nodes.remove(1 - trimmed).stop(MINUTE)?;
    eventually(MINUTE, "the missing block", || {
        ensure!(boomfs(&["fsck"])?.code == Some(1));
        Ok(())
    })?;

    let intact = std::fs::read(&deleted)?;
    let mut corrupt = intact.clone();
    corrupt[intact.len() - 20_000] ^= 1;
    std::fs::write(&deleted, corrupt)?;
    let ran = boomfs(&["datanode", "recover"])?;
    ensure!(
        ran.code == Some(1) && ran.stderr.contains("checksum"),
        "{ran}"
    );

    std::fs::write(&deleted, intact)?;
    let ran = boomfs(&["datanode", "recover"])?;
    assert_eq!(ran.ok()?, "recovered 1 of 1 missing block(s)\n");
    nodes.remove(0).stop(MINUTE)?;
    let _restarted = start(&names[trimmed])?;
    ensure!(boomfs(&["fs", "cat", "/file"])?.ok()? == content);
    Ok(())
}
