//! The events through which the rules refer a query to a follower (`rules/leader/query_referral.olg`).

use crate::codec::{event, input};
use crate::queries::Accounts;
use overlog::ir::{Program, RelId, RelKind, TableClass};
use overlog::plan::graph::reads_through;
use overlog::{Prepared, Row, Value};

/// The events, in a program that has them.
#[derive(Clone, Copy)]
pub(crate) struct ReferralEvents {
    long: RelId,
    pub referred: RelId,
}

/// What the rules decided.
pub(crate) struct Referral {
    /// The query's number.
    pub number: u64,
    /// The follower's nonce.
    pub follower: u64,
    pub slot: u64,
}

impl ReferralEvents {
    pub(crate) fn find(program: &Program) -> Option<ReferralEvents> {
        Some(ReferralEvents {
            long: event(program, "long_query", 1).ok()?,
            referred: event(program, "query_referred", 3).ok()?,
        })
    }

    /// The input that offers a query.
    pub(crate) fn long(self, number: u64) -> (RelId, Row) {
        (self.long, Row::new(&[Value::Int(number.cast_signed())]))
    }

    pub(crate) fn decision(self, rel: RelId, row: &Row) -> Option<Referral> {
        match row.values().as_slice() {
            [Value::Int(number), Value::Addr(follower), Value::Int(slot)]
                if rel == self.referred =>
            {
                Some(Referral {
                    number: number.cast_unsigned(),
                    follower: input::peer_nonce(follower)?,
                    slot: slot.cast_unsigned(),
                })
            }
            _ => None,
        }
    }
}

/// Whether every NameNode gives the same answer after the same slot.
pub(crate) fn reads_only_replicated_state(query: &Prepared) -> bool {
    let is_replicated = |rel| {
        let relation = query.program.relation(rel);
        match relation.kind {
            RelKind::Table(TableClass::Replicated { .. }) => true,
            // The server fills these views itself. The inputs of the others are checked too.
            RelKind::View { .. } => !["sys_", "trace_"]
                .iter()
                .any(|own| relation.name.starts_with(own)),
            _ => false,
        }
    };
    let read = reads_through(&query.program, &query.rule.body);
    !Accounts::are_read_by(query) && read.into_iter().all(is_replicated)
}
