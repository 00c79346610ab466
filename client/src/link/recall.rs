//! What one session has and another needs: asking for it again, and hearing that others want it.

use super::{Link, Pending, stopped};
use crate::retry::{Backoff, Deadline};
use crate::{Error, describe, errno};
use boomfs_io::Boxed;
use boomfs_wire::{Answer, Attr, Caller, Failure, Ino, Op};
use std::time::Duration;

/// What a NameNode tells of what others do.
pub enum Called {
    /// Somebody else wants to write the file, or looks into the directory. [`Link::brought`] is to follow.
    Back(Ino),
    /// Others want to lock the file, or have changed their locks of it.
    Locks { ino: Ino, are_wanted: bool },
    /// A query waits for delegated work. [`Link::flushed`] must follow.
    Flush,
}

/// What was called back did not come in time.
pub(super) fn still_busy(subject: &describe::Subject, deadline: Deadline, busy: &Failure) -> Error {
    let within = deadline.span().as_secs_f64();
    Error::Data {
        errno: errno::EBUSY,
        what: subject.to_string(),
        why: format!("after {within} s still: {}", busy.message),
    }
}

impl Link {
    /// Runs a command; `epoch` binds it to a session.
    pub fn command<'a>(
        &'a self,
        caller: &'a Caller,
        op: Op,
        epoch: Option<u64>,
    ) -> Boxed<'a, Result<Answer, Error>> {
        let deadline = Deadline::after(&self.io, self.config.deadline);
        Box::pin(self.command_within(caller, op, epoch, deadline))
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
        if let Some(answer) = self.act_here(caller, &op, epoch, deadline).await {
            return answer;
        }
        let subject = describe::Subject::of(&op);
        let mut pause = Backoff::asking();
        loop {
            let pending = self.submit(caller, op.clone(), epoch, deadline).await?;
            let busy = match self.answer(pending).await {
                Err(Error::Refused(failure)) if failure.errno == errno::EAGAIN => failure,
                answer => return answer,
            };
            if !pause.wait_within(&self.io, deadline).await {
                return Err(still_busy(&subject, deadline, &busy));
            }
        }
    }

    /// Takes the write lease of a file, or one that this session has and no writer uses. Gives the file as it is under
    /// the lease, and the session that holds it.
    pub async fn take_lease(&self, ino: Ino, deadline: Deadline) -> Result<(Attr, u64), Error> {
        loop {
            let (epoch, theirs_ns) = {
                let mut state = self.state();
                if let Some(attr) = state.leases.take(ino) {
                    return Ok((attr, state.epoch));
                }
                let theirs_ns = state.leases.is_theirs_for(ino, self.io.mono_ns());
                (state.epoch, theirs_ns)
            };
            if theirs_ns > 0 {
                self.io.sleep(Duration::from_nanos(theirs_ns)).await;
                continue;
            }
            let op = Op::AcquireLease { ino };
            // Whoever has opened the file may write it, whatever has become of its mode since.
            let caller = Caller::CHECKED;
            match self
                .command_within(&caller, op, Some(epoch), deadline)
                .await
            {
                // It is with the leases now, if nobody has been called back for it in this moment.
                Ok(_) => {}
                // The next session asks anew.
                Err(Error::SessionLost { .. }) if deadline.left(&self.io).is_some() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Puts the return of a lease in line; [`Link::given_back`] waits for it.
    pub async fn give_back(
        &self,
        caller: &Caller,
        ino: Ino,
        epoch: u64,
        deadline: Deadline,
    ) -> Result<Pending, Error> {
        let op = Op::ReleaseLease { ino };
        self.submit(caller, op, Some(epoch), deadline).await
    }

    /// Waits until a lease is given back. One of which that is not known is kept in mind: it goes when somebody wants it.
    pub async fn given_back(&self, ino: Ino, epoch: u64, returning: Result<Pending, Error>) {
        let answer = match returning {
            Ok(pending) => self.answer(pending).await,
            Err(error) => Err(error),
        };
        if let Err(error) = answer {
            tracing::debug!(%ino, "write lease was not given back: {error}");
            let mut state = self.state();
            if state.epoch == epoch {
                state.leases.doubt(ino);
            }
        }
    }

    /// The next thing that others want, or have given back; `None`: the link has ended.
    pub async fn called(&self) -> Option<Called> {
        let mut stop = self.stop.subscribe();
        loop {
            {
                let mut state = self.state();
                if let Some((ino, are_wanted)) = state.locks_told.pop_first() {
                    return Some(Called::Locks { ino, are_wanted });
                }
                if state.flushes.start() {
                    state.hurry();
                    self.work.notify_one();
                    return Some(Called::Flush);
                }
                if let Some(ino) = state.leases.next_called(self.io.mono_ns()) {
                    return Some(Called::Back(ino));
                }
            }
            tokio::select! {
                biased;
                () = stopped(&mut stop) => return None,
                () = self.called.notified() => {}
            }
        }
    }

    /// Acknowledges [`Called::Flush`].
    pub fn flushed(&self) {
        self.state().flushes.finish();
        self.work.notify_one();
        self.called.notify_one();
    }

    /// Gives back a lease that no writer of this client has, if there is one.
    pub async fn give_back_spare(&self, ino: Ino) {
        let epoch = {
            let mut state = self.state();
            if !state.leases.take_spare(ino) {
                return;
            }
            state.epoch
        };
        let deadline = Deadline::after(&self.io, self.config.deadline);
        let caller = Caller::CHECKED;
        let returning = self.give_back(&caller, ino, epoch, deadline).await;
        self.given_back(ino, epoch, returning).await;
    }

    /// The locks of a file are being given back, or that has ended. While it is under way, renewals say so.
    pub fn unlocks(&self, ino: Ino, is_under_way: bool) {
        self.state().leases.unlocks(ino, is_under_way);
    }

    /// What was called back has been given back, or is not here.
    pub fn brought(&self, ino: Ino) {
        let now_ns = self.io.mono_ns();
        self.state().leases.brought(ino, now_ns);
    }
}
