//! The interface through which writers report the progress of background closes (`closes.rs`).

use crate::describe::Subject;
use crate::error::Error;
use crate::metadata::layer::Metadata;
use crate::metadata::revoked::Claim;
use crate::retry::Deadline;
use boomfs_wire::{Ino, errno};
use std::sync::Arc;

impl Metadata {
    /// Makes later renames and links wait for the file's buffered data. Returns the number of the close, for
    /// [`Metadata::end_close`], or `None` if the session has expired.
    pub fn begin_close(&self, ino: Ino, epoch: u64) -> Option<u64> {
        let mut state = self.state();
        state
            .holds(Claim::Lease(ino), epoch)
            .then(|| state.hooks.closes.begin(ino))
    }

    /// Whether a rename or link waits for a background close.
    pub fn is_holding_barrier(&self) -> bool {
        self.state().hooks.closes.is_holding()
    }

    /// Records that the commit for the file's closes up to this number is queued.
    pub fn end_close(&self, ino: Ino, number: u64) {
        let closes = &mut self.state().hooks.closes;
        if closes.is_holding() {
            self.session.work.notify_one();
        }
        closes.end(ino, number);
    }

    /// Records that a closed file lost data, and withdraws the commands that would publish it. [`Metadata::settle`]
    /// reports the loss.
    pub fn fail_close(&self, ino: Ino) {
        self.state().fail_close(ino);
        self.session.work.notify_one();
    }

    /// Whether the file's `Create` is behind a barrier. With `unless_prepared`, that does not count once the file's
    /// first block is allocated.
    pub fn is_create_held(&self, ino: Ino, unless_prepared: bool) -> bool {
        let cache = &self.state().hooks;
        cache.closes.is_create_held(ino)
            && !(unless_prepared && cache.delegations.first_blocks.is_allocated(ino))
    }

    /// Waits while [`Metadata::is_create_held`].
    pub async fn wait_for_create(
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
    pub fn has_incomplete_files(&self) -> bool {
        self.state().hooks.closes.has_incomplete_files()
    }

    /// Fails once if an inode that is about to get a name lost data after its `close` had returned. A directory may
    /// contain any file.
    pub fn check_complete(&self, ino: Ino, is_directory: bool) -> Result<(), Error> {
        let closes = &mut self.state().hooks.closes;
        let is_incomplete = match is_directory {
            true => std::mem::take(&mut closes.has_unreported_loss),
            false => closes.take_incomplete(ino),
        };
        if !is_incomplete {
            return Ok(());
        }
        let why = "data was lost after its file was closed; see the mount's log, and write the file again";
        let what = Subject::ino("rename or link", ino);
        Err(Error::data(errno::EIO, what, why))
    }
}
