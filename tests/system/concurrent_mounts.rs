//! Several mounts that work in the same directories.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, bail, ensure};
use boomfs_drill::history::{Operation, Recorder};
use boomfs_drill::linearizability::{Verdict, check};
use boomfs_drill::model::{Answer, Directory, Op};
use boomfs_tests::{Mounts, Numbers, differences, within};
use rustix::fs::{FallocateFlags, FlockOperation, XattrFlags, fallocate, flock, setxattr};
use std::collections::BTreeMap;
use std::fs::{self, File, FileTimes, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirEntryExt, FileExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// How long the kernel caches names and attributes (S13).
const REMEMBERED: Duration = Duration::from_secs(1);
/// The time that the programs spend in each directory.
const TURN: Duration = Duration::from_millis(150);
const TURNS: u64 = 80;
/// Step limit of the linearizability check.
const SEARCH: u64 = 2_000_000;

fn act(directory: &Path, op: &Op) -> io::Result<Answer> {
    let answer = match op {
        Op::Create(name) => {
            let made = File::create_new(directory.join(name));
            made.and_then(|file| Ok(Answer::File(file.metadata()?.ino())))
        }
        Op::Unlink(name) => fs::remove_file(directory.join(name)).map(|()| Answer::Done),
        Op::Rename(from, to) => {
            fs::rename(directory.join(from), directory.join(to)).map(|()| Answer::Done)
        }
        Op::Lookup(name) => {
            fs::symlink_metadata(directory.join(name)).map(|meta| Answer::File(meta.ino()))
        }
        Op::List => {
            let mut names = BTreeMap::new();
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                names.insert(
                    entry.file_name().to_string_lossy().into_owned(),
                    entry.ino(),
                );
            }
            Ok(Answer::Names(names))
        }
    };
    match answer {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(Answer::Exists),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Answer::Missing),
        other => other,
    }
}

fn ns(began: Instant) -> u64 {
    u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Performs random operations in the current turn's directory, creating it if necessary.
fn work(
    mount: &Path,
    process: u64,
    began: Instant,
    done: &Recorder<(u64, Op), Answer>,
) -> Result<()> {
    let mut numbers = Numbers(process);
    loop {
        let turn = ns(began) / u64::try_from(TURN.as_nanos())?;
        if turn >= TURNS {
            return Ok(());
        }
        let directory = mount.join(format!("turn-{turn}"));
        match fs::create_dir(&directory) {
            Err(e) if e.kind() != ErrorKind::AlreadyExists => return Err(e.into()),
            _ => {}
        }
        let one = format!("f{}", numbers.below(4));
        // A private name: the kernel skips a rename if both names appear to be the same file.
        let own = format!("own-{process}");
        let op = match numbers.below(10) {
            0..=3 => Op::Create(one),
            4 | 5 => Op::Unlink(one),
            6 => Op::Rename(one, own),
            7 => Op::Rename(own, one),
            8 => Op::Lookup(one),
            _ => Op::List,
        };
        let begun_ns = ns(began);
        let answer = act(&directory, &op).with_context(|| format!("{op:?} in turn {turn}"))?;
        done.add(Operation {
            process,
            op: (turn, op),
            begun_ns,
            ended: Some((ns(began), answer)),
        });
    }
}

/// S16, S31. Three mounts without attribute caching run two programs each. Each directory is delegated to its creator
/// and recalled by the others. Two of the mounts also request existing directories (S43).
#[test]
fn operations_of_three_mounts_in_one_directory_are_linearizable() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 3, 1)?;
    let fresh = ["-o", "attr_timeout=0"];
    let places = [
        mounts.add(&fresh)?,
        mounts.add(&["-o", "attr_timeout=0,delegate=all"])?,
        mounts.add(&["-o", "attr_timeout=0,delegate=all"])?,
    ];
    let done = Arc::new(Recorder::default());
    let began = Instant::now();
    let programs: Vec<_> = (0..6_u64)
        .map(|number| {
            let place = places
                .get(usize::try_from(number)? % 3)
                .context("no place")?;
            let place = mounts.place(*place)?.to_owned();
            let done = Arc::clone(&done);
            Ok(thread::spawn(move || {
                within(MINUTE, "a program", move || {
                    work(&place, number, began, &done)
                })
            }))
        })
        .collect::<Result<_>>()?;
    for program in programs {
        program.join().ok().context("a program panicked")??;
    }
    let mut turns: BTreeMap<u64, Vec<Operation<Op, Answer>>> = BTreeMap::new();
    for done in done.take() {
        let (turn, op) = done.op;
        turns.entry(turn).or_default().push(Operation {
            process: done.process,
            op,
            begun_ns: done.begun_ns,
            ended: done.ended,
        });
    }
    let count: usize = turns.values().map(Vec::len).sum();
    println!("{count} operations in {} directories", turns.len());
    ensure!(count > 100, "only {count} operations");
    for (turn, history) in turns {
        match check(&Directory, &history, SEARCH) {
            Verdict::Linearizable => {}
            Verdict::Broken { placed, stuck } => {
                for (at, done) in history.iter().enumerate() {
                    let mark = if stuck.contains(&at) { '>' } else { ' ' };
                    println!("{mark} {done:?}");
                }
                let all = history.len();
                bail!("turn {turn}: after {placed} of {all} none of those marked can follow")
            }
            Verdict::Unknown { steps } => bail!("turn {turn}: given up after {steps} steps"),
        }
    }
    mounts.stop()
}

/// The state of a directory and its file `f` on the mount that created them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Delegated: no other mount has accessed the directory.
    Delegated,
    /// The delegation has been recalled.
    Settled,
    /// The file is in the page cache.
    Cached,
    /// A program has it open and goes on writing afterwards.
    Written,
    /// A program holds its lock.
    Locked,
}

const STATES: [State; 5] = [
    State::Delegated,
    State::Settled,
    State::Cached,
    State::Written,
    State::Locked,
];

type Action = fn(&Path) -> io::Result<String>;

fn done(result: io::Result<()>) -> io::Result<String> {
    result.map(|()| String::new())
}

fn names(directory: &Path) -> io::Result<String> {
    let entries = fs::read_dir(directory)?;
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names.join(" "))
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}

/// The operations of the other mount.
const ACTIONS: [(&str, Action); 24] = [
    ("read", |d| fs::read_to_string(d.join("f"))),
    ("look", |d| {
        let meta = fs::metadata(d.join("f"))?;
        Ok(format!("{:o} {} {}", meta.mode(), meta.len(), meta.nlink()))
    }),
    ("list", names),
    ("write anew", |d| done(fs::write(d.join("f"), "new"))),
    ("append", |d| {
        let mut file = OpenOptions::new().append(true).open(d.join("f"))?;
        done(file.write_all(b"more"))
    }),
    ("write inside", |d| {
        done(open(&d.join("f"))?.write_all_at(b"--", 4))
    }),
    ("shorten", |d| done(open(&d.join("f"))?.set_len(3))),
    ("lengthen", |d| done(open(&d.join("f"))?.set_len(9_000))),
    ("punch", |d| {
        let how = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        done(Ok(fallocate(open(&d.join("f"))?, how, 2, 3)?))
    }),
    ("remove", |d| done(fs::remove_file(d.join("f")))),
    ("remove and make", |d| {
        fs::remove_file(d.join("f"))?;
        done(fs::write(d.join("f"), "another"))
    }),
    ("make one that is there", |d| {
        done(File::create_new(d.join("f")).map(drop))
    }),
    ("move away", |d| done(fs::rename(d.join("f"), d.join("g")))),
    ("move over it", |d| {
        done(fs::rename(d.join("s/x"), d.join("f")))
    }),
    ("link", |d| done(fs::hard_link(d.join("f"), d.join("h")))),
    ("point to", |d| {
        symlink("f", d.join("l"))?;
        done(fs::read_link(d.join("l")).map(drop))
    }),
    ("mode", |d| {
        done(fs::set_permissions(
            d.join("f"),
            Permissions::from_mode(0o640),
        ))
    }),
    ("owner", |d| done(chown(d.join("f"), Some(3), Some(4)))),
    ("time", |d| {
        let time = FileTimes::new().set_modified(UNIX_EPOCH + Duration::from_secs(1));
        open(&d.join("f"))?.set_times(time)?;
        Ok(fs::metadata(d.join("f"))?.mtime().to_string())
    }),
    ("attribute", |d| {
        done(Ok(setxattr(
            d.join("f"),
            "user.who",
            b"there",
            XattrFlags::empty(),
        )?))
    }),
    ("lock", |d| {
        done(Ok(flock(
            open(&d.join("f"))?,
            FlockOperation::NonBlockingLockExclusive,
        )?))
    }),
    ("remove a full directory", |d| {
        done(fs::remove_dir(d.join("s")))
    }),
    ("remove a tree", |d| done(fs::remove_dir_all(d.join("s")))),
    ("move the directory", |d| {
        done(fs::rename(d.join("s"), d.join("t")))
    }),
];

/// A combination of a state and an operation, in its own directory.
struct Pair {
    state: State,
    name: &'static str,
    act: Action,
    directory: String,
    open: Option<File>,
}

/// Sets up every state in `here`, applies every operation in `there`, and returns the results.
fn pairs(here: &Path, there: &Path, pause: Duration) -> Result<Vec<String>> {
    let mut pairs = Vec::new();
    for state in STATES {
        for (name, act) in ACTIONS {
            let directory = format!("{state:?} {name}");
            pairs.push(Pair {
                state,
                name,
                act,
                directory,
                open: None,
            });
        }
    }
    for pair in &mut pairs {
        let place = here.join(&pair.directory);
        fs::create_dir(&place)?;
        fs::write(place.join("f"), "0123456789")?;
        fs::create_dir(place.join("s"))?;
        fs::write(place.join("s/x"), "x")?;
        if pair.state != State::Delegated {
            names(&there.join(&pair.directory))?;
        }
        let file = open(&place.join("f"))?;
        match pair.state {
            State::Delegated | State::Settled => continue,
            State::Cached => drop(fs::read(place.join("f"))?),
            State::Written => {
                file.write_all_at(b"AB", 0)?;
                file.sync_all()?;
            }
            State::Locked => flock(&file, FlockOperation::NonBlockingLockExclusive)?,
        }
        pair.open = Some(file);
    }
    thread::sleep(pause);
    let mut said = Vec::new();
    for pair in &pairs {
        let answer = (pair.act)(&there.join(&pair.directory));
        let answer = answer.map_err(|e| e.raw_os_error());
        said.push(format!("{:?}, {}: {answer:?}", pair.state, pair.name));
    }
    for pair in &mut pairs {
        if let Some(file) = pair.open.take()
            && pair.state == State::Written
        {
            let wrote = file.write_all_at(b"CD", 2);
            wrote.with_context(|| format!("to go on after: {}", pair.name))?;
        }
    }
    thread::sleep(pause);
    Ok(said)
}

/// S11, S13, S17, S25, S31. Every operation, against every state on another mount, gives the same result and tree as on
/// a local disk.
#[test]
fn cross_mount_operations_match_a_local_disk_in_every_state() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("all");
    let local = env.path("local");
    fs::create_dir(&here)?;
    fs::create_dir(&local)?;
    let (ours, place): (_, PathBuf) = (here.clone(), there.clone());
    let said = within(MINUTE, "all pairs", move || {
        pairs(&ours, &place, REMEMBERED + Duration::from_millis(100))
    })?;
    let expected = pairs(&local, &local, Duration::ZERO)?;
    for (said, expected) in said.iter().zip(&expected) {
        ensure!(said == expected, "{said}; on a local disk {expected}");
    }
    let none: Vec<String> = Vec::new();
    assert_eq!(differences(&here, &there)?, none, "the two mounts");
    for tree in [&there, &local] {
        env.sh(tree, "find . -exec touch -h -d @77 {} +")?;
    }
    assert_eq!(
        differences(&there, &local)?,
        none,
        "a mount and a local disk"
    );
    mounts.stop()
}
