//! Default clusters with TLS on the multi-host testbed, over limited links.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_drill::cluster::Cluster;
use boomfs_drill::hosts::{Links, PartialFault};
use boomfs_tests::{Process, TestEnv, Tree, differences, eventually};
use serde_json::Value;
use std::time::Duration;

const LINKS: Links = Links {
    rate: Some(100_000_000),
    round_trip: Duration::ZERO,
    loss: 0.0,
};

pub(crate) fn start(env: &TestEnv, datanodes: usize) -> Result<Cluster> {
    Cluster::start_with(&env.plan(3, datanodes), Some(LINKS))
}

/// Starts a `boomfs` command on a client's host.
fn start_on(env: &TestEnv, cluster: &mut Cluster, host: &str, args: &str) -> Result<Process> {
    let mut command = cluster.client_command(host)?;
    command.args(args.split(' ')).current_dir(env.path("."));
    Process::start(
        args,
        command.env("BOOMFS_NAMENODES", cluster.addrs().join(",")),
    )
}

/// Mounts on a new host, at the directory of the same name.
pub(crate) fn mount(env: &TestEnv, cluster: &mut Cluster, host: &str) -> Result<Process> {
    env.mountpoint(host)?;
    let mut mount = start_on(env, cluster, host, &format!("mount {host}"))?;
    mount.ready(MINUTE)?;
    Ok(mount)
}

fn boomfs(cluster: &Cluster, args: &str) -> Result<String> {
    cluster.shell(&format!("\"$BOOMFS\" {args}"))
}

fn status(cluster: &Cluster) -> Result<Value> {
    Ok(serde_json::from_str(&boomfs(
        cluster,
        "status --json || true",
    )?)?)
}

/// The index of the leader.
pub(crate) fn leader(cluster: &Cluster) -> Result<usize> {
    let id = status(cluster)?.get("leader").and_then(Value::as_u64);
    Ok(id.context("no leader")? as usize - 1)
}

fn wait_healthy(cluster: &Cluster) -> Result<()> {
    eventually(2 * MINUTE, "a healthy cluster", || {
        let status = status(cluster)?;
        ensure!(
            status.get("healthy") == Some(&Value::Bool(true)),
            "{status}"
        );
        Ok(())
    })
}

#[test]
fn a_tree_is_copied_intact_while_the_leader_is_killed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut cluster = start(&env, 3)?;
    // The project's own sources and fixtures, and a file that takes seconds.
    let project = env!("CARGO_MANIFEST_DIR");
    env.sh(&env.path("."), &format!(
        "mkdir tree; cp -a '{project}/tests' '{project}/docs' tree; head -c 40M /dev/urandom > tree/large"
    ))?;
    let mut writer = mount(&env, &mut cluster, "writer")?;
    let leader = leader(&cluster)?;
    let mut copy = Process::start("cp", &mut env.shell("cp -a tree writer && sync writer"))?;
    eventually(MINUTE, "the large file", || {
        Ok(env.path("writer/tree/large").metadata()?)
    })?;
    ensure!(copy.wait(Duration::ZERO).is_err(), "the copy has ended");
    cluster.kill_namenode(leader)?;
    ensure!(copy.wait(3 * MINUTE)?.success(), "{:?}", copy.stderr());
    writer.stop(MINUTE)?;
    let mut reader = mount(&env, &mut cluster, "reader")?;
    assert_eq!(
        differences(&env.path("tree"), &env.path("reader/tree"))?,
        [""; 0]
    );
    cluster.start_namenode(leader)?;
    wait_healthy(&cluster)?;
    reader.stop(MINUTE)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn repair_drain_backup_and_observers_work_over_limited_links() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut cluster = start(&env, 3)?;
    let tree = Tree::generate(&env.path("tree"), 100, 1)?;
    let mut writer = mount(&env, &mut cluster, "writer")?;
    env.sh(&env.path("."), "cp -a tree writer && sync writer")?;
    writer.stop(MINUTE)?;

    cluster.client_command("observer")?;
    let listen = cluster.testbed()?.address("observer")?;
    let mut observer = start_on(
        &env,
        &mut cluster,
        "observer",
        &format!("observer --listen {listen}:0"),
    )?;
    observer.ready(MINUTE)?;
    boomfs(&cluster, "view create usage_per_directory")?;
    ensure!(boomfs(&cluster, "query '? usage_per_directory(Path);'")?.contains("/tree"));
    observer.stop(MINUTE)?;
    boomfs(
        &cluster,
        &format!("backup '{}'", env.path("backup").display()),
    )?;

    // Afterward, the only replicas are those that the drain and the repair have made.
    cluster.add_datanode()?;
    let first = format!("{}:9000", cluster.testbed()?.address("datanode-1")?);
    let status = status(&cluster)?;
    let mut datanodes = status["datanodes"].as_array().into_iter().flatten();
    let first = &datanodes
        .find(|node| node["addr"] == first)
        .context("no DataNode")?["node"];
    boomfs(&cluster, &format!("datanode drain {first}"))?;
    cluster.add_datanode()?;
    (0..3).try_for_each(|at| cluster.kill_datanode(at))?;
    let last = cluster.testbed()?.address("datanode-5")?;
    let query = format!(
        "has(B) :- valid(B, N), node(N, _, \"{last}:9000\"); ? lacks(B) :- block(B), notin has(B);"
    );
    eventually(2 * MINUTE, "the repair", || {
        let other = boomfs(&cluster, &format!("query --json '{query}'"))?;
        ensure!(other.is_empty(), "{other}");
        Ok(())
    })?;
    cluster.kill_datanode(3)?;
    let mut reader = mount(&env, &mut cluster, "reader")?;
    assert_eq!(differences(&tree.path, &env.path("reader/tree"))?, [""; 0]);
    reader.stop(MINUTE)
}

#[test]
fn a_relayed_client_has_only_its_own_permissions() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut cluster = start(&env, 0)?;
    cluster.shell("\"$BOOMFS\" fs mkdir /open /closed && \"$BOOMFS\" fs chmod 777 /open")?;
    let token = boomfs(&cluster, "token user daemon")?;
    let as_user = |cluster: &mut Cluster, args: &[&str]| {
        let mut command = cluster.client_command("user")?;
        command.env("XDG_CONFIG_HOME", env.path("config-user"));
        command.args(["fs", "--namenodes", &cluster.addrs().join(",")]);
        anyhow::Ok(command.args(args).output()?)
    };
    ensure!(
        as_user(&mut cluster, &["--token", token.trim(), "ls", "/"])?
            .status
            .success()
    );
    let leader = format!("namenode-{}", leader(&cluster)? + 1);
    let _cut = cluster
        .testbed()?
        .inject(&PartialFault::Partition(leader, vec!["user".to_owned()]))?;
    let allowed = as_user(&mut cluster, &["mkdir", "/open/mine"])?;
    ensure!(allowed.status.success(), "{allowed:?}");
    let refused = String::from_utf8(as_user(&mut cluster, &["mkdir", "/closed/mine"])?.stderr)?;
    ensure!(
        refused.contains("no write and search permission"),
        "{refused}"
    );
    let owner = "query --json '? r(Uid) :- dentry(_, \"mine\", I), inode(I, Uid: Uid);'";
    assert_eq!(boomfs(&cluster, owner)?, r#"{"Uid":1}"#);
    Ok(())
}

/// Runs a drill with these faults in turn, and returns its progress messages.
fn drill(faults: &[&str], options: &str) -> Result<String> {
    let env = test_env()?;
    let lines = faults.iter().map(|fault| format!("1 {fault}\n"));
    std::fs::write(env.path("schedule"), lines.collect::<String>())?;
    let args = format!("drill --schedule schedule --clients 1 --pause 0.1 {options}");
    let outcome = env.boomfs(&args.split(' ').collect::<Vec<_>>())?;
    outcome.clone().ok().map(|_| outcome.stderr)
}

#[test]
fn hung_disks_are_detected_and_lose_nothing() -> Result<()> {
    require_fuse!();
    let said = drill(&["hang-leader-disk", "hang-datanode-disk"], "--mbit 100")?;
    ensure!(
        said.contains("became leader") && said.contains("reported as stalled"),
        "{said}"
    );
    Ok(())
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn partial_partitions_lose_nothing_on_links_with_loss() -> Result<()> {
    require_fuse!();
    let said = drill(
        &["cut-one-way", "cut-from-clients", "cut-from-datanodes"],
        "--loss 0.1",
    )?;
    ensure!(
        said.contains("a new client was served") && said.contains("became leader"),
        "{said}"
    );
    Ok(())
}
