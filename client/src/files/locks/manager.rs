//! Acquiring and releasing locks, locally and at the NameNode.

use crate::blocks::datanodes::Blocks;
use crate::describe::Subject;
use crate::error::{Error, unexpected};
use crate::files::closing::BackgroundCloses;
use crate::files::locks::ranges::{HeldLock, LockOwner, Table, exclude};
use crate::files::locks::state::{LockState, LockedFile};
use crate::files::table::FileTable;
use crate::files::tasks::{flush_before, flush_many};
use crate::journal::record::{Change, Lock};
use crate::limits;
use crate::metadata::dispatch::Metadata;
use crate::metadata::revoked::Claim;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_wire::{Answer, Attr, Caller, FileLock, Ino, Op, errno};
use std::collections::{BTreeSet, HashMap};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const WHOLE: FileLock = FileLock {
    first: 0,
    last: i64::MAX as u64,
    exclusive: true,
};

/// The result of a lock request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockOutcome {
    /// The lock was granted. Carries fresh attributes if another client may have written since this one last locked.
    Taken(Option<Attr>),
    /// A conflicting lock exists.
    Barred,
    /// The request was canceled while waiting.
    GivenUp,
}

/// The holders of the locks on one file.
#[derive(Clone, Debug)]
pub struct LockHolders {
    /// The file.
    pub ino: Ino,
    /// The processes that took the locks.
    pub pids: BTreeSet<u32>,
    /// The handles that they used.
    pub handles: BTreeSet<u64>,
    /// The locks were lost with the session.
    pub is_lost: bool,
    /// The session cannot have expired without this client's knowledge.
    pub is_confirmed: bool,
}

/// Tells whether the process with a given PID has a writable mapping of an inode.
pub type IsMapped = Box<dyn Fn(u32, Ino) -> bool + Send + Sync>;

/// Writes the pages that programs have changed through shared mappings.
pub(crate) type WriteMappedPages = Box<dyn Fn() -> boomfs_io::Boxed<'static, ()> + Send + Sync>;

/// What the locks in all partitions of a client share.
#[derive(Default)]
pub(crate) struct SharedLockState {
    /// The open files and background closes of each partition.
    partitions: Mutex<Vec<(Arc<FileTable>, Arc<BackgroundCloses>)>>,
    pub is_mapped: OnceLock<IsMapped>,
    pub write_mapped_pages: OnceLock<WriteMappedPages>,
    /// The number of lock requests that the NameNodes have granted.
    grants: AtomicU64,
}

/// Whether publishing these locks releases nothing that protects a write.
fn locks_cover(locks: &[FileLock], state: &LockState) -> bool {
    !locks.is_empty() && (state.delegated || state.published == locks)
}

pub(crate) struct Locks {
    meta: Arc<Metadata>,
    blocks: Arc<Blocks>,
    /// Files that are locked or were locked recently.
    files: Mutex<HashMap<Ino, Arc<LockedFile>>>,
    shared: Arc<SharedLockState>,
}

impl Locks {
    pub(crate) fn new(
        blocks: Arc<Blocks>,
        table: Arc<FileTable>,
        closings: Arc<BackgroundCloses>,
        shared: Arc<SharedLockState>,
    ) -> Locks {
        shared.partitions.lock().push((table, closings));
        Locks {
            meta: Arc::clone(&blocks.meta),
            blocks,
            files: Mutex::default(),
            shared,
        }
    }

    /// Takes over the locks in the journal, or with `release` only the duty to release them.
    pub(crate) fn inherit(&self, release: bool) {
        let epoch = self.meta.session.epoch();
        for (ino, (locks, is_lost)) in self.meta.journal.read(|saved| saved.locks.clone()) {
            let mut state = LockState {
                epoch: if is_lost { 0 } else { epoch },
                in_doubt: true,
                ..LockState::default()
            };
            for lock in locks.into_iter().filter(|_| !release) {
                let (owner, pid) = (lock.owner, lock.pid);
                state.table.lock(LockOwner { owner, pid }, lock.range);
                state
                    .origins
                    .lock(Some(lock.handle), LockOwner { owner, pid }, lock.range);
            }
            let file = LockedFile::default();
            file.update_holders(&state);
            let state = state.into();
            self.files
                .lock()
                .insert(ino, Arc::new(LockedFile { state, ..file }));
        }
    }

    /// Records the locks on a file, for the process that takes over after a crash.
    fn record(&self, ino: Ino, state: &LockState) {
        if !self.meta.journal.is_enabled() {
            return;
        }
        let saved = |(handle, HeldLock { by, lock })| Lock {
            handle,
            owner: by.owner,
            pid: by.pid,
            range: lock,
        };
        let locks = state.origins.all().map(saved).collect();
        self.meta.journal.record(Change::Locks(ino, Some(locks)));
    }

    pub(crate) fn holders(&self) -> Vec<LockHolders> {
        let files = self.files.lock();
        let held = files.iter().filter_map(|(ino, file)| {
            let holders = file.holders.lock();
            (!holders.owners.is_empty()).then(|| LockHolders {
                ino: *ino,
                pids: holders.pids.clone(),
                handles: holders.handles.clone(),
                is_lost: !self.holds(*ino, holders.epoch),
                is_confirmed: self.meta.is_session_alive(),
            })
        });
        held.collect()
    }

    /// False if the locks that were acquired in this epoch were lost when the session expired.
    fn holds(&self, ino: Ino, epoch: u64) -> bool {
        self.meta.session.state().holds(Claim::Locks(ino), epoch)
    }

    fn known(&self, ino: Ino) -> Option<Arc<LockedFile>> {
        self.files.lock().get(&ino).cloned()
    }

    /// Whether a holder of a lock has the file mapped, or cannot be inspected.
    async fn may_be_mapped(&self, ino: Ino, table: &Table) -> bool {
        if table.is_empty() || self.shared.is_mapped.get().is_none() {
            return false;
        }
        let (shared, pids) = (Arc::clone(&self.shared), table.pids());
        let is_mapped = move |pid| shared.is_mapped.get().is_some_and(|is| is(pid, ino));
        let inspect = move || pids.into_iter().any(is_mapped);
        let found = self.meta.io.isolated(limits::INSPECTION_TIMEOUT, inspect);
        found.await.unwrap_or(true)
    }

    pub(crate) async fn write_mapped_pages(&self) {
        if let Some(write) = self.shared.write_mapped_pages.get() {
            write().await;
        }
    }

    /// The locks to publish to other clients.
    async fn claim(&self, ino: Ino, table: &Table) -> Vec<FileLock> {
        if self.may_be_mapped(ino, table).await {
            return vec![WHOLE];
        }
        let locks = table.summary();
        match locks.len() > limits::LOCKS {
            true => vec![WHOLE],
            false => locks,
        }
    }

    /// Wakes local waiters after another client changed its locks.
    pub(crate) fn changed_elsewhere(&self, ino: Ino) {
        if let Some(file) = self.known(ino) {
            file.freed.notify_waiters();
        }
    }

    /// Cancellation takes effect only between attempts, so a canceled call never holds the lock.
    pub(crate) async fn acquire(
        &self,
        ino: Ino,
        handle: Option<u64>,
        by: LockOwner,
        lock: FileLock,
        mut cancel: Option<Pin<&mut (dyn Future<Output = ()> + Send + '_)>>,
    ) -> Result<LockOutcome, Error> {
        let io = &self.meta.io;
        let file = Arc::clone(self.files.lock().entry(ino).or_default());
        loop {
            let yield_ns = file
                .fairness
                .lock()
                .yield_until_ns
                .saturating_sub(io.mono_ns());
            if yield_ns > 0 && !file.holders.lock().owners.contains(&by.owner) {
                io.sleep(Duration::from_nanos(yield_ns)).await;
            }
            let freed = file.freed.notified();
            let locking = match self
                .try_lock(&file, ino, handle, by, lock, cancel.is_some())
                .await
            {
                // No process has lost a lock.
                Err(Error::SessionLost { .. }) if file.holders.lock().owners.is_empty() => continue,
                locking => locking?,
            };
            let Some(cancel) = cancel.as_mut().filter(|_| locking == LockOutcome::Barred) else {
                return Ok(locking);
            };
            tokio::select! {
                biased;
                () = cancel => return Ok(LockOutcome::GivenUp),
                _ = io.timeout(limits::LOCK_RETRY, freed) => {}
            }
        }
    }

    async fn try_lock(
        &self,
        file: &LockedFile,
        ino: Ino,
        handle: Option<u64>,
        by: LockOwner,
        lock: FileLock,
        waits: bool,
    ) -> Result<LockOutcome, Error> {
        let mut state = self.state(file, ino).await?;
        if state.table.conflict(by.owner, &lock).is_some() {
            return Ok(LockOutcome::Barred);
        }
        let mut table = state.table.clone();
        table.lock(by, lock);
        let downgrades = state.table.downgrades(by.owner, &lock);
        let mut published = None;
        if !self.is_delegated(&state) {
            let locks = self.claim(ino, &table).await;
            if !self.is_published(&state, &locks) {
                if downgrades && !self.flush_all(ino).await {
                    let (what, within) = (Subject::ino("lock", ino), limits::UNLOCK_FLUSH_TIMEOUT);
                    let who = "the cluster has not accepted the writes that the lock protects";
                    return Err(Error::timed_out(what, within, who));
                }
                let keep = file.fairness.lock().is_uncontended(self.meta.io.mono_ns());
                let (taken, _, attr) = self.publish(&mut state, ino, locks, keep, waits).await?;
                if !taken {
                    return Ok(LockOutcome::Barred);
                }
                published = Some(attr);
                *file.grant.lock() = self.shared.grants.fetch_add(1, Ordering::Relaxed) + 1;
            }
        }
        state.table = table;
        state.origins.lock(handle, by, lock);
        self.record(ino, &state);
        file.update_holders(&state);
        if downgrades {
            file.freed.notify_waiters();
        }
        Ok(LockOutcome::Taken(published))
    }

    /// Locks a file's state. Fails if its locks were lost with the session.
    async fn state<'a>(
        &self,
        file: &'a LockedFile,
        ino: Ino,
    ) -> Result<tokio::sync::MutexGuard<'a, LockState>, Error> {
        let mut state = file.state.lock().await;
        let epoch = self.meta.session.epoch();
        if !self.holds(ino, state.epoch) {
            if !state.table.is_empty() {
                let what = Subject::ino("lock", ino).to_string();
                return Err(Error::SessionLost { what });
            }
            *state = LockState {
                epoch,
                ..LockState::default()
            };
        }
        if state.table.is_empty() {
            state.since_ns = self.meta.io.mono_ns();
        }
        state.used_ns = self.meta.io.mono_ns();
        Ok(state)
    }

    fn is_delegated(&self, state: &LockState) -> bool {
        // A lock that the journal cannot record must leave a trace at the NameNode.
        let is_recorded = !self.meta.journal.has_failed();
        state.delegated && !state.in_doubt && self.meta.is_session_alive() && is_recorded
    }

    /// Whether the NameNode is known to record exactly these locks.
    fn is_published(&self, state: &LockState, locks: &[FileLock]) -> bool {
        let is_sure = !state.in_doubt && self.meta.is_session_alive();
        is_sure && !locks.is_empty() && state.published == locks
    }

    /// Sends this client's locks to the NameNode. Returns whether they were granted, the other clients' locks and the
    /// file's attributes.
    async fn publish(
        &self,
        state: &mut LockState,
        ino: Ino,
        locks: Vec<FileLock>,
        keep: bool,
        waits: bool,
    ) -> Result<(bool, Vec<FileLock>, Attr), Error> {
        let op = Op::SetLocks {
            ino,
            locks: locks.clone(),
            keep,
            waits,
        };
        self.record(ino, state);
        let was_in_doubt = std::mem::replace(&mut state.in_doubt, true);
        let caller = Caller::CHECKED;
        let answer = self.meta.command(&caller, op, Some(state.epoch)).await;
        if let Err(Error::Refused(failure)) = &answer {
            match failure.errno {
                // The locks were deleted with the file or its snapshot.
                errno::ENOENT => state.forget_published(),
                // Rule level 2 changes the locks of a file in a snapshot, and then fails.
                errno::EPROTO => state.in_doubt = !locks.is_empty(),
                _ => state.in_doubt = was_in_doubt,
            }
        }
        let answer = answer?;
        // The reply may be one that the NameNode has kept for a reclaimed session.
        if !self.holds(ino, state.epoch) {
            let what = Subject::ino("lock", ino).to_string();
            return Err(Error::SessionLost { what });
        }
        let Answer::Locks {
            taken,
            kept,
            others,
            attr,
        } = answer
        else {
            return Err(unexpected(Subject::ino("lock", ino), &answer));
        };
        (state.in_doubt, state.delegated) = (false, kept);
        if taken {
            state.published = locks;
        }
        self.blocks.changed(ino);
        Ok((taken, others, attr))
    }

    pub(crate) async fn unlock(&self, ino: Ino, owner: u64, first: u64, last: u64) {
        let Some(file) = self.known(ino) else {
            return;
        };
        let mut state = file.state.lock().await;
        if !state.table.has(owner) {
            return;
        }
        state.table.unlock(owner, first, last);
        state.origins.unlock(owner, first, last);
        self.publish_unlock(&file, state, ino).await;
    }

    pub(crate) async fn unlock_handle(&self, ino: Ino, handle: u64) {
        let file = self.known(ino);
        let Some(file) = file.filter(|file| file.holders.lock().handles.contains(&handle)) else {
            return;
        };
        let mut state = file.state.lock().await;
        for HeldLock { by, lock } in state.origins.take(handle) {
            state.table.unlock(by.owner, lock.first, lock.last);
        }
        self.publish_unlock(&file, state, ino).await;
    }

    pub(crate) fn handle_has_locks(&self, ino: Ino, handle: u64) -> bool {
        let file = self.known(ino);
        file.is_some_and(|file| file.holders.lock().handles.contains(&handle))
    }

    /// Tells the NameNode and local waiters that locks were removed.
    async fn publish_unlock(
        &self,
        file: &LockedFile,
        mut state: tokio::sync::MutexGuard<'_, LockState>,
        ino: Ino,
    ) {
        self.record(ino, &state);
        file.update_holders(&state);
        // Locks of an expired session are already released.
        let is_current = self.holds(ino, state.epoch);
        if is_current && !state.delegated {
            let now = self.claim(ino, &state.table).await;
            if state.in_doubt || now != state.published {
                self.flush_and_publish(&mut state, ino, now).await;
            }
        }
        drop(state);
        file.fairness.lock().release(self.meta.io.mono_ns());
        file.freed.notify_waiters();
    }

    /// Flushes every file and delegated operation, because a lock may protect other files, even in other partitions.
    /// Returns false if writes that were made under a lock on `ino` are not stored yet.
    async fn flush_all(&self, ino: Ino) -> bool {
        let partitions = self.shared.partitions.lock().clone();
        let mut flushing: Vec<_> = partitions
            .iter()
            .flat_map(|(table, _)| table.writers())
            .collect();
        // Background closes are already being flushed.
        flushing.retain(|(_, writer)| {
            writer.state().has_unsent() && !writer.is_closing_in_background()
        });
        // Errors stay with each file and are reported to its writers.
        let flushed = async {
            let _ = flush_many(flushing, flush_before).await;
            for (_, closings) in &partitions {
                closings.flush().await;
            }
        };
        // A large unrelated file must not delay the unlock indefinitely.
        let _ = self
            .meta
            .io
            .timeout(limits::UNLOCK_FLUSH_TIMEOUT, flushed)
            .await;
        !self.meta.journal.has_writes_under(ino)
    }

    async fn flush_and_publish(&self, state: &mut LockState, ino: Ino, locks: Vec<FileLock>) {
        let is_flushed = self.flush_all(ino).await;
        // Makes `maintain` retry, also after a refusal.
        state.in_doubt = true;
        if !is_flushed && !locks_cover(&locks, state) {
            return;
        }
        if let Err(error) = self.publish(state, ino, locks, false, false).await {
            tracing::debug!(%ino, "cannot report an unlock to the NameNode: {error}");
        }
    }

    pub(crate) async fn conflicting_lock(
        &self,
        ino: Ino,
        owner: u64,
        lock: FileLock,
    ) -> Result<Option<HeldLock>, Error> {
        let file = Arc::clone(self.files.lock().entry(ino).or_default());
        let mut state = self.state(&file, ino).await?;
        let here = state.table.conflict(owner, &lock);
        if here.is_some() || self.is_delegated(&state) {
            return Ok(here);
        }
        let locks = self.claim(ino, &state.table).await;
        let (_, others, _) = self.publish(&mut state, ino, locks, false, false).await?;
        let other = others.into_iter().find(|other| exclude(other, &lock));
        let by = LockOwner { owner: 0, pid: 0 };
        Ok(other.map(|lock| HeldLock { by, lock }))
    }

    pub(crate) fn last_grant(&self, ino: Ino) -> u64 {
        self.known(ino).map_or(0, |file| *file.grant.lock())
    }

    pub(crate) fn has_locks(&self, ino: Ino, owner: u64) -> bool {
        let file = self.known(ino);
        file.is_some_and(|file| file.holders.lock().owners.contains(&owner))
    }

    pub(crate) fn check_locks(&self, ino: Ino) -> Result<(), Error> {
        let Some(file) = self.known(ino) else {
            return Ok(());
        };
        let holders = file.holders.lock();
        if holders.owners.is_empty() || self.holds(ino, holders.epoch) {
            return Ok(());
        }
        let what = Subject::ino("use locks", ino).to_string();
        Err(Error::SessionLost { what })
    }

    /// Returns a file's lock delegation because another client wants a lock.
    pub(crate) async fn recall(&self, ino: Ino) {
        let Some(file) = self.known(ino) else {
            return;
        };
        file.fairness.lock().contend(self.meta.io.mono_ns());
        let since_ns = file.state.lock().await.since_ns;
        let age = Duration::from_nanos(self.meta.io.mono_ns().saturating_sub(since_ns));
        if age < limits::LOCK_TURN {
            // A process that has just locked the file may be about to map it.
            self.meta.io.sleep(limits::LOCK_TURN - age).await;
        }
        self.return_delegation(ino, &file).await;
    }

    async fn return_delegation(&self, ino: Ino, file: &LockedFile) {
        let mut state = file.state.lock().await;
        if !self.holds(ino, state.epoch) {
            state.forget_published();
        } else if state.delegated || state.in_doubt {
            let locks = self.claim(ino, &state.table).await;
            self.flush_and_publish(&mut state, ino, locks).await;
        }
    }

    /// Returns idle lock delegations, repeats unconfirmed updates and drops unused state.
    pub(crate) async fn maintain(self: Arc<Self>) {
        let files: Vec<_> = {
            let mut files = self.files.lock();
            files.retain(|ino, file| {
                // No new reference can appear while the map is locked.
                let is_unused = Arc::strong_count(file) == 1
                    && file.state.try_lock().is_ok_and(|state| state.is_unused());
                if is_unused {
                    self.meta.journal.note(Change::Locks(*ino, None));
                }
                !is_unused
            });
            let all = files.iter();
            all.map(|(ino, file)| (*ino, Arc::clone(file))).collect()
        };
        for (ino, file) in files {
            let is_due = {
                let Ok(state) = file.state.try_lock() else {
                    continue;
                };
                let idle_ns = self.meta.io.mono_ns().saturating_sub(state.used_ns);
                let is_idle = state.table.is_empty() && idle_ns >= nanos(limits::LOCKS_IDLE);
                is_idle || state.in_doubt
            };
            if is_due {
                self.return_delegation(ino, &file).await;
            }
        }
    }
}
