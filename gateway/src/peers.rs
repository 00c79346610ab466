//! What a gateway learns from the others: whether they run this protocol, and whether they can reach the leader.
//!
//! If no gateway can, clients with open files are kept waiting, because they have nowhere else to go. If only this one
//! cannot, they are sent away.

use crate::data::packet::read_delimited;
use crate::proto::data::{Response, VERSION, op, status};
use boomfs_io::{Io, watch};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// How often peers are asked, and how long they may take to answer.
const ROUND: Duration = Duration::from_secs(1);
/// The leader counts as unreachable after this long without an answer.
const SILENCE_NS: u64 = 3_000_000_000;
/// For so many rounds a peer must have a leader while this gateway has none. After an outage, all reconnect sooner.
const CUT_OFF_ROUNDS: u32 = 10;

/// Whether the gateway can reach the leader of the root partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Connected,
    /// As far as is known, no gateway can.
    Leaderless,
    /// Another gateway can.
    CutOff,
}

/// A gateway's answer to [`op::STATUS`].
async fn ask(io: &Io, addr: &str) -> Option<Response> {
    let exchange = async {
        let mut socket = io.in_clear().connect(addr, "", ROUND).await?;
        socket
            .write_all(&[&VERSION.to_be_bytes()[..], &[op::STATUS]].concat())
            .await?;
        read_delimited(&mut socket).await
    };
    io.timeout(ROUND, exchange).await.ok()?.ok()
}

/// Where a gateway serves WebHDFS, if it does and answers.
pub async fn webhdfs_url(io: &Io, gateway: &str) -> Option<String> {
    let response = ask(io, gateway).await?;
    response
        .message
        .filter(|_| response.status != status::UNSUPPORTED)
}

pub(crate) struct Peers {
    /// The other gateways, each with whether it runs an earlier release, if that is known.
    listed: Mutex<BTreeMap<String, Option<bool>>>,
    /// When the leader last answered.
    answered_ns: AtomicU64,
    pub reach: watch::Sender<Reach>,
}

impl Peers {
    pub(crate) fn new() -> Peers {
        Peers {
            listed: Mutex::default(),
            answered_ns: AtomicU64::new(0),
            reach: watch::Sender::new(Reach::Connected),
        }
    }

    fn listed(&self) -> MutexGuard<'_, BTreeMap<String, Option<bool>>> {
        self.listed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_reach(&self, reach: Reach) {
        self.reach
            .change(|old| std::mem::replace(old, reach) != reach);
    }

    /// Records the leader's list of the other gateways.
    pub(crate) fn note_answer(&self, io: &Io, others: Vec<String>) {
        self.answered_ns.store(io.mono_ns(), Ordering::Relaxed);
        self.set_reach(Reach::Connected);
        let mut listed = self.listed();
        listed.retain(|addr, _| others.contains(addr));
        for addr in others {
            listed.entry(addr).or_default();
        }
    }

    /// Whether a gateway lacks operations that this one's clients would use.
    pub(crate) fn is_outdated(&self, addr: &str) -> bool {
        self.listed().get(addr) == Some(&Some(true))
    }

    fn is_silent(&self, io: &Io) -> bool {
        io.mono_ns()
            .saturating_sub(self.answered_ns.load(Ordering::Relaxed))
            > SILENCE_NS
    }

    /// Asks new and outdated peers, and all of them while the leader is silent.
    pub(crate) async fn run(&self, io: &Io) {
        let mut rounds_behind = 0;
        loop {
            let is_silent = self.is_silent(io);
            let mut asked = self.listed().clone();
            asked.retain(|_, is_outdated| is_silent || *is_outdated != Some(false));
            let answers = join_all(asked.keys().map(|addr| boomfs_io::boxed(ask(io, addr)))).await;
            let mut has_leader = false;
            for (addr, answer) in asked.keys().zip(answers) {
                if let Some((answer, is_outdated)) = answer.zip(self.listed().get_mut(addr)) {
                    *is_outdated = Some(answer.status == status::UNSUPPORTED);
                    has_leader |= answer.status == status::SUCCESS;
                }
            }
            rounds_behind = if is_silent && has_leader {
                rounds_behind + 1
            } else {
                0
            };
            if is_silent && self.is_silent(io) {
                self.set_reach(match rounds_behind {
                    ..CUT_OFF_ROUNDS => Reach::Leaderless,
                    _ => Reach::CutOff,
                });
            }
            io.sleep(ROUND).await;
        }
    }
}
