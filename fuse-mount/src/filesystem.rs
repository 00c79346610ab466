//! FUSE request handlers, which decode the arguments and dispatch to [`State`].

use crate::calls::caller::Requester;
use crate::calls::counters::Call;
use crate::calls::eager;
use crate::calls::requests::Ticket;
use crate::convert::{self, OpenMode};
use crate::directories::dirs::OpenDir;
use crate::open_files::handles::OpenFile;
use crate::ops::coherent_write::Source;
use crate::ops::locks::LockRequest;
use crate::procfs;
use crate::state::{State, name_at};
use boomfs_client::{Client, Ino, KernelCall, Mode, SetAttr};
use bytes::Bytes;
use fuser::{
    CopyFileRangeFlags, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem,
    FopenFlags, Generation, INodeNo, IoctlFlags, KernelConfig, LockOwner, LockType, OpenFlags,
    Owner, RenameFlags, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, RequestId, SecurityContext,
    StatxAttr, StatxMask, Whence, WriteFlags, XattrFlags,
};
use std::ffi::OsStr;
use std::future::Future;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Inode numbers are never reused, so the generation is constant.
const GENERATION: Generation = Generation(0);

/// Replies with the value, or with its length if `size` is 0.
fn reply_xattr(reply: ReplyXattr, value: &[u8], size: u32) {
    match u32::try_from(value.len()) {
        Ok(length) if size == 0 => reply.size(length),
        Ok(length) if length <= size => reply.data(value),
        _ => reply.error(Errno::ERANGE),
    }
}

fn reply_entry(reply: ReplyEntry, state: &State, ttl: Duration, attr: &FileAttr) {
    reply.entry_with_ttls(&ttl, &state.entry_ttl(attr, ttl), attr, GENERATION);
}

pub(crate) struct FuseHandler {
    pub state: Arc<State>,
    pub gate: Arc<crate::kernel::gate::Gate>,
    pub wants_syncfs: bool,
}

impl FuseHandler {
    /// Serves a request on the FUSE thread if it completes without waiting, and on the runtime otherwise.
    fn serve<F: Future<Output = ()> + Send + 'static>(&self, call: Call, work: F) {
        let serving = self.state.running.enter(call);
        // Unboxed, the block below would hold and copy this large future twice.
        let work = boomfs_io::boxed(work);
        let work = boomfs_io::boxed(async move {
            work.await;
            drop(serving);
        });
        eager::spawn(&self.state.runtime, work);
        self.gate.pass();
    }

    fn begin(&self, call: Call, request: &Request, inode: INodeNo) -> Ticket {
        self.state.requests.begin(call, request, inode)
    }

    /// For the requests of a permission check, which are the only ones that can name a substitute.
    fn resolve(&self, number: INodeNo) -> INodeNo {
        INodeNo(self.state.substitutes.resolve(ino(number)).0)
    }

    fn file(&self, handle: FileHandle) -> Result<Arc<OpenFile>, Errno> {
        let file = self.state.files.get(handle.0).ok_or(Errno::EBADF)?;
        // It may have had locks that the journal lacks.
        let is_doubtful = file.is_inherited && self.state.client.journal().was_incomplete();
        let has_failed = is_doubtful || file.has_conflict;
        (!has_failed).then_some(file).ok_or(Errno::EIO)
    }

    /// A directory that an earlier process has opened is opened again.
    fn directory(&self, number: INodeNo, handle: FileHandle) -> Arc<OpenDir> {
        let reopen = || OpenDir::new(ino(number));
        self.state.dirs.get_or_insert(handle.0, reopen)
    }
}

/// On error, replies and returns from the handler.
macro_rules! or_reply {
    ($value:expr, $reply:expr) => {
        match $value {
            Ok(value) => value,
            Err(error) => return $reply.error(error),
        }
    };
}

/// Runs an operation and replies with its result. If the request is abandoned, the `else` arm releases the handles and
/// lookup counts that the kernel never received.
macro_rules! answer {
    ($self:ident, $ticket:ident, $reply:ident, |$state:ident| $work:expr, $value:pat => $done:expr
        $(, else $unused:pat => $discard:expr)?) => {{
        let $state = $self.state.clone();
        $self.serve($ticket.call, async move {
            let mut work = pin!(async {
                $ticket.predecessors().await;
                $state.admit(&$ticket).await?;
                let locks = match $ticket.is_change() {
                    true => $state.locks_of(&$ticket).await?,
                    false => Vec::new(),
                };
                let (id, is_resent) = ($ticket.number(), $ticket.is_resent());
                Client::run_call(KernelCall { id, is_resent, locks }, $work).await
            });
            match $ticket.run(work.as_mut()).await {
                Ok(Ok($value)) => {
                    $state.dentries.flush_log();
                    $done
                }
                Ok(Err(error)) => {
                    $reply.error($state.conclude(&$ticket, error).await);
                    if $ticket.is_resent() {
                        // An earlier process may have opened a file for it.
                        Box::pin($state.release($ticket.number())).await;
                    }
                }
                Err(abandoned) => {
                    $reply.error(abandoned);
                    let _result = procfs::after_reply(work).await;
                    $ticket.outdated().for_each(|ino| $state.distrust_pages(ino));
                    $(if let Ok($unused) = _result {
                        $discard;
                    })?
                }
            }
            if $ticket.is_change() {
                $state.client.journal().replied($ticket.number());
            }
        });
    }};
}

fn is_direct(flags: OpenFlags) -> bool {
    flags.0 & libc::O_DIRECT != 0
}

fn new_mode(mode: fuser::Mode, umask: fuser::Mode) -> Mode {
    Mode {
        bits: mode.bits().into(),
        umask: umask.bits().into(),
    }
}

fn ino(number: INodeNo) -> Ino {
    Ino(number.0)
}

impl Filesystem for FuseHandler {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        crate::kernel::features::request(config, self.wants_syncfs);
        Ok(())
    }

    fn interrupt(&self, _request: &Request, id: RequestId) -> Result<(), Errno> {
        self.state.requests.interrupt(id);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let at = or_reply!(name_at(ino(parent), name), reply);
        let ticket = self.begin(Call::Lookup, request, parent);
        answer!(self, ticket, reply, |state| state.lookup(&ticket, at), (attr, ttl) => reply_entry(reply, &state, ttl, &attr),
            else (attr, _) => state.discard_entry(&attr));
    }

    fn forget(&self, _request: &Request, number: INodeNo, lookups: u64) {
        self.state.forget(ino(number), lookups);
    }

    fn getattr(
        &self,
        request: &Request,
        number: INodeNo,
        _handle: Option<FileHandle>,
        reply: ReplyAttr,
    ) {
        let number = self.resolve(number);
        let ticket = self.begin(Call::Getattr, request, number);
        answer!(self, ticket, reply, |state| state.getattr_for(&ticket, ino(number)), (attr, ttl) => reply.attr(&ttl, &attr));
    }

    fn statx(
        &self,
        request: &Request,
        number: INodeNo,
        _handle: Option<FileHandle>,
        _mask: StatxMask,
        reply: ReplyStatx,
    ) {
        let ticket = self.begin(Call::Getattr, request, number);
        answer!(self, ticket, reply, |state| state.getattr(ino(number)), attr => {
            let mut extended = StatxAttr::from(attr);
            extended.btime = Some(attr.crtime);
            reply.statx(&state.ttl, &extended);
        });
    }

    fn setattr(
        &self,
        request: &Request,
        number: INodeNo,
        wanted: fuser::SetAttr,
        handle: Option<FileHandle>,
        kill_set_id: bool,
        reply: ReplyAttr,
    ) {
        let requester = Requester::of(request);
        let change = SetAttr {
            mode: wanted.mode.map(|mode| mode.bits().into()),
            uid: wanted.uid,
            gid: wanted.gid,
            size: wanted.size,
            atime: wanted.atime.map(convert::set_time),
            mtime: wanted.mtime.map(convert::set_time),
        };
        let by_handle =
            handle.is_some_and(|handle| self.file(handle).is_ok_and(|file| file.opened.write));
        let ticket = self.begin(Call::Setattr, request, number);
        answer!(self, ticket, reply, |state| state.setattr(&ticket, &requester, ino(number), change, by_handle, kill_set_id),
            attr => reply.attr(&state.ttl, &attr));
    }

    fn readlink(&self, request: &Request, number: INodeNo, reply: ReplyData) {
        let ticket = self.begin(Call::Readlink, request, number);
        answer!(self, ticket, reply, |state| state.readlink(ino(number)), target => reply.data(target.as_bytes()));
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: fuser::Mode,
        umask: fuser::Mode,
        rdev: u32,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let at = or_reply!(name_at(ino(parent), name), reply);
        let kind = or_reply!(convert::mknod_kind(kind).ok_or(Errno::EINVAL), reply);
        let requester = Requester::of(request);
        let caller = self
            .state
            .creator(&requester, ino(parent), mode.bits().into());
        let ticket = self.begin(Call::Mknod, request, parent);
        answer!(self, ticket, reply, |state| state.mknod(&ticket, caller, at, kind, new_mode(mode, umask), rdev),
            attr => reply_entry(reply, &state, state.ttl, &attr),
            else attr => state.discard_entry(&attr));
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        umask: fuser::Mode,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let at = or_reply!(name_at(ino(parent), name), reply);
        let caller = self.state.caller_in(&Requester::of(request), &[at.base]);
        let ticket = self.begin(Call::Mkdir, request, parent);
        answer!(self, ticket, reply, |state| state.mkdir(&ticket, caller, at, new_mode(mode, umask)),
            attr => reply_entry(reply, &state, state.ttl, &attr),
            else attr => state.discard_entry(&attr));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let at = or_reply!(name_at(ino(parent), name), reply);
        let caller = self.state.caller_in(&Requester::of(request), &[at.base]);
        let ticket = self.begin(Call::Unlink, request, parent);
        answer!(self, ticket, reply, |state| state.unlink(&ticket, caller, at), () => reply.ok());
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let at = or_reply!(name_at(ino(parent), name), reply);
        let caller = self.state.caller_in(&Requester::of(request), &[at.base]);
        let ticket = self.begin(Call::Rmdir, request, parent);
        answer!(self, ticket, reply, |state| state.rmdir(&ticket, caller, at), () => reply.ok());
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let at = or_reply!(name_at(ino(parent), name), reply);
        let caller = self.state.caller_in(&Requester::of(request), &[at.base]);
        let target = target.as_os_str().as_bytes().to_vec();
        let ticket = self.begin(Call::Symlink, request, parent);
        answer!(self, ticket, reply, |state| state.symlink(&ticket, caller, at, target),
            attr => reply_entry(reply, &state, state.ttl, &attr),
            else attr => state.discard_entry(&attr));
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let whiteout = flags.contains(RenameFlags::RENAME_WHITEOUT);
        let flags = flags - RenameFlags::RENAME_WHITEOUT;
        let how = or_reply!(convert::rename_flags(flags).ok_or(Errno::EINVAL), reply);
        let from = or_reply!(name_at(ino(parent), name), reply);
        let to = or_reply!(name_at(ino(new_parent), new_name), reply);
        let requester = Requester::of(request);
        let caller = self.state.caller_in(&requester, &[from.base, to.base]);
        let ticket = self.begin(Call::Rename, request, parent).and(new_parent);
        answer!(self, ticket, reply, |state| state.rename(&ticket, caller, from, to, how, whiteout), () => reply.ok());
    }

    fn link(
        &self,
        request: &Request,
        number: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let at = or_reply!(name_at(ino(parent), name), reply);
        let caller = self.state.caller_in(&Requester::of(request), &[at.base]);
        let ticket = self.begin(Call::Link, request, parent).and(number);
        answer!(self, ticket, reply, |state| state.link(&ticket, caller, ino(number), at),
            attr => reply_entry(reply, &state, state.ttl, &attr),
            else attr => state.discard_entry(&attr));
    }

    fn open(
        &self,
        request: &Request,
        number: INodeNo,
        flags: OpenFlags,
        kill_set_id: bool,
        reply: ReplyOpen,
    ) {
        let requester = Requester::of(request);
        let ticket = self
            .begin(Call::Open, request, number)
            .truncating(OpenMode::new(flags).truncate);
        answer!(self, ticket, reply, |state| state.open(&ticket, &requester, ino(number), OpenMode::new(flags), kill_set_id),
            (handle, flags) => reply.opened(FileHandle(handle), flags),
            else (handle, _) => state.release(handle).await);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        umask: fuser::Mode,
        flags: OpenFlags,
        _kill_set_id: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let at = or_reply!(name_at(ino(parent), name), reply);
        let requester = Requester::of(request);
        let opened = OpenMode::new(flags);
        let ticket = self.begin(Call::Create, request, parent);
        answer!(self, ticket, reply, |state| state.create(&ticket, &requester, at, new_mode(mode, umask), opened),
            (attr, handle, flags) => reply.created(&state.entry_ttl(&attr, state.ttl), &attr, GENERATION, FileHandle(handle), flags),
            else (attr, handle, _) => state.discard_created(&attr, handle).await);
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: fuser::Mode,
        umask: fuser::Mode,
        flags: OpenFlags,
        _kill_set_id: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let requester = Requester::of(request);
        let caller = self
            .state
            .creator(&requester, ino(parent), mode.bits().into());
        let opened = OpenMode::new(flags);
        let ticket = self.begin(Call::Tmpfile, request, parent);
        answer!(self, ticket, reply, |state| state.tmpfile(&ticket, caller, ino(parent), new_mode(mode, umask), opened),
            (attr, handle, flags) => reply.created(&state.ttl, &attr, GENERATION, FileHandle(handle), flags),
            else (attr, handle, _) => state.discard_created(&attr, handle).await);
    }

    fn read(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let ticket = self
            .begin(Call::Read, request, number)
            .direct(is_direct(flags));
        // Only direct reads have an owner. The flags do not tell, since a file with `O_DIRECT` can be mapped.
        answer!(self, ticket, reply, |state| state.read(&file, offset, size, ticket.thread, lock_owner.is_none()),
            data => reply.data(&data));
    }

    fn write(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let data = Bytes::copy_from_slice(data);
        let requester = Requester::of(request);
        let from_pages = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let set_id = write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID);
        let ticket = self
            .begin(Call::Write, request, number)
            .direct(is_direct(flags));
        // Only direct writes have an owner.
        let source = match lock_owner {
            _ if from_pages => Source::Mapping,
            Some(_) => Source::Direct,
            None => Source::Buffered,
        };
        let range = offset..offset + data.len() as u64;
        answer!(self, ticket, reply, |state| state.write_coherently(&file, range, source, ticket.thread, async {
            state.written_by(&requester, file.ino, Some(set_id)).await?;
            state.write(&file, offset, data, OpenMode::new(flags), requester.thread, from_pages).await
        }),
            written => reply.written(written));
    }

    fn flush(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let ticket = self.begin(Call::Flush, request, number);
        answer!(self, ticket, reply, |state| state.flush(file, handle.0, lock_owner.0), () => reply.ok());
    }

    fn fsync(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        datasync: bool,
        reply: ReplyEmpty,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let ticket = self.begin(Call::Fsync, request, number);
        answer!(self, ticket, reply, |state| state.fsync(&file, datasync), () => reply.ok());
    }

    fn release(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let state = self.state.clone();
        let ticket = self.begin(Call::Release, request, number);
        // The kernel holds back further releases and readahead while too many requests are unanswered. The
        // client limits background closes itself.
        let mut reply = Some(reply);
        state.client.journal().set_handle(handle.0, None);
        let is_deferred = |_: &mut _| self.file(handle).is_ok_and(|f| f.has_deferred_flush());
        if let Some(reply) = reply.take_if(is_deferred) {
            reply.ok();
        }
        self.serve(Call::Release, async move {
            ticket.predecessors().await;
            state.release(handle.0).await;
            if let Some(reply) = reply {
                reply.ok();
            }
        });
    }

    fn opendir(&self, request: &Request, number: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        // opendir(3) and fts(3) pass this flag. Opens for `fsync` or `openat` usually do not.
        let will_list = flags.0 & libc::O_NONBLOCK != 0;
        let requester = Requester::of(request);
        let ticket = self.begin(Call::Open, request, number);
        answer!(self, ticket, reply, |state| state.opendir(&ticket, &requester, ino(number), will_list),
            handle => reply.opened(FileHandle(handle), FopenFlags::empty()),
            else handle => state.dirs.remove(handle));
    }

    fn readdir(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let dir = self.directory(number, handle);
        let ticket = self.begin(Call::Readdir, request, number);
        answer!(self, ticket, reply, |state| state.list(&dir, offset, false), rows => {
            let _ = rows.iter().any(|row| reply.add(INodeNo(row.attr.ino.0), row.offset, row.file_type(), row.name));
            reply.ok();
        });
    }

    fn readdirplus(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let dir = self.directory(number, handle);
        let ticket = self.begin(Call::Readdir, request, number);
        answer!(self, ticket, reply, |state| state.list(&dir, offset, true), rows => {
            for row in rows.iter() {
                let (attr, ttl) = state.present_row(ino(number), &row, rows.fetched).await;
                if reply.add(row.offset, row.name, &ttl, &attr, GENERATION) {
                    state.take_back_row(&row);
                    break;
                }
            }
            state.dentries.flush_log();
            reply.ok();
        });
    }

    fn releasedir(
        &self,
        _request: &Request,
        _number: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.state.dirs.remove(handle.0);
        reply.ok();
    }

    fn fsyncdir(
        &self,
        request: &Request,
        number: INodeNo,
        _handle: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        let ticket = self.begin(Call::Fsyncdir, request, number);
        answer!(self, ticket, reply, |state| state.fsync_names(), () => reply.ok());
    }

    fn syncfs(&self, request: &Request, number: INodeNo, reply: ReplyEmpty) {
        let ticket = self.begin(Call::Fsyncdir, request, number);
        answer!(self, ticket, reply, |state| state.syncfs(), () => reply.ok());
    }

    fn statfs(&self, request: &Request, number: INodeNo, reply: ReplyStatfs) {
        use crate::ops::Space;
        let ticket = self.begin(Call::Statfs, request, number);
        answer!(self, ticket, reply, |state| state.statfs(), space => {
            let name_max = u32::try_from(convert::NAME_MAX).unwrap_or(u32::MAX);
            reply.statfs(space.blocks, space.free, space.free, space.files, space.files_free, Space::UNIT, name_max, Space::UNIT);
        });
    }

    fn fallocate(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let requester = Requester::of(request);
        let ticket = self.begin(Call::Fallocate, request, number);
        answer!(self, ticket, reply, |state| async {
            state.written_by(&requester, file.ino, None).await?;
            state.fallocate(&file, offset, length, mode).await
        }, () => reply.ok());
    }

    fn lseek(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let ticket = self.begin(Call::Lseek, request, number);
        answer!(self, ticket, reply, |state| state.lseek(&file, offset, whence), at => reply.offset(at));
    }

    fn getlk(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let wanted_lock = or_reply!(LockRequest::new(start, end, kind), reply);
        let ticket = self.begin(Call::Getlk, request, number);
        answer!(self, ticket, reply, |state| state.conflicting_lock(&file, lock_owner.0, wanted_lock), (lock, kind, pid) =>
            reply.locked(lock.first, lock.last, kind, pid));
    }

    fn setlk(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let wanted_lock = or_reply!(LockRequest::new(start, end, kind), reply);
        let by = boomfs_client::LockOwner {
            owner: lock_owner.0,
            pid,
        };
        let ticket = self.begin(Call::Setlk, request, number);
        answer!(self, ticket, reply, |state| state.set_lock(&file, handle.0, by, wanted_lock, sleep.then_some(&ticket)),
            () => reply.ok());
    }

    fn flock(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        _lock_owner: LockOwner,
        kind: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let file = or_reply!(self.file(handle), reply);
        let wanted_lock = or_reply!(LockRequest::flock(kind), reply);
        let by = boomfs_client::LockOwner {
            owner: handle.0,
            pid,
        };
        let ticket = self.begin(Call::Setlk, request, number);
        answer!(self, ticket, reply, |state| state.set_lock(&file, handle.0, by, wanted_lock, sleep.then_some(&ticket)),
            () => reply.ok());
    }

    fn setxattr(
        &self,
        request: &Request,
        number: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        // Not every kernel sends this, so `prepare_acl` decides.
        _kill_set_gid: bool,
        reply: ReplyEmpty,
    ) {
        let there = match flags {
            XattrFlags::XATTR_CREATE => Some(false),
            XattrFlags::XATTR_REPLACE => Some(true),
            _ => None,
        };
        let requester = Requester::of(request);
        let (name, value) = (name.as_bytes().to_vec(), value.to_vec());
        let ticket = self.begin(Call::Setxattr, request, number);
        answer!(self, ticket, reply, |state| async {
            state.check_change(&ticket, ino(number), false).await?;
            state.setxattr(&requester, ino(number), &name, &value, there).await
        }, () => reply.ok());
    }

    fn getxattr(
        &self,
        request: &Request,
        number: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        if name == crate::calls::stats::NAME {
            // Statistics must not wait for the requests that they report as stuck.
            let _serving = self.state.running.enter(Call::Getxattr);
            return reply_xattr(reply, &self.state.stats(), size);
        }
        let (name, number) = (name.as_bytes().to_vec(), self.resolve(number));
        let ticket = self.begin(Call::Getxattr, request, number);
        answer!(self, ticket, reply, |state| state.getxattr(ino(number), &name), value => reply_xattr(reply, &value, size));
    }

    fn listxattr(&self, request: &Request, number: INodeNo, size: u32, reply: ReplyXattr) {
        let requester = Requester::of(request);
        let ticket = self.begin(Call::Listxattr, request, number);
        answer!(self, ticket, reply, |state| state.listxattr(&requester, ino(number)), names => reply_xattr(reply, &names, size));
    }

    fn removexattr(&self, request: &Request, number: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let requester = Requester::of(request);
        let name = name.as_bytes().to_vec();
        let ticket = self.begin(Call::Removexattr, request, number);
        answer!(self, ticket, reply, |state| async {
            state.check_change(&ticket, ino(number), false).await?;
            state.removexattr(&requester, ino(number), &name).await
        }, () => reply.ok());
    }

    fn copy_file_range(
        &self,
        request: &Request,
        source: INodeNo,
        from_handle: FileHandle,
        from_offset: u64,
        number: INodeNo,
        to_handle: FileHandle,
        to_offset: u64,
        length: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        let from = or_reply!(self.file(from_handle), reply);
        let to = or_reply!(self.file(to_handle), reply);
        let requester = Requester::of(request);
        let ticket = self.begin(Call::CopyFileRange, request, number).and(source);
        answer!(self, ticket, reply, |state| async {
            state.written_by(&requester, to.ino, None).await?;
            state.copy_range(&from, from_offset, &to, to_offset, length).await
        }, copied => reply.copied(copied));
    }

    fn ioctl(
        &self,
        _request: &Request,
        _number: INodeNo,
        _handle: FileHandle,
        _flags: IoctlFlags,
        _command: u32,
        _data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        // The conventional errno for an unsupported ioctl.
        reply.error(Errno::ENOTTY);
    }
}
