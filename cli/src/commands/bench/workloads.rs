//! The workloads of `boomfs bench`.

use anyhow::Context;
use rustix::fs::Advice;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Bytes of a small file, and of a random access.
const SMALL: usize = 4096;
/// Bytes of a sequential access.
const LARGE: usize = 1 << 20;
/// Maximum size of the large file in bytes.
const LARGEST: u64 = 1 << 30;
/// Files in a directory that is listed, or in which files are created.
const LISTED: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    CreateEmpty,
    Create,
    Stat,
    Read,
    ListNames,
    List,
    Rename,
    Unlink,
    WriteLarge,
    ReadLarge,
    WriteRandom,
    SyncRandom,
    ReadRandom,
}

/// Each thread of each of these has its own directory. The names are stable values in JSON output.
pub(crate) const SMALL_FILES: [(Workload, &str); 8] = [
    (Workload::CreateEmpty, "create an empty file"),
    (Workload::Create, "create a file of 4 KiB"),
    (Workload::Stat, "stat a file"),
    (Workload::Read, "open and read a file of 4 KiB"),
    (Workload::ListNames, "list 100 names"),
    (Workload::List, "list 100 files with their attributes"),
    (Workload::Rename, "rename a file"),
    (Workload::Unlink, "remove a file"),
];
/// The first of these writes the file that the others use.
pub(crate) const LARGE_FILE: [(Workload, &str); 5] = [
    (Workload::WriteLarge, "write 1 MiB, in sequence"),
    (Workload::ReadLarge, "read 1 MiB, in sequence"),
    (Workload::WriteRandom, "write 4 KiB, anywhere"),
    (Workload::SyncRandom, "write 4 KiB, anywhere, and fsync"),
    (Workload::ReadRandom, "read 4 KiB, anywhere"),
];

/// Set by a signal, so that the workers stop and the scratch directories are removed.
pub(crate) static STOPS: AtomicBool = AtomicBool::new(false);

/// A scratch directory, removed on drop.
pub(crate) struct Scratch {
    pub path: PathBuf,
    /// The number of files per workload.
    files: u64,
}

impl Scratch {
    pub(crate) fn create(dir: &Path, name: &str, files: u64) -> anyhow::Result<Scratch> {
        let path = dir.join(format!(".boomfs-bench-{}-{name}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("cannot write to {}", dir.display()))?;
        Ok(Scratch { path, files })
    }

    fn directory(&self, work: Workload, threads: usize, thread: usize) -> PathBuf {
        self.path.join(format!("{work:?}-{threads}-{thread}"))
    }

    /// Waits for deferred work: a delegation's queued operations and background closes.
    fn flush(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    /// Creates the directories and files that a workload of small files starts with.
    pub(crate) fn prepare(&self, work: Workload, threads: usize) -> anyhow::Result<()> {
        let count = match work {
            Workload::CreateEmpty | Workload::Create | Workload::ListNames | Workload::List => {
                LISTED
            }
            _ => self.files.div_ceil(threads as u64),
        };
        let contents: &[u8] = if work == Workload::Read {
            &[7; SMALL]
        } else {
            &[]
        };
        let prepared = repeat(threads, Duration::MAX, |thread, n| {
            let dir = self.directory(work, threads, thread);
            if n == 0 {
                fs::create_dir(&dir)?;
            }
            fs::write(dir.join(format!("file-{n}")), contents).map(|()| n + 1 < count)
        });
        let flushed = prepared.and_then(|_| self.flush());
        flushed.with_context(|| format!("cannot create files in {}", self.path.display()))
    }

    /// Drops the prepared files from the page cache, and makes a boomfs mount return its delegations.
    pub(crate) fn uncache(&self) -> anyhow::Result<()> {
        for dir in fs::read_dir(&self.path)? {
            for entry in fs::read_dir(dir?.path())? {
                let entry = entry?;
                if entry.metadata()?.len() > 0 {
                    rustix::fs::fadvise(File::open(entry.path())?, 0, None, Advice::DontNeed)?;
                }
            }
        }
        boomfs_fuse_mount::return_delegations(&self.path);
        Ok(())
    }

    /// Runs a workload until it is done or `span` has passed. Returns operations per second, including the time to flush
    /// deferred work.
    pub(crate) fn measure(
        &self,
        work: Workload,
        threads: usize,
        span: Duration,
    ) -> io::Result<f64> {
        let is_large = LARGE_FILE.iter().any(|(large, _)| *large == work);
        let large = is_large.then(|| self.open_large()).transpose()?;
        let begin = Instant::now();
        let count = match large {
            Some(file) => use_large_file(file, work, span)?,
            None => self.use_small_files(work, threads, span)?,
        };
        self.flush()?;
        #[allow(clippy::cast_precision_loss, reason = "rates are approximate")]
        Ok(count as f64 / begin.elapsed().as_secs_f64())
    }

    fn use_small_files(&self, work: Workload, threads: usize, span: Duration) -> io::Result<u64> {
        let count = self.files.div_ceil(threads as u64);
        repeat(threads, span, |thread, n| {
            if n == count {
                return Ok(false);
            }
            let dir = self.directory(work, threads, thread);
            let [old, new] = ["file", "new"].map(|kind| dir.join(format!("{kind}-{n}")));
            match work {
                Workload::CreateEmpty => fs::write(new, [])?,
                Workload::Create => fs::write(new, [7; SMALL])?,
                Workload::Stat => _ = fs::metadata(old)?,
                Workload::Read => drop(fs::read(old)?),
                Workload::ListNames => fs::read_dir(dir)?.try_for_each(|entry| entry.map(drop))?,
                Workload::List => {
                    fs::read_dir(dir)?.try_for_each(|entry| entry?.metadata().map(drop))?
                }
                Workload::Rename => fs::rename(old, new)?,
                _ => fs::remove_file(old)?,
            }
            Ok(true)
        })
    }

    /// Opens the large file, with nothing of it dirty or in the page cache.
    fn open_large(&self) -> io::Result<File> {
        let mut options = File::options();
        let file = options
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(self.path.join("large"))?;
        file.sync_all()?;
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
        Ok(file)
    }
}

/// Closes the file, so that the caller's time includes sending buffered writes.
fn use_large_file(file: File, work: Workload, span: Duration) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let places = (length / SMALL as u64).max(1);
    let block = std::sync::Mutex::new(vec![7; LARGE]);
    repeat(1, span, |_, n| {
        let mut block = block
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        // A large prime stride scatters consecutive accesses over the file.
        let (next, scattered) = (n * LARGE as u64, n * 7_919_777 % places * SMALL as u64);
        match work {
            Workload::WriteLarge if next < LARGEST => file.write_all_at(&block, next)?,
            Workload::ReadLarge if next < length => file.read_exact_at(&mut block, next)?,
            Workload::ReadRandom if n < places => file.read_exact_at(&mut [0; SMALL], scattered)?,
            Workload::WriteRandom => file.write_all_at(&[8; SMALL], scattered)?,
            Workload::SyncRandom => file
                .write_all_at(&[8; SMALL], scattered)
                .and_then(|()| file.sync_all())?,
            _ => return Ok(false),
        }
        Ok(true)
    })
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Removing the subdirectories concurrently is several times faster on a network filesystem.
        std::thread::scope(|scope| {
            for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
                scope.spawn(move || fs::remove_dir_all(entry.path()));
            }
        });
        if let Err(why) = fs::remove_dir_all(&self.path) {
            let _ = writeln!(
                io::stderr(),
                "boomfs: cannot remove scratch directory {}: {why}",
                self.path.display()
            );
        }
    }
}

/// Calls `work(thread, iteration)` until `span` has passed or it returns false. Returns the number of calls.
fn repeat(
    threads: usize,
    span: Duration,
    work: impl Fn(usize, u64) -> io::Result<bool> + Sync,
) -> io::Result<u64> {
    let begin = Instant::now();
    let work = &work;
    let counts: Vec<io::Result<u64>> = std::thread::scope(|scope| {
        let one = |thread| {
            scope.spawn(move || {
                let mut count = 0;
                while (count == 0 || begin.elapsed() < span) && work(thread, count)? {
                    if STOPS.load(Ordering::Relaxed) {
                        return Err(io::ErrorKind::Interrupted.into());
                    }
                    count += 1;
                }
                Ok(count)
            })
        };
        let all: Vec<_> = (0..threads).map(one).collect();
        let gone = || Err(io::Error::other("a benchmark thread panicked"));
        all.into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| gone()))
            .collect()
    });
    counts.into_iter().sum()
}
