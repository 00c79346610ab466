//! Drains, maintenance, the balancer and replication policies.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, Config, CreateFile, Ino};
use boomfs_drill::cluster::Cluster;
use boomfs_tests::{Outcome, Process, TestEnv, eventually};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const HOT_FILES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/examples/policies/hot_files.olg"
);
const MANUAL: &str = include_str!("../../docs/operating/REPLICATION.md");
const FILE_BYTES: usize = 128 << 10;

/// An administrator's view of a cluster.
struct Admin<'a> {
    env: &'a TestEnv,
    namenodes: String,
}

impl Admin<'_> {
    fn run(&self, args: &[&str]) -> Result<Outcome> {
        self.env
            .boomfs(&[args, &["--namenodes", &self.namenodes]].concat())
    }

    fn json(&self, args: &[&str]) -> Result<Vec<Value>> {
        let printed = self.run(&[args, &["--json"]].concat())?.ok()?;
        Ok(printed
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<_, _>>()?)
    }

    fn last(&self, args: &[&str]) -> Result<Value> {
        self.json(args)?
            .pop()
            .with_context(|| format!("{args:?} printed nothing"))
    }

    fn refuses(&self, args: &[&str], why: &str) -> Result<()> {
        let ran = self.run(args)?;
        ensure!(
            ran.code == Some(1) && ran.stderr.contains(why),
            "{args:?}: {ran}"
        );
        Ok(())
    }

    /// Waits until a query has a row.
    fn wait_for(&self, query: &str) -> Result<Value> {
        eventually(MINUTE, query, || self.last(&["query", query]))
    }

    /// Starts a DataNode and returns it with its ID.
    fn datanode(&self, name: &str, host: &str) -> Result<(Process, String)> {
        let own = [
            "datanode",
            "--data",
            name,
            "--host",
            host,
            "--capacity",
            "256M",
        ];
        let mut process = self
            .env
            .start(&[&own[..], &["--namenodes", &self.namenodes]].concat())?;
        let ready = process.ready(MINUTE)?;
        Ok((
            process,
            ready.split(' ').nth(2).context("no ID")?.to_owned(),
        ))
    }
}

fn contents(seed: usize, length: usize) -> Vec<u8> {
    (0..length)
        .map(|at| (at * 31 + at / 251 + seed * 7) as u8 | 1)
        .collect()
}

async fn write(client: &Client, name: &str, data: Vec<u8>) -> Result<Ino> {
    let (root, at) = (
        Caller::default(),
        At {
            base: Ino::ROOT,
            path: vec![name.into()],
        },
    );
    let ino = client
        .create(&root, &at, CreateFile::file(0o644))
        .await?
        .ino;
    let writer = client.open_write(&root, ino).await?;
    writer.write_at(0, data.into()).await?;
    writer.close().await?;
    Ok(ino)
}

async fn check(client: &Client, ino: Ino, expected: &[u8]) -> Result<()> {
    let read = client
        .open_read(ino)
        .await?
        .read_at(0, expected.len() + 1)
        .await?;
    ensure!(read == expected, "inode {ino} differs");
    Ok(())
}

/// Reads, creates, overwrites, and appends to a file that stays open, until `stop`. Any failure ends it.
async fn load(client: &Client, files: &[Ino], log: Ino, stop: &AtomicBool) -> Result<usize> {
    let root = Caller::default();
    let (appender, mut logged) = (client.open_write(&root, log).await?, contents(0, 100));
    let mut written = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let n = written.len();
        let old = *files.get(n % files.len()).context("no files")?;
        check(client, old, &contents(n % files.len(), FILE_BYTES)).await?;
        let new = write(client, &format!("new{n}"), contents(0, 500)).await?;
        written.push(new);
        let writer = client.open_write(&root, new).await?;
        writer.write_at(0, contents(n, 1_000).into()).await?;
        writer.close().await?;
        appender
            .write_at(logged.len() as u64, contents(n, 100).into())
            .await?;
        client.sync_file(&root, log).await?;
        logged.extend(contents(n, 100));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    appender.close().await?;
    check(client, log, &logged).await?;
    for (n, ino) in written.iter().enumerate() {
        check(client, *ino, &contents(n, 1_000)).await?;
    }
    Ok(written.len())
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn drain_and_balance_under_load_fail_nothing_and_even_out_six_datanodes() -> Result<()> {
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let mut cluster = Cluster::start(&env.plan(3, 0))?;
    let admin = Admin {
        env: &env,
        namenodes: cluster.addrs().join(","),
    };
    let start = |n: usize| admin.datanode(&format!("dn{n}"), ["a", "b", "c"][n % 3]);
    let mut nodes = (0..3).map(start).collect::<Result<Vec<_>>>()?;
    let first = nodes[0].1.clone();

    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(Client::connect(
        cluster.io()?,
        Config::new(cluster.addrs(), "load"),
    ))?;
    let seed =
        |n: usize| runtime.block_on(write(&client, &format!("old{n}"), contents(n, FILE_BYTES)));
    let files = (0..120).map(seed).collect::<Result<Vec<_>>>()?;
    let log = runtime.block_on(write(&client, "log", contents(0, 100)))?;
    admin.wait_for("? r(N) :- N := count<*> { replicas(_, 3, 3) }, N == 121;")?;
    // Every change of the view is reported. Files being written are left out, because their reports lag.
    let query = format!(
        "? dropped(B, Have) :- under_replicated#insert(B, Have), block(B, Length: {FILE_BYTES});"
    );
    let mut watch = env.start(&[
        "query",
        "--watch",
        "--json",
        &query,
        "--namenodes",
        &admin.namenodes,
    ])?;
    watch.line(MINUTE, |line| line.contains("start"))?;

    let stop = AtomicBool::new(false);
    let mut operate = || {
        admin.refuses(&["datanode", "drain", &first], "nowhere to go")?;
        ensure!(admin.run(&["status"])?.ok()?.contains("with nowhere to go"));
        for n in 3..6 {
            nodes.push(start(n)?);
        }
        let drained = admin.last(&["datanode", "drain", &first])?;
        ensure!(drained["state"] == "ready", "{drained}");
        admin.wait_for(&format!("? datanode_usage({first}, 0);"))?;
        admin.json(&["datanode", "resume", &first])?;

        let balance = [
            "balance",
            "--bandwidth",
            "4M",
            "--threshold",
            "5",
            "--namenodes",
            &admin.namenodes,
        ];
        let mut balance = env.start(&balance)?;
        admin.wait_for("? balancer_status(running, Moves: Moves), Moves > 0;")?;
        let leader = runtime.block_on(cluster.wait_leader())?;
        cluster.kill_namenode(leader)?;
        let ended = balance.wait(2 * MINUTE)?;
        ensure!(
            ended.success(),
            "{:?} {:?}",
            balance.stdout(),
            balance.stderr()
        );
        Ok(())
    };
    let (operated, rounds) = std::thread::scope(|scope| {
        let loading = scope.spawn(|| runtime.block_on(load(&client, &files, log, &stop)));
        let operated = operate();
        stop.store(true, Ordering::Relaxed);
        (operated, loading.join().unwrap())
    });
    let rounds = rounds?;
    operated?;
    ensure!(rounds > 5, "{rounds}");
    ensure!(
        !watch.stdout().concat().contains("added"),
        "{:?}",
        watch.stdout()
    );

    let status = admin.last(&["status"])?;
    ensure!(
        status["balancer"]["state"] == "balanced" && status["out_of_service"] == json!([]),
        "{status}"
    );
    let used = |node: &Value| node["capacity"].as_u64().unwrap() - node["free"].as_u64().unwrap();
    let mut usage: Vec<u64> = status["datanodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(used)
        .collect();
    usage.sort_unstable();
    println!("{rounds} rounds of load; bytes per DataNode: {usage:?}");
    ensure!(
        usage.len() == 6 && usage[5] * 10 <= usage[0] * 11,
        "{usage:?}"
    );
    admin.wait_for("? r(N) :- usage(_, N), N := count<*> { spread(_, 3, 3) };")?;

    // A whole host can now be stopped without a loss of data.
    for n in [0, 3] {
        ensure!(admin.last(&["datanode", "maintenance", &nodes[n].1])?["state"] == "ready");
        nodes[n].0.stop(MINUTE)?;
    }
    for (n, ino) in files.iter().enumerate() {
        runtime.block_on(check(&client, *ino, &contents(n, FILE_BYTES)))?;
    }
    Ok(runtime.block_on(client.close())?)
}

#[test]
fn policies_are_checked_budgeted_and_undone() -> Result<()> {
    let env = test_env()?;
    env.boomfs(&["namenode", "format", "--data", "nn", "--replication", "2"])?
        .ok()?;
    let mut namenode = env.start(&[
        "namenode",
        "--data",
        "nn",
        "--listen",
        "127.0.0.1:0",
        "--query-steps",
        "200000",
    ])?;
    let namenodes = namenode
        .ready(MINUTE)?
        .rsplit(' ')
        .next()
        .context("no address")?
        .to_owned();
    let admin = Admin {
        env: &env,
        namenodes,
    };
    let _nodes = (0..4)
        .map(|n| admin.datanode(&format!("dn{n}"), "a"))
        .collect::<Result<Vec<_>>>()?;
    let fs = |args: &[&str]| {
        env.boomfs(&[&["fs", "--namenodes", &admin.namenodes], args].concat())?
            .ok()
    };
    let data = contents(0, 2 << 20);
    std::fs::write(env.path("data"), &data)?;
    fs(&["mkdir", "/job"])?;
    for path in ["/hot", "/job/input", "/cold"] {
        fs(&["put", "--quiet", "data", path])?;
    }
    let has = |path: &str, n: u32| {
        format!("? file('{path}', I), fileblock(I, _, B), replicas(B, {n}, {n});")
    };
    let policy = |name: &str, text: &str| std::fs::write(env.path(name), text);

    for (text, why) in [
        ("replication(I, 3) :- flie(_, I);", "bad.olg:1:"),
        ("other(I) :- inode(I);", "must define replication"),
        ("replication(I, 'many') :- inode(I);", "two integer columns"),
        ("replication(I, 3) :- inode(I)", "must end with `;`"),
        ("delete inode(I) :- inode(I);", "it has errors"),
        (
            "replication(1, 2); replication(I + 1, N) :- replication(I, N);",
            "exceeded its",
        ),
    ] {
        policy("bad.olg", text)?;
        admin.refuses(&["policy", "add", "bad.olg"], why)?;
    }
    let example = MANUAL
        .split("```overlog\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    policy("example.olg", example.context("the manual has no policy")?)?;
    ensure!(admin.last(&["policy", "add", "example.olg", "--dry-run"])?["files"] == 0);

    policy("cold.olg", "replication(I, 0) :- file('/cold', I);")?;
    let effects = admin.json(&[
        "policy",
        "add",
        "cold.olg",
        "--dry-run",
        "--min-replication",
        "1",
    ])?;
    ensure!(
        effects[0]["path"] == "/cold" && effects[0]["after"] == 1,
        "{effects:?}"
    );
    ensure!(effects[1]["freed_bytes"] == 2 << 20 && admin.json(&["policy", "list"])?.is_empty());
    admin.json(&["policy", "add", "cold.olg", "--min-replication", "3"])?;

    // This one passes the check, and runs away once there is demand.
    policy(
        "late.olg",
        "replication(I, 2) :- demand(I); replication(I + 1, N) :- replication(I, N);",
    )?;
    for file in ["late.olg", HOT_FILES] {
        admin.json(&["policy", "add", file, "--interval", "1s"])?;
    }
    admin.json(&[
        "policy",
        "announce",
        "/job",
        "--readers",
        "500",
        "--in",
        "5m",
    ])?;
    let hot = Ino(admin.wait_for("? file('/hot', Ino);")?["Ino"]
        .as_u64()
        .context("no inode")?);
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = Client::connect(
            env.plan(0, 0).io()?,
            Config::new(vec![admin.namenodes.clone()], "reader"),
        )
        .await?;
        let reading = async {
            while client.query(&has("/hot", 4), 1).await?.rows.is_empty() {
                for _ in 0..4 {
                    check(&client, hot, &data).await?;
                }
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(MINUTE, reading)
            .await
            .context("the hot file got no replicas")??;
        anyhow::Ok(client.close().await?)
    })?;
    admin.wait_for(&has("/job/input", 4))?;
    admin.wait_for(&has("/cold", 3))?;
    admin.wait_for("? policy_status('late', 'failed', Error: E), contains(E, 'exceeded');")?;
    ensure!(
        admin
            .run(&["status"])?
            .ok()?
            .contains("policy late: failed")
    );
    ensure!(
        admin
            .json(&["query", "? inode(I, file, Replication: R), R != 2;"])?
            .is_empty()
    );

    admin.json(&["policy", "announce", "/job", "--cancel"])?;
    admin.json(&["policy", "remove", "cold"])?;
    for path in ["/job/input", "/cold", "/hot"] {
        admin.wait_for(&has(path, 2))?;
    }
    admin.wait_for(
        "? r(L) :- L := list<Name> { policy_status(Name) }, L == ['hot_files', 'late'];",
    )?;
    admin.refuses(&["policy", "remove", "cold"], "there is no policy cold")
}
