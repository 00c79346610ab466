//! Handles events from the Paxos rules: leadership changes, membership changes and checkpoint transfers.

use super::Engine;
use crate::codec::{ConnId, Observation, input, output};
use crate::metrics::Metrics;
use crate::server::context::{Role, now};
use crate::server::error::ServerError;
use crate::server::transfer;
use boomfs_wire::{Answer, Caller, ReadOp};
use overlog::{Row, Value};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Delay before a failed checkpoint transfer is retried.
const FETCH_PAUSE: Duration = Duration::from_secs(1);

/// How long the rules' refusal of commands holds if the following heartbeats do not repeat it.
const REFUSAL_NS: i64 = 200_000_000;

impl Engine {
    pub(super) fn handle_observed(&mut self, observation: Observation, row: Row) {
        let values = match observation {
            // Its columns are those of `decided`.
            Observation::Chosen => return self.decisions.push_back(row),
            _ => row.values(),
        };
        match (observation, values.as_slice()) {
            (Observation::Begins, [ballot]) => self.begin(ballot_number(ballot)),
            (Observation::Leads, [ballot, Value::Int(until)]) => match ballot_number(ballot) {
                0 => self.step_down(),
                _ => self.leadership.until_ns = *until,
            },
            (Observation::Confirmed, [_, Value::Int(at)]) => {
                self.leadership.confirmed_ns = self.leadership.confirmed_ns.max(*at);
                // The lease was renewed in the same run.
                self.held = false;
            }
            (Observation::LeaderUnknown, _) => {
                if self.leadership.ballot.is_none() {
                    self.context.role.set(Role::Follows(None));
                }
            }
            (Observation::Backfills, _) => self.is_backfilling = true,
            (Observation::Room, [Value::Int(room)]) => self.leadership.room = *room,
            (Observation::Refuses, _) if self.leadership.full => self.leadership.refuses = true,
            (Observation::Refuses, _) => {
                self.leadership.others_full_until_ns = now(&self.io).mono_ns + REFUSAL_NS;
            }
            (Observation::Follows, [Value::Addr(leader)]) => {
                let nonce = input::peer_nonce(leader);
                let leader = nonce.and_then(|nonce| self.context.peers.host(nonce));
                if self.leadership.ballot.is_none() {
                    self.context.role.set(Role::Follows(leader));
                }
            }
            (Observation::Behind, [Value::Addr(from), Value::Int(slot)]) => {
                if let Some(nonce) = input::peer_nonce(from) {
                    self.fetch(nonce, u64::try_from(*slot).unwrap_or(0));
                }
            }
            (Observation::Neighbours, [Value::List(all)]) => {
                let me = self.context.peers.me().nonce;
                let mut hosts = BTreeMap::new();
                for one in all.iter().filter_map(Value::as_list) {
                    if let [Value::Addr(addr), host, Value::Int(node)] = one
                        && let Some(nonce) = input::peer_nonce(addr)
                        && let Some(host) = host.as_bytes()
                    {
                        hosts.insert(nonce, String::from_utf8_lossy(host).into_owned());
                        if nonce == me {
                            self.context.about().node = node.cast_unsigned();
                        }
                    }
                }
                if !hosts.contains_key(&me) {
                    let left = std::mem::take(&mut self.context.about().node);
                    if left != 0 {
                        tracing::warn!(
                            "this NameNode (ID {left}) was removed from the cluster and no longer votes; you can \
                             stop it"
                        );
                    }
                }
                let node = self.context.about().node;
                self.metrics.node.store(node, Ordering::Relaxed);
                self.leadership.others = hosts.keys().any(|nonce| *nonce != me);
                self.context.peers.set(&hosts);
                let members = hosts.into_keys().collect();
                self.context.member_list.set_members(members);
                self.context.refresh_members();
            }
            (Observation::Differs, [Value::Int(slot), Value::Int(mine), Value::Int(leaders)]) => {
                self.fault = Some(ServerError::Differs {
                    slot: slot.cast_unsigned(),
                    mine: mine.cast_unsigned(),
                    leaders: leaders.cast_unsigned(),
                });
            }
            (Observation::Loses, [ino, offset, length]) => tracing::warn!(
                "{length} bytes of inode {ino} at offset {offset} were lost in a crash: no DataNode has them; \
                 run `boomfs lost` to see the file's path"
            ),
            (observation, values) => {
                tracing::error!("the rules produced a malformed {observation:?} event: {values:?}")
            }
        }
    }

    fn begin(&mut self, ballot: u64) {
        Metrics::add(&self.metrics.elections, 1);
        tracing::info!("this NameNode is now the active leader (ballot {ballot})");
        self.leadership.ballot = Some(ballot);
        self.context.about().ballot = ballot;
        self.context.refresh_members();
        self.look_up_defaults();
    }

    fn step_down(&mut self) {
        if self.leadership.ballot.take().is_none() {
            return;
        }
        tracing::info!("this NameNode is no longer the leader");
        self.leadership.until_ns = 0;
        self.leadership.confirmed_ns = 0;
        self.leadership.asked_ns = 0;
        self.leadership.refuses = false;
        self.context.about().ballot = 0;
        self.context.refresh_members();
        self.context.role.set(Role::Follows(None));
        let context = self.context.clone();
        self.context.outbox.reject(|| context.not_leader());
    }

    /// The leader serves clients once it knows the default block size and replication, which a new cluster commits
    /// first.
    pub(super) fn look_up_defaults(&mut self) {
        let (rel, row) = match input::ask(ConnId::SHELL, 0, &Caller::default(), &ReadOp::StatFs) {
            Ok(row) => (self.rules.inputs.ask, row),
            Err(e) => return tracing::error!("cannot read the cluster's defaults: {}", e.message),
        };
        let Ok(output) = self.rules.run(vec![(rel, row)], now(&self.io)) else {
            return;
        };
        let replies = output
            .messages
            .iter()
            .filter(|m| self.rules.outputs.get(m.rel) == Some(output::Sent::ReadReply));
        for reply in replies {
            if let Ok((_, Ok(Answer::StatFs(space)))) = output::read_reply(&reply.row)
                && space.block_size > 0
                && space.replication > 0
            {
                let mut about = self.context.about();
                about.block_size = space.block_size;
                about.replication = space.replication;
                drop(about);
                self.context.role.set(Role::Leads);
            }
        }
    }

    /// Starts a checkpoint transfer unless one is in progress.
    fn fetch(&mut self, nonce: u64, slot: u64) {
        if self.transfer.is_some() {
            return;
        }
        let Some(host) = self.context.peers.host(nonce) else {
            return;
        };
        tracing::info!(
            "too far behind to catch up from the log; fetching a checkpoint of slot {slot} or later from \
                        {host}"
        );
        let (io, me) = (self.io.clone(), self.context.peers.me().clone());
        let data_dir = self.store.shared();
        self.transfer = Some(self.context.background.spawn(boomfs_io::boxed(async move {
            let fetched = transfer::fetch(&io, &me, nonce, &host, slot, data_dir).await;
            if fetched.is_err() {
                // Throttle retries, which the rules request on every heartbeat.
                io.sleep(FETCH_PAUSE).await;
            }
            fetched
        })));
    }

    /// Whether a checkpoint newer than the local state has been fetched.
    pub(super) async fn has_fetched(&mut self) -> bool {
        if !self.transfer.as_ref().is_some_and(JoinHandle::is_finished) {
            return false;
        }
        let Some(transfer) = self.transfer.take() else {
            return false;
        };
        match transfer.await {
            Ok(Ok(slot)) => {
                tracing::info!("fetched the checkpoint of slot {slot}");
                slot > self.applied
            }
            Ok(Err(e)) => {
                tracing::warn!("cannot fetch a checkpoint: {e}");
                false
            }
            Err(e) => {
                tracing::warn!("cannot fetch a checkpoint: {e}");
                false
            }
        }
    }

    pub(super) fn signal_ready(&mut self) {
        if self.ready.is_none() {
            return;
        }
        let serves = self.context.role.get() == Role::Leads
            && self.leadership.until_ns > now(&self.io).mono_ns;
        if (serves || self.leadership.others || !self.context.founder)
            && let Some(ready) = self.ready.take()
        {
            // The receiver may have been dropped.
            let _ = ready.send(());
        }
    }
}

/// Encodes a ballot, `[round, node]`, as an order-preserving number; 0 for none.
fn ballot_number(ballot: &Value) -> u64 {
    match ballot.as_list() {
        Some([Value::Int(round), Value::Int(node)]) => {
            (round.cast_unsigned() << 16) | (node.cast_unsigned() & 0xffff)
        }
        _ => 0,
    }
}
