//! Partial failures. Each lasts until the cluster has reacted, and a new client has written and read a file.

use super::{FaultInjector, MOUNT_HOST, PAUSE};
use crate::hosts::{DRIVER, PartialFault};
use crate::workload::pattern;
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, Config, CreateFile, Impairment, Ino};
use std::time::Duration;

/// The size of the file that tests the cluster. A DataNode can time a transfer of this size.
const FILE_BYTES: usize = 256 << 10;

fn namenode(at: usize) -> String {
    format!("namenode-{}", at + 1)
}

fn datanode(at: usize) -> String {
    format!("datanode-{}", at + 1)
}

impl FaultInjector {
    pub(super) async fn hang_leader_disk(&self) -> Result<String> {
        let leader = self.leader().await?;
        let outcome = self
            .until_handover(leader, PartialFault::HungDisk(namenode(leader)))
            .await?;
        Ok(format!(
            "froze the disk of NameNode {}; {outcome}",
            leader + 1
        ))
    }

    pub(super) async fn cut_from_datanodes(&self) -> Result<String> {
        let leader = self.leader().await?;
        let datanodes = (0..self.target.datanodes()).map(datanode).collect();
        let outcome = self
            .until_handover(leader, PartialFault::Partition(namenode(leader), datanodes))
            .await?;
        Ok(format!(
            "partitioned NameNode {} from the DataNodes; {outcome}",
            leader + 1
        ))
    }

    pub(super) async fn hang_datanode_disk(&self) -> Result<String> {
        let outcome = self
            .until_reported(PartialFault::HungDisk, "stalled")
            .await?;
        Ok(format!("froze the disk of {outcome}"))
    }

    pub(super) async fn slow_datanode(&self) -> Result<String> {
        let outcome = self.until_reported(PartialFault::SlowLink, "slow").await?;
        Ok(format!("limited the link of {outcome}"))
    }

    pub(super) async fn cut_one_way(&self) -> Result<String> {
        let mut ends = [self.leader().await?, self.follower().await?];
        ends.rotate_left(self.draw(2) as usize);
        let [from, to] = ends;
        let pause = async || {
            self.shared.io.sleep(PAUSE).await;
            Ok(())
        };
        self.during(PartialFault::OneWayCut(namenode(from), namenode(to)), pause)
            .await?;
        Ok(format!(
            "dropped the packets from NameNode {} to NameNode {}",
            from + 1,
            to + 1
        ))
    }

    pub(super) async fn cut_from_clients(&self) -> Result<String> {
        let (leader, hosts) = (self.leader().await?, self.target.testbed()?);
        let clients = [DRIVER, MOUNT_HOST]
            .into_iter()
            .filter(|host| hosts.address(host).is_ok());
        let fault = PartialFault::Partition(namenode(leader), clients.map(str::to_owned).collect());
        let (_, took) = self
            .during(fault, async || self.use_cluster().await)
            .await?;
        Ok(format!(
            "partitioned NameNode {} from the clients; a new client was served in {took:.1?}",
            leader + 1
        ))
    }

    async fn until_handover(&self, leader: usize, fault: PartialFault) -> Result<String> {
        let (next, took) = self
            .during(fault, async || self.taken_over(leader).await)
            .await?;
        Ok(format!(
            "NameNode {} became leader after {took:.1?}",
            next + 1
        ))
    }

    async fn until_reported(
        &self,
        fault: fn(String) -> PartialFault,
        state: &str,
    ) -> Result<String> {
        let at = self.draw(self.target.datanodes() as u64) as usize;
        let is_reported = |impaired: &[Impairment]| impaired.iter().any(|node| node.state == state);
        let silent = format!("no DataNode was reported as {state}");
        let reported = async || self.use_until(&silent, is_reported).await;
        let ((), took) = self.during(fault(datanode(at)), reported).await?;
        Ok(format!(
            "DataNode {}; it was reported as {state} within {took:.1?}",
            at + 1
        ))
    }

    /// Injects a fault, and returns the cluster's reaction and its time. Afterward no node may stay impaired.
    async fn during<T>(
        &self,
        fault: PartialFault,
        reaction: impl AsyncFn() -> Result<T>,
    ) -> Result<(T, Duration)> {
        let active = self.target.testbed()?.inject(&fault)?;
        let from_ns = self.shared.now();
        let outcome = reaction().await?;
        let took = Duration::from_nanos(self.shared.now() - from_ns);
        self.use_cluster()
            .await
            .context("a new client failed during the fault")?;
        drop(active);
        self.use_until("an impaired node did not recover", <[_]>::is_empty)
            .await?;
        Ok((outcome, took))
    }

    /// Uses the cluster until its impaired nodes are as expected. Every use must succeed.
    async fn use_until(
        &self,
        silent: &str,
        is_expected: impl Fn(&[Impairment]) -> bool,
    ) -> Result<()> {
        let attempt = async || {
            let impaired = self.use_cluster().await;
            impaired
                .map(|nodes| is_expected(&nodes).then_some(()))
                .transpose()
        };
        self.until(silent, attempt).await?
    }

    /// Writes, syncs and reads a file as a new client, and returns the impaired nodes.
    async fn use_cluster(&self) -> Result<Vec<Impairment>> {
        let (io, caller) = (&self.shared.io, &Caller::CHECKED);
        let client = Client::connect(io.clone(), Config::new(self.target.addrs(), "drill")).await?;
        let seed = io.random_u64();
        let at = At {
            base: Ino::ROOT,
            path: vec![format!("probe-{seed}").into_bytes()],
        };
        let ino = client
            .create(caller, &at, CreateFile::file(0o644))
            .await?
            .ino;
        let writer = client.open_write(caller, ino).await?;
        writer.write_at(0, pattern(seed, FILE_BYTES)).await?;
        writer.fsync().await?;
        writer.close().await?;
        let read = client.open_read(ino).await?.read_at(0, FILE_BYTES).await?;
        ensure!(
            read == pattern(seed, FILE_BYTES),
            "it read other data than it wrote"
        );
        client.unlink(caller, &at).await?;
        let impaired = client.impairments().await?.concat();
        client.close().await?;
        Ok(impaired)
    }
}
