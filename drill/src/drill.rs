//! Runs a drill: starts the workload, injects faults and checks the results.

mod checks;
mod injector;
mod lineage;
mod partition;
mod upgrade;

pub use crate::application::Application;
pub use crate::scenario::{
    ABOUT_KILL_PARTITION, ABOUT_LINEAGE, ABOUT_UPGRADE, KILL_PARTITION, LINEAGE, UPGRADE,
};
pub use crate::settings::{Options, Settings};
pub use crate::{report::failovers, workload::OPERATION_TIMEOUT as OPERATION};
pub use checks::{History, broken, by_directory};
pub use upgrade::Upgrade;

use crate::application::Running;
use crate::cluster::Cluster;
use crate::hosts::Links;
use crate::mounted::Mount;
use crate::preload::PreloadedFiles;
use crate::random::Random;
use crate::report::{Loss, Report};
use crate::target::Target;
use crate::tool::require_root;
use crate::work_dir::WorkDir;
use crate::workload::{OpMix, Shared, work};
use crate::{Engines, digests, hdfs, leaders};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Client, Config};
use boomfs_io::Io;
use checks::gather;
use injector::{FaultInjector, GATEWAYS, MOUNT_HOST};
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::task::JoinHandle;

/// Runs a drill and passes messages to `progress`. If `stop` completes, undoes active faults and ends early.
///
/// # Errors
/// The cluster fails to start or recover, or the drill is stopped. Data loss is returned in the report instead.
pub fn run<'a>(
    settings: &'a Settings,
    progress: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_on(
        settings,
        Script::FaultPlan,
        Engines::default(),
        progress,
        stop,
    )
}

/// Like [`run`], but instead of following `settings.course`, aims each of `rounds` faults at an acknowledged write.
///
/// # Errors
/// As for [`run`]. The drill must start its own cluster.
pub fn run_lineage<'a>(
    settings: &'a Settings,
    rounds: u32,
    progress: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_on(
        settings,
        Script::Lineage(rounds),
        Engines::default(),
        progress,
        stop,
    )
}

/// Like [`run`], but instead of following `settings.course`, upgrades the cluster.
///
/// # Errors
/// As for [`run`], or the cluster does not behave as `docs/UPGRADES.md` says.
pub fn run_upgrade<'a>(
    settings: &'a Settings,
    upgrade: &'a Upgrade,
    progress: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_on(
        settings,
        Script::Upgrade(upgrade),
        Engines::default(),
        progress,
        stop,
    )
}

/// Like [`run`], but instead of following `settings.course`, takes a partition down `rounds` times.
///
/// # Errors
/// As for [`run`]. The drill must start its own cluster.
pub fn run_kill_partition<'a>(
    settings: &'a Settings,
    rounds: u32,
    progress: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_on(
        settings,
        Script::KillPartition(rounds),
        Engines::default(),
        progress,
        stop,
    )
}

/// Runs any script.
///
/// # Errors
/// As for the function that the script names.
pub fn run_on<'a>(
    settings: &'a Settings,
    script: Script<'a>,
    _: Engines,
    progress: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    run_with(settings, script, None, progress, stop)
}

/// Like [`run_on`]. With `testbed`, a cluster that the drill starts has a host for each node and for the mount.
///
/// # Errors
/// As for [`run_on`].
pub fn run_with<'a>(
    settings: &'a Settings,
    script: Script<'a>,
    testbed: Option<Links>,
    progress: impl FnMut(&str) + 'a,
    stop: impl Future<Output = &'static str> + 'a,
) -> Boxed<'a, Result<Report>> {
    let options = Options {
        testbed,
        ..Options::default()
    };
    run_with_options(
        settings,
        script,
        options,
        Box::new(progress),
        Box::pin(stop),
    )
}

/// What decides a drill's faults.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Script<'a> {
    /// See [`run`].
    FaultPlan,
    /// This many rounds; see [`run_lineage`].
    Lineage(u32),
    /// See [`run_upgrade`].
    Upgrade(&'a Upgrade),
    /// This many rounds; see [`run_kill_partition`].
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
            Script::Upgrade(upgrade) => upgrade.check(settings).and(require_root()),
            Script::KillPartition(_) => require_root(),
            _ => Ok(()),
        }
    }
}

/// A future that stays on its thread.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

type Progress<'a> = Box<dyn FnMut(&str) + 'a>;

/// Like [`run_on`], with options.
///
/// # Errors
/// As for [`run_on`].
pub fn run_with_options<'a>(
    settings: &'a Settings,
    script: Script<'a>,
    options: Options,
    progress: Progress<'a>,
    stop: Boxed<'a, &'static str>,
) -> Boxed<'a, Result<Report>> {
    Box::pin(drive(settings, script, options, progress, stop))
}

async fn drive(
    settings: &Settings,
    script: Script<'_>,
    options: Options,
    mut progress: Progress<'_>,
    mut stop: Boxed<'_, &'static str>,
) -> Result<Report> {
    script.check(settings)?;
    // Not cancellable: that would leak a starting process.
    let mut target = start(settings, options.testbed, options.namenode_args).await?;
    for scenario in settings.course.scenarios() {
        target.can(scenario)?;
    }
    let io = settings.plan.io()?;
    let addrs = target.addrs();
    let live = data_nodes(&io, &addrs, &target).await?;
    // JSON readers that use floats would round a longer seed.
    let seed = options.seed.unwrap_or_else(|| io.random_u64() >> 32);
    progress(&format!(
        "{} NameNodes, {live} DataNodes, {} clients, seed {seed}",
        addrs.len(),
        settings.clients
    ));
    let (work_dir, preloaded) = unless_stopped(stop.as_mut(), async {
        let work_dir = WorkDir::make(io.clone(), addrs.clone()).await?;
        if settings.mount || options.application.is_some() {
            work_dir.take_ownership(io.clone(), addrs.clone()).await?;
        }
        let preloaded =
            PreloadedFiles::make(io.clone(), addrs.clone(), work_dir.ino, settings.files).await?;
        Ok((work_dir, preloaded))
    })
    .await?;
    let shared = Arc::new(Shared::new(io, settings.pause, live > 0, work_dir.ino));
    let mut running = None;
    if let Some(application) = options.application {
        let boomfs = [
            mount_command(settings, &mut target)?,
            mount_command(settings, &mut target)?,
        ];
        let directories = (settings.plan.folder.as_path(), work_dir.name.as_str());
        running = Some(
            Running::start(
                application,
                shared.clone(),
                (boomfs, addrs.clone()),
                directories,
            )
            .await?,
        );
    }
    let mut clients: Vec<_> = (0..=settings.clients)
        .map(|number| {
            let mix = match number {
                0 => OpMix::Reads,
                _ => OpMix::Changes,
            };
            boomfs_io::spawn(work(shared.clone(), addrs.clone(), number, mix))
        })
        .collect();
    let gateways = target.gateways();
    if !gateways.is_empty() {
        let credential = hdfs::credential(&shared.io, addrs.clone()).await?;
        let path = format!("/{}/hdfs-pipeline", work_dir.name);
        hdfs::await_full_pipelines(&shared.io, &gateways, &credential, &path).await?;
        for number in 1..=settings.clients {
            let dir = format!("/{}/hdfs-{number}", work_dir.name);
            clients.push(boomfs_io::spawn(hdfs::work(
                shared.clone(),
                gateways.clone(),
                credential.clone(),
                dir,
            )));
        }
    }
    let mounted = match settings.mount {
        true => Some(start_mounted(settings, &shared, &mut target, &work_dir.name).await?),
        false => None,
    };
    let mut injector = FaultInjector {
        shared: shared.clone(),
        target,
        random: Random::new(seed),
        application: running.as_ref().map(|running| running.driver.clone()),
        faults: Vec::new(),
        done_ns: 0,
    };
    let terms = boomfs_io::spawn(leaders::watch(shared.clone(), addrs.clone()));
    let mut losses = Vec::new();
    let injected = unless_stopped(stop.as_mut(), async {
        match script {
            Script::FaultPlan => injector.go(&settings.course, &mut progress).await?,
            Script::Lineage(rounds) => {
                losses = injector.follow_lineage(rounds, &mut progress).await?
            }
            Script::KillPartition(rounds) => {
                losses = injector
                    .kill_partition(settings, rounds, &mut progress)
                    .await?
            }
            Script::Upgrade(to) => {
                injector
                    .upgrade(&settings.plan.binary, to, &mut progress)
                    .await?
            }
        }
        Ok(())
    })
    .await;
    shared.stop.store(true, Ordering::Relaxed);
    if let Err(why) = injected {
        for why in injector.target.mend() {
            progress(&format!(
                "cannot undo a fault; restore the node manually: {why:#}"
            ));
        }
        clients.iter().for_each(JoinHandle::abort);
        drop(running);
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
        losses.push(Loss::of_error("mount workload", &why));
    }
    let mut application = None;
    if let Some(running) = running {
        progress("waiting for the application");
        application = Some(unless_stopped(stop.as_mut(), running.finish()).await?);
    }
    let gathered = gather(&shared, &addrs, clients);
    let (directories, unread) = unless_stopped(stop.as_mut(), gathered).await?;
    losses.extend(unread);
    progress(&format!("checking {} directories", directories.len()));
    losses.extend(broken(&directories));
    let files = preloaded.losses(shared.io.clone(), addrs.clone());
    losses.extend(unless_stopped(stop.as_mut(), files).await?);
    if settings.given.is_some() {
        match losses.is_empty() && application.as_ref().is_none_or(|done| done.has_passed()) {
            true => work_dir.remove(shared.io.clone(), addrs.clone()).await?,
            false => progress(&format!(
                "the drill's files were kept in /{}",
                work_dir.name
            )),
        }
    }
    let mut compared = Vec::new();
    if let Target::Own(cluster) = &injector.target {
        for (partition, addrs) in (0..).zip([cluster.addrs(), cluster.partition_addrs()]) {
            let comparing = async { Ok(digests::compare(&shared.io, partition, &addrs).await) };
            match unless_stopped(stop.as_mut(), comparing).await? {
                Ok(comparison) => compared.extend(comparison),
                Err(why) => losses.push(Loss::of_error("replicated state", &why)),
            }
        }
    }
    let all = directories.into_values().flatten();
    let mut report = Report::new(
        settings,
        (addrs.len(), live),
        all.collect(),
        injector.faults,
        losses,
        &shared,
    );
    report.application = application;
    report.seed = Some(seed);
    report.max_failover_ms = options.max_failover.map(|limit| limit.as_secs_f64() * 1e3);
    report.digests = compared;
    let (terms, steps) = terms
        .await
        .context("the leader probe terminated unexpectedly")?;
    report.leaders = terms;
    report.explain_failovers(&steps);
    match script {
        Script::FaultPlan => {}
        Script::Lineage(_) => report.scenario = LINEAGE.to_owned(),
        Script::KillPartition(_) => report.scenario = KILL_PARTITION.to_owned(),
        Script::Upgrade(_) => report.scenario = UPGRADE.to_owned(),
    }
    Ok(report)
}

/// Runs `act`, cancelling it if `stop` completes first.
async fn unless_stopped<T>(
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
async fn start(
    settings: &Settings,
    testbed: Option<Links>,
    namenode_args: Vec<String>,
) -> Result<Target> {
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
        let mut cluster = Cluster::start_with_args(&plan, testbed, namenode_args)?;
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

/// A `boomfs` command on the host of the mounts.
fn mount_command(settings: &Settings, target: &mut Target) -> Result<Command> {
    match target {
        Target::Own(cluster) => cluster.client_command(MOUNT_HOST),
        Target::Given(_) => Ok(settings.plan.command()),
    }
}

async fn start_mounted(
    settings: &Settings,
    shared: &Arc<Shared>,
    target: &mut Target,
    work_dir: &str,
) -> Result<(Arc<Mount>, JoinHandle<Result<()>>)> {
    let boomfs = mount_command(settings, target)?;
    let (addrs, place) = (target.addrs(), settings.plan.folder.join("mount"));
    let start = move || Mount::start(boomfs, &place, &addrs);
    let mount = tokio::task::spawn_blocking(start).await;
    let mount = Arc::new(mount.context("cannot start the mount")??);
    let (worker, shared, work_dir) = (mount.clone(), shared.clone(), work_dir.to_owned());
    let work = tokio::task::spawn_blocking(move || worker.work(&work_dir, &shared));
    Ok((mount, work))
}
