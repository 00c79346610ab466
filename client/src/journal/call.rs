//! The kernel's request on whose behalf the current task runs.

use boomfs_wire::{Ino, Op};

/// A request that the kernel repeats if the mount's process dies before it replies.
#[derive(Clone, Debug, Default)]
pub struct KernelCall {
    /// Unique on its FUSE connection.
    pub id: u64,
    /// An earlier process may have run it.
    pub is_resent: bool,
    /// For a write, the files on which the caller holds locks.
    pub locks: Vec<Ino>,
}

tokio::task_local! {
    pub static CALL: KernelCall;
}

impl KernelCall {
    /// Stands for all locks of a caller that holds too many to list. No directory can be locked.
    pub const ANY_LOCK: Ino = Ino::ROOT;

    pub(crate) fn current() -> Option<KernelCall> {
        CALL.try_with(Clone::clone).ok()
    }

    /// The current call, if repeating this command would change its result. A call has at most one such command.
    pub(crate) fn of(op: &Op) -> Option<KernelCall> {
        let runs_once = matches!(
            op,
            Op::Mkdir { .. }
                | Op::Create { .. }
                | Op::TmpFile { .. }
                | Op::Symlink { .. }
                | Op::Link { .. }
                | Op::Unlink { .. }
                | Op::Rmdir { .. }
                | Op::Rename { .. }
                | Op::RenameWhiteout { .. }
                | Op::SetXattr { there: Some(_), .. }
        );
        KernelCall::current().filter(|_| runs_once)
    }
}
