//! Compares the replicated state of a group of NameNodes.
//!
//! A NameNode keeps the digest of its replicated tables only for every 16th slot. To cover all commands so far, the
//! comparison first fills the log up to such a slot, by opening and closing sessions.

use crate::identify;
use anyhow::{Context, Result, ensure};
use boomfs_client::{Client, Config};
use boomfs_io::Io;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time in which all NameNodes must reach a common slot.
const TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);
/// Each takes two slots, so they pass a slot that has a digest.
const SESSIONS: usize = 8;
/// `state_of` is the name of `own_digest` that all releases know.
const DIGESTS: &str = "? r(Node, Slot, Digest) :- me(Node), state_of(Slot, Digest);";

/// The state of each NameNode of a partition after the same log slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of the partition; 0 is the root partition.
    pub partition: u32,
    /// A slot after all operations of the drill.
    pub slot: u64,
    /// The NameNodes, in the order in which the drill lists them.
    pub namenodes: Vec<State>,
}

/// What one NameNode reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct State {
    /// Its ID.
    pub node: u64,
    /// The digest of its replicated tables, in hexadecimal.
    pub digest: String,
}

impl Comparison {
    /// Whether all NameNodes have the same state.
    fn is_equal(&self) -> bool {
        let digests = self.namenodes.iter().map(|state| &state.digest);
        digests.collect::<BTreeSet<_>>().len() == 1
    }

    /// One line for a report.
    pub fn text(&self) -> String {
        let show = |state: &State| format!("NameNode {} {}", state.node, state.digest);
        format!(
            "{} digests in partition {} after slot {}: {}",
            if self.is_equal() {
                "equal"
            } else {
                "different"
            },
            self.partition,
            self.slot,
            Vec::from_iter(self.namenodes.iter().map(show)).join(", ")
        )
    }
}

/// Checks that all NameNodes of a partition have the same state after every command so far. `None` if it has only one.
///
/// # Errors
/// The digests differ, or a NameNode reports none. A follower that detects a difference itself exits.
pub async fn compare(io: &Io, partition: u32, addrs: &[String]) -> Result<Option<Comparison>> {
    if addrs.len() < 2 {
        return Ok(None);
    }
    let started = io.mono_ns();
    let (slot, namenodes) = loop {
        match common_slot(io, addrs).await {
            Ok(found) => break found,
            Err(why) if Duration::from_nanos(io.mono_ns() - started) >= TIMEOUT => {
                return Err(why.context(format!(
                    "cannot compare the digests of partition {partition} within {TIMEOUT:?}"
                )));
            }
            Err(_) => io.sleep(POLL).await,
        }
    };
    let comparison = Comparison {
        partition,
        slot,
        namenodes,
    };
    ensure!(comparison.is_equal(), "{}", comparison.text());
    Ok(Some(comparison))
}

/// Extends the log, and returns a new slot for which every NameNode has a digest.
async fn common_slot(io: &Io, addrs: &[String]) -> Result<(u64, Vec<State>)> {
    let mut applied = 0;
    for addr in addrs {
        let identity = identify::identity(io, addr).await;
        let identity = identity.with_context(|| format!("NameNode {addr} does not respond"))?;
        applied = applied.max(identity.slot);
    }
    for _ in 0..SESSIONS {
        let config = Config {
            deadline: REQUEST_TIMEOUT,
            ..Config::new(addrs.to_vec(), "drill")
        };
        Client::connect(io.clone(), config).await?.close().await?;
    }
    // Followers learn of the last commit with the next heartbeat.
    io.sleep(POLL).await;
    let mut rows = Vec::new();
    for addr in addrs {
        let own = query::<(u64, u64, i64)>(io, addr, DIGESTS).await;
        rows.extend(own.with_context(|| format!("NameNode {addr}"))?);
    }
    latest(&rows, addrs.len(), applied)
        .with_context(|| format!("not every NameNode has a digest for a slot after {applied}"))
}

/// The latest slot from `first` on for which `count` different NameNodes have a row. A client whose NameNode fails
/// moves to another, so the rows must say whose they are.
fn latest(rows: &[(u64, u64, i64)], count: usize, first: u64) -> Option<(u64, Vec<State>)> {
    let mut slots = BTreeMap::<u64, Vec<State>>::new();
    for &(node, slot, digest) in rows.iter().filter(|(_, slot, _)| *slot >= first) {
        let states = slots.entry(slot).or_default();
        if states.iter().all(|state| state.node != node) {
            states.push(State {
                node,
                digest: format!("{digest:016x}"),
            });
        }
    }
    slots.into_iter().rfind(|(_, states)| states.len() == count)
}

/// Runs a query on one NameNode, which may be a follower.
async fn query<T: DeserializeOwned>(io: &Io, addr: &str, text: &str) -> Result<Vec<T>> {
    let config = Config {
        deadline: REQUEST_TIMEOUT,
        stale: true,
        ..Config::new(vec![addr.to_owned()], "drill")
    };
    let client = Client::observer(io.clone(), config).await?;
    let result = client.query(text, 1_000).await;
    client.close().await?;
    let parse =
        |row: &String| serde_json::from_str(row).with_context(|| format!("unexpected row {row}"));
    result?.rows.iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compared(rows: &[(u64, u64, i64)], first: u64) -> Option<String> {
        let (slot, namenodes) = latest(rows, 2, first)?;
        Some(
            Comparison {
                partition: 0,
                slot,
                namenodes,
            }
            .text(),
        )
    }

    #[test]
    fn the_latest_slot_of_all_namenodes_is_compared() {
        let rows = [(1, 16, 5), (1, 32, -1), (1, 48, 7), (2, 16, 5), (2, 32, 6)];
        assert_eq!(
            compared(&rows, 10).unwrap(),
            "different digests in partition 0 after slot 32: NameNode 1 ffffffffffffffff, \
             NameNode 2 0000000000000006"
        );
        assert!(compared(&rows[..4], 10).unwrap().starts_with("equal"));
    }

    #[test]
    fn an_old_slot_or_one_namenode_twice_proves_nothing() {
        assert_eq!(compared(&[(1, 16, 5), (2, 16, 5)], 17), None);
        assert_eq!(compared(&[(1, 16, 5), (1, 16, 5)], 0), None);
    }
}
