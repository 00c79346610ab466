//! Requests delegations of existing directories and reads their entries. A failure here only makes the operation go to
//! the NameNode, which then reports any error.

use crate::limits;
use crate::metadata::dispatch::Metadata;
use crate::metadata::loading::Need;
use crate::metadata::races::Touch;
use crate::retry::Deadline;
use boomfs_wire::{Answer, At, Caller, DelegatedPage, Ino, Name, Op, ReadOp};
use futures_util::future::{join, join_all};
use std::sync::Arc;

/// A rename may need a delegation, a page and an entry for each of its directories.
const STEPS: usize = 6;

/// A read of delegated entries in progress.
struct Reading<'a>(&'a Metadata, u64);

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.state().hooks.delegations.races.end(self.1);
    }
}

impl Metadata {
    /// Gets what a command needs to complete locally, if that is worthwhile.
    pub(super) async fn prepare_command(&self, op: &Op, deadline: Deadline) {
        let need = || self.state().hooks.delegations.need(op, self.io.mono_ns());
        let mut last = None;
        for _ in 0..STEPS {
            let Some(next) = need() else { return };
            let progressed = match &next {
                Need::Delegation(ino) if last.as_ref() != Some(&next) => {
                    self.request_delegation(*ino, deadline).await
                }
                Need::Page(dir) if last.as_ref() != Some(&next) => {
                    self.load_next_page(*dir, deadline).await
                }
                // A page did not have the name, so it is read directly.
                Need::Page(dir) => self.load_names_of(op, *dir, deadline).await,
                Need::Entry(dir, name) if last.as_ref() != Some(&next) => self
                    .read_delegated(*dir, name, 0, 1, deadline)
                    .await
                    .is_some(),
                Need::Delegation(_) | Need::Entry(..) => false,
            };
            if !progressed {
                if matches!(next, Need::Delegation(_)) {
                    self.state().hooks.delegations.policy.note_failure();
                }
                return;
            }
            last = Some(next);
        }
    }

    /// Reads the entries that a command names in a directory.
    async fn load_names_of(&self, op: &Op, dir: Ino, deadline: Deadline) -> bool {
        for touch in Touch::of(op) {
            if let Touch::Entry(parent, name) = touch
                && parent == dir
                && self
                    .read_delegated(dir, &name, 0, 1, deadline)
                    .await
                    .is_none()
            {
                return false;
            }
        }
        true
    }

    /// Caches a name in a delegated directory before it is looked up.
    pub(super) async fn prepare_lookup(&self, at: &At, deadline: Deadline) {
        let need = || {
            self.state()
                .hooks
                .delegations
                .need_for_lookup(at, self.io.mono_ns())
        };
        let is_missing = match need() {
            Some(Need::Page(dir)) => self.load_next_page(dir, deadline).await && need().is_some(),
            other => other.is_some(),
        };
        if is_missing && let Some(name) = at.path.first() {
            self.read_delegated(at.base, name, 0, 1, deadline).await;
        }
    }

    /// Requests the delegation of a directory, or of a file's directory, and reads a page of it.
    async fn request_delegation(&self, ino: Ino, deadline: Deadline) -> bool {
        let op = self
            .state()
            .hooks
            .delegations
            .request(vec![ino], self.io.mono_ns());
        let epoch = self.session.epoch();
        let Ok(pending) = self
            .session
            .submit(&Caller::CHECKED, op, Some(epoch), deadline)
            .await
        else {
            return false;
        };
        match self.session.answer(pending).await {
            Ok(Answer::Delegated { dirs, .. }) => match dirs.as_slice() {
                [parent] => self.load_next_page(*parent, deadline).await,
                _ => dirs.contains(&ino) && self.load_next_page(ino, deadline).await,
            },
            _ => false,
        }
    }

    async fn load_next_page(&self, dir: Ino, deadline: Deadline) -> bool {
        let next_page = || {
            let delegations = &self.state().hooks.delegations;
            (delegations.attr(dir).is_some(), delegations.next_page(dir))
        };
        let wanted = next_page();
        let Some(_loading) = self.session.within(deadline, self.loading.lock()).await else {
            return false;
        };
        next_page() != wanted || self.load_page_exclusively(dir, deadline).await
    }

    /// The caller must hold `loading`. Other operations in the directory wait for that lock, so the commands that would
    /// race with the read drain.
    async fn load_page_exclusively(&self, dir: Ino, deadline: Deadline) -> bool {
        let committed = Arc::clone(&self.state().hooks.committed);
        let drained = async {
            loop {
                let replied = committed.notified();
                if !self
                    .state()
                    .pending_changes(dir)
                    .contains(&Touch::Inode(dir))
                {
                    return;
                }
                self.session.send_now();
                replied.await;
            }
        };
        if self
            .io
            .timeout(limits::DRAIN_TIMEOUT, drained)
            .await
            .is_err()
        {
            return false;
        }
        let Some(after) = self.state().hooks.delegations.next_page(dir) else {
            return true;
        };
        self.read_delegated(dir, &Name::new(), after, limits::PAGE_ENTRIES, deadline)
            .await
            .is_some()
    }

    /// Reads entries of a delegated directory into the cache. Returns them, unless they could not be cached. A first
    /// page shares its round trip with those of the directories that were delegated ahead of a tree walk.
    pub(super) async fn read_delegated(
        &self,
        dir: Ino,
        name: &Name,
        after: u64,
        limit: u32,
        deadline: Deadline,
    ) -> Option<Box<DelegatedPage>> {
        let unread = match name.is_empty() && after == 0 {
            true => self.state().hooks.delegations.take_unread(dir),
            false => Vec::new(),
        };
        let read_ahead = |dir| self.read_page(dir, name, 0, limits::ENTRIES_AHEAD, deadline);
        let ahead = join_all(unread.into_iter().map(read_ahead));
        let wanted = self.read_page(dir, name, after, limit, deadline);
        join(wanted, ahead).await.0
    }

    async fn read_page(
        &self,
        dir: Ino,
        name: &Name,
        after: u64,
        limit: u32,
        deadline: Deadline,
    ) -> Option<Box<DelegatedPage>> {
        let (reading, epoch) = {
            let mut state = self.state();
            let pending = state.pending_changes(dir);
            (
                Reading(self, state.hooks.delegations.races.begin(pending)),
                state.epoch,
            )
        };
        let op = ReadOp::ReadDelegated {
            ino: dir,
            name: name.clone(),
            after,
            limit,
        };
        let Ok(Answer::DelegatedPage(page)) =
            self.session.ask(&Caller::CHECKED, &op, deadline).await
        else {
            return None;
        };
        let ahead = {
            let (now_ns, delegations) = (self.io.mono_ns(), &mut self.state().hooks.delegations);
            let touched = delegations.races.end(reading.1)?;
            if delegations.is_paused(now_ns) || !delegations.load(&page, name, after, &touched) {
                return None;
            }
            if name.is_empty() && after == 0 && page.end {
                delegations.keep_listing(&page, &touched, now_ns);
            }
            delegations.request_ahead(dir, now_ns)
        };
        if let Some(op) = ahead {
            // The cache records the reply.
            let _ = self
                .session
                .submit(&Caller::CHECKED, op, Some(epoch), deadline)
                .await;
        }
        Some(page)
    }
}
