//! Errors of a writer, and how one with a journal starts over after them.
//!
//! It gets the lease and the committed attributes again, and fills its buffer with the file's writes in the journal. If
//! the lease was lost meanwhile, it first checks that they can still be applied. Otherwise they become a conflict, which
//! is the only error that stays.

use crate::blocks::fetch::Fetch;
use crate::blocks::verify::Fate;
use crate::describe::{Subject, at_inode};
use crate::error::{Error, expect_attr};
use crate::files::writer::dirty::Dirty;
use crate::files::writer::shared::{Sender, Writer};
use crate::journal::contents::{Doubt, LeasedFile};
use crate::journal::log::Journal;
use crate::journal::record::Change;
use crate::limits;
use crate::metadata::setattr::SetAttr;
use crate::retry::Deadline;
use crate::session::hooks::Command;
use boomfs_io::Boxed;
use boomfs_wire::{Attr, Caller, SetTime, errno};
use bytes::Bytes;
use std::sync::atomic::Ordering;

/// A writer gives up after so many errors in a row that do not pass by themselves.
const STRIKES: u32 = 2;
const LOST_AND_CHANGED: &str =
    "every replica has lost it in a crash, and the file has changed since";

pub(crate) fn is_lack_of_space(error: &Error) -> bool {
    [errno::ENOSPC, errno::EDQUOT].contains(&error.errno())
}

/// What becomes of a file's writes in the journal.
enum Verdict {
    /// They are applied, so many bytes later than they were written.
    Apply(i64),
    /// The file has them, or nobody can read it any more.
    Obsolete,
    Conflict(&'static str),
}

impl Writer {
    /// Handles an error in storing data.
    pub(super) fn fail(&self, error: &Error) {
        if self.is_journaled() {
            return self.stall(error);
        }
        self.state().fail(error);
    }

    /// With a journal, has the next attempt start over.
    pub(super) fn stall(&self, error: &Error) {
        let mut state = self.state();
        if !self.is_journaled() || state.failed.is_some() {
            return;
        }
        let passes = [errno::EAGAIN, errno::EIO, errno::ENOSPC, errno::EDQUOT];
        let is_lasting = match error {
            Error::Refused(failure) => !passes.contains(&failure.errno),
            Error::Protocol { .. } => true,
            _ => state.is_damaged,
        };
        state.strikes += u32::from(is_lasting && !self.meta.session.has_ended());
        (state.stalled, state.must_restart) = (Some(error.clone()), true);
        state.journaled_since_ns.get_or_insert(self.io.mono_ns());
        let gives_up = state.strikes >= STRIKES;
        drop(state);
        self.buffer_space.notify_waiters();
        if gives_up {
            self.abandon(&error.to_string());
        } else if is_lack_of_space(error) && self.meta.pending_close(self.ino).is_some() {
            // A rename that waited for space would hold back the removals that free it.
            self.meta.fail_close(self.ino);
        }
    }

    /// Handles an error of a command that changes the length or the blocks. It may still run if it has no reply.
    pub(super) fn doubt(&self, error: &Error) {
        if !matches!(error, Error::Refused(_)) {
            self.stall(error);
        }
    }

    /// Whether the writer will make another attempt after an error.
    pub(crate) fn is_retrying(&self) -> bool {
        let is_over = self.has_ended() || self.meta.session.has_ended();
        self.is_journaled() && !is_over && self.state().failed.is_none()
    }

    /// Whether a call should try again, because starting over may be all that it takes.
    pub(super) async fn retries_at_once(&self, error: &Error, deadline: Deadline) -> bool {
        let is_stalled = {
            let state = self.state();
            // Another task may have started over since the error.
            (state.must_restart || state.stalled.is_some()) && state.failed.is_none()
        };
        let has_time = deadline.left(&self.io) > Some(2 * limits::BACKOFF_MAX);
        let retries =
            is_stalled && has_time && !is_lack_of_space(error) && !self.meta.session.has_ended();
        if retries {
            self.io.sleep(limits::BACKOFF_MIN).await;
        }
        retries
    }

    /// Gives the writes in the journal up as a conflict. The file's descriptors get EIO.
    fn abandon(&self, why: &str) -> Error {
        let what = Subject::ino("write", self.ino);
        let kept = format!("{why}; the data that was not stored is in /lost+found");
        let error = Error::data(errno::EIO, &what, kept);
        // Under the lock, so that no write comes between the two.
        let mut state = self.state();
        state.fail(&error);
        (state.pending_close, state.stalled, state.must_restart) = (None, None, false);
        if self.has_journaled_writes() {
            self.add_conflict(state.attr.as_ref(), why);
            self.meta.fail_close(self.ino);
        }
        let has_lost = state.has_lost();
        drop(state);
        // Later opens are not affected.
        self.opens.lose(&error, has_lost);
        self.buffer_space.notify_waiters();
        error
    }

    fn add_conflict(&self, attr: Option<&Attr>, why: &str) {
        let owner = match attr {
            Some(attr) if self.caller == Caller::CHECKED => Caller {
                uid: attr.uid,
                gid: attr.gid,
                groups: Vec::new(),
            },
            _ => self.caller.clone(),
        };
        let text = format!("{}: {why}", Subject::ino("write", self.ino));
        self.meta.add_conflict(&owner, text, Some(self.ino));
    }

    /// Keeps what an earlier writer has committed as a conflict, if the NameNode has cut it off as lost. New writes would
    /// take its offsets.
    pub(crate) async fn keep_lost_end(&self, attr: &Attr) {
        let journal = &self.meta.journal;
        let kept = journal.read(|saved| {
            let kept = saved.unsynced.get(&self.ino);
            kept.filter(|kept| attr.size < kept.attr.size).cloned()
        });
        if let Some(kept) = kept
            && self.blocks.has_recorded_loss(&kept).await.unwrap_or(false)
        {
            journal.record(Change::Rewound(self.ino));
            self.add_conflict(Some(attr), LOST_AND_CHANGED);
        }
    }

    /// Fills the buffer of a new writer with the writes of an earlier process.
    pub(crate) async fn inherit(&self, file: &LeasedFile) {
        // If they cannot be read, the restart reports that.
        let writes = self.meta.journal.writes_of(file).await.unwrap_or_default();
        let mut state = self.state();
        state.restart(
            &file.attr,
            &writes,
            (!file.keeps_mtime).then_some(file.wrote_ns),
        );
        (state.journaled, state.wrote_ns) = (Some(file.last), file.wrote_ns);
        (state.must_restart, state.journaled_since_ns) = (true, Some(self.io.mono_ns()));
        (state.pending_close, state.is_unverified) = (self.meta.pending_close(self.ino), true);
    }

    /// Waits until the background close of an inherited writer has compared it with the file.
    pub(super) async fn await_verified(&self) -> Result<(), Error> {
        let deadline = self.deadline();
        loop {
            let restarted = self.buffer_space.notified();
            self.check("write")?;
            if !self.state().is_unverified {
                return Ok(());
            }
            let session = &self.meta.session;
            let timed_out = || session.timed_out(Subject::ino("write", self.ino), deadline);
            session
                .within(deadline, restarted)
                .await
                .ok_or_else(timed_out)?;
        }
    }

    /// Like [`Writer::restart`], but gets no new lease for a writer that has nothing to store.
    pub(super) async fn restart_if_needed(&self, sender: &mut Sender) -> Result<(), Error> {
        let has_open_overwrites = || self.meta.journal.has_open_overwrites(self.ino);
        if self.is_journaled() && !self.has_lease() && !has_open_overwrites() {
            let mut state = self.state();
            if let Some(attr) = state.attr.clone().filter(|_| !self.has_journaled_writes()) {
                let size = state.acked_size;
                state.restart(&Attr { size, ..attr }, &[], None);
                (state.must_restart, state.stalled) = (false, None);
                sender.pipelines.clear();
                return Ok(());
            }
        }
        self.restart(sender).await
    }

    /// Starts over after an error or the loss of the lease.
    pub(super) async fn restart(&self, sender: &mut Sender) -> Result<(), Error> {
        match &self.journal {
            Some(journal) if self.state().must_restart || !self.has_lease() => {
                self.check("write")?;
                let restarted = self.start_over(journal, sender).await;
                restarted.inspect_err(|error| self.stall(error))
            }
            _ => Ok(()),
        }
    }

    fn start_over<'a>(
        &'a self,
        journal: &'a Journal,
        sender: &'a mut Sender,
    ) -> Boxed<'a, Result<(), Error>> {
        Box::pin(async move {
            sender.pipelines.clear();
            let had_lease = self.has_lease();
            let saved = || journal.read(|saved| saved.files.get(&self.ino).cloned());
            let (attr, epoch) = match self
                .meta
                .retake_lease(self.ino, self.packet_deadline())
                .await
            {
                Err(error) if error.errno() == errno::ENOENT => {
                    if let Some(file) =
                        saved().filter(|file| file.attr.nlink == 0 && !self.opens.is_open())
                    {
                        journal.record(Change::Stored(self.ino, file.last));
                    }
                    return Err(self.abandon("the file no longer exists"));
                }
                lease => lease?,
            };
            self.layout.forget();
            let attr = self.rewind_if_lost(journal, attr, epoch).await?;
            loop {
                let file = saved().filter(LeasedFile::has_writes);
                let (mut writes, verdict) = match &file {
                    Some(file) => match journal.writes_of(file).await {
                        Ok(writes) => {
                            let verdict = self.judge(file, &writes, &attr).await?;
                            (writes, verdict)
                        }
                        Err(error) => (self.unsent().ok_or(error)?, Verdict::Apply(0)),
                    },
                    None => (Vec::new(), Verdict::Apply(0)),
                };
                let mut state = self.state();
                let last = file.as_ref().map(|file| file.last);
                if last != state.journaled.filter(|_| self.has_journaled_writes()) {
                    continue;
                }
                self.epoch.store(epoch, Ordering::Relaxed);
                let shift = match verdict {
                    Verdict::Apply(shift) => shift,
                    Verdict::Obsolete => {
                        writes.clear();
                        journal.note(Change::Stored(self.ino, last.unwrap_or_default()));
                        0
                    }
                    Verdict::Conflict(why) => {
                        state.restart(&attr, &[], None);
                        drop(state);
                        return Err(self.abandon(why));
                    }
                };
                for (offset, _) in &mut writes {
                    *offset = offset.saturating_add_signed(shift);
                }
                let (has_lease, based) = (true, attr.clone());
                journal.record(Change::Based {
                    attr: based,
                    shift,
                    has_lease,
                });
                let mtime_ns = state.mtime_ns.or(file
                    .filter(|file| !file.keeps_mtime)
                    .map(|file| file.wrote_ns));
                state.restart(&attr, &writes, mtime_ns);
                state.must_restart = false;
                if !had_lease {
                    self.begun.store(attr.contents, Ordering::Relaxed);
                    state.reservation.credit = 0;
                }
                self.buffer_space.notify_waiters();
                return Ok(());
            }
        })
    }

    /// If every replica has lost committed writes, has them stored again. The end of the file that they cover is cut off
    /// first, because a block without a replica cannot be written. Returns the file's attributes.
    async fn rewind_if_lost(
        &self,
        journal: &Journal,
        attr: Attr,
        epoch: u64,
    ) -> Result<Attr, Error> {
        let Some(kept) = journal.read(|saved| saved.unsynced.get(&self.ino).cloned()) else {
            return Ok(attr);
        };
        let is_damaged = self.state().is_damaged;
        if !is_damaged && self.blocks.fate_of(&kept).await? != Fate::Lost {
            // A replica that has lost an overwrite looks intact.
            if journal.has_open_overwrites(self.ino) {
                self.rewind(journal, Change::OverwritesRewound(self.ino));
            }
            return Ok(attr);
        }
        let size = kept.covered_from();
        self.rewind(journal, Change::Rewound(self.ino));
        (self.state().unsynced).retain(|start, at| start + at.length <= size);
        let is_unchanged =
            attr.mtime_ns == kept.attr.mtime_ns && (size..=kept.attr.size).contains(&attr.size);
        if kept.doubt != Doubt::None || !is_unchanged {
            return Err(self.abandon(LOST_AND_CHANGED));
        }
        tracing::warn!(ino = %self.ino, "every replica has lost data in a crash; storing it again from the journal");
        let set = SetAttr {
            mtime: Some(SetTime::At(attr.mtime_ns)),
            ..SetAttr::size(size)
        };
        let command = Command::new(&self.caller, set.op(at_inode(self.ino)), Some(epoch));
        // A queued rename may be waiting for this file.
        let answer = self.meta.session.run_first(command, self.deadline());
        expect_attr("truncate", answer.await?)
    }

    fn rewind(&self, journal: &Journal, change: Change) {
        let mut state = self.state();
        journal.record(change);
        state.journaled = journal.read(|saved| Some(saved.files.get(&self.ino)?.last));
    }

    /// The buffered writes, if the replicas have none that are not committed. They replace a journal that is unreadable.
    fn unsent(&self) -> Option<Vec<(u64, Bytes)>> {
        let state = self.state();
        let is_committed = state.acked_size == state.committed_size && !state.may_diverge();
        let writes = state.waiting(&(0..limits::FILE_SIZE));
        (is_committed && !writes.is_empty()).then_some(writes)
    }

    async fn judge(
        &self,
        file: &LeasedFile,
        writes: &[(u64, Bytes)],
        attr: &Attr,
    ) -> Result<Verdict, Error> {
        let base = &file.attr;
        let are_appends = file.extents.iter().all(|extent| extent.is_append)
            && writes
                .first()
                .is_some_and(|(offset, _)| *offset == base.size);
        Ok(match file.doubt {
            _ if attr.nlink == 0
                && base.nlink == 0
                && !self.opens.is_open()
                && self.state().stalled.is_some() =>
            {
                Verdict::Obsolete
            }
            Doubt::None => Verdict::Apply(0),
            Doubt::LockLost => {
                Verdict::Conflict("it was made under a lock that another client has taken")
            }
            Doubt::MayConflict if (attr.size, attr.mtime_ns) == (base.size, base.mtime_ns) => {
                Verdict::Apply(0)
            }
            Doubt::MayConflict if are_appends => {
                Verdict::Apply(attr.size.cast_signed() - base.size.cast_signed())
            }
            Doubt::MayConflict => Verdict::Conflict("another client has written the file"),
            Doubt::MayHaveRun if file.own_versions.contains(&(attr.size, attr.mtime_ns)) => {
                Verdict::Apply(0)
            }
            Doubt::MayHaveRun => match self.compare(file, writes, attr).await {
                Err(_) if self.blocks.fate_of(file).await? == Fate::Lost => {
                    Verdict::Conflict("every replica has lost data of the file in a crash")
                }
                verdict => verdict?,
            },
        })
    }

    /// Decides on writes that later ones may have replaced. They may extend the file, but change none of its bytes.
    async fn compare(
        &self,
        file: &LeasedFile,
        writes: &[(u64, Bytes)],
        attr: &Attr,
    ) -> Result<Verdict, Error> {
        let mut latest = Dirty::new(self.block_size);
        writes
            .iter()
            .for_each(|(offset, data)| latest.write(*offset, data));
        for (offset, data) in latest.in_range(0..attr.size) {
            let fetch = Fetch {
                chunks: None,
                meta: &self.meta,
                pool: &self.pool,
                layout: &self.layout,
                writer: None,
                seed: self.ino.0,
                deadline: self.deadline(),
            };
            if fetch.range(offset..offset + data.len() as u64).await? != data {
                return Ok(Verdict::Conflict(
                    "the file has other data, which may be newer",
                ));
            }
        }
        let is_older = attr.mtime_ns == file.attr.mtime_ns || attr.ctime_ns <= file.wrote_ns;
        Ok(match (latest.end() <= attr.size, is_older) {
            (true, _) => Verdict::Obsolete,
            (false, true) => Verdict::Apply(0),
            (false, false) => {
                Verdict::Conflict("the file is shorter, and may have been truncated since")
            }
        })
    }
}
