//! The real machine: tokio's sockets, `std::fs` on tokio's blocking threads.
//!
//! A hand-off to a blocking thread costs several times as much as a short page-cache read, so cached reads run inline
//! with `RWF_NOWAIT`. ext4 has no such mode for buffered writes, and a runtime thread stuck on a disk may be the one
//! that drives all sockets and timers. Writes are therefore always handed off, in batches where possible, unless their
//! task has a dedicated thread.

use crate::shortage::{RETRY_PAUSE, describe, is_shortage};
use crate::{DirItem, Open, Space};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::cell::Cell;
use std::fs;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::net::{TcpListener, TcpStream};

/// The largest read attempted inline: about 50 us of copying.
const SHORT: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Real {
    random: Mutex<StdRng>,
}

impl Real {
    pub(crate) fn new() -> Real {
        // `RandomState` is the only infallible source of system randomness here, and each instance has its own keys.
        let keys = RandomState::new();
        let mut seed = <StdRng as SeedableRng>::Seed::default();
        for (i, word) in seed.as_chunks_mut().0.iter_mut().enumerate() {
            *word = keys
                .hash_one((i, now_ns(), std::process::id()))
                .to_le_bytes();
        }
        Real {
            random: Mutex::new(StdRng::from_seed(seed)),
        }
    }

    pub(crate) fn random_u64(&self) -> u64 {
        self.random
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .next_u64()
    }
}

pub(crate) fn fill_secret(secret: &mut [u8]) -> io::Result<()> {
    let random = aws_lc_rs::rand::SystemRandom::new();
    let filled = aws_lc_rs::rand::SecureRandom::fill(&random, secret);
    filled.map_err(|_| io::Error::other("the system's random number generator failed"))
}

pub(crate) fn now_ns() -> i64 {
    let nanos = |d: Duration| i64::try_from(d.as_nanos()).unwrap_or(i64::MAX);
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => nanos(since),
        Err(before) => -nanos(before.duration()),
    }
}

/// Includes time in suspend, so that a lease that expired meanwhile is not considered valid.
pub(crate) fn mono_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    seconds
        .saturating_mul(1_000_000_000)
        .saturating_add(u64::try_from(now.tv_nsec).unwrap_or(0))
}

pub(crate) async fn listen(addr: &str) -> io::Result<TcpListener> {
    TcpListener::bind(addr)
        .await
        .map_err(|e| describe(format!("cannot listen on {addr}"), e))
}

pub(crate) async fn connect(addr: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

pub(crate) async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, String)> {
    let mut warned = false;
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Fails only if the peer has disconnected, which the first read reports.
                let _ = stream.set_nodelay(true);
                return Ok((stream, peer.to_string()));
            }
            Err(e) if passes(&e) => {
                if !std::mem::replace(&mut warned, true) {
                    tracing::warn!("cannot accept a connection: {e}; retrying");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(e) => return Err(e),
        }
    }
}

/// Whether an accept error is transient or affects only one connection.
fn passes(e: &io::Error) -> bool {
    use rustix::io::Errno;
    is_shortage(e)
        || matches!(
            Errno::from_io_error(e),
            Some(Errno::CONNABORTED | Errno::CONNRESET | Errno::PERM | Errno::PROTO)
        )
}

thread_local! {
    /// This thread may block: it belongs to one task.
    static APART: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn spawn_apart(
    name: &str,
    task: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    let body = move || {
        APART.set(true);
        runtime.block_on(task);
    };
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(body).map(|_| ())
}

/// Bounds the threads that wait for the disk. The runtime would otherwise start up to 512.
static BLOCKING_CALLS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(48);

/// Runs a blocking call where it may block.
async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if APART.get() {
        return call();
    }
    let call: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(call);
    let permit = BLOCKING_CALLS.acquire().await.map_err(io::Error::other)?;
    let call = move || {
        let _permit = permit;
        call()
    };
    match tokio::task::spawn_blocking(call).await {
        Ok(result) => result,
        Err(e) => Err(io::Error::other(e)),
    }
}

/// The same for a call on a path.
async fn on_path<T: Send + 'static>(
    p: &Path,
    call: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let p = p.to_owned();
    blocking(move || call(p)).await
}

/// New files are private to their owner, because they hold the names and data of all users.
fn options() -> fs::OpenOptions {
    let mut options = fs::OpenOptions::new();
    options.mode(0o600);
    options
}

pub(crate) async fn open(p: &Path, how: Open) -> io::Result<fs::File> {
    on_path(p, move |p| {
        options()
            .read(how.read)
            .write(how.write)
            .create(how.create)
            .create_new(how.create_new)
            .truncate(how.truncate)
            .open(p)
    })
    .await
}

pub(crate) fn create_now(p: &Path) -> io::Result<fs::File> {
    options().write(true).create_new(true).open(p)
}

pub(crate) async fn open_regular(p: &Path) -> io::Result<fs::File> {
    use rustix::fs::{Mode, OFlags};
    on_path(p, |p| {
        // Opening a device or a FIFO could block or have effects.
        let is_regular = |about: fs::Metadata| match about.is_file() {
            true => Ok(()),
            false => Err(io::Error::other("it is not a regular file")),
        };
        is_regular(fs::symlink_metadata(&p)?)?;
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = fs::File::from(rustix::fs::open(&p, flags, Mode::empty())?);
        is_regular(file.metadata()?)?;
        Ok(file)
    })
    .await
}

pub(crate) async fn make(p: &Path, first: Vec<u8>, len: u64) -> io::Result<fs::File> {
    on_path(p, move |p| {
        let mut how = options();
        let file = how.read(true).write(true).create_new(true).open(&p)?;
        let filled = file.write_all_at(&first, 0);
        if let Err(e) = filled.and_then(|()| file.set_len(len)) {
            // Best effort: on failure, the next start finds an unreferenced file.
            let _ = fs::remove_file(&p);
            return Err(e);
        }
        Ok(file)
    })
    .await
}

pub(crate) async fn create_dir_all(p: &Path) -> io::Result<()> {
    on_path(p, |p| make_dirs(&p, 0o700)).await
}

/// Creates directories from the top down, syncing each parent.
fn make_dirs(p: &Path, mode: u32) -> io::Result<()> {
    if p.as_os_str().is_empty() || p.is_dir() {
        return Ok(());
    }
    let parent = p.parent().unwrap_or(Path::new(""));
    make_dirs(parent, 0o777)?;
    // Opened first: after EMFILE, a retry would find the directory and skip the sync.
    let parent = fs::File::open(Path::new(".").join(parent))?;
    match fs::DirBuilder::new().mode(mode).create(p) {
        Err(e) if !(e.kind() == io::ErrorKind::AlreadyExists && p.is_dir()) => Err(e),
        _ => parent.sync_all(),
    }
}

pub(crate) async fn read_dir(p: &Path) -> io::Result<Vec<DirItem>> {
    on_path(p, |p| {
        let mut items = Vec::new();
        for entry in fs::read_dir(p)? {
            let entry = entry?;
            let about = match entry.metadata() {
                Ok(about) => about,
                // Removed since the directory was read.
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                Err(e) => return Err(e),
            };
            items.push(DirItem {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir: about.is_dir(),
                len: if about.is_dir() { 0 } else { about.len() },
            });
        }
        items.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(items)
    })
    .await
}

pub(crate) async fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let to = to.to_owned();
    on_path(from, move |from| fs::rename(from, to)).await
}

pub(crate) async fn hard_link(from: &Path, to: &Path) -> io::Result<()> {
    let to = to.to_owned();
    on_path(from, move |from| fs::hard_link(from, to)).await
}

pub(crate) async fn remove_file(p: &Path) -> io::Result<()> {
    on_path(p, fs::remove_file).await
}

pub(crate) async fn sync_dir(p: &Path) -> io::Result<()> {
    on_path(p, |p| fs::File::open(p)?.sync_all()).await
}

pub(crate) async fn exists(p: &Path) -> io::Result<bool> {
    on_path(p, fs::exists).await
}

pub(crate) async fn read_file(p: &Path) -> io::Result<Vec<u8>> {
    on_path(p, fs::read).await
}

pub(crate) async fn lock(p: &Path) -> io::Result<fs::File> {
    on_path(p, |p| {
        let file = options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(p)?;
        file.try_lock()?;
        Ok(file)
    })
    .await
}

pub(crate) async fn probe_disk(p: &Path) -> io::Result<()> {
    on_path(p, |p| {
        let file = options().write(true).open(p)?;
        file.write_all_at(b"\n", 0)?;
        file.sync_data()
    })
    .await
}

pub(crate) async fn space(p: &Path) -> io::Result<Space> {
    on_path(p, |p| {
        let about = rustix::fs::statvfs(&p)?;
        let mut disk = DefaultHasher::new();
        (machine(), fs::metadata(&p)?.dev()).hash(&mut disk);
        Ok(Space {
            capacity: about.f_blocks.saturating_mul(about.f_frsize),
            free: about.f_bavail.saturating_mul(about.f_frsize),
            disk: disk.finish(),
        })
    })
    .await
}

pub(crate) async fn free_inodes(p: &Path) -> io::Result<Option<u64>> {
    on_path(p, |p| {
        let about = rustix::fs::statvfs(&p)?;
        Ok((about.f_files > 0).then_some(about.f_favail))
    })
    .await
}

/// The kernel's boot ID, which all containers on a machine share.
fn machine() -> &'static str {
    static MACHINE: OnceLock<String> = OnceLock::new();
    MACHINE.get_or_init(|| {
        // Without /proc, each process counts as a separate machine.
        fs::read_to_string("/proc/sys/kernel/random/boot_id")
            .unwrap_or_else(|_| RandomState::new().hash_one(std::process::id()).to_string())
    })
}

/// Reads the cached prefix of a range and returns its length.
fn read_cached(file: &fs::File, offset: u64, room: &mut [u8]) -> usize {
    use rustix::io::{Errno, ReadWriteFlags, preadv2};
    let mut got = 0;
    while let Some(rest) = room.get_mut(got..).filter(|rest| !rest.is_empty()) {
        let at = offset.saturating_add(got as u64);
        match preadv2(
            file,
            &mut [IoSliceMut::new(rest)],
            at,
            ReadWriteFlags::NOWAIT,
        ) {
            Ok(0) => break,
            Ok(n) => got += n,
            Err(Errno::INTR) => {}
            // Usually a cache miss. A real error recurs in the blocking read that follows.
            Err(_) => break,
        }
    }
    got
}

pub(crate) async fn read_at(file: Arc<fs::File>, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // The length may come from a corrupt record, so a large one is capped at the file's size.
    let capped = || {
        let there = file.metadata()?.len().saturating_sub(offset);
        io::Result::Ok(len.min(usize::try_from(there).unwrap_or(usize::MAX)))
    };
    let len = if len <= SHORT { len } else { capped()? };
    if len <= SHORT {
        bytes.resize(len, 0);
        let got = read_cached(&file, offset, &mut bytes);
        // Cached reads never wait, so yield explicitly.
        tokio::task::consume_budget().await;
        bytes.truncate(got);
        if got == len || got >= capped()? {
            return Ok(bytes);
        }
    }
    blocking(move || {
        // Reading into spare capacity saves zeroing it first.
        bytes.reserve_exact(len - bytes.len());
        while bytes.len() < len {
            let at = offset + bytes.len() as u64;
            match rustix::io::pread(&*file, rustix::buffer::spare_capacity(&mut bytes), at) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
        bytes.truncate(len);
        Ok(bytes)
    })
    .await
}

pub(crate) async fn forget_cached(file: Arc<fs::File>, offset: u64, len: u64) {
    let Some(len) = NonZeroU64::new(len) else {
        return;
    };
    let forget = blocking(move || {
        rustix::fs::fadvise(&*file, offset, Some(len), rustix::fs::Advice::DontNeed)?;
        Ok(())
    });
    // Advisory: if the filesystem ignores it, reads come from the cache.
    let _ = forget.await;
}

pub(crate) async fn next_data(file: Arc<fs::File>, offset: u64) -> io::Result<u64> {
    use rustix::fs::{SeekFrom, seek};
    use rustix::io::Errno;
    // No other call looks at the file's position.
    blocking(move || match seek(&*file, SeekFrom::Data(offset)) {
        Ok(at) => Ok(at),
        // No data follows the offset.
        Err(Errno::NXIO) => Ok(file.metadata()?.len().max(offset)),
        // The filesystem does not support `SEEK_DATA`.
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(offset),
        Err(e) => Err(e.into()),
    })
    .await
}

pub(crate) async fn holes(file: Arc<fs::File>, mut at: u64) -> io::Result<Vec<Range<u64>>> {
    use rustix::fs::{SeekFrom, seek};
    use rustix::io::Errno;
    blocking(move || {
        let len = file.metadata()?.len();
        let next = |what| match seek(&*file, what) {
            Err(Errno::NXIO | Errno::INVAL | Errno::OPNOTSUPP) => Ok(len),
            found => found,
        };
        let mut holes = Vec::new();
        loop {
            let start = next(SeekFrom::Hole(at))?;
            if start >= len {
                return Ok(holes);
            }
            at = next(SeekFrom::Data(start))?;
            if at <= start {
                return Ok(holes);
            }
            holes.push(start..at);
        }
    })
    .await
}

pub(crate) async fn punch(file: Arc<fs::File>, ranges: Vec<Range<u64>>) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::Errno;
    let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    blocking(move || {
        for range in ranges.into_iter().filter(|range| !range.is_empty()) {
            match fallocate(&*file, mode, range.start, range.end - range.start) {
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    let end = range.end.min(file.metadata()?.len());
                    for at in (range.start..end).step_by(SHORT) {
                        let len = (end - at).min(SHORT as u64) as usize;
                        file.write_all_at(&vec![0; len], at)?;
                    }
                }
                punched => punched?,
            }
        }
        Ok(())
    })
    .await
}

pub(crate) fn write_parts<'a>(
    file: &fs::File,
    mut offset: u64,
    parts: impl Iterator<Item = &'a [u8]>,
) -> io::Result<()> {
    let mut slices = Vec::from_iter(parts.filter(|part| !part.is_empty()).map(IoSlice::new));
    let mut left = slices.as_mut_slice();
    while !left.is_empty() {
        match rustix::io::pwritev(file, left, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut left, written);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

pub(crate) async fn write_gathered(
    file: Arc<fs::File>,
    runs: Vec<(u64, Vec<Bytes>)>,
) -> io::Result<()> {
    blocking(move || {
        runs.iter().try_for_each(|(offset, parts)| {
            write_parts(&file, *offset, parts.iter().map(AsRef::as_ref))
        })
    })
    .await
}

pub(crate) async fn sync_data(file: Arc<fs::File>) -> io::Result<()> {
    blocking(move || file.sync_data()).await
}

pub(crate) async fn set_len(file: Arc<fs::File>, n: u64) -> io::Result<()> {
    blocking(move || file.set_len(n)).await
}

pub(crate) async fn allocate(file: Arc<fs::File>, offset: u64, len: u64) -> io::Result<()> {
    if len == 0 {
        return Ok(());
    }
    blocking(move || {
        match rustix::fs::fallocate(&*file, rustix::fs::FallocateFlags::empty(), offset, len) {
            Ok(()) => Ok(()),
            Err(e) if e == rustix::io::Errno::OPNOTSUPP || e == rustix::io::Errno::NOSYS => {
                let end = offset.saturating_add(len);
                if file.metadata()?.len() < end {
                    file.set_len(end)
                } else {
                    Ok(())
                }
            }
            Err(e) => Err(e.into()),
        }
    })
    .await
}
