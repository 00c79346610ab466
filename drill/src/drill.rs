//! Runs a drill: starts the workload, injects faults and checks the results.

mod checks;
mod lineage;
mod partition;
mod upgrade;

pub use checks::{History, broken, by_directory};
pub use partition::{ABOUT_KILL_PARTITION, KILL_PARTITION, run_kill_partition};
pub use upgrade::{ABOUT_UPGRADE, UPGRADE, Upgrade, run_upgrade};

use crate::cluster::{Cluster, Plan};
use crate::given::Given;
use crate::ground::Ground;
use crate::hdfs;
use crate::leaders;
use crate::many::Many;
use crate::mounted::Mount;
use crate::report::{Fault, Loss, Report};
use crate::scenario::Scenario;
use crate::schedule::{Course, Due};
use crate::target::{Deed, Target};
use crate::workload::{Habit, Shared, work};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Client, Config, Identity, NodeId};
use boomfs_io::Io;
use checks::gather;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Timeout for the cluster to recover from a fault.
const RECOVERY: Duration = Duration::from_secs(60);
/// Timeout for one client operation. It exceeds the recovery timeout.
pub const OPERATION: Duration = Duration::from_secs(90);
/// Duration of a pause, a partition or a DataNode outage.
const PAUSED: Duration = Duration::from_secs(2);
/// Duration of a gateway's pause. It exceeds the timeout of the HDFS clients, but not that of the gateway's session.
const STALLED: Duration = Duration::from_secs(9);
/// The number of HDFS gateways, for scenarios that need them.
const GATEWAYS: usize = 3;
/// Duration of a quorum loss.
const DEAD: Duration = Duration::from_secs(10);
/// Maximum delay, in ms, from requesting a membership change to killing the leader. The kill can fall before, during or
/// just after the change.
const CHANGING: u64 = 300;
/// Polling interval for the cluster's state.
const POLL: Duration = Duration::from_millis(50);
/// A NameNode that lags by at most this many log slots counts as caught up.
const MAX_LAG: u64 = 200;
/// Acknowledgments this soon after a fault may come from the old leader.
const ECHO_NS: u64 = 10_000_000;

/// The configuration of a drill.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster to start, and the binary to mount with.
    pub plan: Plan,
    /// An existing cluster to use instead.
    pub given: Option<Given>,
    /// The faults and their timing.
    pub course: Course,
    /// The number of read-write clients. One read-only client is always added.
    pub clients: u64,
    /// Pause between two operations of one client.
    pub pause: Duration,
    /// Add a client that uses a FUSE mount.
    pub mount: bool,
    /// The number of files to create before the first fault.
    pub files: u64,
}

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

/// The name of the drill that [`run_lineage`] runs.
pub const LINEAGE: &str = "lineage";
/// Its description.
pub const ABOUT_LINEAGE: &str = "Trace an acknowledged write to its votes or replicas, kill all of them, and read it back from one";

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

/// Injects faults and waits for recovery.
struct Chaos {
    shared: Arc<Shared>,
    target: Target,
    faults: Vec<Fault>,
    /// When injection of the current fault completed.
    done_ns: u64,
}

impl Chaos {
    async fn go(&mut self, course: &Course, tell: &mut impl FnMut(&str)) -> Result<()> {
        self.wait_healthy().await?;
        match course {
            Course::Rounds {
                scenario,
                rounds,
                interval,
            } => {
                let span = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
                for round in 1..=*rounds {
                    self.wait_healthy().await?;
                    let wait = span / 10 + self.draw(span - span / 10);
                    self.shared.io.sleep(Duration::from_millis(wait)).await;
                    let what = self.fault(*scenario).await?;
                    tell(&format!("{round}/{rounds}: {what}"));
                }
            }
            Course::Schedule(all) => {
                let began = self.shared.now();
                for Due { at, scenario } in all {
                    let passed = Duration::from_nanos(self.shared.now().saturating_sub(began));
                    self.shared.io.sleep(at.saturating_sub(passed)).await;
                    let what = self.fault(*scenario).await?;
                    tell(&format!("{} s: {what}", at.as_secs_f64()));
                }
            }
        }
        self.wait_healthy().await?;
        self.shared.io.sleep(Duration::from_millis(500)).await;
        Ok(())
    }

    /// Injects and undoes one fault, and returns its description.
    async fn fault(&mut self, scenario: Scenario) -> Result<String> {
        let scenario = self.pick(scenario);
        let from_ns = self.shared.now();
        self.done_ns = from_ns;
        let what = self.inject(scenario).await?;
        self.faults.push(Fault {
            scenario,
            what: what.clone(),
            from_ns,
            done_ns: self.done_ns,
            to_ns: self.shared.now(),
        });
        Ok(what)
    }

    fn draw(&self, below: u64) -> u64 {
        self.shared.io.random_u64() % below.max(1)
    }

    fn pick(&self, scenario: Scenario) -> Scenario {
        if scenario != Scenario::Random {
            return scenario;
        }
        let all = self.target.possible();
        let at = usize::try_from(self.draw(all.len() as u64)).unwrap_or(0);
        all.get(at).copied().unwrap_or(Scenario::Calm)
    }

    /// Waits until all NameNodes respond and have caught up, and one is the leader.
    async fn wait_healthy(&self) -> Result<()> {
        let started = self.shared.now();
        loop {
            let mut slots = Vec::new();
            let mut leads = false;
            for at in 0..self.target.namenodes() {
                // A new member may not know its ID yet.
                let identity = self.target.identity(&self.shared.io, at).await;
                if let Some(identity) = identity.filter(|i| i.node != NodeId(0)) {
                    leads |= identity.leads;
                    slots.push(identity.slot);
                }
            }
            let newest = slots.iter().max().copied().unwrap_or(0);
            let all = slots.len() == self.target.namenodes();
            if leads && all && slots.iter().all(|slot| newest - slot <= MAX_LAG) {
                return Ok(());
            }
            let since = Duration::from_nanos(self.shared.now().saturating_sub(started));
            if since > RECOVERY {
                bail!(
                    "the cluster did not recover within {RECOVERY:?} (log slots of the responding NameNodes: {slots:?}, leader elected: {leads})"
                );
            }
            self.shared.io.sleep(POLL).await;
        }
    }

    /// Waits for a leader other than `but`.
    async fn taken_over(&self, but: usize) -> Result<usize> {
        let next = async || {
            let leader = self.target.leader(&self.shared.io).await;
            leader.filter(|leader| *leader != but)
        };
        self.until("no other NameNode became leader", next).await
    }

    async fn leader(&self) -> Result<usize> {
        let leader = async || self.target.leader(&self.shared.io).await;
        self.until("no leader was elected", leader).await
    }

    async fn identity(&self, at: usize) -> Result<Identity> {
        let identity = async || self.target.identity(&self.shared.io, at).await;
        let silent = format!("NameNode {} did not respond", at + 1);
        self.until(&silent, identity).await
    }

    /// Polls until `ask` returns a value. `silent` is the error message on timeout.
    async fn until<T>(&self, silent: &str, ask: impl AsyncFn() -> Option<T>) -> Result<T> {
        let started = self.shared.now();
        loop {
            if let Some(answer) = ask().await {
                return Ok(answer);
            }
            let since = Duration::from_nanos(self.shared.now().saturating_sub(started));
            ensure!(since < RECOVERY, "{silent} within {RECOVERY:?}");
            self.shared.io.sleep(POLL).await;
        }
    }

    async fn follower(&self) -> Result<usize> {
        let leader = self.leader().await?;
        let count = self.target.namenodes();
        let step = 1 + usize::try_from(self.draw(count as u64 - 1)).unwrap_or(0);
        Ok((leader + step) % count)
    }

    /// Injects a NameNode fault and undoes it after [`PAUSED`].
    async fn for_a_while(&mut self, at: usize, inject: Deed, mend: Deed) -> Result<()> {
        self.target.namenode(at, inject)?;
        self.done_ns = self.shared.now();
        self.shared.io.sleep(PAUSED).await;
        self.target.namenode(at, mend)
    }

    /// Injects and undoes a fault on a random DataNode. Returns its number, starting at 1.
    async fn datanode_for_a_while(&mut self, inject: Deed, mend: Deed) -> Result<usize> {
        let count = self.target.datanodes() as u64;
        let at = usize::try_from(self.draw(count)).unwrap_or(0);
        self.target.datanode(at, inject)?;
        self.shared.io.sleep(PAUSED).await;
        self.target.datanode(at, mend)?;
        Ok(at + 1)
    }

    /// Keeps the leader's disk full until another NameNode takes over.
    async fn fill_disk(&mut self) -> Result<String> {
        let leader = self.leader().await?;
        let started = self.shared.now();
        let next = loop {
            // Refill, because the NameNode may have freed space.
            self.target.namenode(leader, Deed::Fill)?;
            if let Some(next) = self
                .target
                .leader(&self.shared.io)
                .await
                .filter(|l| *l != leader)
            {
                break next;
            }
            let since = Duration::from_nanos(self.shared.now().saturating_sub(started));
            ensure!(
                since < RECOVERY,
                "NameNode {} is still the leader {RECOVERY:?} after its disk was filled",
                leader + 1
            );
            self.shared.io.sleep(POLL).await;
        };
        self.target.namenode(leader, Deed::Free)?;
        Ok(format!(
            "filled the disk of NameNode {}; NameNode {} became leader",
            leader + 1,
            next + 1
        ))
    }

    /// Replaces a random NameNode.
    async fn lose_namenode(&mut self) -> Result<String> {
        // The other NameNodes must have caught up before a data directory is deleted.
        self.wait_healthy().await?;
        let count = self.target.namenodes();
        let at = usize::try_from(self.draw(count as u64)).unwrap_or(0);
        let lost = self.identity(at).await?;
        let what = match lost.leads {
            true => "leader",
            false => "follower",
        };
        self.target.namenode(at, Deed::Kill)?;
        let from_ns = self.shared.now();
        self.target.replace_namenode(at, lost.node)?;
        self.wait_healthy().await?;
        let took = Duration::from_nanos(self.shared.now() - from_ns);
        Ok(format!(
            "killed NameNode {} ({what}) and deleted its data directory; its replacement caught up in {:.1} s",
            at + 1,
            took.as_secs_f64()
        ))
    }

    /// Removes a random NameNode and adds a new one at the same address.
    async fn change_namenodes(&mut self) -> Result<String> {
        // The other NameNodes must have caught up before a data directory is deleted.
        self.wait_healthy().await?;
        let count = self.target.namenodes();
        let at = usize::try_from(self.draw(count as u64)).unwrap_or(0);
        let gone = self.identity(at).await?;
        let node = gone.node.0.to_string();
        let first = self
            .change_under_kill(&["namenode", "remove", &node])
            .await?;
        self.target.namenode(at, Deed::Kill)?;
        self.target.renew_namenode(at)?;
        let addr = self.target.addrs().get(at).cloned().unwrap_or_default();
        let second = self.change_under_kill(&["namenode", "add", &addr]).await?;
        self.wait_healthy().await?;
        Ok(format!(
            "removed NameNode {} and added a new one; killed the leader during each change (NameNodes {first} and {second})",
            at + 1
        ))
    }

    /// Kills and restarts the leader during a membership change. Returns its number, starting at 1.
    async fn change_under_kill(&mut self, args: &[&str]) -> Result<usize> {
        let change = self.target.begin(args)?;
        let wait = self.draw(CHANGING);
        self.shared.io.sleep(Duration::from_millis(wait)).await;
        let leader = self.leader().await?;
        self.target.namenode(leader, Deed::Kill)?;
        // Restart immediately: with a member removed, the quorum may need this node.
        self.target.namenode(leader, Deed::Start)?;
        match change.end() {
            // The new leader waits only a few seconds for a NameNode that the majority needs.
            Err(refusal) if format!("{refusal:#}").contains("no live majority") => {
                self.target.begin(args)?.end()?
            }
            ended => ended?,
        };
        Ok(leader + 1)
    }

    async fn kill_leader(&mut self) -> Result<String> {
        let leader = self.leader().await?;
        self.target.namenode(leader, Deed::Kill)?;
        self.done_ns = self.shared.now();
        if self.target.namenodes() == 1 {
            self.target.namenode(leader, Deed::Start)?;
            return Ok(format!("killed NameNode {}", leader + 1));
        }
        let next = self.taken_over(leader).await?;
        self.target.namenode(leader, Deed::Start)?;
        Ok(format!(
            "killed NameNode {}; NameNode {} became leader",
            leader + 1,
            next + 1
        ))
    }

    async fn kill_gateway(&mut self) -> Result<String> {
        let gateway = self.draw(GATEWAYS as u64) as usize;
        let datanode = self.draw(self.target.datanodes() as u64) as usize;
        self.target.gateway(gateway, Deed::Kill)?;
        self.target.datanode(datanode, Deed::Kill)?;
        let leader = self.kill_leader().await?;
        self.target.datanode(datanode, Deed::Start)?;
        self.target.gateway(gateway, Deed::Start)?;
        Ok(format!(
            "killed gateway {} and DataNode {}; {leader}",
            gateway + 1,
            datanode + 1
        ))
    }

    async fn pause_gateway(&mut self) -> Result<String> {
        let gateway = self.draw(GATEWAYS as u64) as usize;
        self.target.gateway(gateway, Deed::Pause)?;
        self.shared.io.sleep(STALLED).await;
        self.target.gateway(gateway, Deed::Resume)?;
        Ok(format!("paused gateway {} for {STALLED:?}", gateway + 1))
    }

    /// Kills the largest minority, including the leader.
    async fn kill_minority(&mut self) -> Result<String> {
        let leader = self.leader().await?;
        let killed = self.kill_with(leader, (self.target.namenodes() - 1) / 2 - 1)?;
        let next = self.taken_over(leader).await?;
        self.shared.io.sleep(PAUSED).await;
        self.target.start_namenodes()?;
        Ok(format!(
            "killed NameNodes {killed}; NameNode {} became leader",
            next + 1
        ))
    }

    /// Kills enough NameNodes to lose the quorum, including the leader.
    async fn kill_majority(&mut self) -> Result<String> {
        let leader = self.leader().await?;
        let killed = self.kill_with(leader, (self.target.namenodes() - 1) / 2)?;
        self.shared.io.sleep(DEAD).await;
        self.target.start_namenodes()?;
        Ok(format!(
            "killed NameNodes {killed} and restarted them after {DEAD:?}"
        ))
    }

    /// Kills the leader and `others` followers. Returns their numbers for the report.
    fn kill_with(&mut self, leader: usize, others: usize) -> Result<String> {
        let count = self.target.namenodes();
        let first = usize::try_from(self.draw(count as u64 - 1)).unwrap_or(0);
        let mut killed = vec![leader];
        killed.extend((0..others).map(|n| (leader + 1 + (first + n) % (count - 1)) % count));
        for at in &killed {
            self.target.namenode(*at, Deed::Kill)?;
        }
        self.done_ns = self.shared.now();
        let numbers: Vec<String> = killed.iter().map(|at| (at + 1).to_string()).collect();
        Ok(numbers.join(" and "))
    }

    async fn inject(&mut self, scenario: Scenario) -> Result<String> {
        self.target.can(scenario)?;
        Ok(match scenario {
            Scenario::KillLeader => self.kill_leader().await?,
            Scenario::PauseLeader => {
                let leader = self.leader().await?;
                self.for_a_while(leader, Deed::Pause, Deed::Resume).await?;
                format!("paused NameNode {} for {PAUSED:?}", leader + 1)
            }
            Scenario::CutLeader => {
                let leader = self.leader().await?;
                self.for_a_while(leader, Deed::Cut, Deed::Join).await?;
                format!("partitioned NameNode {} for {PAUSED:?}", leader + 1)
            }
            Scenario::PauseFollower => {
                let follower = self.follower().await?;
                self.for_a_while(follower, Deed::Pause, Deed::Resume)
                    .await?;
                let number = follower + 1;
                format!("paused NameNode {number} (follower) for {PAUSED:?}")
            }
            Scenario::CutFollower => {
                let follower = self.follower().await?;
                self.for_a_while(follower, Deed::Cut, Deed::Join).await?;
                let number = follower + 1;
                format!("partitioned NameNode {number} (follower) for {PAUSED:?}")
            }
            Scenario::StopLeader => {
                let leader = self.leader().await?;
                self.target.namenode(leader, Deed::Stop)?;
                self.target.namenode(leader, Deed::Start)?;
                format!("stopped NameNode {}", leader + 1)
            }
            Scenario::FillDisk => self.fill_disk().await?,
            Scenario::KillFollower => {
                let follower = self.follower().await?;
                self.target.namenode(follower, Deed::Kill)?;
                self.shared.io.sleep(Duration::from_secs(1)).await;
                self.target.namenode(follower, Deed::Start)?;
                format!("killed NameNode {} (follower)", follower + 1)
            }
            Scenario::KillMinority => self.kill_minority().await?,
            Scenario::KillMajority => self.kill_majority().await?,
            Scenario::KillAll => {
                let mut all = 0..self.target.namenodes();
                all.try_for_each(|at| self.target.namenode(at, Deed::Kill))?;
                self.done_ns = self.shared.now();
                self.target.start_namenodes()?;
                "killed all NameNodes".to_owned()
            }
            Scenario::LoseNamenode => self.lose_namenode().await?,
            Scenario::ChangeNamenodes => self.change_namenodes().await?,
            Scenario::KillDatanode => {
                let number = self.datanode_for_a_while(Deed::Kill, Deed::Start).await?;
                format!("killed DataNode {number}")
            }
            Scenario::PauseDatanode => {
                let number = self.datanode_for_a_while(Deed::Pause, Deed::Resume).await?;
                format!("paused DataNode {number} for {PAUSED:?}")
            }
            Scenario::KillGateway => self.kill_gateway().await?,
            Scenario::PauseGateway => self.pause_gateway().await?,
            Scenario::Random | Scenario::Calm => "no fault".to_owned(),
        })
    }
}

/// For each leader fault: its start and the time to the next acknowledged write, in ns.
pub fn failovers(history: &History, faults: &[Fault]) -> Vec<(u64, Option<u64>)> {
    let mut acked: Vec<u64> = history
        .iter()
        .filter(|o| o.op.writes())
        .filter_map(|o| o.ended.as_ref().map(|(ns, _)| *ns))
        .collect();
    acked.sort_unstable();
    let hits = faults.iter().filter(|f| f.scenario.hits_leader());
    hits.map(|fault| {
        let after = acked.partition_point(|ns| *ns <= fault.done_ns + ECHO_NS);
        let next = acked.get(after).map(|ns| ns - fault.from_ns);
        (fault.from_ns, next)
    })
    .collect()
}
