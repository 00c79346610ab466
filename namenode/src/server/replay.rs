//! Applies the decided slots that follow the checkpoint.

use super::ServerError;
use super::context::now;
use super::node::Rules;
use super::restore::Local;
use crate::codec::input;
use crate::planted::{Mistake, makes};
use crate::store::Folder;
use boomfs_io::Io;
use overlog::ir::Program;
use overlog::{Row, Value, api, packed};
use std::collections::{BTreeMap, HashMap};

/// Slots between two progress messages.
const REPLAY_REPORT: usize = 100_000;

/// The values of slots, as this node's last votes have them.
fn values(program: &Program, local: &Local) -> BTreeMap<u64, Vec<u8>> {
    let accepted = program.find("accepted").and_then(|rel| local.get(&rel));
    let one = |row: &Row| {
        let (slot, vote) = packed::split_first(row.as_bytes());
        let slot = u64::try_from(packed::unpack_int(slot)?).ok()?;
        Some((slot, input::vote_value(vote)?.to_vec()))
    };
    let rows = accepted.into_iter().flat_map(HashMap::values);
    rows.filter_map(one).collect()
}

/// Applies the slots since the checkpoint that are known to be decided; what the rules say then was said before.
pub fn replay(
    rules: &mut Rules,
    folder: &Folder,
    local: &Local,
    io: &Io,
) -> Result<(), ServerError> {
    let from = folder.checkpoint.unwrap_or(0) + 1;
    if folder.applied < from {
        return Ok(());
    }
    if folder.other_rules {
        tracing::warn!(
            "the log since the last checkpoint was written under other rules; a clean stop before an upgrade avoids this"
        );
    }
    let values = values(&rules.program, local);
    tracing::info!("applying slots {from} to {}", folder.applied);
    let last = folder.applied - u64::from(makes(Mistake::ReplayLeavesOutLast));
    for (i, slot) in (from..=last).enumerate() {
        let apply = |why: String| ServerError::Apply {
            what: format!("slot {slot} of its log"),
            why,
        };
        let value = values
            .get(&slot)
            .ok_or_else(|| apply("the log has no value of it".to_owned()))?;
        let mut bytes = Row::new(&[Value::Int(i64::try_from(slot).unwrap_or(i64::MAX))])
            .as_bytes()
            .to_vec();
        bytes.extend_from_slice(value);
        let row = Row::check(bytes, 2).ok_or_else(|| apply("its value is none".to_owned()))?;
        match rules.run(vec![(rules.inputs.decided, row)], now(io)) {
            Ok(_) => {}
            // Dropped then as it is dropped now: limits are counted, not timed.
            Err(e @ (api::RunError::Limit { .. } | api::RunError::View { .. })) => {
                tracing::warn!("slot {slot} has no effect: {e}");
                let row = input::nothing(slot);
                rules
                    .run(vec![(rules.inputs.decided, row)], now(io))
                    .map_err(|e| apply(e.to_string()))?;
            }
            Err(e) => return Err(apply(e.to_string())),
        }
        if (i + 1) % REPLAY_REPORT == 0 {
            tracing::info!("applied {} slots", i + 1);
        }
    }
    Ok(())
}
