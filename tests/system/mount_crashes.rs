//! After a mount is killed, names and attributes match a prefix of the operations performed on it.
//!
//! A program performs random steps. They are then replayed in a local directory until it matches the surviving tree, so
//! the local filesystem is the oracle.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, bail, ensure};
use boomfs_tests::{Mounts, Numbers, TestEnv, eventually};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, FileTimes, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

/// Explicitly set timestamps are below this Unix time, and clock timestamps above it.
const SET: i64 = 1_000_000_000;
/// Errors of a mount whose process has died.
const DEAD: [i32; 2] = [
    Errno::NOTCONN.raw_os_error(),
    Errno::CONNABORTED.raw_os_error(),
];

#[derive(Clone, Debug)]
enum Step {
    MakeDirectory(String),
    /// Creates a file that repeats the step's number this many times.
    Write(String, usize),
    Remove(String),
    RemoveDirectory(String),
    Rename(String, String),
    Link(String, String),
    PointTo(String, String),
    Mode(String, u32),
    Owner(String, u32),
    Time(String, i64),
    /// An `fsync` of a file or directory.
    Sync(String),
}

/// A path of up to three components, from few names so that steps collide.
fn path(numbers: &mut Numbers) -> String {
    let names = ["a", "b", "c", "d"];
    let depth = 1 + numbers.below(3);
    let path: Vec<&str> = (0..depth)
        .filter_map(|_| numbers.pick(&names).copied())
        .collect();
    path.join("/")
}

impl Step {
    fn draw(numbers: &mut Numbers) -> Step {
        let (one, other) = (path(numbers), path(numbers));
        match numbers.below(40) {
            0..=7 => Step::MakeDirectory(one),
            8..=17 => {
                let long = if numbers.below(8) == 0 { 20_000 } else { 200 };
                Step::Write(one, usize::try_from(numbers.below(long)).unwrap_or(0))
            }
            18..=20 => Step::Remove(one),
            21 | 22 => Step::RemoveDirectory(one),
            23..=27 => Step::Rename(one, other),
            28 | 29 => Step::Link(one, other),
            30 | 31 => Step::PointTo(one, other),
            32 | 33 => Step::Mode(one, numbers.pick(&[0o755, 0o700, 0o2750]).map_or(0, |m| *m)),
            34 | 35 => Step::Owner(one, u32::try_from(numbers.below(5)).unwrap_or(0)),
            36 | 37 => Step::Time(one, i64::try_from(numbers.below(1_000)).unwrap_or(0)),
            38 => Step::Sync(one),
            _ => Step::Sync(".".to_owned()),
        }
    }

    fn take(&self, number: usize, root: &Path) -> io::Result<()> {
        let at = |path: &String| root.join(path);
        match self {
            Step::MakeDirectory(path) => fs::create_dir(at(path)),
            Step::Write(path, times) => {
                let mut file = File::create_new(at(path))?;
                file.write_all(format!("{number} ").repeat(*times).as_bytes())
            }
            Step::Remove(path) => fs::remove_file(at(path)),
            Step::RemoveDirectory(path) => fs::remove_dir(at(path)),
            Step::Rename(from, to) => fs::rename(at(from), at(to)),
            Step::Link(from, to) => fs::hard_link(at(from), at(to)),
            Step::PointTo(target, path) => symlink(target, at(path)),
            Step::Mode(path, mode) => fs::set_permissions(at(path), Permissions::from_mode(*mode)),
            Step::Owner(path, owner) => chown(at(path), Some(*owner), Some(*owner)),
            Step::Time(path, seconds) => {
                let time = UNIX_EPOCH + Duration::from_secs(seconds.unsigned_abs());
                File::open(at(path))?.set_times(FileTimes::new().set_modified(time))
            }
            Step::Sync(path) => File::open(at(path))?.sync_all(),
        }
    }

    /// Whether the step, which has just succeeded, made a name that must follow the data of all earlier steps.
    fn publishes(&self, root: &Path) -> bool {
        match self {
            // A rename between two names of one file has no effect.
            Step::Rename(from, _) => root.join(from).symlink_metadata().is_err(),
            Step::Link(..) | Step::PointTo(..) => true,
            _ => false,
        }
    }
}

/// The history of a program up to the death of its mount.
struct Run {
    /// Each step and its errno. The outcome of the last step is unknown.
    steps: Vec<(Step, Option<i32>)>,
    /// The number of steps that are known to be durable.
    certain: usize,
}

/// Performs steps until the mount dies, counting them in `done`.
fn work(root: &Path, seed: u64, done: &AtomicUsize) -> Result<Run> {
    // Use a descriptor: after the unmount, the path would lead to the underlying directory.
    let open = File::open(root)?;
    let root = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd()));
    let mut numbers = Numbers(seed);
    let mut run = Run {
        steps: Vec::new(),
        certain: 0,
    };
    loop {
        let step = Step::draw(&mut numbers);
        let error = step.take(run.steps.len(), &root).err();
        let error = error.map(|e| e.raw_os_error().unwrap_or(-1));
        let synced = matches!(step, Step::Sync(_)) && error.is_none();
        run.steps.push((step, error));
        if error.is_some_and(|error| DEAD.contains(&error)) {
            return Ok(run);
        }
        if synced {
            run.certain = run.steps.len();
        }
        done.store(run.steps.len(), Ordering::SeqCst);
    }
}

/// The observable state of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Node {
    /// File type and permissions.
    mode: u32,
    owner: (u32, u32),
    /// The link count, or 0 for a directory.
    names: u64,
    /// The mtime, if a step set it.
    time: Option<i64>,
    target: Option<PathBuf>,
    bytes: Vec<u8>,
}

fn tree(root: &Path) -> Result<BTreeMap<PathBuf, Node>> {
    let mut nodes = BTreeMap::new();
    let mut todo = vec![root.to_owned()];
    while let Some(directory) = todo.pop() {
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            let meta = path.symlink_metadata()?;
            let node = Node {
                mode: meta.mode(),
                owner: (meta.uid(), meta.gid()),
                names: if meta.is_dir() { 0 } else { meta.nlink() },
                time: Some(meta.mtime()).filter(|time| *time < SET),
                target: fs::read_link(&path).ok(),
                bytes: if meta.is_file() {
                    fs::read(&path)?
                } else {
                    Vec::new()
                },
            };
            nodes.insert(path.strip_prefix(root)?.to_owned(), node);
            if meta.is_dir() {
                todo.push(path);
            }
        }
    }
    Ok(nodes)
}

/// Whether a surviving entry matches the replay. A file written after the first `certain` steps may lack its tail.
fn same(left: &Node, was: &Node, certain: usize) -> bool {
    let text = String::from_utf8_lossy(&was.bytes);
    let step = text.split(' ').next().and_then(|word| word.parse().ok());
    let whole = step.is_none_or(|step: usize| step < certain);
    let bytes = match whole {
        true => left.bytes == was.bytes,
        false => was.bytes.starts_with(&left.bytes),
    };
    let but_for_bytes = |node: &Node| Node {
        bytes: Vec::new(),
        ..node.clone()
    };
    bytes && but_for_bytes(left) == but_for_bytes(was)
}

/// Replays the steps locally and returns how many produce the surviving tree.
fn find(run: &Run, left: &BTreeMap<PathBuf, Node>, local: &Path) -> Result<usize> {
    fs::create_dir(local)?;
    let mut closest = (usize::MAX, String::new());
    let mut stored = run.certain;
    for (number, (step, error)) in run.steps.iter().enumerate() {
        let last = number + 1 == run.steps.len();
        let here = step.take(number, local).err();
        let here = here.map(|e| e.raw_os_error().unwrap_or(-1));
        if !last {
            ensure!(
                here == *error,
                "step {number}, {step:?}: {error:?}, and {here:?} on a local disk"
            );
        }
        if here.is_none() && step.publishes(local) {
            stored = stored.max(number);
        }
        if number + 1 < run.certain {
            continue;
        }
        let was = tree(local)?;
        let all: BTreeSet<_> = left.keys().chain(was.keys()).collect();
        let differ: Vec<_> = all
            .into_iter()
            .filter(|path| match (left.get(*path), was.get(*path)) {
                (Some(left), Some(was)) => !same(left, was, stored),
                _ => true,
            })
            .collect();
        if differ.is_empty() {
            return Ok(number + 1);
        }
        if differ.len() < closest.0 {
            let shown = differ.iter().map(|path| {
                let short = |node: Option<&Node>| {
                    let node = node.cloned().map(|mut node| {
                        node.bytes.truncate(8);
                        node
                    });
                    format!("{node:?}")
                };
                format!(
                    "{}: {}, was {}",
                    path.display(),
                    short(left.get(*path)),
                    short(was.get(*path))
                )
            });
            let shown: Vec<String> = shown.collect();
            closest = (
                differ.len(),
                format!("after step {number}, {step:?}: {}", shown.join("; ")),
            );
        }
    }
    let (steps, certain) = (run.steps.len(), run.certain);
    bail!(
        "what is left was never there in {steps} steps, {certain} of them certain; closest {}",
        closest.1
    )
}

/// A running workload.
struct Program {
    root: PathBuf,
    done: Arc<AtomicUsize>,
    /// The number of steps that another mount has observed.
    seen: usize,
    thread: JoinHandle<Result<Run>>,
}

/// Kills two mounts under load and inspects the result through a third. With `existing`, they work in directories
/// that they did not create.
fn deaths(env: &TestEnv, seed: u64, with_namenodes: bool, existing: bool) -> Result<()> {
    let mut mounts = Mounts::start(env, 3, 3)?;
    let mut working = vec![0, 1];
    if existing {
        working = vec![
            mounts.add(&["-o", "delegate=all"])?,
            mounts.add(&["-o", "delegate=all"])?,
        ];
    }
    let witness = mounts.add(&[])?;
    let mut programs = Vec::new();
    for (at, mount) in working.iter().enumerate() {
        let root = mounts.place(*mount)?.join(format!("d{at}"));
        fs::create_dir(mounts.place(at)?.join(format!("d{at}")))?;
        let done = Arc::new(AtomicUsize::new(0));
        let (place, count) = (root.clone(), Arc::clone(&done));
        let thread = thread::spawn(move || work(&place, seed + at as u64, &count));
        programs.push(Program {
            root,
            done,
            seen: 0,
            thread,
        });
    }
    let mut numbers = Numbers(seed);
    for (at, (program, mount)) in programs.iter_mut().zip(&working).enumerate() {
        thread::sleep(Duration::from_millis(100 + numbers.below(1_500)));
        // A read from another mount makes all earlier steps durable.
        if at == 0 {
            let before = program.done.load(Ordering::SeqCst);
            fs::read_dir(mounts.place(witness)?.join("d0"))?.count();
            program.seen = before;
            thread::sleep(Duration::from_millis(numbers.below(300)));
        }
        if !with_namenodes {
            mounts.kill(*mount)?;
        }
    }
    if with_namenodes {
        for at in 0..mounts.cluster.namenodes() {
            mounts.cluster.kill_namenode(at)?;
        }
        (0..witness).try_for_each(|at| mounts.kill(at))?;
        mounts.cluster.start_namenodes()?;
    }
    for (at, program) in programs.into_iter().enumerate() {
        let ended = program.thread.join().ok().context("the program panicked")?;
        let mut run = ended?;
        run.certain = run.certain.max(program.seen);
        let name = program.root.file_name().context("no name")?;
        let place = mounts.place(witness)?.join(name);
        // Its session ends after 10 s of silence.
        let left = eventually(MINUTE, "what is left", || tree(&place))?;
        let local = env.path(&format!("local-{at}"));
        let step = find(&run, &left, &local).with_context(|| format!("seed {seed}, mount {at}"))?;
        let (steps, certain) = (run.steps.len(), run.certain);
        println!(
            "seed {seed}, mount {at}: {steps} steps, {certain} certain, {step} left, {} names",
            left.len()
        );
    }
    mounts.stop()
}

/// S32, S5.
#[test]
fn mount_crash_leaves_a_prefix_of_its_operations() -> Result<()> {
    require_fuse!();
    deaths(&test_env()?, seed(1), false, false)
}

/// S32, S5.
#[test]
fn crash_of_mount_and_all_namenodes_leaves_a_prefix() -> Result<()> {
    require_fuse!();
    deaths(&test_env()?, seed(1_001), true, false)
}

/// S43.
#[test]
fn a_mount_that_dies_in_existing_directories_leaves_a_prefix() -> Result<()> {
    require_fuse!();
    deaths(&test_env()?, seed(2_001), false, true)
}

/// The seed of a run, or another one from `BOOMFS_SEED`.
fn seed(usual: u64) -> u64 {
    let given = std::env::var("BOOMFS_SEED").ok();
    given.and_then(|given| given.parse().ok()).unwrap_or(usual)
}
