//! Checks the lookups after which the kernel fails a call with ENOENT or EEXIST, without a request that could be refused.
//! A cached name may have led to the wrong directory (S44).

use crate::cached_names::cached_paths::Verdict;
use crate::cached_names::retries::Retry;
use crate::calls::requests::Ticket;
use crate::procfs::{self, Purpose, SystemCall, Target};
use crate::state::{State, failed, name_of};
use boomfs_client::{At, Attr, Caller, Error, Ino, Kind, errno};
use fuser::Errno;

/// The result of a lookup.
pub(crate) enum Found {
    Entry(Attr),
    /// The directory was removed, and the one that has its name now has this entry.
    InReplacement(Attr),
}

impl State {
    pub(crate) async fn find_entry(&self, ticket: &Ticket, at: &At) -> Result<Found, Errno> {
        let (error, confirmed) = match self.lookup_confirming_path(at).await {
            (Ok(attr), _) => {
                self.check_existing(ticket, at, attr.ino).await?;
                return Ok(Found::Entry(attr));
            }
            (Err(error), confirmed) => (error, confirmed),
        };
        if !matches!(error.errno(), errno::ENOENT | errno::ESTALE) {
            return Err(failed("lookup", &error));
        }
        if !self.dentries.has_name(at.base) {
            return Err(Errno::ENOENT);
        }
        // The usual message saves a request; any other is checked.
        let has_no_entry = error.errno() == errno::ESTALE
            || matches!(error, Error::Refused(why) if why.message.ends_with(": no such entry"));
        if !has_no_entry && self.is_removed(at.base).await {
            let found = Box::pin(self.find_in_replacement(ticket, at)).await;
            return found.map(Found::InReplacement);
        }
        if (self.delegates_all || confirmed.is_none())
            && Box::pin(self.was_renamed(at.base, usize::MAX, confirmed)).await?
        {
            Box::pin(self.refuse_if_in_successor(ticket, at)).await?;
        }
        Err(Errno::ENOENT)
    }

    /// Fails if the caller may want to create this name, and may mean another directory. If the call is known, the name
    /// is hidden, so that the kernel sends the request that creates it, which is checked.
    async fn check_existing(&self, ticket: &Ticket, at: &At, ino: Ino) -> Result<(), Errno> {
        let thread = ticket.thread;
        if self.retries.take_repetition(thread, ticket.inodes) {
            return Err(Errno::ESTALE);
        }
        let may_create = |call: &SystemCall| {
            call.target() == Target::New || call.is_unknown() && !procfs::is_kernel_thread(thread)
        };
        let is_retry = |retry: Retry| retry.continues_in(at.base) || retry.was_refused(at.base);
        // Under a delegation, the check costs less than reading the call.
        let must_check = match self.check_is_remote(at.base) {
            true => SystemCall::may_match(thread, may_create),
            false => self.delegates_all,
        };
        if !must_check
            || self.retry_of(ticket).await.is_some_and(is_retry)
            || !Box::pin(self.was_renamed(at.base, 1, None)).await?
        {
            return Ok(());
        }
        let Some(call) = SystemCall::of(thread).await.filter(may_create) else {
            return Ok(());
        };
        if call.is_unknown() {
            return Box::pin(self.refuse_unless_in_successor(ticket, at, ino)).await;
        }
        let paths = call.paths(thread).await;
        match paths.is_target(name_of(at)) && paths.is_unique(name_of(at)) {
            true => Err(Errno::ENOENT),
            false => Ok(()),
        }
    }

    /// Fails with ESTALE if only the renamed directory has the name. It cannot be hidden from an unknown call, which
    /// may need it and may have reached the directory in another way.
    async fn refuse_unless_in_successor(
        &self,
        ticket: &Ticket,
        at: &At,
        ino: Ino,
    ) -> Result<(), Errno> {
        let Some(way) = self.dentries.paths(at.base, |_, _| true).pop() else {
            return Ok(());
        };
        if procfs::can_start_at(ticket.thread, at.base)
            || self.lookup_by_path(way, at).await.is_ok()
        {
            return Ok(());
        }
        if self.inodes.has_entry(ino, at.base, name_of(at))
            || self
                .dentries
                .target(at)
                .is_some_and(|known| self.inodes.is_known(known))
        {
            self.retries.expect_repetition(ticket.thread, ticket.inodes);
        }
        Err(Errno::ESTALE)
    }

    /// Also returns the cached path that the NameNode has found to lead to the directory of a missing name.
    async fn lookup_confirming_path(&self, at: &At) -> (Result<Attr, Error>, Option<At>) {
        if let Some(via) = self
            .remote_path(at.base)
            .filter(|_| self.sends_conditions())
        {
            match self
                .client
                .lookup_via(&Caller::CHECKED, at, via.clone())
                .await
            {
                Err(error) if error.errno() == errno::EOPNOTSUPP => self.pause_conditions(),
                Err(error) if error.errno() == errno::ESTALE => return (Err(error), None),
                result => return (result, Some(via)),
            }
        }
        let result = self.client.lookup(&Caller::CHECKED, at, false).await;
        (result, None)
    }

    /// Whether a directory or one above it has lost its cached name. Of its own paths, the newest `count` are checked.
    /// `confirmed` needs no check. It is only the end of a path if a delegation above it has ended since.
    async fn was_renamed(
        &self,
        dir: Ino,
        count: usize,
        confirmed: Option<At>,
    ) -> Result<bool, Errno> {
        if self.client.is_restricted() {
            return Ok(false);
        }
        let mut paths = self.cached_paths(dir);
        let own = paths.expected.iter().filter(|(_, ino)| *ino == dir).count();
        paths.expected.drain(..own.saturating_sub(count));
        paths
            .expected
            .retain(|(at, _)| Some(at) != confirmed.as_ref());
        // Lookups in a delegated directory must stay local, also if one above it has been evicted from the cache.
        if self.client.is_delegated(dir) {
            paths
                .expected
                .retain(|(at, _)| self.client.cached_entry(at).is_some());
        }
        Ok(matches!(self.verify(&paths).await?, Verdict::Outdated))
    }

    /// Fails with ESTALE if the name exists in the directory that has taken the place of a renamed one, and the kernel
    /// will resolve the path again. Only that shows which of the two the caller means.
    async fn refuse_if_in_successor(&self, ticket: &Ticket, at: &At) -> Result<(), Errno> {
        let Some(call) = SystemCall::of(ticket.thread).await else {
            return Ok(());
        };
        let is_retried = match call.purpose() {
            Purpose::Inspect | Purpose::Bind => false,
            // A request that creates the name follows, and is checked.
            Purpose::Add => {
                let paths = call.paths(ticket.thread).await;
                paths.contains(name_of(at)) && !paths.is_target(name_of(at))
            }
            _ => true,
        };
        // The kernel ignores ESTALE when it checks a cached entry, and looks the name up again in the same directory. So
        // only the lookup of the directory shows that the retry has begun.
        let retry = self.retry_of(ticket).await;
        let is_retry = retry.is_some_and(|retry| {
            retry.has_found(at.base) || !retry.is_resolving() && retry.continues_in(at.base)
        });
        let thread = ticket.thread;
        if !is_retried
            || is_retry
            || procfs::is_kernel_thread(thread)
            || procfs::can_start_at(thread, at.base)
        {
            return Ok(());
        }
        let ways = self.dentries.paths(at.base, |_, _| true);
        // Resolving a second path may have given the directory of the first a new name.
        let count = if call.has_two_paths() { ways.len() } else { 1 };
        for way in ways.into_iter().rev().take(count) {
            if self.lookup_by_path(way, at).await.err() != Some(Errno::ENOENT) {
                return Err(Errno::ESTALE);
            }
        }
        Ok(())
    }

    /// Answers a lookup in a removed directory.
    async fn find_in_replacement(&self, ticket: &Ticket, at: &At) -> Result<Attr, Errno> {
        let (thread, dir) = (ticket.thread, at.base);
        let purpose = SystemCall::of(thread).await.map(|call| call.purpose());
        let adds = matches!(purpose, Some(Purpose::Add | Purpose::Bind));
        let retry = self.retry_of(ticket).await;
        if procfs::can_start_at(thread, dir) {
            let is_final = adds || retry.is_some_and(|retry| retry.was_refused(dir));
            return Err(if is_final {
                Errno::ENOENT
            } else {
                Errno::ESTALE
            });
        }
        let cannot_retry = adds || retry.is_some_and(|retry| retry.has_found(dir));
        if !cannot_retry && purpose.is_some_and(|purpose| purpose != Purpose::Unknown) {
            return Err(Errno::ESTALE);
        }
        // If the name is missing there too, a request that creates it follows and can be refused.
        let way = self.dentries.paths(dir, |_, _| true).pop();
        let found = self.lookup_by_path(way.ok_or(Errno::ENOENT)?, at).await?;
        cannot_retry.then_some(found).ok_or(Errno::ESTALE)
    }

    /// Looks the name of `at` up in the directory that has the path `way` now.
    async fn lookup_by_path(&self, way: At, at: &At) -> Result<Attr, Errno> {
        let At { mut base, path } = way;
        let fail = |error: Error| failed("lookup", &error);
        for name in path {
            let path = vec![name];
            let step = At { base, path };
            let found = self.client.lookup(&Caller::CHECKED, &step, false).await;
            let dir = Some(found.map_err(fail)?).filter(|found| found.kind == Kind::Dir);
            base = dir.ok_or(Errno::ENOENT)?.ino;
        }
        let path = at.path.clone();
        let last = At { base, path };
        let found = self.client.lookup(&Caller::CHECKED, &last, false).await;
        found.map_err(fail)
    }
}
