//! The inodes and paths that decide which partition serves a request. No I/O.

use boomfs_wire::{At, Ino, Op, ReadOp};

/// How much of a path decides.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The directory that has the last name.
    Parent,
    /// The inode that the path names.
    Inode,
    /// The same, after following a final symbolic link.
    Followed,
}

pub(crate) enum Target<'a> {
    Inode(Ino),
    Path(&'a mut At, Reach),
}

/// The target of a request, if it has one, and a second one that must be in the same partition.
pub(crate) type Targets<'a> = Option<(Target<'a>, Option<Target<'a>>)>;

/// An [`Op::Once`] has the targets of the command in it.
pub(crate) fn of_command(op: &mut Op) -> Targets<'_> {
    let entry = |at| Target::Path(at, Reach::Parent);
    let target = match op {
        Op::Rename { from, to, .. }
        | Op::RenameWhiteout { from, to, .. }
        | Op::RenameAcrossQuotas { from, to, .. } => {
            return Some((entry(from), Some(entry(to))));
        }
        Op::Link { ino, at } => return Some((entry(at), Some(Target::Inode(*ino)))),
        Op::Mkdir { at, .. }
        | Op::MakeDirectories { at, .. }
        | Op::CloneInode { at, .. }
        | Op::AttachDirectory { at, .. }
        | Op::Create { at, .. }
        | Op::CreateStream { at, .. }
        | Op::Symlink { at, .. }
        | Op::Unlink { at }
        | Op::Rmdir { at }
        | Op::RemoveTree { at }
        | Op::Undelete { at, .. } => entry(at),
        Op::SetAttr { at, .. } => Target::Path(at, Reach::Inode),
        Op::SetXattr { ino, .. }
        | Op::AcquireLease { ino }
        | Op::ReleaseLease { ino }
        | Op::AddBlock { ino, .. }
        | Op::ReserveGeneration { ino, .. }
        | Op::RenewGeneration { ino, .. }
        | Op::RequestFence { ino }
        | Op::ReserveSpace { ino, .. }
        | Op::CommitGeneration { ino, .. }
        | Op::Commit { ino, .. }
        | Op::CommitSparse { ino, .. }
        | Op::SetLocks { ino, .. }
        | Op::Punch { ino, .. }
        | Op::CopyBlock { ino, .. }
        | Op::SetReplication { ino, .. }
        | Op::SetErasureCode { ino, .. }
        | Op::OpenStream { ino, .. }
        | Op::FenceStream { ino, .. }
        | Op::AcquireStreamLease { ino, .. }
        | Op::CloseStream { ino, .. }
        | Op::RecoverStream { ino }
        | Op::CountRewrite { ino, .. }
        | Op::AnnounceDemand { ino, .. }
        | Op::UnshareBlock { ino, .. }
        | Op::ReplaceBlock { ino, .. }
        | Op::CloneBlocks { ino, .. }
        | Op::RestoreInode { ino, .. }
        | Op::CloneUnnamed { dir: ino, .. }
        | Op::Concat { ino, .. }
        | Op::HoldSnapshot { ino }
        | Op::CreateSnapshot { dir: ino, .. }
        | Op::DeleteSnapshot { dir: ino, .. }
        | Op::RenameSnapshot { dir: ino, .. }
        | Op::AllowSnapshots { dir: ino, .. }
        | Op::ScheduleSnapshots { dir: ino, .. }
        | Op::TmpFile { dir: ino, .. }
        | Op::SetQuota { dir: ino, .. }
        | Op::AddPartition { dir: ino, .. }
        | Op::ReattachPartition { dir: ino, .. } => Target::Inode(*ino),
        // The number of a loss is that of a command, like an inode number.
        Op::ForgetLoss { loss } => Target::Inode(Ino(*loss)),
        _ => return None,
    };
    Some((target, None))
}

pub(crate) fn of_read(op: &mut ReadOp) -> Targets<'_> {
    let target = match op {
        ReadOp::Lookup { at, follow: true } => Target::Path(at, Reach::Followed),
        ReadOp::Lookup { at, follow: false } | ReadOp::LookupVia { at, .. } => {
            Target::Path(at, Reach::Inode)
        }
        ReadOp::ReadDir { ino, .. }
        | ReadOp::ReadDirVia {
            dir: At { base: ino, .. },
            ..
        }
        | ReadOp::ReadLink { ino }
        | ReadOp::Xattrs { ino }
        | ReadOp::Locate { ino, .. }
        | ReadOp::NextCookie { ino }
        | ReadOp::ListNames { ino, .. }
        | ReadOp::ListPacked { ino, .. }
        | ReadOp::Access { ino, .. }
        | ReadOp::Quota { ino }
        | ReadOp::EffectiveQuota { ino }
        | ReadOp::LastLoss { ino }
        | ReadOp::Stream { ino, .. }
        | ReadOp::PinBlocks { ino, .. }
        | ReadOp::ReadDelegated { ino, .. } => Target::Inode(*ino),
        _ => return None,
    };
    Some((target, None))
}
