//! `boomfs bench`: compares the speed of file operations in two directories.

use crate::output;
use crate::signals::Signals;
use anyhow::Context;
use rustix::fs::Advice;
use serde_json::json;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Arguments of `boomfs bench`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Directory to benchmark, usually in a boomfs mount
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Directory to compare with, usually on a local disk
    #[arg(
        long,
        visible_alias = "baseline",
        value_name = "DIR",
        default_value = "/var/tmp"
    )]
    beside: PathBuf,
    /// Approximate total running time
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = crate::cli::seconds)]
    time: Duration,
    /// Number of threads in the parallel tests
    #[arg(long, value_name = "NUMBER", default_value = "8", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    /// Print one JSON object per test
    #[arg(long)]
    json: bool,
}

/// Bytes of a small file, and of a random access.
const SMALL: usize = 4096;
/// Bytes of a sequential access.
const LARGE: usize = 1 << 20;
/// Maximum size of the large file in bytes. Sequential writes wrap around there.
const LARGEST: u64 = 1 << 30;

/// A scratch directory, removed on drop.
struct Folder {
    path: PathBuf,
}

/// The workloads, in running order: later ones use the files of earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Create,
    Stat,
    Read,
    List,
    Rename,
    Unlink,
    WriteLarge,
    ReadLarge,
    WriteRandom,
    SyncRandom,
    ReadRandom,
}

/// Run with one thread and with many. The names are stable values in JSON output.
const SMALL_FILES: [(Work, &str); 6] = [
    (Work::Create, "create a file of 4 KiB"),
    (Work::Stat, "stat a file"),
    (Work::Read, "open and read a file of 4 KiB"),
    (Work::List, "list 100 files with their attributes"),
    (Work::Rename, "rename a file"),
    (Work::Unlink, "remove a file"),
];
/// Run with one thread.
const LARGE_FILE: [(Work, &str); 5] = [
    (Work::WriteLarge, "write 1 MiB, in sequence"),
    (Work::ReadLarge, "read 1 MiB, in sequence"),
    (Work::WriteRandom, "write 4 KiB, anywhere"),
    (Work::SyncRandom, "write 4 KiB, anywhere, and fsync"),
    (Work::ReadRandom, "read 4 KiB, anywhere"),
];

/// Set by a signal, so that the workers stop and the scratch directories are removed.
static STOPS: AtomicBool = AtomicBool::new(false);

/// Runs the benchmark and prints the results.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let mut signals = Signals::install()?;
    let mut measuring = tokio::task::spawn_blocking(move || measure(&args));
    tokio::select! {
        biased;
        signal = signals.next() => {
            STOPS.store(true, Ordering::Relaxed);
            let _ = measuring.await;
            anyhow::bail!("stopped by {signal}");
        }
        measured = &mut measuring => measured?,
    }
}

fn measure(args: &Args) -> anyhow::Result<()> {
    let folders = [Folder::make(&args.dir)?, Folder::make(&args.beside)?];
    let lines = 2 * SMALL_FILES.len() + LARGE_FILE.len();
    let span = args.time / u32::try_from(2 * lines).unwrap_or(u32::MAX);
    let mut table = output::table(&[
        "operations per second",
        "threads",
        &args.dir.display().to_string(),
        &args.beside.display().to_string(),
        "ratio",
    ]);
    let many = usize::from(args.threads);
    let small = [1, many].into_iter().flat_map(|threads| {
        let with = move |(work, name)| (work, name, threads);
        SMALL_FILES.into_iter().map(with)
    });
    let large = LARGE_FILE.into_iter().map(|(work, name)| (work, name, 1));
    for (work, name, threads) in small.chain(large) {
        let rate = |folder: &Folder| {
            folder.settle()?;
            let measured = folder.measure(work, threads, span);
            measured.with_context(|| format!("{name}, in {}", folder.path.display()))
        };
        let [here, there] = [rate(&folders[0])?, rate(&folders[1])?];
        if args.json {
            output::json(&json!({
                "work": name, "threads": threads, "rate": here, "rate_beside": there, "ratio": here / there,
            }))?;
        }
        table.add_row([
            name.replace("anywhere", "at a random offset"),
            threads.to_string(),
            format!("{here:.0}"),
            format!("{there:.0}"),
            format!("{:.2}", here / there),
        ]);
    }
    if args.json {
        return Ok(());
    }
    output::line(&table.to_string())
}

impl Folder {
    fn make(dir: &Path) -> anyhow::Result<Folder> {
        let path = dir.join(format!(".boomfs-bench-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("cannot write to {}", dir.display()))?;
        Ok(Folder { path })
    }

    /// Syncs the directory, so that pending work is not charged to the next workload.
    fn settle(&self) -> anyhow::Result<()> {
        let synced = File::open(&self.path).and_then(|folder| folder.sync_all());
        synced.with_context(|| format!("cannot sync {}", self.path.display()))
    }

    /// Repeats a workload for `span` and returns operations per second.
    fn measure(&self, work: Work, threads: usize, span: Duration) -> io::Result<f64> {
        let of = |thread: usize| self.path.join(format!("{threads}-{thread}"));
        let file = |thread, n: u64| of(thread).join(format!("file-{n}"));
        let moved = |thread, n: u64| of(thread).join(format!("moved-{n}"));
        match work {
            Work::Create => {
                for thread in 0..threads {
                    fs::create_dir(of(thread))?;
                }
                repeat(threads, span, |thread, n| {
                    fs::write(file(thread, n), [7; SMALL]).map(|()| true)
                })
            }
            Work::Stat => repeat(threads, span, |thread, n| {
                there(fs::metadata(file(thread, n)))
            }),
            Work::Read => repeat(threads, span, |thread, n| there(fs::read(file(thread, n)))),
            Work::List => self.list(threads, span),
            Work::Rename => repeat(threads, span, |thread, n| {
                there(fs::rename(file(thread, n), moved(thread, n)))
            }),
            Work::Unlink => repeat(threads, span, |thread, n| {
                let gone = there(fs::remove_file(moved(thread, n)))?;
                Ok(gone || there(fs::remove_file(file(thread, n)))?)
            }),
            _ => self.measure_large(work, span),
        }
    }

    fn list(&self, threads: usize, span: Duration) -> io::Result<f64> {
        let of = |thread: usize| self.path.join(format!("list-{threads}-{thread}"));
        for thread in 0..threads {
            fs::create_dir(of(thread))?;
            for n in 0..100 {
                File::create(of(thread).join(n.to_string()))?;
            }
        }
        repeat(threads, span, |thread, _| {
            for entry in fs::read_dir(of(thread))? {
                entry?.metadata()?;
            }
            Ok(true)
        })
    }

    fn measure_large(&self, work: Work, span: Duration) -> io::Result<f64> {
        let path = self.path.join("large");
        let file = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(path)?;
        let length = file.metadata()?.len();
        if matches!(work, Work::ReadLarge | Work::ReadRandom) {
            // Evict the file from the page cache.
            rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
        }
        let block = vec![7; LARGE];
        let at = |n: u64, size: usize| {
            let places = (length / size as u64).max(1);
            // A large odd stride scatters consecutive accesses over the file.
            (n * 7_919_777 % places) * size as u64
        };
        let rate = repeat(1, span, |_, n| {
            match work {
                Work::WriteLarge => {
                    file.write_all_at(&block, n * LARGE as u64 % LARGEST)?;
                }
                Work::ReadLarge => {
                    let offset = n * LARGE as u64 % length.max(1);
                    file.read_at(&mut vec![0; LARGE], offset)?;
                }
                Work::ReadRandom => {
                    file.read_at(&mut [0; SMALL], at(n, SMALL))?;
                }
                _ => {
                    file.write_all_at(&[8; SMALL], at(n, SMALL))?;
                }
            }
            if work == Work::SyncRandom {
                file.sync_all()?;
            }
            Ok(true)
        });
        file.sync_all()?;
        rate
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(why) = fs::remove_dir_all(&self.path) {
            let _ = writeln!(
                io::stderr(),
                "boomfs: cannot remove scratch directory {}: {why}",
                self.path.display()
            );
        }
    }
}

/// Maps success to true and "not found" to false.
fn there<T>(result: io::Result<T>) -> io::Result<bool> {
    match result {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|_| true),
    }
}

/// Calls `work(thread, iteration)` until `span` has passed or it returns false. Returns calls per second.
fn repeat(
    threads: usize,
    span: Duration,
    work: impl Fn(usize, u64) -> io::Result<bool> + Sync,
) -> io::Result<f64> {
    let begin = Instant::now();
    let work = &work;
    let counts: Vec<io::Result<u64>> = std::thread::scope(|scope| {
        let one = |thread| {
            scope.spawn(move || {
                let mut count = 0;
                while begin.elapsed() < span && work(thread, count)? {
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
    let mut sum = 0;
    for count in counts {
        sum += count?;
    }
    #[allow(clippy::cast_precision_loss, reason = "rates are approximate")]
    Ok(sum as f64 / begin.elapsed().as_secs_f64())
}
