//! Commands and read requests, served from delegations where possible.

use crate::config::Config;
use crate::describe::Subject;
use crate::error::{Error, unexpected};
use crate::limits;
use crate::metadata::cache::Cache;
use crate::metadata::local_ops::Local;
use crate::retry::{Backoff, Deadline};
use crate::session::layer::Session;
use crate::session::state::State;
use boomfs_io::trust::Badge;
use boomfs_io::{Boxed, Io};
use boomfs_wire::{
    Answer, Attr, Caller, Failure, Ino, LocatedBlock, Op, ReadOp, StatFs, errno, part,
};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

/// The metadata layer of one client. Dropping it stops the session.
pub struct Metadata {
    pub io: Io,
    pub session: Arc<Session<Cache>>,
    /// The time limit of one call.
    pub timeout: Duration,
    /// Held while inode numbers are being reserved.
    reserving: tokio::sync::Mutex<()>,
}

impl Drop for Metadata {
    fn drop(&mut self) {
        self.session.stop();
    }
}

struct Pause<'a>(&'a Metadata);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0
            .state()
            .hooks
            .delegations
            .end_pause(self.0.io.mono_ns());
    }
}

/// What was called back did not come in time.
fn still_busy(subject: &Subject, deadline: Deadline, busy: &Failure) -> Error {
    let within = deadline.span().as_secs_f64();
    let why = format!("after {within} s still: {}", busy.message);
    Error::data(errno::EBUSY, subject, why)
}

impl Metadata {
    pub async fn connect(io: Io, config: Config, observer: bool) -> Result<Metadata, Error> {
        Ok(Metadata {
            timeout: config.deadline,
            session: Session::start(io.clone(), config, observer).await?,
            io,
            reserving: tokio::sync::Mutex::default(),
        })
    }

    /// The deadline of a call that starts now.
    pub fn deadline(&self) -> Deadline {
        Deadline::after(&self.io, self.timeout)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State<Cache>> {
        self.session.state()
    }

    /// Runs a command; `epoch` binds it to a session.
    pub fn command<'a>(
        &'a self,
        caller: &'a Caller,
        op: Op,
        epoch: Option<u64>,
    ) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(self.command_within(caller, op, epoch, self.deadline()))
    }

    /// The same within a deadline. One that needs what another session has is asked again until that one has given it
    /// back: it was called back for it.
    pub async fn command_within(
        &self,
        caller: &Caller,
        op: Op,
        epoch: Option<u64>,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        if let Some(answer) = self.apply_locally(caller, &op, epoch, deadline).await {
            return answer;
        }
        let subject = Subject::of(&op);
        let mut pause = Backoff::for_conflict();
        loop {
            let pending = self
                .session
                .submit(caller, op.clone(), epoch, deadline)
                .await?;
            let busy = match self.session.answer(pending).await {
                Err(Error::Refused(failure)) if failure.errno == errno::EAGAIN => failure,
                answer => return answer,
            };
            if !pause.wait_within(&self.io, deadline).await {
                return Err(still_busy(&subject, deadline, &busy));
            }
        }
    }

    /// Asks a question; the answer is as new as what this client has answered by itself. If it is about what another
    /// client has, that one is called back, and it is asked again.
    pub fn read<'a>(&'a self, caller: &'a Caller, op: ReadOp) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(self.read_within(caller, op, self.deadline()))
    }

    async fn read_within(
        &self,
        caller: &Caller,
        op: ReadOp,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        let mut pause = Backoff::for_conflict();
        loop {
            let before = {
                let state = self.state();
                if let ReadOp::Lookup { at, follow } = &op
                    && state.renewals.is_alive(self.io.mono_ns())
                    && let Some(found) = state.hooks.delegations.lookup(caller, at, *follow)
                {
                    return Ok(found.map(Answer::Attr)?);
                }
                state.hooks.delegations.dependency(&op)
            };
            if before > 0 {
                self.wait_for_ticket(before, deadline).await?;
            }
            match self.session.ask(caller, op.clone(), deadline).await {
                Err(Error::Refused(failure)) if failure.errno == errno::EAGAIN => {
                    if !pause.wait_within(&self.io, deadline).await {
                        let subject = Subject::of_read(&op);
                        return Err(still_busy(&subject, deadline, &failure));
                    }
                }
                Ok(mut answer) => {
                    let missing = self.state().hooks.delegations.overlay(&mut answer);
                    if missing <= before {
                        return Ok(answer);
                    }
                    self.wait_for_ticket(missing, deadline).await?;
                }
                answer => return answer,
            }
        }
    }

    pub async fn statfs(&self, caller: &Caller) -> Result<StatFs, Error> {
        match self.read(caller, ReadOp::StatFs).await? {
            Answer::StatFs(statfs) => Ok(statfs),
            other => Err(unexpected("statfs", &other)),
        }
    }

    pub fn note_close(&self, ino: Ino) {
        let mut state = self.state();
        if state.renewals.note_close(ino) {
            self.session.work.notify_one();
        }
        if !state.renewals.is_open(ino) {
            state.hooks.delegations.first_blocks.0.remove(&ino);
        }
    }

    /// Directories that this client makes are lent to it from now on, if it speaks for everybody.
    pub fn enable_delegations(&self) {
        let roles = [part::ADMIN, part::MOUNT];
        let is_unrestricted = |badge: &Badge| roles.contains(&badge.part.as_str());
        if !self.io.badges().iter().all(is_unrestricted) {
            return;
        }
        self.state().hooks.flushes.enable();
        self.state().hooks.delegations.enabled = true;
        self.session.work.notify_one();
    }

    /// Others look at what is lent to this client: it decides nothing there by itself any more, nor has it more lent to it
    /// until a while after what this gives is dropped.
    pub fn pause_delegations(&self) -> impl Drop {
        self.state().hooks.delegations.pause();
        Pause(self)
    }

    /// The NameNode has this directory as lent to this client.
    pub fn is_delegated(&self, dir: Ino) -> bool {
        self.state().hooks.delegations.is_delegated(dir)
    }

    /// The attributes of an inode that this client alone can reach, and answers for.
    pub fn cached_attr(&self, ino: Ino) -> Option<Attr> {
        let state = self.state();
        let is_alive = state.renewals.is_alive(self.io.mono_ns());
        state
            .hooks
            .delegations
            .attr(ino)
            .filter(|_| is_alive)
            .cloned()
    }

    /// The NameNode surely has not ended this session.
    pub fn is_session_alive(&self) -> bool {
        self.state().renewals.is_alive(self.io.mono_ns())
    }

    /// Something that a program was told is done did not come to be: [`Link::settle`] tells it once.
    pub fn defer_error(&self, why: &str) {
        self.state().hooks.defer_error(why);
    }

    /// How often the NameNode has decided otherwise than this client had answered.
    pub fn mispredictions(&self) -> u64 {
        self.state().hooks.mispredictions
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
        send_now: bool,
        deadline: Deadline,
    ) -> Option<LocatedBlock> {
        let block = self.state().hooks.delegations.first_blocks.take(ino)?;
        if send_now {
            self.session.send_now();
        }
        self.session.within(deadline, block).await?.ok()
    }

    /// Answers a command that is about what is lent to this client, and puts it in line. `None`: the NameNode is to decide
    /// first.
    async fn apply_locally(
        &self,
        caller: &Caller,
        op: &Op,
        epoch: Option<u64>,
        deadline: Deadline,
    ) -> Option<Result<Answer, Error>> {
        loop {
            if !self.state().hooks.delegations.concerns(op) {
                return None;
            }
            let permit = match self.session.window.try_acquire() {
                Ok(permit) => permit,
                Err(_) => {
                    self.session.send_now();
                    self.session
                        .within(deadline, self.session.window.acquire())
                        .await?
                        .ok()?
                }
            };
            let mono_ns = self.io.mono_ns();
            let (local, is_first, is_used) = {
                let mut state = self.state();
                if epoch.is_some_and(|epoch| epoch != state.epoch) {
                    return None;
                }
                let was_empty = state.delay_ns(mono_ns) == 0;
                let (local, is_used) = state.apply_locally(caller, op, mono_ns);
                (local, was_empty, is_used)
            };
            if is_used {
                // Given back when the answer is acknowledged.
                permit.forget();
                if is_first {
                    self.session.work.notify_one();
                }
            }
            match local {
                Local::Answered(answer) => return Some(answer.map_err(Error::from)),
                Local::NeedsInodes => {
                    if let Err(error) = self.reserve_inodes(deadline).await {
                        return Some(Err(error));
                    }
                }
                Local::Done { .. } | Local::Remote => return None,
            }
        }
    }

    /// Takes numbers for new inodes, if somebody else has not done so meanwhile.
    async fn reserve_inodes(&self, deadline: Deadline) -> Result<(), Error> {
        let _guard = self.reserving.lock().await;
        let epoch = {
            let state = self.state();
            if !state.hooks.delegations.free_inodes.is_empty() {
                return Ok(());
            }
            state.epoch
        };
        let op = Op::ReserveInodes {
            count: limits::INODE_BATCH,
        };
        let caller = Caller::CHECKED;
        let pending = self
            .session
            .submit(&caller, op, Some(epoch), deadline)
            .await?;
        match self.session.answer(pending).await {
            Ok(Answer::Inodes { first, count }) => {
                let mut state = self.state();
                if state.epoch == epoch {
                    state.hooks.delegations.add_inodes(first, u64::from(count));
                }
                Ok(())
            }
            Ok(other) => Err(unexpected("reserve inodes", &other)),
            // What was lent is no more: the next round asks the NameNode.
            Err(Error::SessionLost { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits until everything that was answered here until now is decided.
    ///
    /// # Errors
    /// EIO, once, if something did not come to be that was answered; ETIMEDOUT.
    pub async fn settle(&self) -> Result<(), Error> {
        self.wait_committed().await?;
        match self.state().hooks.deferred_error.take() {
            None => Ok(()),
            Some(why) => Err(Error::data(
                errno::EIO,
                "bring names and attributes to the NameNode",
                why,
            )),
        }
    }

    /// Waits until all operations completed under a delegation so far are decided.
    pub async fn wait_committed(&self) -> Result<(), Error> {
        let deadline = self.deadline();
        let last = self.state().hooks.delegations.last();
        self.wait_for_ticket(last, deadline).await
    }

    /// Waits until a command that was answered here is decided, and all before it.
    async fn wait_for_ticket(&self, ticket: u64, deadline: Deadline) -> Result<(), Error> {
        let committed = Arc::clone(&self.state().hooks.committed);
        loop {
            let decided = committed.notified();
            if self.state().hooks.delegations.is_committed(ticket) {
                return Ok(());
            }
            self.session.send_now();
            if self.session.within(deadline, decided).await.is_none() {
                return Err(self.session.timed_out("decide what was done", deadline));
            }
        }
    }
}
