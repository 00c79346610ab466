//! Finds what would refuse a step, before any has run.

use crate::copy::is_too_long;
use crate::error::{About, Result, refusal};
use crate::hints::Hints;
use crate::matching::{Difference, File, Pairing};
use crate::plan::{Stage, Step, written_dirs};
use crate::remote::{LISTING, Remote, all, entry};
use crate::tree::{Id, TOP};
use boomfs_client::{Kind, errno};
use boomfs_wire::LocatedBlock;
use std::collections::{BTreeMap, BTreeSet};

const STICKY: u32 = 0o1000;

/// The files whose data is needed, but cannot be read.
pub(crate) async fn damaged_files(
    remote: &Remote,
    hints: &Hints,
    pairing: &Pairing,
) -> Result<BTreeSet<Id>> {
    // For other users, this also checks that they may read the files.
    if remote.is_root()
        && !hints.has_losses
        && hints.missing.as_ref().is_some_and(BTreeSet::is_empty)
    {
        return Ok(BTreeSet::new());
    }
    let is_missing = |at: &LocatedBlock| {
        at.nodes.is_empty()
            || hints
                .missing
                .as_ref()
                .is_some_and(|all| all.contains(&at.block))
    };
    let inspect = async |file: &File| {
        let (blocks, has_lost) = remote
            .blocks(&pairing.past[file.source].attr)
            .await
            .about(|| pairing.past.path(file.source))?;
        Ok(
            (has_lost || file.difference == Difference::Data && blocks.iter().any(is_missing))
                .then_some(file.source),
        )
    };
    let needed = pairing.files.iter().filter(|file| {
        file.difference != Difference::None && pairing.past[file.source].attr.kind == Kind::File
    });
    Ok(all(needed.map(inspect))
        .await?
        .into_iter()
        .flatten()
        .collect())
}

/// Follows the use of each quota through the steps.
pub(crate) fn quotas(hints: &Hints, pairing: &Pairing, stages: &[Stage]) -> Result<()> {
    let Pairing {
        past: old,
        live: new,
        ..
    } = pairing;
    let (mut quotas, mut links) = (hints.quotas.clone().unwrap_or_default(), BTreeMap::new());
    for step in stages.iter().flatten() {
        let mut freed = [0, 0];
        if let Some(live) = step.removed() {
            let attr = &new[live].attr;
            let left =
                links
                    .entry(attr.ino)
                    .or_insert(if new[live].is_dir() { 1 } else { attr.nlink });
            *left = left.saturating_sub(1);
            let root = pairing.live_quotas.get(if new[live].is_dir() {
                &live
            } else {
                &new[live].parent
            });
            if let Some(quota) = root
                .and_then(|root| quotas.get_mut(root))
                .filter(|_| *left == 0)
            {
                freed = [1, attr.allocated.cast_signed()];
                quota.used = [quota.used[0] - 1, quota.used[1] - freed[1]];
            }
        }
        let (past, files, before) = match step {
            Step::Clone { past, .. } => (*past, 1, 0),
            Step::Restore { past, live, .. } => (*past, 0, new[*live].attr.allocated),
            _ => continue,
        };
        let Some(quota) = pairing
            .past_quotas
            .get(&old[past].parent)
            .and_then(|root| quotas.get_mut(root))
        else {
            continue;
        };
        let added = [
            files,
            old[past].attr.allocated.cast_signed() - before.cast_signed(),
        ];
        let kinds = ["files", "bytes"]
            .into_iter()
            .zip(quota.limit)
            .zip(&mut quota.used);
        for (((unit, limit), used), (added, freed)) in kinds.zip(added.into_iter().zip(freed)) {
            *used += added;
            // Such a file exists beside the one that it replaces.
            let (peak, grows) = if is_too_long(&old[past].attr) {
                (*used + freed, added > 0)
            } else {
                (*used, added > freed)
            };
            if limit > 0 && grows && peak > limit {
                let why = format!(
                    "directory quota exceeded (the restore needs at least {peak} of {limit} {unit}); see `boomfs quota`"
                );
                return Err(refusal(old.path(past), errno::EDQUOT, why));
            }
        }
    }
    Ok(())
}

/// Checks that no directory to remove has snapshots, and that no file to change is being written through HDFS.
pub(crate) async fn in_use(
    remote: &Remote,
    hints: &Hints,
    Pairing { live: tree, .. }: &Pairing,
    stages: &[Stage],
) -> Result<()> {
    let check = async |step: &Step| match *step {
        Step::Remove { live, .. }
            if tree[live].is_dir() && !tree[live].entries.contains_key(LISTING) =>
        {
            let listing = remote
                .find(&entry(tree[live].attr.ino, LISTING), false)
                .await
                .about(|| tree.path(live))?;
            let why = "the restore would remove this directory, but it has snapshots; delete them, or move it out of the tree";
            listing.map_or(Ok(()), |_| Err(refusal(tree.path(live), errno::EBUSY, why)))
        }
        Step::Restore { live, .. } if hints.streamed.contains(&tree[live].attr.ino) => {
            Err(refusal(
                tree.path(live),
                errno::EBUSY,
                "the file is open for writing by an HDFS client; close it first",
            ))
        }
        _ => Ok(()),
    };
    all(stages.iter().flatten().map(check)).await.map(drop)
}

pub(crate) async fn permissions(
    remote: &Remote,
    pairing: &Pairing,
    stages: &[Stage],
) -> Result<()> {
    let tree = &pairing.live;
    let owns = |live: Id| remote.owns(&tree[live].attr);
    for step in stages.iter().flatten() {
        let changed = match step {
            Step::Restore { live, .. } => Some(*live),
            Step::Finish { past } => pairing.dirs.get(past).copied(),
            Step::Clone { past, .. }
                if matches!(
                    pairing.past[*past].attr.kind,
                    Kind::CharDevice | Kind::BlockDevice
                ) && (!remote.is_root() || remote.client.is_restricted()) =>
            {
                return Err(refusal(
                    pairing.past.path(*past),
                    errno::EPERM,
                    "only root with an unrestricted certificate can restore a device",
                ));
            }
            _ => None,
        };
        let is_sticky = |live: &Id| {
            tree[tree[*live].parent].attr.mode & STICKY != 0 && !owns(tree[*live].parent)
        };
        if let Some(live) = step
            .unnamed()
            .filter(is_sticky)
            .chain(changed)
            .find(|live| !owns(*live))
        {
            return Err(refusal(
                tree.path(live),
                errno::EPERM,
                "it has changed, and belongs to another user; restore it as root",
            ));
        }
    }
    let may_write = async |live: Id| {
        remote
            .client
            .access(&remote.caller, tree[live].attr.ino, 0o3)
            .await
            .about(|| tree.path(live))
    };
    let foreign = written_dirs(pairing, stages)
        .into_iter()
        .filter(|live| !owns(*live) || *live == TOP && !pairing.is_whole);
    all(foreign.map(may_write)).await.map(drop)
}
