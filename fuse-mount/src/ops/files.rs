//! Requests on open files.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::calls::caller::Requester;
use crate::calls::requests::Ticket;
use crate::convert::OpenMode;
use crate::inodes::Version;
use crate::open_files::handles::OpenFile;
use crate::page_cache::inode_update::InodeUpdate;
use crate::procfs;
use crate::state::{State, failed, failed_inode, name_of};
use boomfs_client::{
    At, Attr, Caller, Client, CopySource, CreateFile, Error, FileWriter, HasMoreParts, Ino, Kind,
    LeasePeriod, Mode, OpenHandle, Seek, WriteOutcome, errno,
};
use bytes::Bytes;
use fuser::{Errno, FallocateFlags, FileAttr, FopenFlags, Whence};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use tokio::sync::OnceCell;

/// Up to this many bytes, reading and writing is faster than a server-side copy.
const MAX_LOCAL_COPY: u64 = 1 << 20;

const CONCURRENT_CLOSES: usize = 128;

/// The smallest kernel page size. All others are multiples of it.
const PAGE: u64 = 4096;

/// Whether more of the same `write` call may follow. The kernel sends a partial write to an uncached page separately,
/// and sends the rest after the reply.
fn is_first_part(offset: u64, length: u64) -> bool {
    !offset.is_multiple_of(PAGE) && (offset + length).is_multiple_of(PAGE)
}

impl State {
    /// Returns the handle and the cache flags. `kill_set_id` means that `O_TRUNC` must clear the set-id bits.
    pub(crate) async fn open(
        &self,
        ticket: &Ticket,
        requester: &Requester,
        ino: Ino,
        opened: OpenMode,
        kill_set_id: bool,
    ) -> Result<(u64, FopenFlags), Errno> {
        // A restricted mount cannot tell, and its first write fails instead.
        if opened.write && ino.is_in_snapshot() && !self.client.is_restricted() {
            return Err(Errno::EROFS);
        }
        let file = self
            .begin_open(ino, opened, requester.uid, requester.thread)
            .await?;
        match self
            .finish_open(ticket, requester, &file, kill_set_id)
            .await
        {
            Ok(flags) => Ok((self.add_handle(ticket, file, requester.uid).await, flags)),
            Err(errno) => {
                self.end_open(&file).await;
                Err(errno)
            }
        }
    }

    async fn add_handle(&self, ticket: &Ticket, file: OpenFile, uid: u32) -> u64 {
        let handle = OpenHandle {
            ino: file.ino,
            flags: file.opened.flags,
            uid,
            thread: file.opener,
            has_conflict: false,
        };
        let number = ticket.number();
        self.client.journal().set_handle(number, Some(handle));
        if let Some(earlier) = self.files.insert(number, file) {
            Box::pin(self.end_open(&earlier)).await;
        }
        number
    }

    /// Registers the open first, so that the inode survives a concurrent unlink.
    pub(crate) async fn begin_open(
        &self,
        ino: Ino,
        opened: OpenMode,
        uid: u32,
        thread: u32,
    ) -> Result<OpenFile, Errno> {
        self.client.note_open(ino);
        self.inodes.opening(ino);
        match self.client.open_read(ino).await {
            Ok(reader) => Ok(OpenFile {
                ino,
                opened,
                opened_at: Instant::now(),
                writes_as: self.checked_as(uid),
                has_read: false.into(),
                may_read_cache: false.into(),
                opener: thread,
                is_inherited: false,
                has_conflict: false,
                is_opener_visible: crate::procfs::is_visible(thread),
                reader,
                writer: OnceCell::new(),
                closing: Mutex::default(),
            }),
            Err(error) => {
                self.inodes.closed(ino);
                self.client.note_close(ino);
                Err(failed_inode("open", &error))
            }
        }
    }

    /// Revalidates the kernel's cached name, pages and attributes for close-to-open consistency.
    async fn finish_open(
        &self,
        ticket: &Ticket,
        requester: &Requester,
        file: &OpenFile,
        kill_set_id: bool,
    ) -> Result<FopenFlags, Errno> {
        let truncate = file.opened.truncate;
        let only_reads = !truncate && !file.opened.write;
        if only_reads
            && let Some(told) = self.inodes.last_reported(file.ino)
            && told.size <= self.scans().max_prefetch()
        {
            self.prefetch(file.ino, told.contents, told.size);
        }
        let mut attr = match truncate {
            true => {
                self.truncate_at_open(ticket, requester, file, kill_set_id)
                    .await?
            }
            false => {
                self.check_open(ticket, requester, file.ino, file.opened)
                    .await?
            }
        };
        let turn = self.apply_uncommitted(&mut attr);
        if !truncate {
            self.publish_growth(file, &attr).await;
        }
        let flags = self.open_flags(file, &attr, truncate, turn).await;
        // An empty file is read without a request too.
        let is_cached = attr.size == 0
            || flags.contains(FopenFlags::FOPEN_KEEP_CACHE) && self.inodes.has_pages(file.ino);
        (file.may_read_cache).store(file.opened.is_read && is_cached, Ordering::Relaxed);
        if !file.opened.write_only && turn.is_none() {
            self.inodes.will_read(file.ino);
        }
        if only_reads && turn.is_none() {
            file.reader.use_prefetched(attr.contents);
        }
        Ok(flags)
    }

    /// Starts to read a small file, unless the kernel probably has it.
    pub(super) fn prefetch(&self, ino: Ino, contents: u64, size: u64) {
        if !self.inodes.has_pages(ino) {
            self.client.prefetch(ino, contents, size);
        }
    }

    async fn truncate_at_open(
        &self,
        ticket: &Ticket,
        requester: &Requester,
        file: &OpenFile,
        kill_set_id: bool,
    ) -> Result<Attr, Errno> {
        let fail = |error: Error| failed_inode("open", &error);
        // Take the lease first, so that no other client writes between the truncation and the first write.
        let lease = async {
            match file.opened.write {
                true => self.writer(file).await.map(drop),
                false => Ok(()),
            }
        };
        let check = self.check_open(ticket, requester, file.ino, file.opened);
        let (checked, leased) = tokio::join!(biased; check, lease);
        checked?;
        leased.map_err(fail)?;
        self.written_by(requester, file.ino, Some(kill_set_id))
            .await?;
        let update = InodeUpdate::begin(&self.inodes, file.ino).await;
        let attr = self.set_size(&file.writes_as, file.ino, 0).await;
        self.changed();
        attr.inspect(|_| update.changed(Some(0), ticket.thread))
            .map_err(fail)
    }

    async fn open_flags(
        &self,
        file: &OpenFile,
        attr: &Attr,
        fresh: bool,
        turn: Option<LeasePeriod>,
    ) -> FopenFlags {
        self.inodes.note_privileges(attr);
        self.track_pages(file, attr);
        let advice = self.inodes.opened(file.ino, Version::of(attr), fresh, turn);
        if !advice.keep_cache {
            self.client.forget_places(file.ino);
        } else if !fresh {
            self.finish_invalidation(file.ino).await;
            self.clean_pages.confirm(file.ino, attr.contents);
        }
        if advice.forget_attributes {
            let _update = InodeUpdate::begin(&self.inodes, file.ino).await;
            self.notify.forget_attributes(file.ino);
        }
        let mut flags = FopenFlags::empty();
        flags.set(FopenFlags::FOPEN_KEEP_CACHE, advice.keep_cache);
        flags
    }

    /// Creates and opens a file. A writer acquires its lease in the same command.
    pub(crate) async fn create(
        &self,
        ticket: &Ticket,
        requester: &Requester,
        at: At,
        mode: Mode,
        opened: OpenMode,
    ) -> Result<(FileAttr, u64, FopenFlags), Errno> {
        let what = |exclusive| CreateFile {
            exclusive,
            lease: opened.write,
            ..CreateFile::file(mode)
        };
        // The kernel has authorized a new file, not the opening of one that another mount has just created.
        let mut caller = self.creator(requester, at.base, mode.bits);
        let only_new = caller.is_authorized() && !opened.exclusive;
        let mut made = {
            let (caller, at, what) = (&caller, &at, &what(opened.exclusive || only_new));
            let change =
                |client: Client| async move { client.create(caller, at, what.clone()).await };
            self.change_entries(ticket, change).await?
        };
        let is = |made: &Result<Attr, Error>, number| {
            made.as_ref().is_err_and(|error| error.errno() == number)
        };
        if only_new && is(&made, errno::EEXIST) {
            caller = requester.plain();
            made = self.client.create(&caller, &at, what(false)).await;
            if is(&made, errno::EACCES) {
                // The kernel repeats the lookup and checks the existing file.
                return Err(Errno::ESTALE);
            }
        }
        self.changed();
        let attr = made.map_err(|error| failed("create", &error))?;
        if attr.kind != Kind::File {
            // Another mount just created an entry of another type. The kernel repeats the lookup.
            return Err(Errno::ESTALE);
        }
        let made = self.open_created(&caller, attr, opened, ticket).await?;
        self.record_entry(at.base, name_of(&at), &made.0, ticket.arrived);
        Ok(made)
    }

    /// Creates and opens an unnamed file (`O_TMPFILE`).
    pub(crate) async fn tmpfile(
        &self,
        ticket: &Ticket,
        caller: Caller,
        dir: Ino,
        mode: Mode,
        opened: OpenMode,
    ) -> Result<(FileAttr, u64, FopenFlags), Errno> {
        let caller = &caller;
        let change = |client: Client| async move { client.tmpfile(caller, dir, mode).await };
        let made = self.change_entries(ticket, change).await?;
        self.changed();
        let attr = made.map_err(|error| failed("open with O_TMPFILE", &error))?;
        let ino = attr.ino;
        let made = self.open_created(caller, attr, opened, ticket).await?;
        if self.inodes.has_no_permissions(dir) {
            self.inodes.mark_copy_up(ino);
        }
        Ok(made)
    }

    async fn open_created(
        &self,
        caller: &Caller,
        attr: Attr,
        opened: OpenMode,
        ticket: &Ticket,
    ) -> Result<(FileAttr, u64, FopenFlags), Errno> {
        let file = self
            .begin_open(attr.ino, opened, caller.uid, ticket.thread)
            .await?;
        match self.finish_create(caller, &file, attr).await {
            Ok((attr, flags)) => {
                let shown = self.present(attr, true);
                Ok((
                    shown,
                    self.add_handle(ticket, file, caller.uid).await,
                    flags,
                ))
            }
            Err(error) => {
                self.end_open(&file).await;
                Err(failed("create", &error))
            }
        }
    }

    async fn finish_create(
        &self,
        caller: &Caller,
        file: &OpenFile,
        mut attr: Attr,
    ) -> Result<(Attr, FopenFlags), Error> {
        if file.opened.write {
            self.writer(file).await?;
        }
        // Without O_EXCL, this may be a file that another mount just created.
        if file.opened.truncate && attr.size > 0 {
            attr = self.set_size(caller, file.ino, 0).await?;
        }
        let flags = self.open_flags(file, &attr, attr.size == 0, None).await;
        Ok((attr, flags))
    }

    /// Opens the handle's writer on first use. That recalls the lease from other mounts, and many files that are opened
    /// for writing are only read.
    pub(super) async fn writer<'a>(&self, file: &'a OpenFile) -> Result<&'a FileWriter, Error> {
        let open = || async { self.client.open_write(&file.writes_as, file.ino).await };
        file.writer.get_or_try_init(open).await
    }

    /// `flags` are the current flags, which `fcntl` may have changed since the open. `from_pages` marks mmap writeback,
    /// which keeps its offset even on an `O_APPEND` handle.
    pub(super) async fn write_range(
        &self,
        file: &OpenFile,
        offset: u64,
        data: Bytes,
        flags: OpenMode,
        thread: u32,
        from_pages: bool,
    ) -> Result<u32, Errno> {
        let length = u32::try_from(data.len()).map_err(|_| Errno::EINVAL)?;
        let fail = |error: Error| failed_inode("write", &error);
        self.client.check_locks(file.ino).map_err(fail)?;
        let writer = self.writer(file).await.map_err(fail)?;
        let wrote = if flags.append && !from_pages {
            let comes = move || procfs::may_write(thread);
            let rest =
                is_first_part(offset, u64::from(length)).then(|| Box::new(comes) as HasMoreParts);
            let sync = flags.sync || self.sync;
            writer.append_part(data, sync, rest).await
        } else {
            self.write_at(writer, offset, data, flags).await
        };
        if from_pages {
            self.inodes.wrote_pages(file.ino);
        }
        // The kernel keeps the data of a failed write in its pages.
        let wrote = wrote.inspect_err(|_| self.distrust_pages(file.ino));
        let wrote = wrote.map_err(fail)?;
        self.inodes
            .kernel_extended(file.ino, offset + u64::from(length));
        let stale = self.inodes.wrote(file.ino, &wrote);
        // The kernel caches an append at its own idea of the end of the file, which may be stale.
        if stale || wrote.offset != offset {
            self.distrust_pages(file.ino);
        }
        if from_pages && self.unreleased.may_be_mapped(file.ino) {
            // No `close` may follow, and `munmap` waits for this reply but not for RELEASE.
            self.flush_now(writer).await?;
        }
        Ok(length)
    }

    async fn write_at(
        &self,
        writer: &FileWriter,
        offset: u64,
        data: Bytes,
        flags: OpenMode,
    ) -> Result<WriteOutcome, Error> {
        let wrote = writer.write_at(offset, data).await?;
        if flags.sync_time || self.sync {
            writer.fsync().await?;
        } else if flags.sync {
            writer.fdatasync().await?;
        }
        Ok(wrote)
    }

    /// Invalidates cached pages that may differ from the file.
    pub(crate) fn distrust_pages(&self, ino: Ino) {
        self.inodes.forget_version(ino);
        self.notify.drop_pages(ino);
    }

    /// Records the result of a flush. After a failure, the page cache may still hold the lost writes.
    fn record_flush<T>(&self, writer: &FileWriter, result: &Result<T, Error>) {
        self.inodes.committed(writer.ino(), writer.last_turn());
        if result.is_err() {
            self.distrust_pages(writer.ino());
        }
    }

    /// Handles `close`: flushes the file and releases the process's POSIX locks on it.
    pub(crate) async fn flush(
        self: &Arc<State>,
        file: Arc<OpenFile>,
        handle: u64,
        lock_owner: u64,
    ) -> Result<(), Errno> {
        let (ino, writable) = (file.ino, file.opened.write);
        let unlocks = self.client.has_locks(ino, lock_owner);
        // Before the flush, too: pages written back meanwhile may miss it.
        self.unreleased.closed(ino, handle, writable, false);
        let result = self.flush_on_close(&file, handle, !unlocks).await;
        if unlocks {
            self.unlock_all(ino, lock_owner).await;
        }
        if self.client.handle_has_locks(ino, handle) {
            self.unreleased.closed(ino, handle, writable, true);
        }
        result
    }

    /// Sends buffered data to every replica, without a disk sync, and commits the length. With `behind`, the flush of a
    /// small file in a delegated directory may be deferred.
    async fn flush_on_close(
        self: &Arc<State>,
        file: &OpenFile,
        handle: u64,
        behind: bool,
    ) -> Result<(), Errno> {
        let Some(writer) = file.writer.get() else {
            // The kernel writes mapped pages back through the handle that mapped the file last.
            if file.opened.write
                && (file.is_inherited || self.inodes.unflushed_pages(file.ino).is_some())
                && let Some(writer) = self.client.writer(file.ino)
            {
                return self.flush_now(&writer).await;
            }
            return Ok(());
        };
        if behind
            && !self.sync
            && let Some(closing) = self.client.close_behind(file.ino).await
        {
            // The guard of an earlier close must outlive its data, and its flush covers this close too.
            file.closing
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .get_or_insert(closing);
            self.changed();
            if self.deferred.add(handle) {
                let flushing = self.clone().flush_unreleased();
                self.runtime.spawn(boomfs_io::boxed(flushing));
            }
            return Ok(());
        }
        self.flush_now(writer).await
    }

    async fn flush_now(&self, writer: &FileWriter) -> Result<(), Errno> {
        let pages = self.inodes.unflushed_pages(writer.ino());
        let result = if self.sync {
            writer.fsync().await
        } else {
            writer.flush().await
        };
        if result.is_ok()
            && let Some(pages) = pages
        {
            self.inodes.mark_pages_flushed(writer.ino(), pages);
        }
        self.record_flush(writer, &result);
        self.changed();
        result.map_err(|error| failed_inode("close", &error))
    }

    /// Completes the deferred flushes of handles that duplicate descriptors keep open.
    async fn flush_unreleased(self: Arc<State>) {
        while let Some(handles) = self.deferred.next().await {
            for file in handles.into_iter().filter_map(|n| self.files.get(n)) {
                let state = self.clone();
                let flushing = async move { state.flush_deferred(&file).await };
                self.runtime.spawn(boomfs_io::boxed(flushing));
            }
        }
    }

    async fn flush_deferred(&self, file: &OpenFile) {
        let Some(closing) = file.take_closing() else {
            return;
        };
        if let Some(writer) = file.writer.get() {
            let result = writer.flush_patiently().await;
            if let Err(error) = &result {
                failed("close", error);
                closing.failed();
            }
            self.record_flush(writer, &result);
            self.changed();
        }
    }

    /// Makes the writes of all this mount's handles durable on every replica. With `data_only`, the modification time
    /// may be committed later. Also waits for the operations and closes that completed under a delegation.
    pub(crate) async fn fsync(&self, file: &OpenFile, data_only: bool) -> Result<(), Errno> {
        if !file.opened.write {
            file.may_read_cache.store(false, Ordering::Relaxed);
        }
        let result = match file.writer.get() {
            Some(writer) => {
                let synced = match data_only {
                    true => writer.fdatasync().await,
                    false => writer.fsync().await,
                };
                self.record_flush(writer, &synced);
                synced
            }
            None => self.client.sync_file(&Caller::CHECKED, file.ino).await,
        };
        self.deferred.expedite();
        let result = result.and(self.client.settle_closed().await);
        if result.is_ok() {
            self.client.sync_inherited(Some(file.ino)).await;
        }
        self.changed();
        result.map_err(|error| failed_inode("fsync", &error))
    }

    /// Like [`State::fsync`] for every file that this mount has written.
    pub(crate) async fn syncfs(&self) -> Result<(), Errno> {
        self.receives_syncfs.store(true, Ordering::Relaxed);
        let names = self.fsync_names().await;
        let synced = self.client.sync_all().await;
        self.client.sync_inherited(None).await;
        self.changed();
        names.and(synced.map_err(|error| failed("syncfs", &error)))
    }

    /// Performs a server-side copy and returns the bytes copied. EOPNOTSUPP makes the kernel copy instead.
    pub(crate) async fn copy_range(
        &self,
        from: &OpenFile,
        from_offset: u64,
        to: &OpenFile,
        to_offset: u64,
        length: u64,
    ) -> Result<u64, Errno> {
        let fail = |error: Error| failed_inode("copy_file_range", &error);
        self.client.check_locks(to.ino).map_err(fail)?;
        self.note_read(from);
        let size = self.client.getattr(&Caller::CHECKED, from.ino).await;
        let left = size.map_err(fail)?.size.saturating_sub(from_offset);
        if left.min(length) <= MAX_LOCAL_COPY {
            return Err(Errno::EOPNOTSUPP);
        }
        let original = CopySource {
            ino: from.ino,
            offset: from_offset,
            length,
        };
        let writer = self.writer(to).await.map_err(fail)?;
        let copied = writer.copy_blocks(original, to_offset).await;
        self.record_flush(writer, &copied);
        self.changed();
        match copied.map_err(fail)? {
            0 => Err(Errno::EOPNOTSUPP),
            copied => {
                self.inodes.kernel_extended(to.ino, to_offset + copied);
                Ok(copied)
            }
        }
    }

    /// Preallocation extends the file without reserving space, but refuses a range that cannot fit. Punching or zeroing
    /// a range frees the blocks that it fully covers.
    pub(crate) async fn fallocate(
        &self,
        file: &OpenFile,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
    ) -> Result<(), Errno> {
        let keeps_size = mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);
        let punches = match mode - FallocateFlags::FALLOC_FL_KEEP_SIZE {
            FallocateFlags::FALLOC_FL_ZERO_RANGE => true,
            FallocateFlags::FALLOC_FL_PUNCH_HOLE if keeps_size => true,
            mode if mode.is_empty() => false,
            _ => return Err(Errno::EOPNOTSUPP),
        };
        let end = offset
            .checked_add(length)
            .filter(|end| *end <= i64::MAX as u64)
            .ok_or(Errno::EFBIG)?;
        let fail = |error: Error| failed_inode("fallocate", &error);
        if !punches
            && !self
                .could_fit(file.ino, offset, length)
                .await
                .map_err(fail)?
        {
            return Err(Errno::ENOSPC);
        }
        let writer = self.writer(file).await.map_err(fail)?;
        let mut done = Ok(());
        if punches {
            done = writer.punch(offset..end).await;
            self.clean_pages.zeroed(file.ino, offset..end);
        }
        if !keeps_size && done.is_ok() {
            let resized = |(): &()| self.inodes.kernel_extended(file.ino, end);
            done = writer.extend(end).await.inspect(resized);
        }
        self.record_flush(writer, &done);
        self.changed();
        done.map_err(fail)
    }

    async fn could_fit(&self, ino: Ino, offset: u64, length: u64) -> Result<bool, Error> {
        let size = self.client.getattr(&Caller::CHECKED, ino).await?.size;
        let more = (offset + length).saturating_sub(offset.max(size));
        let space = self.client.statfs().await?;
        let copies = u64::from(space.replication.max(1));
        // Capacity is unknown while there are no DataNodes.
        if space.capacity == 0 {
            return Ok(true);
        }
        let lacking = more.saturating_sub(space.free / copies);
        Ok(length <= space.capacity / copies
            && (lacking == 0 || lacking <= self.client.trash_bytes().await.unwrap_or(0)))
    }

    /// `lseek` to data or a hole.
    pub(crate) async fn lseek(
        &self,
        file: &OpenFile,
        offset: u64,
        whence: Whence,
    ) -> Result<u64, Errno> {
        let what = match whence {
            Whence::Data => Seek::Data,
            Whence::Hole => Seek::Hole,
        };
        let found = self.client.seek(file.ino, what, offset).await;
        let found = found.map_err(|error| failed_inode("lseek", &error))?;
        found.ok_or(Errno::ENXIO)
    }

    /// Releases a handle after its last descriptor and mapping are gone. Errors can no longer reach the application;
    /// [`State::flush`] reports them.
    pub(crate) async fn release(&self, number: u64) {
        if let Some(file) = self.files.remove(number) {
            self.client.journal().set_handle(number, None);
            self.client.unlock_handle(file.ino, number).await;
            self.unreleased.released(file.ino, number);
            self.end_open(&file).await;
        }
    }

    /// Releases all handles at the end of the mount.
    pub(crate) async fn release_all(self: &Arc<State>) {
        let mut closes = tokio::task::JoinSet::new();
        for (handle, file) in self.files.drain() {
            if closes.len() >= CONCURRENT_CLOSES {
                closes.join_next().await;
            }
            let state = self.clone();
            closes.spawn(boomfs_io::boxed(async move {
                state.client.unlock_handle(file.ino, handle).await;
                state.end_open(&file).await;
            }));
        }
        while closes.join_next().await.is_some() {}
    }

    /// Releases the handle and lookup count of an abandoned create request.
    pub(crate) async fn discard_created(&self, attr: &FileAttr, handle: u64) {
        self.release(handle).await;
        self.inodes.forget_version(Ino(attr.ino.0));
        self.discard_entry(attr);
    }

    /// Closes the writer and unregisters the open.
    async fn end_open(&self, file: &OpenFile) {
        self.note_cached_reads(file);
        let closing = file.take_closing();
        if let Some(writer) = file.writer.get() {
            self.releasing.begin(writer);
            let result = writer
                .close_lazily()
                .await
                .inspect(|()| self.count_flushed());
            if let Err(error) = &result {
                failed("release", error);
                if let Some(closing) = &closing {
                    closing.failed();
                }
            }
            self.record_flush(writer, &result);
            self.releasing.end(file.ino);
            self.changed();
        }
        self.inodes.closed(file.ino);
        self.client.note_close(file.ino);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_ending_a_partial_page_may_be_a_first_part() {
        assert!(is_first_part(3 * PAGE - 10, 10));
        assert!(!is_first_part(3 * PAGE - 10, 9));
        assert!(!is_first_part(3 * PAGE, PAGE), "a whole page");
    }
}
