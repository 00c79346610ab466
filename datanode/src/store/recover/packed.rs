//! Decides at startup whether a block's packed replica is current, or outdated by the journal or by a file.

use super::plan::Plan;
use crate::mutex::lock;
use crate::store::segments::State;
use crate::store::shared::Shared;
use boomfs_wire::BlockId;
use std::collections::BTreeMap;

/// Takes outdated packed replicas out of service, and drops the plans that current ones replace. `files` has the blocks
/// with a replica file, and whether its header is readable.
pub(super) fn reconcile(
    shared: &Shared,
    plans: &mut BTreeMap<BlockId, Plan>,
    files: &BTreeMap<BlockId, bool>,
) {
    let segments = &shared.segments;
    plans.retain(|block, plan| {
        if segments.get(*block).is_none() {
            return true;
        }
        // Every change to a packed replica starts with images of all its chunks. Fewer images are what remains of the
        // records from before it was packed.
        let has_own_data = files.contains_key(block) || plan.is_whole() || plan.state.synced == 0;
        let state = match (plan.state.deleted, has_own_data, plan.state.bad) {
            (true, _, _) => State::Trashed,
            (false, true, _) => State::Dead,
            (false, false, true) => State::Bad,
            (false, false, false) => State::Live,
        };
        segments.set_state(*block, state);
        matches!(state, State::Trashed | State::Dead)
    });
    // A conversion removes the file after the record is durable, so the file is at least as recent.
    for (block, _) in files.iter().filter(|(_, is_readable)| **is_readable) {
        segments.set_state(*block, State::Dead);
    }
    let bad: Vec<BlockId> = segments.with_replicas(BlockId(0), |packed| {
        let bad = packed.filter(|(_, entry)| entry.state == State::Bad);
        bad.map(|(block, _)| block).collect()
    });
    for block in bad {
        lock(&shared.rechecks).entry(block).or_default();
    }
}
