//! Disk corruption. It spares the last good copy: at most one NameNode and one replica of each block are affected.

use super::Group;
use super::replica_files::{Closed, Found, Stored, contents, find};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Client, Config};
use boomfs_io::sim::Unsynced;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Minimum age of NameNode data before it is corrupted. By then a later log entry records that it was synced; otherwise
/// corruption would look like a torn write.
const AGE: Duration = Duration::from_millis(150);

/// The corruption injected so far.
#[derive(Default)]
pub(crate) struct Corruption {
    namenode: Option<usize>,
    blocks: BTreeSet<u64>,
}

/// The length without trailing zeros.
fn used(bytes: &[u8]) -> usize {
    let last = bytes.iter().rposition(|byte| *byte != 0);
    last.map_or(0, |last| last + 1)
}

/// Advances the generator `which` (Knuth's MMIX) and returns a number below `many`.
fn one_of(which: &mut u64, many: usize) -> usize {
    *which = which
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    usize::try_from((*which >> 33) % many.max(1) as u64).unwrap_or(0)
}

/// A mask with one random bit.
fn bit(which: &mut u64) -> u8 {
    1 << one_of(which, 8)
}

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "log")
}

impl Group {
    /// Whether this NameNode's disk was corrupted, so that it may refuse to start.
    pub(super) fn is_corrupted(&self, at: usize) -> bool {
        self.corruption.borrow().namenode == Some(at)
    }

    /// Records that the corrupted disk was replaced.
    pub(super) fn note_replaced(&self) {
        self.corruption.borrow_mut().namenode = None;
    }

    /// Flips a bit in one of a NameNode's files, and restarts the node half of the time.
    pub(super) async fn corrupt_namenode(&self, at: usize, which: u64) {
        let host = self.host(at);
        let mut which = which;
        let starts_again = one_of(&mut which, 2) == 0;
        let before = self.world.stored(&host);
        self.io.sleep(AGE).await;
        let now = self.world.stored(&host);
        let last_log = before.iter().rfind(|(path, _)| is_log(path));
        let grew = |(path, bytes): &Stored| {
            let same = now.iter().find(|(other, _)| other == path);
            same.is_some_and(|(_, later)| used(later) > used(bytes))
        };
        let settled: Vec<&Stored> = before
            .iter()
            .filter(|file| used(&file.1) > 0 && (last_log != Some(file) || grew(file)))
            .collect();
        let Some((path, bytes)) = settled.get(one_of(&mut which, settled.len())) else {
            return;
        };
        let offset = one_of(&mut which, used(bytes)) as u64;
        // The file may have been deleted meanwhile.
        if self
            .world
            .corrupt(&host, path, offset, bit(&mut which))
            .is_err()
        {
            return;
        }
        self.corruption.borrow_mut().namenode = Some(at);
        if starts_again && self.runs(at) {
            self.crash(at, Unsynced::Random);
            if let Err(why) = self.start_again(at).await {
                self.world.note(&format!("{host} does not start: {why:#}"));
            }
        }
    }

    /// Flips a bit in about half of the replicas of closed files that have a good copy elsewhere.
    pub(super) async fn corrupt_replicas(&self, at: usize, which: u64) {
        let closed = match self.closed_blocks().await {
            Ok(closed) => closed,
            Err(why) => {
                self.world
                    .note(&format!("nobody knows what can rot: {why:#}"));
                return;
            }
        };
        let mut which = which;
        let mine = self.world.seen(&self.host(at));
        let others = (self.namenodes..self.count()).filter(|other| *other != at);
        let others: Vec<_> = others.map(|n| self.world.seen(&self.host(n))).collect();
        for closed in closed {
            let here = contents(&mine, &closed);
            let is_there = |disk: &Vec<Stored>| contents(disk, &closed) == here;
            if let Some(found) = find(&mine, &closed)
                && others.iter().any(is_there)
                && one_of(&mut which, 2) == 0
            {
                self.corrupt_replica(at, closed.0, &found, &mut which);
            }
        }
    }

    fn corrupt_replica(&self, at: usize, block: u64, found: &Found<'_>, which: &mut u64) {
        let path = &found.file.0;
        // Headers and checksums are small: they are hit as often as the data.
        let part = match one_of(which, 4) {
            0 => &found.header,
            1 => &found.sums,
            _ => &found.data,
        };
        let offset = part.start + one_of(which, part.len());
        // At most one replica per block.
        if self.corruption.borrow_mut().blocks.insert(block)
            && let Err(why) = self
                .world
                .corrupt(&self.host(at), path, offset as u64, bit(which))
        {
            self.world.note(&format!("{}: {why}", path.display()));
        }
    }

    /// Waits until scrubbing has replaced all corrupted replicas.
    pub(crate) async fn until_repaired(&self) -> Result<()> {
        let corruption = self.corruption.borrow().blocks.clone();
        let started = self.io.mono_ns();
        loop {
            let disks: Vec<_> = (self.namenodes..self.count())
                .map(|at| self.world.seen(&self.host(at)))
                .collect();
            let closed = self.closed_blocks().await?;
            let differs = |block: &&Closed| {
                let mut all = disks.iter().filter_map(|disk| contents(disk, block));
                let first = all.next();
                all.any(|other| Some(&other) != first.as_ref())
            };
            let mut left = closed.iter().filter(|block| corruption.contains(&block.0));
            let Some(block) = left.find(differs) else {
                return Ok(());
            };
            let passed = Duration::from_nanos(self.io.mono_ns() - started);
            ensure!(passed < super::TIMEOUT, "{block:?} is not repaired");
            self.io.sleep(Duration::from_millis(500)).await;
        }
    }

    /// The blocks of closed files, according to the first NameNode that responds.
    async fn closed_blocks(&self) -> Result<Vec<Closed>> {
        for at in 0..self.namenodes {
            if let Ok(rows) = self.ask_for_closed(at).await {
                let closed = rows
                    .iter()
                    .map(|row| serde_json::from_str(row).context("a row"));
                return closed.collect();
            }
        }
        bail!("no NameNode answers")
    }

    async fn ask_for_closed(&self, at: usize) -> Result<Vec<String>> {
        let config = Config {
            stale: true,
            deadline: Duration::from_millis(300),
            ..Config::new(vec![self.addr(at)], "look")
        };
        let client = Client::observer(self.user("look")?, config).await?;
        let query = "? closed(B, G, L) :- block(Block: B, Ino: I, Generation: G, Length: L), L > 0, notin lease(I, _);";
        let rows = client.query(query, 1_000).await?.rows;
        client.close().await?;
        Ok(rows)
    }
}
