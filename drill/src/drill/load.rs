//! Everything that uses the cluster during a drill: the clients, the mount workload and the user's application.

use super::injector::MOUNT_HOST;
use crate::application::{Application, ApplicationReport, Driver, Running};
use crate::hdfs;
use crate::mounted::Mount;
use crate::report::Loss;
use crate::settings::Settings;
use crate::supervised::Supervised;
use crate::target::Target;
use crate::workload::{OpMix, Shared, work};
use anyhow::{Context, Result};
use std::process::Command;
use std::sync::Arc;
use tokio::task::JoinHandle;

type Worker = JoinHandle<Result<()>>;

/// The running load. It ends after `Shared::stop` is set.
pub(super) struct Load {
    pub clients: Vec<Worker>,
    mounted: Option<(Arc<Mount>, Worker)>,
    application: Option<Running>,
}

impl Load {
    /// Starts the load in the directory `/work_dir`.
    pub(crate) async fn start(
        settings: &Settings,
        application: Option<Application>,
        shared: &Arc<Shared>,
        target: &mut Target,
        work_dir: &str,
    ) -> Result<Load> {
        let mut running = None;
        if let Some(application) = application {
            let boomfs = [
                mount_command(settings, target)?,
                mount_command(settings, target)?,
            ];
            let mounts = (boomfs, target.addrs());
            let directories = (settings.plan.folder.as_path(), work_dir);
            running = Some(Running::start(application, shared.clone(), mounts, directories).await?);
        }
        let start_client = |number| {
            let mix = match number {
                0 => OpMix::Reads,
                _ => OpMix::Changes,
            };
            boomfs_io::spawn(work(shared.clone(), target.addrs(), number, mix))
        };
        let mut clients = Vec::from_iter((0..=settings.clients).map(start_client));
        clients.extend(start_hdfs_clients(settings, shared, target, work_dir).await?);
        let mounted = match settings.mount {
            true => Some(start_mounted(settings, shared, target, work_dir).await?),
            false => None,
        };
        Ok(Load {
            clients,
            mounted,
            application: running,
        })
    }

    pub(crate) fn application(&self) -> Option<Arc<Driver>> {
        self.application.as_ref().map(|one| one.driver.clone())
    }

    pub(crate) fn mounts(&self) -> Vec<Supervised> {
        let own = self.mounted.iter().map(|(mount, _)| mount.supervised());
        own.chain(self.application.iter().map(|one| one.mount.clone()))
            .collect()
    }

    /// Ends the load without waiting for the cluster.
    pub(crate) async fn abort(self) {
        self.clients.iter().for_each(JoinHandle::abort);
        // Dropping it waits for its processes.
        let _ = tokio::task::spawn_blocking(move || drop(self.application)).await;
        if let Some((mount, worker)) = self.mounted {
            mount.give_up();
            // The worker's error is expected after the mount was killed.
            let _ = worker.await;
        }
    }

    /// Waits for the mount workload, and returns its failure.
    pub(crate) async fn finish_mounted(&mut self) -> Result<Option<Loss>> {
        let Some((_mount, worker)) = self.mounted.take() else {
            return Ok(None);
        };
        let outcome = worker.await;
        let outcome = outcome.context("the mount workload terminated unexpectedly")?;
        Ok(outcome
            .err()
            .map(|why| Loss::of_error("mount workload", &why)))
    }

    /// Waits for the application and its verification.
    pub(crate) async fn finish_application(
        &mut self,
        progress: &mut impl FnMut(&str),
    ) -> Result<Option<ApplicationReport>> {
        let Some(running) = self.application.take() else {
            return Ok(None);
        };
        progress("waiting for the application");
        running.finish().await.map(Some)
    }
}

async fn start_hdfs_clients(
    settings: &Settings,
    shared: &Arc<Shared>,
    target: &Target,
    work_dir: &str,
) -> Result<Vec<Worker>> {
    let gateways = target.gateways();
    if gateways.is_empty() {
        return Ok(Vec::new());
    }
    let credential = hdfs::credential(&shared.io, target.addrs()).await?;
    let path = format!("/{work_dir}/hdfs-pipeline");
    hdfs::await_full_pipelines(&shared.io, &gateways, &credential, &path).await?;
    let start = |number| {
        let dir = format!("/{work_dir}/hdfs-{number}");
        let work = hdfs::work(shared.clone(), gateways.clone(), credential.clone(), dir);
        boomfs_io::spawn(work)
    };
    Ok((1..=settings.clients).map(start).collect())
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
) -> Result<(Arc<Mount>, Worker)> {
    let boomfs = mount_command(settings, target)?;
    let (addrs, place) = (target.addrs(), settings.plan.folder.join("mount"));
    let start = move || Mount::start(boomfs, &place, &addrs);
    let mount = tokio::task::spawn_blocking(start).await;
    let mount = Arc::new(mount.context("cannot start the mount")??);
    let (worker, shared, work_dir) = (mount.clone(), shared.clone(), work_dir.to_owned());
    let work = tokio::task::spawn_blocking(move || worker.work(&work_dir, &shared));
    Ok((mount, work))
}
