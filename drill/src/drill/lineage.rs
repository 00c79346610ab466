//! Faults that are aimed at one acknowledged write.
//!
//! A write lasts as long as some NameNode has its vote and, for each of its blocks, some DataNode has a replica. The
//! smallest fault sets that could undo it are therefore its voters, and the holders of each block. A round kills such
//! a set and restarts one member, whose disk alone must then preserve the write.

use super::injector::FaultInjector;
use crate::report::{Fault, Loss};
use crate::scenario::Scenario;
use crate::target::{Action, Target};
use crate::work_dir::entry_at;
use crate::workload::{OPERATION_TIMEOUT, pattern};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{At, Caller, Client, Config, CreateFile, Error, Ino};
use std::collections::{BTreeMap, BTreeSet};

/// The size of a traced file, if there are DataNodes.
const BYTES: usize = 100_000;
/// The limit on the rows of a tracing query.
const MAX_ROWS: u64 = 1_000;

/// An acknowledged write.
struct Write {
    name: String,
    ino: Ino,
    contents: bytes::Bytes,
}

/// The node numbers, which start at 1.
fn numbers(nodes: &BTreeSet<usize>) -> String {
    Vec::from_iter(nodes.iter().map(|at| (at + 1).to_string())).join(", ")
}

impl FaultInjector {
    /// Runs rounds that alternate between votes and replicas, and returns the writes that were lost.
    pub(super) async fn follow_lineage(
        &mut self,
        rounds: u32,
        progress: &mut impl FnMut(&str),
    ) -> Result<Vec<Loss>> {
        let mut losses = Vec::new();
        let kinds = if self.target.datanodes() > 0 { 2 } else { 1 };
        for round in 0..rounds as usize {
            self.wait_healthy().await?;
            let (name, turn) = (format!("traced.{}", round + 1), round / kinds);
            let (fault, lost) = match round % kinds {
                0 => self.kill_voters(name, turn).await?,
                _ => self.kill_replicas(name, turn).await?,
            };
            progress(&format!("{}/{rounds}: {}", round + 1, fault.what));
            losses.extend(lost.map(|why| Loss {
                what: format!("the write of round {}", round + 1),
                why,
            }));
            self.faults.push(fault);
        }
        self.wait_healthy().await?;
        Ok(losses)
    }

    /// Leaves a write with a bare quorum of votes, kills those voters, and forms a quorum with only one of them.
    async fn kill_voters(&mut self, name: String, turn: usize) -> Result<(Fault, Option<String>)> {
        let (count, leader) = (self.target.namenodes(), self.leader().await?);
        let absent: BTreeSet<usize> = (1..=(count - 1) / 2)
            .map(|step| (leader + step) % count)
            .collect();
        absent
            .iter()
            .try_for_each(|at| self.target.namenode(*at, Action::Kill))?;
        let write = self.write(name).await?;
        let slot = self.identity(self.leader().await?).await?.slot;
        let mut voters = BTreeSet::new();
        for (at, addr) in self
            .target
            .addrs()
            .into_iter()
            .enumerate()
            .filter(|(at, _)| !absent.contains(at))
        {
            let config = Config {
                stale: true,
                ..self.config(vec![addr])
            };
            if !self
                .ask(
                    config,
                    &format!("? voted(Slot) :- accepted(Slot, _), Slot >= {slot};"),
                )
                .await?
                .is_empty()
            {
                voters.insert(at);
            }
        }
        let survivor = *voters
            .iter()
            .cycle()
            .nth(turn)
            .with_context(|| format!("no NameNode has a vote for slot {slot}"))?;
        let from_ns = self.shared.now();
        voters
            .iter()
            .try_for_each(|at| self.target.namenode(*at, Action::Kill))?;
        let done_ns = self.shared.now();
        // With an even number of NameNodes, every quorum has two of the voters.
        let others = voters.iter().filter(|at| **at != survivor);
        let returning = (voters.len() + count / 2 + 1).saturating_sub(count);
        let restarted: BTreeSet<usize> = [survivor]
            .into_iter()
            .chain(others.copied())
            .take(returning.max(1))
            .collect();
        let Target::Own(cluster) = &mut self.target else {
            bail!("the lineage drill must start its own cluster");
        };
        cluster.start_some_namenodes(absent.union(&restarted).copied().collect())?;
        let lost = self.verify(&write).await;
        self.target.start_namenodes()?;
        let what = format!(
            "NameNodes {} voted for slot {slot}; killed them all, and read {} after restarting only {}",
            numbers(&voters),
            write.name,
            numbers(&restarted)
        );
        let fault = Fault {
            scenario: Scenario::KillAll,
            what,
            from_ns,
            done_ns,
            to_ns: self.shared.now(),
        };
        Ok((fault, lost))
    }

    /// Kills the holders of the block with the fewest replicas, and restarts only one of them.
    async fn kill_replicas(
        &mut self,
        name: String,
        turn: usize,
    ) -> Result<(Fault, Option<String>)> {
        let write = self.write(name).await?;
        let Target::Own(cluster) = &self.target else {
            bail!("the lineage drill must start its own cluster");
        };
        let addrs = cluster.datanode_addrs();
        let query = format!(
            "? holder(Block, Addr) :- fileblock({}, _, Block), valid(Block, Node), node(Node: Node, Addr: Addr);",
            write.ino.0
        );
        // The leader learns of replicas from block reports, which may follow the acknowledgment.
        let reported = async || {
            self.ask(self.config(self.target.addrs()), &query)
                .await
                .ok()
                .filter(|rows| !rows.is_empty())
        };
        let mut blocks: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
        for row in self
            .until("no replica of the traced file was reported", reported)
            .await?
        {
            let (block, addr): (u64, String) = serde_json::from_str(&row)?;
            blocks
                .entry(block)
                .or_default()
                .extend(addrs.iter().position(|own| *own == addr));
        }
        let (block, holders) = blocks
            .into_iter()
            .min_by_key(|(_, holders)| holders.len())
            .unwrap_or_default();
        let survivor = *holders
            .iter()
            .cycle()
            .nth(turn)
            .with_context(|| format!("block {block} is on no known DataNode"))?;
        let from_ns = self.shared.now();
        holders
            .iter()
            .try_for_each(|at| self.target.datanode(*at, Action::Kill))?;
        let done_ns = self.shared.now();
        self.target.datanode(survivor, Action::Start)?;
        let lost = self.verify(&write).await;
        holders
            .iter()
            .filter(|at| **at != survivor)
            .try_for_each(|at| self.target.datanode(*at, Action::Start))?;
        let what = format!(
            "DataNodes {} held block {block}; killed them all, and read {} after restarting only {}",
            numbers(&holders),
            write.name,
            survivor + 1
        );
        let fault = Fault {
            scenario: Scenario::KillDatanode,
            what,
            from_ns,
            done_ns,
            to_ns: self.shared.now(),
        };
        Ok((fault, lost))
    }

    fn config(&self, addrs: Vec<String>) -> Config {
        Config {
            deadline: OPERATION_TIMEOUT,
            ..Config::new(addrs, "drill")
        }
    }

    async fn ask(&self, config: Config, query: &str) -> Result<Vec<String>> {
        let client = Client::observer(self.shared.io.clone(), config).await?;
        let rows = client.query(query, MAX_ROWS).await;
        client.close().await?;
        Ok(rows
            .with_context(|| format!("cannot trace a write with {query}"))?
            .rows)
    }

    fn place(&self, name: &str) -> At {
        entry_at(self.shared.ground, name.as_bytes())
    }

    /// Creates, fills and syncs a file.
    async fn write(&self, name: String) -> Result<Write> {
        let contents = pattern(
            self.draw(u64::MAX),
            if self.shared.data { BYTES } else { 0 },
        );
        let client =
            Client::connect(self.shared.io.clone(), self.config(self.target.addrs())).await?;
        let caller = Caller::default();
        let written = async {
            let made = client
                .create(&caller, &self.place(&name), CreateFile::file(0o644))
                .await?;
            let writer = client.open_write(&caller, made.ino).await?;
            writer.write_at(0, contents.clone()).await?;
            writer.fsync().await?;
            writer.close().await?;
            Ok::<_, Error>(made.ino)
        };
        let written = written.await;
        client.close().await?;
        let ino = written.with_context(|| format!("cannot write {name}"))?;
        Ok(Write {
            name,
            ino,
            contents,
        })
    }

    /// Reads a write back. Returns what is wrong with it, if anything.
    async fn verify(&self, write: &Write) -> Option<String> {
        let read = async {
            let client =
                Client::connect(self.shared.io.clone(), self.config(self.target.addrs())).await?;
            let found = client
                .lookup(&Caller::default(), &self.place(&write.name), false)
                .await?;
            ensure!(
                found.ino == write.ino,
                "it has inode {} instead of {}",
                found.ino,
                write.ino
            );
            let (reader, mut contents) = (client.open_read(found.ino).await?, Vec::new());
            loop {
                let piece = reader.read_at(contents.len() as u64, 1 << 20).await?;
                if piece.is_empty() {
                    break;
                }
                contents.extend_from_slice(&piece);
            }
            ensure!(
                contents == write.contents,
                "its {} bytes differ from those written and synced",
                contents.len()
            );
            drop(reader);
            Ok(client.close().await?)
        };
        read.await
            .err()
            .map(|why| format!("cannot read back {}: {why:#}", write.name))
    }
}
