//! Names requests in error messages.

use boomfs_wire::{At, Ino, Op, ReadOp};
use std::borrow::Cow;
use std::fmt;

/// An operation and its object, formatted only if the operation fails.
#[derive(Clone, Debug)]
pub(crate) struct Subject {
    verb: Cow<'static, str>,
    object: Option<At>,
}

impl Subject {
    pub(crate) fn bare(verb: impl Into<Cow<'static, str>>) -> Subject {
        let verb = verb.into();
        Subject { verb, object: None }
    }

    fn at(verb: &'static str, at: &At) -> Subject {
        let (verb, object) = (verb.into(), Some(at.clone()));
        Subject { verb, object }
    }

    pub(crate) fn ino(verb: &'static str, ino: Ino) -> Subject {
        Subject::at(verb, &at_inode(ino))
    }

    pub(crate) fn of(op: &Op) -> Subject {
        match op {
            Op::Mkdir { at, .. } | Op::MakeDirectories { at, .. } => Subject::at("mkdir", at),
            Op::Create { at, .. } => Subject::at("create", at),
            Op::Symlink { at, .. } => Subject::at("symlink", at),
            Op::TmpFile { dir, .. } => Subject::ino("create unnamed file", *dir),
            Op::Link { at, .. } => Subject::at("link", at),
            Op::Unlink { at } => Subject::at("unlink", at),
            Op::Rmdir { at } => Subject::at("rmdir", at),
            Op::RemoveTree { at } => Subject::at("remove tree", at),
            Op::Undelete { at, .. } => Subject::at("restore", at),
            Op::Rename { from, .. }
            | Op::RenameWhiteout { from, .. }
            | Op::RenameAcrossQuotas { from, .. } => Subject::at("rename", from),
            Op::SetAttr { at, .. } => Subject::at("set attributes", at),
            Op::SetXattr { ino, .. } => Subject::ino("set extended attribute", *ino),
            Op::AcquireLease { ino } | Op::AcquireStreamLease { ino, .. } => {
                Subject::ino("acquire write lease", *ino)
            }
            Op::ReleaseLease { ino } => Subject::ino("release write lease", *ino),
            Op::RequestFence { ino } => Subject::ino("request fence", *ino),
            Op::ReserveSpace { ino, .. } => Subject::ino("reserve space", *ino),
            Op::AddBlock { ino, .. } => Subject::ino("allocate block", *ino),
            Op::ReserveGeneration { ino, .. } | Op::RenewGeneration { ino, .. } => {
                Subject::ino("reserve generation", *ino)
            }
            Op::CommitGeneration { ino, .. } => Subject::ino("commit generation", *ino),
            Op::Commit { ino, .. } | Op::CommitSparse { ino, .. } => {
                Subject::ino("commit length", *ino)
            }
            Op::CopyBlock { ino, .. } => Subject::ino("copy block", *ino),
            Op::UnshareBlock { ino, .. } | Op::ReplaceBlock { ino, .. } => {
                Subject::ino("copy shared block", *ino)
            }
            Op::CloneBlocks { .. }
            | Op::CloneInode { .. }
            | Op::CloneUnnamed { .. }
            | Op::AttachDirectory { .. } => Subject::bare("clone"),
            Op::Concat { ino, .. } => Subject::ino("concat", *ino),
            Op::RestoreInode { ino, .. } => Subject::ino("restore", *ino),
            Op::CreateSnapshot { .. } => Subject::bare("create snapshot"),
            Op::DeleteSnapshot { .. } => Subject::bare("delete snapshot"),
            Op::RenameSnapshot { .. } => Subject::bare("rename snapshot"),
            Op::HoldSnapshot { .. } => Subject::bare("hold snapshot"),
            Op::AllowSnapshots { .. } => Subject::bare("allow snapshots"),
            Op::ScheduleSnapshots { .. } => Subject::bare("schedule snapshots"),
            Op::Punch { ino, .. } => Subject::ino("punch hole", *ino),
            Op::SetLocks { ino, .. } => Subject::ino("lock", *ino),
            Op::SetQuota { dir, .. } => Subject::ino("set quota", *dir),
            other => Subject::bare(variant_name(other)),
        }
    }

    pub(crate) fn of_read(op: &ReadOp) -> Subject {
        match op {
            ReadOp::Lookup { at, .. } | ReadOp::LookupVia { at, .. } => Subject::at("look up", at),
            ReadOp::ReadDir { ino, .. }
            | ReadOp::ReadDirVia {
                dir: At { base: ino, .. },
                ..
            }
            | ReadOp::NextCookie { ino } => Subject::ino("read directory", *ino),
            ReadOp::ReadLink { ino } => Subject::ino("read link", *ino),
            ReadOp::Xattrs { ino } => Subject::ino("read extended attributes", *ino),
            ReadOp::StatFs => Subject::bare("statfs"),
            ReadOp::Locate { ino, .. } => Subject::ino("locate blocks", *ino),
            ReadOp::EffectiveQuota { ino } => Subject::ino("read the quota", *ino),
            ReadOp::LastLoss { ino } => Subject::ino("read the losses", *ino),
            ReadOp::Status => Subject::bare("status"),
            other => Subject::bare(variant_name(other)),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.verb)?;
        let Some(At { base: ino, path }) = &self.object else {
            return Ok(());
        };
        if path.is_empty() {
            return write!(f, " of inode {ino}");
        }
        f.write_str(" \"")?;
        for (at, name) in path.iter().enumerate() {
            let slash = if at == 0 { "" } else { "/" };
            write!(f, "{slash}{}", name.escape_ascii())?;
        }
        write!(f, "\" under inode {ino}")
    }
}

/// Addresses an inode directly, without a path.
pub(crate) fn at_inode(base: Ino) -> At {
    let path = Vec::new();
    At { base, path }
}

/// The name of an enum variant. A derived `Debug` writes it first, so formatting stops before the fields.
pub(crate) fn variant_name(value: &dyn fmt::Debug) -> String {
    struct FirstWrite(String);
    impl fmt::Write for FirstWrite {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0.push_str(text);
            Err(fmt::Error)
        }
    }
    let mut name = FirstWrite(String::new());
    let _ = fmt::write(&mut name, format_args!("{value:?}"));
    name.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_names_verb_and_object() {
        let at = At {
            base: Ino(7),
            path: vec![b"a".to_vec(), b"b\xff".to_vec()],
        };
        assert_eq!(
            Subject::of(&Op::Unlink { at }).to_string(),
            "unlink \"a/b\\xff\" under inode 7"
        );
        assert_eq!(
            Subject::of(&Op::AcquireLease { ino: Ino(9) }).to_string(),
            "acquire write lease of inode 9"
        );
        assert_eq!(Subject::of_read(&ReadOp::StatFs).to_string(), "statfs");
        assert_eq!(Subject::of(&Op::Revoke { number: 7 }).to_string(), "Revoke");
    }
}
