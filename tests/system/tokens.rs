//! Secrets that other users could read, in the arguments of a process or in its log.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Up, eventually};

#[test]
fn a_token_that_is_not_needed_is_spent() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let unused =
        || up.sh("boomfs query --format csv '? count<*> { token(Used: \"\") };' | tail -n 1");
    for role in ["mount", "admin", "gateway"] {
        up.sh(&format!(
            "t=$(boomfs token {role}); boomfs fs --token $t ls /; boomfs fs --token $t ls /"
        ))?;
        assert_eq!(unused()?, "0\n", "{role}");
    }
    let namenode = up.sh("boomfs query --format csv '? r(H) :- namenode(Host: H);' | tail -n 1")?;
    for _ in 0..2 {
        let token = up.boomfs(&["token", "datanode"])?;
        let args = [
            "datanode",
            "--data",
            "dn",
            "--listen",
            "127.0.0.1:0",
            "--namenodes",
            namenode.trim(),
            "--token",
            token.trim(),
        ];
        let mut datanode = env.start(&args)?;
        datanode.ready(MINUTE)?;
        eventually(MINUTE, "the token's use", || {
            ensure!(unused()? == "0\n");
            Ok(())
        })?;
        datanode.stop(MINUTE)?;
    }
    up.stop()
}

#[test]
fn up_prints_a_command_for_the_login_link_instead_of_the_token() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut up = Up::start(&env, &["--datanodes", "1", "--http", "127.0.0.1:0"])?;
    let token = std::fs::read_to_string(up.data.join("namenode/http/console.token"))?;
    let line = up
        .process
        .line(MINUTE, |line| line.contains("login link"))?;
    ensure!(
        ![up.process.stdout(), up.process.stderr()]
            .concat()
            .concat()
            .contains(token.trim())
    );
    let link = up.sh(line.split_once("run: ").unwrap_or_default().1)?;
    ensure!(
        link.starts_with("http://") && link.contains(&format!("/#token={}", token.trim())),
        "{link}"
    );
    up.stop()
}
