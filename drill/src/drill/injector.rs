//! Injects the faults of a scenario or schedule.

mod partial;

use crate::application::Driver;
use crate::random::Random;
use crate::report::Fault;
use crate::scenario::Scenario;
use crate::schedule::{FaultPlan, ScheduledFault};
use crate::supervised::Supervised;
use crate::target::{Action, Target};
use crate::workload::Shared;
use anyhow::{Result, bail, ensure};
use boomfs_client::{Identity, NodeId};
use std::sync::Arc;
use std::time::Duration;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// A leader steps down only when the clients have used up its preallocated log space, which takes about 1,800 operations.
/// The time therefore depends on their rate.
const FILL_TIMEOUT: Duration = Duration::from_secs(300);
/// Duration of a pause, a partition or a DataNode outage.
const PAUSE: Duration = Duration::from_secs(2);
/// Duration of a gateway's pause. It exceeds the timeout of the HDFS clients, but not that of the gateway's session.
const GATEWAY_PAUSE: Duration = Duration::from_secs(9);
/// The number of HDFS gateways, for scenarios that need them.
pub(super) const GATEWAYS: usize = 3;
/// The name of the mount's host on the testbed.
pub(super) const MOUNT_HOST: &str = "mount";
const QUORUM_LOSS: Duration = Duration::from_secs(10);
/// Maximum delay, in ms, from requesting a membership change to killing the leader. The kill can fall before, during or
/// just after the change.
const MAX_KILL_DELAY_MS: u64 = 300;
/// Polling interval for the cluster's state.
const POLL: Duration = Duration::from_millis(50);
/// A NameNode that lags by at most this many log slots counts as caught up.
const MAX_LAG: u64 = 200;

pub(super) struct FaultInjector {
    pub shared: Arc<Shared>,
    pub target: Target,
    pub random: Random,
    pub application: Option<Arc<Driver>>,
    pub mounts: Vec<Supervised>,
    pub faults: Vec<Fault>,
    /// When injection of the current fault completed.
    pub done_ns: u64,
}

impl FaultInjector {
    pub(crate) async fn go(
        &mut self,
        course: &FaultPlan,
        progress: &mut impl FnMut(&str),
    ) -> Result<()> {
        self.wait_healthy().await?;
        match course {
            FaultPlan::Rounds {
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
                    progress(&format!("{round}/{rounds}: {what}"));
                    if self.has_application_failed() {
                        break;
                    }
                }
            }
            FaultPlan::Schedule(all) => {
                let began = self.shared.now();
                for ScheduledFault { at, scenario } in all {
                    let passed = Duration::from_nanos(self.shared.now().saturating_sub(began));
                    self.shared.io.sleep(at.saturating_sub(passed)).await;
                    let what = self.fault(*scenario).await?;
                    progress(&format!("{} s: {what}", at.as_secs_f64()));
                    if self.has_application_failed() {
                        break;
                    }
                }
            }
        }
        self.wait_healthy().await?;
        self.shared.io.sleep(Duration::from_millis(500)).await;
        Ok(())
    }

    fn has_application_failed(&self) -> bool {
        self.application.as_deref().is_some_and(Driver::has_failed)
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

    pub(crate) fn draw(&self, below: u64) -> u64 {
        self.random.below(below)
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
    pub(crate) async fn wait_healthy(&self) -> Result<()> {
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
            if since > RECOVERY_TIMEOUT {
                bail!(
                    "the cluster did not recover within {RECOVERY_TIMEOUT:?} (log slots of the responding NameNodes: {slots:?}, leader elected: {leads})"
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

    pub(crate) async fn leader(&self) -> Result<usize> {
        let leader = async || self.target.leader(&self.shared.io).await;
        self.until("no leader was elected", leader).await
    }

    pub(crate) async fn identity(&self, at: usize) -> Result<Identity> {
        let identity = async || self.target.identity(&self.shared.io, at).await;
        let silent = format!("NameNode {} did not respond", at + 1);
        self.until(&silent, identity).await
    }

    /// Polls until `ask` returns a value. `silent` is the error message on timeout.
    pub(crate) async fn until<T>(
        &self,
        silent: &str,
        ask: impl AsyncFn() -> Option<T>,
    ) -> Result<T> {
        let started = self.shared.now();
        loop {
            if let Some(answer) = ask().await {
                return Ok(answer);
            }
            let since = Duration::from_nanos(self.shared.now().saturating_sub(started));
            ensure!(
                since < RECOVERY_TIMEOUT,
                "{silent} within {RECOVERY_TIMEOUT:?}"
            );
            self.shared.io.sleep(POLL).await;
        }
    }

    async fn follower(&self) -> Result<usize> {
        let leader = self.leader().await?;
        let count = self.target.namenodes();
        let step = 1 + usize::try_from(self.draw(count as u64 - 1)).unwrap_or(0);
        Ok((leader + step) % count)
    }

    /// Injects a NameNode fault and undoes it after [`PAUSE`].
    async fn for_a_while(&mut self, at: usize, inject: Action, mend: Action) -> Result<()> {
        self.target.namenode(at, inject)?;
        self.done_ns = self.shared.now();
        self.shared.io.sleep(PAUSE).await;
        self.target.namenode(at, mend)
    }

    /// Injects and undoes a fault on a random DataNode. Returns its number, starting at 1.
    async fn datanode_for_a_while(&mut self, inject: Action, mend: Action) -> Result<usize> {
        let count = self.target.datanodes() as u64;
        let at = usize::try_from(self.draw(count)).unwrap_or(0);
        self.target.datanode(at, inject)?;
        self.shared.io.sleep(PAUSE).await;
        self.target.datanode(at, mend)?;
        Ok(at + 1)
    }

    /// Keeps the leader's disk full until another NameNode takes over.
    async fn fill_disk(&mut self) -> Result<String> {
        let leader = self.leader().await?;
        let started = self.shared.now();
        let next = loop {
            // Refill, because the NameNode may have freed space.
            self.target.namenode(leader, Action::Fill)?;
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
                since < FILL_TIMEOUT,
                "NameNode {} is still the leader {FILL_TIMEOUT:?} after its disk was filled",
                leader + 1
            );
            self.shared.io.sleep(POLL).await;
        };
        self.target.namenode(leader, Action::Free)?;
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
        self.target.namenode(at, Action::Kill)?;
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
        self.target.namenode(at, Action::Kill)?;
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
        let wait = self.draw(MAX_KILL_DELAY_MS);
        self.shared.io.sleep(Duration::from_millis(wait)).await;
        let leader = self.leader().await?;
        self.target.namenode(leader, Action::Kill)?;
        // Restart immediately: with a member removed, the quorum may need this node.
        self.target.namenode(leader, Action::Start)?;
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
        self.target.namenode(leader, Action::Kill)?;
        self.done_ns = self.shared.now();
        if self.target.namenodes() == 1 {
            self.target.namenode(leader, Action::Start)?;
            return Ok(format!("killed NameNode {}", leader + 1));
        }
        let next = self.taken_over(leader).await?;
        self.target.namenode(leader, Action::Start)?;
        Ok(format!(
            "killed NameNode {}; NameNode {} became leader",
            leader + 1,
            next + 1
        ))
    }

    async fn kill_gateway(&mut self) -> Result<String> {
        let gateway = self.draw(GATEWAYS as u64) as usize;
        let datanode = self.draw(self.target.datanodes() as u64) as usize;
        self.target.gateway(gateway, Action::Kill)?;
        self.target.datanode(datanode, Action::Kill)?;
        let leader = self.kill_leader().await?;
        self.target.datanode(datanode, Action::Start)?;
        self.target.gateway(gateway, Action::Start)?;
        Ok(format!(
            "killed gateway {} and DataNode {}; {leader}",
            gateway + 1,
            datanode + 1
        ))
    }

    /// The fault lasts until the mount answers again.
    async fn kill_mount(&mut self) -> Result<String> {
        let chosen = self
            .mounts
            .get(self.draw(self.mounts.len().max(1) as u64) as usize);
        let Some(mount) = chosen.cloned() else {
            bail!("this scenario requires --mount or --run");
        };
        let pause = tokio::task::spawn_blocking(move || mount.kill_worker()).await??;
        Ok(format!(
            "killed the worker of a mount; calls waited for {} ms",
            pause.as_millis()
        ))
    }

    async fn pause_gateway(&mut self) -> Result<String> {
        let gateway = self.draw(GATEWAYS as u64) as usize;
        self.target.gateway(gateway, Action::Pause)?;
        self.shared.io.sleep(GATEWAY_PAUSE).await;
        self.target.gateway(gateway, Action::Resume)?;
        Ok(format!(
            "paused gateway {} for {GATEWAY_PAUSE:?}",
            gateway + 1
        ))
    }

    /// Kills the largest minority, including the leader.
    async fn kill_minority(&mut self) -> Result<String> {
        let leader = self.leader().await?;
        let killed = self.kill_with(leader, (self.target.namenodes() - 1) / 2 - 1)?;
        let next = self.taken_over(leader).await?;
        self.shared.io.sleep(PAUSE).await;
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
        self.shared.io.sleep(QUORUM_LOSS).await;
        self.target.start_namenodes()?;
        Ok(format!(
            "killed NameNodes {killed} and restarted them after {QUORUM_LOSS:?}"
        ))
    }

    /// Kills the leader and `others` followers. Returns their numbers for the report.
    fn kill_with(&mut self, leader: usize, others: usize) -> Result<String> {
        let count = self.target.namenodes();
        let first = usize::try_from(self.draw(count as u64 - 1)).unwrap_or(0);
        let mut killed = vec![leader];
        killed.extend((0..others).map(|n| (leader + 1 + (first + n) % (count - 1)) % count));
        for at in &killed {
            self.target.namenode(*at, Action::Kill)?;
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
                self.for_a_while(leader, Action::Pause, Action::Resume)
                    .await?;
                format!("paused NameNode {} for {PAUSE:?}", leader + 1)
            }
            Scenario::CutLeader => {
                let leader = self.leader().await?;
                self.for_a_while(leader, Action::Cut, Action::Join).await?;
                format!("partitioned NameNode {} for {PAUSE:?}", leader + 1)
            }
            Scenario::PauseFollower => {
                let follower = self.follower().await?;
                self.for_a_while(follower, Action::Pause, Action::Resume)
                    .await?;
                let number = follower + 1;
                format!("paused NameNode {number} (follower) for {PAUSE:?}")
            }
            Scenario::CutFollower => {
                let follower = self.follower().await?;
                self.for_a_while(follower, Action::Cut, Action::Join)
                    .await?;
                let number = follower + 1;
                format!("partitioned NameNode {number} (follower) for {PAUSE:?}")
            }
            Scenario::StopLeader => {
                let leader = self.leader().await?;
                self.target.namenode(leader, Action::Stop)?;
                self.target.namenode(leader, Action::Start)?;
                format!("stopped NameNode {}", leader + 1)
            }
            Scenario::FillDisk => self.fill_disk().await?,
            Scenario::KillFollower => {
                let follower = self.follower().await?;
                self.target.namenode(follower, Action::Kill)?;
                self.shared.io.sleep(Duration::from_secs(1)).await;
                self.target.namenode(follower, Action::Start)?;
                format!("killed NameNode {} (follower)", follower + 1)
            }
            Scenario::KillMinority => self.kill_minority().await?,
            Scenario::KillMajority => self.kill_majority().await?,
            Scenario::KillAll => {
                let mut all = 0..self.target.namenodes();
                all.try_for_each(|at| self.target.namenode(at, Action::Kill))?;
                self.done_ns = self.shared.now();
                self.target.start_namenodes()?;
                "killed all NameNodes".to_owned()
            }
            Scenario::LoseNamenode => self.lose_namenode().await?,
            Scenario::ChangeNamenodes => self.change_namenodes().await?,
            Scenario::KillDatanode => {
                let number = self
                    .datanode_for_a_while(Action::Kill, Action::Start)
                    .await?;
                format!("killed DataNode {number}")
            }
            Scenario::PauseDatanode => {
                let number = self
                    .datanode_for_a_while(Action::Pause, Action::Resume)
                    .await?;
                format!("paused DataNode {number} for {PAUSE:?}")
            }
            Scenario::KillMount => self.kill_mount().await?,
            Scenario::KillGateway => self.kill_gateway().await?,
            Scenario::PauseGateway => self.pause_gateway().await?,
            Scenario::HangLeaderDisk => self.hang_leader_disk().await?,
            Scenario::HangDatanodeDisk => self.hang_datanode_disk().await?,
            Scenario::SlowDatanode => self.slow_datanode().await?,
            Scenario::CutOneWay => self.cut_one_way().await?,
            Scenario::CutFromDatanodes => self.cut_from_datanodes().await?,
            Scenario::CutFromClients => self.cut_from_clients().await?,
            Scenario::Random | Scenario::Calm => "no fault".to_owned(),
        })
    }
}
