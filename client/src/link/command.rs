//! A command on its way from whoever wants it to its answer.

use boomfs_wire::frame::{FrameError, encode_message};
use boomfs_wire::{Answer, Attr, Caller, Failure, Ino, Op, SetTime, ToNameNode};
use tokio::sync::oneshot;

/// How a command ended.
#[derive(Debug)]
pub enum Ended {
    /// The NameNode answered.
    Answered(Result<Answer, Failure>),
    /// Its session ended first.
    SessionLost,
    /// It cannot be encoded.
    Unsendable(String),
}

/// A command that was not sent yet.
pub struct Queued {
    pub caller: Caller,
    pub op: Op,
    /// The session it belongs to; `None`: whichever there is.
    pub epoch: Option<u64>,
    pub reply: Reply,
}

/// Who hears what became of a command.
pub enum Reply {
    /// Somebody waits for it.
    Waiting(oneshot::Sender<Ended>),
    /// It was answered already.
    Promised(Box<Promise>),
}

impl Reply {
    /// Nobody wants to know, and nobody was told.
    pub fn is_forgotten(&self) -> bool {
        matches!(self, Reply::Waiting(reply) if reply.is_closed())
    }
}

/// What a command was answered before it was decided.
pub struct Promise {
    pub answer: Answer,
    pub ticket: u64,
    /// The inodes that it changes.
    pub changes: Vec<Ino>,
}

impl Promise {
    /// The NameNode has decided the same. Times may differ, if a clock ran wrong, and how much the blocks of a large file
    /// hold is known behind its commit.
    pub fn is_kept(&self, answer: &Answer) -> bool {
        match (&self.answer, answer) {
            (Answer::Attr(mine), Answer::Attr(theirs)) => {
                let sure = |attr: &Attr| Attr {
                    allocated: 0,
                    atime_ns: 0,
                    mtime_ns: 0,
                    ctime_ns: 0,
                    crtime_ns: 0,
                    contents: 0,
                    ..attr.clone()
                };
                sure(mine) == sure(theirs)
            }
            (mine, theirs) => mine == theirs,
        }
    }
}

/// What a command does to a write lease.
#[derive(Clone, Copy)]
pub enum Lease {
    Nothing,
    Takes,
    GivesBack(Ino),
}

impl Lease {
    pub fn of(op: &Op) -> Lease {
        match op {
            Op::AcquireLease { .. } | Op::Create { lease: true, .. } | Op::TmpFile { .. } => {
                Lease::Takes
            }
            Op::ReleaseLease { ino }
            | Op::Commit {
                ino, release: true, ..
            }
            | Op::CommitSparse {
                ino, release: true, ..
            } => Lease::GivesBack(*ino),
            _ => Lease::Nothing,
        }
    }
}

/// A command as it was put in line.
pub struct InLine {
    pub command: Queued,
    /// When it was, if that is foreseen here.
    pub at_ns: Option<i64>,
    /// How often everything that is lent had been returned by then.
    pub returns: u64,
}

impl InLine {
    /// Makes one command of this one and the next, if both set attributes of the same inode: then nobody sees what was
    /// between them. The next one was answered at this time.
    pub fn join(&mut self, caller: &Caller, next: &Op, answer: &Answer, at_ns: i64) -> bool {
        let (Reply::Promised(promise), Some(before_ns)) = (&mut self.command.reply, self.at_ns)
        else {
            return false;
        };
        let (
            Op::SetAttr {
                at,
                mode,
                uid,
                gid,
                size: None,
                atime,
                mtime,
            },
            Op::SetAttr {
                at: next_at,
                mode: next_mode,
                uid: next_uid,
                gid: next_gid,
                size: None,
                atime: next_atime,
                mtime: next_mtime,
            },
            Answer::Attr(attr),
        ) = (&mut self.command.op, next, answer)
        else {
            return false;
        };
        if at != next_at || self.command.caller != *caller {
            return false;
        }
        // A change of owner may have taken bits off since the mode was set.
        *mode = mode.or(*next_mode).map(|_| attr.mode);
        *uid = next_uid.or(*uid);
        *gid = next_gid.or(*gid);
        let then = |set| match set {
            SetTime::Now => SetTime::At(before_ns),
            at => at,
        };
        *atime = next_atime.or(atime.map(then));
        *mtime = next_mtime.or(mtime.map(then));
        promise.answer = answer.clone();
        self.at_ns = Some(at_ns);
        true
    }

    /// The message under this number, for a client that has all answers up to `ack`.
    pub fn frame(&self, seq: u64, ack: u64) -> Result<Vec<u8>, FrameError> {
        let command = ToNameNode::Command {
            seq,
            ack,
            caller: self.command.caller.clone(),
            op: self.command.op.clone(),
            at_ns: self.at_ns,
        };
        encode_message(&command, 0)
    }
}
