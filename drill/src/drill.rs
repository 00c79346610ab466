//! Runs a drill: starts the workload, injects faults and checks the results.

mod chaos;
mod checks;
mod lineage;
mod partition;
mod upgrade;

pub use crate::scenario::{
    ABOUT_KILL_PARTITION, ABOUT_LINEAGE, ABOUT_UPGRADE, KILL_PARTITION, LINEAGE, UPGRADE,
};
pub use crate::{report::failovers, settings::Settings, workload::OPERATION};
pub use checks::{History, broken, by_directory};
pub use upgrade::Upgrade;

use crate::cluster::Cluster;
use crate::ground::Ground;
use crate::hdfs;
use crate::leaders;
use crate::many::Many;
use crate::mounted::Mount;
use crate::report::{Loss, Report};
use crate::target::Target;
use crate::workload::{Habit, Shared, work};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Client, Config};
use boomfs_io::Io;
use chaos::{Chaos, GATEWAYS};
use checks::gather;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::task::JoinHandle;

/// Runs a drill and passes progress messages to `tell`. If `stop` completes, undoes active faults and ends early.
///
/// # Errors
/// The cluster fails to start or recover, or the drill is stopped. Data loss is returned in the report instead.
pub fn run<'a>(
    settings: &'a Settings,
    tell: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_told(settings, Script::Course, Box::new(tell), Box::pin(stop))
}

/// Like [`run`], but instead of following `settings.course`, aims each of `rounds` faults at an acknowledged write.
///
/// # Errors
/// As for [`run`]. The drill must start its own cluster.
pub fn run_lineage<'a>(
    settings: &'a Settings,
    rounds: u32,
    tell: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_told(
        settings,
        Script::Lineage(rounds),
        Box::new(tell),
        Box::pin(stop),
    )
}

/// Like [`run`], but instead of following `settings.course`, upgrades the cluster.
///
/// # Errors
/// As for [`run`], or the cluster does not behave as `docs/UPGRADES.md` says.
pub fn run_upgrade<'a>(
    settings: &'a Settings,
    upgrade: &'a Upgrade,
    tell: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_told(
        settings,
        Script::Upgrade(upgrade),
        Box::new(tell),
        Box::pin(stop),
    )
}

/// Like [`run`], but instead of following `settings.course`, takes a partition down `rounds` times.
///
/// # Errors
/// As for [`run`]. The drill must start its own cluster.
pub fn run_kill_partition<'a>(
    settings: &'a Settings,
    rounds: u32,
    tell: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_told(
        settings,
        Script::KillPartition(rounds),
        Box::new(tell),
        Box::pin(stop),
    )
}

/// What decides a drill's faults.
#[derive(Clone, Copy)]
enum Script<'a> {
    Course,
    /// This many rounds.
    Lineage(u32),
    Upgrade(&'a Upgrade),
    /// This many rounds.
    KillPartition(u32),
}

impl Script<'_> {
    fn check(self, settings: &Settings) -> Result<()> {
        match self {
            Script::Lineage(_) if settings.given.is_some() => bail!(
                "the lineage drill kills every node that holds a write, so it starts its own cluster; omit --cluster"
            ),
            Script::KillPartition(_)
                if settings.given.is_some()
                    || settings.plan.namespaces
                    || settings.plan.disks.is_some() =>
            {
                bail!(
                    "the kill-partition drill adds a partition to its own cluster; omit --cluster, --namespaces and --disks"
                )
            }
            Script::Upgrade(upgrade) => upgrade.check(settings),
            _ => Ok(()),
        }
    }
}

/// A future that stays on its thread.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

type Tell<'a> = Box<dyn FnMut(&str) + 'a>;

fn run_told<'a>(
    settings: &'a Settings,
    script: Script<'a>,
    tell: Tell<'a>,
    stop: Boxed<'a, &'static str>,
) -> Boxed<'a, Result<Report>> {
    Box::pin(drive(settings, script, tell, stop))
}

async fn drive(
    settings: &Settings,
    script: Script<'_>,
    mut tell: Tell<'_>,
    mut stop: Boxed<'_, &'static str>,
) -> Result<Report> {
    script.check(settings)?;
    // Not cancellable: that would leak a starting process.
    let target = start(settings).await?;
    for scenario in settings.course.scenarios() {
        target.can(scenario)?;
    }
    let io = settings.plan.io()?;
    let addrs = target.addrs();
    let live = data_nodes(&io, &addrs, &target).await?;
    tell(&format!(
        "{} NameNodes, {live} DataNodes, {} clients",
        addrs.len(),
        settings.clients
    ));
    let (ground, many) = unless(stop.as_mut(), async {
        let ground = Ground::make(io.clone(), addrs.clone()).await?;
        let many = Many::make(io.clone(), addrs.clone(), ground.ino, settings.files).await?;
        Ok((ground, many))
    })
    .await?;
    let shared = Arc::new(Shared::new(io, settings.pause, live > 0, ground.ino));
    let mut clients: Vec<_> = (0..=settings.clients)
        .map(|number| {
            let habit = match number {
                0 => Habit::Reads,
                _ => Habit::Changes,
            };
            boomfs_io::spawn(work(shared.clone(), addrs.clone(), number, habit))
        })
        .collect();
    let gateways = target.gateways();
    if !gateways.is_empty() {
        let credential = hdfs::credential(&shared.io, addrs.clone()).await?;
        let path = format!("/{}/hdfs-pipeline", ground.name);
        hdfs::await_full_pipelines(&shared.io, &gateways, &credential, &path).await?;
        for number in 1..=settings.clients {
            let dir = format!("/{}/hdfs-{number}", ground.name);
            clients.push(boomfs_io::spawn(hdfs::work(
                shared.clone(),
                gateways.clone(),
                credential.clone(),
                dir,
            )));
        }
    }
    let mounted = match settings.mount {
        true => Some(start_mounted(settings, &shared, addrs.clone(), &ground.name).await?),
        false => None,
    };
    let mut chaos = Chaos {
        shared: shared.clone(),
        target,
        faults: Vec::new(),
        done_ns: 0,
    };
    let terms = boomfs_io::spawn(leaders::watch(shared.clone(), addrs.clone()));
    let mut losses = Vec::new();
    let troubled = unless(stop.as_mut(), async {
        match script {
            Script::Course => chaos.go(&settings.course, &mut tell).await?,
            Script::Lineage(rounds) => losses = chaos.follow_lineage(rounds, &mut tell).await?,
            Script::KillPartition(rounds) => {
                losses = chaos.kill_partition(settings, rounds, &mut tell).await?
            }
            Script::Upgrade(to) => chaos.upgrade(&settings.plan.binary, to, &mut tell).await?,
        }
        Ok(())
    })
    .await;
    shared.stop.store(true, Ordering::Relaxed);
    if let Err(why) = troubled {
        for why in chaos.target.mend() {
            tell(&format!(
                "cannot undo a fault; restore the node manually: {why:#}"
            ));
        }
        clients.iter().for_each(JoinHandle::abort);
        if let Some((mount, worker)) = mounted {
            mount.give_up();
            // The worker's error is expected after the mount was killed.
            let _ = worker.await;
        }
        return Err(why);
    }
    if let Some((_mount, worker)) = mounted
        && let Err(why) = worker
            .await
            .context("the mount workload terminated unexpectedly")?
    {
        losses.push(Loss {
            what: "mount workload".to_owned(),
            why: format!("{why:#}"),
        });
    }
    let gathered = gather(&shared, &addrs, clients);
    let (directories, unread) = unless(stop.as_mut(), gathered).await?;
    losses.extend(unread);
    tell(&format!("checking {} directories", directories.len()));
    losses.extend(broken(&directories));
    let files = many.losses(shared.io.clone(), addrs.clone());
    losses.extend(unless(stop.as_mut(), files).await?);
    if settings.given.is_some() && losses.is_empty() {
        ground.remove(shared.io.clone(), addrs.clone()).await?;
    }
    let all = directories.into_values().flatten();
    let mut report = Report::new(
        settings,
        (addrs.len(), live),
        all.collect(),
        chaos.faults,
        losses,
        &shared,
    );
    report.leaders = terms
        .await
        .context("the leader probe terminated unexpectedly")?;
    match script {
        Script::Course => {}
        Script::Lineage(_) => report.scenario = LINEAGE.to_owned(),
        Script::KillPartition(_) => report.scenario = KILL_PARTITION.to_owned(),
        Script::Upgrade(_) => report.scenario = UPGRADE.to_owned(),
    }
    Ok(report)
}

/// Runs `act`, cancelling it if `stop` completes first.
async fn unless<T>(
    stop: Pin<&mut dyn Future<Output = &'static str>>,
    act: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        biased;
        why = stop => bail!("stopped by {why}"),
        done = act => done,
    }
}

/// Starts a cluster, unless an existing one was specified.
async fn start(settings: &Settings) -> Result<Target> {
    if let Some(given) = &settings.given {
        return Ok(Target::Given(given.clone()));
    }
    let plan = settings.plan.clone();
    ensure!(
        plan.namenodes > 0,
        "a drill must have at least one NameNode"
    );
    let needs_gateways = settings
        .course
        .scenarios()
        .iter()
        .any(|s| s.needs_gateways());
    let starting = tokio::task::spawn_blocking(move || {
        let mut cluster = Cluster::start(&plan)?;
        if needs_gateways {
            (0..GATEWAYS).try_for_each(|_| cluster.add_gateway())?;
        }
        anyhow::Ok(cluster)
    });
    Ok(Target::Own(
        starting.await.context("cannot start the cluster")??,
    ))
}

/// The number of live DataNodes. Those that the drill just started count even if they have not registered yet.
async fn data_nodes(io: &Io, addrs: &[String], target: &Target) -> Result<usize> {
    if let Target::Own(cluster) = target {
        return Ok(cluster.datanodes());
    }
    let client = Client::observer(io.clone(), Config::new(addrs.to_vec(), "drill")).await?;
    let status = client.status().await;
    client.close().await?;
    Ok(status?.nodes.iter().filter(|d| d.live).count())
}

/// Mounts the filesystem and starts the mount workload.
async fn start_mounted(
    settings: &Settings,
    shared: &Arc<Shared>,
    addrs: Vec<String>,
    ground: &str,
) -> Result<(Arc<Mount>, JoinHandle<Result<()>>)> {
    let (boomfs, place) = (settings.plan.command(), settings.plan.folder.join("mount"));
    let start = move || Mount::start(boomfs, &place, &addrs);
    let mount = tokio::task::spawn_blocking(start).await;
    let mount = Arc::new(mount.context("cannot start the mount")??);
    let (worker, shared, ground) = (mount.clone(), shared.clone(), ground.to_owned());
    let work = tokio::task::spawn_blocking(move || worker.work(&ground, &shared));
    Ok((mount, work))
}
