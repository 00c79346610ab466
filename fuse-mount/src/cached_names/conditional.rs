//! Sends the check of cached names (`revalidate.rs`) with the command, which saves a round trip.
//!
//! The NameNode confirms only the plain case. If it does not, the command has had no effect, and the mount checks the
//! names itself and sends the command again.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::cached_names::cached_paths::CachedPaths;
use crate::cached_names::revalidate::is_retry;
use crate::calls::requests::Ticket;
use crate::state::State;
use boomfs_client::{At, Client, Error, Ino, errno};
use fuser::Errno;
use std::time::{Duration, Instant};

/// A refusal costs a log entry, and its cause may last: an earlier release, or another mount's delegation. After one for
/// names that were current, commands have no conditions for this long.
const PAUSE: Duration = Duration::from_secs(1);

/// The error of the check, or else the result of the change.
type Checked<T> = Result<Result<T, Error>, Errno>;

impl State {
    /// Adds, removes or renames an entry, if the names that led to the request's inodes are current. `change` must send
    /// a single command, with the client that it is given.
    pub(crate) async fn change_entries<T, F>(
        &self,
        ticket: &Ticket,
        change: impl Fn(Client) -> F,
    ) -> Checked<T>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let paths = self.paths_of_entry_change(ticket);
        // Boxed, because every request's future would otherwise have room for two lookups.
        let check = || Box::pin(self.check_entry_change(ticket, &paths));
        self.change_checked(ticket, &paths, check, change).await
    }

    /// Like [`State::change_entries`], for attributes other than the size.
    pub(crate) async fn change_attributes<T, F>(
        &self,
        ticket: &Ticket,
        ino: Ino,
        change: impl Fn(Client) -> F,
    ) -> Checked<T>
    where
        F: Future<Output = Result<T, Error>>,
    {
        if !self.must_check_change(ticket, ino) {
            return Ok(change(self.client.clone()).await);
        }
        let paths = [self.cached_paths(ino)];
        let check = || Box::pin(self.verify_change(ticket, &paths[0], false));
        self.change_checked(ticket, &paths, check, change).await
    }

    async fn change_checked<T, C, F>(
        &self,
        ticket: &Ticket,
        paths: &[CachedPaths],
        check: impl FnOnce() -> C,
        change: impl Fn(Client) -> F,
    ) -> Checked<T>
    where
        C: Future<Output = Result<(), Errno>>,
        F: Future<Output = Result<T, Error>>,
    {
        if !paths.is_empty() {
            let mut was_refused = false;
            if let Some(expected) = self.conditions(ticket, paths) {
                match change(self.client.expecting(expected)).await {
                    Err(error) if matches!(error.errno(), errno::ESTALE | errno::EOPNOTSUPP) => {
                        was_refused = matches!(error, Error::Refused(_));
                    }
                    result => return Ok(result),
                }
            }
            check().await?;
            if was_refused {
                self.pause_conditions();
            }
        }
        Ok(change(self.client.clone()).await)
    }

    pub(crate) fn pause_conditions(&self) {
        *self.conditions_refused() = Some(Instant::now());
    }

    pub(crate) fn sends_conditions(&self) -> bool {
        let refused = *self.conditions_refused();
        refused.is_none_or(|at| at.elapsed() >= PAUSE) && !self.client.is_restricted()
    }

    /// The paths to send with the command, if there are any and the NameNode is likely to confirm them.
    fn conditions(&self, ticket: &Ticket, paths: &[CachedPaths]) -> Option<Vec<(At, Ino)>> {
        let is_delegated = |dir| self.client.is_delegated(dir);
        if !self.sends_conditions()
            || is_retry(ticket)
            || ticket.inodes.into_iter().flatten().any(is_delegated)
        {
            return None;
        }
        let expected = Vec::from_iter(paths.iter().flat_map(|one| one.expected.clone()));
        let is_local = expected.iter().any(|(at, _)| is_delegated(at.base));
        (!expected.is_empty() && !is_local).then_some(expected)
    }
}
