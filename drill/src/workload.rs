//! Clients that run random operations and record their history.

use crate::append_log::{Appender, Log};
use crate::history::{Operation, Recorder};
use crate::model::{Answer, Op};
use anyhow::{Result, bail};
use boomfs_client::{At, Caller, Client, Config, CreateFile, Error, Ino, errno};
use boomfs_io::Io;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Timeout for one client operation. It exceeds the recovery timeout.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);
/// Clients switch to new directories at this interval, which keeps each history short enough to check.
const EPOCH: Duration = Duration::from_secs(5);
const DIRECTORIES: u64 = 4;
const NAMES: u64 = 4;
/// Entries per readdir request.
const PAGE: u32 = 64;

/// An operation in one of the directories.
pub type InDirectory = Operation<(String, Op), Answer>;

/// State shared by all clients.
pub struct Shared {
    /// Clock, randomness and network access.
    pub io: Io,
    /// When the drill began, monotonic clock, ns.
    pub began_ns: u64,
    /// The operation history.
    pub recorder: Recorder<(String, Op), Answer>,
    /// Set to stop the clients.
    pub stop: AtomicBool,
    /// The number of unexpected errors.
    pub errors: AtomicU64,
    /// The number of files written and verified.
    pub files: AtomicU64,
    /// The total size of those files.
    pub bytes: AtomicU64,
    /// Pause between two operations of one client.
    pub pause: Duration,
    /// Whether to write file data, which requires DataNodes.
    pub data: bool,
    /// The drill's working directory.
    pub ground: Ino,
    /// The file that all clients append to.
    pub log: Log,
}

impl Shared {
    /// Creates the state and starts the drill's clock.
    pub fn new(io: Io, pause: Duration, data: bool, ground: Ino) -> Shared {
        Shared {
            began_ns: io.mono_ns(),
            io,
            recorder: Recorder::default(),
            stop: AtomicBool::new(false),
            errors: AtomicU64::new(0),
            files: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            pause,
            data,
            ground,
            log: Log::default(),
        }
    }

    /// Time since the drill began, ns.
    pub fn now(&self) -> u64 {
        self.io.mono_ns().saturating_sub(self.began_ns)
    }
}

struct Worker {
    shared: Arc<Shared>,
    client: Client,
    number: u64,
    caller: Caller,
    /// Directory inodes by name.
    known: BTreeMap<String, Ino>,
    /// The inode, content seed and length of each file written.
    written: Vec<(Ino, u64, usize)>,
    appender: Appender,
    /// Whether the client uses directory delegations, as a mount does.
    delegates: bool,
}

/// A client's mix of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpMix {
    /// Reads and modifies directories, and writes files.
    Changes,
    /// Only reads. No write redirects this client to a new leader, so it exposes stale reads.
    Reads,
}

/// Runs one client until the drill stops.
///
/// # Errors
/// The client cannot connect, or reads data that differs from what it wrote.
pub async fn work(
    shared: Arc<Shared>,
    namenodes: Vec<String>,
    number: u64,
    mix: OpMix,
) -> Result<()> {
    let config = Config {
        deadline: OPERATION_TIMEOUT,
        ..Config::new(namenodes, format!("drill {number}"))
    };
    let client = Client::connect(shared.io.clone(), config).await?;
    let delegates = number.is_multiple_of(2);
    if delegates {
        client.delegate_new();
    }
    let mut worker = Worker::new(shared.clone(), client, number, delegates);
    let mut turn = 0_u64;
    while !shared.stop.load(Ordering::Relaxed) {
        worker.operation(mix).await;
        turn += 1;
        if mix == OpMix::Changes && shared.data && turn.is_multiple_of(50) {
            worker.file(turn).await?;
        }
        if mix == OpMix::Changes && shared.data && turn.is_multiple_of(10) {
            worker.append().await;
        }
        shared.io.sleep(shared.pause).await;
    }
    worker.appender.close().await;
    worker.read_all().await?;
    // If this fails, the session expires.
    let _ = worker.client.close().await;
    Ok(())
}

/// Adds a final listing of every directory to the history.
///
/// # Errors
/// The cluster cannot be reached.
pub async fn list_all(shared: &Arc<Shared>, namenodes: Vec<String>, all: &[String]) -> Result<()> {
    let client = Client::connect(shared.io.clone(), Config::new(namenodes, "drill end")).await?;
    let mut worker = Worker::new(shared.clone(), client, u64::MAX, false);
    for directory in all {
        worker
            .record(OpMix::Reads, directory.clone(), Op::List)
            .await;
    }
    let _ = worker.client.close().await;
    Ok(())
}

/// Deterministic pseudorandom bytes.
pub fn pattern(seed: u64, len: usize) -> Bytes {
    boomfs_io::pattern(seed, len)
}

impl Worker {
    fn new(shared: Arc<Shared>, client: Client, number: u64, delegates: bool) -> Worker {
        Worker {
            shared,
            client,
            number,
            caller: Caller::default(),
            known: BTreeMap::new(),
            written: Vec::new(),
            appender: Appender::default(),
            delegates,
        }
    }

    fn at(&self, path: &[&str]) -> At {
        At {
            base: self.shared.ground,
            path: path.iter().map(|name| name.as_bytes().to_vec()).collect(),
        }
    }

    /// Addresses a name by parent inode when using delegations, as a mount does, and by path otherwise.
    fn within(&self, directory: &str, name: &str) -> At {
        match self.known.get(directory) {
            Some(ino) if self.delegates => At {
                base: *ino,
                path: vec![name.as_bytes().to_vec()],
            },
            _ => self.at(&[directory, name]),
        }
    }

    fn draw(&self, below: u64) -> u64 {
        self.shared.io.random_u64() % below.max(1)
    }

    /// Runs a random operation in a directory of the current epoch.
    async fn operation(&mut self, mix: OpMix) {
        let epoch = Duration::from_nanos(self.shared.now()).as_secs() / EPOCH.as_secs();
        let directory = format!("d{epoch}.{}", self.draw(DIRECTORIES));
        let name = |n: u64| format!("f{n}");
        let (one, other) = (name(self.draw(NAMES)), name(self.draw(NAMES)));
        let which = match mix {
            OpMix::Changes => self.draw(10),
            OpMix::Reads => 7 + self.draw(3),
        };
        let op = match which {
            0..4 => Op::Create(one),
            4 | 5 => Op::Unlink(one),
            6 if one != other => Op::Rename(one, other),
            6 | 7 => Op::Lookup(one),
            8 => Op::Lookup(other),
            _ => Op::List,
        };
        self.record(mix, directory, op).await;
    }

    async fn record(&mut self, mix: OpMix, directory: String, op: Op) {
        if !self.known.contains_key(&directory) {
            match self.enter(&directory, mix).await {
                Ok(ino) => self.known.insert(directory.clone(), ino),
                // No client has created the directory yet.
                Err(e) if mix == OpMix::Reads && e.errno() == errno::ENOENT => return,
                Err(e) => return self.failed(&directory, &e),
            };
        }
        let begun_ns = self.shared.now();
        let outcome = self.act(&directory, &op).await;
        let ended_ns = self.shared.now();
        let answer = match outcome {
            Ok(answer) => Some(answer),
            Err(e) => {
                self.failed(&directory, &e);
                None
            }
        };
        self.shared.recorder.add(Operation {
            process: self.number,
            op: (directory, op),
            begun_ns,
            ended: answer.map(|answer| (ended_ns, answer)),
        });
    }

    fn failed(&self, directory: &str, e: &Error) {
        self.shared.errors.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(
            "client {}: an operation on {directory} failed: {e}",
            self.number
        );
    }

    async fn enter(&self, directory: &str, mix: OpMix) -> Result<Ino, Error> {
        let place = self.at(&[directory]);
        if mix == OpMix::Reads {
            let found = self.client.lookup(&self.caller, &place, false).await?;
            return Ok(found.ino);
        }
        match self.client.mkdir(&self.caller, &place, 0o755).await {
            Ok(attr) => Ok(attr.ino),
            Err(e) if e.errno() == errno::EEXIST => {
                let found = self.client.lookup(&self.caller, &place, false).await?;
                Ok(found.ino)
            }
            Err(e) => Err(e),
        }
    }

    async fn act(&self, directory: &str, op: &Op) -> Result<Answer, Error> {
        let (client, caller) = (&self.client, &self.caller);
        let answer = match op {
            Op::Create(name) => {
                let file = CreateFile {
                    exclusive: true,
                    ..CreateFile::file(0o644)
                };
                let made = client
                    .create(caller, &self.within(directory, name), file)
                    .await;
                made.map(|attr| Answer::File(attr.ino.0))
            }
            Op::Unlink(name) => {
                let gone = client.unlink(caller, &self.within(directory, name)).await;
                gone.map(|_| Answer::Done)
            }
            Op::Rename(from, to) => {
                let (from, to) = (self.within(directory, from), self.within(directory, to));
                let moved = client.rename(caller, &from, &to, false, false).await;
                moved.map(|attr| Answer::File(attr.ino.0))
            }
            Op::Lookup(name) => {
                let found = client
                    .lookup(caller, &self.within(directory, name), false)
                    .await;
                found.map(|attr| Answer::File(attr.ino.0))
            }
            Op::List => {
                let ino = self.known.get(directory).copied().unwrap_or_default();
                let page = client.readdir(caller, ino, 0, PAGE).await;
                page.map(|(_, entries, _)| {
                    let names = entries.into_iter().map(|entry| {
                        let name = String::from_utf8_lossy(&entry.name).into_owned();
                        (name, entry.attr.ino.0)
                    });
                    Answer::Names(names.collect())
                })
            }
        };
        match answer {
            Err(e) if e.errno() == errno::EEXIST => Ok(Answer::Exists),
            Err(e) if e.errno() == errno::ENOENT => Ok(Answer::Missing),
            other => other,
        }
    }

    async fn append(&mut self) {
        let Shared { log, ground, .. } = &*self.shared;
        let appended = self
            .appender
            .append(log, &self.client, self.number, *ground);
        if let Err(e) = appended.await {
            self.failed("the shared append log", &e);
        }
    }

    /// Writes a new file and verifies a random earlier one.
    async fn file(&mut self, turn: u64) -> Result<()> {
        let seed = self.number << 32 | turn;
        let len = usize::try_from(1_000 + self.draw(200_000)).unwrap_or(1_000);
        let name = format!("data.{}.{turn}", self.number);
        let file = CreateFile {
            exclusive: true,
            ..CreateFile::file(0o644)
        };
        let written = async {
            let made = self
                .client
                .create(&self.caller, &self.at(&[&name]), file)
                .await?;
            let writer = self.client.open_write(&self.caller, made.ino).await?;
            writer.write_at(0, pattern(seed, len)).await?;
            writer.fsync().await?;
            writer.close().await?;
            Ok::<_, Error>(made.ino)
        };
        match written.await {
            Ok(ino) => {
                self.written.push((ino, seed, len));
                self.shared.files.fetch_add(1, Ordering::Relaxed);
                self.shared.bytes.fetch_add(len as u64, Ordering::Relaxed);
            }
            Err(e) => self.failed(&name, &e),
        }
        let which = self.draw(self.written.len() as u64);
        match usize::try_from(which)
            .ok()
            .and_then(|n| self.written.get(n))
        {
            Some((ino, seed, len)) => self.read(*ino, *seed, *len).await,
            None => Ok(()),
        }
    }

    async fn read_all(&mut self) -> Result<()> {
        for (ino, seed, len) in &self.written {
            self.read(*ino, *seed, *len).await?;
        }
        Ok(())
    }

    async fn read(&self, ino: Ino, seed: u64, len: usize) -> Result<()> {
        let read = async {
            let reader = self.client.open_read(ino).await?;
            let mut got = Vec::with_capacity(len);
            loop {
                let piece = reader.read_at(got.len() as u64, 1 << 20).await?;
                if piece.is_empty() {
                    return Ok::<_, Error>(got);
                }
                got.extend_from_slice(&piece);
            }
        };
        match read.await {
            Ok(got) if got == pattern(seed, len) => Ok(()),
            Ok(got) => bail!(
                "inode {ino}: the {} bytes read differ from the {len} bytes written and synced",
                got.len()
            ),
            Err(e) => {
                self.failed(&format!("inode {ino}"), &e);
                Ok(())
            }
        }
    }
}
