//! A rolling upgrade under load: to a new binary, back, forward again, and `boomfs upgrade finish`.

use super::injector::FaultInjector;
use crate::cluster::Cluster;
use crate::report::Fault;
use crate::scenario::Scenario;
use crate::settings::Settings;
use crate::target::{Action, Target};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// The release to upgrade to.
#[derive(Clone, Debug)]
pub struct Upgrade {
    /// Its `boomfs` binary.
    pub binary: PathBuf,
    /// A shell command whose output must change when the upgrade is finished, and not before.
    pub probe: Option<String>,
}

impl Upgrade {
    pub(super) fn check(&self, settings: &Settings) -> Result<()> {
        ensure!(
            settings.given.is_none(),
            "the upgrade drill replaces binaries, so it starts its own cluster; omit --cluster"
        );
        let mut command = std::process::Command::new(&self.binary);
        let ran = command.args(["upgrade", "--help"]).output();
        let shown = self.binary.display();
        ensure!(
            ran.with_context(|| format!("cannot run {shown}"))?
                .status
                .success(),
            "{shown} is not a boomfs release with rolling upgrades"
        );
        Ok(())
    }
}

/// The output of `boomfs upgrade status --json`.
#[derive(Debug, Deserialize)]
struct Status {
    state: String,
    level: u32,
    next_level: u32,
}

/// What clients can see of the rules: the active level and the output of the probe.
type Behavior = (u32, Option<String>);

struct Pass<'a> {
    /// "upgraded" or "rolled back".
    verb: &'a str,
    binary: &'a Path,
    upgrade: &'a Upgrade,
    /// The behavior before the upgrade, which must hold after every step.
    before: &'a Behavior,
}

impl FaultInjector {
    /// Upgrades from the binary `old`, which the cluster runs.
    pub(super) async fn upgrade(
        &mut self,
        old: &Path,
        upgrade: &Upgrade,
        progress: &mut impl FnMut(&str),
    ) -> Result<()> {
        self.wait_healthy().await?;
        let before = &self.behavior(upgrade)?;
        let pass = |verb, binary| Pass {
            verb,
            binary,
            upgrade,
            before,
        };
        let (forward, back) = (pass("upgraded", &upgrade.binary), pass("rolled back", old));
        self.roll_namenodes(&forward, Action::Stop, progress)
            .await?;
        self.roll_datanodes(&forward, progress).await?;
        self.roll_datanodes(&back, progress).await?;
        // A killed follower leaves the new release's log to the old one, and the stopped leader its checkpoint.
        self.roll_namenodes(&back, Action::Kill, progress).await?;
        self.roll_namenodes(&forward, Action::Stop, progress)
            .await?;
        self.roll_datanodes(&forward, progress).await?;
        if self.finish(&forward, progress).await? {
            self.try_old_binary(old, progress).await?;
        }
        let fsck = async || self.target.begin(&["fsck"]).ok()?.end().ok();
        self.until("fsck did not pass after the upgrade", fsck)
            .await?;
        Ok(())
    }

    pub(super) fn cluster(&mut self) -> Result<&mut Cluster> {
        match &mut self.target {
            Target::Own(cluster) => Ok(cluster),
            Target::Given(_) => bail!("this drill must start its own cluster"),
        }
    }

    /// Runs `boomfs upgrade ACTION`.
    fn administer(&self, action: &str) -> Result<Status> {
        let json = self.target.begin(&["upgrade", action, "--json"])?.end()?;
        serde_json::from_str(&json).with_context(|| format!("unexpected upgrade status: {json}"))
    }

    fn behavior(&mut self, upgrade: &Upgrade) -> Result<Behavior> {
        let (level, cluster) = (self.administer("status")?.level, self.cluster()?);
        let output = upgrade.probe.as_ref().map(|probe| cluster.shell(probe));
        Ok((level, output.transpose()?))
    }

    /// Records a step that began at `from_ns`, once the cluster has recovered from it.
    async fn record(&mut self, scenario: Scenario, from_ns: u64, what: String) -> Result<()> {
        self.faults.push(Fault {
            scenario,
            what,
            from_ns,
            done_ns: from_ns,
            to_ns: self.shared.now(),
        });
        self.wait_healthy().await
    }

    fn check_unchanged(&mut self, pass: &Pass, what: &str) -> Result<()> {
        let (before, now) = (pass.before, self.behavior(pass.upgrade)?);
        ensure!(
            now == *before,
            "the rule level or the probe's output changed before the upgrade was finished, from {before:?} to \
             {now:?}; the last step: {what}"
        );
        Ok(())
    }

    /// While the NameNodes run different releases, a new level must not become active.
    fn check_finish_is_refused(&self) -> Result<()> {
        let status = self.administer("status")?;
        ensure!(
            status.state != "mixed"
                || status.next_level == status.level
                || self.administer("finish").is_err(),
            "the upgrade was finished although a NameNode ran the old release"
        );
        Ok(())
    }

    /// The followers, then the leader, so that each release leads followers of the other.
    async fn leader_last(&self) -> Result<Vec<usize>> {
        let (leader, count) = (self.leader().await?, self.target.namenodes());
        Ok((1..=count).map(|step| (leader + step) % count).collect())
    }

    /// Ends a NameNode, the leader always by SIGTERM, and returns the scenario that the report shows for it.
    async fn end_namenode(&mut self, at: usize, follower: Action) -> Result<Scenario> {
        let (action, scenario) = match self.leader().await? == at {
            true => (Action::Stop, Scenario::StopLeader),
            false => (follower, Scenario::KillFollower),
        };
        self.target.namenode(at, action).map(|()| scenario)
    }

    async fn roll_namenodes(
        &mut self,
        pass: &Pass<'_>,
        follower: Action,
        progress: &mut impl FnMut(&str),
    ) -> Result<()> {
        let mut left = self.leader_last().await?.into_iter();
        while let Some(at) = left.next() {
            let from_ns = self.shared.now();
            let scenario = self.end_namenode(at, follower).await?;
            self.cluster()?.install_on_namenode(at, pass.binary)?;
            self.target.namenode(at, Action::Start)?;
            let what = format!("{} NameNode {}", pass.verb, at + 1);
            progress(&what);
            self.record(scenario, from_ns, what.clone()).await?;
            if left.len() == 1 {
                self.check_finish_is_refused()?;
            }
            self.check_unchanged(pass, &what)?;
        }
        Ok(())
    }

    async fn roll_datanodes(
        &mut self,
        pass: &Pass<'_>,
        progress: &mut impl FnMut(&str),
    ) -> Result<()> {
        for at in 0..self.target.datanodes() {
            let from_ns = self.shared.now();
            self.cluster()?.restart_datanode_with(at, pass.binary)?;
            let what = format!("{} DataNode {}", pass.verb, at + 1);
            progress(&what);
            self.record(Scenario::KillDatanode, from_ns, what).await?;
        }
        Ok(())
    }

    /// Finishes the upgrade. Returns whether the new release has a new rule level.
    async fn finish(&mut self, pass: &Pass<'_>, progress: &mut impl FnMut(&str)) -> Result<bool> {
        let reported = async || {
            let status = self.administer("status").ok();
            status.filter(|status| ["ready", "current"].contains(&status.state.as_str()))
        };
        let ready = self.until("not every NameNode reported the new release", reported);
        let next = ready.await?.next_level;
        self.check_unchanged(pass, "upgraded all nodes")?;
        self.administer("finish")?;
        let ((old_level, old_output), (level, output)) =
            (pass.before, self.behavior(pass.upgrade)?);
        ensure!(
            level == next,
            "rule level {level} is active instead of {next}"
        );
        progress(&format!(
            "finished the upgrade from rule level {old_level} to {level}"
        ));
        if let (Some(old), Some(new)) = (old_output, output) {
            ensure!(
                *old != new,
                "the probe still prints {old:?} after the upgrade"
            );
            progress(&format!(
                "the probe's output changed from {old:?} to {new:?}"
            ));
        }
        Ok(level > *old_level)
    }

    /// Checks that no NameNode can be rolled back any more, and that each still starts with the new release.
    async fn try_old_binary(&mut self, old: &Path, progress: &mut impl FnMut(&str)) -> Result<()> {
        for at in self.leader_last().await? {
            let (from_ns, number) = (self.shared.now(), at + 1);
            let scenario = self.end_namenode(at, Action::Stop).await?;
            let refusal = self.cluster()?.refusal_by(at, old);
            let refusal = refusal.with_context(|| {
                format!("the old release must refuse the data directory of NameNode {number}")
            })?;
            self.target.namenode(at, Action::Start)?;
            let what = format!(
                "the old release refused NameNode {number}'s directory and left it unchanged"
            );
            progress(&format!("{what}: {refusal}"));
            self.record(scenario, from_ns, what).await?;
        }
        Ok(())
    }
}
