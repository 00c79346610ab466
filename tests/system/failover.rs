//! Failover between NameNode processes.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, Config, Ino, NodeId};
use boomfs_drill::cluster::{Cluster, Plan};
use boomfs_drill::digests::{Comparison, compare};
use boomfs_drill::drill::{Options, Script, Settings, run};
use boomfs_drill::report::Report;
use boomfs_drill::scenario::Scenario;
use boomfs_drill::schedule::FaultPlan;
use boomfs_tests::{Fuse, Process, TestEnv, Tree, differences, eventually, fuse};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Deadline for a drill to start or to stop after a signal.
const TIMEOUT: Duration = Duration::from_secs(240);

fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?)
}

fn drill(scenario: Scenario, namenodes: usize, rounds: u32) -> Result<()> {
    drill_report(scenario, namenodes, rounds).map(drop)
}

/// Runs a drill and checks that its report is clean. At the default `BOOMFS_TEST_SCALE` it runs half of the rounds.
fn drill_report(scenario: Scenario, namenodes: usize, rounds: u32) -> Result<Report> {
    let is_full = std::env::var("BOOMFS_TEST_SCALE").is_ok_and(|scale| scale != "1");
    let rounds = if is_full { rounds } else { rounds.div_ceil(2) };
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let settings = Settings {
        plan: Plan {
            namespaces: scenario.needs_namespaces(),
            disks: scenario.needs_disks().then_some(0),
            ..env.plan(namenodes, 3)
        },
        given: None,
        course: FaultPlan::Rounds {
            scenario,
            rounds,
            interval: Duration::from_millis(500),
        },
        clients: 3,
        pause: Duration::from_millis(10),
        mount: scenario == Scenario::Random && fuse()? != Fuse::Skip,
        files: match scenario {
            Scenario::LoseNamenode => 2_500,
            _ => 0,
        },
    };
    let tell = |line: &str| println!("{line}");
    let report = runtime()?.block_on(run(
        &settings,
        Script::FaultPlan,
        Options::default(),
        Box::new(tell),
        Box::pin(std::future::pending()),
    ))?;
    println!("{}", report.text());
    ensure!(report.is_clean(), "{}", report.text());
    Ok(report)
}

fn assert_three_equal_digests(comparison: &Comparison) {
    let digests = Vec::from_iter(comparison.namenodes.iter().map(|state| &state.digest));
    assert_eq!(digests, [digests[0]; 3]);
}

#[test]
fn repeated_leader_kills_lose_nothing_and_leave_equal_digests() -> Result<()> {
    let report = drill_report(Scenario::KillLeader, 3, 4)?;
    assert_three_equal_digests(&report.digests[0]);
    Ok(())
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn paused_leader_is_replaced_and_rejoins() -> Result<()> {
    drill(Scenario::PauseLeader, 3, 2)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn hdfs_clients_survive_the_death_of_a_gateway_a_datanode_and_the_leader() -> Result<()> {
    drill(Scenario::KillGateway, 3, 3)
}

#[test]
fn leader_transfers_leadership_on_sigterm() -> Result<()> {
    drill(Scenario::StopLeader, 3, 2)
}

#[test]
fn partitioned_leader_is_replaced_and_rejoins() -> Result<()> {
    require_fuse!();
    drill(Scenario::CutLeader, 3, 2)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn leader_with_a_full_disk_steps_down() -> Result<()> {
    require_fuse!();
    drill(Scenario::FillDisk, 3, 1)
}

/// One of the scheduled faults is due before the cluster has recovered from the previous one.
#[test]
#[ignore = "runs in `.ci/long system`"]
fn drill_follows_a_fault_schedule() -> Result<()> {
    let env = test_env()?;
    let file = env.path("schedule");
    let text =
        "0.2 kill-leader # one\n0.3 kill-leader\n0.4 pause-datanode\n1 pause-follower\n1 calm\n";
    std::fs::write(&file, text)?;
    let (file, data) = (
        file.display().to_string(),
        env.path("data").display().to_string(),
    );
    let args = ["drill", "--schedule", &file, "--data", &data, "--json", "-"];
    let ran = env.boomfs(&args)?;
    ensure!(ran.code == Some(0), "{ran:?}");
    let report: Report = serde_json::from_str(&ran.stdout)?;
    ensure!(report.is_clean() && report.scenario == "schedule");
    let faults: Vec<Scenario> = report.faults.iter().map(|fault| fault.scenario).collect();
    ensure!(
        faults
            == [
                Scenario::KillLeader,
                Scenario::KillLeader,
                Scenario::PauseDatanode,
                Scenario::PauseFollower,
                Scenario::Calm
            ],
        "{faults:?}"
    );
    ensure!(
        report.faults.is_sorted_by_key(|fault| fault.from_ns) && report.failover.count == 2,
        "{report:?}"
    );
    std::fs::write(env.path("schedule"), "1 kill")?;
    let ran = env.boomfs(&["drill", "--schedule", &file])?;
    ensure!(
        ran.code == Some(1)
            && ran
                .stderr
                .contains("line 1, \"1 kill\": the scenario must be one of"),
        "{ran:?}"
    );
    Ok(())
}

/// An interrupted drill removes its files, mounts, network links and processes.
#[test]
fn interrupted_drill_cleans_up() -> Result<()> {
    let env = test_env()?;
    let temporary = env.path("tmp");
    std::fs::create_dir(&temporary)?;
    let mut args = vec!["drill", "random", "--rounds", "1000", "--interval", "0.2"];
    if fuse()? != Fuse::Skip {
        args.extend(["--namespaces", "--disks", "--mount"]);
    }
    let mut command = env.command(&args);
    let mut drill = Process::start("drill", command.env("TMPDIR", &temporary))?;
    eventually(TIMEOUT, "the second fault", || {
        let said = drill.stderr();
        let second = said.iter().any(|line| line.starts_with("2/1000: "));
        ensure!(second, "it said {said:?}");
        Ok(())
    })?;
    drill.signal(rustix::process::Signal::INT)?;
    let status = drill.wait(TIMEOUT)?;
    let last = drill.stderr().last().cloned().unwrap_or_default();
    ensure!(status.code() == Some(1), "{status}: {last}");
    ensure!(last == "boomfs: stopped by SIGINT", "{last}");
    let left: Vec<_> = std::fs::read_dir(&temporary)?.collect();
    ensure!(left.is_empty(), "{left:?}");
    let mounts = std::fs::read_to_string("/proc/mounts")?;
    let place = temporary.display().to_string();
    ensure!(!mounts.contains(&place), "{mounts}");
    let links = std::fs::read_dir("/sys/class/net")?.filter_map(Result::ok);
    let tag = format!("bf{}", drill.pid());
    let links: Vec<_> = links.map(|l| l.file_name()).collect();
    ensure!(
        !links
            .iter()
            .any(|name| name.to_string_lossy().starts_with(&tag)),
        "{links:?}"
    );
    ensure!(
        processes_with(&place).is_empty(),
        "{:?}",
        processes_with(&place)
    );
    Ok(())
}

/// The command lines that contain `word`.
fn processes_with(word: &str) -> Vec<String> {
    let all = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let lines = all.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
    let lines = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
    lines.filter(|line| line.contains(word)).collect()
}

/// A drill on an existing cluster, described by a file with commands that pause its processes.
#[test]
#[ignore = "runs in `.ci/long system`"]
fn drill_injects_faults_into_an_existing_cluster() -> Result<()> {
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let cluster = Cluster::start(&env.plan(3, 1))?;
    let namenodes: Vec<_> = cluster
        .addrs()
        .iter()
        .zip(cluster.pids())
        .map(|(addr, pid)| {
            serde_json::json!({
                "addr": addr,
                "pause": format!("kill -STOP {pid}"),
                "resume": format!("kill -CONT {pid}"),
            })
        })
        .collect();
    let file = env.path("cluster.json");
    let text = serde_json::json!({ "namenodes": namenodes }).to_string();
    std::fs::write(&file, text)?;
    let file = file.display().to_string();
    let drill = |scenario: &str| {
        // A failed drill keeps its directory, so each needs its own.
        let data = env.path(scenario).display().to_string();
        let args = [
            "drill",
            scenario,
            "--rounds",
            "2",
            "--cluster",
            &file,
            "--data",
            &data,
        ];
        env.boomfs(&args)
    };
    let ran = drill("pause-leader")?;
    ensure!(ran.code == Some(0), "{ran:?}");
    ensure!(
        ran.stdout.contains("every history is linearizable"),
        "{ran:?}"
    );
    let ran = drill("kill-leader")?;
    ensure!(ran.code == Some(1), "{ran:?}");
    ensure!(ran.stderr.contains("a \"kill\" command"), "{ran:?}");
    // The drill has removed its files.
    let listed = cluster.boomfs(&["fs", "--namenodes", &cluster.addrs().join(","), "ls", "/"])?;
    ensure!(listed.is_empty(), "{listed}");
    Ok(())
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn namenode_with_a_lost_data_directory_is_replaced() -> Result<()> {
    drill(Scenario::LoseNamenode, 3, 3)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn namenodes_are_removed_and_added_while_leaders_are_killed() -> Result<()> {
    drill(Scenario::ChangeNamenodes, 3, 3)
}

#[test]
fn all_namenodes_killed_at_once_lose_nothing() -> Result<()> {
    drill(Scenario::KillAll, 3, 2)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn five_namenodes_tolerate_two_failures() -> Result<()> {
    drill(Scenario::KillMinority, 5, 2)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn five_namenodes_survive_random_faults() -> Result<()> {
    drill(Scenario::Random, 5, 3)
}

/// A mount in a process of its own.
fn mount(env: &TestEnv, cluster: &Cluster) -> Result<(Process, PathBuf)> {
    let place = env.mountpoint("mnt")?;
    let shown = place.display().to_string();
    let mut process = env.start(&["mount", &shown, "--namenodes", &cluster.addrs().join(",")])?;
    process.ready(Duration::from_secs(60))?;
    Ok((process, place))
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn a_tree_is_copied_while_leaders_are_killed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let mut cluster = Cluster::start(&env.plan(3, 3))?;
    let (mut process, place) = mount(&env, &cluster)?;
    let source = env.path("source");
    Tree::generate(&source, 200, 9)?;
    let copied = AtomicBool::new(false);
    let runtime = runtime()?;
    let kills = std::thread::scope(|scope| {
        let fault = scope.spawn(|| {
            let mut kills = 0;
            while kills < 2 || (!copied.load(Ordering::Relaxed) && kills < 20) {
                let leader = runtime.block_on(cluster.wait_leader())?;
                cluster.kill_namenode(leader)?;
                std::thread::sleep(Duration::from_secs(2));
                cluster.start_namenode(leader)?;
                std::thread::sleep(Duration::from_secs(1));
                kills += 1;
            }
            Ok::<_, anyhow::Error>(kills)
        });
        let script = format!("cp -a {}/. copy", source.display());
        std::fs::create_dir(place.join("copy"))?;
        let done = env.sh(&place, &script);
        copied.store(true, Ordering::Relaxed);
        let kills = fault
            .join()
            .map_err(|_| anyhow::anyhow!("the killer panicked"))??;
        done?;
        Ok::<_, anyhow::Error>(kills)
    })?;
    ensure!(kills >= 2);
    let found = differences(&source, &place.join("copy"))?;
    ensure!(found.is_empty(), "{found:?}");
    let compared = runtime.block_on(compare(&cluster.io()?, 0, &cluster.addrs()))?;
    assert_three_equal_digests(&compared.unwrap());
    process.stop(Duration::from_secs(60))
}

#[test]
fn a_namenode_is_replaced_and_leadership_handed_over() -> Result<()> {
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let mut cluster = Cluster::start(&env.plan(3, 0))?;
    let runtime = runtime()?;
    let all = cluster.addrs().join(",");
    let leader = runtime.block_on(cluster.wait_leader())?;
    let node = |at: usize| -> Result<String> {
        // A new member may not know its ID yet.
        eventually(TIMEOUT, "its number", || {
            let identity = runtime.block_on(cluster.identity(at));
            let node = identity.context("no answer")?.node;
            ensure!(node != NodeId(0), "it knows none");
            Ok(node.to_string())
        })
    };
    let (next, lost) = ((leader + 1) % 3, (leader + 2) % 3);
    let (next, gone) = (node(next)?, node(lost)?);
    let said = cluster.boomfs(&["namenode", "transfer", &next, "--namenodes", &all])?;
    ensure!(
        said == format!("NameNode {next} is now the leader"),
        "{said}"
    );
    // Replace a NameNode that has lost its data directory.
    cluster.kill_namenode(lost)?;
    let data = env.path("new").display().to_string();
    let mut new = env.start(&[
        "namenode",
        "--data",
        &data,
        "--listen",
        "127.0.0.1:0",
        "--join",
        &all,
    ])?;
    let ready = new.ready(Duration::from_secs(60))?;
    let addr = ready.rsplit(' ').next().context("no address")?;
    // The new node reports that it is not a member yet.
    eventually(Duration::from_secs(60), "its word", || {
        let said = new.stderr();
        ensure!(
            said.iter().any(|line| line.contains("it has no vote")),
            "{said:?}"
        );
        Ok(())
    })?;
    let said = cluster.boomfs(&["namenode", "replace", &gone, addr, "--namenodes", &all])?;
    ensure!(
        said.ends_with(&format!("replaced NameNode {gone} as a voting member")),
        "{said}"
    );
    let status = cluster.boomfs(&["status", "--json", "--namenodes", &all])?;
    let status: serde_json::Value = serde_json::from_str(&status)?;
    let names = status
        .get("namenodes")
        .and_then(|n| n.as_array())
        .context("no NameNodes")?;
    ensure!(
        names.len() == 3 && names.iter().all(|n| n.get("votes") == Some(&true.into())),
        "{status}"
    );
    new.stop(Duration::from_secs(60))
}

async fn mkdir(client: &Client, name: &str) -> Result<()> {
    let place = At {
        base: Ino::ROOT,
        path: vec![name.as_bytes().to_vec()],
    };
    client.mkdir(&Caller::default(), &place, 0o755).await?;
    Ok(())
}

#[test]
fn subscription_continues_after_failover() -> Result<()> {
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let mut cluster = Cluster::start(&env.plan(3, 0))?;
    let runtime = runtime()?;
    let addrs = cluster.addrs();
    let all = addrs.join(",");
    let query = "? name(Name) :- dentry(_, Name, _, _);";
    let mut watch = env.start(&["query", query, "--watch", "--json", "--namenodes", &all])?;
    let most = Duration::from_secs(30);
    watch.line(most, |line| line.contains(r#""change":"start""#))?;
    runtime.block_on(async {
        let client = Client::connect(cluster.io()?, Config::new(addrs, "watched")).await?;
        mkdir(&client, "before").await?;
        watch.line(most, |line| line.contains("before"))?;
        let leader = cluster.wait_leader().await?;
        cluster.kill_namenode(leader)?;
        mkdir(&client, "after").await?;
        // The subscription announces a restart and sends all rows again, in any order.
        eventually(most, "all names from the next leader", || {
            let lines = watch.stdout();
            let starts = |line: &String| line.contains(r#""change":"start""#);
            let last = lines.iter().rposition(starts).context("no start")?;
            let (earlier, told) = lines.split_at(last);
            ensure!(earlier.iter().any(starts), "it has not started anew");
            for name in ["before", "after"] {
                let times = told.iter().filter(|line| line.contains(name)).count();
                ensure!(times == 1, "{name} was told {times} times: {told:?}");
            }
            Ok(())
        })?;
        client.close().await?;
        anyhow::Ok(())
    })?;
    watch.stop(most)
}
