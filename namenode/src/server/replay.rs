//! Applies the decided slots that follow the checkpoint, and verifies that they produce the state they did originally.

use super::context::now;
use super::error::ServerError;
use super::node::Rules;
use super::restore::Local;
use crate::codec::input;
use crate::mutant::{Mutant, is_active};
use crate::store::DataDir;
use crate::store::record::{Change, Entry};
use boomfs_io::Io;
use boomfs_wire::Blob;
use overlog::ir::Program;
use overlog::{Row, Value, api, packed};
use std::collections::{BTreeMap, HashMap};

/// Slots between two progress messages.
const REPLAY_REPORT: usize = 100_000;

/// Table name of a log change that records a digest. No Overlog table can have it.
const DIGEST: &str = "$digest";

/// A log change that records the digest of the state after a slot, and the hash of the rules that applied the slot.
pub(crate) fn digest_change(slot: u64, digest: u64, rules: u64) -> Change {
    Change {
        table: DIGEST.to_owned(),
        insert: true,
        row: Blob([slot, digest, rules].map(u64::to_le_bytes).concat()),
    }
}

/// The digests in a log by slot, each with whether the running rules produced it.
pub(crate) struct LoggedDigests(BTreeMap<u64, (u64, bool)>);

impl LoggedDigests {
    /// Moves the digests out of the entries. `rules`: hash of the running rules.
    pub(crate) fn extract(entries: &mut [Entry], rules: u64) -> LoggedDigests {
        let changes = entries
            .iter_mut()
            .flat_map(|entry| entry.extract_if(.., |change| change.table == DIGEST));
        let decode = |change: Change| {
            let fields = change.row.0.as_chunks().0.first_chunk()?;
            let [slot, digest, hash] = fields.map(u64::from_le_bytes);
            Some((slot, (digest, hash == rules)))
        };
        LoggedDigests(changes.filter_map(decode).collect())
    }

    /// Fails if other rules gave the slot a different result. Under the same rules the original run was at fault (bad
    /// memory, for example), and the replay repairs it.
    fn verify(&mut self, slot: u64, digest: u64) -> Result<(), ServerError> {
        let Some(&(logged, same_rules)) = self.0.get(&slot).filter(|(sum, _)| *sum != digest)
        else {
            return Ok(());
        };
        let difference =
            format!("the replay gives digest {digest:016x}, but the log records {logged:016x}");
        if !same_rules {
            return Err(ServerError::Apply {
                what: format!("log slot {slot}"),
                why: format!(
                    "{difference}; nothing was changed: run the previous release and report this"
                ),
            });
        }
        tracing::warn!(
            "slot {slot}: {difference}; using the replayed state; check this machine's memory"
        );
        self.0.clear();
        Ok(())
    }
}

/// The value of this NameNode's latest vote for each slot.
pub(super) fn values(program: &Program, local: &Local) -> BTreeMap<u64, Vec<u8>> {
    let accepted = program.find("accepted").and_then(|rel| local.get(&rel));
    let one = |row: &Row| {
        let (slot, vote) = packed::split_first(row.as_bytes());
        let slot = u64::try_from(packed::unpack_int(slot)?).ok()?;
        Some((slot, input::vote_value(vote)?.to_vec()))
    };
    let rows = accepted.into_iter().flat_map(HashMap::values);
    rows.filter_map(one).collect()
}

/// Applies the committed slots after the checkpoint. Outputs are discarded, because the original run produced them.
/// Returns their size in bytes.
pub(crate) fn replay(
    rules: &mut Rules,
    data_dir: &DataDir,
    local: &Local,
    mut digests: LoggedDigests,
    io: &Io,
) -> Result<u64, ServerError> {
    let from = data_dir.checkpoint.unwrap_or(0) + 1;
    if data_dir.applied < from {
        return Ok(0);
    }
    let mut replayed = 0;
    let values = values(&rules.program, local);
    tracing::info!("replaying log slots {from} to {}", data_dir.applied);
    let last = data_dir.applied - u64::from(is_active(Mutant::ReplayLeavesOutLast));
    for (i, slot) in (from..=last).enumerate() {
        let missing = || apply_error(slot, "the log has no value for this slot");
        let value = values.get(&slot).ok_or_else(missing)?;
        apply(rules, slot, value, io)?;
        replayed += value.len() as u64;
        digests.verify(slot, rules.node.digest().sum)?;
        if (i + 1) % REPLAY_REPORT == 0 {
            tracing::info!("replayed {} log slots", i + 1);
        }
    }
    Ok(replayed)
}

fn apply_error(slot: u64, why: impl ToString) -> ServerError {
    ServerError::Apply {
        what: format!("log slot {slot}"),
        why: why.to_string(),
    }
}

/// Applies the value of a vote as a committed slot.
pub(super) fn apply(
    rules: &mut Rules,
    slot: u64,
    value: &[u8],
    io: &Io,
) -> Result<(), ServerError> {
    let number = Row::new(&[Value::Int(i64::try_from(slot).unwrap_or(i64::MAX))]);
    let row = Row::check([number.as_bytes(), value].concat(), 2);
    let row = row.ok_or_else(|| apply_error(slot, "the logged value is malformed"))?;
    let outcome = match rules.run(vec![(rules.inputs.decided, row)], now(io)) {
        // Limits are deterministic, so the original run was rolled back too.
        Err(e @ (api::RunError::Limit { .. } | api::RunError::View { .. })) => {
            tracing::warn!("slot {slot} has no effect: {e}");
            rules.run(vec![(rules.inputs.decided, input::nothing(slot))], now(io))
        }
        outcome => outcome,
    };
    outcome.map(drop).map_err(|e| apply_error(slot, e))
}
