//! The interface through which writers report the progress of background closes (`closes.rs`).

use crate::describe::Subject;
use crate::error::Error;
use crate::metadata::dispatch::Metadata;
use crate::retry::Deadline;
use boomfs_wire::{Ino, errno};
use std::sync::Arc;

impl Metadata {
    /// Makes later renames and links wait for the file's buffered data. Returns the number of the close, for
    /// [`Metadata::end_close`].
    pub(crate) fn begin_close(&self, ino: Ino) -> u64 {
        self.state().hooks.closes.begin(ino)
    }

    /// The number of the file's last pending close.
    pub(crate) fn pending_close(&self, ino: Ino) -> Option<u64> {
        self.state().hooks.closes.last_of(ino)
    }

    /// Whether a rename or link waits for a background close.
    pub(crate) fn is_holding_barrier(&self) -> bool {
        self.state().hooks.closes.is_holding()
    }

    /// Records that the commit for the file's closes up to this number is queued.
    pub(crate) fn end_close(&self, ino: Ino, number: u64) {
        let closes = &mut self.state().hooks.closes;
        if closes.is_holding() {
            self.session.work.notify_one();
        }
        closes.commit(ino, number);
    }

    /// Records that all of the file's data is stored.
    pub(crate) fn finish_closes(&self, ino: Ino) {
        self.end_close(ino, u64::MAX);
        self.state().hooks.closes.committed(ino);
    }

    /// Records that the data of a closed file cannot be stored, and keeps the commands that would publish it from running.
    /// [`Metadata::settle`] reports that.
    pub(crate) fn fail_close(&self, ino: Ino) {
        self.state().fail_close(ino);
        self.session.work.notify_one();
    }

    /// Whether the file's `Create` is behind a barrier. With `unless_prepared`, that does not count once the file's
    /// first block is allocated.
    pub(crate) fn is_create_held(&self, ino: Ino, unless_prepared: bool) -> bool {
        let cache = &self.state().hooks;
        cache.closes.is_create_held(ino)
            && !(unless_prepared && cache.delegations.first_blocks.is_allocated(ino))
    }

    /// Waits while [`Metadata::is_create_held`].
    pub(crate) async fn wait_for_create(
        &self,
        ino: Ino,
        unless_prepared: bool,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let is_held = || self.is_create_held(ino, unless_prepared);
        if !is_held() {
            return Ok(());
        }
        let released = Arc::clone(&self.state().hooks.closes.released);
        loop {
            let changed = released.notified();
            if !is_held() {
                return Ok(());
            }
            if self.session.within(deadline, changed).await.is_none() {
                return Err(Error::TimedOut {
                    what: Subject::ino("write", ino).to_string(),
                    within: deadline.span(),
                    who: "the DataNodes have not accepted the files that were closed earlier"
                        .to_owned(),
                });
            }
        }
    }

    /// Whether [`Metadata::check_complete`] can fail for any inode.
    pub(crate) fn has_incomplete_files(&self) -> bool {
        self.state().hooks.closes.has_incomplete_files()
    }

    /// Fails once if an inode that is about to get a name was not stored after its `close` had returned. A directory may
    /// contain any file.
    pub(crate) fn check_complete(&self, ino: Ino, is_directory: bool) -> Result<(), Error> {
        let closes = &mut self.state().hooks.closes;
        let is_incomplete = match is_directory {
            true => std::mem::take(&mut closes.has_unreported_loss),
            false => closes.take_incomplete(ino),
        };
        if !is_incomplete {
            return Ok(());
        }
        let why = "a file could not be stored after it was closed; see the mount's log";
        let what = Subject::ino("rename or link", ino);
        Err(Error::data(errno::EIO, what, why))
    }
}
