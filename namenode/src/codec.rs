//! Converts between wire messages and rule events.
//!
//! The events are declared in `rules/server.olg`. Untrusted input is validated here, so that every row fits its event.

mod conn_id;
pub(crate) mod decode;
pub(crate) mod encode;
pub mod errno;
mod error;
pub mod feed;
pub mod hello;
pub mod input;
pub mod json;
pub mod operations;
pub mod output;
pub(crate) mod packer;
mod peer_events;
#[cfg(test)]
pub(crate) mod tests;

pub use conn_id::ConnId;
pub use error::RulesMismatch;
pub use peer_events::PeerEvents;

use overlog::ir::{Program, RelId, RelKind};

/// The events that the server supplies.
#[derive(Clone, Copy, Debug)]
pub struct Inputs {
    /// A client connects.
    pub hello_client: RelId,
    /// A DataNode connects.
    pub hello_datanode: RelId,
    /// An authenticated observer connects.
    pub observes: RelId,
    /// A peer requests a certificate.
    pub hello_enrollment: RelId,
    pub request: RelId,
    pub ask: RelId,
    pub renew: RelId,
    /// A client is still flushing in response to a recall.
    pub bringing: RelId,
    /// A connection is gone.
    pub closed: RelId,
    /// A DataNode is alive.
    pub heartbeat: RelId,
    /// The disk under a DataNode.
    pub disk_state: RelId,
    /// Part of a full block report.
    pub report: RelId,
    /// Replicas that changed.
    pub received: RelId,
    /// A slot was decided.
    pub decided: RelId,
    /// The bootstrap settings and this NameNode's identity, sent at startup.
    pub configure: RelId,
    /// This NameNode's Paxos address, sent at startup.
    pub be: RelId,
    /// Votes that a checkpoint covers may be discarded.
    pub truncate: RelId,
    /// The disk is nearly full, or has free space again.
    pub space: RelId,
    /// Views are waiting for their first evaluation, or that is complete. Without it, their first reader waits.
    pub(crate) backfill: Option<RelId>,
    /// Read requests are waiting for confirmation of leadership.
    pub confirm: RelId,
    /// The digest of its replicated tables after a slot.
    pub state: RelId,
    /// It is about to stop.
    pub quits: RelId,
}

impl Inputs {
    /// Finds the events and checks their numbers of columns.
    ///
    /// # Errors
    /// [`RulesMismatch`] names what is missing.
    pub fn find(program: &Program) -> Result<Inputs, RulesMismatch> {
        // Compiled at startup, so that the first request does not wait for it.
        operations::Operations::get()?;
        Ok(Inputs {
            hello_client: event(program, "hello_client", 6)?,
            hello_datanode: event(program, "hello_datanode", 10)?,
            observes: event(program, "hello_observer", 2)?,
            hello_enrollment: event(program, "hello_enrollment", 8)?,
            request: event(program, "request", 12)?,
            ask: event(program, "read_request", 9)?,
            renew: event(program, "renew", 5)?,
            bringing: event(program, "flush_progress", 3)?,
            closed: event(program, "conn_closed", 1)?,
            heartbeat: event(program, "heartbeat", 4)?,
            disk_state: event(program, "disk_state", 9)?,
            report: event(program, "report", 5)?,
            received: event(program, "incremental_report", 4)?,
            decided: event(program, "decided", 2)?,
            configure: event(program, "configure", 5)?,
            be: event(program, "node_identity", 2)?,
            truncate: event(program, "truncate_log", 1)?,
            space: event(program, "disk_space", 1)?,
            backfill: event(program, "backfill_state", 1).ok(),
            confirm: event(program, "confirm_leadership", 1)?,
            state: event(program, "state_digest", 2)?,
            quits: event(program, "shutting_down", 1)?,
        })
    }
}

/// An event that the server observes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation {
    /// The value of a slot is known.
    Chosen,
    /// This NameNode became the active leader.
    Begins,
    /// The leader lease was renewed or given up.
    Leads,
    /// Leadership is confirmed up to a time.
    Confirmed,
    /// How many more slots it may open.
    Room,
    /// Commands must be rejected: the disk is full and no other member can take over.
    Refuses,
    /// Another NameNode is the leader.
    Follows,
    /// This NameNode must fetch a checkpoint from a peer.
    Behind,
    Neighbours,
    /// The local state differs from the leader's.
    Differs,
    /// Bytes of a file were lost.
    Loses,
    /// The views that are waiting for their first evaluation should get it now.
    Backfills,
    /// The last leader is probably gone.
    LeaderUnknown,
}

/// The events that the server observes.
#[derive(Clone, Debug)]
pub struct Observed(Vec<(RelId, Observation)>);

impl Observed {
    /// Finds them and checks their numbers of columns.
    ///
    /// # Errors
    /// [`RulesMismatch`] names what is missing.
    pub fn find(program: &Program) -> Result<Observed, RulesMismatch> {
        let all = [
            ("chosen", 2, Observation::Chosen),
            ("becomes_leader", 1, Observation::Begins),
            ("lease_expiry", 2, Observation::Leads),
            ("leadership_confirmed", 2, Observation::Confirmed),
            ("slot_budget", 1, Observation::Room),
            ("reject_commands", 1, Observation::Refuses),
            ("leader_changed", 1, Observation::Follows),
            ("checkpoint_needed", 2, Observation::Behind),
            ("peer_addresses", 1, Observation::Neighbours),
            ("state_diverged", 3, Observation::Differs),
            ("data_lost", 3, Observation::Loses),
        ];
        let one = |(name, columns, observation)| Ok((event(program, name, columns)?, observation));
        let optional = [
            ("start_backfill", 1, Observation::Backfills),
            ("leader_unknown", 1, Observation::LeaderUnknown),
        ];
        all.into_iter()
            .map(one)
            .chain(optional.into_iter().map(one).filter(Result::is_ok))
            .collect::<Result<_, RulesMismatch>>()
            .map(Observed)
    }

    pub fn all(&self) -> Vec<RelId> {
        self.0.iter().map(|(rel, _)| *rel).collect()
    }

    /// The meaning of an observed event.
    pub fn get(&self, rel: RelId) -> Option<Observation> {
        self.0
            .iter()
            .find(|(r, _)| *r == rel)
            .map(|(_, observation)| *observation)
    }
}

/// The timers of a program: event and period, ns.
pub fn timers(program: &Program) -> Vec<(RelId, i64)> {
    let timer = |(i, kind): (usize, &RelKind)| match kind {
        RelKind::Event { timer_ns: Some(ns) } => {
            Some((RelId(u32::try_from(i).ok()?), (*ns).max(1)))
        }
        _ => None,
    };
    program
        .relations
        .iter()
        .map(|r| &r.kind)
        .enumerate()
        .filter_map(timer)
        .collect()
}

pub(crate) fn event(program: &Program, name: &str, columns: usize) -> Result<RelId, RulesMismatch> {
    let id = program
        .find(name)
        .ok_or_else(|| RulesMismatch(format!("event {name} is not declared")))?;
    let relation = program.relation(id);
    if !relation.is_event() {
        return Err(RulesMismatch(format!(
            "{name} must be declared as an event"
        )));
    }
    if relation.columns.len() != columns {
        let got = relation.columns.len();
        return Err(RulesMismatch(format!(
            "event {name} has {got} columns, but must have {columns}"
        )));
    }
    Ok(id)
}
