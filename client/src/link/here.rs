//! What this client answers by itself, in directories that are lent to it, and waiting until that is decided.

use super::lent::Here;
use super::{Link, Pending};
use crate::retry::{Backoff, Deadline};
use crate::{Error, describe, errno, limits};
use boomfs_io::Boxed;
use boomfs_io::trust::Badge;
use boomfs_wire::{Answer, At, Attr, Caller, Ino, LocatedBlock, Op, ReadOp, part};
use std::sync::Arc;

/// See [`Link::stop_lending`].
struct Pause<'a>(&'a Link);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.state().lent.end_pause(self.0.io.mono_ns());
    }
}

impl Link {
    /// Directories that this client makes are lent to it from now on, if it speaks for everybody.
    pub fn borrow_directories(&self) {
        let everybody = [part::ADMIN, part::MOUNT];
        let speaks_for_all = |badge: &Badge| everybody.contains(&badge.part.as_str());
        if !self.io.badges().iter().all(speaks_for_all) {
            return;
        }
        self.state().flushes.enable();
        self.state().lent.borrow();
        self.work.notify_one();
    }

    /// Others look at what is lent to this client: it decides nothing there by itself any more, nor has it more lent to it
    /// until a while after what this gives is dropped.
    pub fn stop_lending(&self) -> impl Drop {
        self.state().lent.pause();
        Pause(self)
    }

    /// The NameNode has this directory as lent to this client.
    pub fn is_lent(&self, dir: Ino) -> bool {
        self.state().lent.is_lent(dir)
    }

    /// The attributes of an inode that this client alone can reach, and answers for.
    pub fn mine(&self, ino: Ino) -> Option<Attr> {
        let state = self.state();
        let lends = state.lends(self.io.mono_ns());
        state.lent.attr(ino).filter(|_| lends).cloned()
    }

    /// The NameNode surely has not ended this session.
    pub fn is_surely_there(&self) -> bool {
        self.state().lends(self.io.mono_ns())
    }

    /// Something that a program was told is done did not come to be: [`Link::settle`] tells it once.
    pub fn breaks(&self, why: &str) {
        self.state().breaks(why);
    }

    /// How often the NameNode has decided otherwise than this client had answered.
    pub fn broken_promises(&self) -> u64 {
        self.state().broken_promises
    }

    /// A new file is written to. The command that makes it brings its first block along; false: that has left.
    pub fn want_first_block(&self, ino: Ino) -> bool {
        self.state().want_first_block(ino)
    }

    /// The first block of a new file, if it comes with the file. `hurry`: have that leave at once. `None`: the block has to
    /// be asked for.
    pub async fn first_block(
        &self,
        ino: Ino,
        hurry: bool,
        deadline: Deadline,
    ) -> Option<LocatedBlock> {
        let brought = self.state().first_block(ino)?;
        if hurry {
            self.hurry();
        }
        self.within(deadline, brought).await?.ok()
    }

    /// Answers a command that is about what is lent to this client, and puts it in line. `None`: the NameNode is to decide
    /// first.
    pub(super) async fn act_here(
        &self,
        caller: &Caller,
        op: &Op,
        epoch: Option<u64>,
        deadline: Deadline,
    ) -> Option<Result<Answer, Error>> {
        loop {
            if !self.state().lent.concerns(op) {
                return None;
            }
            let place = match self.window.try_acquire() {
                Ok(place) => place,
                Err(_) => {
                    self.hurry();
                    self.within(deadline, self.window.acquire()).await?.ok()?
                }
            };
            let mono_ns = self.io.mono_ns();
            let (here, is_first, is_used) = {
                let mut state = self.state();
                if epoch.is_some_and(|epoch| epoch != state.epoch) {
                    return None;
                }
                let was_empty = state.held_for(mono_ns) == 0;
                let (here, is_used) = state.act_here(caller, op, mono_ns);
                (here, was_empty, is_used)
            };
            if is_used {
                // Given back when the answer is acknowledged.
                place.forget();
                if is_first {
                    self.work.notify_one();
                }
            }
            match here {
                Here::Answered(answer) => return Some(answer.map_err(Error::from)),
                Here::NoNumber => {
                    if let Err(error) = self.take_numbers(deadline).await {
                        return Some(Err(error));
                    }
                }
                Here::Done { .. } | Here::Elsewhere => return None,
            }
        }
    }

    /// Takes numbers for new inodes, if somebody else has not done so meanwhile.
    async fn take_numbers(&self, deadline: Deadline) -> Result<(), Error> {
        let _one = self.numbers.lock().await;
        let epoch = {
            let state = self.state();
            if !state.lent.lacks_numbers() {
                return Ok(());
            }
            state.epoch
        };
        let op = Op::ReserveInodes {
            count: limits::NUMBERS,
        };
        let caller = Caller::CHECKED;
        let pending: Pending = self.submit(&caller, op, Some(epoch), deadline).await?;
        match self.answer(pending).await {
            Ok(Answer::Inodes { first, count }) => {
                let mut state = self.state();
                if state.epoch == epoch {
                    state.lent.add_numbers(first, u64::from(count));
                }
                Ok(())
            }
            Ok(other) => Err(Error::Protocol {
                what: "reserve inodes".to_owned(),
                who: "the NameNode".to_owned(),
                got: describe::kind_of(&other).to_owned(),
            }),
            // What was lent is no more: the next round asks the NameNode.
            Err(Error::SessionLost { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Has everything sent that waits in line.
    pub(super) fn hurry(&self) {
        self.state().hurry();
        self.work.notify_one();
    }

    /// Waits until everything that was answered here until now is decided.
    ///
    /// # Errors
    /// EIO, once, if something did not come to be that was answered; ETIMEDOUT.
    pub async fn settle(&self) -> Result<(), Error> {
        self.wait_decided().await?;
        match self.state().take_broken() {
            None => Ok(()),
            Some(why) => Err(Error::Data {
                errno: errno::EIO,
                what: "bring names and attributes to the NameNode".to_owned(),
                why,
            }),
        }
    }

    /// Waits until all operations completed under a delegation so far are decided.
    pub async fn wait_decided(&self) -> Result<(), Error> {
        let deadline = Deadline::after(&self.io, self.config.deadline);
        let last = self.state().lent.last();
        self.decided(last, deadline).await
    }

    /// Waits until a command that was answered here is decided, and all before it.
    async fn decided(&self, upto: u64, deadline: Deadline) -> Result<(), Error> {
        loop {
            let decided = self.decided.notified();
            tokio::pin!(decided);
            // From here on nothing that is decided is missed.
            decided.as_mut().enable();
            if self.state().lent.is_decided(upto) {
                return Ok(());
            }
            self.hurry();
            if self.within(deadline, decided).await.is_none() {
                return Err(self.timed_out("decide what was done", deadline));
            }
        }
    }

    /// Asks a question; the answer is as new as what this client has answered by itself. If it is about what another
    /// client has, that one is called back, and it is asked again.
    pub fn read<'a>(
        self: &'a Arc<Link>,
        caller: &'a Caller,
        op: ReadOp,
    ) -> Boxed<'a, Result<Answer, Error>> {
        let deadline = Deadline::after(&self.io, self.config.deadline);
        Box::pin(self.read_within(caller, op, deadline))
    }

    pub(super) async fn read_within(
        self: &Arc<Link>,
        caller: &Caller,
        op: ReadOp,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        let place = match &op {
            ReadOp::Lookup { at, .. } => at.clone(),
            ReadOp::ReadDir { ino, .. }
            | ReadOp::NextCookie { ino }
            | ReadOp::ReadLink { ino }
            | ReadOp::Xattrs { ino }
            | ReadOp::Locate { ino, .. } => At {
                base: *ino,
                path: Vec::new(),
            },
            ReadOp::StatFs | ReadOp::Status | ReadOp::Identify | ReadOp::CallBack => At::default(),
        };
        let mut pause = Backoff::asking();
        loop {
            let before = {
                let state = self.state();
                if let ReadOp::Lookup { at, follow } = &op
                    && state.lends(self.io.mono_ns())
                    && let Some(found) = state.lent.look(caller, at, *follow)
                {
                    return Ok(found.map(Answer::Attr)?);
                }
                state.lent.before(&place)
            };
            if before > 0 {
                self.decided(before, deadline).await?;
            }
            match self.ask(caller, op.clone(), deadline).await {
                Err(Error::Refused(failure)) if failure.errno == errno::EAGAIN => {
                    if !pause.wait_within(&self.io, deadline).await {
                        let subject = describe::Subject::of_read(&op);
                        return Err(super::recall::still_busy(&subject, deadline, &failure));
                    }
                }
                Ok(mut answer) => {
                    let lacks = self.state().lent.lay_over(&mut answer);
                    if lacks <= before {
                        return Ok(answer);
                    }
                    self.decided(lacks, deadline).await?;
                }
                answer => return answer,
            }
        }
    }
}
