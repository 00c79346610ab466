//! A partitioned namespace, through a mount and the command line.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_drill::cluster::Cluster;
use boomfs_tests::{Port, Tree, Up, differences, eventually};
use serde_json::Value;

const TWO: [&str; 4] = ["--partition", "/a", "--partition", "/deep/b"];

fn refusal<T>(result: Result<T>) -> String {
    result
        .err()
        .map_or_else(|| "no refusal".to_owned(), |why| format!("{why:#}"))
}

#[test]
fn programs_see_one_tree() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let tree = Tree::generate(&env.path("tree"), 60, 3)?;
    let up = Up::start(&env, &TWO)?;
    let source = tree.path.display();
    env.sh(
        &up.mount,
        &format!("cp -a {source} a/ && cp -a a/tree . && mv a/tree deep/b/ && sync deep"),
    )?;
    env.sh(&up.mount, "head -c 3000000 /dev/urandom >a/big; cp a/big deep/b/big; cmp a/big deep/b/big; sync a/big")?;
    assert_eq!(
        env.sh(
            &up.mount,
            "chmod 710 a; ls -l | grep ' a$' | cut -c1-10; cd deep/b; cd -P ../../a; ls"
        )?,
        "drwx--x---\nbig\n"
    );
    for (script, error) in [
        ("ln a/big big", "cross-device"),
        ("mv deep other", "busy"),
        ("rm a/big; rmdir a", "busy"),
    ] {
        let refusal = refusal(env.sh(&up.mount, script));
        ensure!(refusal.contains(error), "{refusal}");
    }
    up.kill()?;

    let up = Up::start(&env, &[])?;
    assert_eq!(
        differences(&tree.path, &up.mount.join("deep/b/tree"))?,
        [""; 0]
    );
    assert_eq!(differences(&tree.path, &up.mount.join("tree"))?, [""; 0]);
    env.sh(&up.mount, "echo text >deep/b/f; ln -s /deep/b/f a/link")?;
    assert_eq!(up.boomfs(&["fs", "cat", "/a/link"])?, "text\n");
    let files = up.boomfs(&[
        "query",
        "--json",
        "--per-partition",
        "? paths(Path) :- file(Path, _, _);",
    ])?;
    assert_eq!(
        format!("{}\n", files.lines().count()),
        env.sh(&up.mount, "find . -type f -printf '\\n' | wc -l")?
    );
    ensure!(
        files
            .lines()
            .any(|line| line == r#"{"Partition":"/deep/b","Path":"/deep/b/f"}"#),
        "{files}"
    );
    let status = up.status()?;
    assert_eq!(
        (&status["verdict"], &status["partitions"][2]["path"]),
        (&"healthy".into(), &"/deep/b".into())
    );
    up.boomfs(&["fsck", "--strict"])?;
    up.stop()
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn administration_covers_every_partition() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(
        &env,
        &[
            "--partition",
            "/a",
            "--datanodes",
            "3",
            "--replication",
            "2",
        ],
    )?;
    up.boomfs(&["trash", "enable"])?;
    env.sh(
        &up.mount,
        "for n in $(seq 12); do echo $n >f$n; echo $n >a/f$n; done; mkdir a/q; rm f1 a/f1",
    )?;
    assert_eq!(up.boomfs(&["trash", "ls", "--json"])?.lines().count(), 2);
    up.boomfs(&["trash", "restore", "/a/f1"])?;
    up.boomfs(&["quota", "/a/q", "--max-files", "5"])?;
    ensure!(up.boomfs(&["quota"])?.contains("/a/q"));
    ensure!(
        refusal(up.boomfs(&["quota", "/", "--max-files", "99"])).contains("cannot span partitions")
    );

    let node = up.status()?["datanodes"][0]["node"].to_string();
    up.boomfs(&["datanode", "drain", &node])?;
    assert_eq!(up.status()?["datanodes"][0]["blocks"], 0);

    up.boomfs(&["backup", "backup"])?;
    env.script(
        "cp backup root; rm backup.1
        $BOOMFS backup backup --force --partition /a --data data
        cmp backup root",
    )?
    .ok()?;
    let swapped = up.boomfs(&["backup", "backup.1", "--force", "--partition", "/"]);
    ensure!(refusal(swapped).contains("another cluster or partition"));
    env.sh(
        &up.mount,
        "echo later >a/later; echo later >later; sync later a/later",
    )?;
    up.stop()?;
    let refuses = |args: &str, why: &str| {
        let refusal = refusal(env.script(&format!("$BOOMFS restore {args}"))?.ok());
        ensure!(refusal.contains(why), "{args}: {refusal}");
        Ok(())
    };
    refuses("backup.1 --data data --replace", "nothing was changed")?;
    std::fs::remove_dir_all(env.path("data/partition-1"))?;
    refuses(
        "backup --data data/partition-1",
        "that of the root partition",
    )?;
    refuses("backup.1 --data data/partition-2", "data/partition-1")?;
    refuses("backup.1 --data data/other", "inside the data directory")?;
    env.boomfs(&["restore", "backup.1", "--data", "data/partition-1"])?
        .ok()?;
    let up = Up::start(&env, &[])?;
    let status = up.status()?;
    let restoring = [&status, &status["partitions"][0], &status["partitions"][1]];
    assert_eq!(
        restoring.map(|of| of["restoring"] == true),
        [true, false, true]
    );
    ensure!(
        up.boomfs(&["status"])?
            .contains("open restore: partition /a")
    );
    ensure!(
        up.boomfs(&["restore", "status"])?
            .starts_with("partition /a:\n")
    );
    eventually(MINUTE, "the restore", || {
        up.boomfs(&["restore", "finish", "--discard"])
    })?;
    assert_eq!(up.status()?["restoring"], false);
    assert_eq!(
        env.sh(
            &up.mount,
            "echo new >a/new; cat a/f1 a/f12 a/new later; ls a | grep -c later || true"
        )?,
        "1\n12\nnew\nlater\n0\n"
    );
    up.boomfs(&["fsck", "--strict"])?;
    up.stop()
}

#[test]
fn a_partition_is_removed_attached_again_and_discarded() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &TWO)?;
    let refuses = |up: &Up, args: &[&str], why: &str| {
        let refusal = refusal(up.boomfs(&[&["partition"], args].concat()));
        ensure!(refusal.contains(why), "{args:?}: {refusal}");
        Ok(())
    };
    let shows = |up: &Up, script: &str, expected: &str| {
        eventually(MINUTE, script, || {
            let shown = env.sh(&up.mount, script)?;
            ensure!(shown == expected, "{shown}");
            Ok(())
        })
    };
    env.sh(&up.mount, "echo text >a/f; sync a/f")?;
    let addr = up.status()?["partitions"][1]["addresses"][0].clone();
    let addr = addr.as_str().unwrap_or_default();
    refuses(&up, &["remove", "/"], "it is the root partition")?;
    refuses(&up, &["remove", "/c"], "there is no such partition")?;
    refuses(&up, &["remove", "/a", "--discard"], "it is not empty")?;
    up.boomfs(&["partition", "remove", "/deep/b"])?;
    up.boomfs(&["partition", "remove", "/deep/b"])?;
    up.boomfs(&["partition", "remove", "/a", "--force"])?;
    shows(&up, "find . -mindepth 1 | sort", "./a\n./deep\n./deep/b\n")?;
    assert_eq!(up.status()?["verdict"], "healthy");
    for command in [&["status"][..], &["backup", "root.backup"]] {
        eventually(MINUTE, "the note", || {
            let _ = std::fs::remove_file(env.path("root.backup"));
            let ran = env.boomfs(&[command, &["--data", "data"]].concat())?;
            ensure!(ran.stderr.contains("not part of the tree"), "{ran}");
            Ok(())
        })?;
    }

    up.boomfs(&["partition", "add", "/deep/c", addr])?;
    up.boomfs(&["partition", "add", "/deep/c", addr])?;
    shows(&up, "cat deep/c/f; ls a", "text\n")?;
    up.boomfs(&["fsck", "--strict"])?;
    up.boomfs(&["partition", "remove", "/deep/c", "--force"])?;
    up.stop()?;

    // One group returns with its files, and the other is gone.
    std::fs::remove_dir_all(env.path("data/partition-2"))?;
    let up = Up::start(&env, &["--partition", "/deep/c", "--partition", "/new"])?;
    ensure!(env.path("data/partition-3").is_dir());
    shows(&up, "cat deep/c/f", "text\n")?;
    up.boomfs(&["partition", "remove", "1", "--force", "--discard"])?;
    eventually(MINUTE, "the discard", || {
        let listed = up.boomfs(&["partition", "list", "--detached", "--json"])?;
        let first: Value = serde_json::from_str(listed.lines().next().unwrap_or_default())?;
        ensure!(
            first["state"] == "discarded" && first["datanodes"] == 0,
            "{listed}"
        );
        Ok(())
    })?;
    up.stop()
}

#[test]
fn running_cluster_adds_a_partition_and_refuses_invalid_requests() -> Result<()> {
    let env = test_env()?;
    let mut cluster = Cluster::start(&env.plan(1, 1))?;
    let root = cluster.addrs().join(",");
    let boomfs = |args: &[&str]| env.boomfs(&[args, &["--namenodes", &root]].concat())?.ok();
    let start = |name: &str, flag: &str, others: &str| {
        let port = Port::take()?;
        let mut process = env.start(&[
            "namenode",
            "--data",
            name,
            "--listen",
            &port.addr(),
            flag,
            others,
        ])?;
        process.ready(MINUTE)?;
        anyhow::Ok((port.addr(), process, port))
    };
    let refuses = |args: &[&str], why: &str| {
        let refusal = refusal(boomfs(args));
        ensure!(refusal.contains(why), "{args:?}: {refusal}");
        Ok(())
    };
    let (first, mut process, _port) = start("first", "--partition-of", &root)?;
    env.boomfs(&["fs", "--namenodes", &root, "mkdir", "-p", "/full/d"])?
        .ok()?;
    refuses(
        &["partition", "add", "/full", &first],
        "the directory is not empty",
    )?;
    refuses(
        &["partition", "add", "/a", &root],
        "is a NameNode of a root partition",
    )?;
    boomfs(&["partition", "add", "/a", &first])?;
    boomfs(&["partition", "add", "/a", &first])?;
    refuses(
        &["partition", "add", "/b", &first],
        "already serves the partition /a",
    )?;
    ensure!(refusal(start("nested", "--partition-of", &first)).contains("partitions do not nest"));

    let (second, _process, _port) = start("second", "--join", &first)?;
    refuses(
        &["namenode", "add", &second],
        "it has joined the partition /a",
    )?;
    refuses(&["status", "--partition", "/b"], "the partitions are /, /a")?;
    let mut stray = env.start(&["datanode", "--data", "stray", "--namenodes", &first])?;
    eventually(MINUTE, "the refusal", || {
        ensure!(
            stray
                .stderr()
                .concat()
                .contains("addresses of the root partition")
        );
        Ok(())
    })?;
    stray.kill()?;

    process.kill()?;
    let status: Value = serde_json::from_str(&boomfs(&["status", "--json"])?)?;
    ensure!(
        status["verdict"]
            .to_string()
            .contains("partition /a: unavailable"),
        "{status}"
    );
    refuses(
        &["revoke", "12345", "--timeout", "2"],
        "have not confirmed it: /a",
    )?;
    refuses(
        &["query", "? file(P, I, S);", "--timeout", "2"],
        "partition /a",
    )?;
    // The only NameNode returns at another address.
    let (moved, _process, _port) = start("first", "--partition-of", &root)?;
    std::fs::write(env.path("text"), "text")?;
    env.boomfs(&["fs", "--namenodes", &root, "put", "text", "/a/text"])?
        .ok()?;
    ensure!(boomfs(&["partition", "list"])?.contains(&moved));
    cluster.kill_datanode(0)
}

#[test]
fn quorum_loss_in_one_partition_does_not_affect_the_others() -> Result<()> {
    let ran = test_env()?.boomfs(&[
        "drill",
        "kill-partition",
        "--rounds",
        "1",
        "--clients",
        "2",
        "--pause",
        "0.02",
    ])?;
    ensure!(
        ran.stderr.contains("killed 2 NameNode(s) of /partition"),
        "{ran}"
    );
    for partition in 0..2 {
        let start = format!("equal digests in partition {partition} ");
        let has_all = |line: &str| line.matches("NameNode").count() == 3;
        ensure!(
            ran.stdout
                .lines()
                .any(|line| line.starts_with(&start) && has_all(line)),
            "{ran}"
        );
    }
    ran.ok().map(drop)
}
