//! The client: one session, its namespace operations and its open files.

mod rename;

use crate::bundles::Bundles;
use crate::closing::Closings;
use crate::files::{Files, Slot};
use crate::layout::check_range;
use crate::link::Link;
use crate::locks::{self, Locks};
use crate::pool::{Pool, nanos};
use crate::retry::Deadline;
use crate::writeback::{Writeback, flush_many};
use crate::writer::{done, turn};
use crate::{Error, FileReader, FileWriter, Turn, describe, limits};
use boomfs_io::{Boxed, Io};
use boomfs_wire::{
    Answer, At, Attr, Caller, ClusterId, Entry, Ino, Kind, Mode, Name, Op, ReadOp, SessionId,
    SetTime, StatFs,
};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Where the NameNodes are and how long a call may take.
#[derive(Clone, Debug)]
pub struct Config {
    /// `host:port` of NameNodes; all are asked at once which of them leads, and who they name is asked too.
    pub namenodes: Vec<String>,
    /// Name of the session for people: host, process, purpose.
    pub name: String,
    /// How long one call may take before it fails with ETIMEDOUT.
    pub deadline: Duration,
    /// An observer takes answers from a NameNode that does not lead, too, from what that one has applied.
    pub stale: bool,
    /// Blocks come and go in clear, where the DataNodes allow it.
    pub clear_data: bool,
}

impl Config {
    /// A configuration with the default deadline, 30 s.
    pub fn new(namenodes: Vec<String>, name: impl Into<String>) -> Self {
        Config {
            namenodes,
            name: name.into(),
            deadline: limits::CALL_DEADLINE,
            stale: false,
            clear_data: false,
        }
    }
}

/// What [`Client::create`] makes.
#[derive(Clone, Debug)]
pub struct CreateFile {
    /// What to make: a file, pipe, socket or device node.
    pub kind: Kind,
    /// Permission bits.
    pub mode: Mode,
    /// Device number.
    pub rdev: u64,
    /// An existing name is an error.
    pub exclusive: bool,
    /// Take the write lease with it; [`Client::open_write`] adopts it.
    pub lease: bool,
    /// Block size in bytes, or 0 for the cluster's default.
    pub block_size: u64,
    /// Wanted replicas, or 0 for the cluster's default.
    pub replication: u32,
}

impl CreateFile {
    /// A regular file with the cluster's defaults.
    pub fn file(mode: impl Into<Mode>) -> CreateFile {
        CreateFile {
            kind: Kind::File,
            mode: mode.into(),
            rdev: 0,
            exclusive: false,
            lease: false,
            block_size: 0,
            replication: 0,
        }
    }
}

/// What [`Client::setattr`] changes; `None` leaves it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SetAttr {
    /// New mode bits.
    pub mode: Option<u32>,
    /// New owner.
    pub uid: Option<u32>,
    /// New group.
    pub gid: Option<u32>,
    /// New length, bytes.
    pub size: Option<u64>,
    /// New access time.
    pub atime: Option<SetTime>,
    /// New modification time.
    pub mtime: Option<SetTime>,
}

/// One session with the NameNode. Clones share it.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

/// What a client and its open files share.
pub(crate) struct Inner {
    pub io: Io,
    pub config: Config,
    pub link: Arc<Link>,
    pub pool: Pool,
    pub bundles: Bundles,
    pub files: Files,
    pub writeback: Writeback,
    /// Files that are being closed behind their `close`.
    pub closing: Closings,
    pub locks: Locks,
    /// Held by who returns what is lent to this client.
    pub returning: tokio::sync::Mutex<()>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.link.stop();
    }
}

/// An answer of another kind than the question has.
pub(crate) fn unexpected(what: &str, answer: &Answer) -> Error {
    Error::Protocol {
        what: what.to_owned(),
        who: "the NameNode".to_owned(),
        got: describe::kind_of(answer).to_owned(),
    }
}

/// An answer that has to be attributes.
pub(crate) fn attr_of(what: &'static str, answer: Answer) -> Result<Attr, Error> {
    match answer {
        Answer::Attr(attr) => Ok(attr),
        other => Err(unexpected(what, &other)),
    }
}

impl SetAttr {
    /// Only a new length, bytes.
    pub fn size(size: u64) -> SetAttr {
        SetAttr {
            size: Some(size),
            ..SetAttr::default()
        }
    }

    /// The command that does it.
    pub(crate) fn op(&self, at: At) -> Op {
        let SetAttr {
            mode,
            uid,
            gid,
            size,
            atime,
            mtime,
        } = self.clone();
        Op::SetAttr {
            at,
            mode,
            uid,
            gid,
            size,
            atime,
            mtime,
        }
    }
}

/// Looks after the writers of a client until it is gone.
async fn tend(inner: Weak<Inner>, io: Io) {
    loop {
        io.sleep(limits::TEND_INTERVAL).await;
        let Some(inner) = inner.upgrade() else { return };
        for (_, shared) in inner.files.writers() {
            shared.close_idle_pipelines();
        }
        inner.schedule_writeback();
        inner.pool.expire_idle();
        inner.files.prune();
        tokio::spawn(locks::tend(Arc::clone(&inner)));
        let now_ns = inner.io.mono_ns();
        let again_ns = now_ns + nanos(limits::UNSYNCED_AGAIN);
        let due = inner.files.closed().due(now_ns, again_ns);
        if !due.is_empty() {
            tokio::spawn(async move { inner.forget_synced(due).await });
        }
    }
}

impl Inner {
    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(&self.io, self.config.deadline)
    }
}

impl Client {
    /// Opens a new session.
    ///
    /// # Errors
    /// ETIMEDOUT naming who could not be reached; a refusal as the NameNode gave it.
    pub async fn connect(io: Io, config: Config) -> Result<Client, Error> {
        Client::start(io, config, false).await
    }

    /// Connects without a session: questions, queries and status only.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn observer(io: Io, config: Config) -> Result<Client, Error> {
        Client::start(io, config, true).await
    }

    fn start(io: Io, config: Config, observer: bool) -> Boxed<'static, Result<Client, Error>> {
        Box::pin(Client::begin(io, config, observer))
    }

    async fn begin(io: Io, config: Config, observer: bool) -> Result<Client, Error> {
        let link = Link::start(io.clone(), config.clone(), observer).await?;
        let pool = match config.clear_data {
            true => Pool::new(io.in_clear()),
            false => Pool::new(io.clone()),
        };
        let inner = Arc::new(Inner {
            io: io.clone(),
            config,
            link,
            pool,
            bundles: Bundles::default(),
            files: Files::default(),
            writeback: Writeback::default(),
            closing: Closings::default(),
            locks: Locks::default(),
            returning: tokio::sync::Mutex::default(),
        });
        tokio::spawn(tend(Arc::downgrade(&inner), io));
        let link = Arc::clone(&inner.link);
        tokio::spawn(turn::give_back_called(Arc::downgrade(&inner), link));
        Ok(Client { inner })
    }

    /// The session; 0 for an observer. After a session is lost, the one that followed it.
    pub fn session(&self) -> SessionId {
        self.inner.link.session()
    }

    /// The cluster.
    pub fn cluster(&self) -> ClusterId {
        self.inner.link.cluster()
    }

    /// Default block size of the cluster, bytes.
    pub fn block_size(&self) -> u64 {
        self.inner.link.block_size()
    }

    /// Default replication of the cluster.
    pub fn replication(&self) -> u32 {
        self.inner.link.replication()
    }

    /// Flushes and closes all writers, and ends the session.
    ///
    /// # Errors
    /// The first failure of a writer or of the NameNode; the client is closed all the same.
    pub async fn close(&self) -> Result<(), Error> {
        let mut result = self.on_all_writers(FileWriter::end).await;
        if self.session() != SessionId(0) {
            result = result.and(self.end_session().await);
        }
        self.inner.link.stop();
        result
    }

    fn on_all_writers(
        &self,
        flush: fn(&FileWriter) -> Boxed<'static, Result<(), Error>>,
    ) -> Boxed<'static, Result<(), Error>> {
        let writers = self.inner.files.writers().into_iter();
        let writers = writers.map(|(slot, shared)| FileWriter::of(&shared, slot));
        Box::pin(flush_many(writers.collect(), flush))
    }

    async fn end_session(&self) -> Result<(), Error> {
        self.inner.link.closes();
        match self.command(&Caller::CHECKED, Op::CloseSession).await {
            // The answer is gone if a leader ended it and died: to the next one the session is unknown.
            Ok(_) | Err(Error::SessionLost { .. }) => Ok(()),
            Err(why) => Err(why),
        }
    }

    /// Runs a command: exactly once, also over reconnects and restarts of the NameNode. When it fails with
    /// ETIMEDOUT or because the session was lost, it may or may not have been run.
    ///
    /// # Errors
    /// What the NameNode answered, ETIMEDOUT, or the loss of the session.
    pub async fn command(&self, caller: &Caller, op: Op) -> Result<Answer, Error> {
        self.inner.link.command(caller, op, None).await
    }

    /// Asks a question.
    ///
    /// # Errors
    /// What the NameNode answered, or ETIMEDOUT.
    pub async fn read(&self, caller: &Caller, op: ReadOp) -> Result<Answer, Error> {
        self.inner.link.read(caller, op).await
    }

    /// Attributes of a place. A file that this client writes has the size and mtime its writer knows.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn lookup(&self, caller: &Caller, at: &At, follow: bool) -> Result<Attr, Error> {
        let op = ReadOp::Lookup {
            at: at.clone(),
            follow,
        };
        let ask = async || {
            let recalled = self.inner.files.recalled();
            let attr = attr_of("look up", self.read(caller, op.clone()).await?)?;
            Ok::<_, Error>((self.inner.files.recalled() == recalled, attr))
        };
        let (fresh, mut attr) = ask().await?;
        if !fresh {
            // What a writer knew better is with the NameNode since its lease went back: perhaps behind this answer.
            (_, attr) = ask().await?;
        }
        Ok(self.patched(attr))
    }

    /// Attributes of an inode; as [`Client::lookup`] of an empty path.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn getattr(&self, caller: &Caller, ino: Ino) -> Result<Attr, Error> {
        self.lookup(
            caller,
            &At {
                base: ino,
                path: Vec::new(),
            },
            false,
        )
        .await
    }

    /// Makes a directory.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn mkdir(
        &self,
        caller: &Caller,
        at: &At,
        mode: impl Into<Mode>,
    ) -> Result<Attr, Error> {
        let op = Op::Mkdir {
            at: at.clone(),
            mode: mode.into(),
            ino: Ino(0),
            lend: false,
        };
        attr_of("mkdir", self.command(caller, op).await?)
    }

    /// Makes a file, pipe, socket or device node.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn create(&self, caller: &Caller, at: &At, file: CreateFile) -> Result<Attr, Error> {
        let CreateFile {
            kind,
            mode,
            rdev,
            exclusive,
            lease,
            block_size,
            replication,
        } = file;
        let at = at.clone();
        let op = Op::Create {
            at,
            kind,
            mode,
            rdev,
            exclusive,
            lease,
            block_size,
            replication,
            ino: Ino(0),
            block: false,
        };
        let attr = attr_of("create", self.command(caller, op).await?)?;
        Ok(self.patched(attr))
    }

    /// Makes a file without a name, and takes its write lease; [`Client::open_write`] adopts it. It goes when nobody has it
    /// open, unless [`Client::link`] gives it a name.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn tmpfile(&self, caller: &Caller, dir: Ino, mode: Mode) -> Result<Attr, Error> {
        let op = Op::TmpFile { dir, mode };
        attr_of("make a nameless file", self.command(caller, op).await?)
    }

    /// Makes a symbolic link.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn symlink(&self, caller: &Caller, at: &At, target: &[u8]) -> Result<Attr, Error> {
        let op = Op::Symlink {
            at: at.clone(),
            target: target.to_vec(),
            ino: Ino(0),
        };
        attr_of("symlink", self.command(caller, op).await?)
    }

    /// Gives an inode another name.
    ///
    /// # Errors
    /// As [`Client::command`], and what [`FileWriter::flush`] gives.
    pub async fn link(&self, caller: &Caller, ino: Ino, at: &At) -> Result<Attr, Error> {
        self.bring_closed(ino, at.base).await?;
        let op = Op::Link {
            ino,
            at: at.clone(),
        };
        let attr = attr_of("link", self.command(caller, op).await?)?;
        Ok(self.patched(attr))
    }

    /// Removes a name that is no directory; answers the inode as it is now (`nlink` 0 when that was the last name).
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn unlink(&self, caller: &Caller, at: &At) -> Result<Attr, Error> {
        let attr = attr_of(
            "unlink",
            self.command(caller, Op::Unlink { at: at.clone() }).await?,
        )?;
        Ok(self.patched(attr))
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn rmdir(&self, caller: &Caller, at: &At) -> Result<(), Error> {
        done(
            "rmdir",
            &self.command(caller, Op::Rmdir { at: at.clone() }).await?,
        )
    }

    /// Changes attributes. When this client writes the file, its bytes are flushed first, so that a time that is set
    /// here stays.
    ///
    /// # Errors
    /// As [`Client::command`], and what [`FileWriter::flush`] gives.
    pub async fn setattr(&self, caller: &Caller, at: &At, set: SetAttr) -> Result<Attr, Error> {
        if let Some(size) = set.size {
            check_range("truncate", at.base, size, 0)?;
        }
        let files = &self.inner.files;
        let ino = if at.path.is_empty() {
            Some(at.base)
        } else if files.writing() == 0 {
            None
        } else {
            Some(self.lookup(caller, at, true).await?.ino)
        };
        let Some(ino) = ino else {
            return self.set_unwritten(caller, at, &set).await;
        };
        let slot = files.slot(ino);
        let attr = self.set_in(caller, at, set, &slot).await?;
        Ok(self.patched(attr))
    }

    /// Attributes of a file that this client may be writing.
    async fn set_in(
        &self,
        caller: &Caller,
        at: &At,
        set: SetAttr,
        slot: &Arc<Slot>,
    ) -> Result<Attr, Error> {
        let inner = &self.inner;
        let deadline = Deadline::after(&inner.io, inner.config.deadline);
        loop {
            if let Some(shared) = slot.current().filter(|shared| shared.has_lease()) {
                let attr = turn::set_attr(shared, caller.clone(), set.clone()).await?;
                if let Some(attr) = attr {
                    return Ok(attr);
                }
            }
            if set.size.is_none() {
                return self.set_unwritten(caller, at, &set).await;
            }
            // No write of this client begins before the length is changed: its writer would not know of that.
            let door = turn::door(inner, slot, deadline).await?;
            if slot.current().is_none_or(|shared| !shared.has_lease()) {
                return self.set_unwritten(caller, at, &set).await;
            }
            drop(door);
        }
    }

    async fn set_unwritten(&self, caller: &Caller, at: &At, set: &SetAttr) -> Result<Attr, Error> {
        let op = set.op(at.clone());
        let attr = attr_of("set attributes", self.command(caller, op).await?)?;
        if let Some(size) = set.size {
            self.inner.files.resized(attr.ino, size);
        }
        Ok(attr)
    }

    /// A page of a directory after a cookie (0: the start): its parent, the names, and whether no more follow.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn readdir(
        &self,
        caller: &Caller,
        ino: Ino,
        after: u64,
        limit: u32,
    ) -> Result<(Ino, Vec<Entry>, bool), Error> {
        match self
            .read(caller, ReadOp::ReadDir { ino, after, limit })
            .await?
        {
            Answer::Entries {
                parent,
                mut entries,
                end,
            } => {
                for entry in &mut entries {
                    self.inner
                        .files
                        .observed(entry.attr.ino, entry.attr.contents);
                    self.lay_over(&mut entry.attr);
                }
                Ok((parent, entries, end))
            }
            other => Err(unexpected("read directory", &other)),
        }
    }

    /// The cookie at which a listing that starts now can stop: entries from there on are created later.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn next_cookie(&self, caller: &Caller, ino: Ino) -> Result<u64, Error> {
        match self.read(caller, ReadOp::NextCookie { ino }).await? {
            Answer::Cookie(cookie) => Ok(cookie),
            other => Err(unexpected("read directory", &other)),
        }
    }

    /// A symlink's target.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn readlink(&self, caller: &Caller, ino: Ino) -> Result<Name, Error> {
        match self.read(caller, ReadOp::ReadLink { ino }).await? {
            Answer::Target(target) => Ok(target),
            other => Err(unexpected("read link", &other)),
        }
    }

    /// Space and counts.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn statfs(&self) -> Result<StatFs, Error> {
        match self.read(&Caller::CHECKED, ReadOp::StatFs).await? {
            Answer::StatFs(statfs) => Ok(statfs),
            other => Err(unexpected("statfs", &other)),
        }
    }

    /// Another client may have changed a file: where its bytes are is asked anew.
    pub fn forget_places(&self, ino: Ino) {
        self.inner.files.changed(ino);
    }

    /// Opens a file for reading. No message; permissions are the caller's business. Where its bytes are it shares with those
    /// that this client has open already: see [`Client::forget_places`].
    ///
    /// # Errors
    /// None now; reading gives them.
    pub async fn open_read(&self, ino: Ino) -> Result<FileReader, Error> {
        Ok(FileReader::new(&self.inner, ino))
    }

    /// Opens a file for writing: takes its lease, or one that [`Client::create`] took, or shares this client's writer when
    /// there is one. A client that has the lease is called back for it, and this one waits until it has brought what it
    /// wrote.
    ///
    /// # Errors
    /// EBUSY when another session holds the lease and keeps it; as [`Client::command`].
    pub async fn open_write(&self, caller: &Caller, ino: Ino) -> Result<FileWriter, Error> {
        let writer = FileWriter::open(&self.inner, caller, ino);
        match writer.begin().await {
            Ok(()) => Ok(writer),
            Err(error) => {
                // It says the same, or nothing.
                let _ = writer.close().await;
                Err(error)
            }
        }
    }

    pub(crate) fn patched(&self, mut attr: Attr) -> Attr {
        self.inner.files.observed(attr.ino, attr.contents);
        self.lay_over(&mut attr);
        attr
    }

    /// Lays what this client's writer of a file knows better than the NameNode over its attributes. Gives the turn that
    /// this client has at writing it, if it has one.
    pub fn lay_over(&self, attr: &mut Attr) -> Option<Turn> {
        let shared = self.inner.files.knows(attr.ino)?;
        shared.lay_over(attr);
        Some(shared.turn())
    }

    /// The turn that this client has at writing a file, if it has one.
    pub fn turn(&self, ino: Ino) -> Option<Turn> {
        Some(self.inner.files.knows(ino)?.turn())
    }

    /// The writer of a file, if this client is writing it; it is no open of its own.
    pub fn writer(&self, ino: Ino) -> Option<FileWriter> {
        let (slot, shared) = self.inner.files.writer(ino)?;
        Some(FileWriter::of(&shared, slot))
    }

    /// Brings the bytes of a file that this client wrote, also through a writer that is closed by now, to the disk of
    /// every replica. Nothing to do, no message.
    ///
    /// # Errors
    /// As [`FileWriter::fsync`] and [`Client::open_write`]. If something that was written was lost, it fails until nobody
    /// has the file open, or until those that wrote it are closed and somebody opens it for writing.
    pub async fn sync_file(&self, caller: &Caller, ino: Ino) -> Result<(), Error> {
        let slot = self.inner.files.slot(ino);
        // What had arrived before its session ended can be synced without it.
        turn::forget_lost(&slot);
        if let Some(writer) = self.writer(ino) {
            return writer.fsync().await;
        }
        // Bytes that were lost are not among those that are left.
        slot.check()?;
        if self.inner.sync_left(ino).await {
            return Ok(());
        }
        let writer = self.open_write(caller, ino).await?;
        let synced = writer.fsync().await;
        synced.and(writer.close().await)
    }

    /// Flushes and syncs all writers (syncfs).
    ///
    /// # Errors
    /// The first failure.
    pub async fn sync_all(&self) -> Result<(), Error> {
        let mut result = self.on_all_writers(FileWriter::fsync).await;
        let closed = self.inner.files.closed().all();
        for ino in self.inner.sync_closed(closed).await {
            result = result.and(self.sync_file(&Caller::CHECKED, ino).await);
        }
        result
    }

    /// Counts an open of an inode, so that it survives losing its last name.
    pub fn note_open(&self, ino: Ino) {
        self.inner.link.note_open(ino);
    }

    /// Takes back one [`Client::note_open`].
    pub fn note_close(&self, ino: Ino) {
        self.inner.link.note_close(ino);
    }
}
