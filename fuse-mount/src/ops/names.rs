//! Namespace operations.

use crate::cached_names::final_lookups::Found;
use crate::calls::requests::Ticket;
use crate::convert::{file_attr, is_checked_later};
use crate::directories::prefetch::Touched;
use crate::page_cache::inode_update::InodeUpdate;
use crate::procfs::{Purpose, SystemCall, Target};
use crate::state::{State, failed, failed_inode, name_of};
use boomfs_client::{At, Attr, Caller, Client, CreateFile, Ino, Kind, Mode};
use fuser::{Errno, FileAttr, FileType};
use rustix::io::Errno as Number;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::{Duration, Instant};

impl State {
    /// Returns the attributes and how long the kernel may cache them.
    pub(crate) async fn lookup(
        &self,
        ticket: &Ticket,
        at: At,
    ) -> Result<(FileAttr, Duration), Errno> {
        let name = name_of(&at);
        let (mut result, fetched) = match self.take_prefetched(ticket.thread, at.base, name) {
            Some((attr, fetched)) => (Ok(self.present_fetched(attr, fetched)), fetched),
            None => (self.find(ticket, &at, name).await, ticket.arrived),
        };
        if let Err(errno @ (Errno::ETIMEDOUT | Errno::EBUSY)) = result
            && let Some(known) = Box::pin(self.keep_entry(ticket.thread, &at, errno)).await
        {
            self.retries.looked_up(ticket.thread, None, None);
            return Ok((known, Duration::ZERO));
        }
        let found = result.as_ref().ok().map(|(attr, _)| Ino(attr.ino.0));
        // The name has been confirmed since the last call.
        let _ = self.lookup_errors.take(ticket.thread, &[found]);
        let displaced = match &mut result {
            _ if matches!(name, b"." | b"..") => None,
            Ok((attr, ttl)) => {
                if self.needs_substitute(ticket.thread, &at, attr).await {
                    attr.ino.0 = self.substitutes.issue(Ino(attr.ino.0)).0;
                    *ttl = Duration::ZERO;
                    self.dentries.record_reply(at.base, name, None)
                } else {
                    self.record_entry(at.base, name, attr, fetched)
                }
            }
            Err(Errno::ENOENT) => self.dentries.record_reply(at.base, name, None),
            Err(_) => None,
        };
        self.retries.looked_up(ticket.thread, found, displaced);
        if let Ok((attr, _)) = &result {
            self.limit_unknown_retry(ticket, attr.kind).await;
        }
        if result.as_ref().err() != Some(&Errno::ESTALE) {
            let (exists, is_repeated) = (found.is_some(), displaced.is_some());
            self.retries
                .end_at(ticket.thread, name, exists, is_repeated);
        }
        result
    }

    /// Answers a failed lookup with the entry that the kernel has, and defers the error to the call's next request.
    async fn keep_entry(&self, thread: u32, at: &At, errno: Errno) -> Option<FileAttr> {
        let known = self.inodes.known_entry(at.base, name_of(at))?;
        // An exclusive create would end with EEXIST, without another request.
        let adds =
            |call: SystemCall| call.target() == Target::New || call.purpose() == Purpose::Bind;
        if known.kind != FileType::Directory && SystemCall::of(thread).await.is_some_and(adds) {
            return None;
        }
        let ino = Ino(known.ino.0);
        self.inodes.count_lookup(ino);
        // Makes the kernel ignore the attributes in the reply.
        self.notify.forget_attributes(ino);
        self.lookup_errors.defer(thread, ino, errno);
        Some(known)
    }

    /// Whether the kernel could not move its entry for a directory here, because the caller is renaming it.
    async fn needs_substitute(&self, thread: u32, at: &At, attr: &FileAttr) -> bool {
        if attr.kind != FileType::Directory || !self.inodes.is_elsewhere(Ino(attr.ino.0), at.base) {
            return false;
        }
        match SystemCall::of(thread).await.filter(SystemCall::renames) {
            // Only the last components are looked up with the locks held.
            Some(call) => call.paths(thread).await.is_only_last(name_of(at)),
            None => false,
        }
    }

    async fn find(
        &self,
        ticket: &Ticket,
        at: &At,
        name: &[u8],
    ) -> Result<(FileAttr, Duration), Errno> {
        let attr = match name {
            b"." => self.lookup_self(at.base).await?,
            b".." => self.lookup_parent(at).await?,
            _ => {
                let attr = match self.find_entry(ticket, at).await? {
                    Found::Entry(attr) => attr,
                    Found::InReplacement(attr) => {
                        let _update = self.hide_padding(&attr).await;
                        return Ok((self.present(attr, true), Duration::ZERO));
                    }
                };
                if attr.kind != Kind::Dir
                    && ticket.thread != 0
                    && !self.client.is_delegated(at.base)
                {
                    self.read_ahead(at.base).await;
                }
                attr
            }
        };
        let _update = self.hide_padding(&attr).await;
        Ok((self.present(attr, true), self.ttl))
    }

    /// Serves only calls that are known to tolerate an outdated name. If the name was to be created, the kernel would
    /// return EEXIST without another request.
    fn take_prefetched(&self, thread: u32, dir: Ino, name: &[u8]) -> Option<(Attr, Instant)> {
        let (attr, fetched) = self.prefetched().take(dir, name, self.now(), self.ttl)?;
        let tolerates = |call: SystemCall| match call.purpose() {
            Purpose::Inspect => true,
            Purpose::Open | Purpose::Change => is_checked_later(&file_attr(&attr)),
            // A rename between two names of one inode would succeed without a request.
            Purpose::Remove => {
                is_checked_later(&file_attr(&attr)) && !self.inodes.is_known(attr.ino)
            }
            _ => false,
        };
        if self.inodes.has_newer(attr.ino, fetched)
            || !SystemCall::peek(thread).is_some_and(tolerates)
        {
            self.prefetched().discarded();
            return None;
        }
        Some((attr, fetched))
    }

    pub(crate) fn forget(&self, id: Ino, lookups: u64) {
        let ino = self.substitutes.release(id);
        if self.inodes.forget(ino, lookups) {
            self.record_kept(ino, false);
            self.client.note_close_of_unlinked(ino);
        }
        if !self.inodes.is_known(ino) {
            self.clean_pages.forget(ino);
        }
    }

    /// Keeps a file that loses its last name, because a bind mount or an `O_PATH` descriptor can still open it (S17).
    /// Without one, the kernel forgets the file at once.
    fn keep_unlinked(&self, ino: Ino, at: &At) {
        self.dentries.unlinked(ino, at);
        self.client.note_open(ino);
        if !self.inodes.keep_unlinked(ino) {
            self.client.note_close_of_unlinked(ino);
        }
    }

    /// Undoes the lookup count of an abandoned request.
    pub(crate) fn discard_entry(&self, attr: &FileAttr) {
        self.forget(Ino(attr.ino.0), 1);
    }

    pub(crate) async fn mkdir(
        &self,
        ticket: &Ticket,
        caller: Caller,
        at: At,
        mode: Mode,
    ) -> Result<FileAttr, Errno> {
        let (caller, at) = (&caller, &at);
        let change = |client: Client| async move { client.mkdir(caller, at, mode).await };
        let made = self.change_entries(ticket, change).await?;
        self.changed();
        Ok(self.present_entry(
            at,
            made.map_err(|error| failed("mkdir", &error))?,
            ticket.arrived,
        ))
    }

    pub(crate) async fn mknod(
        &self,
        ticket: &Ticket,
        caller: Caller,
        at: At,
        kind: Kind,
        mode: Mode,
        rdev: u32,
    ) -> Result<FileAttr, Errno> {
        let what = CreateFile {
            kind,
            rdev: u64::from(rdev),
            exclusive: true,
            lease: false,
            ..CreateFile::file(mode)
        };
        let (caller, at, what) = (&caller, &at, &what);
        let change = |client: Client| async move { client.create(caller, at, what.clone()).await };
        let made = self.change_entries(ticket, change).await?;
        self.changed();
        Ok(self.present_entry(
            at,
            made.map_err(|error| failed("mknod", &error))?,
            ticket.arrived,
        ))
    }

    pub(crate) async fn symlink(
        &self,
        ticket: &Ticket,
        caller: Caller,
        at: At,
        target: Vec<u8>,
    ) -> Result<FileAttr, Errno> {
        let (caller, at, target) = (&caller, &at, &target);
        let change = |client: Client| async move { client.symlink(caller, at, target).await };
        let made = self.change_entries(ticket, change).await?;
        self.changed();
        Ok(self.present_entry(
            at,
            made.map_err(|error| failed("symlink", &error))?,
            ticket.arrived,
        ))
    }

    pub(crate) async fn readlink(&self, ino: Ino) -> Result<OsString, Errno> {
        let target = self
            .client
            .readlink(&Caller::CHECKED, ino)
            .await
            .map_err(|error| failed_inode("readlink", &error))?;
        Ok(OsString::from_vec(target))
    }

    pub(crate) async fn link(
        &self,
        ticket: &Ticket,
        caller: Caller,
        ino: Ino,
        at: At,
    ) -> Result<FileAttr, Errno> {
        let (caller, at) = (&caller, &at);
        let change = |client: Client| async move { client.link(caller, ino, at).await };
        let made = self.change_entries(ticket, change).await?;
        self.changed();
        let attr = made.map_err(|error| failed("link", &error))?;
        let update = self.hide_padding(&attr).await;
        let shown = self.present_entry(at, attr, ticket.arrived);
        update.changed(None, ticket.thread);
        Ok(shown)
    }

    pub(crate) async fn unlink(
        &self,
        ticket: &Ticket,
        caller: Caller,
        at: At,
    ) -> Result<(), Errno> {
        let (caller, at) = (&caller, &at);
        let cached = self.dentries.target(at);
        let _removal = self.removals.begin(cached);
        let change = |client: Client| async move { client.unlink(caller, at).await };
        let done = self.change_entries(ticket, change).await?;
        let touched = done
            .as_ref()
            .map(|attr| [Touched::name(at), Touched::Inode(attr.ino)]);
        self.changed_only(touched.as_ref().ok().map(|all| all.as_slice()));
        let attr = done.map_err(|error| failed("unlink", &error))?;
        // The kernel has not dropped the file's name if it had cached another file there.
        if attr.nlink == 0 && cached.is_none_or(|cached| cached == attr.ino) {
            self.keep_unlinked(attr.ino, at);
        }
        self.dentries.removed(at);
        let update = InodeUpdate::begin(&self.inodes, attr.ino).await;
        update.changed(None, ticket.thread);
        Ok(())
    }

    pub(crate) async fn rmdir(&self, ticket: &Ticket, caller: Caller, at: At) -> Result<(), Errno> {
        let (caller, at) = (&caller, &at);
        let change = |client: Client| async move { client.rmdir(caller, at).await };
        let done = self.change_entries(ticket, change).await?;
        self.changed_only(Some(&[Touched::name(at)]));
        done.map_err(|error| failed("rmdir", &error))?;
        self.dentries.removed(at);
        Ok(())
    }

    pub(crate) async fn rename(
        &self,
        ticket: &Ticket,
        caller: Caller,
        from: At,
        to: At,
        (no_replace, exchange): (bool, bool),
        whiteout: bool,
    ) -> Result<(), Errno> {
        if whiteout && exchange {
            return Err(Errno::EINVAL);
        }
        let (caller, from, to) = (&caller, &from, &to);
        let mut replaced = self.dentries.target(to);
        // Without a cache timeout, no names are recorded.
        if self.ttl.is_zero() && !no_replace && !exchange {
            let found = Box::pin(self.client.lookup(&Caller::CHECKED, to, false)).await;
            replaced = found.ok().map(|attr| attr.ino);
        }
        let _removal = self.removals.begin(replaced);
        let change = |client: Client| async move {
            match whiteout {
                true => client.rename_whiteout(caller, from, to, no_replace).await,
                false => client.rename(caller, from, to, no_replace, exchange).await,
            }
        };
        let done = self.change_entries(ticket, change).await?;
        let touched = done.as_ref().map(|attr| {
            [
                Touched::name(from),
                Touched::name(to),
                Touched::Inode(attr.ino),
            ]
        });
        self.changed_only(touched.as_ref().ok().map(|all| all.as_slice()));
        let moved = done.map_err(|error| failed("rename", &error))?;
        // The kernel moves the entries that it has cached, which may be outdated.
        let (source, mut target) = (self.dentries.target(from), self.dentries.target(to));
        if let Some(replaced) = replaced.filter(|ino| !exchange && *ino != moved.ino) {
            self.keep_unlinked(replaced, to);
        }
        self.dentries.renamed(from, to, exchange);
        let source = source.unwrap_or(moved.ino);
        self.inodes
            .moved(source, Some(from.base), to.base, name_of(to));
        if exchange {
            if target.is_none() && from.base != to.base {
                let found = Box::pin(self.client.lookup(&Caller::CHECKED, from, false)).await;
                target = found.ok().map(|attr| attr.ino);
            }
            if let Some(target) = target {
                self.inodes
                    .moved(target, Some(to.base), from.base, name_of(from));
            }
        }
        Ok(())
    }

    /// Waits until metadata changes are durable in the NameNode's log and closed files are flushed.
    pub(crate) async fn fsync_names(&self) -> Result<(), Errno> {
        self.deferred.expedite();
        let settled = self.client.settle_closed().await;
        settled.map_err(|error| failed("fsync of a directory", &error))
    }

    pub(crate) async fn getattr(&self, ino: Ino) -> Result<FileAttr, Errno> {
        match self.client.getattr(&Caller::CHECKED, ino).await {
            Ok(attr) => {
                let _update = self.hide_padding(&attr).await;
                Ok(self.present_revalidated(attr).await)
            }
            Err(error) => match self.inodes.removed(ino) {
                // The removed inode is still open or is a working directory.
                Some(attr) if error.errno() == Number::NOENT.raw_os_error() => Ok(file_attr(&attr)),
                _ => Err(failed_inode("getattr", &error)),
            },
        }
    }
}
