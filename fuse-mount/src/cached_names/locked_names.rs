//! Makes the kernel's cached names and their attributes current after the NameNode has granted a lock (S25).
//!
//! **Invariant:** a name that may be unchanged is never invalidated, only expired. Invalidation unmounts what is mounted
//! below the name, and makes `getcwd` fail there. Expiry waits for the directory's inode lock, so it is used sparingly.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::cached_names::dentries::{CachedName, KERNEL_DELAY};
use crate::page_cache::inode_update::InodeUpdate;
use crate::state::{State, name_of};
use boomfs_client::{Caller, Ino, errno};
use futures_util::stream::{self, StreamExt};
use std::time::{Duration, Instant};

/// Directories that are checked at a time, and names in each of them.
const CONCURRENCY: usize = 16;
/// With more cached names than this, one request first shows whether their directory has changed.
const FEW_NAMES: usize = 2;
/// With a long `attr_timeout`, older names are expired once instead of being checked at every lock.
const MAX_CHECKED_AGE: Duration = Duration::from_secs(2);

impl State {
    pub(crate) async fn revalidate_names(&self) {
        let (started, previous) = (Instant::now(), self.lock_grants.names_revalidated());
        let directories = stream::iter(self.dentries.locked());
        let revalidate = |(dir, names)| self.revalidate_directory(dir, names, previous);
        let all = directories.for_each_concurrent(CONCURRENCY, revalidate);
        // By then the kernel's timeout has done the rest.
        let _ = tokio::time::timeout(self.ttl.saturating_add(KERNEL_DELAY), all).await;
        self.lock_grants.set_names_revalidated(started);
    }

    /// The attributes that the kernel was told before `previous` are invalid already.
    async fn revalidate_directory(
        &self,
        dir: Ino,
        mut names: Vec<CachedName>,
        previous: Option<Instant>,
    ) {
        // An existing directory may have changed before it was delegated.
        if !self.delegates_all && self.client.is_delegated(dir) {
            return;
        }
        for name in &names {
            if previous.is_none_or(|at| self.inodes.has_newer(name.ino, at)) {
                let _update = InodeUpdate::begin(&self.inodes, name.ino).await;
                self.notify.forget_attributes(name.ino);
            }
        }
        if names.len() > FEW_NAMES
            && let Ok(attr) = self.client.getattr(&Caller::CHECKED, dir).await
            && let Some(since) = self.inodes.unchanged_since(&attr)
        {
            names.retain(|name| name.fetched < since || is_old(name));
        }
        let revalidate = |name| self.revalidate_name(name);
        stream::iter(names)
            .for_each_concurrent(CONCURRENCY, revalidate)
            .await;
    }

    async fn revalidate_name(&self, name: CachedName) {
        if is_old(&name) && self.expire(&name, false).await {
            return;
        }
        let asked = Instant::now();
        let has_changed = match self.client.lookup(&Caller::CHECKED, &name.at, false).await {
            Ok(attr) if attr.ino == name.ino => return self.dentries.confirmed(&name, asked),
            Ok(_) => true,
            Err(error) => error.errno() == errno::ENOENT,
        };
        // The kernel knows of this mount's own changes.
        if self.dentries.target(&name.at) == Some(name.ino) {
            self.expire(&name, has_changed).await;
        }
    }

    async fn expire(&self, name: &CachedName, has_changed: bool) -> bool {
        let is_expired = self
            .notify
            .expire_name(name.at.base, name_of(&name.at), has_changed)
            .await;
        if is_expired {
            self.dentries.expired(name);
        }
        is_expired
    }
}

fn is_old(name: &CachedName) -> bool {
    name.since.elapsed() > MAX_CHECKED_AGE
}
