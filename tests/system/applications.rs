//! Databases, build tools and a container (`tests/applications`) on the multi-host testbed, while servers are killed
//! and paused, the mounts lose their workers and a session, and the processors are overloaded. No call may fail.

use crate::testbed::{leader, mount, start};
use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_drill::Supervised;
use boomfs_drill::cluster::Cluster;
use boomfs_tests::{Numbers, Process, TestEnv, eventually};
use rustix::process::Signal;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Each workload with the mounts that it uses. Only `a` loses its session, which would cost a shared database its locks.
const WORKLOADS: [(&str, &[&str]); 8] = [
    ("postgres", &["a"]),
    ("sqlite", &["a"]),
    ("sqlite", &["b", "c"]),
    ("git", &["a"]),
    ("rsync", &["a"]),
    ("make", &["a"]),
    ("python", &["a"]),
    ("container", &["a"]),
];
/// Longer than the timeout of a session.
const OUTAGE: Duration = Duration::from_secs(13);
const SHORT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    KillDataNode,
    PauseLeader,
    PauseDataNode,
    PauseMount,
    CutMount,
    /// So many kills of the mounts' workers.
    KillWorkers(u64),
}

/// Starts every workload, on its own mounts or on the given one.
fn launch(env: &TestEnv, action: &str, on: Option<&[&str]>) -> Result<Vec<Process>> {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/applications/workloads.py"
    );
    let launch = |(at, (name, mounts)): (usize, &(&str, &[&str]))| {
        let state = env.path(&format!("state/{at}"));
        std::fs::create_dir_all(&state)?;
        let dirs = on
            .unwrap_or(mounts)
            .iter()
            .map(|mount| env.path(&format!("{mount}/{at}")));
        // No process of a workload outlives its PID namespace. `timeout` stays root, and so can be killed.
        let mut command = Command::new("unshare");
        command.args([
            "--pid",
            "--fork",
            "--kill-child",
            "timeout",
            "2h",
            "/usr/bin/python3",
            script,
            action,
            name,
        ]);
        Process::start(name, command.arg(state).args(dirs))
    };
    WORKLOADS.iter().enumerate().map(launch).collect()
}

/// Waits until each workload has completed another round.
fn await_progress(workloads: &mut [Process]) -> Result<()> {
    let last = Vec::from_iter(workloads.iter().map(|workload| workload.stdout().pop()));
    for (workload, last) in workloads.iter_mut().zip(last) {
        let number = |line: &str| line.strip_prefix("round ")?.parse::<u64>().ok();
        workload.line(8 * MINUTE, |line| {
            number(line) > last.as_deref().and_then(number)
        })?;
    }
    Ok(())
}

fn await_success(workloads: &mut [Process]) -> Result<()> {
    for (workload, (name, _)) in workloads.iter_mut().zip(WORKLOADS) {
        ensure!(
            workload.wait(8 * MINUTE)?.success(),
            "{name}: {:#?}",
            workload.stderr()
        );
    }
    Ok(())
}

/// A mount without callers must stop sending commands.
fn await_silence(env: &TestEnv, name: &str) -> Result<()> {
    let commands = || boomfs_fuse_mount::stats(&env.path(name)).map(|stats| stats.traffic.commands);
    eventually(MINUTE, "an idle mount", || {
        let before = commands()?;
        sleep(SHORT);
        ensure!(commands()? == before, "{name} keeps sending commands");
        Ok(())
    })
}

fn kill_workers(env: &TestEnv, mounts: &[Process; 3], count: u64) -> Result<()> {
    let (mut numbers, mut pauses) = (Numbers(count), Vec::new());
    // Most workloads use the first mount.
    for at in [0, 1, 0, 2, 0].into_iter().cycle().take(count as usize) {
        sleep(Duration::from_millis(numbers.below(1_000)));
        let (supervisor, place) = (mounts[at].pid(), env.path(["a", "b", "c"][at]));
        pauses.push(Supervised { supervisor, place }.kill_worker()?);
    }
    pauses.sort();
    println!(
        "{count} kills; median pause {:.0?}, longest {:.0?}",
        pauses[pauses.len() / 2],
        pauses[pauses.len() - 1]
    );
    Ok(())
}

fn inject(
    env: &TestEnv,
    cluster: &mut Cluster,
    mounts: &[Process; 3],
    fault: Fault,
    datanode: usize,
) -> Result<()> {
    let (mount, leader) = (
        &mounts[0],
        eventually(MINUTE, "a leader", || leader(cluster))?,
    );
    let mut set = |on| match fault {
        Fault::KillLeader if on => cluster.kill_namenode(leader),
        Fault::KillLeader => cluster.start_namenode(leader),
        Fault::KillDataNode if on => cluster.kill_datanode(datanode),
        Fault::KillDataNode => cluster.start_datanode(datanode),
        Fault::PauseLeader => cluster.pause_namenode(leader, on),
        Fault::PauseDataNode => cluster.pause_datanode(datanode, on),
        Fault::PauseMount => mount.signal(if on { Signal::STOP } else { Signal::CONT }),
        Fault::CutMount => cluster.testbed()?.cut("a", on),
        Fault::KillWorkers(count) if on => kill_workers(env, mounts, count),
        Fault::KillWorkers(_) => Ok(()),
    };
    set(true)?;
    sleep(match fault {
        Fault::KillLeader | Fault::KillDataNode | Fault::PauseLeader => SHORT,
        Fault::PauseDataNode | Fault::PauseMount | Fault::CutMount => OUTAGE,
        Fault::KillWorkers(_) => Duration::ZERO,
    });
    set(false)
}

/// Injects the faults in turn, at least once and for this long. Every other one comes with `hogs` busy processes.
fn run(faults: &[Fault], duration: Duration, hogs: usize) -> Result<()> {
    let env = test_env()?;
    env.set_deadline(2 * duration + 20 * MINUTE);
    let mut cluster = start(&env, 3)?;
    let mut attach = |host| mount(&env, &mut cluster, host);
    let mut mounts = [attach("a")?, attach("b")?, attach("c")?];
    env.sh(&env.path("."), "chmod 755 .")?;
    let mut workloads = launch(&env, "run", None)?;
    let launched = Instant::now();
    let has_reclaimed = |mount: &Process| {
        mount
            .stderr()
            .iter()
            .any(|line| line.contains("was reclaimed"))
    };
    let mut work = || {
        await_progress(&mut workloads)?;
        env.sh(&env.path("state"), "for d in *; do touch $d/start; done")?;
        let (began, mut numbers) = (Instant::now(), Numbers(1));
        for (count, &fault) in faults.iter().cycle().enumerate() {
            if count >= faults.len() && began.elapsed() >= duration {
                break;
            }
            let hog = |_| Process::start("a busy loop", &mut env.shell("while :; do :; done"));
            let hogs = hogs * ((count % faults.len() + count / faults.len()) % 2);
            println!(
                "{:.0?}: {fault:?} with {hogs} busy processes",
                launched.elapsed()
            );
            let _hogs = (0..hogs).map(hog).collect::<Result<Vec<_>>>()?;
            inject(
                &env,
                &mut cluster,
                &mounts,
                fault,
                numbers.below(3) as usize,
            )?;
            await_progress(&mut workloads)?;
        }
        // An election during an outage restarts the session's timeout. A longer outage would make calls time out.
        for _ in 0..3 {
            if !has_reclaimed(&mounts[0]) {
                inject(&env, &mut cluster, &mounts, Fault::CutMount, 0)?;
                await_progress(&mut workloads)?;
            }
        }
        ensure!(has_reclaimed(&mounts[0]), "no outage has ended the session");
        env.sh(&env.path("state"), "for d in *; do touch $d/stop; done")?;
        await_success(&mut workloads)
    };
    work().with_context(|| {
        // The calls in flight and the latencies tell a hang from slow progress.
        let script = "timeout -s KILL 5 $BOOMFS mount --stats a 2>&1 || true";
        let stats = env
            .script(script)
            .map(|said| said.stdout)
            .unwrap_or_default();
        format!("{stats}\n{:#?}", mounts.each_ref().map(Process::stderr))
    })?;
    println!(
        "{:.0?}: {:?}",
        launched.elapsed(),
        Vec::from_iter(workloads.iter().map(|workload| workload.stdout().pop()))
    );
    for name in ["a", "b", "c"] {
        await_silence(&env, name)?;
    }
    mounts.iter_mut().try_for_each(|mount| mount.stop(MINUTE))?;
    let mut fresh = mount(&env, &mut cluster, "fresh")?;
    await_success(&mut launch(&env, "verify", Some(&["fresh"]))?)?;
    fresh.stop(MINUTE)
}

/// S32, S45.
#[test]
fn applications_survive_kills_and_an_outage() -> Result<()> {
    require_fuse!();
    run(
        &[
            Fault::CutMount,
            Fault::KillLeader,
            Fault::KillWorkers(10),
            Fault::KillDataNode,
        ],
        Duration::ZERO,
        1,
    )
}

#[test]
#[ignore = "runs in `.ci/long applications`"]
fn applications_survive_200_killed_workers() -> Result<()> {
    require_fuse!();
    run(&[Fault::KillWorkers(200)], Duration::ZERO, 0)
}

#[test]
#[ignore = "runs in `.ci/long applications`"]
fn applications_survive_half_an_hour_of_faults() -> Result<()> {
    use Fault::{CutMount, KillDataNode, KillLeader, PauseDataNode, PauseLeader, PauseMount};
    require_fuse!();
    let faults = [
        PauseMount,
        KillLeader,
        KillDataNode,
        CutMount,
        PauseLeader,
        PauseDataNode,
        Fault::KillWorkers(10),
    ];
    run(
        &faults,
        30 * MINUTE,
        4 * std::thread::available_parallelism()?.get(),
    )
}
