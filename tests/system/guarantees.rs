//! Tests of the guarantees in docs/using/SEMANTICS.md that belong to no other module.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Mounts, TestEnv, Up, eventually, within};
use rustix::fs::{
    CWD, FileType, FlockOperation, Mode, OFlags, SeekFrom, fcntl_lock, mknodat, seek,
};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::{self, File, FileTimes, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

/// A program that maps files. Rust needs a C compiler to link, so there is one.
fn mapper(env: &TestEnv) -> Result<PathBuf> {
    fs::write(env.path("mapped.c"), include_str!("mapped.c"))?;
    env.sh(&env.path("."), "cc -o mapped mapped.c")?;
    Ok(env.path("mapped"))
}

/// Starts the mapping program and waits until it holds the file. It exits when its stdin is closed.
fn holding(mapper: &Path, file: &Path, what: &str) -> Result<Child> {
    let mut holder = Command::new(mapper)
        .arg(file)
        .arg(what)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut said = [0; 4];
    let output = holder.stdout.as_mut().context("no output")?;
    output.read_exact(&mut said)?;
    ensure!(&said == b"held");
    Ok(holder)
}

/// S1, S14.
#[test]
fn writes_and_shared_mappings_are_coherent() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mapper = mapper(&env)?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("f");
    fs::write(&here, [b'.'; 5_000])?;
    let ran = Command::new(mapper).arg(&here).output()?;
    ensure!(ran.status.success(), "{ran:?}");
    let read = fs::read(&there)?;
    ensure!(read.starts_with(b"map..") && read.get(100..104) == Some(b"file"));
    // Another descriptor, before anything is closed.
    let (mut one, other) = (File::create(&here)?, File::open(&here)?);
    one.write_all(b"at once")?;
    let mut seen = [0; 7];
    other.read_exact_at(&mut seen, 0)?;
    ensure!(&seen == b"at once");
    mounts.stop()
}

/// S2, S11, S14. Another descriptor that has the file mapped stays open.
#[test]
fn mapped_writes_are_visible_after_close() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mapper = mapper(&env)?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("f");
    fs::write(&here, [b'.'; 5_000])?;
    let mut holder = holding(&mapper, &here, "close")?;
    let read = fs::read(&there)?;
    drop(holder.stdin.take());
    ensure!(holder.wait()?.success());
    ensure!(read.starts_with(b"map.."), "the old bytes");
    mounts.stop()
}

/// S33.
#[test]
fn lock_on_a_mapped_file_covers_the_whole_file_for_other_mounts() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mapper = mapper(&env)?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("f");
    fs::write(&here, [b'.'; 5_000])?;
    let mut holder = holding(&mapper, &here, "hold")?;
    let file = OpenOptions::new().read(true).write(true).open(&there)?;
    let refused = fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive);
    drop(holder.stdin.take());
    ensure!(holder.wait()?.success());
    ensure!(refused == Err(Errno::AGAIN), "{refused:?}");
    within(MINUTE, "the lock", move || {
        Ok(fcntl_lock(&file, FlockOperation::LockExclusive)?)
    })?;
    mounts.stop()
}

/// S2, S4, S8. Closed files and `O_SYNC` writes survive an immediate kill of the mount.
#[test]
fn closed_files_survive_a_mount_crash() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 3)?;
    let [closed, there] = mounts.files("closed");
    let [synced, there_synced] = mounts.files("synced");
    let text = "0123456789".repeat(300_000);
    let flags = |flags: OFlags| i32::try_from(flags.bits());
    let direct = OpenOptions::new()
        .write(true)
        .create(true)
        .custom_flags(flags(OFlags::SYNC | OFlags::DIRECT)?)
        .open(&synced)?;
    direct.write_all_at(b"at an odd place", 7_777)?;
    fs::write(&closed, &text)?;
    mounts.kill(0)?;
    drop(direct);
    let read = eventually(MINUTE, "the files", || {
        Ok((fs::read_to_string(&there)?, fs::read(&there_synced)?))
    })?;
    ensure!(read.0 == text, "{} bytes of {}", read.0.len(), text.len());
    ensure!(
        read.1.get(7_777..) == Some(b"at an odd place"),
        "{} bytes",
        read.1.len()
    );
    mounts.stop()
}

/// S16, S29. Both mounts read a file that is repeatedly replaced by a rename.
#[test]
fn a_name_that_is_replaced_is_never_missing() -> Result<()> {
    replace_while_reading("delegate=new")
}

/// S16, S43. Each read elsewhere waits for a flush, so the file is often replaced between its lookup and its open.
#[test]
fn a_name_that_is_replaced_under_a_delegation_is_never_missing() -> Result<()> {
    replace_while_reading("delegate=all")
}

fn replace_while_reading(option: &str) -> Result<()> {
    const ROUNDS: usize = 150;
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 3)?;
    let writer = mounts.add(&["-o", option])?;
    let places = [mounts.place(writer)?.join("f"), mounts.place(0)?.join("f")];
    fs::write(&places[0], "0 ".repeat(2_000))?;
    let over = Arc::new(AtomicBool::new(false));
    let readers = places.clone().map(|place| {
        let over = Arc::clone(&over);
        thread::spawn(move || -> Result<usize> {
            let (mut latest, mut reads) = (0, 0);
            while !over.load(Ordering::Relaxed) {
                let text = fs::read_to_string(&place)?;
                let mut numbers = text.split_whitespace();
                let first: usize = numbers.next().context("an empty file")?.parse()?;
                let rest = numbers.map(|n| Ok(n.parse::<usize>()?));
                let rest = rest.collect::<Result<Vec<_>>>()?;
                ensure!(rest == [first; 1_999], "a mixture, {} numbers", rest.len());
                ensure!(first >= latest, "{first} after {latest}");
                (latest, reads) = (first, reads + 1);
            }
            Ok(reads)
        })
    });
    let new = places[0].with_extension("new");
    for round in 1..=ROUNDS {
        fs::write(&new, format!("{round} ").repeat(2_000))?;
        fs::rename(&new, &places[0])?;
    }
    over.store(true, Ordering::Relaxed);
    for reader in readers {
        let reads = reader.join().ok().context("a reader panicked")??;
        ensure!(reads > 0, "{reads} reads in {ROUNDS} rounds");
    }
    // A path resolves to a recreated directory immediately.
    let [here, there] = mounts.files("d");
    for round in 0..50 {
        fs::create_dir(&here)?;
        fs::write(here.join("f"), round.to_string())?;
        let read = fs::read_to_string(there.join("f")).with_context(|| format!("round {round}"))?;
        ensure!(read == round.to_string(), "{read} in round {round}");
        fs::remove_dir_all(&here)?;
    }
    mounts.stop()
}

/// S18, S19.
#[test]
fn listing_shows_each_name_once_under_concurrent_changes() -> Result<()> {
    const STAYING: usize = 3_000;
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let places = mounts.files("d");
    fs::create_dir(&places[0])?;
    for n in 0..STAYING {
        File::create(places[0].join(format!("stays-{n}")))?;
    }
    let (over, made) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    let (place, done, count) = (places[0].clone(), Arc::clone(&over), Arc::clone(&made));
    let busy = thread::spawn(move || -> Result<()> {
        let mut n = 0;
        while !done.load(Ordering::Relaxed) {
            File::create(place.join(format!("goes-{n}")))?;
            if n >= 20 {
                fs::remove_file(place.join(format!("goes-{}", n - 20)))?;
            }
            n += 1;
            count.store(n, Ordering::Relaxed);
        }
        Ok(())
    });
    let mut rounds = 0;
    while !busy.is_finished() && (rounds < 10 || made.load(Ordering::Relaxed) < 100) {
        rounds += 1;
        for place in &places {
            let mut seen = BTreeSet::new();
            for entry in fs::read_dir(place)? {
                let name = entry?.file_name().into_vec();
                ensure!(seen.insert(name.clone()), "{name:?} twice");
            }
            let stay = seen.iter().filter(|name| name.starts_with(b"stays-"));
            ensure!(stay.count() == STAYING, "in {}", place.display());
        }
    }
    over.store(true, Ordering::Relaxed);
    busy.join().ok().context("a panic")??;
    // Names are bytes.
    let odd: Vec<u8> = (1..=255).filter(|byte| *byte != b'/').collect();
    let odd = std::ffi::OsString::from_vec(odd);
    fs::write(places[0].join(&odd), "odd")?;
    let mut listed = fs::read_dir(&places[1])?.filter_map(|entry| Some(entry.ok()?.file_name()));
    ensure!(listed.any(|name| name == odd));
    mounts.stop()
}

/// S20, S22, S23, S24, S26.
#[test]
fn links_pipes_times_and_holes_are_as_on_a_local_disk() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--block-size", "1MiB"])?;
    let at = |name: &str| up.mount.join(name);
    let said = env.sh(&up.mount, "mkfifo p; echo through >p & cat p; wait")?;
    ensure!(said == "through\n", "{said:?}");
    let listener = UnixListener::bind(at("socket"))?;
    UnixStream::connect(at("socket"))?.write_all(b"hello")?;
    let mut heard = String::new();
    listener.accept()?.0.read_to_string(&mut heard)?;
    ensure!(heard == "hello");
    // The device number of /dev/null. Opening it requires the mount option `dev`.
    let (kind, mode) = (FileType::CharacterDevice, Mode::from_raw_mode(0o666));
    mknodat(CWD, at("null"), kind, mode, rustix::fs::makedev(1, 3))?;
    ensure!(File::open(at("null")).is_err_and(|e| e.raw_os_error() == Some(13)));

    let file = File::create_new(at("f"))?;
    for time in [
        UNIX_EPOCH - Duration::new(9_000_000_000, 1),
        UNIX_EPOCH + Duration::new(9_000_000_000, 999_999_999),
    ] {
        file.set_times(FileTimes::new().set_modified(time))?;
        let read = fs::metadata(at("f"))?.modified()?;
        ensure!(read == time, "{read:?} instead of {time:?}");
    }

    let (mib, file) = (
        1_u64 << 20,
        File::options().read(true).write(true).open(at("f"))?,
    );
    file.write_all_at(b"end", 3 * mib)?;
    ensure!(file.metadata()?.len() == 3 * mib + 3);
    ensure!(seek(&file, SeekFrom::Data(0))? == 3 * mib);
    ensure!(seek(&file, SeekFrom::Hole(3 * mib))? == 3 * mib + 3);
    file.sync_all()?;
    drop(file);
    eventually(MINUTE, "the space of the file", || {
        let blocks = fs::metadata(at("f"))?.blocks();
        ensure!(blocks <= 8, "{blocks} times 512 bytes");
        Ok(())
    })?;
    let (from, to) = (File::open(at("f"))?, File::create(at("clone"))?);
    let refused = rustix::fs::ioctl_ficlone(&to, &from);
    ensure!(refused == Err(Errno::OPNOTSUPP), "{refused:?}");
    up.stop()
}

/// The data ranges of a file, according to `lseek`.
fn extents(file: &File) -> Result<Vec<(u64, u64)>> {
    let (mut found, mut at) = (Vec::new(), 0);
    loop {
        match seek(file, SeekFrom::Data(at)) {
            Ok(start) => {
                at = seek(file, SeekFrom::Hole(start))?;
                found.push((start, at));
            }
            Err(Errno::NXIO) => return Ok(found),
            Err(other) => return Err(other.into()),
        }
    }
}

/// S24. Holes as small as a chunk are found, while the file is written and afterwards, by this mount and another one.
#[test]
fn seek_hole_finds_small_holes() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("sparse");
    let file = File::create_new(&here)?;
    let mut numbers = boomfs_tests::Numbers(24);
    let chunks: std::collections::BTreeSet<u64> = (0..60).map(|_| numbers.below(3_000)).collect();
    let mut wanted: Vec<(u64, u64)> = Vec::new();
    for chunk in &chunks {
        file.write_all_at(&[7; 4096], chunk * 4096)?;
        match wanted.last_mut() {
            Some((_, end)) if *end == chunk * 4096 => *end += 4096,
            _ => wanted.push((chunk * 4096, (chunk + 1) * 4096)),
        }
    }
    let reader = File::open(&here)?;
    let is = |when: &str, file: &File| -> Result<()> {
        let found = extents(file)?;
        ensure!(found == wanted, "{when}: {found:?} instead of {wanted:?}");
        Ok(())
    };
    is("before the sync", &reader)?;
    file.sync_all()?;
    is("after the sync", &reader)?;
    drop(file);
    is("elsewhere", &File::open(&there)?)?;
    let copied = env.sh(
        mounts.place(1)?,
        "cp --sparse=always sparse copy && cmp sparse copy",
    )?;
    ensure!(copied.is_empty(), "{copied}");
    is("a copy", &File::open(here.with_file_name("copy"))?)?;
    mounts.stop()
}

/// S12. Reopening a file shows another mount's changes, even through an older descriptor.
#[test]
fn a_reader_that_opens_a_file_again_sees_the_change() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("f");
    // Whole pages, so that the block locations are cached from the previous read.
    let text = |byte: u8| vec![byte; 8_192];
    fs::write(&here, text(0))?;
    let open = File::open(&here)?;
    let read = |file: &File| -> Result<Vec<u8>> {
        let mut bytes = text(0);
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    };
    for byte in 1..8 {
        let text = text(byte);
        read(&open)?;
        fs::write(&there, &text)?;
        ensure!(read(&File::open(&here)?)? == text);
        ensure!(
            read(&open)? == text,
            "the first descriptor still reads the old bytes"
        );
    }
    mounts.stop()
}

/// S30. A mount flushes open files when it stops.
#[test]
fn open_files_are_flushed_when_the_mount_stops() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mut open = File::create(up.mount.join("f"))?;
    open.write_all(b"not closed")?;
    up.stop()?;
    drop(open);
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let read = fs::read_to_string(up.mount.join("f"))?;
    ensure!(read == "not closed", "{read:?}");
    up.stop()
}

/// S3, S11. One mount's page cache does not hide data that another synced before it died.
#[test]
fn stale_pages_do_not_hide_data_of_a_crashed_mount() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("f");
    fs::write(&here, [b'.'; 9_000])?;
    ensure!(fs::read(&there)? == [b'.'; 9_000]);
    let file = OpenOptions::new().write(true).open(&here)?;
    file.write_all_at(b"new", 4_096)?;
    file.sync_data()?;
    mounts.kill(0)?;
    eventually(MINUTE, "the new bytes", || {
        let read = fs::read(&there)?;
        ensure!(read.get(4_096..4_099) == Some(b"new"), "old ones");
        Ok(())
    })?;
    mounts.stop()
}

/// S3, S11. Other mounts see data after `fdatasync`, even if the writer never pauses or closes the file.
#[test]
fn other_mounts_see_each_fsync() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("f");
    fs::write(&here, "00000000")?;
    let over = Arc::new(AtomicBool::new(false));
    let done = Arc::clone(&over);
    let writer = thread::spawn(move || -> Result<()> {
        let file = OpenOptions::new().write(true).open(&here)?;
        let mut number = 0;
        while !done.load(Ordering::Relaxed) {
            number += 1;
            file.write_all_at(format!("{number:08}").as_bytes(), 0)?;
            file.sync_data()?;
        }
        Ok(())
    });
    let mut latest = 0;
    for _ in 0..5 {
        latest = eventually(MINUTE, "a later number", || {
            let number: u64 = fs::read_to_string(&there)?.parse()?;
            ensure!(number > latest, "still {number}");
            Ok(number)
        })?;
    }
    over.store(true, Ordering::Relaxed);
    writer.join().ok().context("a panic")??;
    mounts.stop()
}
