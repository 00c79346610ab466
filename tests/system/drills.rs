//! Drills with a user's application, and in a pipeline.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_drill::cluster::Cluster;
use boomfs_tests::{TestEnv, eventually};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;

/// Runs a drill with its data in `name` and its reports beside that. Returns its output and its JSON report.
fn drill(env: &TestEnv, name: &str, options: &str, code: i32) -> Result<(String, Value)> {
    env.watch_mount(&env.path(name).join("application/mount"));
    let reports = format!("--json {name}.json --junit {name}.xml --html {name}.html");
    let ran = env.script(&format!(
        "PATH=$PWD/bin:$PATH; exec \"$BOOMFS\" drill --clients 1 --pause 0.05 --data {name} {reports} {options}"
    ))?;
    ensure!(ran.code == Some(code), "{ran:?}");
    let json = fs::read(env.path(&format!("{name}.json"))).with_context(|| format!("{ran:?}"))?;
    Ok((ran.stdout + &ran.stderr, serde_json::from_slice(&json)?))
}

/// The failed test cases, as an XML parser reads them.
fn failed_cases(env: &TestEnv, name: &str) -> Result<String> {
    let program = "import sys, xml.etree.ElementTree as xml; \
        print(*(case.get('name') for case in xml.parse(sys.argv[1]).findall('.//failure/..')), sep=', ', end='')";
    env.script(&format!("python3 -c \"{program}\" {name}.xml"))?
        .ok()
}

/// The example passes, and its verification then detects `damage`.
fn example(name: &str, rounds: u32, damage: &str) -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    env.script("chmod 755 .")?.ok()?;
    let script = format!(
        "\"{}/examples/drills/{name}.sh\"",
        env!("CARGO_MANIFEST_DIR")
    );
    let verify = format!("{script} verify && {damage} && ! {script} verify");
    let options = format!("kill-leader --rounds {rounds} --run '{script} run' --verify '{verify}'");
    let (_, report) = drill(&env, name, &options, 0)?;
    let executions = report.pointer("/application/verify/executions");
    assert_eq!(executions, Some(&1.into()));
    assert_eq!(failed_cases(&env, name)?, "");
    Ok(())
}

#[test]
fn sqlite_survives_failovers() -> Result<()> {
    example(
        "sqlite",
        2,
        "sqlite3 ledger.db \"DELETE FROM entry WHERE id = 3\"",
    )
}

#[test]
fn git_survives_failovers() -> Result<()> {
    example("git", 2, "echo x >>file1")
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn postgresql_survives_failovers() -> Result<()> {
    example(
        "postgresql",
        15,
        "echo 999999999 >$BOOMFS_DRILL_STATE/transactions",
    )
}

#[test]
fn a_report_explains_each_failover() -> Result<()> {
    let env = test_env()?;
    for (scenario, reason) in [
        (
            "kill-leader --election-timeout 5s --read-lease 30ms",
            "the leader refused connections",
        ),
        ("stop-leader", "the leader handed over"),
        ("pause-leader", "no heartbeat within the election timeout"),
    ] {
        let name = scenario.split(' ').next().context("no name")?;
        let (text, report) = drill(
            &env,
            name,
            &format!("{scenario} --rounds 1 --datanodes 0"),
            0,
        )?;
        assert!(text.contains("median phases: detection"), "{text}");
        let failover = &report["failovers"][0];
        assert_eq!(failover["reason"], reason, "{report}");
        let phases = ["detection", "election", "catch_up", "reconnection"];
        let sum: Option<f64> = phases
            .iter()
            .map(|phase| failover[format!("{phase}_ms")].as_f64())
            .sum();
        let total = report["failover"]["most_ms"].as_f64();
        let difference = sum.zip(total).map(|(sum, total)| (sum - total).abs());
        assert!(difference.is_some_and(|ms| ms < 0.01), "{report}");
        assert!(fs::read_to_string(env.path(&format!("{name}.html")))?.contains(reason));
    }
    Ok(())
}

#[test]
fn unsafe_timing_is_refused_with_the_reason() -> Result<()> {
    let env = test_env()?;
    for (flag, reason) in [
        ("--read-lease=201ms", "would allow stale reads"),
        ("--election-timeout=100ms", "would depose a working leader"),
    ] {
        for command in ["namenode --data nn", "drill calm"] {
            let ran = env.script(&format!("\"$BOOMFS\" {command} {flag}"))?;
            ensure!(
                ran.code == Some(2) && ran.stderr.contains(reason),
                "{ran:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn failed_commands_are_shown_among_the_faults() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    // The third execution fails once the drill has reported its first fault.
    let options = r#"kill-leader --rounds 500 --max-failover 1ms --command-timeout 10s 2>progress \
        --run 'echo $BOOMFS_DRILL_RUN >>runs; [ $BOOMFS_DRILL_RUN = 3 ] || exit 0
            until grep -q ^1/500 $BOOMFS_DRILL_STATE/../../../progress; do sleep 0.1; done
            seq 500; printf "<b>\033\377\n" >&2; exit 7' \
        --verify 'xargs <runs; sleep 600'"#;
    let (text, report) = drill(&env, "failed", options, 1)?;
    let mut rest = text.as_str();
    for part in [
        "FAILED: run command: execution 3: exit status: 7",
        "starts: killed NameNode",
        "| 500\n",
        "| <b>?\u{fffd}\n",
        "FAILED: verify command: execution 1: killed after 10s",
        "| 1 2 3\n",
        "--seed",
    ] {
        (_, rest) = rest
            .split_once(part)
            .with_context(|| format!("{part:?} is missing in {text}"))?;
    }
    assert_eq!(report["application"]["run"]["output"][0]["text"], "402");
    assert!(report["faults"][499].is_null());
    assert_eq!(
        failed_cases(&env, "failed")?,
        "failover time, run command, verify command"
    );
    assert!(fs::read(env.path("failed/application/run.log"))?.starts_with(b"1\n2\n"));
    assert!(fs::read_to_string(env.path("failed.html"))?.contains("| &lt;b&gt;"));
    Ok(())
}

#[test]
fn a_stopped_drill_kills_the_application_and_unmounts() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mount = env.path("data/application/mount");
    env.watch_mount(&mount);
    let mut args = Vec::from_iter(
        "drill calm --namenodes 1 --datanodes 1 --data data --junit data.xml --run".split(' '),
    );
    args.push("sleep 600 >open & echo $! >$BOOMFS_DRILL_STATE/pid; wait");
    let mut process = env.start(&args)?;
    let pid: u32 = eventually(2 * MINUTE, "the application starts", || {
        Ok(fs::read_to_string(env.path("data/application/state/pid"))?
            .trim()
            .parse()?)
    })?;
    process.signal(Signal::TERM)?;
    assert_eq!(process.wait(MINUTE)?.code(), Some(1));
    assert_eq!(fs::read_dir(&mount)?.count(), 0);
    assert_eq!(failed_cases(&env, "data")?, "completion");
    eventually(MINUTE, "the application ends", || {
        ensure!(fs::read_link(format!("/proc/{pid}/exe")).is_err());
        Ok(())
    })
}

/// The stand-in for ssh only records its arguments, so the faults have no effect.
#[test]
fn a_generated_cluster_file_drives_seeded_drills() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    fs::create_dir(env.path("cluster"))?;
    let cluster = Cluster::start(&env.plan(1, 3))?;
    let find = format!("--namenodes={}", cluster.addrs().join(","));
    eventually(MINUTE, "the DataNodes register", || {
        let file: Value = serde_json::from_str(&env.boomfs(&["drill", "init", &find])?.ok()?)?;
        ensure!(file["datanodes"][2].is_object(), "{file}");
        Ok(())
    })?;
    let init = || env.boomfs(&["drill", "init", "nodes", &find]);
    assert!(init()?.stderr.contains("127.0.0.1 has several DataNodes"));
    assert!(init()?.stderr.contains("must be a new file"));
    env.script(r#"mkdir bin; printf '#!/bin/sh\necho "$@" >>calls\n' >bin/ssh; chmod +x bin/ssh"#)?
        .ok()?;

    let faults = |name: &str, options: &str, code: i32| {
        let options = format!("pause-datanode --cluster nodes --rounds 4 --interval 0.1 {options}");
        let (_, report) = drill(&env, name, &options, code)?;
        anyhow::Ok([0, 1, 2, 3].map(|at| report["faults"][at]["what"].clone()))
    };
    let first = faults(
        "first",
        "--seed 1 --run 'echo x >f; sleep 1' --verify 'grep x f'",
        0,
    )?;
    assert_ne!(faults("other", "--seed 2", 0)?, first);
    assert_eq!(cluster.boomfs(&["fs", &find, "ls", "/"])?, "");
    assert_eq!(
        faults("same", "--seed 1 --run 'sleep 1' --verify false", 1)?,
        first
    );
    assert!(
        cluster
            .boomfs(&["fs", &find, "ls", "/"])?
            .contains("boomfs-drill.")
    );
    let pause = "-- 127.0.0.1 sudo -n systemctl kill -s STOP boomfs-datanode\n";
    assert_eq!(
        fs::read_to_string(env.path("calls"))?
            .matches(pause)
            .count(),
        12
    );
    Ok(())
}

#[test]
fn options_that_would_check_nothing_are_refused() -> Result<()> {
    let env = test_env()?;
    for (options, why) in [
        ("--verify true", "--run <COMMAND>"),
        ("--run ''", "a value is required"),
        (
            "calm --max-failover 1s",
            "requires one of these scenarios: kill-leader",
        ),
        ("everything --run true", "omit --run"),
    ] {
        let ran = env.script(&format!("\"$BOOMFS\" drill {options}"))?;
        ensure!(ran.code == Some(2) && ran.stderr.contains(why), "{ran:?}");
    }
    Ok(())
}

#[test]
fn a_drill_needs_no_root() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    // The user may not be allowed into the directory of the binary.
    env.script("chmod 777 . && cp \"$BOOMFS\" boomfs")?.ok()?;
    let drill = |scenario: &str| {
        let user = "setpriv --reuid 4001 --regid 4001 --clear-groups";
        env.script(&format!(
            "{user} ./boomfs drill {scenario} --rounds 1 --datanodes 1 --data {scenario}"
        ))
    };
    assert!(drill("kill-leader")?.ok()?.contains("leader faults: 1"));
    assert!(drill("kill-partition")?.stderr.contains("run it as root"));
    Ok(())
}

#[test]
fn a_user_drills_an_application_whose_mount_is_killed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    // The machine's /dev/fuse may be closed to users, so the namespace has its own.
    let script = r#"chmod 777 .; cp "$BOOMFS" boomfs; mkdir dev
        mount -t tmpfs dev dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse
        exec setpriv --reuid nobody --regid nogroup --clear-groups ./boomfs drill kill-mount --rounds 4 \
            --namenodes 1 --datanodes 1 --clients 1 --data data \
            --run 'echo $BOOMFS_DRILL_RUN >>log && mkdir d && rmdir d' --verify 'seq $(wc -l <log) | cmp - log'"#;
    fs::write(env.path("script"), script)?;
    let output = env.script("unshare --mount sh -eu script")?;
    assert!(output.ok()?.contains("killed workers: 4;"));
    Ok(())
}

#[test]
fn a_drill_does_not_start_if_it_cannot_write_a_report() -> Result<()> {
    let env = test_env()?;
    for option in ["--json", "--html", "--junit"] {
        let ran = env.boomfs(&["drill", "calm", "--data", "data", option, "missing/report"])?;
        ensure!(
            ran.code == Some(1) && ran.stderr.contains("cannot write missing/report"),
            "{ran}"
        );
        ensure!(fs::read_dir(env.path("data")).map_or(0, Iterator::count) == 0);
    }
    Ok(())
}
