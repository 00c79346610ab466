//! Commands and read requests, served from delegations where possible.

use crate::config::Config;
use crate::describe::{Subject, at_inode};
use crate::error::{Error, unchecked_paths, unexpected};
use crate::journal::call::KernelCall;
use crate::journal::log::Journal;
use crate::limits;
use crate::metadata::cache::Cache;
use crate::metadata::closes::precedes_data;
use crate::metadata::free_space::FreeSpace;
use crate::metadata::local_ops::Local;
use crate::retry::{Backoff, Deadline, nanos};
use crate::session::hooks::Command;
use crate::session::state::State;
use crate::session::submit::Session;
use boomfs_io::trust::Principal;
use boomfs_io::{Boxed, Io};
use boomfs_wire::{
    Answer, At, Attr, Caller, Failure, Ino, LocatedBlock, Op, Partition, ReadOp, StatFs, errno,
    role,
};
use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::SemaphorePermit;

/// The metadata layer of one client. Dropping it stops the session.
pub(crate) struct Metadata {
    pub io: Io,
    pub session: Arc<Session<Cache>>,
    pub journal: Journal,
    /// The partition's top directory.
    pub(super) top: Ino,
    /// Held while operations are checked and run one by one.
    pub(super) replaying: tokio::sync::Mutex<()>,
    /// The directory for each user's conflicts.
    pub(super) conflict_dirs: tokio::sync::Mutex<HashMap<u32, (Ino, String)>>,
    /// The time limit of one call.
    pub timeout: Duration,
    /// Held while inode numbers are being reserved.
    reserving: tokio::sync::Mutex<()>,
    /// Held while a page of an existing directory is read into the cache.
    pub(super) loading: tokio::sync::Mutex<()>,
    free_space: tokio::sync::Mutex<FreeSpace>,
}

impl Drop for Metadata {
    fn drop(&mut self) {
        self.session.stop();
    }
}

struct Pause(Arc<Metadata>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0
            .state()
            .hooks
            .delegations
            .end_pause(self.0.io.mono_ns());
    }
}

struct Urgent<'a>(&'a Metadata);

impl Drop for Urgent<'_> {
    fn drop(&mut self) {
        self.0.state().hooks.urgent -= 1;
    }
}

/// The error for a recall that did not finish within the deadline.
fn recall_timeout(subject: &Subject, deadline: Deadline, busy: &Failure) -> Error {
    let within = deadline.span().as_secs_f64();
    let why = format!("still busy after {within} s: {}", busy.message);
    Error::data(errno::EBUSY, subject, why)
}

impl Metadata {
    pub(crate) async fn connect(
        io: Io,
        config: Config,
        observer: bool,
        journal: Journal,
    ) -> Result<Metadata, Error> {
        let timeout = config.deadline;
        let session = Session::start(io.clone(), config, observer, &journal).await?;
        Ok(Metadata::new(io, session, timeout, journal, Ino::ROOT))
    }

    /// The same layer for another partition. It connects in the background.
    pub(crate) fn for_partition(&self, partition: &Partition) -> Metadata {
        let journal = self.journal.of_partition(partition.number);
        let session = Session::start_for_partition(&self.session, partition, &journal);
        let shared_ns = Arc::clone(&self.state().hooks.delegations.clock.shared_ns);
        session.state().hooks.delegations.clock.shared_ns = shared_ns;
        Metadata::new(
            self.io.clone(),
            session,
            self.timeout,
            journal,
            partition.root,
        )
    }

    fn new(
        io: Io,
        session: Arc<Session<Cache>>,
        timeout: Duration,
        journal: Journal,
        top: Ino,
    ) -> Metadata {
        Metadata {
            io,
            session,
            journal,
            top,
            replaying: tokio::sync::Mutex::default(),
            conflict_dirs: tokio::sync::Mutex::default(),
            timeout,
            reserving: tokio::sync::Mutex::default(),
            loading: tokio::sync::Mutex::default(),
            free_space: tokio::sync::Mutex::default(),
        }
    }

    /// The deadline of a call that starts now.
    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(&self.io, self.timeout)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State<Cache>> {
        self.session.state()
    }

    /// The timestamp of a read that long ago, which also updates the file's cached `atime`.
    pub(crate) fn stamp_read(&self, ino: Ino, age: Duration) -> i64 {
        let at_ns = self.timestamp() - nanos(age).cast_signed();
        self.state().hooks.delegations.note_read(ino, at_ns);
        at_ns
    }

    /// The timestamp of a write.
    pub(crate) fn timestamp(&self) -> i64 {
        let (wall_ns, mono_ns) = (self.io.now_ns(), self.io.mono_ns());
        self.state()
            .hooks
            .delegations
            .clock
            .next_or(wall_ns, mono_ns)
    }

    /// Runs a command; `epoch` binds it to a session.
    pub(crate) fn command<'a>(
        &'a self,
        caller: &'a Caller,
        op: Op,
        epoch: Option<u64>,
    ) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(self.command_within(caller, op, epoch, self.deadline()))
    }

    /// Runs a command, retrying while the NameNode recalls a conflicting lease or delegation.
    pub(crate) async fn command_within(
        &self,
        caller: &Caller,
        op: Op,
        epoch: Option<u64>,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        self.run_command(caller, op, &[], epoch, deadline).await
    }

    /// Runs a command only if the NameNode finds that the paths lead to their inodes.
    pub(crate) fn command_if<'a>(
        &'a self,
        caller: &'a Caller,
        op: Op,
        expected: &'a [(At, Ino)],
    ) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(self.run_command(caller, op, expected, None, self.deadline()))
    }

    async fn run_command(
        &self,
        caller: &Caller,
        op: Op,
        expected: &[(At, Ino)],
        epoch: Option<u64>,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        let call = KernelCall::of(&op);
        if let Some(call) = call.as_ref().filter(|call| call.is_resent)
            && let Some(answer) = Box::pin(self.earlier_answer(call.id, &op, deadline)).await?
        {
            return Ok(answer);
        }
        let losses = self.state().hooks.closes.losses;
        if self.may_load() {
            self.state()
                .hooks
                .delegations
                .policy
                .note_change(self.io.mono_ns());
            self.prepare_command(&op, deadline).await;
        }
        if !expected.is_empty() {
            if self.state().hooks.delegations.concerns(&op) {
                return Err(unchecked_paths(Subject::of(&op)));
            }
        } else if let Some(answer) = self
            .apply_locally(caller, &op, epoch, losses, deadline)
            .await
        {
            if answer.is_ok() && self.journal.has_failed() {
                self.wait_committed().await?;
            }
            return answer;
        }
        // The leader stamps the command, which must not become older than a change in another partition.
        let lag_ns = self
            .state()
            .hooks
            .delegations
            .clock
            .lag_ns(self.io.mono_ns());
        if lag_ns > nanos(limits::CLOCK_SLACK) {
            self.io.sleep(Duration::from_nanos(lag_ns)).await;
        }
        let subject = Subject::of(&op);
        let mut pause = Backoff::for_conflict();
        loop {
            let mut command = Command::new(caller, op.clone(), epoch);
            command.expected = expected.to_vec();
            command.mark.call = call.as_ref().map(|call| call.id);
            let check = |cache: &Cache| cache.check_losses(&op, losses);
            let pending = self
                .session
                .submit_checked(command, false, deadline, check)
                .await?;
            let busy = match self.session.answer(pending).await {
                Err(Error::Refused(failure)) if failure.errno == errno::EAGAIN => failure,
                answer => return answer,
            };
            if !pause.wait_within(&self.io, deadline).await {
                return Err(recall_timeout(&subject, deadline, &busy));
            }
        }
    }

    /// The result of the command that an earlier process has run for a request, once it is known.
    async fn earlier_answer(
        &self,
        call: u64,
        op: &Op,
        deadline: Deadline,
    ) -> Result<Option<Answer>, Error> {
        let committed = Arc::clone(&self.state().hooks.committed);
        loop {
            let replied = committed.notified();
            let is_for_call = |sent: &Command<_>| sent.mark.call == Some(call);
            if !self.state().sent.values().any(is_for_call) {
                return Ok(self.journal.answer_of(call));
            }
            if self.session.within(deadline, replied).await.is_none() {
                return Err(self.session.timed_out(Subject::of(op), deadline));
            }
        }
    }

    /// The byte limit of the quota that a file is charged to, or 0. `None` while the file's directory is known to be far
    /// from any limit, or the NameNode may not know the file yet.
    pub(crate) async fn byte_quota(&self, ino: Ino, is_first: bool) -> Result<Option<u64>, Error> {
        {
            let delegations = &self.state().hooks.delegations;
            let is_far = delegations.attr(ino).is_some()
                || delegations.first_blocks.blocks.contains_key(&ino);
            if is_first && is_far || delegations.is_changing(ino) {
                return Ok(None);
            }
        }
        let op = ReadOp::EffectiveQuota { ino };
        match self
            .session
            .ask(&Caller::CHECKED, &op, self.deadline())
            .await
        {
            Ok(Answer::Quota { bytes, .. }) => Ok(Some(bytes)),
            Ok(other) => Err(unexpected("read the quota", &other)),
            Err(error) if error.errno() == errno::EOPNOTSUPP => Ok(Some(0)),
            Err(error) => Err(error),
        }
    }

    /// Runs a read request. The result reflects all locally completed commands. Retries while the NameNode recalls a
    /// delegation from another client.
    pub(crate) fn read<'a>(
        &'a self,
        caller: &'a Caller,
        op: ReadOp,
    ) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(self.read_within(caller, op, self.deadline()))
    }

    async fn read_within(
        &self,
        caller: &Caller,
        mut op: ReadOp,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        if let ReadOp::Lookup { at, .. } = &op
            && self.may_load()
        {
            Box::pin(self.prepare_lookup(at, deadline)).await;
        }
        let mut pause = Backoff::for_conflict();
        // The reply need not reflect operations that complete after this point.
        let started = self.state().hooks.delegations.last_undecided();
        loop {
            let (before, loads) = {
                let (now_ns, mut state) = (self.io.mono_ns(), self.state());
                let is_alive = state.renewals.is_alive(now_ns);
                let delegations = &mut state.hooks.delegations;
                if let ReadOp::Lookup { at, follow } = &mut op
                    && is_alive
                    && let Some(found) = delegations.resolve(caller, at, *follow)
                {
                    let ino = found?;
                    if let Some(attr) = delegations.attr(ino) {
                        return Ok(Answer::Attr(attr.clone()));
                    }
                    // By number, the request does not depend on queued changes to the directory.
                    *at = at_inode(ino);
                }
                if let ReadOp::ReadDir {
                    ino,
                    after: 0,
                    limit,
                } = op
                    && is_alive
                    && *caller == Caller::CHECKED
                    && let Some(entries) = delegations.list(ino, limit, now_ns)
                {
                    return Ok(entries);
                }
                let loads = matches!(op, ReadOp::ReadDir { ino, .. }
                    if *caller == Caller::CHECKED && delegations.wants_entries(ino, now_ns));
                (delegations.dependency(caller, &op), loads)
            };
            match op {
                _ if before == 0 => {}
                ReadOp::Locate { ino, .. } => Box::pin(self.wait_for_blocks(ino, deadline)).await?,
                _ => Box::pin(self.wait_for_ticket(before, deadline)).await?,
            }
            let answer = match op {
                ReadOp::ReadDir { ino, after, limit }
                    if loads
                        && let Some(page) = Box::pin(self.read_delegated(
                            ino,
                            &Vec::new(),
                            after,
                            limit,
                            deadline,
                        ))
                        .await =>
                {
                    let parent = page.place.map_or(ino, |(parent, _)| parent);
                    Ok(Answer::Entries {
                        parent,
                        entries: page.entries,
                        end: page.end,
                    })
                }
                _ => self.session.ask(caller, &op, deadline).await,
            };
            match answer {
                Err(Error::Refused(failure)) if failure.errno == errno::EAGAIN => {
                    if !pause.wait_within(&self.io, deadline).await {
                        let subject = Subject::of_read(&op);
                        return Err(recall_timeout(&subject, deadline, &failure));
                    }
                }
                Ok(mut answer) => {
                    let delegations = &mut self.state().hooks.delegations;
                    // After an eviction, neither the reply nor the cache may have an earlier change.
                    let has_attributes = matches!(answer, Answer::Attr(_) | Answer::Entries { .. });
                    if !has_attributes || delegations.evicted.min(started) <= before {
                        delegations.overlay(&mut answer);
                        return Ok(answer);
                    }
                }
                answer => return answer,
            }
        }
    }

    /// Waits only for the commands that change a file's blocks. Others may be behind a rename that waits for this file's
    /// data, whose writer may be asking.
    async fn wait_for_blocks(&self, ino: Ino, deadline: Deadline) -> Result<(), Error> {
        let committed = Arc::clone(&self.state().hooks.committed);
        let changes_blocks =
            |command: &Command<_>| command.at_ns.is_some() && precedes_data(&command.op, ino);
        loop {
            let replied = committed.notified();
            let is_waiting = {
                let state = self.state();
                state.sent.values().chain(&state.queue).any(changes_blocks)
            };
            if !is_waiting {
                return Ok(());
            }
            self.session.send_now();
            let timed_out = || {
                self.session
                    .timed_out(Subject::ino("locate blocks", ino), deadline)
            };
            self.session
                .within(deadline, replied)
                .await
                .ok_or_else(timed_out)?;
        }
    }

    pub(crate) async fn statfs(&self, caller: &Caller) -> Result<StatFs, Error> {
        match self.read(caller, ReadOp::StatFs).await? {
            Answer::StatFs(statfs) => Ok(statfs),
            other => Err(unexpected("statfs", &other)),
        }
    }

    /// See [`FreeSpace::admit`].
    pub(crate) async fn has_ample_space(&self, bytes: u64) -> Option<bool> {
        let mut space = self.free_space.lock().await;
        space.admit(&self.io, &self.session, bytes).await
    }

    /// Asks the partition to free space for a writer. Returns whether it has deleted files whose space will return.
    pub(crate) async fn reclaim_space(&self) -> Result<bool, Error> {
        let space = match self.read(&Caller::CHECKED, ReadOp::ReclaimSpace).await {
            Ok(Answer::StatFs(space)) => space,
            Ok(other) => return Err(unexpected("reclaim space", &other)),
            Err(error) if error.errno() == errno::EOPNOTSUPP => {
                self.statfs(&Caller::CHECKED).await?
            }
            Err(error) => return Err(error),
        };
        Ok(space.returning > 0)
    }

    pub(crate) fn note_close(&self, ino: Ino) {
        let mut state = self.state();
        if state.renewals.note_close(ino) {
            self.session.work.notify_one();
        }
        if !state.renewals.is_open(ino) {
            state.hooks.delegations.first_blocks.forget(ino);
        }
    }

    /// Requests delegations for new directories, and with `existing` for others too. Returns false if the client's
    /// certificate is restricted.
    pub(crate) fn enable_delegations(&self, existing: bool) -> bool {
        let roles = [role::ADMIN, role::MOUNT];
        let is_unrestricted = |principal: &Principal| roles.contains(&principal.role.as_str());
        if !self.io.badges().iter().all(is_unrestricted) {
            return false;
        }
        self.journal.enable();
        self.state().hooks.flushes.enable();
        self.state().hooks.delegations.enabled = true;
        self.state().hooks.delegations.wants_existing |= existing;
        self.session.work.notify_one();
        true
    }

    fn may_load(&self) -> bool {
        let state = self.state();
        state.hooks.delegations.wants_existing && state.renewals.is_alive(self.io.mono_ns())
    }

    /// Sends commands without a batching delay until the returned guard is dropped.
    pub(crate) fn urgently(&self) -> impl Drop {
        let has_queued = {
            let mut state = self.state();
            state.hooks.urgent += 1;
            !state.queue.is_empty()
        };
        if has_queued {
            self.session.send_now();
        }
        Urgent(self)
    }

    /// Evicts the cache and requests no delegations until shortly after the returned guard is dropped.
    pub(crate) fn pause_delegations(self: &Arc<Self>, recalled: Ino) -> impl Drop + use<> {
        self.state()
            .hooks
            .delegations
            .pause(recalled, self.io.mono_ns());
        Pause(Arc::clone(self))
    }

    /// Whether the session holds a delegation for the directory, cached or not.
    pub(crate) fn is_delegated(&self, dir: Ino) -> bool {
        self.state().hooks.delegations.is_delegated(dir)
    }

    /// The cached directory that has this name.
    pub(crate) fn directory_at(&self, at: &At) -> Option<Ino> {
        self.state().hooks.delegations.directory_at(at)
    }

    /// The inode that has a name, or `Some(None)` if there is none. `None` unless a valid delegation tells.
    pub(crate) fn cached_entry(&self, at: &At) -> Option<Option<Ino>> {
        let state = self.state();
        let target = state.hooks.delegations.entry(at)?.map(|(ino, _)| ino);
        state.renewals.is_alive(self.io.mono_ns()).then_some(target)
    }

    /// The attributes of an inode that is cached under a valid delegation.
    pub(crate) fn cached_attr(&self, ino: Ino) -> Option<Attr> {
        let state = self.state();
        let is_alive = state.renewals.is_alive(self.io.mono_ns());
        state
            .hooks
            .delegations
            .attr(ino)
            .filter(|_| is_alive)
            .cloned()
    }

    /// Whether the session cannot have expired yet.
    pub(crate) fn is_session_alive(&self) -> bool {
        self.state().renewals.is_alive(self.io.mono_ns())
    }

    /// How often the NameNode's result differed from the local one.
    pub(crate) fn mispredictions(&self) -> u64 {
        self.state().hooks.mispredictions
    }

    /// Has a file's queued `Create` allocate its first block. Returns false if it is too late.
    pub(crate) fn want_first_block(&self, ino: Ino) -> bool {
        let mut state = self.state();
        if state.hooks.closes.is_holding() {
            self.session.work.notify_one();
        }
        state.want_first_block(ino, self.io.mono_ns())
    }

    /// Waits for the block that `Create` allocates. After `None`, the caller must allocate one.
    pub(crate) async fn first_block(
        &self,
        ino: Ino,
        send_now: bool,
        deadline: Deadline,
    ) -> Option<LocatedBlock> {
        let block = {
            let first_blocks = &mut self.state().hooks.delegations.first_blocks;
            first_blocks.take(ino, self.io.mono_ns())?
        };
        if send_now {
            self.session.send_now();
        }
        self.session.within(deadline, block).await?.ok()
    }

    /// Completes a command under a delegation and queues it. `None` if the NameNode must run it first.
    async fn apply_locally(
        &self,
        caller: &Caller,
        op: &Op,
        epoch: Option<u64>,
        losses: u64,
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
            match self.apply_with_permit(caller, op, epoch, losses, permit) {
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

    /// Completes a command under a delegation, if it succeeds there without any wait.
    pub(crate) fn try_locally(&self, caller: &Caller, op: &Op, epoch: u64) -> Option<Answer> {
        let losses = {
            let cache = &self.state().hooks;
            cache
                .delegations
                .concerns(op)
                .then_some(cache.closes.losses)?
        };
        let permit = self.session.window.try_acquire().ok()?;
        match self.apply_with_permit(caller, op, Some(epoch), losses, permit) {
            Local::Answered(answer) => answer.ok(),
            _ => None,
        }
    }

    fn apply_with_permit(
        &self,
        caller: &Caller,
        op: &Op,
        epoch: Option<u64>,
        losses: u64,
        permit: SemaphorePermit<'_>,
    ) -> Local {
        let (mono_ns, mut state) = (self.io.mono_ns(), self.state());
        if epoch.is_some_and(|epoch| !state.is_current(epoch)) {
            return Local::Remote;
        }
        if let Err(failure) = state.hooks.check_losses(op, losses) {
            return Local::Answered(Err(failure));
        }
        let was_empty = state.delay_ns(mono_ns) == 0;
        let (local, is_used) = state.apply_locally(caller, op, mono_ns);
        let wakes = was_empty || state.delay_ns(mono_ns) == 0;
        drop(state);
        if is_used {
            // Returned through `State::take_freed`.
            permit.forget();
            if wakes {
                self.session.work.notify_one();
            }
        }
        local
    }

    /// Reserves inode numbers, unless another task just did.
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
                if state.is_current(epoch) {
                    state.hooks.delegations.add_inodes(first, u64::from(count));
                }
                Ok(())
            }
            Ok(other) => Err(unexpected("reserve inodes", &other)),
            // The delegations are gone, so the retry goes to the NameNode.
            Err(Error::SessionLost { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Like [`Metadata::wait_committed`], but also reports a conflict or an incomplete file once, as EIO.
    pub(crate) async fn settle(&self) -> Result<(), Error> {
        self.wait_committed().await?;
        let cache = &mut self.state().hooks;
        cache.closes.has_unreported_loss = false;
        match cache.deferred_error.take() {
            None => Ok(()),
            Some(why) => Err(Error::data(errno::EIO, "commit delegated operations", why)),
        }
    }

    /// Waits until all operations completed under a delegation so far are committed.
    pub(crate) async fn wait_committed(&self) -> Result<(), Error> {
        let deadline = self.deadline();
        let last = self.state().hooks.delegations.last();
        self.wait_for_ticket(last, deadline).await
    }

    /// Waits until all locally completed commands up to `ticket` are committed.
    async fn wait_for_ticket(&self, ticket: u64, deadline: Deadline) -> Result<(), Error> {
        let committed = Arc::clone(&self.state().hooks.committed);
        loop {
            let decided = committed.notified();
            if self.state().hooks.delegations.is_committed(ticket) {
                return Ok(());
            }
            self.session.send_now();
            if self.session.within(deadline, decided).await.is_none() {
                return Err(self
                    .session
                    .timed_out("commit delegated operations", deadline));
            }
        }
    }
}
