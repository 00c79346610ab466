//! What commands and questions cost, as far as they say so: a run of the rules takes no more than others can wait for.

use boomfs_wire::{At, Op, ReadOp};

/// What commands and questions of one run cost, about, in steps of the rules: others wait for it.
pub const MOST: usize = 1_024;

/// What it costs to go over all that a file has of something, which is little as a rule: the message does not tell.
const UNTOLD: usize = 16;

/// What finding a place costs beyond looking up one name in one directory, in steps of the rules, about.
fn of_place(at: &At) -> usize {
    match at.path.len() {
        0 | 1 => 0,
        // Symbolic links may lead on.
        names => 64 + names,
    }
}

/// What going over the blocks of a range costs. Clients ask for 16 MiB of a file that they do not know yet, and then
/// for 16 blocks; but a block may have no more than 4 KiB.
fn of_range(length: u64) -> usize {
    let steps = usize::try_from(length >> 20).unwrap_or(usize::MAX);
    steps.clamp(UNTOLD, MOST / 4)
}

/// What finding the places of a command costs, what it is held against, and what it goes over.
#[must_use]
pub fn of_command(op: &Op) -> usize {
    match op {
        // Each against those that others have.
        Op::SetLocks { locks, .. } => 2 * locks.len(),
        Op::Commit { blocks, .. } => blocks.len(),
        Op::CommitSparse { blocks, holes, .. } => blocks.len() + holes.len(),
        Op::Punch { from, to, .. } => of_range(to.saturating_sub(*from)),
        Op::SetXattr { .. } | Op::AddBlock { .. } | Op::CopyBlock { .. } => UNTOLD,
        // They go over all that is lent, or that a node has.
        Op::SetQuota { .. } | Op::ReturnLoans | Op::RemoveDataNode { .. } => MOST,
        Op::SetAttr {
            at, size: Some(_), ..
        } => UNTOLD + of_place(at),
        Op::Mkdir { at, .. }
        | Op::Create { at, .. }
        | Op::Symlink { at, .. }
        | Op::Link { at, .. }
        | Op::Unlink { at }
        | Op::Rmdir { at }
        | Op::RemoveTree { at }
        | Op::SetAttr { at, .. } => of_place(at),
        // No directory moves into itself: the way up from its new place is looked at.
        Op::Rename { from, to, .. } | Op::RenameWhiteout { from, to, .. } => {
            let stays = from.base == to.base && from.path.len() + to.path.len() <= 2;
            of_place(from) + of_place(to) + if stays { 0 } else { 64 }
        }
        _ => 0,
    }
}

/// What finding the place of a question costs, and what it lists or counts.
#[must_use]
pub fn of_question(op: &ReadOp) -> usize {
    match op {
        ReadOp::ReadDir { limit, .. } => usize::try_from(limit / 4).unwrap_or(usize::MAX),
        ReadOp::Lookup { at, .. } => of_place(at),
        ReadOp::Locate { length, .. } => of_range(*length),
        ReadOp::Xattrs { .. } => UNTOLD,
        // They go over all that is lent, or missing.
        ReadOp::Status | ReadOp::CallBack => MOST,
        _ => 0,
    }
}
