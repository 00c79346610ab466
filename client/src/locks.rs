//! Locks of files. The programs of this client are held against one another here, and against those of others by the
//! NameNode, which is told what they have locked in all. While nobody else locks a file it leaves the file's locks to
//! this client, and is told nothing.
//!
//! What programs of one mount have mapped they change without a word, so a file that they have locked and mapped is theirs
//! as a whole: others wait until it is not.
//!
//! **Invariant:** who gets a lock sees what those wrote who had it before: their bytes have reached the replicas before
//! the NameNode hears that they gave it back, and what is remembered here of the file is forgotten.

mod held;

pub use held::{Held, Locker};

use crate::client::{Client, Inner};
use crate::pool::nanos;
use crate::{Error, FileWriter, describe, limits};
use boomfs_wire::{Answer, Attr, Caller, FileLock, Ino, Op};
use held::{Origins, Table, exclude};
use std::collections::{BTreeSet, HashMap};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

const WHOLE: FileLock = FileLock {
    first: 0,
    last: i64::MAX as u64,
    exclusive: true,
};

/// What became of a wish for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Locking {
    /// It is there. The file as it is now, if others may have written it since this client last locked it.
    Taken(Option<Attr>),
    /// Somebody has one that is in the way.
    Barred,
    /// Who waited for it does not want it any more.
    GivenUp,
}

/// Whether a process has mapped a file to write to it.
pub type IsMapped = Box<dyn Fn(u32, Ino) -> bool + Send + Sync>;

/// Files of which this client has locks, or had some lately.
#[derive(Default)]
pub struct Locks {
    files: Mutex<HashMap<Ino, Arc<LockedFile>>>,
    is_mapped: OnceLock<IsMapped>,
}

#[derive(Default)]
struct LockedFile {
    /// Held by who changes locks, also while the NameNode is asked: one change after the other.
    standing: tokio::sync::Mutex<Standing>,
    noted: Mutex<Noted>,
    /// Some locks are gone, here or elsewhere.
    freed: Notify,
    turns: Mutex<Turns>,
}

/// What can be seen of the locks without waiting for who changes them.
#[derive(Default)]
struct Noted {
    /// The session that has them.
    epoch: u64,
    owners: BTreeSet<u64>,
    handles: BTreeSet<u64>,
}

#[derive(Default)]
struct Standing {
    /// The session that has them.
    epoch: u64,
    table: Table,
    origins: Origins,
    /// The NameNode leaves the locks of this file to this client.
    kept: bool,
    /// The NameNode may have something else than the table says, for an answer did not come.
    unsure: bool,
    /// What it has, if not.
    told: Vec<FileLock>,
    /// Since when the session has locks of the file.
    since_ns: u64,
    used_ns: u64,
}

impl Standing {
    /// Neither this client nor the NameNode knows of any lock here.
    fn is_over(&self) -> bool {
        self.table.is_empty() && !self.kept && !self.unsure
    }
}

/// Others wait for locks that this client has: its programs leave them a turn. All on the monotonic clock, ns.
#[derive(Default)]
struct Turns {
    /// When others asked last.
    asked_ns: Option<u64>,
    /// They did since this client last gave something back.
    wanted: bool,
    theirs_until_ns: u64,
}

impl Turns {
    fn ask(&mut self, now_ns: u64) {
        if !self.wanted {
            self.theirs_until_ns = now_ns + nanos(limits::LOCK_TURN);
        }
        (self.asked_ns, self.wanted) = (Some(now_ns), true);
    }

    fn give(&mut self, now_ns: u64) {
        if std::mem::take(&mut self.wanted) {
            self.theirs_until_ns = now_ns + nanos(limits::LOCK_TURN);
        }
    }

    /// Nobody else has asked for long.
    fn is_alone(&self, now_ns: u64) -> bool {
        let age = |asked_ns| now_ns.saturating_sub(asked_ns) >= nanos(limits::LOCKS_ASKED);
        self.asked_ns.is_none_or(age)
    }
}

impl LockedFile {
    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn noted(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes whose locks there are.
    fn note(&self, standing: &Standing) {
        *self.noted() = Noted {
            epoch: standing.epoch,
            owners: standing.table.owners(),
            handles: standing.origins.handles(),
        };
    }
}

impl Locks {
    fn files(&self) -> MutexGuard<'_, HashMap<Ino, Arc<LockedFile>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known(&self, ino: Ino) -> Option<Arc<LockedFile>> {
        self.files().get(&ino).cloned()
    }

    /// What others are to find locked.
    fn claim(&self, ino: Ino, table: &Table) -> Vec<FileLock> {
        let is_mapped = |pid| self.is_mapped.get().is_some_and(|is| is(pid, ino));
        if table.pids().into_iter().any(is_mapped) {
            return vec![WHOLE];
        }
        let locks = table.summary();
        match locks.len() > limits::LOCKS {
            true => vec![WHOLE],
            false => locks,
        }
    }

    /// Others have changed theirs: whoever waits asks again.
    pub fn changed_elsewhere(&self, ino: Ino) {
        if let Some(file) = self.known(ino) {
            file.freed.notify_waiters();
        }
    }
}

impl Client {
    /// How to know whether a process has mapped a file to write to it: then it is locked as a whole for other clients.
    pub fn see_mappings(&self, is_mapped: IsMapped) {
        // The first one stays.
        let _ = self.inner.locks.is_mapped.set(is_mapped);
    }

    /// Locks a part of a file. `waits`: until it is there, or until this says that nobody wants it any more.
    ///
    /// # Errors
    /// As [`Client::command`]; EIO when locks of it were lost with the session, until their owners have given them up.
    pub async fn lock(
        &self,
        ino: Ino,
        by: Locker,
        lock: FileLock,
        waits: Option<&(dyn Fn() -> bool + Send + Sync)>,
    ) -> Result<Locking, Error> {
        let Some(is_wanted) = waits else {
            return self.acquire(ino, None, by, lock, None).await;
        };
        let cancel = pin!(async {
            loop {
                self.inner.io.sleep(limits::LOCK_LOOK).await;
                if !is_wanted() {
                    break;
                }
            }
        });
        self.acquire(ino, None, by, lock, Some(cancel)).await
    }

    /// Locks a range on behalf of an open file, which the caller identifies by `handle`; see [`Client::unlock_handle`].
    /// Waits for conflicting locks until `cancel` completes.
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn lock_handle(
        &self,
        ino: Ino,
        handle: u64,
        by: Locker,
        lock: FileLock,
        cancel: impl Future<Output = ()> + Send,
    ) -> Result<Locking, Error> {
        let cancel = pin!(cancel);
        self.acquire(ino, Some(handle), by, lock, Some(cancel))
            .await
    }

    /// Like [`Client::lock_handle`], but does not wait for conflicting locks.
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn try_lock_handle(
        &self,
        ino: Ino,
        handle: u64,
        by: Locker,
        lock: FileLock,
    ) -> Result<Locking, Error> {
        self.acquire(ino, Some(handle), by, lock, None).await
    }

    /// Cancellation takes effect only between attempts, so a cancelled call never holds the lock.
    async fn acquire(
        &self,
        ino: Ino,
        handle: Option<u64>,
        by: Locker,
        lock: FileLock,
        mut cancel: Option<Pin<&mut (dyn Future<Output = ()> + Send + '_)>>,
    ) -> Result<Locking, Error> {
        let io = &self.inner.io;
        let file = Arc::clone(self.inner.locks.files().entry(ino).or_default());
        loop {
            let theirs_ns = file.turns().theirs_until_ns.saturating_sub(io.mono_ns());
            if theirs_ns > 0 && !file.noted().owners.contains(&by.owner) {
                io.sleep(Duration::from_nanos(theirs_ns)).await;
            }
            let freed = file.freed.notified();
            tokio::pin!(freed);
            // From here on nothing that is freed is missed.
            freed.as_mut().enable();
            let locking = self
                .try_lock(&file, ino, handle, by, lock, cancel.is_some())
                .await?;
            let Some(cancel) = cancel.as_mut().filter(|_| locking == Locking::Barred) else {
                return Ok(locking);
            };
            tokio::select! {
                biased;
                () = cancel => return Ok(Locking::GivenUp),
                _ = io.timeout(limits::LOCK_AGAIN, freed) => {}
            }
        }
    }

    async fn try_lock(
        &self,
        file: &LockedFile,
        ino: Ino,
        handle: Option<u64>,
        by: Locker,
        lock: FileLock,
        waits: bool,
    ) -> Result<Locking, Error> {
        let mut standing = self.standing(file, ino).await?;
        if standing.table.in_the_way(by.owner, &lock).is_some() {
            return Ok(Locking::Barred);
        }
        let mut table = standing.table.clone();
        table.lock(by, lock);
        let downgrades = standing.table.lets_in(by.owner, &lock);
        let mut told = None;
        if !self.decides_alone(&standing) {
            let locks = self.inner.locks.claim(ino, &table);
            if !self.has_told(&standing, &locks) {
                if downgrades {
                    self.flush_all().await;
                }
                let keep = file.turns().is_alone(self.inner.io.mono_ns());
                let (taken, _, attr) = self.tell(&mut standing, ino, locks, keep, waits).await?;
                if !taken {
                    return Ok(Locking::Barred);
                }
                told = Some(attr);
            }
        }
        standing.table = table;
        standing.origins.lock(handle, by, lock);
        file.note(&standing);
        if downgrades {
            file.freed.notify_waiters();
        }
        Ok(Locking::Taken(told))
    }

    /// The locks of a file, if the session still has them.
    async fn standing<'a>(
        &self,
        file: &'a LockedFile,
        ino: Ino,
    ) -> Result<tokio::sync::MutexGuard<'a, Standing>, Error> {
        let mut standing = file.standing.lock().await;
        let epoch = self.inner.link.epoch();
        if standing.epoch != epoch {
            if !standing.table.is_empty() {
                let what = describe::Subject::ino("lock", ino).to_string();
                return Err(Error::SessionLost { what });
            }
            *standing = Standing {
                epoch,
                ..Standing::default()
            };
        }
        if standing.table.is_empty() {
            standing.since_ns = self.inner.io.mono_ns();
        }
        standing.used_ns = self.inner.io.mono_ns();
        Ok(standing)
    }

    fn decides_alone(&self, standing: &Standing) -> bool {
        standing.kept && !standing.unsure && self.inner.link.is_surely_there()
    }

    /// The NameNode has this session with just these locks.
    fn has_told(&self, standing: &Standing, locks: &[FileLock]) -> bool {
        let is_sure = !standing.unsure && self.inner.link.is_surely_there();
        is_sure && !locks.is_empty() && standing.told == locks
    }

    /// Tells the NameNode what this client has locked in a file. Gives whether it may, what others have, and the file.
    async fn tell(
        &self,
        standing: &mut Standing,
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
        standing.unsure = true;
        let link = &self.inner.link;
        let caller = Caller::CHECKED;
        let answer = link.command(&caller, op, Some(standing.epoch));
        let Answer::Locks {
            taken,
            kept,
            others,
            attr,
        } = answer.await?
        else {
            return Err(Error::Protocol {
                what: describe::Subject::ino("lock", ino).to_string(),
                who: "the NameNode".to_owned(),
                got: "something else than locks".to_owned(),
            });
        };
        (standing.unsure, standing.kept) = (false, kept);
        if taken {
            standing.told = locks;
        }
        self.inner.files.changed(ino);
        Ok((taken, others, attr))
    }

    /// An owner has nothing locked between these bytes of a file any more. What this client wrote is there for others
    /// first.
    pub async fn unlock(&self, ino: Ino, owner: u64, first: u64, last: u64) {
        let Some(file) = self.inner.locks.known(ino) else {
            return;
        };
        let mut standing = file.standing.lock().await;
        if !standing.table.has(owner) {
            return;
        }
        standing.table.unlock(owner, first, last);
        standing.origins.unlock(owner, first, last);
        self.publish_unlock(&file, standing, ino).await;
    }

    /// Releases the locks taken through a handle, except ranges that their owner has since locked through another one.
    pub async fn unlock_handle(&self, ino: Ino, handle: u64) {
        let file = self.inner.locks.known(ino);
        let Some(file) = file.filter(|file| file.noted().handles.contains(&handle)) else {
            return;
        };
        let mut standing = file.standing.lock().await;
        for Held { by, lock } in standing.origins.take(handle) {
            standing.table.unlock(by.owner, lock.first, lock.last);
        }
        self.publish_unlock(&file, standing, ino).await;
    }

    /// Whether [`Client::unlock_handle`] has anything to release.
    pub fn handle_has_locks(&self, ino: Ino, handle: u64) -> bool {
        let file = self.inner.locks.known(ino);
        file.is_some_and(|file| file.noted().handles.contains(&handle))
    }

    /// Tells the NameNode and local waiters that locks were removed.
    async fn publish_unlock(
        &self,
        file: &LockedFile,
        mut standing: tokio::sync::MutexGuard<'_, Standing>,
        ino: Ino,
    ) {
        file.note(&standing);
        // Locks that were lost are nobody's.
        let is_there = standing.epoch == self.inner.link.epoch();
        let now = self.inner.locks.claim(ino, &standing.table);
        if is_there && !standing.kept && (standing.unsure || now != standing.told) {
            self.tell_less(&mut standing, ino, now).await;
        }
        drop(standing);
        file.turns().give(self.inner.io.mono_ns());
        file.freed.notify_waiters();
    }

    /// Whoever has the lock next sees what was written to other files, too.
    async fn flush_all(&self) {
        let mut flushing = Vec::new();
        for (slot, writer) in self.inner.files.writers() {
            // What was closed before its bytes had left can wait: whoever looks into its lent directory waits for it.
            if writer.has_unsent() && !writer.is_ending_behind() {
                flushing.push(FileWriter::of(&writer, slot));
            }
        }
        // A failure is kept for the opens of its file.
        let flushed = crate::writeback::flush_many(flushing, FileWriter::flush_before);
        // A file that has nothing to do with the lock may be large, and DataNodes slow.
        let _ = self.inner.io.timeout(limits::UNLOCKED, flushed).await;
    }

    async fn tell_less(&self, standing: &mut Standing, ino: Ino, locks: Vec<FileLock>) {
        self.flush_all().await;
        if let Err(error) = self.tell(standing, ino, locks, false, false).await {
            // It is told again (`tend`).
            tracing::debug!(%ino, "the NameNode was not told what is unlocked: {error}");
        }
    }

    /// The lock that would be in the way of one; of those of other clients only what they have locked is known.
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn lock_in_the_way(
        &self,
        ino: Ino,
        owner: u64,
        lock: FileLock,
    ) -> Result<Option<Held>, Error> {
        let file = Arc::clone(self.inner.locks.files().entry(ino).or_default());
        let mut standing = self.standing(&file, ino).await?;
        let here = standing.table.in_the_way(owner, &lock);
        if here.is_some() || self.decides_alone(&standing) {
            return Ok(here);
        }
        let locks = self.inner.locks.claim(ino, &standing.table);
        let (_, others, _) = self.tell(&mut standing, ino, locks, false, false).await?;
        let other = others.into_iter().find(|other| exclude(other, &lock));
        let by = Locker { owner: 0, pid: 0 };
        Ok(other.map(|lock| Held { by, lock }))
    }

    /// Whether an owner may have locks of a file.
    pub fn has_locks(&self, ino: Ino, owner: u64) -> bool {
        let file = self.inner.locks.known(ino);
        file.is_some_and(|file| file.noted().owners.contains(&owner))
    }

    /// # Errors
    /// EIO when locks of this file were lost with the session: somebody else may have them now, and who had them must not
    /// go on as if nothing had happened.
    pub fn check_locks(&self, ino: Ino) -> Result<(), Error> {
        let Some(file) = self.inner.locks.known(ino) else {
            return Ok(());
        };
        let noted = file.noted();
        if noted.owners.is_empty() || noted.epoch == self.inner.link.epoch() {
            return Ok(());
        }
        let what = describe::Subject::ino("use locks", ino).to_string();
        Err(Error::SessionLost { what })
    }
}

/// Somebody else wants to lock a file: from now on the NameNode decides, and the programs of this client leave others a
/// turn.
pub async fn give_back(inner: &Arc<Inner>, ino: Ino) {
    let Some(file) = inner.locks.known(ino) else {
        return;
    };
    file.turns().ask(inner.io.mono_ns());
    let since_ns = file.standing.lock().await.since_ns;
    let age = Duration::from_nanos(inner.io.mono_ns().saturating_sub(since_ns));
    if age < limits::LOCK_TURN {
        // A program that has just begun may be about to map the file.
        inner.io.sleep(limits::LOCK_TURN - age).await;
    }
    give_back_kept(inner, ino, &file).await;
}

async fn give_back_kept(inner: &Arc<Inner>, ino: Ino, file: &LockedFile) {
    let client = Client {
        inner: Arc::clone(inner),
    };
    let mut standing = file.standing.lock().await;
    if standing.epoch == inner.link.epoch() && (standing.kept || standing.unsure) {
        let locks = inner.locks.claim(ino, &standing.table);
        client.tell_less(&mut standing, ino, locks).await;
    }
}

/// Gives back what is not used any more, tells again what the NameNode may not have heard, and forgets the rest.
pub async fn tend(inner: Arc<Inner>) {
    let files: Vec<_> = {
        let mut files = inner.locks.files();
        files.retain(|_, file| {
            // Nobody else can get hold of it meanwhile.
            Arc::strong_count(file) > 1 || file.standing.try_lock().is_ok_and(|s| !s.is_over())
        });
        let all = files.iter();
        all.map(|(ino, file)| (*ino, Arc::clone(file))).collect()
    };
    for (ino, file) in files {
        let is_due = {
            let Ok(standing) = file.standing.try_lock() else {
                continue;
            };
            let idle_ns = inner.io.mono_ns().saturating_sub(standing.used_ns);
            let is_idle = standing.table.is_empty() && idle_ns >= nanos(limits::LOCKS_IDLE);
            is_idle || standing.unsure
        };
        if is_due {
            give_back_kept(&inner, ino, &file).await;
        }
    }
}
