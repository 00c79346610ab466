//! The session as its callers see it: submitting requests and awaiting their replies.

use crate::config::Config;
use crate::describe::Subject;
use crate::error::Error;
use crate::journal::log::Journal;
use crate::limits;
use crate::retry::{Deadline, nanos};
use crate::session::hooks::{Command, Hooks, Outcome};
use crate::session::sender::{Sender, Source};
use crate::session::state::State;
use crate::sync::Mutex;
use boomfs_io::{Io, watch};
use boomfs_wire::frame::FrameError;
use boomfs_wire::{Answer, Caller, ClusterId, Failure, Op, ReadOp, SessionId, errno};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

/// Whether the cluster has accepted this client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Connecting,
    Connected,
    Refused(Failure),
}

/// A client's session. If it expires, it is reclaimed or replaced, and gets a higher epoch.
pub(crate) struct Session<H: Hooks> {
    pub(super) io: Io,
    pub(super) config: Config,
    pub(super) observer: bool,
    state: Mutex<State<H>>,
    /// Present while there is a connection. It is locked before `state`.
    pub(super) sender: Mutex<Option<Sender>>,
    /// Wakes the task that writes to the connection.
    pub work: Notify,
    /// One permit per command, returned once its reply and all earlier replies have arrived.
    pub window: Semaphore,
    /// One permit per read request or query.
    reads: Arc<Semaphore>,
    pub(super) phase: watch::Sender<Phase>,
    pub stop: watch::Sender<bool>,
    /// It was stopped because its partition has left the tree.
    detached: AtomicBool,
}

/// A request whose reply has not been awaited yet.
pub(crate) struct Pending {
    subject: Subject,
    answer: oneshot::Receiver<Outcome>,
    pub deadline: Deadline,
}

/// A read request or query in progress. Dropping it cancels the request.
pub(crate) struct Request<H: Hooks> {
    pub session: Arc<Session<H>>,
    pub req: u64,
    _permit: OwnedSemaphorePermit,
}

impl<H: Hooks> Drop for Request<H> {
    fn drop(&mut self) {
        if self.session.state().forget(self.req) {
            self.session.work.notify_one();
        }
    }
}

pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

impl<H: Hooks> Session<H> {
    pub(super) fn new(io: Io, config: Config, observer: bool, journal: &Journal) -> Self {
        let mut state = State::new(io.random_u64() >> 1);
        state.addresses.configured.clone_from(&config.namenodes);
        state.start_from(journal);
        Session {
            io,
            config,
            observer,
            state: Mutex::new(state),
            sender: Mutex::new(None),
            work: Notify::new(),
            window: Semaphore::new(limits::COMMANDS_IN_FLIGHT),
            reads: Arc::new(Semaphore::new(limits::READS_IN_FLIGHT)),
            phase: watch::Sender::new(Phase::Connecting),
            stop: watch::Sender::new(false),
            detached: AtomicBool::new(false),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State<H>> {
        self.state.lock()
    }

    /// A request that another thread queued after [`Session::stop`] had cleared the queues would never be answered.
    fn state_unless_stopped(&self) -> Option<MutexGuard<'_, State<H>>> {
        // The lock is taken before the check.
        let state = self.state();
        (!self.stop.get()).then_some(state)
    }

    /// Marks the end of the session as expected, so that it is not logged as a loss.
    pub(crate) fn closing(&self) {
        self.state().closing = true;
    }

    /// Disconnects and fails all waiting calls.
    pub(crate) fn stop(&self) {
        self.stop.set(true);
        self.state().close();
        self.window.close();
        self.reads.close();
    }

    /// Like [`Session::stop`], because the partition has left the tree.
    pub(crate) fn detach(&self) {
        self.detached.store(true, Ordering::Release);
        self.stop();
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.detached.load(Ordering::Acquire)
    }

    /// The session ID, or 0 if there is no session.
    pub(crate) fn id(&self) -> SessionId {
        self.state().session
    }

    /// Dates the leases and locks that are acquired now, so that their loss in a later epoch can be detected.
    pub(crate) fn epoch(&self) -> u64 {
        self.state().epoch
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.state().cluster.unwrap_or_default()
    }

    /// Whether followers may answer its queries. A client with a session keeps to the leader.
    pub(crate) fn accepts_referrals(&self) -> bool {
        let is_recent = |ns: u64| self.io.mono_ns() - ns < nanos(limits::REFERRAL_PAUSE);
        self.observer
            && !self.config.stale
            && !self.state().streams.declined_ns.is_some_and(is_recent)
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.state().addresses.connected.is_some()
    }

    /// The number of the current connection, if there is one.
    pub(crate) fn connection(&self) -> Option<u64> {
        let state = self.state();
        state.addresses.connected.as_ref().map(|_| state.connection)
    }

    /// Whether the client was closed, or refused by the cluster.
    pub(crate) fn has_ended(&self) -> bool {
        self.window.is_closed() || self.check_refused().is_err()
    }

    /// Replaces the configured NameNodes.
    pub(crate) fn set_namenodes(&self, namenodes: &[String]) {
        self.state().addresses.configured = namenodes.to_vec();
    }

    pub(super) fn source(&self) -> Source<'_, H> {
        Source {
            io: &self.io,
            state: &self.state,
            window: &self.window,
            observer: self.observer,
        }
    }

    /// Sends the request that has just been queued: on this thread, or with others in a batch if many are in flight.
    fn send_queued(&self) {
        let is_sent = self.sender.try_lock().is_some_and(|mut sender| {
            let sender = sender.as_mut();
            sender.is_some_and(|sender| self.source().send_without_task(sender))
        });
        if !is_sent {
            self.work.notify_one();
        }
    }

    /// Ends the batching delay of all queued commands.
    pub(crate) fn send_now(&self) {
        self.state().send_now();
        self.work.notify_one();
    }

    pub(crate) async fn within<F: Future>(
        &self,
        deadline: Deadline,
        future: F,
    ) -> Option<F::Output> {
        let left = deadline.left(&self.io)?;
        self.io.timeout(left, future).await.ok()
    }

    pub(crate) fn timed_out(&self, what: impl ToString, deadline: Deadline) -> Error {
        let who = self.state().addresses.describe();
        Error::timed_out(what, deadline.span(), who)
    }

    pub(crate) fn closed(&self, what: impl ToString) -> Error {
        let why = match self.is_detached() {
            true => {
                "its partition is no longer part of the tree; see `boomfs partition list --detached`"
            }
            false => "the client is closed",
        };
        Error::invalid(errno::ENOTCONN, what, why)
    }

    /// Queues a command without waiting for its reply.
    pub(crate) async fn submit(
        &self,
        caller: &Caller,
        op: Op,
        epoch: Option<u64>,
        deadline: Deadline,
    ) -> Result<Pending, Error> {
        self.submit_batched(caller, op, epoch, false, deadline)
            .await
    }

    /// Like [`Session::submit`]. With `may_delay`, the command can wait briefly to form a batch.
    pub(crate) async fn submit_batched(
        &self,
        caller: &Caller,
        op: Op,
        epoch: Option<u64>,
        may_delay: bool,
        deadline: Deadline,
    ) -> Result<Pending, Error> {
        let command = Command::new(caller, op, epoch);
        self.submit_checked(command, may_delay, deadline, |_| Ok(()))
            .await
    }

    /// Like [`Session::submit_batched`]. `check` can refuse the command at the moment at which it would be queued.
    pub(crate) async fn submit_checked(
        &self,
        command: Command<H::Tag>,
        may_delay: bool,
        deadline: Deadline,
        check: impl FnOnce(&H) -> Result<(), Failure>,
    ) -> Result<Pending, Error> {
        let subject = Subject::of(&command.op);
        if self.observer {
            let why = "the client is connected as a read-only observer";
            return Err(Error::invalid(errno::EPERM, subject, why));
        }
        self.check_refused()?;
        let overtakes = self.state().hooks.overtakes(&command.op);
        let permit = match overtakes {
            true if self.window.is_closed() => return Err(self.closed(subject)),
            true => None,
            false => match self.within(deadline, self.window.acquire()).await {
                None => return Err(self.timed_out(subject, deadline)),
                Some(Err(_)) => return Err(self.closed(subject)),
                Some(Ok(permit)) => Some(permit),
            },
        };
        let mono_ns = self.io.mono_ns();
        let (answer, wakes) = {
            let Some(mut state) = self.state_unless_stopped() else {
                return Err(self.closed(subject));
            };
            check(&state.hooks)?;
            match permit {
                // Returned through `State::take_freed`.
                Some(permit) => permit.forget(),
                None => state.overdrawn += 1,
            }
            let was_delayed = state.delay_ns(mono_ns) > 0;
            let answer = state.submit(command, may_delay, mono_ns);
            (answer, !was_delayed || state.delay_ns(mono_ns) == 0)
        };
        if !may_delay {
            self.send_queued();
        } else if wakes {
            self.work.notify_one();
        }
        Ok(Pending {
            subject,
            answer,
            deadline,
        })
    }

    /// Runs a command before all that are queued.
    pub(crate) async fn run_first(
        &self,
        command: Command<H::Tag>,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        let subject = Subject::of(&command.op);
        self.check_refused()?;
        let Some(answer) = self
            .state_unless_stopped()
            .map(|mut state| state.submit_first(command))
        else {
            return Err(self.closed(subject));
        };
        self.send_queued();
        self.result(self.within(deadline, answer).await, deadline, || subject)
    }

    /// Returns the permits of the commands that were removed from the queue, and sends those behind them.
    pub(crate) fn removed(&self) {
        let freed = self.state().take_freed();
        self.window.add_permits(freed);
        self.send_now();
    }

    pub(crate) async fn answer(&self, pending: Pending) -> Result<Answer, Error> {
        let outcome = self.within(pending.deadline, pending.answer).await;
        self.result(outcome, pending.deadline, || pending.subject)
    }

    fn result(
        &self,
        outcome: Option<Result<Outcome, oneshot::error::RecvError>>,
        deadline: Deadline,
        subject: impl FnOnce() -> Subject,
    ) -> Result<Answer, Error> {
        match outcome {
            None => Err(self.timed_out(subject(), deadline)),
            Some(Err(_)) => Err(self.closed(subject())),
            Some(Ok(Outcome::Answered(result))) => Ok(result?),
            Some(Ok(Outcome::SessionLost)) => Err(Error::SessionLost {
                what: subject().to_string(),
            }),
            Some(Ok(Outcome::Unsendable(why))) => Err(Error::data(errno::EINVAL, subject(), why)),
        }
    }

    /// Sends a read request and awaits its reply.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        caller: &Caller,
        op: &ReadOp,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        let subject = || Subject::of_read(op);
        let (reply, answer) = oneshot::channel();
        let enqueue = |state: &mut State<H>| state.ask(caller.clone(), op.clone(), reply);
        let _request = self.start_request(subject, deadline, enqueue).await?;
        self.result(self.within(deadline, answer).await, deadline, subject)
    }

    /// Waits for a permit, then calls `enqueue`, which queues a read request or query and returns its ID.
    pub(crate) async fn start_request(
        self: &Arc<Self>,
        subject: impl Fn() -> Subject,
        deadline: Deadline,
        enqueue: impl FnOnce(&mut State<H>) -> Result<u64, FrameError>,
    ) -> Result<Request<H>, Error> {
        self.check_refused()?;
        // A free permit needs no timer.
        let free = Arc::clone(&self.reads).try_acquire_owned().ok();
        let _permit = match free.filter(|_| deadline.left(&self.io).is_some()) {
            Some(permit) => permit,
            None => {
                let permit = Arc::clone(&self.reads).acquire_owned();
                let permit = Box::pin(self.within(deadline, permit)).await;
                let permit = permit.ok_or_else(|| self.timed_out(subject(), deadline))?;
                permit.map_err(|_| self.closed(subject()))?
            }
        };
        let req = self
            .state_unless_stopped()
            .map(|mut state| enqueue(&mut state));
        let req = req.ok_or_else(|| self.closed(subject()))?;
        let req = req.map_err(|e| Error::data(errno::EINVAL, subject(), e))?;
        self.send_queued();
        Ok(Request {
            session: Arc::clone(self),
            req,
            _permit,
        })
    }

    pub(super) fn note_error(&self, addr: &str, why: &str) {
        self.state().addresses.note_error(addr, why);
    }

    pub(super) fn has_session(&self) -> bool {
        self.id() != SessionId(0)
    }

    /// Fails if the cluster has refused this client, for example after a revocation.
    fn check_refused(&self) -> Result<(), Error> {
        match self.phase.get() {
            Phase::Refused(failure) => Err(Error::Refused(failure)),
            Phase::Connecting | Phase::Connected => Ok(()),
        }
    }
}
