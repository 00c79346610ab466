//! Commands that were answered before the NameNode has decided them.

use super::State;
use crate::link::command::{InLine, Promise, Queued, Reply};
use crate::link::lent::Here;
use crate::pool::nanos;
use crate::{describe, errno, limits};
use boomfs_wire::{Answer, Caller, Failure, Ino, Kind, LocatedBlock, Op};
use tokio::sync::oneshot;

/// The first block of a new file, which comes with its inode.
pub enum First {
    /// It was asked for.
    Comes,
    /// Somebody waits for it.
    Awaited(oneshot::Sender<LocatedBlock>),
    /// Nobody has taken it yet.
    Here(LocatedBlock),
}

/// Whether a command may drop an empty block of a file, or lets others do so.
fn may_drop_block(op: &Op, file: Ino) -> bool {
    match op {
        Op::SetAttr {
            at, size: Some(_), ..
        } => at.base == file || !at.path.is_empty(),
        Op::Punch { ino, .. } | Op::ReleaseLease { ino } => *ino == file,
        Op::Commit { ino, release, .. } | Op::CommitSparse { ino, release, .. } => {
            *release && *ino == file
        }
        _ => false,
    }
}

impl State {
    /// A renewal was sent.
    pub fn note_renewal(&mut self, mono_ns: u64) {
        if !self.renewal_owed {
            self.renewal_ns = Some(mono_ns);
        }
        self.renewal_owed = true;
    }

    /// What is lent to this session is surely lent still: the NameNode ends no session that it has heard so lately.
    pub fn lends(&self, mono_ns: u64) -> bool {
        let age = |at_ns: u64| mono_ns.saturating_sub(at_ns) < nanos(limits::LOAN_VALID);
        self.confirmed_ns.is_some_and(age)
    }

    /// Answers a command, if it is about what is lent to this session; then it is in line, if the NameNode needs to know.
    /// The caller holds a place in the window, which is used if the second value says so.
    pub fn act_here(&mut self, caller: &Caller, op: &Op, mono_ns: u64) -> (Here, bool) {
        if !self.lends(mono_ns) {
            return (Here::Elsewhere, false);
        }
        let here = self.lent.act(caller, op, mono_ns);
        let Here::Done {
            answer,
            op,
            at_ns,
            changes,
        } = here
        else {
            return (here, false);
        };
        if let Answer::Attr(attr) = &answer {
            self.note_names(attr);
            if let Op::Create { lease: true, .. } = &op
                && attr.kind == Kind::File
            {
                // Nobody gave one back before: the file is new.
                self.leases.given(attr, u64::MAX);
            }
        }
        let joined = self.queue.back_mut();
        if joined.is_some_and(|last| last.join(caller, &op, &answer, at_ns)) {
            return (Here::Answered(Ok(answer)), false);
        }
        let promise = Promise {
            answer: answer.clone(),
            ticket: self.lent.promise(&changes),
            changes,
        };
        if self.queue.is_empty() {
            self.held_since_ns = Some(mono_ns);
        }
        let command = Queued {
            caller: caller.clone(),
            op,
            epoch: Some(self.epoch),
            reply: Reply::Promised(Box::new(promise)),
        };
        self.queue.push_back(InLine {
            command,
            at_ns: Some(at_ns),
            returns: self.lent.returns(),
        });
        (Here::Answered(Ok(answer)), true)
    }

    /// Something is written to a file: has the command that makes it bring its first block along. False: that has left.
    pub fn want_first_block(&mut self, ino: Ino) -> bool {
        if self.lent.attr(ino).is_none() {
            return false;
        }
        let is_about = |next: &&mut InLine| match &next.command.op {
            Op::Create { ino: new, .. } => *new == ino,
            op => may_drop_block(op, ino),
        };
        let last = self.queue.iter_mut().rev().find(is_about);
        if let Some(Op::Create { block, .. }) = last.map(|next| &mut next.command.op) {
            *block = true;
            self.first_blocks.insert(ino, First::Comes);
            return true;
        }
        false
    }

    /// A command is put in line behind which a new file may have its first block no more: who needs one asks for it.
    pub(super) fn forget_first_block(&mut self, op: &Op) {
        let ino = match op {
            // A path may name any file.
            Op::SetAttr {
                at, size: Some(_), ..
            } if !at.path.is_empty() => return self.first_blocks.clear(),
            Op::SetAttr { at, .. } => at.base,
            Op::Punch { ino, .. } | Op::ReleaseLease { ino } | Op::Commit { ino, .. } => *ino,
            _ => return,
        };
        if may_drop_block(op, ino) {
            self.first_blocks.remove(&ino);
        }
    }

    /// The first block of a new file, when it has come. `None`: none comes, or somebody has taken it.
    pub fn first_block(&mut self, ino: Ino) -> Option<oneshot::Receiver<LocatedBlock>> {
        let (tells, told) = oneshot::channel();
        match self.first_blocks.remove(&ino)? {
            First::Here(block) => drop(tells.send(block)),
            First::Comes | First::Awaited(_) => {
                self.first_blocks.insert(ino, First::Awaited(tells));
            }
        }
        Some(told)
    }

    /// Gives the first block of a new file to who waits for it. The rest is an answer as any other.
    pub(super) fn take_first_block(
        &mut self,
        op: &Op,
        result: Result<Answer, Failure>,
    ) -> Result<Answer, Failure> {
        let Op::Create {
            ino, block: true, ..
        } = op
        else {
            return result;
        };
        // Without a block this is dropped: who waits asks for one.
        let first = self.first_blocks.remove(ino);
        let Ok(Answer::Made(attr, block)) = result else {
            return result;
        };
        match first {
            Some(First::Awaited(waits)) => drop(waits.send(block)),
            Some(_) => drop(self.first_blocks.insert(*ino, First::Here(block))),
            // The file was closed without it.
            None => {}
        }
        Ok(Answer::Attr(attr))
    }

    /// The NameNode did not take a command that somebody was told is done, for it has no room in its log, or misses one
    /// before it, which it did not take either.
    pub(super) fn has_to_be_sent_again(&self, seq: u64, result: &Result<Answer, Failure>) -> bool {
        let Err(failure) = result else { return false };
        let is_promised = |sent: &InLine| matches!(sent.command.reply, Reply::Promised(_));
        match failure.errno {
            errno::ENOSPC => self.sent.range(..=seq).any(|(_, sent)| is_promised(sent)),
            errno::EPROTO => self.sent.range(..seq).any(|(_, sent)| is_promised(sent)),
            _ => false,
        }
    }

    /// A command that was answered is decided.
    pub(super) fn kept(&mut self, promise: Promise, op: &Op, result: &Result<Answer, Failure>) {
        self.lent.decided(promise.ticket, &promise.changes);
        let subject = describe::Subject::of(op);
        match result {
            Ok(answer) if promise.is_kept(answer) => {}
            Ok(answer) => {
                self.broken_promises += 1;
                let said = &promise.answer;
                tracing::error!("{subject}: was answered with {said:?} and decided as {answer:?}");
                self.lent.forget_all();
            }
            Err(failure) => {
                self.broken_promises += 1;
                tracing::error!("{subject}: was answered, and failed: {}", failure.message);
                self.breaks(&format!("{subject}: {}", failure.message));
                self.lent.forget_all();
            }
        }
    }

    /// Something that was answered did not come to be; the first of several is told.
    pub fn breaks(&mut self, why: &str) {
        self.broken.get_or_insert_with(|| why.to_owned());
    }

    /// What was answered here and did not come to be; it is told once.
    pub fn take_broken(&mut self) -> Option<String> {
        self.broken.take()
    }
}
