//! The events that NameNodes send to each other. Releases number them differently, so they are matched by name.

use super::error::RulesMismatch;
use boomfs_wire::PeerEvent;
use overlog::ir::{Program, RelId, Relation};
use std::collections::BTreeMap;

/// The messages that one NameNode's rules send to another's: the events whose location column is named `To`.
#[derive(Clone, Debug)]
pub struct PeerEvents(Vec<PeerEvent>);

fn is_for_peers(relation: &Relation) -> bool {
    let location = relation.location.and_then(|at| relation.columns.get(at));
    relation.is_event() && location.is_some_and(|column| column.name == "To")
}

impl PeerEvents {
    /// Finds them.
    ///
    /// # Errors
    /// The rules declare none.
    pub fn find(program: &Program) -> Result<PeerEvents, RulesMismatch> {
        let all = (0..).zip(&program.relations);
        let all = all.filter(|(_, relation)| is_for_peers(relation));
        let all = Vec::from_iter(all.map(|(number, relation)| PeerEvent {
            number,
            name: program.stored_name(RelId(number)).to_owned(),
            columns: u32::try_from(relation.columns.len()).unwrap_or(u32::MAX),
        }));
        match all.is_empty() {
            true => Err(RulesMismatch(
                "the Paxos messages are not declared".to_owned(),
            )),
            false => Ok(PeerEvents(all)),
        }
    }

    /// The event that has this number here, if it is such a message.
    pub fn get(&self, event: u32) -> Option<RelId> {
        let found = self.0.iter().find(|own| own.number == event);
        found.map(|own| RelId(own.number))
    }

    /// The list for a handshake.
    pub fn all(&self) -> &[PeerEvent] {
        &self.0
    }

    /// Maps the numbers that a peer announced to local events. An event that these rules lack maps to `None`.
    ///
    /// # Errors
    /// An event has other columns in the peer's rules.
    pub(crate) fn translate(
        &self,
        theirs: &[PeerEvent],
    ) -> Result<BTreeMap<u32, Option<RelId>>, RulesMismatch> {
        let one = |event: &PeerEvent| match self.0.iter().find(|own| own.name == event.name) {
            Some(own) if own.columns != event.columns => Err(RulesMismatch(format!(
                "event {} has {} columns, but must have {}",
                event.name, event.columns, own.columns
            ))),
            own => Ok((event.number, own.map(|own| RelId(own.number)))),
        };
        theirs.iter().map(one).collect()
    }
}
