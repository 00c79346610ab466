//! Applies committed slots, each in a run of its own.

use super::Engine;
use crate::codec::{ConnId, input};
use crate::metrics::Metrics;
use crate::mutant::{Mutant, is_active};
use crate::server::context::{Role, now};
use overlog::api::RunError;
use overlog::{Row, Value};
use std::sync::atomic::Ordering;

/// Maximum slots applied before new input is processed.
const MAX_FOLLOW_UPS: usize = 16;

/// How long a follower that is voting may put off applying a slot.
const APPLY_DELAY_NS: i64 = 20_000_000;

/// How long the engine may apply slots before the connections get a turn.
const TURN_NS: u64 = 250_000;

/// `EVERY` in `rules/paxos/divergence.olg`. The digest of another slot would only wake rules that discard it.
const DIGEST_SLOTS: u64 = 16;

impl Engine {
    /// A follower that has just voted leaves the processor to the next round, and applies several slots in a row later.
    /// Any run that logs nothing ends the delay, so a new leader does not wait for it.
    pub(super) fn defer_decisions(&mut self, has_voted: bool) {
        let defers = has_voted
            && !self.decisions.is_empty()
            && matches!(self.context.role.get(), Role::Follows(Some(_)));
        let until_ns =
            || (self.deferred_until_ns).unwrap_or(now(&self.io).mono_ns + APPLY_DELAY_NS);
        self.deferred_until_ns = defers.then(until_ns);
    }

    /// Applies committed slots, unless they are deferred. The connections last had a turn at `turn_ns`.
    pub(super) async fn apply_decisions(&mut self, mut turn_ns: u64) {
        let is_due = |until_ns: &mut i64| {
            *until_ns <= now(&self.io).mono_ns || self.decisions.len() >= MAX_FOLLOW_UPS
        };
        self.deferred_until_ns.take_if(is_due);
        if self.deferred_until_ns.is_some() {
            return;
        }
        for _ in 0..MAX_FOLLOW_UPS {
            let Some(row) = self.decisions.pop_front() else {
                break;
            };
            if self.io.mono_ns().saturating_sub(turn_ns) >= TURN_NS {
                tokio::task::yield_now().await;
                turn_ns = self.io.mono_ns();
            }
            self.apply(row);
        }
    }

    /// Applies a slot in a run of its own.
    pub(super) fn apply(&mut self, row: Row) {
        let slot = input::slot_of(&row);
        if slot != self.applied + 1 {
            tracing::error!(
                "ignoring out-of-order log slot {slot}; the last applied slot is {}",
                self.applied
            );
            return;
        }
        let started = self.io.mono_ns();
        let leaves_out = Mutant::LeavesOutSlots(self.context.peers.me().nonce);
        let decided = match slot.is_multiple_of(40) && is_active(leaves_out) {
            true => input::nothing(slot),
            false => row.clone(),
        };
        let inputs = vec![(self.rules.inputs.decided, decided)];
        // The slot counts as applied even if the run fails: from rule level 3 on, that depends only on the log.
        self.applied = slot;
        self.changed_ns = started.cast_signed();
        let early = u64::from(is_active(Mutant::NotesAppliedTooSoon));
        self.store.log.set_applied(slot + early);
        self.metrics.applied_slot.store(slot, Ordering::Relaxed);
        match self.rules.run(inputs, now(&self.io)) {
            Ok(output) => {
                if !output.messages.is_empty() {
                    self.pacing.note_commit(now(&self.io).mono_ns);
                }
                self.dispatch(output);
            }
            Err(e) => {
                Metrics::add(&self.metrics.runs_dropped, 1);
                tracing::error!("slot {slot} has no effect: {e}");
                self.fail_slot(&row, &e);
                // A later release may plan differently and stay within the limit, so it must not replay this slot.
                self.checkpointer.request();
                self.feed_one(self.rules.inputs.decided, input::nothing(slot));
            }
        }
        if slot.is_multiple_of(DIGEST_SLOTS) {
            let state = input::state(slot, self.rules.node.digest().sum);
            self.unhurried.push((self.rules.inputs.state, state));
        }
        if self.leadership.ballot.is_some() && self.context.role.get() != Role::Leads {
            self.look_up_defaults();
        }
        let spent = self.io.mono_ns().saturating_sub(started);
        Metrics::add(&self.metrics.run_ns, spent);
    }

    /// Reports failure for the commands of a rolled-back slot to the clients connected here.
    fn fail_slot(&mut self, row: &Row, e: &RunError) {
        let Some(conn) = self.rules.program.find("conn") else {
            return;
        };
        // A table is always known.
        let rows = self.rules.node.rows(conn).unwrap_or_default();
        let conns: Vec<(i64, ConnId)> = rows
            .iter()
            .filter_map(|row| match row.values().as_slice() {
                [Value::Int(session), Value::Addr(addr)] => Some((*session, ConnId::parse(addr)?)),
                _ => None,
            })
            .collect();
        let values = row.values();
        let commands = values.get(1).and_then(Value::as_list);
        let commands = commands.and_then(|batch| batch.get(1)?.as_list());
        let failed: Vec<(ConnId, u64)> = commands
            .unwrap_or_default()
            .iter()
            .filter_map(|command| match command.as_list()? {
                [_, Value::Int(session), Value::Int(seq), ..] => {
                    Some((*session, u64::try_from(*seq).ok()?))
                }
                _ => None,
            })
            .flat_map(|(session, seq)| {
                let of_session = conns.iter().filter(move |(of, _)| *of == session);
                of_session.map(move |(_, conn)| (*conn, seq))
            })
            .collect();
        self.fail(&failed, &[], e);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_rules_compare_the_digests_that_they_receive() {
        let constant = format!("const EVERY = {};", super::DIGEST_SLOTS);
        assert!(crate::rules::text().contains(&constant));
    }
}
