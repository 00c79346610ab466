//! Runs a drill: starts the workload, injects faults and checks the results.

mod checks;
mod injector;
mod lineage;
mod load;
mod partition;
mod upgrade;

pub use crate::application::Application;
pub use crate::scenario::{
    ABOUT_KILL_PARTITION, ABOUT_LINEAGE, ABOUT_UPGRADE, KILL_PARTITION, LINEAGE, UPGRADE,
};
pub use crate::settings::{Options, Settings};
pub use checks::{History, broken, by_directory};
pub use upgrade::Upgrade;

use crate::cluster::Cluster;
use crate::hosts::Links;
use crate::leaders;
use crate::preload::PreloadedFiles;
use crate::random::Random;
use crate::report::{Loss, Report};
use crate::target::Target;
use crate::tool::require_root;
use crate::work_dir::WorkDir;
use crate::workload::Shared;
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Client, Config};
use boomfs_io::Io;
use checks::{compare_digests, gather};
use injector::{FaultInjector, GATEWAYS};
use load::Load;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// What decides a drill's faults.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Script<'a> {
    /// The fault plan of the settings.
    FaultPlan,
    /// This many faults, each aimed at an acknowledged write.
    Lineage(u32),
    /// A rolling upgrade.
    Upgrade(&'a Upgrade),
    /// A partition is taken down this many times.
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

    /// The scenario in the report, unless the fault plan names it.
    fn name(self) -> Option<&'static str> {
        match self {
            Script::FaultPlan => None,
            Script::Lineage(_) => Some(LINEAGE),
            Script::KillPartition(_) => Some(KILL_PARTITION),
            Script::Upgrade(_) => Some(UPGRADE),
        }
    }

    /// Injects the faults. Returns the losses that the script finds itself.
    async fn inject(
        self,
        settings: &Settings,
        injector: &mut FaultInjector,
        progress: &mut Progress<'_>,
    ) -> Result<Vec<Loss>> {
        let injected = match self {
            Script::Lineage(rounds) => return injector.follow_lineage(rounds, progress).await,
            Script::KillPartition(rounds) => {
                return injector.kill_partition(settings, rounds, progress).await;
            }
            Script::FaultPlan => injector.go(&settings.course, progress).await,
            Script::Upgrade(to) => injector.upgrade(&settings.plan.binary, to, progress).await,
        };
        injected.map(|()| Vec::new())
    }
}

/// A future that stays on its thread.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

type Progress<'a> = Box<dyn FnMut(&str) + 'a>;

/// Runs a drill and passes messages to `progress`. If `stop` completes, undoes active faults and ends early.
///
/// # Errors
/// The cluster fails to start or recover, or the drill is stopped. Data loss is returned in the report instead.
pub fn run<'a>(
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
    let mounts = settings.mount || options.application.is_some();
    let preparing = prepare(&io, &addrs, mounts, settings);
    let (work_dir, preloaded) = unless_stopped(stop.as_mut(), preparing).await?;
    let shared = Arc::new(Shared::new(io, settings.pause, live > 0, work_dir.ino));
    let (application, name) = (options.application, &work_dir.name);
    let mut load = Load::start(settings, application, &shared, &mut target, name).await?;
    let mut injector = FaultInjector {
        shared: shared.clone(),
        target,
        random: Random::new(seed),
        application: load.application(),
        mounts: load.mounts(),
        faults: Vec::new(),
        done_ns: 0,
    };
    let terms = boomfs_io::spawn(leaders::watch(shared.clone(), addrs.clone()));
    let injecting = script.inject(settings, &mut injector, &mut progress);
    let injected = unless_stopped(stop.as_mut(), injecting).await;
    shared.stop.store(true, Ordering::Relaxed);
    let mut losses = match injected {
        Ok(losses) => losses,
        Err(why) => {
            undo_faults(&mut injector.target, &mut progress);
            load.abort().await;
            return Err(why);
        }
    };
    losses.extend(load.finish_mounted().await?);
    let checking = async {
        let application = load.finish_application(&mut progress).await?;
        let (directories, unread) = gather(&shared, &addrs, load.clients).await?;
        losses.extend(unread);
        progress(&format!("checking {} directories", directories.len()));
        losses.extend(broken(&directories));
        losses.extend(preloaded.losses(shared.io.clone(), addrs.clone()).await?);
        let digests = compare_digests(&shared.io, &injector.target, &mut losses).await;
        Ok((application, directories, digests))
    };
    let (application, directories, digests) = unless_stopped(stop.as_mut(), checking).await?;
    if settings.given.is_some() {
        match losses.is_empty() && application.as_ref().is_none_or(|done| done.has_passed()) {
            true => work_dir.remove(shared.io.clone(), addrs.clone()).await?,
            false => progress(&format!("the drill's files were kept in /{name}")),
        }
    }
    let (nodes, all) = ((addrs.len(), live), directories.into_values().flatten());
    let faults = injector.faults;
    let mut report = Report::new(settings, nodes, all.collect(), faults, losses, &shared);
    report.application = application;
    report.seed = Some(seed);
    report.max_failover_ms = options.max_failover.map(|limit| limit.as_secs_f64() * 1e3);
    report.digests = digests;
    let (terms, steps) = terms
        .await
        .context("the leader probe terminated unexpectedly")?;
    report.leaders = terms;
    report.explain_failovers(&steps);
    if let Some(name) = script.name() {
        name.clone_into(&mut report.scenario);
    }
    Ok(report)
}

/// Creates the working directory and its preloaded files.
async fn prepare(
    io: &Io,
    addrs: &[String],
    mounts: bool,
    settings: &Settings,
) -> Result<(WorkDir, PreloadedFiles)> {
    let work_dir = WorkDir::make(io.clone(), addrs.to_vec()).await?;
    if mounts {
        work_dir.take_ownership(io.clone(), addrs.to_vec()).await?;
    }
    let preloaded = PreloadedFiles::make(io.clone(), addrs.to_vec(), work_dir.ino, settings.files);
    let preloaded = preloaded.await?;
    Ok((work_dir, preloaded))
}

fn undo_faults(target: &mut Target, progress: &mut Progress<'_>) {
    for why in target.mend() {
        progress(&format!(
            "cannot undo a fault; restore the node manually: {why:#}"
        ));
    }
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
