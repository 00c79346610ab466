//! What a connection may do and see whose certificate does not speak for everybody.
//!
//! The rules say what the certificate is good for (`ops/admit.olg`); here every message of its connection is held to that.
//! Whoever asks there counts as the user of the certificate, and its directory is the root. Inodes have other numbers
//! there, which cannot be guessed: what can be named is what was found, along directories that may be searched.

use crate::codec::errno;
use boomfs_io::seal::SealingKey;
use boomfs_wire::{
    Answer, At, Attr, Caller, Failure, FromNameNode, Ino, Kind, Limits, Op, ReadOp, Whom,
};

const ROOT: Ino = Ino(1);
const EPERM: &[u8] = b"EPERM";
const EROFS: &[u8] = b"EROFS";

/// The user and the group that own nothing.
const NOBODY: u32 = 65_534;

/// Groups of a guest's user that count, at most.
const MAX_GROUPS: usize = 256;

/// Who asks on a connection that speaks for everybody: what a kernel has checked is done as root.
pub fn everybody(caller: &mut Caller) {
    if *caller == Caller::CHECKED {
        *caller = Caller::default();
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Veil {
    limits: Limits,
    key: SealingKey,
}

fn refused(name: &[u8], why: &str) -> Failure {
    errno::failure(errno::number(name).unwrap_or(errno::EIO), why)
}

impl Veil {
    /// For a certificate that is good for this. `key`: the cluster's, for numbers.
    pub fn new(limits: Limits, key: SealingKey) -> Veil {
        Veil { limits, key }
    }

    fn root(&self) -> Ino {
        if self.limits.dir.0 == 0 {
            ROOT
        } else {
            self.limits.dir
        }
    }

    /// The number of an inode as it is told.
    fn hide(&self, ino: &mut Ino) {
        *ino = match *ino {
            ino if ino == self.root() => ROOT,
            Ino(0) => Ino(0),
            Ino(number) => Ino(self.key.scramble(number)),
        };
    }

    /// The inode that a number stands for.
    fn find(&self, ino: &mut Ino) {
        *ino = match *ino {
            ROOT => self.root(),
            Ino(0) => Ino(0),
            Ino(number) => Ino(self.key.unscramble(number)),
        };
    }

    /// Who counts as the one that asks. `makes`: what he makes will be his.
    fn caller(&self, caller: &mut Caller, makes: bool) {
        match &self.limits.whom {
            Whom::Everybody => return everybody(caller),
            Whom::One(user) => caller.clone_from(user),
            Whom::Among(first, last) if *caller == Caller::CHECKED && !makes => {
                // The rules know it as any of these (`common/rights.olg`).
                caller.groups = vec![*first, *last];
            }
            Whom::Among(first, last) => {
                let is_known = |number: &u32| (*first..=*last).contains(number);
                let known = |number| if is_known(&number) { number } else { NOBODY };
                (caller.uid, caller.gid) = (known(caller.uid), known(caller.gid));
                caller.groups.retain(is_known);
                // Rights are sought group by group.
                caller.groups.sort_unstable();
                caller.groups.dedup();
                caller.groups.truncate(MAX_GROUPS);
            }
        }
        caller.clear_authorized();
    }

    /// In a directory that is its root, names could lead out by `..` and over links: there each entry is named by its
    /// directory, as the kernel does it.
    fn at(&self, at: &mut At) -> Result<(), Failure> {
        let leads_on = at.path.len() > 1 || at.path.iter().any(|name| name == b"..");
        if self.limits.dir.0 != 0 && leads_on {
            let why = "this certificate is bound to a directory: mount it, and use the mount";
            return Err(refused(EPERM, why));
        }
        self.find(&mut at.base);
        Ok(())
    }

    /// Holds a command to what the certificate is good for.
    ///
    /// # Errors
    /// It is not good for this.
    pub fn command(&self, caller: &mut Caller, op: &mut Op) -> Result<(), Failure> {
        let makes = matches!(
            op,
            Op::Mkdir { .. }
                | Op::Create { .. }
                | Op::Symlink { .. }
                | Op::TmpFile { .. }
                | Op::RenameWhiteout { .. }
        );
        self.caller(caller, makes);
        let changes_nothing = matches!(
            op,
            Op::CloseSession | Op::ReturnLoans | Op::SetLocks { .. } | Op::ReleaseLease { .. }
        );
        if self.limits.read_only && !changes_nothing {
            return Err(refused(EROFS, "this certificate is for reading alone"));
        }
        match op {
            Op::CloseSession | Op::ReturnLoans => {}
            Op::Mkdir { at, ino, lend, .. } => {
                // What it answers by itself would be the affair of one user.
                (*ino, *lend) = (Ino(0), false);
                self.at(at)?;
            }
            Op::Create {
                kind: Kind::CharDevice | Kind::BlockDevice,
                rdev: 1..,
                ..
            } => {
                // Who mounts with `-o dev` would open his own disks with them.
                return Err(refused(EPERM, "this certificate makes no device nodes"));
            }
            Op::Create { at, ino, .. } | Op::Symlink { at, ino, .. } => {
                *ino = Ino(0);
                self.at(at)?;
            }
            Op::Link { ino, at } => {
                self.find(ino);
                self.at(at)?;
            }
            Op::Unlink { at }
            | Op::Rmdir { at }
            | Op::RemoveTree { at }
            | Op::SetAttr { at, .. } => self.at(at)?,
            Op::Rename { from, to, .. } | Op::RenameWhiteout { from, to, .. } => {
                self.at(from)?;
                self.at(to)?;
            }
            Op::SetXattr { ino, .. }
            | Op::AcquireLease { ino }
            | Op::ReleaseLease { ino }
            | Op::AddBlock { ino, .. }
            | Op::CopyBlock { ino, .. }
            | Op::ReserveGeneration { ino, .. }
            | Op::CommitGeneration { ino, .. }
            | Op::Commit { ino, .. }
            | Op::CommitSparse { ino, .. }
            | Op::Punch { ino, .. }
            | Op::SetLocks { ino, .. }
            | Op::TmpFile { dir: ino, .. } => self.find(ino),
            Op::ReserveInodes { .. }
            | Op::AddNameNode { .. }
            | Op::RemoveNameNode { .. }
            | Op::Transfer { .. }
            | Op::RemoveDataNode { .. }
            | Op::ForgetLoss { .. }
            | Op::Revoke { .. }
            | Op::SetQuota { .. }
            | Op::MakeToken { .. } => {
                return Err(refused(EPERM, "this certificate administers nothing"));
            }
        }
        Ok(())
    }

    /// Holds a question to what the certificate is good for.
    ///
    /// # Errors
    /// It is not good for this.
    pub fn question(&self, caller: &mut Caller, op: &mut ReadOp) -> Result<(), Failure> {
        self.caller(caller, false);
        match op {
            ReadOp::Lookup { at, follow } => {
                if *follow && !at.path.is_empty() && self.limits.dir.0 != 0 {
                    let why = "this certificate is bound to a directory, and follows no links";
                    return Err(refused(EPERM, why));
                }
                self.at(at)?;
            }
            ReadOp::ReadDir { ino, .. }
            | ReadOp::NextCookie { ino }
            | ReadOp::ReadLink { ino }
            | ReadOp::Xattrs { ino }
            | ReadOp::Locate { ino, .. } => self.find(ino),
            ReadOp::StatFs | ReadOp::Status | ReadOp::Identify => {}
            ReadOp::CallBack => self.query()?,
        }
        Ok(())
    }

    /// Whether it may look at the tables themselves.
    ///
    /// # Errors
    /// It may not.
    pub fn query(&self) -> Result<(), Failure> {
        match self.limits.queries {
            true => Ok(()),
            false => Err(refused(EPERM, "this certificate is not good for queries")),
        }
    }

    /// Inodes that the other side names.
    pub fn inodes(&self, inodes: &mut [Ino]) {
        inodes.iter_mut().for_each(|ino| self.find(ino));
    }

    /// Puts the other side's numbers into what it is told.
    pub fn answer(&self, message: &mut FromNameNode) {
        let hide = |attr: &mut Attr| self.hide(&mut attr.ino);
        match message {
            FromNameNode::Answered { result, .. } | FromNameNode::ReadAnswered { result, .. } => {
                match result {
                    Ok(
                        Answer::Attr(attr)
                        | Answer::Made(attr, _)
                        | Answer::Unlent(attr)
                        | Answer::Locks { attr, .. },
                    ) => hide(attr),
                    Ok(Answer::Entries {
                        parent, entries, ..
                    }) => {
                        // Nobody is told what is above its root.
                        match self.limits.dir.0 {
                            0 => self.hide(parent),
                            _ => *parent = ROOT,
                        }
                        entries.iter_mut().for_each(|entry| hide(&mut entry.attr));
                    }
                    _ => {}
                }
            }
            FromNameNode::Recall { ino, .. } | FromNameNode::Unlocked { ino } => self.hide(ino),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn veil(limits: Limits) -> Veil {
        Veil::new(limits, SealingKey::new(b"key"))
    }

    fn lookup(base: u64, path: &[&str], follow: bool) -> ReadOp {
        let path = path.iter().map(|name| name.as_bytes().to_vec()).collect();
        let base = Ino(base);
        let at = At { base, path };
        ReadOp::Lookup { at, follow }
    }

    #[test]
    fn numbers_come_back_as_they_were_and_cannot_be_guessed() {
        let veil = veil(Limits::default());
        let mut told: Vec<Ino> = [0, 1, 2, 3, u64::MAX].map(Ino).to_vec();
        told.iter_mut().for_each(|ino| veil.hide(ino));
        assert_eq!(told[..2], [Ino(0), Ino(1)]);
        assert!(told[2..].iter().all(|ino| ino.0 > 1 << 40), "{told:?}");
        veil.inodes(&mut told);
        assert_eq!(told, [0, 1, 2, 3, u64::MAX].map(Ino));
    }

    #[test]
    fn a_user_is_itself_whoever_it_says_it_is() {
        let user = Caller {
            uid: 7,
            gid: 8,
            groups: vec![9],
        };
        let veil = veil(Limits {
            whom: Whom::One(user.clone()),
            ..Limits::default()
        });
        let mut caller = Caller::default();
        let mut op = Op::AcquireLease { ino: Ino(1) };
        assert_eq!(veil.command(&mut caller, &mut op), Ok(()));
        assert_eq!(caller, user);
        let mut op = Op::Revoke { number: 1 };
        assert_eq!(veil.command(&mut caller, &mut op).unwrap_err().errno, 1);
        assert_eq!(veil.query().unwrap_err().errno, 1);
    }

    #[test]
    fn who_is_not_among_the_users_of_a_guest_is_nobody() {
        let veil = veil(Limits {
            whom: Whom::Among(1000, 1999),
            ..Limits::default()
        });
        let asks = |uid, gid, groups: &[u32]| {
            let groups = groups.to_vec();
            let mut caller = Caller { uid, gid, groups };
            let mut op = Op::ReleaseLease { ino: Ino(5) };
            assert_eq!(veil.command(&mut caller, &mut op), Ok(()));
            (caller.uid, caller.gid, caller.groups)
        };
        assert_eq!(asks(1000, 1999, &[4, 1500]), (1000, 1999, vec![1500]));
        assert_eq!(asks(0, 0, &[0]), (NOBODY, NOBODY, vec![]));
        assert_eq!(asks(2000, 1000, &[]), (NOBODY, 1000, vec![]));
        // Nobody says himself whom he may be.
        let checked = (u32::MAX, u32::MAX, vec![1000, 1999]);
        assert_eq!(asks(u32::MAX, u32::MAX, &[]), checked);
        assert_eq!(asks(u32::MAX, 0, &[0, 9999]).0, NOBODY);
        // What is made belongs to somebody.
        let (mut caller, at) = (Caller::CHECKED, At::default());
        let mut op = Op::Symlink {
            at,
            target: b"a".to_vec(),
            ino: Ino(0),
        };
        assert_eq!(veil.command(&mut caller, &mut op), Ok(()));
        assert_eq!(caller.uid, NOBODY);
    }

    #[test]
    fn only_a_certificate_for_all_users_authorizes_calls() {
        let user = Caller {
            uid: 7,
            gid: 8,
            groups: vec![9],
        }
        .authorized();
        for (whom, authorized) in [
            (Whom::Everybody, true),
            (Whom::One(user.clone()), false),
            (Whom::Among(1, u32::MAX), false),
        ] {
            let veil = veil(Limits {
                whom,
                ..Limits::default()
            });
            let (mut marked, mut checked) = (user.clone(), Caller::CHECKED);
            veil.caller(&mut marked, false);
            veil.caller(&mut checked, false);
            assert_eq!(marked.is_authorized(), authorized);
            assert!(!checked.is_authorized());
        }
    }

    #[test]
    fn nothing_leads_out_of_the_directory_that_is_the_root() {
        let veil = veil(Limits {
            dir: Ino(44),
            read_only: true,
            ..Limits::default()
        });
        let mut caller = Caller::default();
        let mut root = lookup(1, &["a"], false);
        assert_eq!(veil.question(&mut caller, &mut root), Ok(()));
        assert_eq!(root, lookup(44, &["a"], false));
        for mut out in [
            lookup(1, &[".."], false),
            lookup(1, &["a", "b"], false),
            lookup(1, &["a"], true),
        ] {
            let asked = veil.question(&mut caller, &mut out);
            assert_eq!(asked.unwrap_err().errno, 1, "{out:?}");
        }
        // The real root has another number.
        let (mut parent, entries) = (Ino(1), Vec::new());
        veil.hide(&mut parent);
        assert_ne!(parent, Ino(1));
        let result = Ok(Answer::Entries {
            parent: Ino(1),
            entries,
            end: true,
        });
        let mut listed = FromNameNode::ReadAnswered { req: 1, result };
        veil.answer(&mut listed);
        let FromNameNode::ReadAnswered { result, .. } = listed else {
            panic!("{listed:?}")
        };
        assert!(matches!(result, Ok(Answer::Entries { parent: Ino(1), .. })));
        let mut op = Op::AcquireLease { ino: Ino(1) };
        assert_eq!(veil.command(&mut caller, &mut op).unwrap_err().errno, 30);
    }

    #[test]
    fn a_guest_makes_no_devices_and_each_group_counts_once() {
        let guest = veil(Limits {
            whom: Whom::Among(5, 100_000),
            ..Limits::default()
        });
        let mut caller = Caller {
            uid: 7,
            gid: 8,
            groups: (0..1_000).chain(0..1_000).collect(),
        };
        let mut device = |rdev| {
            let mut op = Op::Create {
                at: At {
                    base: Ino(1),
                    path: vec![b"d".to_vec()],
                },
                kind: Kind::CharDevice,
                mode: 0o666.into(),
                rdev,
                exclusive: true,
                lease: false,
                block_size: 0,
                replication: 0,
                ino: Ino(0),
                block: false,
            };
            guest.command(&mut caller, &mut op).is_ok()
        };
        assert!(!device(5) && device(0));
        assert_eq!(caller.groups, Vec::from_iter(5..261));
    }
}
